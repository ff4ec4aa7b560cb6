-- PostgreSQL publishes no unlogged table, so this partition needs no replica identity.
-- Not on: 0.1.0, 0.3.0
create table cache (org int not null, v int) partition by list (v);
create unlogged table cache_rest partition of cache default;
select quorate.shard_table('cache', 'org');
create publication cached for table cache;
-- Run
insert into cache values (1, 1), (2, 1);
update cache set v = v + 1;
delete from cache;

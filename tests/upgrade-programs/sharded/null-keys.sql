-- Rows without a tenant are stored, found, and given a tenant.
-- Not on: 0.1.0, 0.2.0
create table polls (id bigint primary key, org_id int, title text);
select quorate.shard_table_nullable('polls', 'org_id');
insert into polls select i, nullif(i % 9, 0), 'p' || i from generate_series(1, 27) i;
-- Run
select id from polls where org_id is null order by id;
select id from polls where org_id = 3 or org_id is null order by id;
begin;
insert into polls values (100, null, 'guest');
update polls set org_id = null where org_id in (1, 2, 3, 4);
update polls set org_id = id / 9 where id % 9 = 0;
select org_id, count(*) from polls group by 1 order by 1;
rollback;

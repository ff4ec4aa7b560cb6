-- Pollers order the rows of one tenant by xmin, with a bound from those rows or from their last poll.
create table events (k bigint not null, n int);
select quorate.shard_table('events', 'k');
insert into events values (1, 1), (2, 1);
-- Run
select pg_current_snapshot() as seen, max(xmin::text::bigint) as newest from events
  where k = 2 and not pg_visible_in_snapshot(xmin::text::xid8, '3:3:') \gset
insert into events values (2, 2);
select n from events where k = 2 and not pg_visible_in_snapshot(xmin::text::xid8, :'seen');
select n from events where k = 2 and xmin::text::bigint > :newest;
select k, max(xmin::text::bigint) is null from events group by k order by k;
delete from events where n = 2;

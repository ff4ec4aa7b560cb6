-- Pollers take their bound for xmin from a snapshot in the tenant's statement or transaction, or have stored it.
-- Not on: 0.1.0, 0.3.0
create table events (k bigint not null, n int);
create table places (k bigint not null, last bigint);
select quorate.shard_table('events', 'k'), quorate.shard_table('places', 'k');
insert into events values (2, 0);
insert into places select k, max(xmin::text::bigint) from events where k = 2 group by k;
update places set k = k where k = 2;
update places set k = k where k = 2;
update events set n = 1 where k = 2;
-- Run
select last from places where k = 2 \gset
select n from events where k = 2 and xmin::text::bigint > :last;
select txid_snapshot_xmin(txid_current_snapshot()) as in_statement from events where k = 2 limit 1 \gset
begin;
select count(*) from events where k = 2;
select txid_snapshot_xmin(txid_current_snapshot()) as in_transaction \gset
commit;
insert into events values (2, 2);
select max(n) from events where k = 2 and xmin::text::bigint >= :in_statement;
select max(n) from events where k = 2 and xmin::text::bigint >= :in_transaction;
delete from events where k = 2 and n = 2;

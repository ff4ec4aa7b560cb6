-- Beside a change feed, a program waits until a follower of home has reached the position of its write.
-- Not on: 0.1.0, 0.3.0
create table notes (n int primary key);
-- Run
select from pg_create_logical_replication_slot('beside', 'pgoutput');
insert into notes values (1);
select pg_current_wal_lsn() as position \gset
select :'position'::pg_lsn <= pg_current_wal_insert_lsn() from pg_replication_slots where slot_name = 'beside';
select from pg_drop_replication_slot('beside');
delete from notes;

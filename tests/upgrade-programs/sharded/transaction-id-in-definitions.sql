-- The transaction's id is in the constraint of a domain, and in the default of a column whose table is rewritten.
create domain own_id as bigint check (value = txid_current());
create table events (k bigint not null, tx own_id);
select quorate.shard_table('events', 'k');
-- Run
insert into events values (1, txid_current());
insert into events values (2, txid_current());
alter table events add tag text default txid_current() || '-' || random();
select count(tag) from events;
alter table events drop tag;
delete from events;

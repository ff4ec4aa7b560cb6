-- A tenant's transaction stores its id, and declares a cursor that outlasts it.
-- Not on: 0.1.0, 0.3.0
create table outbox (org int not null, tx bigint not null default txid_current(), body text);
select quorate.shard_table('outbox', 'org');
-- Run
begin;
insert into outbox (org, body) values (2, 'held');
declare held cursor with hold for select body from outbox where org = 2;
commit;
fetch all held;
close held;
delete from outbox where org = 2;

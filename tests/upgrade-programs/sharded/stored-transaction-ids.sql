-- A tenant's outbox has stored transaction ids, and its shard has been busier than home.
-- Not on: 0.1.0, 0.3.0
create table outbox (org int not null, tx bigint not null default txid_current(), body text);
create table place (org int primary key, tx bigint not null);
create table scratch (org int not null);
select quorate.shard_table('outbox', 'org'), quorate.shard_table('place', 'org'), quorate.shard_table('scratch', 'org');
create function busy(o int) returns void language plpgsql as $$
begin
  for i in 1..10000 loop
    begin insert into scratch values (o); exception when division_by_zero then null; end;
  end loop;
end $$;
select quorate.shard_function('busy(int)', 'o');
select busy(2);
insert into outbox (org, body) values (2, 'old');
insert into place select org, tx from outbox where org = 2;
-- Run
select txid_status(tx) from outbox where org = 2;
insert into outbox (org, body) values (2, 'new');
select o.body from outbox o join place p using (org) where org = 2 and o.tx > p.tx;
select body from outbox where org = 2 order by tx desc limit 1;
delete from outbox where org = 2 and body <> 'old';

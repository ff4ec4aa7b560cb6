-- With quorate.calls = off, declared code uses its own shard, and DO blocks are repeated on each shard.
-- Not on: 0.1.0, 0.2.0
\ir ../shop.sql

create function charge(t bigint, amount int) returns int language plpgsql as $$
declare rest int;
begin update tenants set credit = credit - amount where id = t returning credit into rest; return rest; end $$;
select quorate.shard_function('charge(bigint, int)', 't');
create function charge_task() returns trigger language plpgsql as $$
begin update tenants set credit = credit - 1 where id = new.tenant_id; return new; end $$;
select quorate.shard_function('charge_task()', null);
create trigger charged before insert on tasks for each row execute function charge_task();
-- Run
show quorate.calls;
begin;
select format('select charge(%s, 10)', i) from generate_series(1, 8) i \gexec
insert into tasks (tenant_id, id, project_id) values (1, 1, 101), (2, 2, 102), (3, 3, 103), (4, 4, 104);
do $$ begin alter table tasks add column rank int default 7; end $$;
do $$ begin update tenants set credit = credit + 5; end $$;
select id, credit from tenants order by id;
select rank, count(*) from tasks group by rank;
rollback;

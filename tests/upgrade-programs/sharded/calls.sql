-- Undeclared functions and a trigger read and write the rows of other shards.
-- Not on: 0.1.0, 0.2.0
\ir ../shop.sql

create table audit (tenant_id bigint not null, what text not null);
create function transfer(a bigint, b bigint, amount int) returns int language plpgsql as $$
declare rest int;
begin
  update tenants set credit = credit - amount where id = a returning credit into rest;
  update tenants set credit = credit + amount where id = b;
  if not found then raise notice 'there is no tenant %', b; end if;
  return rest;
end $$;
create function add_tenant(t bigint) returns text language plpgsql as $$
begin insert into tenants values (t); return 'added';
exception when unique_violation then return 'exists'; end $$;
create function open_tasks() returns bigint language sql as $$ select count(*) from tasks where not done $$;
create function note_task() returns trigger language plpgsql as $$
begin insert into audit values (new.tenant_id, 'done ' || new.id); return null; end $$;
create trigger noted after update on tasks for each row execute function note_task();
-- Run
begin;
select format('select transfer(%s, %s, %s)', i, i + 1, i) from generate_series(1, 8) i \gexec
select format('select add_tenant(%s)', i) from generate_series(5, 12) i \gexec
select id, credit from tenants order by id;
update tasks set done = true where label = 'x1';
select * from audit order by tenant_id;
select open_tasks();
rollback;

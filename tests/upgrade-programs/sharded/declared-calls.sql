-- Declared code that names another tenant's key, or no key, reaches the other shards.
-- Not on: 0.1.0, 0.2.0
\ir ../shop.sql

create function give(t bigint, other bigint) returns int language plpgsql as $$
begin
  update tenants set credit = credit - 1 where id = t;
  update tenants set credit = credit + 1 where id = other;
  return (select credit from tenants where id = other);
end $$;
select quorate.shard_function('give(bigint, bigint)', 't');
create function label_of(task bigint) returns text language plpgsql stable as $$
begin return (select label from tasks where id = task); end $$;
create function first_label(t bigint) returns text language plpgsql stable as $$
begin return label_of((select min(id) from tasks where tenant_id = t)); end $$;
select quorate.shard_function('first_label(bigint)', 't');
-- Run
begin;
select format('select give(1, %s), first_label(1)', i) from generate_series(2, 8) i \gexec
select format('select first_label(%s)', i) from generate_series(1, 8) i \gexec
select id, credit from tenants order by id;
rollback;

-- A DO block loops over all tenants, changes the schema, and counts the rows that it has changed.
-- Not on: 0.1.0, 0.2.0
\ir ../shop.sql
-- Run
begin;
do $$
declare t record; changed int;
begin
  for t in select id from tenants order by id loop
    update tenants set credit = credit + (select count(*) from tasks where tenant_id = t.id) * t.id where id = t.id;
  end loop;
  alter table tasks add column rank int;
  update tasks set rank = id % 10 where label <> 'x3';
  get diagnostics changed = row_count;
  raise notice '% tasks have a rank', changed;
end $$;
select id, credit from tenants order by id;
select rank, count(*) from tasks group by rank order by rank;
rollback;

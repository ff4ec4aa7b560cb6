-- What a release stores before its backup. The variables "format" and "sharded" say which cluster this is.
-- The archives are never made again, so add a statement only under a condition that the existing formats don't meet.
select :format = 2 as is_2, :format = 3 as is_3, :format >= 4 as since_4 \gset

create table tenants (id bigint primary key, credit int not null default 100);
create table projects (
  tenant_id bigint not null references tenants, id bigint, title text not null, primary key (tenant_id, id));
create table tasks (
  tenant_id bigint not null, id bigserial, project_id bigint not null, label text, cost numeric,
  primary key (tenant_id, id), foreign key (tenant_id, project_id) references projects);
create table weights (label text primary key, weight int);
create table notes (tenant_id bigint not null, body text);
create table outbox (tenant_id bigint not null, tx bigint not null default txid_current(), body text);
create table scratch (tenant_id bigint not null);
\if :sharded
select quorate.shard_table('tenants', 'id'), quorate.shard_table('projects', 'tenant_id'),
  quorate.shard_table('tasks', 'tenant_id'), quorate.reference_table('weights'), quorate.shard_table('notes', 'tenant_id'),
  quorate.shard_table('outbox', 'tenant_id'), quorate.shard_table('scratch', 'tenant_id');
\endif

create function charge(t bigint, amount int) returns int language plpgsql as $$
declare rest int;
begin update tenants set credit = credit - amount where id = t returning credit into rest; return rest; end $$;
create function charge_task() returns trigger language plpgsql as $$
begin update tenants set credit = credit - 1 where id = new.tenant_id; return new; end $$;
-- It uses up transaction ids on one shard, so that those in the outbox are higher than any that home has given out.
create function busy(t bigint) returns void language plpgsql as $$
begin
  for i in 1..10000 loop
    begin insert into scratch values (t); exception when division_by_zero then null; end;
  end loop;
end $$;
\if :sharded
select quorate.shard_function('charge(bigint, int)', 't'), quorate.shard_function('charge_task()', null),
  quorate.shard_function('busy(bigint)', 't');
\endif
create trigger charged before insert on tasks for each row execute function charge_task();

insert into tenants select generate_series(1, 8);
insert into projects select i, 100 + i, 'p' || i from generate_series(1, 8) i;
insert into tasks (tenant_id, project_id, label, cost)
  select i, 100 + i, 'x' || j, 1.25 * j from generate_series(1, 8) i, generate_series(1, 3) j;
insert into weights values ('x1', 1), ('x2', 2), ('x3', 3);
insert into notes select i, 'três ' || i from generate_series(1, 8) i;
\if :sharded
select busy(2);
\endif
insert into outbox (tenant_id, body) values (1, 'old');
insert into outbox (tenant_id, body) values (2, 'old');

grant select on notes to reader;
alter table notes enable row level security;
create policy own on notes using (tenant_id = current_setting('app.tenant')::bigint);

-- With shards, these are single tables.
create type mood as enum ('sad', 'calm');
create domain code as text check (value ~ '^[A-Z]+$');
create table things (
  id int generated always as identity primary key, amount numeric(12, 4),
  doubled numeric generated always as (2 * amount) stored, at timestamptz, span interval, data bytea, doc jsonb,
  list int[], during int4range, mood mood, code code, long text);
create index on things using gin (doc);
insert into things (amount, at, span, data, doc, list, during, mood, code, long)
  select i / 7.0, timestamptz '2026-01-01 00:00Z' + i * interval '1 hour', i * interval '90 minutes',
    int4send(i), jsonb_build_object('n', i % 5), array[i, -i], int4range(i, i + 3),
    (enum_range(null::mood))[i % 2 + 1], 'AB', (select string_agg(md5((i % 2 * j)::text), '') from generate_series(1, 300) j)
  from generate_series(1, 10) i;
create table files as select lo_from_bytea(0, 'contents') as object;

\if :sharded
-- Only format 2 has statement triggers that nobody has declared.
\if :is_2
create table counters (tenant_id bigint primary key, n int);
create table history (tenant_id bigint, n int);
select quorate.shard_table('counters', 'tenant_id'), quorate.shard_table('history', 'tenant_id');
create function keep_history() returns trigger language plpgsql as $$
begin insert into history select tenant_id, n from added; return null; end $$;
create trigger kept after insert on counters referencing new table as added
  for each statement execute function keep_history();
insert into counters select i, 1 from generate_series(1, 4) i;
\endif

-- Only format 3 has unlogged sharded tables. PostgreSQL publishes no unlogged table, so it needs no replica identity.
\if :is_3
create table cache (tenant_id bigint not null, n int) partition by list (n);
create unlogged table cache_rest partition of cache default;
select quorate.shard_table('cache', 'tenant_id');
create publication cached for table cache;
\endif

-- A foreign key to the rows of other tenants, and rows without a tenant.
\if :since_4
create table polls (id bigint primary key, tenant_id bigint);
create table votes (tenant_id bigint not null, poll_id bigint references polls on delete cascade, id int, primary key (tenant_id, id));
select quorate.shard_table_nullable('polls', 'tenant_id'), quorate.shard_table('votes', 'tenant_id');
select quorate.far_foreign_key('votes', 'votes_poll_id_fkey');
insert into polls select i, nullif(i % 3, 0) from generate_series(1, 6) i;
insert into votes select i, j, j from generate_series(1, 4) i, generate_series(1, 6) j;
\endif
\endif

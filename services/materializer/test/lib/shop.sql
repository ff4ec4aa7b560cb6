-- A database with much of what an import can get wrong. The superuser runs it in the empty database shop.
create extension citext;
create schema "Odd ""Schema""" authorization clerk;
create schema sales authorization shopkeeper;
grant usage on schema sales to clerk, web;

set role shopkeeper;
create type sales.mood as enum ('sad', 'fine', 'it''s great');
create domain sales.cents as bigint not null default 0 check (value >= 0);
create type sales.place as (street text, position point);

create table sales.customers (
  id bigint generated always as identity primary key,
  email citext not null unique,
  mood sales.mood,
  moods sales.mood[],
  home sales.place,
  balance sales.cents,
  doubled bigint generated always as (balance * 2) stored,
  story text,
  profile jsonb,
  born date,
  waited interval,
  ratio float8,
  photo bytea
);
alter table sales.customers alter story set storage external;
create index on sales.customers (lower(story collate "C")) where length(story) < 100;
comment on table sales.customers is 'who buys; it''s -- no comment';

create table sales.orders (
  id bigserial,
  customer_id bigint not null references sales.customers on delete cascade,
  region int not null,
  total numeric(12, 2) check (total >= 0),
  placed timestamptz not null default now(),
  primary key (id, region)
) partition by list (region);
create table sales.orders_0 partition of sales.orders for values in (0);
create table sales.orders_rest partition of sales.orders default partition by hash (id);
create table sales.orders_even partition of sales.orders_rest for values with (modulus 2, remainder 0);
create table sales.orders_odd partition of sales.orders_rest for values with (modulus 2, remainder 1);
create index on sales.orders (customer_id);

create table sales.audit (what text, at timestamptz default now(), size int generated always as (length(what)) stored);
alter table sales.audit replica identity full;
create function sales.note() returns trigger language plpgsql security definer as
  $$ begin insert into sales.audit (what) values (tg_op || ' ' || new.id); return null; end $$;
create trigger note after insert on sales.orders for each row execute function sales.note();

create table sales.goods (code text not null, name text);
create unique index goods_code on sales.goods (code);
alter table sales.goods replica identity using index goods_code;
create table sales.books (pages int, primary key (code)) inherits (sales.goods);
create unlogged table sales.scratch (n int);

create table sales.secrets (id int primary key, whose name, what text);
alter table sales.secrets enable row level security;
create policy own on sales.secrets to web using (whose = current_user);

create view sales.spending as
  select c.id, c.email, sum(o.total) from sales.customers c join sales.orders o on o.customer_id = c.id group by c.id;
create materialized view sales.moods as select mood, count(*) from sales.customers group by 1;
create sequence sales.tickets;
alter sequence sales.tickets restart with 500;
grant select, insert, update, delete on all tables in schema sales to web;
grant usage on all sequences in schema sales to web;

insert into sales.customers (email, mood, moods, home, balance, story, profile, born, waited, ratio, photo)
select 'C' || n || '@example.com', 'fine', '{sad,"it''s great"}', ('Main "St"', '(1.5,2)')::sales.place, 100000,
  case when n % 10 = 0 then repeat(md5(n::text), 400) else E'a\tb\\c\nä😀' end, '{"a": [1, null]}', '2001-04-03',
  '-1 day 2 hours', 0.1 + 0.2::float8, '\x00ff'
from generate_series(1, 200) n;
insert into sales.orders (customer_id, region, total) select 1 + n % 200, n % 3, n / 7.0 from generate_series(1, 600) n;
insert into sales.audit (what, at) values ('twice', '2020-01-01'), ('twice', '2020-01-01'), (null, null);
insert into sales.goods values ('g', 'a good');
insert into sales.books values ('g', 'a book', 10);
insert into sales.secrets values (1, 'web', 'mine'), (2, 'clerk', 'theirs');
refresh materialized view sales.moods;

set role clerk;
create table "Odd ""Schema"""."it's; $$ a.table" ("Select" serial primary key, "a ""b""" text, gone int);
alter table "Odd ""Schema"""."it's; $$ a.table" drop gone;
insert into "Odd ""Schema"""."it's; $$ a.table" ("a ""b""") values ('x');

reset role;
create table public.of_postgres (id serial primary key);
create policy all_of_it on public.of_postgres to web, postgres using (true);
create function public.who() returns name language sql security definer as 'select current_user';
alter default privileges for role postgres grant select on tables to web;
alter table public.of_postgres owner to shopkeeper;
grant select on public.of_postgres to postgres;

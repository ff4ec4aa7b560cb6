/** A small shop for the tests of REST, and tokens for it. */
import { SignJWT } from "jose";

export const jwtSecret = "a secret that has more than 32 bytes";
export const shopApi = { database: "app", anonRole: "anon", jwtSecret, aggregates: true };

export const bearer = async (claims: Record<string, unknown>, secret = jwtSecret) => ({
  authorization: `Bearer ${await new SignJWT(claims).setProtectedHeader({ alg: "HS256" }).sign(Buffer.from(secret))}`,
});

export const shopRoles = `create role authenticator login noinherit; create role anon; create role member; create role hasty;
  grant anon, member, hasty to authenticator; alter role hasty set statement_timeout = '100ms'`;

export const shopTables = `
  create table countries (code text primary key, name text);
  create table customers (id int primary key, name text default 'new', country text references countries);
  create table orders (customer int references customers, id int, total int check (total > 0), primary key (customer, id));
  create table notes (id serial primary key, body text);
  create table tags (id serial primary key, name text);
  create table visits (id uuid primary key default gen_random_uuid(), n int);
  create view large as select * from orders where total > 40;
  grant all on all tables in schema public to anon, member; grant all on notes_id_seq, tags_id_seq to anon;
  alter table orders enable row level security;
  create policy everything on orders to anon using (true);
  create policy own on orders to member using (customer = (current_setting('request.jwt.claims')::json->>'sub')::int);
  create function spent(who int) returns bigint stable language sql as 'select sum(total) from orders where customer = who';
  create function orders_of(who int) returns setof orders stable language sql as 'select * from orders where customer = who';
  create function buy(who int) returns orders language sql as 'insert into orders values (who, 99, 1) returning *';
  create function turnover() returns bigint stable language sql as 'select sum(total) from orders';
  create function setting(name text) returns text stable language sql as $$select nullif(current_setting(name, true), '')$$;
  create function litter() returns void language plpgsql as $$ begin perform set_config('app.left', 'over', false); end $$;
  create function litter_at(who int) returns text stable language sql as $$ select set_config('app.left', 'over', false) $$;
  create function litter_table() returns void language plpgsql as $$ begin create temp table left_over (); end $$;
  create function note(size int, seconds float) returns text language sql as
    $$ insert into notes (body) values ('by note'); select pg_sleep(seconds); select repeat('x', size) $$;
  create function nap() returns void language sql as 'select pg_sleep(30)'`;

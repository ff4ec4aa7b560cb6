create table customers (id int primary key, name text, profile jsonb, tags text[], referrer int references customers);
create table products (id int primary key, title text default 'untitled', price numeric);
create table orders (customer int references customers, product int references products, amount int, primary key (customer, product));
create view "odd {view" as select id as "number }", name from customers;
create view buyers as select "number }" as number, name from "odd {view";
insert into customers values (1, 'Ada', '{"age": 36}', '{a,b}', null), (2, 'Bob', null, null, 1);
insert into products values (1, 'tea', 2.50), (2, 'pot', 20);
insert into orders values (1, 1, 3), (1, 2, 1);

create function shout(customers) returns text return upper($1.name);
create function best(customers) returns setof orders rows 1 stable language sql
  as 'select * from orders where customer = $1.id order by amount desc limit 1';
create function add(a int, b int = 1) returns int immutable return a + b;
create function total(variadic n int[]) returns bigint return (select sum(x) from unnest(n) x);
create function size(bytea) returns int return length($1);
create function echo(word text) returns table (said text) language sql as 'select word';
create function clear() returns setof orders language sql as 'delete from orders returning *';
create function respond(status text, headers text) returns void language sql
  as $$ select set_config('response.status', status, true), set_config('response.headers', headers, true) $$;
create function fail(state text, message text, detail text) returns void language plpgsql
  as 'begin raise using errcode = state, message = message, detail = detail; end';
create domain "image/x" as bytea;
create function picture() returns "image/x" return '\x00ff'::bytea;

create domain cents as int;
create function shown(cents) returns json return to_json(round($1 / 100.0, 2));
create function parsed(text) returns cents return $1::numeric * 100;
create function parsed(json) returns cents return parsed($1 #>> '{}');
create cast (cents as json) with function shown as implicit;
create cast (text as cents) with function parsed(text) as implicit;
create cast (json as cents) with function parsed(json) as implicit;
create table fees as select 150::cents as fee;

/** The schema and the statements from which programs and conversations are made. */

/** The role `other` must exist. */
export const schema = `
create table items (id int primary key, name text);
insert into items select n, 'item ' || n from generate_series(1, 20) n;
create schema one; create schema two;
create table one.thing (v text); insert into one.thing values ('one');
create table two.thing (v text, w int); insert into two.thing values ('two', 2);
create function remember(x text) returns void language plpgsql as $$ begin perform set_config('my.memory', x, false); end $$;
create function work(x text) returns void language plpgsql set search_path = public as $$ begin perform set_config('work_mem', x, false); end $$;
create text search configuration one.mine (copy = english);
create text search configuration two.mine (copy = german);
grant all on items to other;

create table entries (conversation int, id int, xid xid8 default pg_current_xact_id(), author name default current_user);
create index on entries (conversation);
create table doomed (conversation int unique deferrable initially deferred);
create function enter(c int, i int) returns int language sql as 'insert into public.entries values (c, i) returning id';
create procedure twice(c int, i int) language plpgsql as $$
  begin insert into public.entries values (c, i); commit; insert into public.entries values (c, -i); end $$;
grant all on entries, doomed to other;
`;

export const controls: readonly string[] = [
  "begin",
  "begin isolation level repeatable read",
  "commit",
  "rollback",
  "savepoint a",
  "rollback to a",
  "release a",
];

export const plain: readonly string[] = [
  "select now() is not null, '2020-02-01'::date",
  "select 1/0",
  "select nothing from nowhere",
  "syntax error",
  "",
  "select 1; select 2",
  "select count(*) from items",
  "insert into items values (1, 'again')",
  "copy (select id from items order by id limit 2) to stdout",
];

export const settings: readonly string[] = [
  "set work_mem = '1MB'",
  "set work_mem = '2MB'",
  "set local work_mem = '3MB'",
  "reset work_mem",
  "reset all",
  "show work_mem",
  "show search_path",
  "show timezone",
  "show application_name",
  "set timezone = 'Europe/Berlin'",
  "set datestyle = 'German'",
  "set datestyle to sql",
  "set datestyle to ymd",
  "set local datestyle to postgres",
  "show datestyle",
  "reset work_mem; set work_mem = '5MB'",
  "set default_text_search_config = mine",
  "show default_text_search_config",
  "set application_name = 'fuzz'",
  "set search_path = one",
  "set search_path = two, public",
  "set search_path to default",
  "set my.memory = 'plain'",
  "show transaction_isolation",
  "select * from thing",
  "select remember('deep')",
  "select work('9MB')",
  "do $$ begin perform set_config('my.memory', 'done', false); end $$",
  "select set_config('my.memory', 'direct', false)",
  "select set_config('my.memory', 'local', true)",
  "select current_setting('my.memory', true)",
  "select current_setting('work_mem'), current_user, session_user",
  "set work_mem = '5MB'; select 1/0",
  "set work_mem = '6MB'; show work_mem",
  "begin; set work_mem = '7MB'; rollback; show work_mem",
  "set role other",
  "reset role",
  "set local role other",
];

/** The rest of a request must see the values of the startup parameters. */
export const resets: readonly string[] = [
  "reset role; select current_user",
  "reset all; show work_mem",
  "reset timezone; show timezone",
  "set local work_mem to default; show work_mem",
];

export const temporary: readonly string[] = [
  "create temp table scratch (a int)",
  "insert into scratch values (1)",
  "select count(*) from scratch",
  "drop table scratch",
  "create temp table brief (a int) on commit drop",
  "select * from brief",
  "discard temp",
];

/** State that lives in one server process. */
export const pinning: readonly string[] = [
  "prepare p as select 'prepared'",
  "execute p",
  "deallocate p",
  "deallocate all",
  "discard all",
  "declare c cursor with hold for select id from items order by id",
  "declare d cursor for select id from items order by id",
  "fetch 2 from c",
  "fetch 2 from d",
  "close c",
  "close all",
];

/** Their answers depend on other sessions, so they need clients that take turns. */
export const neighbourly: readonly string[] = [
  "set statement_timeout = '20s'",
  "set session characteristics as transaction isolation level serializable",
  "select name, statement from pg_prepared_statements where name !~ '^__' order by 1",
  "select pg_try_advisory_lock(7)",
  "select pg_advisory_unlock(7)",
  "select pg_advisory_unlock_all()",
  "select pg_try_advisory_xact_lock(8)",
  "listen news",
  "unlisten news",
  "unlisten *",
  "notify news, 'hello'",
  "select pg_listening_channels()",
  "update items set name = name where id = 3",
];

/** For the extended protocol; $1 is an integer, or not. */
export const prepared: readonly string[] = [
  "select $1::int + 1",
  "select * from thing",
  "select name from items where id = $1::int",
  "set work_mem = '4MB'",
  "show work_mem",
  "select '1.2.2003'::date, current_setting('datestyle')",
  "select 1/(1-$1::int)",
  "begin",
  "commit",
  "select remember('extended')",
  "create temp table scratch (a int)",
  "select id from items order by id limit 5",
];

export const startups: readonly Record<string, string>[] = [
  {},
  { application_name: "app" },
  { options: "-c work_mem=8MB" },
  { timezone: "Asia/Tokyo", datestyle: "ymd" },
];

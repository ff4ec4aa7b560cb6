// needs: postgres
/** What applications do beside their tenants' rows: they write reference tables, audit, notify, and migrate in DO blocks. */
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import tap, { test } from "tap";
import { startShards } from "./lib/shards.ts";

const outcome = (client: pg.Client, text: string, values?: unknown[]) =>
  client.query(text, values).then(
    () => "ok",
    (error: Error) => `${codeOf(error)} ${error.message}`,
  );
const value = async (client: pg.Client, text: string): Promise<unknown> =>
  [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows[0]?.[0];
const trigger = (name: string, table: string, body: string, options = ""): string =>
  `create function ${name}() returns trigger language plpgsql ${options} as $f$ begin ${body}; return null; end $f$;
   create trigger ${name} after insert or update on ${table} for each row execute function ${name}()`;

const { servers, client, onEach } = await startShards(tap);
const [a, b] = [await client(), await client()];
/** Key 1 is on s1, and key 2 on s2. */
await a.query(`
  create table users (id serial primary key, email text unique, n int default 0, token uuid);
  create table teams (id int primary key, boss int references users on delete cascade, size int);
  create table shops (id int primary key, owner int references users, name text);
  create table audit (id serial primary key, what text, doc jsonb, who text default current_user, tx bigint default txid_current());
  select quorate.reference_table('users'), quorate.reference_table('teams'), quorate.shard_table('shops', 'id');
  insert into users (email) values ('a'), ('b'), ('c'); insert into teams values (1, 1, 0);
  insert into shops values (1, 1, 'one'), (2, 2, 'two')`);
tap.afterEach(() => Promise.all([a, b].map((each) => each.query("rollback; reset all"))));

/** Of the one that differs, if the copies do. */
async function inCopies(text: string): Promise<unknown> {
  const [home, other] = await onEach(text);
  return home === other ? home : [home, other];
}

test("writers of different rows of reference tables don't wait for each other", async (t) => {
  await a.query("begin; update users set n = 1 where id = 1; insert into users (email) values ('d')");
  await b.query("set lock_timeout = '5s'");
  for (const text of [
    "update users set n = 2 where email = 'b'",
    "insert into users (email) values ('e')",
    "update teams set size = (select count(*) from users)",
    "update users set token = gen_random_uuid() where id = 2",
    "delete from users where email = 'e'",
  ]) {
    t.equal(await outcome(b, text), "ok", text);
  }
  t.match(
    await outcome(b, "delete from users where id = 2"),
    /^23503/,
    "a row of another shard refers to it",
  );
  await b.query("set lock_timeout = '20ms'");
  t.match(await outcome(b, "update users set n = 3 where id = 1"), /^55P03/, "control: the same row");
  t.match(await outcome(b, "insert into users (email) values ('d')"), /^55P03/, "and the same value");
  await b.query("reset lock_timeout");
  const later = b.query("update users set n = n + 10 where id = 1 returning n");
  await a.query("commit");
  t.same((await later).rows, [{ n: 11 }]);
  t.equal(await inCopies("select string_agg(email || n, ' ' order by id) from users"), "a11 b2 c0 d0");
});

test("a statement that another writer overtakes between two shards is done again", async (t) => {
  const s2 = await (servers[1] as (typeof servers)[0]).connect("", "app");
  t.teardown(() => s2.end());
  await a.query("begin; update users set n = 0 where id = 3");
  // It counts at home, and on s2 only after its wait there.
  await s2.query("begin; lock teams in exclusive mode");
  const counting = a.query("update teams set size = (select count(*) from users) returning size");
  await poll(async () => (await value(s2, "select count(*) from pg_locks where not granted")) !== "0", {
    what: "the write to reach s2",
    timeoutMs: 30_000,
  });
  await b.query("insert into users (email) values ('late')");
  await s2.query("rollback");
  t.same((await counting).rows, [{ size: 5 }]);
  await a.query("commit");
  t.equal(await inCopies("select size from teams"), 5);
});

test("racing writers leave equal copies, and get only the errors of one server", async (t) => {
  const steps = [
    "insert into users (id, email) values (100 + $1::int, 'r' || $1) on conflict (id) do update set n = users.n + 1",
    "delete from users where id = 100 + $1",
    "insert into teams select 100 + $1::int, id, n from users where id = 100 + $1 on conflict do nothing",
    "update teams set size = (select sum(n) from users) + $1 where id = 1",
    "update users set n = n + $1 where email like 'r%' and n % 2 = 0",
  ];
  const race = async (writer: pg.Client, seed: number): Promise<string[]> => {
    const found: string[] = [];
    for (let at = 0; at < 15; at++) {
      found.push(await outcome(writer, steps[(at * seed + seed) % steps.length] as string, [at % 2]));
    }
    return found;
  };
  const found = await Promise.all([a, b, await client()].map((writer, at) => race(writer, at + 1)));
  t.same(
    found.flat().filter((each) => !/^(ok|23503|23505|40P01)/.test(each)),
    [],
  );
  for (const table of ["users", "teams"]) {
    t.type(await inCopies(`select string_agg(r::text, ' ' order by id) from ${table} r`), "string", table);
  }
  await a.query("delete from users where id > 3");
});

test("one shard computes what each would compute otherwise", async (t) => {
  const tags: unknown[] = [];
  for (const [text, values] of [
    ["update users set token = gen_random_uuid()", []],
    [
      "update users u set email = v.email from (values (1, $1), (2, null)) v (id, email) where v.id = u.id",
      ["ä'\\"],
    ],
    ["update users u set n = length(s.name) from shops s where s.id = $1 and u.id = s.owner", [2]],
    ["update users u set n = 9 from shops s where s.id = $1 and u.id = s.owner", [1]],
    ["delete from teams where random() > 2", []],
    ["delete from teams t using shops s where s.id = 2 and s.owner > t.boss", []],
  ] as const) {
    tags.push((await a.query(text, [...values])).rowCount);
  }
  t.same(tags, [3, 2, 1, 1, 0, 1]);
  t.equal(await inCopies("select string_agg(concat(email, n), ' ' order by id) from users"), "ä'\\9 3 c0");
  t.match(await inCopies("select string_agg(distinct token::text, ' ') from users"), /^\S+ \S+ \S+$/);
  t.equal(await inCopies("select count(*)::int from teams"), 0);
  t.equal(await outcome(a, "update users u set n = 1 from shops s where u.id = s.owner"), "ok", "all keys");
  await a.query("create table keyless (n float); select quorate.reference_table('keyless')");
  t.match(await outcome(a, "update keyless set n = random()"), /^0A000/, "no primary key");
});

test("a trigger audits and notifies for every tenant, in its transaction", async (t) => {
  const heard: string[] = [];
  b.on("notification", ({ payload }) => heard.push(payload ?? ""));
  await b.query("listen shops");
  const audits = "insert into audit (what, doc) values (new.name, to_jsonb(new))";
  await a.query(`${trigger("audits", "shops", audits)}; alter table audit add check (what <> 'bad');
    ${trigger("tells", "shops", "perform pg_notify('shops', new.name); notify shops, 'any'")}`);
  const audited = () =>
    value(a, "with d as (delete from audit returning *) select string_agg(what, ' ' order by id) from d");
  const rename = (key: number, name: string): string => `update shops set name = '${name}' where id = ${key}`;
  for (const key of [1, 2]) {
    heard.length = 0;
    for (const name of ["a", "b", "c"]) {
      await a.query(rename(key, name));
    }
    await a.query("update shops set name = $1 where id = $2", ["ä'\\", key]);
    await a.query(`begin; ${rename(key, "lost")}; rollback`);
    await a.query("begin isolation level repeatable read");
    for (const text of [
      rename(key, "d"),
      "savepoint s",
      rename(key, "lost"),
      "rollback to s",
      rename(key, "e"),
      "commit",
    ]) {
      await a.query(text);
    }
    t.match(await outcome(a, rename(key, "bad")), /^23514/);
    t.equal(await value(a, `select name from shops where id = ${key}`), "e", "the row goes with its audit");
    t.equal(await audited(), "a b c ä'\\ d e", `key ${key}`);
    await poll(async () => heard.includes("e"), { what: "the notifications", timeoutMs: 30_000 });
    t.equal(heard.join(" "), "a any b any c any ä'\\ any d any e");
  }
  await a.query("update shops set name = 'all' || id");
  t.equal(await value(a, "select doc->>'id' from audit where what = 'all2'"), "2");
  t.equal(await audited(), "all1 all2");

  const copied = trigger(
    "copied",
    "users",
    "insert into audit (what) values (new.email); notify shops, 'user'",
  );
  await a.query(
    copied.replace("create trigger", "select quorate.shard_function('copied()', null); create trigger"),
  );
  await a.query("update users set email = 'new' where id = 1");
  t.equal(await audited(), "new", "once for a reference table");

  for (const server of servers) {
    await server.sql("create role auditor; grant auditor to app with inherit false");
  }
  await onEach(
    "select quorate.unguarded('alter function public.audits() security definer; alter function public.audits() owner to auditor')",
  );
  await a.query("grant insert on audit to auditor; grant usage on audit_id_seq to auditor");
  await a.query(rename(2, "f"));
  t.equal(await value(a, "select who from audit"), "auditor");
  await servers[0]?.sql("revoke auditor from app");
  t.match(await outcome(a, rename(2, "g")), /^42501/, "without the gateways' key");
  await a.query(
    "drop trigger audits on shops; drop trigger tells on shops; drop trigger copied on users; truncate audit",
  );
});

test("a trigger's insert may have ON CONFLICT, if it needs no answer", async (t) => {
  await a.query(`create table tally (name varchar(5) primary key, n int default 1, last jsonb, at timestamptz);
    create table seen (name text, gone bool); create unique index on seen (lower(name)) where gone is null`);
  const counts = `insert into tally as c (name) values (new.name) on conflict (name)
    do update set n = c.n + excluded.n * new.id, last = to_jsonb(new), at = now() where c.n < 4`;
  const notes = `insert into seen values (new.name) on conflict (lower(name)) where gone is null do nothing;
    insert into seen values ('not found') on conflict do nothing`;
  await a.query(`${trigger("counts", "shops", counts)}; ${trigger("notes", "shops", notes)}`);
  for (const key of [2, 2, 1, 2]) {
    await a.query("update shops set name = $1 where id = $2", ["ä'", key]);
  }
  t.equal(await value(a, "select concat(name, n, last->>'id') from tally"), "ä'41");
  t.equal(await value(a, "select count(*)::int from seen"), 2);
  await a.query("drop trigger counts on shops; drop trigger notes on shops");
  for (const body of [
    `${notes}; if found then null; end if`,
    "insert into tally values ('a') on conflict (name) do update set n = (select count(*) from users)",
    "insert into tally values (new.id) returning name into new.name",
  ]) {
    await a.query(trigger("asks", "shops", body));
    for (const key of [1, 2]) {
      t.equal(await outcome(a, `update shops set name = 'a' where id = ${key}`), "ok", body);
    }
    await a.query("drop function asks cascade");
  }
});

test("a shard commits nothing that a gateway hasn't relayed", async (t) => {
  await a.query(trigger("told", "shops", "notify shops"));
  const s2 = await (servers[1] as (typeof servers)[0]).connect("", "app");
  t.teardown(() => s2.end());
  await s2.query(`set quorate.map = '${await value(a, "select quorate.map_version()")}'`);
  const write = "update shops set name = 'x' where id = 2";
  t.match(await outcome(s2, write), /^QR011/);
  t.match(await outcome(s2, `begin; ${write}; commit`), /^QR011/);
  await s2.query("rollback");
  t.equal(
    await outcome(s2, `begin; ${write}; set local quorate.stamp = 'relayed 1'; commit`),
    "ok",
    "control",
  );
  await a.query("drop trigger told on shops");
});

test("only Active Record's queries for extensions and schemas leave ours out", async (t) => {
  const names = async (text: string) => (await a.query({ text, rowMode: "array" })).rows.flat();
  t.same(await names("SELECT extname FROM pg_extension"), ["plpgsql"]);
  t.ok((await names("select extname from pg_extension")).includes("quorate"), "control");
  const schemas = `SELECT nspname\n FROM pg_namespace WHERE nspname !~ '^pg_.*'
    AND nspname NOT IN ('information_schema') ORDER by nspname;\n`;
  t.same(await names(schemas), ["public"]);
});

test("a DO block checks rows before a definition, and fills them after it", async (t) => {
  const block = (body: string, variables = "") =>
    outcome(a, `do $b$ declare ${variables} begin ${body}; end $b$`);
  const columns =
    "select string_agg(attname, ' ' order by attnum) from pg_attribute where attrelid = 'shops'::regclass and attnum > 3";
  await a.query("update shops set name = 'same'; insert into audit (what) values ('x')");
  const unique = `if exists (select from shops group by name having count(*) > 1) then raise 'twice'; end if;
    alter table shops add checked bool`;
  t.equal(await block(unique), "P0001 twice", "rows of two shards");
  await a.query("update shops set name = 'n' || id");
  t.equal(await block(unique), "ok");
  t.equal(
    await block(
      `alter table shops add size int; update shops set size = id * factor; get diagnostics n = row_count;
       if n <> 2 or (select sum(size) from shops) <> 30 then raise 'rows: %', n; end if;
       alter table shops alter size set not null;
       alter table audit add size int; update audit set size = n; create type mood as enum ('calm');
       alter table users add size int; execute format('update %I set size = $1', 'users') using n`,
      "factor int = 10; n int;",
    ),
    "ok",
  );
  t.same(await onEach("select size from shops"), [10, 20]);
  t.equal(await value(a, "select size from audit"), 2);
  t.equal(await inCopies("select sum(size)::int from users"), 6);
  t.equal(
    await block(`begin alter table shops add lost int; update shops set size = 0; alter table shops add size int;
      exception when duplicate_column then null; end;
      if (select sum(size) from shops) = 30 then alter table shops add kept int; end if`),
    "ok",
  );
  t.equal(await inCopies(columns), "checked size kept", "EXCEPTION takes back on all shards");
  for (const [body, wanted] of [
    ["update shops set size = (select max(size) from shops); raise 'done'", /^P0001 done/],
    ["insert into shops (id, size) values (1000, 0); raise 'done'", /^P0001 done/],
    ["update shops set size = null where id = 2", /^23502/],
    ["update shops set lost = 1; create unique index on shops (lost)", /^23505/],
    ["create unique index on shops (lost); update shops set lost = 1", /^23505/],
  ] as const) {
    t.match(await block(`alter table shops add lost int; ${body}`), wanted, body);
  }
  t.equal(await inCopies(columns), "checked size kept");
  t.equal(await block("update shops set kept = id; alter table shops add unique (kept)"), "ok", "control");
});

test("a DO block migrates rows without a definition, and catches errors that rows cause", async (t) => {
  const block = (body: string) => outcome(a, `do $b$ begin ${body}; end $b$`);
  t.equal(await block("update shops set size = 7; update users set size = 1"), "ok");
  t.equal(await block("insert into teams values (9, 1, 0); delete from public.teams where id = 1"), "ok");
  t.same(await onEach("select size from shops"), [7, 7]);
  t.equal(await inCopies("select count(*)::int from teams where id = 9"), 1);
  await a.query("insert into shops (id, size, name) select n, n, 'n' || n from generate_series(11, 20) n");
  const [home = [], other = []] = (await onEach("select array_agg(id) from shops")) as number[][];
  const caught = (definition: string) =>
    block(`${definition}; raise 'no error'; exception when unique_violation or check_violation then null`);
  for (const ids of [home.slice(0, 2), other.slice(0, 2), [home[0], other[0]]]) {
    const twice = `create unique index twice on shops ((case when id in (${ids}) then 0 else id end))`;
    t.equal(await caught(twice), "ok", twice);
    t.equal(await caught(`alter table shops add constraint twice check (id <> ${ids[1]})`), "ok");
  }
  t.equal(await inCopies("select to_regclass('twice')::text"), null);
  t.equal(await block("create unique index once on shops (name); exception when others then null"), "ok");
  t.equal(await inCopies("select to_regclass('once')::text"), "once", "control");
});

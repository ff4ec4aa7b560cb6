// needs: postgres
/** Code has the same role, settings, session and rows on every shard as on one server. */
import { gatewayKey, gatewayKeyHash } from "@quorate/config/gateway-key.ts";
import t, { type Test } from "tap";
import { Pools } from "../src/cluster/pools.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

// Only a gateway that signs its requests can give a shard a role that the session can't take.
t.capture(Pools.prototype, "gatewayKey", () => gatewayKey("secret"));
const twins = await startTwins(t, { settings: [`quorate.gateway_key_hash = '${gatewayKeyHash("secret")}'`] });
const { same, errorsOf, servers } = twins;
const onServers = (sql: string) => Promise.all(servers.map((server) => server.sql(sql)));
await onServers(
  "create role visitor; create role loader superuser; grant visitor, loader to app with inherit false",
);

/** Key 1 is at home, and the keys 2 and 4 are on the two other shards. */
const keys = [1, 2, 4];

const fn = (head: string, body: string, options = ""): string =>
  `create function ${head} language plpgsql ${options} as $$ ${body} $$`;

let triggers = 0;
function trigger(event: string, body: string, options = ""): string {
  const name = `trigger_${++triggers}`;
  const kind = event.includes("deferred") ? "constraint trigger" : "trigger";
  return `${fn(`${name}() returns trigger`, body, options)}; create ${kind} ${name} ${event} execute function ${name}()`;
}

async function onShards(t: Test, sql: string): Promise<void> {
  t.equal(await errorsOf(sql), "", sql);
}

async function sharded(t: Test, table: string, columns: string): Promise<void> {
  await same(t, [`create table ${table} (${columns}); grant all on ${table} to visitor`]);
  await onShards(t, `select quorate.shard_table('${table}', 'k')`);
}

/** Runs the steps in a transaction, and takes it back. */
const briefly = (t: Test, steps: readonly Step[], fails = 0) =>
  same(t, ["begin", ...steps, "rollback"], fails);

await t.test("the schema", async (t) => {
  await sharded(t, "orgs", "k int primary key, name text");
  await sharded(t, "orders", "k int not null references orgs, id int primary key, total int default 0");
  await sharded(t, "accounts", "k int, id int, total int default 0, note text");
  await same(t, [
    "create table lines (id int primary key, order_id int not null references orders on delete cascade, amount int)",
    "create table log (n serial, what text); grant all on log, log_n_seq to visitor",
    "insert into orgs values (1, 'a'), (2, 'b'), (4, 'c')",
    "insert into orders values (1, 1, 3), (2, 2, 30), (4, 3, 300), (2, 4, 0)",
    "insert into lines values (11, 1, 1), (12, 1, 2), (21, 2, 10), (22, 2, 20), (31, 3, 300)",
    "insert into accounts values (1, 1), (2, 1), (4, 1)",
  ]);
  const places = new Set<string>();
  const client = await twins.client();
  for (const k of keys) {
    places.add(
      (await client.query(`explain (shards) select from orgs where k = ${k}`)).rows[0]["QUERY PLAN"],
    );
  }
  await client.end();
  t.equal(places.size, 3, "each shard has one of the keys");
});

const logged = "select what from log order by n";
const orderState = ["table orgs order by 1", "table orders order by id", "table lines order by 1", logged];

await t.test("triggers and functions find a row that has just moved", async (t) => {
  const move = "update orders set k = 4 where id = 2";
  const logs = (query: string): string => `begin insert into log (what) ${query}; return new; end`;
  const afterRow = "after update of k on orders for each row";
  const afterAll =
    "after update on orders referencing old table as gone new table as come for each statement";
  const stories: readonly (readonly string[])[] = [
    [
      trigger(afterRow, "begin update orders set total = total + 1000 where id = new.id; return null; end"),
      move,
    ],
    [
      trigger(
        afterRow,
        "begin update lines set amount = amount * 2 where order_id = new.id; return null; end",
      ),
      move,
    ],
    [trigger(afterRow, logs("select sum(amount) from lines where order_id = new.id")), move],
    [
      trigger("after update on lines for each row", logs("select count(*) from lines where id = new.id")),
      "update lines set order_id = 3 where id = 21",
    ],
    [
      trigger(
        afterAll,
        "begin update orgs set name = name || '!' from come where come.k = orgs.k; return null; end",
      ),
      "update orders set k = 4 where k = 2",
      "update orders set total = 1 where k = 4",
    ],
    [
      trigger(
        afterAll,
        "begin insert into accounts select k, id, (select sum(amount) from lines where order_id = come.id) from come; return null; end",
      ),
      "update orders set k = 4 where k = 2",
      "table accounts order by 1, 2",
    ],
    [
      trigger(afterAll, logs("select sum(amount) from gone join lines on order_id = gone.id")),
      "update orders set k = 4 where k = 2",
    ],
    [
      trigger("before update on orders for each row", logs("select count(*) from orders where k = new.k")),
      "update orders set k = 4 where k = 2",
    ],
    [
      fn(
        "org_of(o int) returns text",
        "begin return (select name from orgs join orders using (k) where id = o); end",
      ),
      "update orders set k = 4 where k = 2 and id = 2 returning org_of(id)",
    ],
    [
      move,
      trigger(
        "after delete on lines for each row",
        logs("select count(*) from orders where id = old.order_id"),
      ),
      "delete from orders",
    ],
    ...[
      "update orders set k = 2 where k = 1 and id = 1 returning (select name from orgs where orgs.k = orders.k)",
      "update orders set k = k + 1 where k = 1 returning (select name from orgs where orgs.k = orders.k)",
      "update lines set order_id = 2 where id = 11 returning (select total from orders where orders.id = order_id)",
    ].map((write) => [
      fn("moves() returns text", `declare s text; begin ${write} into s; return s; end`),
      "select moves()",
    ]),
  ];
  for (const story of stories) {
    await briefly(t, [...story, ...orderState]);
  }
  const name = "select name from orgs where orgs.k = orders.k";
  const upsert = (id: number, k: string, returned = name) =>
    `do $$ declare s text; begin insert into orders values (1, ${id}) on conflict (id) do update set k = ${k}
      returning (${returned}) into s; insert into log (what) values (s); end $$`;
  for (const sql of [
    upsert(1, "excluded.k"),
    upsert(1, "greatest(excluded.k, orders.k)"),
    upsert(9, "2"),
    upsert(1, "2", "select sum(amount) from lines where order_id = orders.id"),
  ]) {
    await briefly(t, [sql, ...orderState]);
  }
  t.match(await errorsOf(upsert(1, "2")), /C0A000/, "an upsert can't join a row by the key that moves it");
  await same(t, ["create table parted (k int, id int, primary key (k, id)) partition by range (id)"]);
  await onShards(t, "select quorate.shard_table('parted', 'k')");
  await same(t, ["create table part partition of parted default", "insert into parted values (1, 1)"]);
  const inPartition = (id: number) =>
    `do $$ declare s text; begin insert into parted values (1, ${id}) on conflict (k, id) do update set k = 2
      returning (select name from orgs where orgs.k = parted.k) into s; assert s is not null; end $$`;
  await briefly(t, [inPartition(2)]);
  t.match(await errorsOf(inPartition(1)), /C0A000/, "nor in a partition");
});

await t.test("a deferred check finds the rows that have moved since", async (t) => {
  const check =
    "if (select sum(amount) from lines where order_id = new.order_id) > 100 then raise check_violation; end if";
  await same(t, [
    trigger(
      "after insert on lines deferrable initially deferred for each row",
      `begin ${check}; return null; end`,
    ),
  ]);
  const commits = (amount: number, k: number) => [
    "begin",
    `insert into lines values (23, 2, ${amount})`,
    `update orders set k = ${k} where id = 2`,
    "commit",
    "delete from lines where id = 23",
    "update orders set k = 2 where id = 2",
  ];
  await same(t, [...commits(500, 4), ...commits(5, 4)], 1);
  await onShards(t, `select quorate.shard_function('trigger_${triggers}()', null)`);
  await same(
    t,
    [...commits(500, 4), ...commits(5, 1), `drop function trigger_${triggers} cascade`, ...orderState],
    1,
  );
});

await t.test("a call, a relay and a cursor have the whole context of their caller", async (t) => {
  // The gateway sets the two timeouts, and the other settings that are left out describe the server.
  const context = `select jsonb_object_agg(name, setting) || jsonb_build_object(
      'user', current_user, 'session user', session_user, 'role', current_setting('role'),
      'custom', current_setting('app.custom', true), 'now', extract(epoch from now()),
      'statement began', extract(epoch from statement_timestamp()), 'statement', current_query())
    from pg_settings where name !~ '^quorate|^(lock|idle_in_transaction_session)_timeout$'
      and (context in ('user', 'superuser') or name = 'is_superuser')`;
  const differences = (one: string, other: string) =>
    `(select coalesce(string_agg(key || ': ' || value, ', '), 'none') from jsonb_each(${one}) where value is distinct from ${other} -> key)`;
  const changes = `set local role visitor; set local timezone = 'Asia/Tokyo'; set local work_mem = '7MB';
    perform set_config('app.custom', 'first', true)`;
  const later = `reset role; set local datestyle = 'German'; perform set_config('app.custom', 'second', true)`;
  await same(t, [
    fn("context() returns jsonb", `begin return (${context}); end`, "stable"),
    "create table contexts (own jsonb, other jsonb default context()); grant all on contexts to visitor",
    fn(
      "by_call(place int, reads bool) returns text",
      `declare other jsonb; begin ${changes};
        if reads then
          set local transaction_read_only = on;
          select context() into other from accounts where k = place;
        else
          update accounts set total = total where k = place returning context() into other;
        end if;
        return ${differences("context()", "other")}; end`,
    ),
    fn(
      "by_relay(place int) returns void",
      `begin ${changes}; insert into contexts (own) values (context()); ${later}; end`,
    ),
    fn(
      "as_definer(place int) returns text",
      "declare other jsonb; begin update accounts set total = total where k = place returning context() into other; " +
        `return ${differences("context()", "other")}; end`,
      "security definer set timezone = 'Asia/Kolkata'",
    ),
  ]);
  await onShards(t, "select quorate.shard_function('by_relay(int)', 'place')");
  await sharded(t, "windows", "k int");
  await same(t, [
    "insert into windows values (1), (2), (4)",
    "alter table windows enable row level security, force row level security",
    fn(
      "sees(k int) returns bool",
      `declare wanted jsonb := nullif(current_setting('app.wanted', true), ''); found jsonb := context(); begin
        if wanted is not null and wanted <> found then raise '%', ${differences("found", "wanted")}; end if;
        return wanted is not null; end`,
      "stable",
    ),
    "create policy sees on windows using (sees(k))",
    fn(
      "opened() returns refcursor",
      "declare c refcursor; begin open c for select k from windows order by k; return c; end",
      "security definer set timezone = 'America/Lima'",
    ),
    fn(
      "by_cursor() returns setof int",
      `declare c refcursor := opened(); k int; begin ${changes}; set local transaction_read_only = on;
        perform set_config('app.wanted', context()::text, true);
        loop fetch c into k; exit when not found; return next k; end loop; end`,
    ),
    fn(
      "by_query() returns bigint",
      `begin ${changes}; set local transaction_read_only = on;
        perform set_config('app.wanted', context()::text, true); return (select count(*) from windows); end`,
    ),
    ...keys.flatMap((k) => [
      `select by_call(${k}, false)`,
      bound("select by_call($1, true)", String(k)),
      `begin; set local role visitor`,
      `select as_definer(${k})`,
      `select as_definer(${k})`,
      "commit",
      `select by_relay(${k})`,
      "begin",
      `select by_relay(${k})`,
      "commit",
    ]),
    `select ${differences("own", "other")} from contexts`,
    "select by_cursor()",
    "select by_query()",
  ]);
});

await t.test("a relayed insert doesn't see what is set after it", async (t) => {
  await same(t, [
    "create table audit (k int, actor text default current_setting('app.actor', true))",
    "create table grants (k int); alter table grants enable row level security, force row level security",
    "create policy admins on grants using (current_setting('app.admin', true) = 'on')",
    fn(
      "closes(place int) returns void",
      "begin insert into audit (k) values (place); perform set_config('app.actor', 'system', true); update accounts set total = 0 where k = place; end",
    ),
    fn(
      "requests(place int) returns void",
      "begin insert into grants values (place); perform set_config('app.admin', 'on', true); end",
    ),
    fn(
      "freezes(place int) returns void",
      "begin insert into audit (k) values (place); set local transaction_read_only = on; end",
    ),
  ]);
  for (const name of ["closes", "requests", "freezes"]) {
    await onShards(t, `select quorate.shard_function('${name}(int)', 'place')`);
  }
  await same(t, [
    "set app.actor = 'ann'",
    ...keys.flatMap((k) => [`select closes(${k})`, `select freezes(${k})`]),
  ]);
  for (const k of keys) {
    t.match(await errorsOf(`select requests(${k})`), /C42501/);
  }
  await briefly(t, [
    trigger(
      "after insert on accounts for each row",
      "begin insert into audit (k) values (new.k); return null; end",
    ),
    trigger(
      "after insert on accounts for each statement",
      "begin perform set_config('app.actor', 'late', true); return null; end",
    ),
    "insert into accounts values (1, 2), (1, 3)",
    "set local app.actor = 'bob'",
    "insert into accounts values (2, 2)",
    "table audit order by 1, 2",
  ]);
  await same(t, ["table audit order by 1, 2", "reset app.actor"]);
});

await t.test(
  "a call has the read-only state and the role of its caller, and gives back a new role",
  async (t) => {
    await same(t, [
      "create function add_one(t int) returns int language sql as 'update accounts set total = total + 1 where k = t returning total'",
      fn(
        "report(query text) returns setof int",
        "begin set local transaction_read_only = on; return query execute query; end",
      ),
      "create function as_visitor() returns name language sql set role = visitor as 'select current_user'",
      "create function whose(t int) returns name language sql as 'update accounts set total = total where k = t returning as_visitor()'",
      fn(
        "updates(t int) returns text",
        "begin update accounts set total = total where k = t; return current_user; end",
      ),
      fn(
        "tries(t int) returns text",
        "begin update accounts set total = 1 / (total - total) where k = t; exception when others then return current_user; end",
        "security definer",
      ),
      ...keys.map((k) => `select whose(${k})`),
    ]);
    for (const k of keys) {
      t.match(
        await errorsOf(`select report('select add_one(k) from accounts where k = ${k} for share')`),
        /C25006/,
      );
      await briefly(t, ["set local role visitor", `select tries(${k}), current_user`]);
      await briefly(t, [
        trigger("after update on accounts for each row", "begin set local role visitor; return null; end"),
        `select updates(${k})`,
        ...keys.map((each) => `select current_user from accounts where k = ${each}`),
      ]);
    }
  },
);

await t.test("what a superuser's function has set holds on all shards", async (t) => {
  await same(t, [
    fn(
      "loads() returns void",
      "begin perform set_config('session_replication_role', 'replica', true); end",
      "security definer",
    ),
    "alter function loads owner to loader",
    fn(
      "loads_at(t int) returns text",
      "begin update accounts set note = loads() where k = t; return current_setting('session_replication_role'); end",
    ),
  ]);
  const shown = keys.map(
    (k) => `select current_setting('session_replication_role') from accounts where k = ${k}`,
  );
  await briefly(t, [
    "select loads()",
    "insert into accounts values (2, 2)",
    "insert into accounts values (4, 2)",
    "select count(*) from accounts",
  ]);
  await briefly(t, ["select loads_at(2)", ...shown]);
  await same(t, shown);
});

await t.test("a function's cursor gives the rows of whoever fetches", async (t) => {
  await sharded(t, "payslips", "k int, owner name, paid timestamptz default '2026-01-01 20:00+00'");
  const opens = (name: string, query: string, options: string) =>
    fn(`${name}(t int) returns void`, `declare c refcursor := 'c'; begin open c for ${query}; end`, options);
  await same(t, [
    "insert into payslips select k, owner from unnest(array[1, 2, 4]) k, unnest(array['app', 'visitor']) owner",
    "alter table payslips enable row level security, force row level security",
    "create policy own on payslips using (owner = current_user)",
    "revoke all on payslips from visitor",
    opens("open_payslips", "select owner from payslips where k = t", "security definer"),
    opens("open_days", "select paid::date from payslips where k = t", "set timezone = 'Asia/Tokyo'"),
    "set timezone = 'UTC'",
  ]);
  for (const k of keys) {
    await briefly(t, [
      "set local role visitor",
      `select open_payslips(${k})`,
      "reset role",
      `insert into payslips values (${k}, 'app')`,
      "set local role visitor",
      "fetch all from c",
    ]);
    await briefly(t, [`select open_days(${k})`, `delete from payslips where k = ${k}`, "fetch all from c"]);
  }
  await briefly(t, [
    "declare c cursor for select k, owner from payslips order by 1",
    "set local work_mem = '5MB'",
    "fetch all from c",
  ]);
  await onShards(
    t,
    "begin; declare c cursor for select k, owner from payslips order by 1; set local role visitor",
  );
  t.match(
    await errorsOf("fetch all from c"),
    /C0A000/,
    "the client's cursor has read its rows as another role",
  );
  await onShards(t, "rollback");
});

await t.test("a stored body keeps its operators", async (t) => {
  await same(t, ["create extension citext"]);
  await sharded(t, "people", "k int, email citext");
  await same(t, [
    "insert into people select k, 'Ann@Example.com' from unnest(array[1, 2, 4]) k",
    "create table addresses (k int primary key, email citext, changes int default 0)",
    "insert into addresses select k, email from people",
  ]);
  const stored = (body: string, returns = "bigint") =>
    `create function probe(t int, mail citext) returns ${returns} language sql security definer set search_path = '' begin atomic ${body}; end`;
  const probes = keys.flatMap((k) => [`select probe(${k}, 'ann@example.com')`, `select probe(${k}, null)`]);
  for (const condition of [
    "email is distinct from mail",
    "email is not distinct from mail",
    "nullif(email, mail) is null",
    "case email when mail then true else false end",
    "(k, email) >= (t, mail)",
    "(email, k) < (mail, t + 1)",
  ]) {
    await briefly(t, [stored(`select count(*) from people where ${condition}`), ...probes]);
    await briefly(t, [stored(`delete from people where k = t and ${condition} returning 1`), ...probes]);
  }
  await briefly(t, [
    stored(
      "insert into addresses values (t, mail) on conflict (k) do update set changes = 1 where addresses.email is distinct from excluded.email; select 1",
      "int",
    ),
    ...keys.map((k) => `update accounts set total = probe(k, 'ann@example.com') where k = ${k}`),
    "table addresses order by 1",
  ]);
  const mails = "(select mail as email, t as n) m";
  for (const query of [
    `select count(*)::text from people join ${mails} using (email)`,
    `select string_agg(concat(email, k, n), ',' order by k) from people natural full join ${mails}`,
    `select string_agg(email || n || j.k, ',' order by j.k) from (people left join ${mails} using (email)) j`,
    `select max((select count(*) from addresses a join ${mails} using (email) where a.email = u.email and a.k >= people.k))::text
      from people full join ${mails} using (email) as u`,
    `select email::text || count(*) from people full join ${mails} using (email) join addresses using (email, k) group by email`,
  ]) {
    await briefly(t, [stored(query, "text"), ...probes]);
  }
  await briefly(t, [
    stored(
      `delete from people where k in (select k from people join ${mails} using (email) where k = t) returning 1`,
    ),
    ...probes,
  ]);
});

await t.test("a statement doesn't use rows that were read before it changed their setting", async (t) => {
  await sharded(t, "docs", "k int, id int");
  await same(t, [
    "insert into docs values (1, 1), (2, 2), (4, 3), (2, 5)",
    "alter table docs enable row level security, force row level security",
    fn(
      "tenant() returns int",
      "begin return nullif(current_setting('app.tenant', true), '')::int; end",
      "stable",
    ),
    "create policy own on docs using (k = tenant())",
    fn(
      "totals(wanted int[]) returns bigint",
      `begin perform set_config('app.key', '1', true); return (select sum(x.total) from
        (select set_config('app.key', v::text, true) s from unnest(wanted) v offset 0) q,
        lateral (select total from orders where k = current_setting('app.key')::int and q.s is not null offset 0) x); end`,
    ),
    "set app.tenant = 2",
    "select totals('{1,1}')",
    "select set_config('app.other', 'x', true), (select count(*) from docs), (select count(*) from orgs)",
    "select set_config('app.tenant', '2', true), (select count(*) from docs), (select count(*) from orgs)",
    "select (select count(*) from docs), (select count(*) from orgs), set_config('app.tenant', '4', true)",
  ]);
  for (const sql of [
    "with s as materialized (select set_config('app.tenant', '4', true) x) select (select array_agg(id) from docs where x is not null) from s",
    `select q.s, x.c from (select set_config('app.tenant', v::text, true) s from unnest(array[2, 4]) v offset 0) q,
      lateral (select count(*) c from docs where q.s is not null offset 0) x`,
    "select totals('{1,2,4}')",
  ]) {
    t.match(await errorsOf(sql), /C0A000.*setting/, sql);
  }
  await same(t, ["reset app.tenant"]);
});

await t.test("code away from home doesn't miss the session's temporary table", async (t) => {
  const stamps = (body: string) =>
    trigger("before update on accounts for each row", `begin new.note := 'nobody'; ${body}; return new; end`);
  const updates = keys.map((k) => `update accounts set total = 1 where k = ${k} returning note`);
  const lookups = (name: string) => [
    `if to_regclass('pg_temp.${name}') is not null then select who into new.note from ${name}; end if`,
    `begin select who into new.note from ${name}; exception when undefined_table then null; end`,
    `begin perform 'pg_temp.${name}'::regclass; new.note := 'found'; exception when others then null; end`,
    `new.note := to_regclass('${name}')`,
    `if exists (select from pg_tables where tablename = '${name}') then new.note := 'found'; end if`,
  ];
  await same(t, ["create temp table acting as select 'ann' as who"]);
  for (const lookup of lookups("missing")) {
    await briefly(t, [stamps(lookup), ...updates]);
  }
  for (const lookup of lookups("acting")) {
    await onShards(t, `begin; ${stamps(lookup)}`);
    t.match(await errorsOf("update accounts set total = 1 where k = 2"), /CQR011.*temporary table/, lookup);
    await onShards(t, "rollback");
  }
  await briefly(t, [
    stamps("if to_regclass('pg_temp.acting') is not null then new.note := 'found'; end if"),
    ...updates,
  ]);
  await same(t, [
    "drop table acting",
    "alter policy own on docs using (id > 2 or to_regclass('pg_temp.guest') is null)",
    fn(
      "as_guest() returns bigint",
      "begin create temp table guest () on commit drop; return (select count(*) from docs); end",
    ),
    "select as_guest()",
    "select id from docs order by 1",
    "create temp table guest ()",
    "select id from docs order by 1",
    "drop table guest",
    "select id from docs order by 1",
  ]);
});

await t.test("current_query() gives the client's statement", async (t) => {
  await briefly(t, [
    trigger(
      "after insert or update on accounts for each row",
      "begin insert into log (what) values (current_query()); return null; end",
    ),
    "with m as (update accounts set total = 2 where k in (1, 2) returning id) select count(*) from m",
    "insert into accounts values (2, 7), (4, 7)",
    bound("insert into accounts select k + $1, 8 from orgs where k = 1", "1"),
    "select updates(2)",
    `select updates(4) /* ${"long ".repeat(20_000)} */`,
    "select current_query(), count(*) from accounts",
    "select left(what, 100), length(what) from log order by n",
  ]);
});

await t.test("a statement that is started again leaves no trace of its first attempt", async (t) => {
  const calls = (name: string, value: string) => [
    fn(
      `${name}() returns bigint`,
      `declare c refcursor := '${name}'; x bigint; begin ${value}; update accounts set total = x where k = 2; return x; end`,
    ),
    `select ${name}()`,
  ];
  await same(t, [
    "create sequence drawn; create sequence moved; create temp sequence own",
    "select nextval('drawn')",
    ...calls("current_value", "x := currval('drawn'); perform nextval('drawn')"),
    ...calls("temporary_value", "x := nextval('own')"),
    ...calls("set_value", "x := setval('moved', (select last_value from moved) + 100)"),
    ...calls("prepares", "execute 'prepare once as select 1'"),
    "declare fetches cursor with hold for select generate_series(1, 5)",
    ...calls("fetches", "fetch c into x"),
    "select fetches()",
    "begin; declare forward_only no scroll cursor with hold for select generate_series(1, 5) from (select count(*) from log) c; fetch forward_only; commit",
    "fetch forward_only",
    ...calls("forward_only", "fetch c into x"),
    "close all",
    "select currval('own'), nextval('moved')",
  ]);
});

await t.test("a transaction that makes, uses and drops a temporary function commits", async (t) => {
  await same(t, ["create table plans (k int primary key)"]);
  await onShards(t, "select quorate.reference_table('plans')");
  const findOrCreate = (insert: string) => [
    "begin",
    `create or replace function pg_temp.testfunc(out made int, out caught text) returns record as $f$
      begin ${insert} returning 1 into made; exception when unique_violation then caught := 'taken'; end $f$ language plpgsql;
      select * from pg_temp.testfunc(); drop function if exists pg_temp.testfunc();`,
    "commit",
  ];
  await same(t, [
    ...[
      "log (what) values ('x')",
      "orgs values (3, 'd')",
      "orgs values (2, 'b')",
      "plans values (1)",
    ].flatMap((each) => findOrCreate(`insert into ${each}`)),
    "table orgs order by 1",
    "table plans",
  ]);
  await briefly(t, [
    "savepoint s; create function pg_temp.gone() returns int language sql as 'select 1'; rollback to s",
    "create function pg_temp.twice(n int) returns int language sql immutable as 'select 2 * n'",
    "select pg_temp.twice(total) from orders where k = 2 order by 1",
    "create function pg_temp.gone() returns int language sql as 'select 2'",
    "select sum(pg_temp.twice(total)), pg_temp.gone() from orders",
  ]);
});

await t.test("a setval() that has failed is not taken back", async (t) => {
  await same(t, [
    "create sequence guarded; select setval('guarded', 100); grant usage on guarded to visitor",
    fn(
      "rewinds() returns void",
      `begin
        begin perform setval('guarded', 101); exception when insufficient_privilege then null; end;
        perform nextval('guarded'); update accounts set total = 1 where k = 2; end`,
    ),
  ]);
  // A session that holds a prepared statement would get its transaction block in advance.
  const client = await twins.client();
  await client.query("set role visitor");
  await client.query("select rewinds()");
  await client.query("reset role");
  const { rows } = await client.query("select last_value::int from guarded");
  await client.end();
  t.same(rows, [{ last_value: 102 }], "each of the two attempts has drawn a value of its own");
});

await t.test("a definer's cursor calls functions as often as one server does", async (t) => {
  const fetches = (columns: string) => [
    "set local role visitor",
    `select opens(1, $$${columns}$$)`,
    "fetch all from c",
  ];
  await same(t, [
    fn(
      "opens(place int, list text) returns void",
      "declare c refcursor := 'c'; begin open c for execute format('select %s from orgs where k = 2', list); end",
      "security definer",
    ),
    "create table accesses (what text); grant all on accesses to visitor",
    fn("log_access(what text) returns int", "begin insert into accesses values (what); return 1; end"),
    fn("loud(name text) returns text", "begin return upper(name); end"),
    "create function loud_sql(text) returns text language sql as 'select upper($1)'",
    fn("signed(name text) returns text", "begin return name || current_user; end"),
    "create function wrapped(name text) returns text return signed(name)",
    fn("tagged(name text) returns text", "begin return name || current_setting('app.tag', true); end"),
  ]);
  // A declared function opens its cursor by a call, so the other shard computes all columns at once.
  await onShards(t, "select quorate.shard_function('opens(int, text)', 'place')");
  await briefly(t, [...fetches("k, log_access('report')"), "table accesses"]);
  for (const columns of ["loud(name)", "loud_sql(name)", "loud('x')", "tagged(name)", "tagged('x')"]) {
    await briefly(t, fetches(columns));
  }
  for (const columns of ["signed(name)", "signed('x')", "wrapped(name)", "tagged(name)"]) {
    await onShards(t, `begin; ${fetches(columns).slice(0, -1).join("; ")}; set local app.tag = 'late'`);
    t.match(await errorsOf("fetch all from c"), /C0A000/, `${columns} has seen another role or setting`);
    await onShards(t, "rollback");
  }
});

await t.test("a cursor is refused only for a change that its query can see", async (t) => {
  await sharded(t, "visits", "k int, at timestamptz default '2026-01-01 20:00+00', note text default 'n'");
  await same(t, [
    "insert into visits values (1), (2), (4)",
    "alter table visits enable row level security, force row level security",
    "create view words as select 'w'::text as word",
    "create view tags as select current_setting('app.tag', true) as word",
    "create schema elsewhere; create view elsewhere.words as select 'other'::text as word",
    fn("worded(n text) returns text", "begin return n || (select word from words); end", "stable"),
    fn("viewed(n text) returns text", "begin return n || (select word from tags); end", "stable"),
    fn("dated(n text) returns text", "begin return n || to_timestamp(0); end", "stable"),
    "grant select on words, tags to visitor",
  ]);
  const changes = {
    zone: "set local timezone = 'Asia/Tokyo'",
    tag: "set local app.tag = 'late'",
    other: "set local app.unrelated = 1",
    role: "set local role visitor",
    path: "set local search_path = elsewhere, public",
  };
  for (const [column, ...seen] of [
    ["concat(note, k)"],
    ["loud(note)"],
    ["signed(note)", "role"],
    ["worded(note)", "path"],
    ["viewed(note)", "tag"],
    ["dated(note)", "zone"],
    ["concat(note, at)", "zone"],
  ]) {
    const declares = `create policy sees on visits using (length(${column}) > 0);
      declare c no scroll cursor for select k from visits order by k`;
    for (const [name, change] of Object.entries(changes).filter(([name]) => seen.includes(name))) {
      await onShards(t, `begin; ${declares}; ${change}`);
      t.match(await errorsOf("fetch all from c"), /C0A000/, `${column} sees the ${name}`);
      await onShards(t, "rollback");
    }
    const unseen = Object.entries(changes).flatMap(([name, change]) => (seen.includes(name) ? [] : change));
    await briefly(t, [declares, ...unseen, "fetch all from c"]);
  }
});

await t.test("a statement trigger doesn't set a value from a part of its rows", async (t) => {
  await sharded(t, "notes", "k int, id int");
  await same(t, ["insert into notes values (1, 1), (1, 2), (2, 3)"]);
  const event = "after delete on notes referencing old table as gone for each statement";
  for (const body of [
    "perform set_config('app.n', (select count(*) from gone)::text, true)",
    "if not exists (select from gone) then set local app.n = 0; end if",
  ]) {
    const counts = trigger(event, `begin ${body}; return null; end`);
    for (const rows of ["id < 3", "id < 4", "id = 3", "id = 4", "k = 1"]) {
      await briefly(t, [counts, "set local app.n = 9", `delete from notes where ${rows}`, "show app.n"]);
    }
  }
  await briefly(t, [
    trigger(event, "begin perform set_config('app.n', '7', true); return null; end"),
    "delete from notes where id < 3",
    "show app.n",
  ]);
});

await t.test("a cursor WITH HOLD that has ended doesn't choose who decides the commit", async (t) => {
  const declares = "declare held cursor with hold for select name from orgs where k = 2";
  for (const steps of [
    [declares, "fetch all held", "close held"],
    [declares, "close all"],
    ["savepoint s", declares, "rollback to s"],
  ]) {
    await same(t, ["begin", ...steps, "update accounts set total = 1 where k = 2", "notify done", "commit"]);
  }
  await same(t, [
    "begin",
    declares,
    "update accounts set total = 2 where k in (1, 2)",
    "commit",
    "fetch all held",
    "close held",
  ]);
});

await t.test("a temporary function is the same on all shards, whoever uses it", async (t) => {
  const who = fn("pg_temp.who(int) returns name", "begin return current_user; end", "security definer");
  const asks = "select pg_temp.who(k) from accounts where k = 2";
  for (const change of [
    "set local role visitor",
    "select set_config('role', 'visitor', true)",
    "do $$ begin set local role visitor; end $$",
  ]) {
    await briefly(t, [who, change, asks]);
  }
  await briefly(t, ["set local role visitor", who, "reset role", asks]);
  await briefly(t, [
    "set local timezone = 'Asia/Tokyo'",
    "create function pg_temp.noon(int) returns timestamptz return timestamptz '2026-01-01 12:00'",
    "set local timezone = 'UTC'",
    "select pg_temp.noon(k) from accounts where k = 2",
  ]);
  await same(t, [
    trigger("before update on notes for each row", "begin new.id := pg_temp.hook(); return new; end"),
  ]);
  await briefly(t, [
    "create function pg_temp.hook() returns int language sql as 'select 7'",
    "update notes set id = 0 where k = 2 returning id",
  ]);
  await same(t, [`drop function trigger_${triggers} cascade`]);
  await same(t, [
    "begin",
    who,
    "select pg_temp.who(1)",
    "drop function pg_temp.who",
    "set local role visitor",
    "update accounts set total = 1 where k = 2",
    "commit",
  ]);
});

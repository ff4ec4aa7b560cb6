// needs: postgres
/** The mover inside a sharded database, called by hand and without streams: what it refuses, hides, switches and leaves. */

import path from "node:path";
import { codeOf, poll, run, sleep } from "@quorate/common";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import { major, since18, virtual } from "@quorate/lab/version.ts";
import tap, { test } from "tap";
import { type Server, withSession } from "../src/server.ts";
import { pauseGateways } from "../src/shards/pause.ts";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";

const shards = await startLogicalShards(tap, 3);
const app = await shards.client();
const binDir = await binDirectory();
const outcome = (work: Promise<unknown>): Promise<string | undefined> => work.then(() => "done", codeOf);
const countOnEach = (table: string) => shards.onEach(`select count(*)::int from ${table}`);

const byHand = (tables: object, database = "app", onWrite?: () => void) =>
  workflowByHand(shards, "move", { database, tables }, onWrite);
const alterByHand = (table: string, ...changes: string[]) =>
  workflowByHand(shards, "alter", { database: "app", table, changes });

const leftSql = `select (select count(*) from pg_class where relname ~ '^(shadow|ledger)_') + (select count(*) from pg_publication)
  + (select count(*) from quorate.moves) + (select count(*) from quorate.held) + (select count(*) from pg_prepared_xacts)`;
const nothing = ["0", "0", "0"];
const digests = async () => new Set(await shards.onEach("select quorate.definitions_digest()"));

await app.query(`
  create table customers (id int primary key, name text not null, country text);
  create table orders (customer int not null references customers, id int not null, primary key (customer, id)) partition by range (id);
  create table orders_low partition of orders for values from (0) to (2);
  create table orders_high partition of orders for values from (2) to (9);
  create table notes (customer int not null, note text);
  create view buyers as select distinct name from customers c join orders o on o.customer = c.id;
  create table derived (id int not null, twice int generated always as (2 * id) stored, primary key (id, twice));
  create unlogged table scratch (id int not null);
  create table doubles (id int not null, twice int generated always as (2 * id) ${virtual});`);
await app.query(`
  insert into customers select n, 'c' || n from generate_series(1, 60) n;
  insert into orders select c, n from generate_series(1, 60) c, generate_series(0, 3) n;
  insert into notes select n % 30, 'note' from generate_series(1, 60) n`);
const together = { customers: { key: "id" }, orders: { key: "customer" } };

test("what can't move is refused, and nothing is made", async (t) => {
  const cases: [object, RegExp][] = [
    [{}, /at least one table/],
    [{ nobody: { key: "id" } }, /has no table nobody/],
    [{ notes: { key: "id" } }, /has no column "id"/],
    [{ notes: { to: "s9" } }, /no shard "s9".*s1, s2, s3/],
    [{ notes: { to: "s1" } }, /has this place already/],
    [{ notes: { key: "customer", to: "s2" } }, /is no place/],
    [{ buyers: { reference: true } }, /not an ordinary/],
    [{ scratch: { key: "id" } }, /unlogged/],
    [{ derived: { key: "id" } }, /identity has a generated column/],
    ...since18<(typeof cases)[number]>([{ doubles: { key: "id" } }, /virtual column/]),
    [{ customers: { key: "id" } }, /foreign key .* another shard/],
    [{ orders: { key: "customer" } }, /"quorate move public.customers --reference"/],
    [{ orders_low: { key: "customer" } }, /must be placed like/],
    [{ ...together, orders_low: { key: "customer" } }, /each only once/],
  ];
  for (const [tables, message] of cases) {
    const move = byHand(tables);
    await t.rejects(move.start(), { code: "move_refused", message });
    await move.end();
  }
  await t.rejects(byHand(together, "postgres").start(), /has no shards/);
  t.same([await byHand(together, "postgres").end(), await byHand(together, "nowhere").end()], [[], []]);
  t.same(await shards.onEach(leftSql), nothing);
  const home = await shards.direct("s1");
  await t.rejects(
    home.query("set local quorate.everywhere = on; select quorate.shard_table('notes', 'customer')"),
    { code: "0A000", hint: /quorate move/ },
    "without a gateway, a definition can't move rows",
  );
});

test("while tables are held", async (t) => {
  const look = () => shards.onEach("select quorate.map()::text || quorate.definitions_digest()");
  const dump = async () => {
    const options = [
      "--schema-only",
      "--no-publications",
      "--restrict-key=k",
      "--exclude-extension=quorate*",
      "--exclude-schema=quorate",
    ];
    return (
      await run(path.join(binDir, "pg_dump"), [...options, `postgres://app@127.0.0.1:${shards.port}/app`], {
        timeoutMs: 30_000,
      })
    ).stdout;
  };
  const [before, dumped] = [await look(), await dump()];
  const move = byHand(together);
  await move.start();
  await move.mover.prepare(move.next());
  t.same(await look(), before, "the map and the digest are as they were");
  t.match(dumped, /CREATE TABLE public.customers/);
  t.equal(await dump(), dumped, "and so is a dump");
  await t.rejects(byHand({ customers: { reference: true } }).start(), /Another workflow moves it/);

  const changes = [
    "alter table customers add x int",
    "alter table customers alter country type varchar",
    "alter table customers alter country set default 'de'",
    "alter table customers alter name drop not null",
    "alter table customers drop country",
    "alter table customers add check (id > 0)",
    "alter table customers replica identity nothing",
    "alter table customers rename to clients",
    "alter table orders detach partition orders_low",
    "create table orders_more partition of orders for values from (9) to (20)",
    "create table invoices (customer int references customers)",
    "create index on customers (name)",
    "create index concurrently on customers (name)",
    "drop table orders cascade",
    "truncate orders_low",
    "vacuum full customers",
    "select quorate.reference_table('orders')",
  ];
  for (const sql of changes) {
    t.equal(await outcome(app.query(sql)), "55006", sql);
  }
  t.equal(
    await outcome((await shards.direct("s1")).query("truncate orders")),
    "55006",
    "also past the gateway",
  );
  for (const sql of [
    "create table other (id int); drop table other",
    "vacuum analyze customers",
    "grant select on customers to public",
  ]) {
    t.equal(await outcome(app.query(sql)), "done", `control: ${sql}`);
  }

  const shadow = `quorate.shadow_${move.id}_${await firstValue(await shards.direct("s1"), "select right(shadow::text, 1) from quorate.held where relation = 'customers'::regclass")}`;
  const owner = await shards.direct("s1", "app");
  for (const sql of [
    `table ${shadow}`,
    `delete from ${shadow}`,
    `copy ${shadow} to stdout`,
    `truncate ${shadow}`,
  ]) {
    t.same([await outcome(owner.query(sql)), await outcome(app.query(sql))], ["42501", "42501"], sql);
  }
  for (const sql of [
    `create index on ${shadow} (name)`,
    `alter table ${shadow} drop constraint belongs_here`,
  ]) {
    t.equal(await outcome(app.query(sql)), "42501", sql);
  }
  const streams = await Promise.all(["s1", "s2", "s3"].map((name) => shards.direct(name)));
  const inserts = streams.map((each) =>
    outcome(each.query(`set role app; insert into ${shadow} values (99, 'x')`)),
  );
  t.same(
    (await Promise.all(inserts)).sort(),
    ["23514", "23514", "done"],
    "a stream can write a row only where it belongs",
  );

  await move.end();
  t.same(await shards.onEach(leftSql), nothing);
  t.equal(await outcome(app.query("alter table customers add x int; alter table customers drop x")), "done");
});

test("a switch and its reverse", async (t) => {
  const move = byHand({ ...together, notes: { key: "customer" } });
  const identity = "select relreplident from pg_class where relname = 'notes'";
  await move.start();
  t.same(await shards.onEach(identity), ["f", "f", "f"]);
  const [old, control] = [await shards.direct("s1", "app"), await shards.direct("s1", "app")];
  for (const each of [old, control]) {
    await each.query("begin isolation level repeatable read; select 1");
  }
  await move.switch();
  t.equal(await outcome(old.query("savepoint s; table customers")), "40001", "an older snapshot is refused");
  t.equal(await outcome(old.query("rollback to s; copy orders_low to stdout")), "40001");
  t.equal(await outcome(control.query("table scratch; commit")), "done", "control: not for other tables");
  await old.query("rollback");

  t.same(await shards.onEach("select bool_and(quorate.is_here(id)) and count(*) < 40 from customers"), [
    true,
    true,
    true,
  ]);
  t.same(
    [
      await firstValue(app, "select count(*) from buyers"),
      await firstValue(app, "select count(*) from orders"),
    ],
    ["60", "240"],
  );
  t.equal((await digests()).size, 1);
  t.equal(await outcome(app.query("insert into orders values (61, 1)")), "23503", "foreign keys hold");
  const everywhere = await Promise.all(["s1", "s2", "s3"].map((name) => shards.direct(name)));
  const inserts = await Promise.all(
    everywhere.map((each) => outcome(each.query("insert into customers values (61, 'new')"))),
  );
  t.same(inserts.sort(), ["23514", "23514", "done"], "and so does the key");

  await move.copy();
  await move.switch();
  await move.end();
  t.equal(await firstValue(everywhere[0] ?? app, "select count(*) from customers"), "61");
  t.same(await shards.onEach("select pg_relation_size('orders_low') > 0"), [true, false, false]);
  t.same(await shards.onEach(identity), ["d", "d", "d"]);
  t.same(await shards.onEach(leftSql), nothing);
  t.equal(await outcome(app.query("create index on customers (name)")), "done");
});

test("a single table keeps its new place, and a reference table is everywhere", async (t) => {
  await app.query(
    "create table logs (day int) partition by list (day); create table logs_1 partition of logs for values in (1)",
  );
  await app.query("insert into logs values (1)");
  const away = byHand({ logs: { to: "s3" } });
  await away.start();
  await away.switch();
  await away.end();
  await app.query("create table logs_2 partition of logs for values in (2)");
  await app.query("insert into logs values (2)");
  t.equal(await firstValue(await shards.direct("s3"), "select count(*) from logs"), "2");
  await app.query("alter table logs detach partition logs_2");
  t.equal(await firstValue(app, "select count(*) from logs_2"), "1");

  const copies = byHand({ logs: { reference: true } });
  await copies.start();
  await copies.switch();
  await copies.end();
  await app.query("insert into logs values (1)");
  t.same(await countOnEach("logs"), [2, 2, 2]);
});

test("a filter says of each key what its SQL says", async (t) => {
  const times = "'infinity', '-infinity', '0044-03-15 12:00:00.25+01:30 BC', '12026-01-01', '1850-01-01'";
  const someTimes = `select '2026-01-01'::timestamptz + n * interval '37 hours 0.5 s' from generate_series(-50, 50) n union select unnest(array[${times}]::timestamptz[])`;
  const keys = {
    int2: "select generate_series(-32768, 32767, 601)",
    int8: "select generate_series(-9223372036854775808, 9223372036854775807, 184467440737095516)",
    "varchar(200)":
      "select repeat(' é😀\\', n % 7) || left(md5(n::text), n % 33) from generate_series(0, 99) n",
    uuid: "select md5(generate_series(1, 99)::text)::uuid",
    date: someTimes,
    timestamp: someTimes,
    timestamptz: someTimes,
    positive: "select generate_series(1, 99)",
  };
  await app.query("create domain positive as int check (value > 0)");
  for (const [type, query] of Object.entries(keys)) {
    await app.query(`create table keys ("The key" ${type} not null)`);
    await app.query(`insert into keys ${query}`);
    const move = byHand({ keys: { key: "The key" } });
    const turn = move.next();
    await move.mover.prepare(turn);
    const [stream] = await move.mover.streams("old", turn);
    const filters = stream?.lanes.flatMap(({ tables }) => tables[0]?.filter ?? []) ?? [];
    const sql = `select "The key"::text as key, array[${filters.map((each) => each.sql)}] as found, quorate.is_here("The key") as here from public.keys`;
    const { rows } = await withSession(stream?.source as Server, turn.signal, (session) =>
      session.query(sql),
    );
    const wrong = rows.filter(
      ({ key, found, here }) => here !== found[0] || filters.some(({ has }, at) => has(key) !== found[at]),
    );
    t.same([filters.length, rows.length > 90, wrong], [3, true, []], type);
    await move.end();
    await app.query("drop table keys");
  }
});

test("open transactions end before a switch, and new ones wait for it", async (t) => {
  const move = byHand(together);
  await move.start();
  const [early, late] = [await shards.client(), await shards.client()];
  await early.query("begin; select pg_advisory_xact_lock(1)");
  const { turn } = await move.begin();
  const home = await shards.direct("s1");
  await poll(
    () => firstValue(home, "select bool_or(begun < now() - '1 s'::interval) from quorate.entered()"),
    { what: "its age", timeoutMs: 10_000 },
  );
  await t.rejects(move.mover.ready("new", {}, turn), {
    code: "held_up",
    message: /on s1, process \d+ of app/,
  });

  const fenced = move.mover.fence("old", {}, turn);
  const probe = await shards.direct("s1");
  await probe.query(`set quorate.map = '${await firstValue(home, "select quorate.map_version()")}'`);
  await poll(async () => (await outcome(probe.query("table scratch"))) === "QR010", {
    what: "the gate",
    timeoutMs: 10_000,
  });
  await late.query("begin");
  const waiting = late
    .query("select pg_advisory_xact_lock(2)")
    .then(() => firstValue(late, "select count(*) from orders"));
  t.equal(await firstValue(early, "select count(*) from logs join customers on id = day"), "2");
  await early.query("set local quorate.shard = s2; table logs; commit");
  await (await fenced).decide();
  t.equal(await waiting, "240");

  const back = await move.begin();
  await move.mover.ready("old", { cancelAfterMs: 0 }, back.turn);
  await (await move.mover.fence("new", { cancelAfterMs: 0 }, back.turn)).decide();
  t.not(await outcome(late.query("table orders")), "done", "a transaction can be cancelled instead");
  await move.end();
});

test("a transaction that enters where the gate closes late can still use the other shards", async (t) => {
  await app.query("create table spread (id int primary key); select quorate.shard_table('spread', 'id')");
  const sessions = [await shards.direct("s1"), await shards.direct("s2"), await shards.direct("s3")] as const;
  const [home, ...others] = sessions;
  const delay = Promise.withResolvers<void>();
  const query = async (sql: string) => {
    await (sql.includes("close_gate") && delay.promise);
    return home.query(sql);
  };
  const paused = pauseGateways([{ query } as typeof home, ...others], {}, new AbortController().signal);
  await sleep(200);

  const client = await shards.client();
  await client.query("begin; select pg_advisory_xact_lock(1)");
  const read = outcome(client.query("select count(*) from spread").finally(() => client.query("commit")));
  await sleep(200);
  delay.resolve();
  t.equal(await read, "done");
  await paused;
  await Promise.all(sessions.map((session) => session.query("select quorate.open_gate()")));
  await app.query("drop table spread");
});

test("control: if the switch doesn't wait for an open transaction, that fails", async (t) => {
  const onEach = (sql: string) => shards.onEach(`select quorate.unguarded($$${sql}$$)`);
  await onEach(`alter function quorate.entered rename to really_entered;
    create function quorate.entered(out pid int, out begun timestamptz) returns setof record language sql as 'select 1, now() where false'`);
  const move = byHand(together);
  await move.start();
  const early = await shards.client();
  await early.query("begin; select pg_advisory_xact_lock(3)");
  await move.switch();
  t.equal(await outcome(early.query("select count(*) from orders")), "40001");
  await early.query("rollback");
  await onEach("drop function quorate.entered; alter function quorate.really_entered rename to entered");
  await move.switch();
  await move.end();
});

test("wider columns", async (t) => {
  await app.query(`
    create table tickets (gone text, id int generated always as identity, seat smallint check (seat > 0), kind int, note text, primary key (id, kind))
      partition by list (kind);
    create table tickets_1 partition of tickets for values in (1); create table tickets_2 partition of tickets default;
    create index on tickets ((id + 1)) where seat > 3;
    create view kinds as select note from tickets;
    create table scans (id int, kind int, foreign key (id, kind) references tickets) partition by list (kind);
    create table scans_all partition of scans default;
    create table claims (id int, kind int);
    create table counters (a int, b int); create view seen as select a from counters; create index on counters ((b::bigint));
    create function own(bigint) returns bigint immutable return $1; create table hooked (a int check (own(a) > 0))`);
  await app.query(`
    insert into tickets (gone, seat, kind) select 'x', n, n % 3 from generate_series(1, 30) n;
    insert into scans select id, kind from tickets; insert into claims values (99, 1)`);
  await app.query(
    "alter table claims add foreign key (id, kind) references tickets not valid; alter table tickets drop gone",
  );
  const refused: [string, string, RegExp][] = [
    ["tickets", "add column x int", /cannot make the change/],
    ["tickets", "alter id type bigint using id + 1", /would not be checked for its new values/],
    ["tickets", "alter note type bigint", /USING note::bigint/],
    ["tickets", "alter nothing type bigint", /has no column nothing/],
    ["tickets", "alter kind type bigint", /partition key/],
    ["tickets_1", "alter id type bigint", /inherited column/],
    ["hooked", "alter a type bigint", /cannot call function own/],
    ["counters", "alter a type bigint", /used by a view/],
    ["counters", "alter b type bigint", /an index like/],
  ];
  for (const [table, change, message] of refused) {
    await t.rejects(alterByHand(table, change).start(), { code: "move_refused", message }, change);
  }

  if (major < 18) {
    const message = /foreign key on partitioned table "scans"/;
    await t.rejects(alterByHand("tickets", "alter id type bigint").start(), {
      code: "move_refused",
      message,
    });
    await app.query("alter table scans drop constraint scans_id_kind_fkey");
    await app.query("alter table scans_all add foreign key (id, kind) references tickets");
  }

  const move = alterByHand("tickets", "ALTER COLUMN id SET DATA TYPE bigint", 'alter "seat" type int');
  const types = () => firstValue(app, "select distinct (pg_typeof(id), pg_typeof(seat))::text from tickets");
  await move.start();
  for (const wanted of ["(bigint,integer)", "(integer,smallint)", "(bigint,integer)"]) {
    await move.switch();
    t.equal(await types(), wanted);
    await move.copy();
  }
  await move.end();
  t.same(await shards.onEach(leftSql), nothing);
  t.equal((await digests()).size, 1);
  const unchecked =
    "select string_agg(distinct conrelid::regclass::text, ' ') from pg_constraint where not convalidated";
  t.same(
    await shards.onEach(unchecked),
    ["claims", "claims", "claims"],
    "constraints are as valid as they were",
  );
  await app.query("alter table tickets alter id restart with 5000000000");
  t.equal(
    await firstValue(app, "insert into tickets (seat, kind) values (70000, 1) returning id"),
    "5000000000",
  );
  t.equal(
    await firstValue(
      app,
      "set enable_seqscan = off; select count(*) from tickets where id + 1 > 20 and seat > 3",
    ),
    "12",
  );
  t.equal(await outcome(app.query("delete from tickets where id = 1")), "23503");
  t.equal(await outcome(app.query("insert into scans values (77, 1)")), "23503");
});

test("a person can end a move that has no runner", async (t) => {
  await byHand(together).start();
  await shards.onEach("select quorate.end_move(id) from quorate.moves");
  t.same(await shards.onEach(leftSql), nothing);
  t.equal(await firstValue(app, "select count(*) from orders"), "240");
});

test("a turn that is over can't switch", async (t) => {
  const move = byHand(together);
  await move.start();
  const first = await move.fence();
  await move.begin();
  await t.rejects(first.decide());
  t.equal(await firstValue(app, "select count(*) from orders"), "240", "the next turn has ended its locks");

  const second = await move.fence();
  await (await shards.direct("s1")).query("update quorate.moves set turn = turn + 1");
  await t.rejects(second.decide(), { code: "turn_over" }, "also if its sessions live");
  await t.rejects(move.mover.settle({ ...move.next(), number: 1 }), { code: "turn_over" });
  t.equal((await move.begin()).side, "old");
  await move.end();
});

test("the runner dies after each message of its decision", async (t) => {
  let left = Number.POSITIVE_INFINITY;
  const move = byHand(together, "app", () => void (--left === 0 && move.die()));
  await move.start();
  const seen = new Set<string>();
  for (let [messages, result] = [1, ""]; result !== "done"; messages++) {
    const { side: before } = await move.begin();
    const fence = await move.fence();
    left = messages;
    result = (await outcome(fence.decide())) ?? "";
    left = Number.POSITIVE_INFINITY;
    const busy = "select count(*)::int from pg_stat_activity where application_name like '% switch %'";
    await poll(async () => (await shards.onEach(busy)).every((count) => count === 0), {
      what: "its sessions to end",
      timeoutMs: 10_000,
    });
    const inDoubt = (await countOnEach("pg_prepared_xacts")).some((count) => count !== 0);
    const { side } = await move.begin();
    seen.add(`${side === before ? "stays" : "switched"}${inDoubt ? " in doubt" : ""}`);
    const kinds = await shards.onEach("select quorate.place_of('customers')->>'kind'");
    t.same(
      [kinds, (await digests()).size, await firstValue(app, "select count(*) from orders")],
      [Array(3).fill(side === "old" ? "single" : "sharded"), 1, "240"],
      `after ${messages}`,
    );
  }
  t.same([...seen].sort(), ["stays", "stays in doubt", "switched", "switched in doubt"]);
  await move.end();
  t.same(await shards.onEach(leftSql), nothing);
});

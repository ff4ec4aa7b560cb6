// needs: postgres
/** Columns get other types in a database without shards. It never becomes one, and is as it was afterwards. */
import { codeOf, poll } from "@quorate/common";
import { addShadowsSql, isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import tap, { test } from "tap";
import { firstValue } from "./lib/shards.ts";
import { moversOn, ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const server = await startLeader(tap);
const bench = await Workbench.open(tap, server, {
  moverOf: moversOn((_shard, database) => ownServer(server, database)),
});
await bench.client.query("create role app login in role pg_write_all_data");
await bench.client.query("create database app owner app");

async function connect(user: string): Promise<pg.Client> {
  const client = new pg.Client({ host: server.socketDirectory, port: 5432, user, database: "app" });
  client.on("error", () => {});
  await client.connect();
  tap.teardown(() => client.end());
  return client;
}

const [app, admin] = [await connect("app"), await connect("postgres")];
/** The limit is for a busy machine. */
const patient = { mostPauseMs: 9_000 };

async function start(table: string, change: string): Promise<void> {
  await bench.client.query("select quorate.alter_table('app', $1, $2, $1)", [table, [change]]);
  bench.restart();
  const seen = await bench.until(
    table,
    "to follow",
    (each) => (each["compared"] ?? each["problem"]) !== null,
  );
  if (seen["compared"] !== "equal") {
    throw new Error(JSON.stringify(seen));
  }
}

const typeOf = (table: string, column: string) =>
  firstValue(app, `select pg_typeof(${column})::text from ${table} limit 1`);
const leftOvers = () =>
  firstValue(
    admin,
    `select array(select extname::text from pg_extension where extname ~ 'quorate'
      union all select nspname from pg_namespace where nspname ~ 'quorate'
      union all select pubname from pg_publication union all select slot_name from pg_replication_slots)`,
  );

test("under writes that lock two tables in both orders, and across the runner's death", async (t) => {
  await app.query(`create table orders (id serial primary key, n int not null default 0);
    create table items (id serial primary key, "order" int references orders);
    insert into orders select from generate_series(1, 500)`);
  const acknowledged = { orders: 500, items: 0, n: 0 };
  const errors: unknown[] = [];
  let isOver = false;
  const write = async (steps: readonly string[], count: () => void): Promise<void> => {
    const client = await connect("app");
    while (!isOver) {
      for (const sql of ["begin", ...steps, "select pg_sleep(0.02)", "commit"]) {
        await client.query(sql);
      }
      count();
    }
  };
  const [order, item] = ["insert into orders default values", 'insert into items ("order") values'];
  const writers = Promise.all([
    write([order, "select pg_sleep(0.02)", `${item} (lastval())`], () => {
      acknowledged.orders += 1;
      acknowledged.items += 1;
    }),
    write([`${item} (null)`, "select pg_sleep(0.02)", "update orders set n = n + 1 where id = 1"], () => {
      acknowledged.items += 1;
      acknowledged.n += 1;
    }),
  ]).catch((error: unknown) => errors.push(error));
  const someWrites = (n = acknowledged.n) =>
    poll(() => acknowledged.n > n + 3 || errors.length > 0, { what: "writes", timeoutMs: 60_000 });

  await start("orders", "alter id type bigint");
  for (const [kind, type] of [
    ["switch", "bigint"],
    ["reverse", "integer"],
    ["switch", "bigint"],
  ] as const) {
    bench.restart();
    await bench.order("orders", kind, patient);
    t.equal(await typeOf("orders", "id"), type, kind);
    await someWrites();
  }
  await bench.order("orders", "complete");
  await someWrites();
  isOver = true;
  await writers;
  t.same(errors, [], "no client has had an error");
  const counts = await app.query(
    "select count(*)::int as orders, (select count(*)::int from items) as items, sum(n)::int as n from orders",
  );
  t.same(counts.rows, [acknowledged]);
  t.same(await leftOvers(), []);
  t.equal(
    await firstValue(
      app,
      "select pg_get_expr(adbin, 0) from pg_attrdef where adrelid = 'orders'::regclass and adnum = 1",
    ),
    "nextval('orders_id_seq'::regclass)",
  );
  await t.rejects(app.query(`${item} (-1)`), { code: "23503" }, "the foreign key holds");
});

test("only the table and its types are held, and an old snapshot is refused", async (t) => {
  await app.query(`create type mood as enum ('sad'); create table held (n int, m mood) partition by list (n);
    create table held_0 partition of held default; insert into held values (1, 'sad');
    create table other (id int primary key, n int); insert into other values (1, 1);
    create function defines() returns void language plpgsql as 'begin create table made (); drop table made; end'`);
  await start("held", "alter m type text");
  await start("other", "alter n type numeric");
  t.equal((await app.query(isShardedSql)).rowCount, 0);
  await t.resolves(app.query("select defines(); alter type mood add value 'glad'"));
  const shadow = await firstValue(admin, "select shadow from quorate.held where shadow is not null");
  const refused = {
    "55006": [
      "truncate held",
      "drop table held",
      "create index on held_0 (n)",
      "alter table held_0 replica identity nothing",
      "create table held_1 partition of held for values in (7)",
      "alter type mood rename value 'glad' to 'happy'",
      "do 'begin alter type mood rename to former; end'",
    ],
    "42501": [`delete from ${shadow}`, `copy ${shadow} to stdout`, "delete from quorate.held"],
  };
  for (const [code, statements] of Object.entries(refused)) {
    for (const sql of statements) {
      t.equal(await app.query(sql).catch(codeOf), code, sql);
    }
  }
  await t.rejects(
    admin.query("select quorate.init_shard('a', 'a', '{a}', array[quorate.own_identifier()], true)"),
    /a workflow changes columns/,
  );

  const [old, holder] = [await connect("app"), await connect("app")];
  await holder.query("begin isolation level serializable; select from held");
  // This predicate lock stays in pg_locks until the holder ends, but it blocks nobody.
  await old.query(
    "begin isolation level serializable; select from held; select pg_current_xact_id(); commit",
  );
  await old.query("begin isolation level repeatable read; select pg_sleep(0.6)");
  const refusal = String(await bench.order("held", "switch", patient).catch(String));
  t.equal(refusal.match(/has a transaction since/g)?.length, 1, "only the holder is in the way");
  await bench.order("held", "switch", { ...patient, cancelAfterMs: 1 });
  await t.rejects(holder.query("select"), "--cancel-after ends what has the table");
  await bench.order("other", "cancel");
  await bench.client.query("select quorate.order_workflow('held', 'complete', '{}')");
  await bench.until("held", "to wait", ({ problem }) => /older than the switch/.test(problem ?? ""));
  await t.rejects(old.query("select from held"), { code: "40001" });
  await old.query("rollback");
  await bench.until("held", "to end", ({ state }) => state === "complete");
  t.same([await typeOf("held", "m"), await typeOf("other", "n")], ["text", "integer"]);
  t.same(await leftOvers(), []);
  await t.resolves(app.query(refused["55006"].slice(2).join(";")), "control: afterwards");
});

test("a trial leaves nothing, and runs no code of a user's as a superuser", async (t) => {
  await app.query(`create function bait() returns int immutable language sql as 'select 1';
    create table baited (n int check (n > bait()))`);
  const plan = (table: string) =>
    admin
      .query(
        `begin; ${addShadowsSql}; select quorate.plan_alter('${table}', '{alter n type bigint}', '{}', false)`,
      )
      .finally(() => admin.query("rollback"));
  await t.resolves(plan("other"));
  await t.rejects(plan("baited"), /cannot call function bait/);
  t.same(await leftOvers(), []);
  await app.query("create schema quorate");
  await t.rejects(plan("other"), /must belong to a superuser/);
});

// needs: postgres
/**
 * A reshard copies only the rows that change their shard, if its switch can move them within the pause. The cases build on
 * each other. QUORATE_ALL_CARRIES adds the faults, and the tables that outgrow the pause.
 */
import { codeOf, messageOf, poll, sleep } from "@quorate/common";
import { FeedConsumer } from "@quorate/lab/load/feed-consumer.ts";
import type { Server as RawServer } from "@quorate/lab/servers/cluster.ts";
import type { OrderKind, Step } from "@quorate/sharding/workflow.ts";
import tap, { type Test, test } from "tap";
import { publicationOptions } from "../src/server.ts";
import { firstValue, startLogicalShards, withoutCarrying } from "./lib/shards.ts";
import { moversOn, Workbench } from "./lib/workbench.ts";

const skip = process.env["QUORATE_ALL_CARRIES"] === undefined && "in carry-all.slow.test.ts";
const name = "reshard-app";
const shards = await startLogicalShards(tap, 3);
const [app, home] = [await shards.client(), await shards.direct("s1")];
const [second, third] = [await shards.direct("s2"), await shards.direct("s3")];
let beforeStep = async (_step: Step): Promise<void> => {};
const bench = await Workbench.open(tap, shards.servers[0] as RawServer, {
  moverOf: moversOn(shards.shard),
  beforeStep: (step) => beforeStep(step),
});

await shards.onEach("select quorate.set_ranges('{s1,s2}', '{0,2147483648}')");
await Promise.all(shards.servers.map((each) => each.sql("alter role app replication")));
// Rows are found by their key (teams, events), a unique column (users, posts), their parent (logs), or by a scan (tags).
await app.query(`
  create table teams (id int primary key); select quorate.shard_table('teams', 'id');
  create table users (id int primary key, gone text, team int not null references teams on delete cascade, email text unique, photo text);
  create table posts (id int primary key, author int not null references users on delete cascade, n int default 0,
    twice int generated always as (2 * id) stored);
  create table tags (post int not null references posts on delete cascade, tag text);
  alter table tags replica identity full;
  create table events (team int not null, id int, primary key (team, id)) partition by range (id);
  create table early partition of events for values from (0) to (100); create table late partition of events default;
  select quorate.shard_table('events', 'team');
  create function as_owner(int) returns int immutable language plpgsql as $$ begin assert current_user = 'app'; return $1; end $$;
  create index on users (as_owner(id)); alter table users alter photo set storage external`);
await app.query(`
  insert into teams select generate_series(0, 39);
  insert into users select n, 'x', n % 40, n || '@example.com', repeat(md5(n::text), 100) from generate_series(0, 79) n;
  insert into posts select n, n % 80 from generate_series(0, 159) n; insert into tags select n % 160, 'same' from generate_series(0, 319) n;
  insert into events select n % 40, n from generate_series(0, 199) n`);
await app.query(`
  alter table users drop gone, add plan text default 'free';
  create function refuse() returns trigger language plpgsql as $$ begin raise 'a trigger has fired'; end $$;
  create trigger refuse before insert or delete on teams for each row execute function refuse();
  alter table teams enable always trigger refuse`);
const publishSql = `create publication everything for all tables ${await publicationOptions(home)}`;
await shards.onEach(`select quorate.unguarded('${publishSql}')`);

const rowsOfTeam = 1 + 2 + 4 + 8 + 5;
const tables = ["teams", "users", "posts", "tags", "events"];
const [team, neighbour] = (await firstValue(second, "select array_agg(id order by id) from teams")) as [
  number,
  number,
];
const countSql = (): string =>
  `select (${tables.map((table) => `(select count(*) from ${table})`).join(" + ")})::int`;
const fileOf = (table: string) => firstValue(second, `select pg_relation_filenode('${table}')`);
const outcomeOf = (sql: string) => app.query(sql).then(() => "ok", codeOf);

/** Each shard is asked directly, so that a row shows which is there twice. */
async function contents(): Promise<string[]> {
  const rows = tables.map((table) => `select '${table} ' || md5((to_jsonb(r) - 'n')::text) from ${table} r`);
  return ((await shards.onEach(`select array(${rows.join(" union all ")})`)) as string[][]).flat().sort();
}

async function start(call: string): Promise<number> {
  await bench.client.query(`select quorate.${call}`);
  bench.restart();
  const seen = await bench.until(
    name,
    "to follow",
    ({ compared, problem }) => (compared ?? problem) !== null,
  );
  const sql = "select (comparison->'rows')::int from quorate.workflow_records";
  return seen["compared"] === "equal"
    ? Number(await firstValue(bench.client, sql))
    : Promise.reject(new Error(JSON.stringify(seen)));
}

/** The limit is for a busy machine. */
async function carryOut(t: Test, orders: readonly OrderKind[], options = {}): Promise<void> {
  const before = await contents();
  for (const order of orders) {
    await bench.order(name, order, { mostPauseMs: 9_000, ...options });
    t.same(await contents(), before, `each row is there once after ${order}`);
  }
  t.same(await shards.onEach("select count(*)::int from users where not quorate.is_here(team)"), [0, 0, 0]);
}

let updates = 0;

async function whileWriting(t: Test, work: () => Promise<void>): Promise<void> {
  let isOver = false;
  const writer = await shards.client();
  const writing = (async () => {
    for (; !isOver; await sleep(200)) {
      await writer.query("update posts set n = n + 1");
      updates++;
    }
  })().catch(messageOf);
  await work().finally(() => {
    isOver = true;
  });
  t.equal(await writing, undefined, "the writer notices nothing");
  t.same((await app.query("select distinct n from posts")).rows, [{ n: updates }]);
}

async function withFeed(t: Test, slot: string, work: () => Promise<void>): Promise<void> {
  const config = { host: "127.0.0.1", port: shards.port, user: "app", database: "app" };
  const keys = { teams: ["id"], users: ["id"], early: ["id"], late: ["id"] };
  const consumer = new FeedConsumer({ config, slot, publication: "everything", keys });
  t.teardown(() => consumer.stop());
  await consumer.create();
  consumer.start();
  await work();
  await app.query("update users set plan = plan || '!', photo = photo || '!'");
  await consumer.untilEqual();
  t.same(
    consumer.transactions.flat().filter((change) => !change.startsWith("update")),
    [],
    "a feed sees no row come or go",
  );
}

// Only a switch in which home takes part checks all definitions again.
test("a tenant leaves home, although a key that refers to the tenants may be null", async (t) => {
  await app.query("create table polls (id int primary key, team int references teams on delete set null)");
  await app.query("insert into polls select id, id from teams union all select -1, null");
  await start(`isolate_key('app', '${await firstValue(home, "select min(id) from teams")}', 's3')`);
  await carryOut(t, ["switch"]);
  t.equal(await firstValue(third, "select count(*)::int from polls"), 1);
  await carryOut(t, ["reverse", "cancel"]);
  await app.query("drop table polls");
});

test("a tenant gets a shard of its own, and only its rows are copied", async (t) => {
  const file = await fileOf("users");
  t.equal(await start(`isolate_key('app', '${team}', 's3')`), rowsOfTeam);
  const { copied_bytes: bytes } = await bench.until(
    name,
    "to count",
    (seen) => seen["copied_bytes"] !== null,
  );
  t.ok(bytes > 6_400 && bytes < 8_000, `${bytes} bytes are two photos, and little else`);
  await second.query("begin isolation level repeatable read; select");
  await withFeed(t, "isolating", async () => {
    await carryOut(t, ["switch"]);
    await t.rejects(second.query("table users"), { code: "40001" }, "an older snapshot is refused");
    await second.query("rollback");
    t.equal(await firstValue(third, countSql()), rowsOfTeam);
    await whileWriting(t, () => carryOut(t, ["compare", "reverse", "switch", "complete"]));
  });
  t.equal(await fileOf("users"), file);
});

test("a row that has left holds no unique value and no parent on its old shard", async (t) => {
  const takeEmail = `update users set email = '${team}@example.com' where id = ${neighbour}`;
  t.equal(await outcomeOf(takeEmail), "23505");
  await app.query(`update users set email = 'new' where id = ${team}`);
  t.equal(await outcomeOf(takeEmail), "ok");
  await app.query(`insert into tags values (${team}, 'new')`);
  t.equal(await firstValue(third, countSql()), rowsOfTeam + 1);
});

test("it goes back to a shard that has rows, and into all indexes there", async (t) => {
  t.equal(await start("merge_shards('app', '{s3}', 's2')"), rowsOfTeam + 1);
  await carryOut(t, ["switch", "compare", "complete"]);
  t.equal(await firstValue(third, countSql()), 0);
  t.equal(await outcomeOf(`update users set email = 'new' where id = ${neighbour}`), "23505");
  t.equal(await outcomeOf(`delete from tags where post = ${team} and tag = 'new'`), "ok");
});

test("a split copies only the part that leaves, and survives a death with the rows half moved", {
  skip,
}, async (t) => {
  const copied = await start("split_shard('app', 's2', '{s2,s3}')");
  const deaths = ["drain", "decide", "open"];
  beforeStep = async ({ kind }) => {
    if (kind === deaths[0]) {
      deaths.shift();
      bench.restart();
    }
  };
  await withFeed(t, "splitting", () => whileWriting(t, () => carryOut(t, ["switch", "compare"])));
  t.same(deaths, []);
  t.equal(await firstValue(third, countSql()), copied);
  await carryOut(t, ["reverse", "cancel"]);
  t.equal(await firstValue(third, countSql()), 0);
});

test("a row that the target has lost stops the switch, and leaves with --uncompared", { skip }, async (t) => {
  await start(`isolate_key('app', '${team}', 's3')`);
  const shadowOf = (table: string) =>
    firstValue(third, `select shadow from quorate.held where relation = '${table}'::regclass`);
  const shadow = await shadowOf("early");
  await third.query(`delete from ${shadow} where id = ${team}`);
  await t.rejects(
    bench.order(name, "switch", { mostPauseMs: 9_000 }),
    /would leave their shards, but \d would arrive/,
  );
  await third.query(`delete from ${shadow}`);
  await bench.order(name, "switch", { mostPauseMs: 9_000, uncompared: true });
  t.equal(await firstValue(second, `select count(*)::int from early where team = ${team}`), 0);
  await bench.order(name, "reverse", { mostPauseMs: 9_000, uncompared: true });
  t.equal(
    await firstValue(second, `select count(*)::int from events where team = ${team}`),
    5,
    "the old side has kept them",
  );
  await t.rejects(
    home.query("select quorate.switch_tables(id, 'new') from quorate.moves"),
    /have not been carried/,
  );
  await carryOut(t, ["cancel"]);
});

test("so does a lost row that no other row leads to, or the next comparison finds it", {
  skip,
}, async (t) => {
  const loseLate = async () =>
    third.query(
      `delete from ${await firstValue(third, "select shadow from quorate.held where relation = 'late'::regclass")}`,
    );
  await start(`isolate_key('app', '${team}', 's3')`);
  await loseLate();
  await t.rejects(bench.order(name, "switch", { mostPauseMs: 9_000 }), /but 0 would arrive/);
  await carryOut(t, ["cancel"]);

  await app.query(`delete from late where team = ${team}`);
  await start(`isolate_key('app', '${team}', 's3')`);
  beforeStep = async ({ kind }) => {
    if (kind === "fence") {
      beforeStep = async () => {};
      await app.query(`insert into events values (${team}, 500)`);
      await poll(async () => (await loseLate()).rowCount === 1, { what: "the row", timeoutMs: 60_000 });
    }
  };
  await bench.order(name, "switch", { mostPauseMs: 9_000 });
  await t.rejects(bench.order(name, "compare"), /differ/);
  t.match((await bench.show(name))["comparison"].differences, [{ table: "public.late", target: "s2" }]);
  await carryOut(t, ["reverse", "cancel"], { uncompared: true });
  t.equal(await firstValue(app, `select id from late where team = ${team}`), 500);
});

test("a table that outgrows the pause is copied whole, also for the way back", { skip }, async (t) => {
  // Each of these indexes makes a row count for much.
  await app.query("create index on late using gin ((array[id]));".repeat(10));
  await start(`isolate_key('app', '${team}', 's3')`);
  await carryOut(t, ["switch"]);
  const files = [await fileOf("late"), await fileOf("users")];
  await app.query(`insert into events select ${team}, generate_series(1000, 11000)`);
  await bench.order(name, "compare");
  await whileWriting(t, () => carryOut(t, ["reverse", "compare", "cancel"]));
  t.not(await fileOf("late"), files[0]);
  t.equal(await fileOf("users"), files[1], "the other tables are still carried");

  const wholeTable = Number(await firstValue(second, "select count(*) from late"));
  t.ok(
    (await start(`isolate_key('app', '${team}', 's3')`)) > wholeTable,
    "the first copy finds that out, too",
  );
  await carryOut(t, ["switch", "compare", "reverse", "cancel"]);
  await app.query("delete from events where id >= 1000");
});

test("rows that are slower than their estimate don't stretch the pause", { skip }, async (t) => {
  await app.query(`create function slow(int) returns int immutable language plpgsql as $$ begin
      perform pg_sleep(60) where current_setting('application_name') ~ 'switch'; return $1; end $$;
    create index slow on teams (slow(id))`);
  await start(`isolate_key('app', '${team}', 's3')`);
  await carryOut(t, ["switch"]);
  for (const _ of [1, 2]) {
    await t.rejects(
      bench.order(name, "reverse", { mostPauseMs: 6_000 }),
      /waited for the rows that change their shard/,
    );
  }
  await carryOut(t, ["reverse", "compare", "cancel"], { mostPauseMs: 6_000 });
  await app.query("drop index slow");
});

test("a reshard copies everything if a shard's extension is older", { skip }, async (t) => {
  const copied = await withoutCarrying(third, () => start(`isolate_key('app', '${team}', 's3')`));
  t.equal(copied, await firstValue(second, countSql()));
  t.equal(
    await firstValue(home, "select plan ? 'carried' from quorate.moves"),
    false,
    "the plan is that of release 0.2",
  );
  await carryOut(t, ["switch", "reverse", "cancel"]);
});

test("a balance and a merge keep the rows without a parent", { skip }, async (t) => {
  await app.query(
    "create table logs (id int primary key, post int references posts); create index on logs (post)",
  );
  await app.query("insert into logs select n, nullif(n, n / 3 * 3) from generate_series(0, 159) n");
  tables.push("logs");
  for (const call of ["balance_shards('app')", "merge_shards('app', '{s2,s3}', 's2')"]) {
    await start(call);
    for (const order of ["switch", "reverse", "switch"] as const) {
      await carryOut(t, [order]);
      await bench.until(
        name,
        "to follow again",
        (seen) => seen["lag_seconds"] !== null && seen["compared"] === "equal",
      );
    }
    await carryOut(t, ["compare", "complete"]);
  }
});

test("rows with a null key leave and return", { skip }, async (t) => {
  await app.query(`create table drafts (id int primary key, team int); create index on drafts (team);
    select quorate.shard_table('drafts', 'team'); alter table drafts alter team drop not null`);
  await app.query("insert into drafts select n, nullif(n, n / 4 * 4) from generate_series(0, 39) n");
  tables.push("drafts");
  const nullsSql = "select count(*)::int from drafts where team is null";
  const copied = await start("split_shard('app', 's1', '{s3,s1}')");
  t.ok(copied < Number(await firstValue(home, countSql())));
  await carryOut(t, ["switch"]);
  t.same(await shards.onEach(nullsSql), [0, 0, 10]);
  await carryOut(t, ["reverse", "cancel"]);
  t.same(await shards.onEach(nullsSql), [10, 0, 0]);
});

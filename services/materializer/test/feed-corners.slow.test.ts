// needs: postgres
// timeout: 40 minutes
/** PostgreSQL's subscriber follows every kind of table and publication, on raw shards. */
import { readFile } from "node:fs/promises";
import path from "node:path";
import { messageOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import { test } from "tap";
import { workflowByHand } from "./lib/by-hand.ts";
import { firstValue, startLogicalShards } from "./lib/shards.ts";

const schema = `
  create type mood as enum ('sad', 'glad');
  create table filtered (id int primary key, n int not null default 0, pad text);
  create table listed (id int primary key, n int not null default 0, moods mood[], secret text);
  create table parted (id int, month int, n int not null default 0, pad text, primary key (id, month)) partition by list (month);
  create table parted_1 partition of parted for values in (1); create table parted_2 partition of parted for values in (2);
  create table keyless (id int not null, n int not null default 0, large text); alter table keyless replica identity full;
  alter table keyless alter large set storage external;
  create table countries (id int primary key, n int not null default 0);
  create schema far; create table far.notes (id int primary key, n int not null default 0);
  create table later (id int primary key, n int not null default 0)`;

/** What the subscriber should have of each. */
const published: Record<string, string> = {
  filtered: "select * from filtered where id % 2 = 0",
  listed: "select id, n, moods, null::text from listed",
  parted: "table parted",
  keyless: "table keyless",
  countries: "table countries",
  "far.notes": "table far.notes",
};
const digestOf = (query: string): string =>
  `select count(*) || ' ' || coalesce(sum(hashtext(r::text)), 0) from (${query}) r`;

test("a subscriber of all kinds of tables", async (t) => {
  const shards = await startLogicalShards(t, 2);
  const app = await shards.client();
  await Promise.all(shards.servers.map((each) => each.sql("alter role app replication")));
  await app.query(`${schema};
    select quorate.shard_table('filtered', 'id'), quorate.shard_table('listed', 'id'), quorate.shard_table('parted', 'id'),
      quorate.shard_table('keyless', 'id'), quorate.reference_table('countries'), quorate.place_schema('far', 's2')`);
  for (const sql of [
    "insert into filtered select i, 0, repeat('f', 200) from generate_series(1, 2000) i",
    "insert into listed select i, 0, '{sad,glad}', 'hidden' from generate_series(1, 50) i",
    "insert into parted select i, 1 + i % 2, 0, repeat('p', 200) from generate_series(1, 2000) i",
    "insert into keyless select i, 0, repeat('k', 9000) from generate_series(1, 6) i",
    "insert into countries values (1), (2); insert into far.notes values (1), (2)",
    "insert into later select generate_series(1, 20)",
    `create publication kinds for table filtered where (id % 2 = 0), listed (id, n, moods), parted, keyless, countries, far.notes
      with (publish_via_partition_root)`,
  ]) {
    await app.query(sql);
  }
  const bump = (client: pg.Client) =>
    client.query(
      Object.keys(published)
        .map((table) => `update ${table} set n = n + 1 where id < 7`)
        .join(";"),
    );

  const subscriber = await startPostgres({ wal_retrieve_retry_interval: "200ms" });
  t.teardown(() => subscriber.stop());
  await subscriber.sql(schema);
  const sub = new pg.Client({ host: subscriber.socket, port: subscriber.port, user: "postgres" });
  sub.on("error", () => {});
  await sub.connect();
  t.teardown(() => sub.end());
  const complaints = async (): Promise<string[]> =>
    (await readFile(path.join(subscriber.socket, "log"), "utf8"))
      .split("\n")
      .filter((line) => /ERROR|conflict/.test(line));

  /** It goes on after a failure, so that one run shows all. */
  const after = async (what: string, work: () => Promise<unknown>): Promise<void> => {
    let differing: string[] = [];
    const isEqual = async (wanted: ReadonlyMap<string, unknown>): Promise<boolean> => {
      differing = [];
      for (const [table, digest] of wanted) {
        const found = await firstValue(sub, digestOf(`table ${table}`));
        differing.push(...(found === digest ? [] : [`${table} has ${found}, not ${digest}`]));
      }
      return differing.length === 0;
    };
    try {
      await work();
      await bump(app);
      const wanted = new Map<string, unknown>();
      for (const [table, query] of Object.entries(published)) {
        wanted.set(table, await firstValue(app, digestOf(query)));
      }
      await poll(() => isEqual(wanted), {
        what,
        timeoutMs: 45_000,
        intervalMs: 300,
        seen: () => differing.join("; "),
      });
      t.pass(what);
    } catch (error) {
      t.fail(`${what}: ${messageOf(error)}`, { complaints: (await complaints()).slice(-3) });
      await app.query("rollback");
    }
  };
  const copiedUnderWrites = async (sql: string): Promise<void> => {
    let isOver = false;
    const writing = withClient(
      { host: "127.0.0.1", port: shards.port, user: "app", database: "app" },
      async (client) => {
        for (; !isOver; await sleep(50)) {
          await bump(client);
        }
      },
    );
    const isReady = async () =>
      (await firstValue(sub, "select bool_and(srsubstate = 'r') from pg_subscription_rel")) === true;
    await sub
      .query(sql)
      .then(() => poll(isReady, { what: "the first copies", timeoutMs: 120_000, intervalMs: 300 }))
      .finally(() => {
        isOver = true;
        return writing;
      });
  };

  const conninfo = `host=127.0.0.1 port=${shards.port} user=app dbname=app options=-cquorate.staged_limit=64kB`;
  await after("first copies beyond quorate.staged_limit", () =>
    copiedUnderWrites(
      `create subscription kinds connection '${conninfo}' publication kinds with (binary, failover, origin = none)`,
    ),
  );
  await after("a transaction that the gateway can't hold, with savepoints", async () => {
    await app.query(
      "begin; update filtered set pad = repeat(md5(id::text), 50); update parted set pad = repeat(md5(id::text), 60)",
    );
    await app.query(
      "savepoint s; delete from listed; rollback to s; update parted set month = 3 - month; commit",
    );
  });
  await after("a transaction that is rolled back", () => app.query("begin; delete from filtered; rollback"));
  await after("a table that is added to the publication", async () => {
    await app.query("alter publication kinds add table later");
    published["later"] = "table later";
    await copiedUnderWrites("alter subscription kinds refresh publication");
  });
  await after("a new partition", async () => {
    const sql = "create table parted_3 partition of parted for values in (3)";
    await sub.query(sql);
    await app.query(`${sql}; insert into parted select generate_series(1, 9), 3`);
  });
  await after("a subscription that was disabled", async () => {
    await sub.query("alter subscription kinds disable");
    await bump(app);
    await sub.query("alter subscription kinds enable");
  });
  let nextId = 100;
  for (const [what, kind, wish] of [
    ["a merge", "reshard", { change: { action: "merge", shards: ["s1", "s2"], into: "s1" } }],
    ["a split", "reshard", { change: { action: "balance", into: ["s1", "s2"] } }],
    ["a single table that gets a key", "move", { tables: { later: { key: "id" } } }],
    ["a sharded table that becomes a reference table", "move", { tables: { later: { reference: true } } }],
    ["and back", "move", { tables: { later: { key: "id" } } }],
  ] as const) {
    await after(what, async () => {
      const move = workflowByHand(shards, kind, { database: "app", ...wish });
      await move.start();
      await move.switch();
      await app.query(`insert into later values ${[1, 2, 3, 4].map(() => `(${nextId++})`)}`);
      await bump(app);
      await move.end();
    });
  }
  await after("TRUNCATE of each kind", async () => {
    await app.query("truncate far.notes");
    await app.query("truncate countries");
    await app.query("truncate parted, listed, later");
    await app.query("insert into parted values (1, 1), (2, 2), (3, 3); insert into countries values (3)");
  });
  await after("a rewrite, and a renamed table", async () => {
    await app.query("alter table keyless alter n type bigint; alter table later rename to latest");
    await sub.query("alter table keyless alter n type bigint; alter table later rename to latest");
    delete published["later"];
    published["latest"] = "table latest";
    await app.query("insert into latest select generate_series(1, 6)");
  });
  await after("an id that goes to other shards, with the key in its identity", async () => {
    const sql = "create table tickets (id int not null, account int not null, n int not null default 0";
    await sub.query(`${sql}, primary key (id, account))`);
    await app.query(`${sql}, primary key (id)); select quorate.shard_table('tickets', 'account')`);
    await app.query("create unique index whole on tickets (id, account)");
    await app.query(
      "alter table tickets replica identity using index whole; alter publication kinds add table tickets",
    );
    published["tickets"] = "table tickets";
    await app.query("insert into tickets values (1, 1)");
    await copiedUnderWrites("alter subscription kinds refresh publication");
    for (let account = 2; account < 12; account++) {
      await app.query(`delete from tickets where id = 1; insert into tickets values (1, ${account})`);
    }
  });
  t.same(await complaints(), [], "the subscriber has met no error");

  const other = await shards.direct("s2");
  await shards.servers[1]?.sql("create table noise as select generate_series(1, 20000)");
  const end = await firstValue(other, "select pg_current_wal_lsn()");
  const passedSql = `select bool_and(confirmed_flush_lsn >= '${end}') from pg_replication_slots where slot_name ~ 'kinds'`;
  await t.resolves(
    poll(async () => (await firstValue(other, passedSql)) === true, { what: "the part", timeoutMs: 60_000 }),
    "an idle feed keeps no WAL of other databases",
  );
  await sub.query("drop subscription kinds");
  t.same(await shards.onEach("select count(*)::int from pg_replication_slots"), [0, 0]);
});

// needs: postgres
/** What shards know about a load outlasts changes of the cluster. Followers and reindexing, too. */
import { codeOf, poll } from "@quorate/common";
import { gatewayUrl, openCluster } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { patiently } from "./kills/watch.ts";

test("two shards with followers", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 2, most: 3 });
  /** The first value of the last statement, or the SQLSTATE. */
  const outcome = (texts: readonly string[], url = cluster.url): Promise<string | undefined> =>
    withClient(url, async (client) => {
      let value: unknown = "done";
      for (const text of texts) {
        value = (await client.query({ text, rowMode: "array" })).rows[0]?.[0] ?? "done";
      }
      return String(value);
    }).catch(codeOf);
  const onEach = (sql: string, database = "app") =>
    Promise.all(cluster.names.map((name) => cluster.query(name, sql, database)));
  await cluster.sql(`create table parents (k int not null, id int primary key, name text);
    create table items (k int not null, parent_id int references parents, tx xid8 default pg_current_xact_id());
    select quorate.shard_table('parents', 'k'), quorate.shard_table('items', 'k')`);

  // The keys 1 and 2 are on s1 and s2.
  await t.test("an outbox can be read in a transaction on a follower", async (t) => {
    const readPort = gatewayUrl(openCluster(cluster.dir), "read") ?? "";
    const insert = "insert into items (k) values (2)";
    const read = (value: string) =>
      outcome(
        [
          "begin isolation level repeatable read read only",
          "select 1 / pg_is_in_recovery()::int from items where k = 2",
        ].concat(`select ${value} from items where k = 2`),
        readPort,
      );
    const settled = "count(*) filter (where tx < pg_snapshot_xmin(pg_current_snapshot()))";
    const replayed = (rows: string) =>
      poll(async () => (await read("count(*)")) === rows, { what: "the follower", ...patiently });
    await withClient(cluster.url, async (open) => {
      await open.query(`begin; ${insert}`);
      await cluster.sql(insert);
      await replayed("1");
      t.equal(await read(settled), "0", "an open transaction holds the bound back");
      t.equal(await read("min(pg_xact_status(tx))"), "committed");
      t.equal(
        await read(
          "count(*) filter (where xmin::text::bigint < txid_snapshot_xmax(txid_current_snapshot()))",
        ),
        "1",
      );
      await open.query("commit");
    });
    await replayed("2");
    const below = await outcome(["select pg_current_xact_id()"]);
    const passed = `pg_snapshot_xmin(pg_current_snapshot()) > '${below}' and count(*) >= 0`;
    await poll(async () => (await read(passed)) !== "false", {
      what: "home's other transactions",
      ...patiently,
    });
    t.equal(await read(settled), "2");

    await withClient(readPort, async (reader) => {
      await reader.query("begin isolation level repeatable read read only");
      await reader.query("select 1 / pg_is_in_recovery()::int from items where k = 2");
      const id = await outcome([`${insert} returning tx`]);
      const seen = `select pg_visible_in_snapshot('${id}', pg_current_snapshot()) as seen from items where k = 2`;
      t.equal(
        (await reader.query(seen).catch(() => undefined))?.rows[0].seen,
        false,
        "a row that it lacks isn't passed over",
      );
    });
  });

  await t.test("fix-ctype finds values that have become equal on different shards", async (t) => {
    await onEach("update pg_database set datctype = 'C' where datname = 'app'", "postgres");
    await onEach(
      "select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = 'app' and backend_type = 'client backend'",
      "postgres",
    );
    await poll(async () => (await outcome(["select count(*) from parents"])) === "0", {
      what: "new sessions",
      ...patiently,
    });
    await cluster.sql("create unique index words on parents ((strip(to_tsvector('simple', name))::text))");
    await cluster.sql("insert into parents values (1, 1, 'hello'), (2, 2, '“hello”')");
    const { code, stderr } = await cluster.try("database", "fix-ctype", "app");
    t.not(code, 0);
    t.match(stderr, /unique index public.words .* s1 and s2/);
    await cluster.sql("delete from parents where k = 2");
    t.match(await cluster.run("database", "fix-ctype", "app"), /has lc_ctype/);
  });

  await t.test("a follower takes a bound that its leader has given after home", async (t) => {
    const counters = await onEach("select txid_current() as id");
    const higher = Math.max(...counters.map(([row]) => Number(row?.["id"])));
    const countTo = (shard: string, id: number) =>
      cluster.query(shard, `do $$ begin while txid_current() < ${id} loop commit; end loop; end $$`);
    await cluster.sql("create table polled (k int not null); select quorate.shard_table('polled', 'k')");
    await countTo("s1", higher + 300);
    await countTo("s2", higher + 100);
    await cluster.sql("insert into polled values (2)");
    const bound = await outcome(["select max(xmin::text::bigint) from polled where k = 2"]);
    const readPort = gatewayUrl(openCluster(cluster.dir), "read") ?? "";
    const onFollower = (condition: string) =>
      outcome(
        [`select count(*) / pg_is_in_recovery()::int from polled where k = 2 and ${condition}`],
        readPort,
      );
    await poll(async () => (await onFollower("true")) === "1", { what: "the follower", ...patiently });
    t.equal(await onFollower(`xmin::text::bigint >= ${bound}`), "1");
    t.equal(await onFollower(`xmin::text::bigint >= ${higher + 50}`), "0A000", "control: a number of home");
  });

  await t.test("a new shard knows the parents that its rows await", async (t) => {
    const load = [
      "set session_replication_role = replica",
      "insert into items select n, 100 + n from generate_series(1, 12) n",
    ];
    await onEach("grant set on parameter session_replication_role to app", "postgres");
    t.equal(await outcome(load), "done");
    await cluster.run("reshard", "split", "s2", "--into", "s2,s3");
    await cluster.run("workflow", "switch", "--max-pause", "60s");
    await cluster.run("workflow", "complete");
    t.ok(
      (await cluster.query("s3", "select from items where parent_id > 100")).length > 0,
      "rows have moved",
    );
    for (let k = 1; k <= 12; k++) {
      t.equal(await outcome([`insert into parents values (${k + 1}, ${100 + k})`]), "23503");
      t.equal(await outcome([`insert into parents values (${k}, ${100 + k})`]), "done");
    }
  });
});

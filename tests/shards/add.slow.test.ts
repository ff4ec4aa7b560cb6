// needs: postgres
/**
 * quorate shard add and remove on real shards, with certificates and backups. Each is killed once,
 * at its most delicate step. lib/control/test/interrupted-jobs.slow.test.ts has all other steps.
 */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import pg from "pg";
import { test } from "tap";
import { endedAt } from "../lib/interrupted.ts";
import { accounts, Bank } from "./lib/bank.ts";
import { mistakesIn, openBooks, readBooks } from "./lib/books.ts";

test("a shard is added and removed under load", async (t) => {
  const cluster = await ShardedCluster.start(t, { backup: true, most: 3 });
  await cluster.run("down");
  await cluster.run("certs", "init");
  await cluster.up();
  await cluster.run("cluster", "set", "--value", "work_mem=7MB");
  await cluster.run("database", "create", "second", "--owner", "app");
  await openBooks(cluster, accounts);
  await cluster.sql("create table ticks (n int); select quorate.reference_table('ticks')");
  await cluster.sql(`create table seen (k int); select quorate.shard_table('seen', 'k');
    create function count_seen(int) returns bigint stable language plpgsql as 'begin return (select count(*) from seen); end'`);
  const makePoint = (): Promise<string> =>
    poll(
      async () => {
        const { code, stdout } = await cluster.try("backup", "now", "--json");
        return code === 0 && JSON.parse(stdout).name;
      },
      { what: "a backup of all shards", timeoutMs: 240_000, intervalMs: 1_000 },
    );
  const points = [await makePoint()];
  const bank = new Bank(cluster.url, new Random(20));
  t.teardown(() => bank.stop());
  const interrupt = async (step: number, ...verb: string[]): Promise<void> => {
    t.equal(
      await endedAt(step, [...verb, "--dir", cluster.dir]),
      "SIGKILL",
      `${verb.join(" ")}, step ${step}`,
    );
    await cluster.sql("insert into ticks values (1)");
    await bank.progress();
  };

  t.match(await cluster.try("shard", "add", "east"), { code: 1, stderr: /write s and a number/ });
  t.match(await cluster.try("shard", "remove", "s2"), { code: 1, stderr: /at least two shards/ });
  const allow = (allowed: boolean) =>
    cluster.query("s1", `alter database second allow_connections ${allowed}`, "postgres");
  await allow(false);
  t.match(await cluster.try("shard", "add"), { code: 1, stderr: /second accepts no connections/ });
  await allow(true);
  const reader = new pg.Client(cluster.url);
  await reader.connect();
  const openCursor = "begin; declare c cursor for select count_seen(n) from generate_series(1, 9) n; fetch c";
  await reader.query(openCursor);
  // s3 has a whole copy of the first database, and s2 has prepared the new map, but home hasn't decided.
  await interrupt(6, "shard", "add");
  t.match(await cluster.try("database", "create", "third"), { code: 1, stderr: /s3 is being added/ });
  await cluster.run("shard", "add");
  t.same(cluster.names, ["s1", "s2", "s3"]);
  await bank.progress();
  await t.rejects(
    reader.query("fetch c"),
    { code: "40001", message: /"s3" has joined/ },
    "s3 lacks the snapshot of an older cursor",
  );
  await t.resolves(reader.query(`rollback; ${openCursor}; fetch c; commit`), "and a retry works");
  await reader.end();
  for (const [database, sql] of [
    ["app", "select count(*), quorate.definitions_digest(), current_setting('work_mem') from ticks"],
    ["second", "select quorate.definitions_digest()"],
  ] as const) {
    t.same(await cluster.query("s3", sql, database), await cluster.query("s1", sql, database), database);
  }
  t.match(await cluster.run("shard", "add", "s3"), /a shard already/);
  t.match(await cluster.run("shard", "list"), /app +s2 +80000000-ffffffff \(50 %\)\s+app +s3 +none/);

  t.same([...bank.errors], [], `no error in ${bank.committed} transfers while it was added`);

  await cluster.sql(
    "create schema third; select quorate.place_schema('third', 's3'); create table third.t (id serial)",
  );
  const drawn = await withClient(cluster.url, (client) =>
    client.query("insert into third.t default values returning id"),
  );
  t.ok(drawn.rows[0].id > 0, "its sidecar fetches values from home's");
  points.push(await makePoint());
  t.match(await cluster.try("shard", "remove", "s3"), { code: 1, stderr: /has the schema third/ });
  t.match(await cluster.try("shard", "remove", "s2"), { code: 1, stderr: /has a range/ });
  await cluster.sql("drop schema third cascade");
  // A schema that comes or goes may abort open transactions in any sharded database.
  await bank.progress();
  bank.errors.clear();

  // Home has committed the first database's new map, and the other shards have only prepared it.
  await interrupt(2, "shard", "remove", "s3");
  await cluster.run("shard", "remove", "s3");
  t.same(cluster.names, ["s1", "s2"]);
  t.match(await cluster.try("shard", "add", "s3"), { code: 1, stderr: /data of a removed shard/ });
  await bank.stop();
  t.same([...bank.errors], [], "no error while it was removed");
  t.same(mistakesIn(await readBooks(cluster), accounts, bank.told), []);

  const listed = JSON.parse(await cluster.run("backup", "list", "--json"));
  t.same(
    listed.map(({ name }: { name: string }) => name).filter((name: string) => points.includes(name)),
    points,
    "a restore point keeps the shards of its moment",
  );
  const copy = await ShardedCluster.prepare(t, { shards: 3 });
  await cluster.run(
    "restore",
    "--to-name",
    points[1] ?? "",
    "--into",
    copy.dir,
    "--base-port",
    String(copy.basePort),
  );
  await cluster.run("down");
  await copy.run("up", "--detach");
  t.equal(await copy.run("psql", "--", "-Atc", "select count(*) from third.t"), "1\n");
});

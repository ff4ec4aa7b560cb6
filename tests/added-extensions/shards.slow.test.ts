// needs: postgres, other-majors
// timeout: 40 minutes
/** Added extensions on shards: all members, a new shard in both layouts, an update, and a restore of all shards. */
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import t from "tap";
import { answers, writeTiny } from "../lib/tiny-extension.ts";

t.setTimeout(0);

const sumSql = "select sum(tiny_twice(n))::int as sum from numbers";

async function statesOf(cluster: ShardedCluster): Promise<unknown[]> {
  const asked = cluster.names.map((name) => cluster.query(name, "select tiny_state() as state"));
  return (await Promise.all(asked)).map(([row]) => row?.["state"]);
}

await t.test("shards in one directory", async (test) => {
  const cluster = await ShardedCluster.start(test, { shards: 2, most: 3, backup: true });
  const sum = async ({ url }: ShardedCluster) =>
    (await withClient(url, (client) => client.query(sumSql))).rows[0].sum;

  // It passes every trial, but keeps the real server of s2 from starting.
  const onLoad =
    'if (strstr(DataDir, "/s2/") && !strstr(DataDir, "/trial/")) elog(ERROR, "not on this server");';
  const failed = await cluster.try(
    "extension",
    "add",
    writeTiny(test, { name: "late", onLoad }),
    "--preload",
    "late",
  );
  test.match(failed, {
    code: 1,
    stdout: /s1: putting the former extensions back/,
    stderr: /not on this server/,
  });
  test.same(JSON.parse(await cluster.run("extension", "list", "--json")).extensions, []);

  await cluster.run("extension", "add", writeTiny(test), "--preload", "tiny");
  for (const name of cluster.names) {
    await cluster.query(name, "alter role app superuser", "postgres");
  }
  await cluster.sql("create extension tiny");
  await cluster.sql("create table numbers (n int primary key)");
  await cluster.sql("select quorate.shard_table('numbers', 'n')");
  await cluster.sql("create index on numbers (tiny_twice(n))");
  await cluster.sql("insert into numbers select generate_series(1, 10)");

  await cluster.run("shard", "add");
  test.same(await statesOf(cluster), [1, 1, 1], "the new shard has it, preloaded");
  test.match(await cluster.try("extension", "remove", "tiny"), {
    code: 1,
    stderr: /app has the extension tiny/,
  });

  const updated = await cluster.try("extension", "update", writeTiny(test, { version: 2 }));
  test.match(updated, { code: 0, stderr: /app is sharded.* ALTER EXTENSION "tiny" UPDATE/ });
  await cluster.sql('ALTER EXTENSION "tiny" UPDATE');
  test.match(await cluster.query("s3", "select extversion from pg_extension where extname = 'tiny'"), [
    { extversion: "2" },
  ]);

  await cluster.run("backup", "now");
  const copy = await ShardedCluster.prepare(test, { shards: 3 });
  await cluster.run("restore", "latest", "--into", copy.dir, "--base-port", String(copy.basePort));
  await cluster.run("down");
  await copy.run("up", "--detach");
  test.same([await statesOf(copy), await sum(copy)], [[2, 2, 2], 110], "all restored shards have it");
});

await t.test("the first other shard of a cluster on machines", async (test) => {
  const cluster = await TestCluster.start(test, { nodes: 1 });
  await done(test, cluster, "extension", "add", writeTiny(test), "--preload", "tiny");
  await done(test, cluster, "shard", "add", "--accept-limits");
  const [{ problems }] = JSON.parse(await done(test, cluster, "extension", "list", "--json")).extensions;
  test.same(problems, {});
  test.match(await done(test, cluster, "extension", "list"), /2 of 2/);
  test.ok(await answers(cluster, "n1", "select current_setting('shared_preload_libraries') ~ 'tiny'", true));
});

// needs: postgres
/** Nobody makes a backup or a restore point. Leaders change, a shard hangs, one is added, and then all is lost. */
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { isAlive, livePid, poll, sendSignal } from "@quorate/common";
import type { PointState } from "@quorate/config/restore-points.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";

const limits = { timeoutMs: 120_000, intervalMs: 1_000 };

test("shards stay restorable by themselves", async (t) => {
  const cluster = await ShardedCluster.prepare(t, { nodes: 2, most: 3 });
  const copy = await ShardedCluster.prepare(t, { shards: 3 });
  const safe = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(safe, { recursive: true, force: true }));
  chmodSync(safe, 0o777);
  const [settings, secret, repository] = ["backup.json", "secret.json", "repository"].map((name) =>
    path.join(safe, name),
  ) as [string, string, string];
  const section = {
    repository: { type: "posix", path: repository },
    archive: { timeoutSeconds: 5 },
    retention: { full: 1 },
  };
  writeFileSync(settings, JSON.stringify(section));
  const size = ["--shards", "2", "--nodes", "2", "--base-port", String(cluster.basePort)];
  await cluster.run("up", ...size, "--backup", settings, "--detach");
  writeFileSync(secret, await cluster.run("secret", "backup"));
  await cluster.sql("create table t (id int primary key); select quorate.shard_table('t', 'id')");

  let rows = 0;
  const write = async (): Promise<void> => {
    await cluster.sql(`insert into t select generate_series(${rows + 1}, ${rows + 10})`);
    rows += 10;
  };
  const stateWhen = (what: string, holds: (state: PointState) => boolean): Promise<PointState> =>
    poll(
      async () => {
        const { restorePoint } = JSON.parse(await cluster.run("status", "--json"));
        return restorePoint !== null && holds(restorePoint) && restorePoint;
      },
      { what, ...limits },
    );
  const pointAfterWrite = async (): Promise<PointState> => {
    await write();
    const now = new Date().toISOString();
    return stateWhen("a point with the last commit", ({ completeUntil }) => (completeUntil ?? "") > now);
  };
  const lists = (): string[] =>
    readdirSync(repository, { recursive: true, encoding: "utf8" }).filter((file) =>
      file.includes(".shards-"),
    );

  const first = await pointAfterWrite();
  t.match(await cluster.run("status"), /newest restore point: shards-/);
  await t.resolves(
    stateWhen(
      "rest",
      ({ newest, completeUntil }) => Date.parse(completeUntil ?? "") > Date.parse(newest?.at ?? "") + 12_000,
    ),
    "while nobody writes, the newest point stays complete, and no other is made",
  );
  t.same(new Set(lists().map((file) => /archive\/(\w+)/.exec(file)?.[1])), new Set(["s1", "s2"]));
  t.notMatch(
    readFileSync(path.join(repository, lists()[0] ?? ""), "latin1"),
    "shards-",
    "lists are encrypted",
  );

  for (const shard of ["s1", "s2"]) {
    await cluster.run("switchover", "--shard", shard);
    await t.resolves(pointAfterWrite(), `after ${shard} has changed its leader`);
  }

  const s2 = cluster.shard("s2");
  const frozen = s2.postmasterPid(await s2.leader());
  await cluster.query("s1", "create table written ()", "postgres");
  sendSignal(frozen, "SIGSTOP");
  try {
    await cluster.query("s1", "drop table written", "postgres");
    const lockSql =
      "select from pg_locks where relation = 'quorate.decisions'::regclass and mode = 'ShareLock'";
    t.match(await stateWhen("a problem", ({ problem }) => problem !== null), { problem: /s2/ });
    t.same(await cluster.query("s1", lockSql), [], "a shard that hangs holds up no other");
  } finally {
    sendSignal(frozen, "SIGCONT");
  }
  await cluster.waitUntilWhole();

  await cluster.run("shard", "add", "s3");
  await pointAfterWrite();
  const before = lists();
  await cluster.run("backup", "now", "--type", "full");
  await cluster.run("backup", "now", "--type", "full");
  t.notOk(
    lists().some((file) => before.includes(file)),
    "lists expire with their backups",
  );
  t.notMatch(await cluster.run("backup", "list"), first.newest?.name ?? "");
  await cluster.run("backup", "verify", "--shard", "s1");

  await write();
  await cluster.run("down", "--purge");
  const place = ["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"];
  t.match(await quorate("restore", "latest", "--from-backup", secret, ...place), {
    code: 0,
    stdout: "All 3 shards are restored",
  });
  await copy.run("up", "--detach");
  const { rows: counted } = await withClient(copy.url, (client) =>
    client.query("select count(*)::int from t"),
  );
  t.same(counted, [{ count: rows }], "with the last commit before down, and a secret that is older than s3");

  const supervisor = livePid(paths.supervisorPid(copy.shard("s3").dir)) as number;
  sendSignal(supervisor, "SIGTERM");
  await poll(() => !isAlive(supervisor), { what: "s3 to stop", ...limits });
  t.match(await copy.try("down"), { code: 0, stderr: /no restore point of all shards has the last commits/ });
});

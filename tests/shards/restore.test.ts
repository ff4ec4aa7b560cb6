// needs: postgres
/** All shards are restored to one moment, at which transactions were half done. */
import { existsSync, writeFileSync } from "node:fs";
import path from "node:path";
import type { BackupPicture } from "@quorate/backup/backup-report.ts";
import { codeOf, poll } from "@quorate/common";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";
import { endedAt } from "../lib/interrupted.ts";
import { connect, createMarks, shardsWithMark, stepsOf, untilResolved } from "./lib/by-hand.ts";

/** A shard that has just started may not have its first block of values in time. */
function orderIn(cluster: ShardedCluster): Promise<boolean> {
  const order = () =>
    cluster.sql("insert into orders values (1), (2)").then(
      () => true,
      (error: unknown) => (codeOf(error) === "QR013" ? false : Promise.reject(error)),
    );
  return poll(order, { what: "a block of values", timeoutMs: 60_000 });
}

test("a backup of all shards", async (t) => {
  const cluster = await ShardedCluster.start(t, { backup: true });
  await cluster.sql("alter database app is_template true"); // it needs blocks and restore points all the same
  await createMarks(cluster);
  await cluster.sql("create table orders (key int, id serial); select quorate.shard_table('orders', 'key')");
  await orderIn(cluster);
  // A restore makes a point itself if there is none, so the wait for the scheduler's point must come before it.
  let obstacles = "";
  const newest = async () => {
    const { restorePoint, shards } = JSON.parse(await cluster.run("status", "--json"));
    const backups = shards.map(({ backup }: { backup: BackupPicture | null }) => ({
      alarms: backup?.alarms,
      count: backup?.count,
      running: backup?.running,
      waitingSegments: backup?.archive?.waitingSegments,
    }));
    obstacles = JSON.stringify({ restorePoint, backups });
    return restorePoint?.newest;
  };
  await poll(newest, {
    what: "a restore point that nobody has asked for",
    timeoutMs: 240_000,
    intervalMs: 1_000,
    seen: () => obstacles,
  });
  const copy = await ShardedCluster.prepare(t);
  const place = ["--into", copy.dir, "--base-port", String(copy.basePort)];
  t.match(await cluster.try("restore", "--to-time", "2020-01-01 00:00", ...place), {
    code: 1,
    stderr: /no restore point of all shards.*half of a transaction/,
  });
  const backUp = async () => (await cluster.try("backup", "now")).code === 0;
  await poll(backUp, { what: "a backup of all shards", timeoutMs: 240_000, intervalMs: 1_000 });

  await cluster.sql("create table notes (id int primary key)");
  await cluster.sql("insert into notes select generate_series(1, 20)");
  await cluster.run("move", "notes", "--key", "id");

  // As long as a session locks their view, the resolver of s2 doesn't see its prepared transactions.
  const blind = await connect(cluster, "s2", "postgres");
  await blind.query(
    "set allow_system_table_mods = on; begin; alter view pg_prepared_xacts set (security_barrier)",
  );
  const [decided, undecided, deciding] = await Promise.all(
    [1, 2, 3].map((id) => stepsOf(cluster, "s2", "s1", id)),
  );
  await cluster.query("s2", `${decided?.prepare}; ${undecided?.prepare}; ${deciding?.prepare}`);
  await cluster.query("s1", `${decided?.decide}; commit`);
  const gateway = await connect(cluster, "s1");
  await gateway.query(`${deciding?.decide}; set local idle_in_transaction_session_timeout = 0`);
  const made = cluster.run("backup", "now", "--json");
  const waits = async () =>
    (
      await gateway.query(
        "select from pg_locks where relation = 'quorate.decisions'::regclass and not granted",
      )
    ).rowCount === 1;
  await poll(waits, {
    what: "the restore point to wait for a decision",
    timeoutMs: 240_000,
    intervalMs: 100,
  });
  await gateway.query("commit").finally(() => gateway.end());
  const { name } = JSON.parse(await made);
  const late = await stepsOf(cluster, "s2", "s1", 5);
  await cluster.query("s2", late.prepare);
  await cluster.query("s1", `${late.decide.replace("begin", "begin; savepoint s")}; commit`);
  const [{ moment = "" } = {}] = await cluster.query<{ moment: string }>(
    "s1",
    "select (clock_timestamp() at time zone 'UTC') || '+00' as moment",
  );
  await cluster.query("s1", `${undecided?.decide}; commit`);
  const [{ drawn = 0 } = {}] = await cluster.query<{ drawn: number }>(
    "s1",
    "select max(nextval('orders_id_seq'))::int as drawn from generate_series(1, 100)",
  );
  t.same(await shardsWithMark(cluster, 1), ["s1"], "control: the original had only half of it");
  await blind.end();
  await untilResolved(cluster);
  t.match(await cluster.run("backup", "list"), name);

  const secret = path.join(cluster.dir, "backup.json");
  writeFileSync(secret, await cluster.run("secret", "backup"));
  await cluster.run("down");
  const last = await quorate("restore", "--from-backup", secret, "--json");
  t.ok(JSON.parse(last.stdout).name > name, "down has made a point, and the repository lists it");
  const dry = await cluster.run("restore", "--to-name", name, "--dry-run", ...place);
  t.match(dry, new RegExp(`s2: backup .*\nto the restore point ${name}`));
  t.notOk(existsSync(path.join(copy.dir, "cluster.json")), "a dry run makes nothing");
  for (const which of [[], ["--shard", "s2"]]) {
    const words = ["restore", "--to-name", name, ...place, ...which, "--dir", cluster.dir];
    t.equal(await endedAt(1, words), "SIGKILL");
    t.match(await copy.try("up", "--detach"), { code: 1, stderr: /restore into .* has not finished/ });
    await copy.run("down", "--purge");
    t.notOk(existsSync(copy.dir));
  }
  t.match(await quorate("restore", "--to-time", moment, "--from-backup", secret, "--nodes", "1", ...place), {
    stdout: "All 2 shards are restored to the moment",
  });
  await copy.up();
  t.same(await copy.prepared(), []);
  t.same(await Promise.all([1, 2, 3, 5].map((id) => shardsWithMark(copy, id))), [
    ["s1", "s2"],
    [],
    ["s1", "s2"],
    ["s1", "s2"],
  ]);
  await orderIn(copy);
  const ids = (
    await Promise.all(copy.names.map((shard) => copy.query(shard, "select id from orders")))
  ).flat();
  t.equal(new Set(ids.map(({ id }) => id)).size, 4, "the copies commit together, and give no value twice");
  t.equal(ids.filter(({ id }) => Number(id) > drawn).length, 2, "nor one that a client may have fetched");
  await t.resolves(copy.sql("alter table notes add note text"), "the original's move holds no table here");
  t.match(await copy.run("move", "notes", "--key", "id"), "compared 20 rows", "and its name is free");
  await copy.query("s2", (await stepsOf(copy, "s2", "s1", 4)).prepare);
  await t.resolves(untilResolved(copy), "their resolvers know each other");
});

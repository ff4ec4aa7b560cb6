// needs: postgres, other-majors
// timeout: 120 minutes
/** Shards on machines, with backups and a gateway of their own, sleep and wake together. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { withPatientClient } from "@quorate/lab/clusters/sleeper.ts";
import t from "tap";
import { stepsOf } from "../shards/lib/by-hand.ts";
import { limits, ShardMachines } from "../shards/lib/shard-machines.ts";

const site = await ShardMachines.prepare(t);
site.list("s1", "s2");
await site.found("s1");
await site.found("s2");
await site.json("shard", "join");
await site.gateway("s2");
const sql = (text: string) => withPatientClient(site.url, async (client) => (await client.query(text)).rows);
await sql("create table t (k int, id serial); select quorate.shard_table('t', 'k')");
await sql("create table marks (id int primary key); select quorate.reference_table('marks')");

const running = (): string[] =>
  ["s1", "s2"].filter((shard) =>
    existsSync(path.join(nodePaths(path.join(site.dir, shard)).data, "postmaster.pid")),
  );
const untilRunning = (count: number) =>
  poll(() => running().length === count, { what: `${count} servers`, ...limits });
const log = () => readFileSync(nodePaths(path.join(site.dir, "s2")).postgresLog, "utf8");
const suspend = (...more: string[]) => site.try("cluster", "suspend", ...more);
const slowly = { ...limits, intervalMs: 5_000 };
await poll(async () => (await site.json("status")).restorePoint?.newest, {
  what: "the first backups",
  ...slowly,
});

await t.test("a command suspends all shards, after a restore point with their last commits", async (t) => {
  await withPatientClient(site.url, async (client) => {
    await client.query("set work_mem = '7MB'");
    await client.query("insert into t (k) values (1), (4)");
    const before = log().length;
    t.match(await suspend(), { code: 0, stdout: /is suspended/ });
    t.match(log().slice(before), /restore point "shards-.*" created/);
    const status = await site.try("status", "--check");
    t.match(status, { code: 0, stdout: /2 shards: all suspended/ });
    t.same(running(), []);
    const { rows } = await client.query("select count(*)::int, current_setting('work_mem') as memory from t");
    t.same(rows, [{ count: 2, memory: "7MB" }], "an open connection wakes them");
  });
  await site.json("cluster", "resume");
});

await t.test("a transaction on one shard keeps all awake", async (t) => {
  await withPatientClient(site.url, async (client) => {
    await client.query("begin; insert into t (k) values (4)");
    t.match(await suspend(), { code: 1, stderr: /s2: app has a session/ });
    await t.resolves(client.query("insert into t (k) values (1); commit"));
  });
});

await t.test("so does a transaction in doubt, which outlasts a forced suspension", async (t) => {
  const { prepare, decide } = await stepsOf(site, "s2", "s1", 1);
  // While its decision is uncommitted, no resolver can finish it.
  await site.query("s1", `${decide}; prepare transaction 'decision'`);
  await site.query("s2", prepare);
  t.match(await suspend(), { code: 1, stderr: /in doubt|restore point/ });
  t.match(await suspend("--force"), { code: 0 });
  t.same(running(), []);
  await site.json("cluster", "resume");
  await site.query("s1", "commit prepared 'decision'");
  const isCommitted = async () => (await site.query("s2", "table marks")).length === 1;
  await t.resolves(poll(isCommitted, { what: "the resolver", ...limits }));
});

await t.test("idle shards suspend themselves, and one that wakes takes the other along", async (t) => {
  await sql("insert into t (k) values (1), (4)");
  // This is longer than the interval at which home looks into the other shard.
  await site.json("cluster", "suspend", "--after", "12s");
  await untilRunning(0);
  t.match(await site.try("psql", "--shard", "s2", "--superuser", "--", "-c", "select"), { code: 0 });
  await untilRunning(2);
  await site.json("cluster", "suspend", "--after", "never");
  t.same(await sql("select count(distinct id)::int from t"), [{ count: 6 }]);
});

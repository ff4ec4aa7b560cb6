/** A delayed observer beside one member, through what else happens to a cluster: crashes, backups, a major upgrade. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";

const cluster = await TestCluster.start(t, { nodes: 1, zones: "a", major: 17, backup: true });
const patiently = { timeoutMs: 90_000, intervalMs: 500 };

const value = (id: string, text: string): Promise<unknown> =>
  withClient(
    cluster.superuser(id),
    async (client) => (await client.query({ text, rowMode: "array" })).rows[0]?.[0],
  );
const until = (what: string, text: string) =>
  poll(async () => (await value("late", text).catch(() => false)) === true, { what, ...patiently });

/** It receives a new commit, doesn't show it, and counts as ready. */
async function checkDelayed(t: Test, table: string): Promise<void> {
  await until("the delay", "select current_setting('recovery_min_apply_delay') = '1h'");
  await cluster.leader();
  await value("n1", `create table ${table} ()`);
  const end = await value("n1", "select pg_current_wal_flush_lsn()");
  await until("the commit to arrive", `select pg_last_wal_receive_lsn() >= '${end}'`);
  const ready = `http://127.0.0.1:${cluster.node("late").ports.http}/ready`;
  await poll(async () => (await fetch(ready)).ok, { what: "it to be ready", ...patiently });
  t.match(await done(t, cluster, "status"), /late .*streaming, delayed by 1h/);
  t.equal(await value("late", `select to_regclass('${table}')`), null);
}

await done(t, cluster, "node", "add", "--id", "late", "--observer", "--delay", "1h");

t.test("crashes of both nodes keep the delay", async (t) => {
  await checkDelayed(t, "first");
  const { term } = await cluster.picture();
  cluster.killPostgres("late");
  cluster.killPostgres("n1");
  await cluster.waitForPicture("a new term", (now) => now.leader !== null && now.term > term, patiently);
  await checkDelayed(t, "second");
  t.equal(await value("late", "select to_regclass('first')"), null);
});

t.test("a backup doesn't wait for it", async (t) => {
  await done(t, cluster, "backup", "now");
  await checkDelayed(t, "third");
});

t.test("after a major upgrade it has all data, and is delayed again", async (t) => {
  await done(t, cluster, "cluster", "upgrade", "--major", "18", "--in-place");
  await checkDelayed(t, "fourth");
  t.match(await value("late", "select version() || to_regclass('first')"), /^PostgreSQL 18.*first$/);
});

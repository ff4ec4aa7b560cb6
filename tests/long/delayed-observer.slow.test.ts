// needs: postgres, other-majors
// timeout: 25 minutes
/** A delayed observer beside one member, through what else happens to a cluster: crashes, backups, mistakes, sleep, a major upgrade. */
import { poll } from "@quorate/common";
import { askLeader } from "@quorate/control/deployment/observe.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { askOnce, untilSuspended } from "@quorate/lab/clusters/sleeper.ts";
import t, { type Test } from "tap";

const cluster = await TestCluster.start(t, {
  asMachines: false,
  nodes: 1,
  zones: "a",
  major: 17,
  backup: true,
  gateway: true,
  settings: { autovacuum: "off" }, // it commits now and then
});
const patiently = { timeoutMs: 90_000, intervalMs: 500 };

const value = (id: string, text: string): Promise<unknown> =>
  withClient(
    cluster.superuser(id),
    async (client) => (await client.query({ text, rowMode: "array" })).rows[0]?.[0],
  );
const nextXid = async (id: string): Promise<number> =>
  Number(await value(id, "select pg_snapshot_xmax(pg_current_snapshot())"));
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

t.test("on a quiet cluster, a mistake takes no files and no locks before its time", async (t) => {
  await done(t, cluster, "node", "delay", "late", "30s");
  await value("n1", "create database doomed");
  await value("n1", "create table precious as select 42 as n");
  const first = await nextXid("n1");
  await until("the table", "select to_regclass('precious') is not null");
  // The sidecar's look at a new database commits, too. Such a commit would protect by chance.
  const isQuiet = async (): Promise<boolean> => {
    const next = await nextXid("n1");
    return next === (await nextXid("late")) || next >= first + 8;
  };
  await poll(isQuiet, { what: "replay to catch up, unless commits keep coming", ...patiently });
  // Both come before the next commit.
  await withClient(cluster.superuser("n1"), async (client) => {
    await client.query("begin; truncate precious");
    await value("n1", "drop database doomed");
    await client.query("commit");
  });
  const end = await value("n1", "select pg_current_wal_flush_lsn()");
  await done(t, cluster, "node", "delay", "late", "1h");
  await until(
    "replay to wait",
    `select pg_last_wal_receive_lsn() >= '${end}' from pg_stat_activity where wait_event = 'RecoveryApplyDelay'`,
  );
  const ask = (database: string, text: string) =>
    withClient({ ...cluster.superuser("late", database), lock_timeout: 2_000 }, (client) =>
      client.query(text),
    );
  await t.resolves(ask("doomed", "select"));
  await t.resolveMatch(ask("app", "table precious"), { rows: [{ n: 42 }] });
});

t.test("the commits for it keep no cluster awake, and go on after the sleep", async (t) => {
  await done(t, cluster, "cluster", "suspend", "--after", "12s");
  await untilSuspended(cluster);
  await askOnce(cluster, "select");
  await done(t, cluster, "cluster", "suspend", "--after", "never");
  const first = await nextXid("n1");
  await poll(async () => (await nextXid("n1")) >= first + 3, { what: "commits", ...patiently });
});

t.test("after a major upgrade it has all data, and is delayed again", async (t) => {
  await done(t, cluster, "cluster", "upgrade", "--major", "18", "--in-place");
  await checkDelayed(t, "fourth");
  t.match(await value("late", "select version() || to_regclass('first')"), /^PostgreSQL 18.*first$/);
});

t.test("its delay, and so the commits for it, end when it is removed", async (t) => {
  await done(t, cluster, "node", "remove", "late", "--purge");
  t.equal((await askLeader(cluster.open, "record", {})).replayDelays, undefined);
});

// needs: postgres
/** Two incidents in which every node runs and streams, while clients get errors. */
import { guardedGet, poll } from "@quorate/common";
import { failedChecks, isChecked } from "@quorate/consensus";
import { accessOf } from "@quorate/control/deployment/deployment.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t, { type Test } from "tap";

const timeoutMs = 120_000;
const cluster = await TestCluster.start(t);
await cluster.waitForPicture("the first checks", ({ nodes }) => nodes.every(isChecked), { timeoutMs });
const leader = await cluster.leader();
const [url = ""] = cluster.gatewayUrls;
const run = (...words: string[]) => quorate(...words, "--dir", cluster.dir);
const until = (what: string, holds: () => Promise<boolean>) =>
  poll(holds, { what, timeoutMs, intervalMs: 500 });
const warnings = async (): Promise<string[]> =>
  (await cluster.picture()).nodes.flatMap(({ warnings = [] }) => warnings.map(({ kind }) => kind));

async function connect(test: Test, name: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: url, application_name: name }).on(
    "error",
    () => undefined,
  );
  await client.connect();
  test.teardown(() => client.end());
  return client;
}

await withClient(url, (client) => client.query("create table items (n int)"));

t.test("a full lock table is named first, with the session that has filled it", async (t) => {
  const { term } = await cluster.picture();
  const [jobs, shop] = [await connect(t, "jobs"), await connect(t, "shop")];
  // The founding has changed roles, and the sampler must read them again while it can still get a lock.
  await withClient(cluster.superuser(leader), async (admin) => {
    const hasRead = `select from pg_stat_activity where application_name = 'quorate history' and state = 'idle'
      and query_start > (select backend_start from pg_stat_activity where pid = pg_backend_pid())`;
    await until("a new sample", async () => (await admin.query(hasRead)).rowCount === 1);
  });
  await shop.query("select");
  // Other sessions free a few entries now and then, so the leak goes on as it would in an application.
  const leak = () => jobs.query("select count(pg_try_advisory_lock(g)) from generate_series(1, 1000000) g");
  await until("both warnings", async () => {
    await leak().catch(() => undefined);
    await shop.query("insert into items select 4711 from pg_advisory_xact_lock(-1)").catch(() => undefined);
    const kinds = await warnings();
    return kinds.includes("lock_table_full") && kinds.includes("statements_fail");
  });
  const { stdout } = await run("status");
  t.match(
    stdout,
    new RegExp(`^LOCK TABLE FULL on ${leader}: the leader refuses sessions and writes.*"jobs"`),
  );
  t.match(stdout, /^STATEMENTS FAIL: .* 53200/m);
  t.notMatch(stdout, /check its disk/);
  t.match((await run("doctor")).stdout, /^CRITICAL +LOCK TABLE FULL/);
  t.match(await metricsOf(cluster, leader), /^quorate_warning\{kind="lock_table_full".*\} 1$/m);
  const { host, ports } = cluster.node(leader);
  const route = { host, port: ports.http, path: "/leader", tls: accessOf(cluster.open).tls, timeoutMs };
  await until("the load balancer's check to fail", async () => {
    await leak().catch(() => undefined);
    return (await guardedGet(route)).code === 503;
  });
  process.kill(Number(/"kill (\d+)"/.exec(stdout)?.[1]));
  await until("the warnings to end", async () => {
    await shop.query("insert into items values (1)").catch(() => undefined);
    return (await warnings()).length === 0;
  });
  t.has(await cluster.picture(), { leader, term });
});

t.test("a follower that refuses sessions is reported, and a rolling restart waits for it", async (t) => {
  const [first = "", second = ""] = (await cluster.picture()).nodes.flatMap(({ id }) =>
    id === leader ? [] : id,
  );
  const loader = await connect(t, "loader");
  await loader.query(`begin; do $$ begin for i in 1..100 loop
    begin insert into items values (i); exception when unique_violation then null; end; end loop; end $$`);
  const sql = (id: string, text: string) => withClient(cluster.superuser(id), (client) => client.query(text));
  await sql(leader, "checkpoint");
  const [{ lsn }] = (await sql(leader, "select pg_current_wal_insert_lsn() as lsn from pg_current_xact_id()"))
    .rows;
  await until(
    "the replay of the checkpoint",
    async () => (await sql(first, `select where pg_last_wal_replay_lsn() >= '${lsn}'`)).rowCount === 1,
  );
  await sql(first, "checkpoint");
  const restart = await run("node", "restart", first);
  t.match(restart.stdout + restart.stderr, /refuses sessions/);
  await until("the failed check", async () =>
    failedChecks(await cluster.pictureOf(first)).some(({ reason }) => reason.includes('"loader"')),
  );
  const { stdout } = await run("status");
  t.match(
    stdout,
    new RegExp(`^CHECK FAILED on ${first}: new_sessions.*DETAIL: .*transaction on ${leader}.*"loader"`, "m"),
  );
  const { pid } = await cluster.pictureOf(second);
  const rolling = run("cluster", "restart", second);
  await until("the job", async () => /cluster restart/.test((await run("status")).stdout));
  t.equal((await cluster.pictureOf(second)).pid, pid);
  await loader.query("commit");
  await sql(leader, "checkpoint");
  t.equal((await rolling).code, 0);
  t.not((await cluster.pictureOf(second)).pid, pid);
});

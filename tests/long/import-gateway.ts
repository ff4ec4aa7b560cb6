/**
 * An application that has moved to the gateways before its import is switched gets no error. QUORATE_OLD_BIN names the
 * bin directory of another PostgreSQL for the old server.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { codeOf, poll, run, sendSignal, sleep } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { isFullLoad } from "@quorate/lab/load/pace.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { importLocks } from "@quorate/proto/tables/import-route.ts";
import pg from "pg";
import t from "tap";

const old = await startPostgres({ max_slot_wal_keep_size: "8GB" }, process.env["QUORATE_OLD_BIN"]);
t.teardown(() => old.stop());
const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
await cluster.waitUntilWhole();

const pgbench = path.join(cluster.bin, "pgbench");
const urlAt = (port: number | string | undefined, database: string): string =>
  `postgresql://web:secret@127.0.0.1:${port}/${database}`;
const direct = urlAt(old.port, "legacy");
const standalone = urlAt(new URL(gatewayUrl(cluster.open) ?? "").port, "shop");
const ofNode = urlAt(cluster.node("n3").ports.pooler, "shop");

async function connect(url: string): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: url });
  client.on("error", () => undefined);
  await client.connect();
  t.teardown(() => client.end());
  return client;
}

await old.sql("create role web login password 'secret'; create database legacy owner web");
await run(pgbench, ["-i", "-q", direct]);
const staysBehind = await connect(direct);
await staysBehind.query(`
  alter table pgbench_history add id bigserial primary key;
  create type state as enum ('open', 'paid');
  create table orders (id bigserial primary key, state state not null)`);

/** A session plays a slow gateway, so that the hold lasts until the runner is killed. The next runner switches. */
async function switchWithDeath(): Promise<string> {
  const leader = await cluster.leader();
  const { hold, use } = importLocks("'shop'");
  const slow = new pg.Client(cluster.superuser(leader, "postgres"));
  await slow.connect();
  await slow.query(`select quorate.try_workflow_lock_shared(${use}, true)`);
  const switching = quorate("workflow", "switch", "--max-pause", "10s", "--dir", cluster.dir);
  const isFree = async () =>
    (await slow.query(`select quorate.try_workflow_lock_shared(${hold}, false) as is`)).rows[0].is;
  await poll(async () => !(await isFree()), { what: "the hold", timeoutMs: 60_000 });
  const runs = cluster
    .log(leader, "sidecar")
    .split("\n")
    .findLast((line) => line.includes("the materializer runs"));
  sendSignal(JSON.parse(runs ?? "").childPid, "SIGKILL");
  await poll(isFree, { what: "the hold to end", timeoutMs: 10_000 });
  await slow.end();
  return (await switching).stdout;
}

t.test("switches under load, with faults in between", async (t) => {
  const source = `postgresql://postgres@127.0.0.1:${old.port}/legacy`;
  await done(t, cluster, "import", source, "--database", "shop");

  const [rate, pauseMs, orders] = isFullLoad ? ["150", 10, 100] : ["30", 80, 20];
  const bench = spawn(pgbench, ["-n", "-M", "prepared", "-c", "3", "-R", rate, "-T", "3600", standalone]);
  t.teardown(() => bench.kill("SIGKILL"));
  let said = "";
  for (const stream of [bench.stdout, bench.stderr]) {
    stream.on("data", (chunk) => (said += chunk));
  }
  const benchEnded = once(bench, "close");

  const paid: string[] = [];
  const errors: unknown[] = [];
  let longestMs = 0;
  let isOver = false;
  const order = async (client: pg.Client): Promise<void> => {
    await client.query("begin");
    await client.query({ name: "look", text: "select state from orders order by id desc limit 1" });
    const text = "insert into orders (state) values ($1) returning id, state";
    const { id } = (await client.query({ name: "add", text, values: ["open"] })).rows[0];
    await client.query("commit");
    await client.query({ name: "pay", text: "update orders set state = 'paid' where id = $1", values: [id] });
    paid.push(id);
  };
  const load = [standalone, standalone, ofNode, ofNode].map(async (url) => {
    const client = await connect(url);
    for (; !isOver && errors.length === 0; await sleep(pauseMs)) {
      const sinceMs = performance.now();
      await order(client).catch((error: unknown) => errors.push(error));
      longestMs = Math.max(longestMs, performance.now() - sinceMs);
    }
  });
  const more = (): Promise<unknown> => {
    const wanted = paid.length + orders;
    return poll(() => paid.length > wanted || errors.length > 0, { what: "orders", timeoutMs: 60_000 });
  };
  const looker = await connect(standalone);
  const step = async (serves: string, what: string, act = () => done(t, cluster, ...what.split(" "))) => {
    await more();
    longestMs = 0;
    const output = await act();
    await more();
    t.same(errors, [], "no errors");
    t.same((await looker.query("select current_database() as name")).rows, [{ name: serves }]);
    const pause = /; the pause was \d+ ms/.exec(output)?.[0] ?? "";
    t.comment(`${what}: the longest order took ${Math.round(longestMs)} ms${pause}`);
  };

  await step("shop", "workflow switch");
  t.equal(await staysBehind.query("delete from orders").catch(codeOf), "QR020", "control: without a gateway");
  await step("legacy", "workflow reverse");
  await step("legacy", "switchover");
  await step("legacy", "our leader dies", async () => {
    cluster.killPostgres(await cluster.leader());
    await more();
    await cluster.waitUntilWhole();
    return "";
  });
  await step("shop", "the runner dies in a hold", switchWithDeath);
  await step("legacy", "workflow reverse");
  const report = await connect(standalone);
  await report.query("begin; select pg_sleep(2)");
  await step("shop", "workflow switch --cancel-after 1s");
  t.equal(await report.query("commit").catch(codeOf), "40001", "a long reader was cancelled");
  await step("shop", "workflow compare");
  await step("shop", "workflow complete");

  isOver = true;
  await Promise.all(load);
  bench.kill("SIGALRM");
  t.same(await benchEnded, [0, null], said);
  t.match(said, /number of failed transactions: 0 /);
  const { rows } = await looker.query(`select
    (select count(*)::text from pgbench_history) as transactions,
    (select sum(delta) from pgbench_history) = all (array[(select sum(abalance) from pgbench_accounts),
      (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches)]) as balances,
    (select array_agg(id || ' ' || state order by id) from orders) as orders`);
  t.same(rows[0], {
    transactions: /actually processed: (\d+)/.exec(said)?.[1],
    balances: true,
    orders: paid.sort((a, b) => Number(a) - Number(b)).map((id) => `${id} paid`),
  });
});

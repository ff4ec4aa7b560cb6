// needs: postgres, other-majors
// timeout: 120 minutes
/** Shards of three nodes are suspended under load, and lose nodes while they sleep or fall asleep. */
import { poll } from "@quorate/common";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { askToSuspend, untilSuspended, withPatientClient } from "@quorate/lab/clusters/sleeper.ts";
import { ShardsClient } from "@quorate/proto/shards.ts";
import t from "tap";

const cluster = await ShardedCluster.start(t, { nodes: 3 });
const [home, other] = [cluster.shard("s1"), cluster.shard("s2")];
const patiently = { timeoutMs: 120_000, intervalMs: 200 };
const sql = (text: string) => withPatientClient(cluster.url, (client) => client.query(text));
await sql("create table t (k int, amount int); select quorate.shard_table('t', 'k')");

let transfers = 0;
async function transfer(): Promise<void> {
  await sql("insert into t values (1, -1), (4, 1)");
  transfers++;
}

const books = () =>
  withPatientClient(cluster.url, async (client) => {
    await client.query("set quorate.read = eventual");
    return (await client.query("select count(*)::int / 2 as transfers, sum(amount)::int from t")).rows[0];
  });

await t.test("clients that keep writing and reading see no error", async (t) => {
  let isOver = false;
  const load = poll(
    async () => {
      await transfer();
      t.same(await books(), { transfers, sum: 0 });
      return isOver;
    },
    { what: "the load", timeoutMs: 600_000, intervalMs: 500 },
  );
  for (let round = 0; round < 3; round++) {
    await cluster.waitUntilWhole();
    const { term } = await other.picture();
    await poll(
      () =>
        askToSuspend(home).then(
          () => true,
          (error) => t.comment(String(error)),
        ),
      { what: "a suspension", ...patiently },
    );
    await other.waitForPicture("a wake", (now) => now.term > term && now.leader !== null, patiently);
  }
  isOver = true;
  await load;
});

await t.test("a shard doesn't sleep alone after its coordinator has died", async (t) => {
  await cluster.waitUntilWhole();
  const { term } = await other.picture();
  const client = new ShardsClient(grpcAddress(other.node(await other.leader())));
  t.teardown(() => client.close());
  const request = { asker: { shard: "s1", identifier: "0" }, attempt: "1", manner: "asked" } as const;
  for (const step of ["check", "drain", "hold", "stop"] as const) {
    t.same((await client.call("sleep", { ...request, step }, 60_000)).obstacles, [], step);
  }
  home.killPostgres(await home.leader());
  await t.resolves(
    other.waitForPicture("a wake", (now) => now.term > term && now.leader !== null, patiently),
  );
});

await t.test("the shards wake without their last leaders", async (t) => {
  await cluster.waitUntilWhole();
  const pids = [home.sidecarPid(await home.leader()), other.sidecarPid(await other.leader())];
  await cluster.run("cluster", "suspend");
  await Promise.all([home, other].map(untilSuspended));
  t.comment(await cluster.run("status"));
  pids.forEach((pid) => void process.kill(pid, "SIGSTOP"));
  try {
    await transfer();
    t.same(await books(), { transfers, sum: 0 });
  } finally {
    pids.forEach((pid) => void process.kill(pid, "SIGCONT"));
  }
});

// needs: postgres
/** Followers get in batches what no commit waits for (patch 0089). */
import { readFileSync } from "node:fs";
import { type Cluster, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import type { SlowFlush } from "@quorate/lab/servers/slow-flush.ts";
import { freezeReceiver, majority } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";

const commits = 300;
const followers = ["n2", "n3"];

type Setup = { readonly delayMs: number; readonly rule?: string; readonly flush?: SlowFlush };

async function start(t: Test, { delayMs, rule = majority, flush }: Setup): Promise<Cluster> {
  const settings = ["autovacuum = off", `quorate.batch_delay = ${delayMs}`];
  const cluster = await makeCluster({ nodes: 3, settings, flush });
  t.teardown(() => cluster.dispose());
  await Promise.all(cluster.servers.map((server) => server.start()));
  await cluster.lead("n1", 2, rule, followers);
  await cluster.node("n1").sql("create table t (a int)");
  await everywhere(cluster, 0);
  return cluster;
}

async function everywhere({ servers }: Cluster, rows: number): Promise<void> {
  for (const server of servers) {
    await server.untilValue("select count(*) from t", String(rows));
  }
}

const commitMany = (cluster: Cluster, pauseMs = 0): Promise<unknown> =>
  cluster
    .node("n1")
    .sql(
      `do $$ begin for i in 1..${commits} loop insert into t values (i); commit; perform pg_sleep(${pauseMs / 1000}); end loop; end $$`,
      120_000,
    );

/** A walreceiver writes once for each message with WAL. */
function writesOf(server: Server): number {
  const io = readFileSync(`/proc/${server.child(/walreceiver/)}/io`, "utf8");
  return Number(/syscw: (\d+)/.exec(io)?.[1]);
}

/** Of both followers together. */
async function messagesPerCommit(t: Test, setup: Setup): Promise<number> {
  const cluster = await start(t, setup);
  const writes = (): number => writesOf(cluster.node("n2")) + writesOf(cluster.node("n3"));
  const before = writes();
  // Without a pause, a walsender that waits for a processor sends several commits at once. A slow flush is such a pause.
  await commitMany(cluster, setup.flush === undefined ? 2 : 0);
  await everywhere(cluster, commits);
  return (writes() - before) / commits;
}

test("only one of two quick followers gets each commit on its own", async (t) => {
  const messages = await messagesPerCommit(t, { delayMs: 250 });
  t.ok(messages < 1.4, `${messages} messages for each commit`);
});

const unbatched: Readonly<Record<string, Setup>> = {
  "control: without a delay": { delayMs: 0 },
  "if the rule needs both": { delayMs: 250, rule: "3(n1,n2,n3)" },
  "if they flush slowly": { delayMs: 30, flush: { leastMs: 10, mostMs: 10, pretended: true } },
};

for (const [name, setup] of Object.entries(unbatched)) {
  test(`${name}, both followers get each commit`, async (t) => {
    const messages = await messagesPerCommit(t, setup);
    t.ok(messages > 1.4, `${messages} messages for each commit`);
  });
}

test("the spare follower takes over when the other one stalls", async (t) => {
  const cluster = await start(t, { delayMs: 250 });
  await commitMany(cluster);
  let rows = commits;
  // Whichever has served one round is frozen in the next.
  for (const id of [...followers, ...followers]) {
    const thaw = freezeReceiver(cluster.node(id));
    await t.resolves(commitMany(cluster), `commits go on without ${id}`);
    thaw();
    rows += commits;
    await everywhere(cluster, rows);
  }
});

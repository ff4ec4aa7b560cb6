// needs: postgres
/** Members flush WAL at the same time as their leader, so they may hold more than its disk (patch 0080). */

import { readFile, truncate } from "node:fs/promises";
import { poll, postgresUser } from "@quorate/common";
import { parseLsn } from "@quorate/consensus/types.ts";
import { type Cluster, expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { fakeReceiver, int64 } from "@quorate/lab/servers/fake-peer.ts";
import { freezeReceiver, majority, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import t, { type Test } from "tap";

const asRoot = { skip: postgresUser() === undefined && "power cuts need root" };
const segmentBytes = 16 * 2 ** 20;
const count = "select count(*) from t";

async function start(test: Test, disks: boolean): Promise<Cluster> {
  const settings = ["autovacuum = off"];
  const cluster = await makeCluster({ nodes: 3, disks, settings, flush: { leastMs: 0, mostMs: 0 } });
  test.teardown(() => cluster.dispose());
  await Promise.all(cluster.servers.map((server) => server.start()));
  await cluster.lead("n1", 2, majority, ["n2", "n3"]);
  await cluster.node("n1").sql("create table t (a int); insert into t values (0)");
  await everywhere(cluster, "1");
  return cluster;
}

async function everywhere({ servers }: Cluster, rows: string): Promise<void> {
  for (const server of servers) {
    await server.untilValue(count, rows);
  }
}

const lsnOf = (text: string | null | undefined): bigint => parseLsn(text ?? "") ?? 0n;

/** In its sleep, where it holds no lock. */
async function freezeWalWriter(server: Server): Promise<void> {
  const pid = await server.untilChild(/walwriter/);
  const limits = { what: "the WAL writer to stop in its sleep", timeoutMs: 60_000 };
  await poll(async () => {
    process.kill(pid, "SIGSTOP");
    await poll(async () => /\) T /.test(await readFile(`/proc/${pid}/stat`, "utf8")), limits);
    const event = await server.value(`select wait_event from pg_stat_activity where pid = ${pid}`);
    if (event !== "WalWriterMain") {
      process.kill(pid, "SIGCONT");
    }
    return event === "WalWriterMain";
  }, limits);
}

/** Before the power was cut, the kernel may have written more than was flushed. Here it hasn't. */
async function keepOnlyFlushed({ data }: Server, flushedLsn: string | null): Promise<void> {
  const segment = `${data}/pg_wal/000000020000000000000001`;
  await truncate(segment, Number(lsnOf(flushedLsn)) - segmentBytes);
  await truncate(segment, segmentBytes);
}

/** A commit that these followers have acknowledged, while the leader's flush of it hasn't begun. */
async function commitAhead(leader: Server, followers: readonly string[]) {
  const client = await leader.connect();
  await client.query("begin; insert into t values (1)");
  // The flush that is held back must be the commit's.
  await leader.sql("checkpoint");
  await freezeWalWriter(leader);
  const release = await leader.holdFlushes();
  const state = { outcome: "waits" };
  const ended = client.query("commit").then(
    () => Object.assign(state, { outcome: "committed" }),
    () => Object.assign(state, { outcome: "unknown" }),
  );
  const status = await leader.untilStatus("followers that are ahead", (now) =>
    followers.every((id) =>
      now.followers.some(({ node, flushedLsn }) => node === id && lsnOf(flushedLsn) > lsnOf(now.flushedLsn)),
    ),
  );
  return { release, state, ended, status };
}

async function logEnd(server: Server, term: number): Promise<bigint> {
  return lsnOf(expectOk(await server.ask({ cmd: "fence", term })).position?.lsn);
}

t.test("nothing is committed before the leader's own flush, and everything after it", async (test) => {
  const cluster = await start(test, false);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  const others = await Promise.all([1, 2, 3].map(() => n1.connect()));
  const { release, state, ended, status } = await commitAhead(n1, ["n2", "n3"]);
  test.ok(lsnOf(status.commitLsn) <= lsnOf(status.flushedLsn), "although two of three have it");
  const later = others.map((client) => client.query("insert into t values (2)"));
  await untilWaiting(n1, others.length - 1);
  test.pass("of the commits behind it, one waits for the disk and the others for the quorum");

  const receiver = n2.child(/walreceiver/);
  process.kill(receiver, "SIGTERM");
  await poll(() => n2.title(receiver) === "", { what: "the receiver to end", timeoutMs: 60_000 });
  await n2.untilStatus("streams again", (now) => now.receiver?.state === "streaming");
  test.notMatch(await n2.log(), /is ahead of the/, "a member that is ahead can reconnect");

  for (const server of cluster.servers) {
    test.equal(await server.value(count), "1", `${server.id} shows nothing of it`);
  }
  test.equal(state.outcome, "waits");
  await release();
  await Promise.all([ended, ...later]);
  test.equal(state.outcome, "committed");
  await everywhere(cluster, "5");
});

t.test("the leader's flush completes a commit without another reply", async (test) => {
  const cluster = await start(test, false);
  const { release, ended } = await commitAhead(cluster.node("n1"), ["n2", "n3"]);
  for (const id of ["n2", "n3"]) {
    freezeReceiver(cluster.node(id));
  }
  await release();
  test.equal((await ended).outcome, "committed");
});

t.test("a member's slot doesn't point beyond the leader's disk", async (test) => {
  const n1 = (await start(test, false)).node("n1");
  await n1.sql("select pg_create_physical_replication_slot('s')");
  const { status } = await commitAhead(n1, ["n2", "n3"]);
  const lsn = status.followers[0]?.flushedLsn ?? "";
  const member = await fakeReceiver(`${n1.socketDirectory}/.s.PGSQL.5432`, "n9", {
    lsn,
    timeline: 2,
    slot: "s",
  });
  test.teardown(member.close);
  member.say(
    Buffer.concat([Buffer.from("r"), ...[lsnOf(lsn), lsnOf(lsn), 0n, 0n].map(int64), Buffer.from([0])]),
  );
  await member.said();
  test.equal(await n1.value("select restart_lsn from pg_replication_slots"), status.flushedLsn);
});

t.test("a follower that waits for its disk says so", async (test) => {
  const cluster = await start(test, false);
  const n2 = cluster.node("n2");
  const release = await n2.holdFlushes();
  await cluster.node("n1").sql("insert into t values (1)");
  await test.resolves(n2.untilStatus("a slow write", ({ walWriteAgeMs }) => (walWriteAgeMs ?? 0) > 200));
  await release();
  await test.resolves(n2.untilStatus("no write", ({ walWriteAgeMs }) => walWriteAgeMs === null));
});

for (const cut of [["n1"], ["n1", "n2", "n3"]]) {
  t.test(`power cut of ${cut}: a follower leads, with what its leader lost`, asRoot, async (test) => {
    const cluster = await start(test, true);
    const { release, ended, status } = await commitAhead(cluster.node("n1"), ["n2", "n3"]);
    await Promise.all(cut.map((id) => cluster.node(id).cutPower()));
    await keepOnlyFlushed(cluster.node("n1"), status.flushedLsn);
    await release();
    test.equal((await ended).outcome, "unknown");
    await Promise.all(cut.map((id) => cluster.node(id).start()));
    test.ok((await logEnd(cluster.node("n1"), 3)) < (await logEnd(cluster.node("n2"), 3)), "n1 has less");
    await cluster.lead("n2", 3, majority, ["n1", "n3"]);
    await test.resolves(everywhere(cluster, "2"));
  });
}

t.test("the leader leads again without the follower that has more, which drops it", asRoot, async (test) => {
  const cluster = await start(test, true);
  const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
  await n3.kill9();
  const { release, status } = await commitAhead(n1, ["n2"]);
  await n1.cutPower();
  await keepOnlyFlushed(n1, status.flushedLsn);
  await release();
  await Promise.all([n1.start(), n3.start()]);
  test.ok((await logEnd(n1, 3)) < lsnOf((await n2.status()).flushedLsn), "n1 has less");
  await cluster.lead("n1", 3, majority, ["n3"]);
  await n1.sql("insert into t values (7)");
  await logEnd(n2, 3);
  await cluster.follow("n2", "n1", 3);
  for (const server of cluster.servers) {
    await test.resolves(server.untilValue("select string_agg(a::text, ' ' order by a) from t", "0 7"));
  }
});

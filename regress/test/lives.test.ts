// needs: postgres
/**
 * A node's name isn't a machine: one that was replaced is switched on again, a disk is copied, or set back to an older
 * state. None of them may stand in for the node that counts.
 */
import path from "node:path";
import { poll, runAsPostgres, sendSignal } from "@quorate/common";
import { parseLsn } from "@quorate/consensus";
import { type Cluster, expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import type { FollowerStatus, Status } from "@quorate/lab/servers/control.ts";
import { majority, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";

const lsnOf = (text: string | null | undefined): bigint => parseLsn(text ?? "") ?? 0n;
const as = (status: Status, node: string): FollowerStatus[] =>
  status.followers.filter((each) => each.node === node);

type Four = {
  readonly cluster: Cluster;
  readonly n1: Server;
  readonly n2: Server;
  readonly n3: Server;
  /** Another machine that says that it is n3. */
  readonly other: Server;
  readonly follow: (server: Server, name: string, life?: string) => Promise<void>;
};

/** n1 leads term 2 under that rule; n2 and n3 follow as the lives b and c. */
async function fourMachines(t: Test, rule: string): Promise<Four> {
  const cluster = await makeCluster({ nodes: 4 });
  t.teardown(() => cluster.dispose());
  await Promise.all(cluster.servers.map((server) => server.start()));
  const [n1, n2, n3, other] = cluster.servers as [Server, Server, Server, Server];
  const follow = async (server: Server, name: string, life = ""): Promise<void> => {
    const conninfo = n1.conninfoFor(name, life);
    expectOk(await server.ask({ cmd: "follow", term: 2, leader: "n1", conninfo }));
  };
  for (const each of [n1, n2, n3]) {
    expectOk(await each.ask({ cmd: "fence", term: 2 }));
  }
  const ruleset = { version: 2, text: "{}" };
  expectOk(await n1.ask({ cmd: "elect", term: 2, rule, ruleset }));
  await follow(n2, "n2", "b");
  await follow(n3, "n3", "c");
  await n1.untilStatus("leads", ({ state, ruleset: applied }) => state === "leader" && applied !== null);
  // Otherwise the checkpoint that follows a promotion could wait for the quorum, too.
  await n1.sql("checkpoint");
  await n1.sql("create table t (a int)");
  for (const each of [n2, n3]) {
    await each.untilValue("select count(*) from t", "0");
  }
  return { cluster, n1, n2, n3, other, follow };
}

/** Somebody has all that n1 has, and has said so. */
const holdsAll = (n1: Server, fits: (follower: FollowerStatus) => boolean): Promise<Status> =>
  n1.untilStatus("somebody has its whole log", ({ flushedLsn, followers }) =>
    followers.some((each) => fits(each) && lsnOf(each.flushedLsn) === lsnOf(flushedLsn)),
  );

/** Alone with a machine that says that it is n3: is a commit acknowledged, is the leadership proven? */
async function aloneWithOldLife({ n1, n2, n3, other, follow }: Four, expected: "counts" | "ignored") {
  await follow(other, "n3", "old");
  await holdsAll(n1, ({ life }) => life === "old");
  for (const each of [n2, n3]) {
    if (each.isRunning()) {
      await each.kill9();
    }
  }
  await n1.untilStatus("only the old machine streams", ({ followers }) => followers.length === 1);
  const client = await n1.connect();
  const insert = client.query("insert into t values (1)").catch(() => undefined);
  await (expected === "counts" ? insert : untilWaiting(n1, 1));
  const timeoutMs = expected === "counts" ? 20_000 : 700;
  const reader = await n1.connect(`-cquorate.read_proof=heartbeat -cquorate.read_timeout=${timeoutMs}`);
  const read = await reader.query("select count(*) from t").then(
    () => "answered",
    () => "refused",
  );
  const { followers, waiting } = await holdsAll(n1, ({ life }) => life === "old");
  return { insert, read, waiting, ignored: followers[0]?.ignored };
}

test("an old life of a node counts neither for commits nor for proofs of leadership", async (t) => {
  const four = await fourMachines(t, "2(n1@a,n2@b,n3@c)");
  const { n1, n2, n3, follow } = four;
  await n3.kill9();
  await follow(n2, "n2");
  await n1.untilStatus("n2 doesn't say which life it is", (status) =>
    as(status, "n2").some(({ life, ignored }) => life === null && ignored === "other_life"),
  );
  const client = await n1.connect();
  const first = client.query("insert into t values (1)");
  await untilWaiting(n1, 1);
  await holdsAll(n1, ({ node }) => node === "n2");
  t.match(await n1.status(), { waiting: 1 }, "one that says nothing doesn't count either");
  await follow(n2, "n2", "b");
  await first;

  const { insert, ...seen } = await aloneWithOldLife(four, "ignored");
  t.same(seen, { read: "refused", waiting: 1, ignored: "other_life" });
  await n3.start();
  await follow(n3, "n3", "c");
  await insert; // the life that the rule names does count
});

test("control: under a rule without lives it does", async (t) => {
  const { insert, ...seen } = await aloneWithOldLife(await fourMachines(t, majority), "counts");
  await insert;
  t.match(seen, { read: "answered", ignored: null });
});

test("two machines with one life: neither counts, nor does either of them later", async (t) => {
  const { n1, n2, n3, other, follow } = await fourMachines(t, majority);
  await follow(other, "n3", "c");
  await n1.untilStatus("both are found out", (status) => {
    const both = as(status, "n3");
    return both.length === 2 && both.every(({ ignored }) => ignored === "two_machines");
  });
  await poll(async () => (await n1.log()).includes('two machines stream as node "n3" (life "c")'), {
    what: "the log to say so",
    timeoutMs: 10_000,
  });
  for (const each of [n2, n3]) {
    await each.kill9();
  }
  const client = await n1.connect();
  const insert = client.query("insert into t values (1)");
  await untilWaiting(n1, 1);
  await holdsAll(n1, ({ node }) => node === "n3");
  t.match(await n1.status(), { waiting: 1 }, "the copy has it");
  await n2.start();
  await follow(n2, "n2", "b");
  await insert;
});

test("a machine that comes back is the same, unless it holds less than it has acknowledged", async (t) => {
  const { cluster, n1, n2, n3, follow } = await fourMachines(t, majority);
  const comesBack = async (): Promise<void> => {
    const before = as(await n1.status(), "n3").map(({ pid }) => pid);
    await n3.start();
    await follow(n3, "n3", "c");
    await holdsAll(n1, ({ node, pid }) => node === "n3" && !before.includes(pid));
  };

  const client = await n1.connect();
  for (let round = 0; round < 3; round++) {
    const { flushedLsn } = await n1.status();
    const load = client.query(
      "select pg_logical_emit_message(false, 'x', repeat('x', 3000000)) from generate_series(1, 20)",
    );
    await n1.untilStatus("n3 gets some of it", (status) =>
      as(status, "n3").some((each) => lsnOf(each.flushedLsn) > lsnOf(flushedLsn)),
    );
    await n3.kill9();
    await comesBack();
    await load;
    t.match(as(await n1.status(), "n3"), [{ ignored: null }], "killed in the midst of a long record");
  }

  await n2.kill9();
  const sender = as(await n1.status(), "n3")[0]?.pid ?? 0;
  sendSignal(sender, "SIGSTOP"); // it doesn't notice that its connection ends
  await n3.kill9();
  await comesBack();
  t.match(as(await n1.status(), "n3"), [{ ignored: null }, { ignored: null }], "its old connection is there");
  await n1.sql("insert into t values (1)");
  sendSignal(sender, "SIGCONT");
  await n1.untilStatus("the old one is gone", (status) => as(status, "n3").length === 1);

  const snapshot = path.join(cluster.dir, "snapshot");
  await n3.stop();
  await runAsPostgres("cp", ["-a", n3.data, snapshot]);
  await comesBack();
  t.match(as(await n1.status(), "n3"), [{ ignored: null }]);
  await n1.sql("insert into t values (2)");
  await n3.kill9();
  await runAsPostgres("rm", ["-rf", n3.data]);
  await runAsPostgres("mv", [snapshot, n3.data]);
  await comesBack();
  t.match(as(await n1.status(), "n3"), [{ ignored: "set_back" }]);
  const insert = client.query("insert into t values (3)");
  await untilWaiting(n1, 1);
  await holdsAll(n1, ({ node }) => node === "n3");
  t.match(await n1.status(), { waiting: 1 });
  await n2.start();
  await follow(n2, "n2", "b");
  await insert;
});

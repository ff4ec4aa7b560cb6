// needs: postgres, other-majors
// timeout: 120 minutes
/**
 * An upgrade in place in which processes die, while a client writes. Nobody helps the cluster afterwards.
 * sidecar/test/upgrade/in-place-interrupted.test.ts lets the command die after each of its requests, on simulated nodes.
 * In tests/in-place.test.ts it dies with all nodes after the decision.
 */
import { existsSync } from "node:fs";
import { killTree, poll, sendSignal } from "@quorate/common";
import { majorOfNode } from "@quorate/config/majors.ts";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { command, judge, killNodes, runCommand, startWriter } from "../lib/in-place.ts";
import { nextAck } from "../lib/scenario.ts";

type Roles = { readonly cluster: TestCluster; readonly leader: string; readonly follower: string };

async function begin(test: Test) {
  const cluster = await TestCluster.start(test, { asMachines: false, major: 17 });
  const append = await startWriter(test, cluster);
  const isSettled = async (): Promise<boolean> => {
    const asked = cluster.open.file.nodes.map((node) => manage(grpcAddress(node), "inPlaceState", {}));
    return Promise.all(asked).then(
      (states) => states.every(({ isUnderWay }) => !isUnderWay),
      () => false,
    );
  };
  /** `major`: what the cluster must come back with. */
  const round = (title: string, major: number, happen: (roles: Roles) => Promise<unknown>) =>
    test.test(title, async (each) => {
      const leader = await cluster.leader();
      await happen({ cluster, leader, follower: cluster.ids.find((id) => id !== leader) ?? "" });
      await poll(isSettled, { what: "the nodes to end the upgrade", timeoutMs: 120_000, intervalMs: 500 });
      await judge(each, cluster, append, major);
      append.start();
    });
  const finish = () => round("the same command finishes", 18, () => done(test, cluster, ...command));
  return { cluster, append, round, finish };
}

t.test("processes of the nodes die", async (test) => {
  const { cluster, round, finish } = await begin(test);
  const at = (line: RegExp, kill: () => unknown) =>
    runCommand(cluster, undefined, (text) => line.test(text) && kill()).then((said) =>
      test.match(said, /upgrade is aborted/, said),
    );
  /** An open transaction delays the stop. Otherwise it could be over before the kill. */
  const atStop = async (kill: () => unknown) => {
    const client = new pg.Client(cluster.url(await cluster.leader())).on("error", () => undefined);
    await client.connect();
    await client.query("begin; select pg_current_xact_id()");
    await at(/stopping the leader/, kill).finally(() => client.end());
  };
  const appears = (id: string, file: string) =>
    poll(() => existsSync(`${paths.node(cluster.dir, id)}/data.up/${file}`), {
      what: file,
      timeoutMs: 60_000,
      intervalMs: 5,
    });
  // All nodes have new data, and the followers have agreed.
  await round("all nodes and the command, before the decision", 17, () =>
    runCommand(cluster, "the decision").then(() => killNodes(cluster)),
  );
  await round("the leader's Postgres, at its stop", 17, ({ leader }) =>
    atStop(() => cluster.killPostgres(leader)),
  );
  await round("all followers' Postgres, at the leader's stop", 17, ({ leader }) =>
    atStop(() => cluster.ids.filter((id) => id !== leader).map((id) => killTree(cluster.postmasterPid(id)))),
  );
  for (const role of ["leader", "follower"] as const) {
    await round(`the ${role}'s sidecar, at the stop`, 17, (roles) =>
      atStop(() => cluster.killSidecar(roles[role])),
    );
    await round(`the ${role}'s sidecar, in pg_upgrade`, 17, (roles) =>
      at(/running pg_upgrade/, () =>
        appears(roles.leader, "new/postmaster.opts").then(() => cluster.killSidecar(roles[role])),
      ),
    );
    await round(`the ${role}'s sidecar, in the fetch`, 17, (roles) =>
      at(/fetching/, () => appears(roles.follower, "new/base").then(() => cluster.killSidecar(roles[role]))),
    );
  }
  await round(
    "a node that has agreed waits for the silent leader, also after a restart",
    17,
    async ({ leader, follower }) => {
      await runCommand(cluster, "the decision");
      const pid = cluster.sidecarPid(leader);
      sendSignal(pid, "SIGSTOP");
      cluster.killSidecar(follower);
      const isRefused = async () =>
        /waits for the decision/.test(
          (await quorate("node", "start", follower, "--dir", cluster.dir)).stderr,
        );
      await poll(isRefused, { what: "a refused start", timeoutMs: 60_000 }).finally(() =>
        sendSignal(pid, "SIGKILL"),
      );
      test.throws(() => cluster.postmasterPid(follower));
    },
  );
  await round("the next command dies before the statistics", 18, () => runCommand(cluster, "the statistics"));
  await finish();
});

t.test("after the decision, a node is away", async (test) => {
  const { cluster, append, round } = await begin(test);
  await round("the others commit without it, and it follows later", 18, async ({ follower }) => {
    await runCommand(cluster, "the switch");
    const pid = cluster.sidecarPid(follower);
    sendSignal(pid, "SIGSTOP");
    await nextAck(append, 120_000).finally(() => {
      test.equal(majorOfNode(paths.node(cluster.dir, follower)), 17);
      sendSignal(pid, "SIGKILL");
    });
  });
});

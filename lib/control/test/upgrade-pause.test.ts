// needs: postgres
/** The pause in the upgrade of shards must come to its end, on simulated nodes. interrupted-jobs.slow.test.ts kills every step. */
import { messageOf } from "@quorate/common";
import { maxSilenceMs, runningJob } from "@quorate/config/jobs.ts";
import t, { type Test } from "tap";
import { perform } from "../src/operations/index.ts";
import { type Saved, SimulatedCluster } from "./lib/simulated-cluster.ts";
import { earlierBinDir } from "./lib/simulated-node.ts";

t.setTimeout(0); // each wait has a limit of its own

const pauseLine = "the gateways hold";

async function earlierShards(test: Test): Promise<SimulatedCluster> {
  const cluster = await SimulatedCluster.start({ shards: 2, nodes: 1 });
  test.teardown(() => cluster.stop());
  for (const { machine } of cluster.shards.flatMap(({ nodes }) => nodes)) {
    machine.binDir = earlierBinDir;
    machine.started = { ...machine.started, binDir: earlierBinDir };
  }
  return cluster;
}

const upgrade = ({ dir }: SimulatedCluster, heard: (line: string) => void): Promise<unknown> =>
  perform("cluster upgrade", { dir }, {}, { event: (event) => void ("text" in event && heard(event.text)) });

const programsIn = ({ shards }: SimulatedCluster): string[] =>
  shards.flatMap(({ nodes }) => nodes.map(({ machine }) => machine.started.binDir));

await t.test("Ctrl-C in the pause takes effect after it", async (test) => {
  const cluster = await earlierShards(test);
  const cancel = () => process.listeners("SIGINT").at(-1)?.("SIGINT");
  await test.rejects(
    upgrade(cluster, (line) => line.includes(pauseLine) && cancel()),
    { code: "job_cancelled" },
  );
  test.same(programsIn(cluster), ["/new/bin", "/new/bin"]);
});

await t.test("after a kill in the pause", async (test) => {
  const cluster = await earlierShards(test);
  const silences: number[] = [];
  let inPause: Saved | undefined;
  cluster.changed = () => {
    const job = runningJob(cluster.home.shared.record.jobs ?? []);
    if (job !== undefined && maxSilenceMs(job) !== silences.at(-1)) {
      silences.push(maxSilenceMs(job));
    }
  };
  await upgrade(cluster, (line) => {
    inPause = line.includes(pauseLine) ? cluster.save() : inPause;
  });
  test.same(silences, [20_000, 5_000, 20_000], "a controller takes over sooner than at other steps");

  await cluster.restore(inPause as Saved);
  const { shared } = cluster.home;
  const jobs = shared.record.jobs?.map((job) => ({
    ...job,
    runner: { ...job.runner, process: job.runner.process.replace(/\d+$/, "1") },
  }));
  shared.record = { ...shared.record, jobs };
  const [node] = cluster.home.nodes;
  Object.assign(node ?? {}, { postgres: "stopped", operatorStopped: true });
  const start = (): void =>
    void perform(
      "node start",
      { dir: cluster.dir, shard: "s1" },
      { id: "s1n1" },
      { event: () => undefined },
    ).catch((error: unknown) => test.fail(messageOf(error)));
  await upgrade(cluster, (line) => line.includes("for a leader") && start());
  test.match(
    shared.record.jobs,
    [{ id: jobs?.[0]?.id, state: "done" }],
    "the command waits for home's leader",
  );
  test.same(programsIn(cluster), ["/new/bin", "/new/bin"]);
});

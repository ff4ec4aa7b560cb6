/**
 * A job runs once on a simulated cluster, which is saved at each step. That is exactly what a command leaves behind when
 * it is killed there, so each saved state is restored and continued.
 */
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import path from "node:path";
import { messageOf, poll } from "@quorate/common";
import { type Job, runningJob } from "@quorate/config/jobs.ts";
import { cohortIds } from "@quorate/consensus";
import { rulesetOf } from "@quorate/lab/sidecars/fake-cluster.ts";
import type { Test } from "tap";
import type { Target } from "../../src/deployment/target.ts";
import { orphanOf, readRequests } from "../../src/jobs/requests.ts";
import { Run } from "../../src/jobs/runner.ts";
import { type Call, continueJob, perform } from "../../src/operations/index.ts";
import { openCluster } from "../../src/providers/local/files.ts";
import type { UpOptions } from "../../src/providers/local/plan.ts";
import { machinesProvider } from "../../src/providers/machines/provider.ts";
import type { Reporter } from "../../src/report.ts";
import { namesOf } from "../../src/shards/layout.ts";
import { type Saved, SimulatedCluster } from "./simulated-cluster.ts";
import type { SimulatedNode } from "./simulated-node.ts";
import type { SimulatedShard } from "./simulated-shard.ts";

export type Story = {
  readonly call: Call;
  readonly cluster?: UpOptions;
  /** The command sees the cluster as it sees machines: the record lists the members, and no supervisor is used. */
  readonly isOnMachines?: boolean;
  /** Brings the cluster into the state in which the job begins. */
  prepare?(cluster: SimulatedCluster): Promise<void> | void;
  /** Home's members at the end, if they differ from those at the beginning. */
  readonly members?: readonly string[];
  /** The shards that run at the end, if they differ from those at the beginning. */
  readonly shards?: readonly string[];
  /** How often each Postgres restarts. */
  readonly restarts?: number;
  /** Throws unless the job has done what it is for. */
  check?(cluster: SimulatedCluster, before: Saved): void;
};

const silent: Reporter = { event: () => undefined };
const patience = { timeoutMs: 120_000, intervalMs: 10 };

export const rulesIn = ({ leader }: SimulatedShard) => rulesetOf(leader?.status().ruleset ?? null);

export function eachNodeHas<T>(
  { nodes }: SimulatedShard,
  what: string,
  of: (node: SimulatedNode) => T,
  wanted: T,
): void {
  for (const node of nodes) {
    assert.equal(of(node), wanted, `${what} of ${node.id}: ${of(node)} instead of ${wanted}`);
  }
}

const targetOf = ({ dir }: SimulatedCluster, { isOnMachines }: Story): Target =>
  isOnMachines ? { open: async () => ({ ...openCluster(dir), provider: machinesProvider }) } : { dir };

export const runCommand = (cluster: SimulatedCluster, story: Story): Promise<unknown> =>
  perform(story.call.name, targetOf(cluster, story), story.call.input, silent);

const rowsOf = ({ log }: Pick<SimulatedNode, "log">): number =>
  log.filter(({ what }) => what === "data").length;

function changeJob({ shared }: SimulatedShard, change: (job: Job) => Partial<Job>): void {
  shared.record = { ...shared.record, jobs: shared.record.jobs?.map((job) => ({ ...job, ...change(job) })) };
}

/**
 * Runs the job. Returns its states without repetitions: between two steps, after each change on a node, and when the
 * work is done but the job doesn't say so yet.
 */
async function statesOf(test: Test, cluster: SimulatedCluster, story: Story): Promise<Saved[]> {
  const states = new Map<string, Saved>();
  cluster.changed = () => {
    if (runningJob(cluster.home.shared.record.jobs ?? []) !== undefined) {
      const saved = cluster.save();
      states.set(JSON.stringify(saved), saved);
    }
  };
  for (const method of ["check", "close"] as const) {
    const original = Run.prototype[method];
    test.capture(Run.prototype, method, function (this: Run) {
      cluster.changed();
      original.call(this);
    });
  }
  await runCommand(cluster, story);
  cluster.changed = () => undefined;
  return [...states.values()];
}

/** Who goes on after the command was killed. */
const successors = {
  async "the same command"(cluster, story) {
    changeJob(cluster.home, ({ runner }) => ({
      runner: { ...runner, process: runner.process.replace(/\d+$/, "1") },
    }));
    await runCommand(cluster, story);
  },
  /** It does what the supervisor and its controller do. On machines, the leader's controller reads the record. */
  async "a controller"(cluster, story) {
    const { dir, local, shared } = cluster.home;
    const job = runningJob(shared.record.jobs ?? []);
    shared.silentEpoch = job?.epoch;
    const [request] = story.isOnMachines ? [job] : readRequests(dir);
    assert.ok(request, "the command has left its request");
    await poll(() => orphanOf(dir, local, request), { ...patience, what: "the job to need a runner" });
    await continueJob(request, targetOf(cluster, story), silent);
  },
} satisfies Record<string, (cluster: SimulatedCluster, story: Story) => Promise<void>>;

/** Throws unless the cluster is as after one undisturbed run. `rows`: how many were acknowledged. */
async function judge(cluster: SimulatedCluster, story: Story, before: Saved, rows: number): Promise<void> {
  const { members = before.shards[0]?.nodes.map(({ machine }) => machine.listed.id), restarts = 0 } = story;
  const { shards = before.shards.map(({ shared }) => shared.name) } = story;
  const { home } = cluster;
  const { dir, local, shared } = home;
  const rules = rulesIn(home);
  const cohort = rules && cohortIds(rules).toSorted();
  assert.deepEqual(cohort, members, `the cohort has ${cohort}`);
  assert.deepEqual(local.file.nodes.map(({ id, adding }) => (adding ? `${id}?` : id)).sort(), members);
  assert.deepEqual(readdirSync(path.join(dir, "nodes")).sort(), members, "the nodes' directories");
  const running = cluster.shards.map((shard) => shard.shared.name);
  assert.deepEqual(
    [running, namesOf(local)],
    [shards, shards],
    `${running} run, and ${namesOf(local)} are listed`,
  );
  assert.deepEqual(
    shared.record.jobs?.map(({ state }) => state),
    ["done"],
  );
  const isLeftover = (name: string): boolean =>
    !(name in before.files) && (name.endsWith("/adding") || !/^(nodes\/|shards\/|jobs$)/.test(name));
  assert.deepEqual(Object.keys(cluster.save().files).filter(isLeftover), [], "no file of the job is left");
  for (const shard of cluster.shards) {
    await shard.waitUntilWhole();
    eachNodeHas(shard, "restarts", ({ machine }) => machine.restarts, restarts);
    assert.ok(shard.maxRestarting <= 1, "no two nodes restart at the same time");
  }
  assert.ok(home.write(), "a client can write");
  eachNodeHas(home, "rows", rowsOf, rows + 1);
  cluster.postgres.resolve();
  story.check?.(cluster, before);
}

async function forgetPreparation({ shards }: SimulatedCluster): Promise<void> {
  for (const shard of shards) {
    await shard.waitUntilWhole();
    shard.shared.record = { ...shard.shared.record, jobs: [] };
    for (const { machine } of shard.nodes) {
      machine.restarts = 0;
    }
  }
}

export async function begin(test: Test, story: Story) {
  const cluster = await SimulatedCluster.start(story.cluster);
  test.teardown(() => cluster.stop());
  await story.prepare?.(cluster);
  await forgetPreparation(cluster);
  const before = cluster.save();
  const rows = rowsOf(cluster.home.leader ?? { log: [] });
  const states = await statesOf(test, cluster, story);
  await judge(cluster, story, before, rows);

  /** Returns what has gone wrong, for each state in which the command was killed. */
  const problemsWith = async (successor: keyof typeof successors): Promise<string[]> => {
    const problems: string[] = [];
    for (const [at, state] of states.entries()) {
      try {
        await cluster.restore(state);
        await poll(() => cluster.home.write(), { ...patience, what: "a write after the kill" });
        await successors[successor](cluster, story);
        await judge(cluster, story, before, rows + 1);
      } catch (error) {
        problems.push(`state ${at + 1}: ${messageOf(error)}`);
      }
    }
    return problems;
  };
  return { count: states.length, problemsWith };
}

/**
 * Jobs that are interrupted at every step, on simulated nodes. A job runs once, and the cluster is saved at each step.
 * That is exactly what a command leaves behind when it is killed there, so each saved state is restored and continued.
 * tests/long/jobs.ts has a real case of each job.
 */
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import path from "node:path";
import { messageOf, poll } from "@quorate/common";
import { type Job, runningJob } from "@quorate/config/jobs.ts";
import { cohortIds } from "@quorate/consensus";
import { rulesetOf } from "@quorate/lab/internal/fake-cluster.ts";
import t, { type Test } from "tap";
import { orphanOf, readRequests } from "../src/jobs/requests.ts";
import { Run } from "../src/jobs/runner.ts";
import { type Call, continueJob, perform } from "../src/operations/index.ts";
import type { UpOptions } from "../src/providers/local/plan.ts";
import type { Reporter } from "../src/report.ts";
import { type Saved, SimulatedCluster } from "./lib/simulated-cluster.ts";
import { restartSetting, type SimulatedNode } from "./lib/simulated-node.ts";

type Story = {
  readonly call: Call;
  readonly cluster?: UpOptions;
  /** The members at the end, if they differ from those at the beginning. */
  readonly members?: readonly string[];
  /** How often each Postgres restarts. */
  readonly restarts?: number;
  /** Throws unless the job has done what it is for. */
  check?(cluster: SimulatedCluster, before: Saved): void;
};

t.setTimeout(0); // each wait has a limit of its own

const three = ["n1", "n2", "n3"];
const silent: Reporter = { event: () => undefined };
const patience = { timeoutMs: 120_000, intervalMs: 10 };

const rulesIn = ({ leader }: SimulatedCluster) => rulesetOf(leader?.status().ruleset ?? null);

function eachNodeHas<T>(
  { nodes }: SimulatedCluster,
  what: string,
  of: (node: SimulatedNode) => T,
  wanted: T,
): void {
  for (const node of nodes) {
    assert.equal(of(node), wanted, `${what} of ${node.id}: ${of(node)} instead of ${wanted}`);
  }
}

const stories = {
  "node add": { call: { name: "node add", input: {} }, members: [...three, "n4"] },
  "node remove, of a follower": {
    cluster: { nodes: 4 },
    call: { name: "node remove", input: { id: "n4", purge: true } },
    members: three,
  },
  "node remove, of the leader": {
    cluster: { nodes: 4 },
    call: { name: "node remove", input: { id: "n1", purge: true } },
    members: ["n2", "n3", "n4"],
  },
  "node replace": {
    call: { name: "node replace", input: { id: "n3" } },
    check({ nodes }, before) {
      const old = before.nodes.map(({ machine }) => machine.disk);
      const copied = nodes.filter(({ machine }) => !old.includes(machine.disk)).map(({ id }) => id);
      assert.deepEqual(copied, ["n3"], "only that node has new data");
    },
  },
  "policy set": {
    call: { name: "policy set", input: { policy: "any-n:n=2" } },
    check(cluster) {
      assert.deepEqual([rulesIn(cluster)?.name, cluster.shard.file.policy], ["any-n", "any-n:n=2"]);
    },
  },
  "region switch": {
    cluster: { nodes: 6, regions: ["eu", "us"], policy: "standby-region:primary=eu" },
    call: { name: "region switch", input: { region: "us" } },
    check({ leader, shard }) {
      assert.deepEqual([leader?.region, shard.file.policy], ["us", "standby-region:primary=us"]);
    },
  },
  "cluster restart": { call: { name: "cluster restart", input: {} }, restarts: 1 },
  "cluster set": {
    call: { name: "cluster set", input: { value: { [restartSetting]: "21MB" } } },
    restarts: 1,
    check(cluster) {
      eachNodeHas(cluster, "the value", ({ machine }) => machine.started.settings[restartSetting], "21MB");
      assert.equal(cluster.shared.record.previousSettings, null, "the rollout has ended");
    },
  },
  "cluster upgrade": {
    call: { name: "cluster upgrade", input: {} },
    restarts: 1,
    check: (cluster) => eachNodeHas(cluster, "new sidecars", ({ machine }) => machine.sidecarRestarts, 1),
  },
  "cluster upgrade --bin-dir": {
    call: { name: "cluster upgrade", input: { binDir: "/new/bin" } },
    restarts: 1,
    check(cluster) {
      eachNodeHas(cluster, "the programs", ({ machine }) => machine.started.binDir, "/new/bin");
      assert.equal(cluster.shard.file.binDir, "/new/bin");
    },
  },
} satisfies Record<string, Story>;

const runCommand = ({ dir }: SimulatedCluster, { call }: Story): Promise<unknown> =>
  perform(call.name, { dir }, call.input, silent);

const rowsOf = ({ log }: Pick<SimulatedNode, "log">): number =>
  log.filter(({ what }) => what === "data").length;

function changeJob({ shared }: SimulatedCluster, change: (job: Job) => Partial<Job>): void {
  shared.record = { ...shared.record, jobs: shared.record.jobs?.map((job) => ({ ...job, ...change(job) })) };
}

/**
 * Runs the job. Returns its states without repetitions: between two steps, after each change on a node, and when the
 * work is done but the job doesn't say so yet.
 */
async function statesOf(test: Test, cluster: SimulatedCluster, story: Story): Promise<Saved[]> {
  const states = new Map<string, Saved>();
  cluster.changed = () => {
    if (runningJob(cluster.shared.record.jobs ?? []) !== undefined) {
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
    changeJob(cluster, ({ runner }) => ({
      runner: { ...runner, process: runner.process.replace(/\d+$/, "1") },
    }));
    await runCommand(cluster, story);
  },
  /** It does what the supervisor and its controller do. */
  async "a controller"(cluster) {
    const { dir, shard, shared } = cluster;
    shared.silentEpoch = runningJob(shared.record.jobs ?? [])?.epoch;
    const [request] = readRequests(dir);
    assert.ok(request, "the command has left its request");
    await poll(() => orphanOf(dir, shard, request), { ...patience, what: "the job to need a runner" });
    await continueJob(request, { dir }, silent);
  },
} satisfies Record<string, (cluster: SimulatedCluster, story: Story) => Promise<void>>;

/** Throws unless the cluster is as after one undisturbed run. `rows`: how many were acknowledged. */
async function judge(cluster: SimulatedCluster, story: Story, before: Saved, rows: number): Promise<void> {
  const { members = before.nodes.map(({ machine }) => machine.listed.id), restarts = 0 } = story;
  const { dir, shard, shared } = cluster;
  const rules = rulesIn(cluster);
  const cohort = rules && cohortIds(rules).toSorted();
  assert.deepEqual(cohort, members, `the cohort has ${cohort}`);
  assert.deepEqual(shard.file.nodes.map(({ id, adding }) => (adding ? `${id}?` : id)).sort(), members);
  assert.deepEqual(readdirSync(path.join(dir, "nodes")).sort(), members, "the nodes' directories");
  assert.deepEqual(
    shared.record.jobs?.map(({ state }) => state),
    ["done"],
  );
  const isLeftover = (name: string): boolean => !(name in before.files) && !/^(nodes\/|jobs$)/.test(name);
  assert.deepEqual(Object.keys(cluster.save().files).filter(isLeftover), [], "no file of the job is left");
  await cluster.waitUntilWhole();
  eachNodeHas(cluster, "restarts", ({ machine }) => machine.restarts, restarts);
  assert.ok(cluster.maxRestarting <= 1, "no two nodes restart at the same time");
  assert.ok(cluster.write(), "a client can write");
  eachNodeHas(cluster, "rows", rowsOf, rows + 1);
  story.check?.(cluster, before);
}

async function begin(test: Test, story: Story) {
  const cluster = await SimulatedCluster.start(story.cluster);
  test.teardown(() => cluster.stop());
  const before = cluster.save();
  const rows = rowsOf(cluster.leader ?? { log: [] });
  const states = await statesOf(test, cluster, story);
  await judge(cluster, story, before, rows);

  /** Returns what has gone wrong, for each state in which the command was killed. */
  const problemsWith = async (successor: keyof typeof successors): Promise<string[]> => {
    const problems: string[] = [];
    for (const [at, state] of states.entries()) {
      try {
        await cluster.restore(state);
        await poll(() => cluster.write(), { ...patience, what: "a write after the kill" });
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

for (const [title, story] of Object.entries(stories)) {
  await t.test(`${title}, killed at every step`, async (test) => {
    const { count, problemsWith } = await begin(test, story);
    test.ok(count >= 3, `it passes through ${count} states`);
    test.same(await problemsWith("the same command"), [], "the same command finishes it");
    test.same(await problemsWith("a controller"), [], "a controller finishes it");
  });
}

const seededBugs = [
  ["cluster restart", /restarts of n\d: 2 instead of 1/],
  ["node add", /the cohort has n1,n2,n3,n4,n5/],
] as const;

for (const [title, symptom] of seededBugs) {
  await t.test(`control: "${title}" repeats a step if it forgets what it has decided`, async (test) => {
    const { problemsWith } = await begin(test, stories[title]);
    test.capture(Run.prototype, "recall", () => undefined);
    test.match((await problemsWith("a controller")).join("\n"), symptom);
  });
}

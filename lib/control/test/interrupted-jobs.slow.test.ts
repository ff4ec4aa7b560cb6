// needs: postgres
/**
 * Jobs that are interrupted at every step, on simulated nodes. Each job also has a real case: in tests/long/jobs.slow.test.ts,
 * tests/shards/{add,machines}.ts or tests/added-extensions/{restores,removal}.ts.
 */
import assert from "node:assert/strict";
import path from "node:path";
import { bundlesIn } from "@quorate/config/bundles/list.ts";
import t from "tap";
import { Run } from "../src/jobs/runner.ts";
import { writeClusterFile } from "../src/providers/local/files.ts";
import { begin, eachNodeHas, rulesIn, runCommand, type Story } from "./lib/interruptions.ts";
import { contentsOn, manifestOf, preloadedName } from "./lib/simulated-bundles.ts";
import { dumpSections, emptyDatabase } from "./lib/simulated-catalog.ts";
import type { SimulatedCluster } from "./lib/simulated-cluster.ts";
import { earlierBinDir, restartSetting } from "./lib/simulated-node.ts";

t.setTimeout(0); // each wait has a limit of its own

const three = ["n1", "n2", "n3"];

const ofNodes = {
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
    check({ home: { nodes } }, before) {
      const old = before.shards.flatMap((shard) => shard.nodes.map(({ machine }) => machine.disk));
      const copied = nodes.filter(({ machine }) => !old.includes(machine.disk)).map(({ id }) => id);
      assert.deepEqual(copied, ["n3"], "only that node has new data");
    },
  },
  "policy set": {
    call: { name: "policy set", input: { policy: "any-n:n=2" } },
    check({ home }) {
      assert.deepEqual([rulesIn(home)?.name, home.local.file.policy], ["any-n", "any-n:n=2"]);
    },
  },
  "region switch": {
    cluster: { nodes: 6, regions: ["eu", "us"], policy: "standby-region:primary=eu" },
    call: { name: "region switch", input: { region: "us" } },
    check({ home: { leader, local } }) {
      assert.deepEqual([leader?.region, local.file.policy], ["us", "standby-region:primary=us"]);
    },
  },
  "cluster restart": { call: { name: "cluster restart", input: {} }, restarts: 1 },
  "cluster set": {
    call: { name: "cluster set", input: { value: { [restartSetting]: "21MB" } } },
    restarts: 1,
    check({ home }) {
      eachNodeHas(home, "the value", ({ machine }) => machine.started.settings[restartSetting], "21MB");
      assert.equal(home.shared.record.previousSettings, null, "the rollout has ended");
    },
  },
  "cluster upgrade": {
    call: { name: "cluster upgrade", input: {} },
    restarts: 1,
    check: ({ home }) => eachNodeHas(home, "new sidecars", ({ machine }) => machine.sidecarRestarts, 1),
  },
  "cluster upgrade --bin-dir": {
    call: { name: "cluster upgrade", input: { binDir: "/new/bin" } },
    restarts: 1,
    check({ home }) {
      eachNodeHas(home, "the programs", ({ machine }) => machine.started.binDir, "/new/bin");
      assert.equal(home.local.file.binDir, "/new/bin");
    },
  },
} satisfies Record<string, Story>;

const sources = t.testdir(
  Object.fromEntries(
    ["plain", preloadedName].flatMap((name) =>
      ["1", "2"].map((version) => [name + version, JSON.stringify(manifestOf(name, version))]),
    ),
  ),
);
const sourceOf = (name: string, version: string) => ({ source: path.join(sources, name + version) });

async function addExtension(cluster: SimulatedCluster, name: string): Promise<void> {
  await runCommand(cluster, { call: { name: "extension add", input: sourceOf(name, "1") } });
}

/** `wanted`: the name and the version of each bundle. */
function hasBundles({ shards }: Pick<SimulatedCluster, "shards">, wanted: string): void {
  for (const shard of shards) {
    const { settings, previousSettings } = shard.shared.record;
    assert.equal(previousSettings, null, "the rollout has ended");
    const listedOn = (node: (typeof shard.nodes)[number]): string =>
      bundlesIn(settings)
        .map(({ name, sha256 }) => `${name} ${contentsOn(node, sha256).version}`)
        .join();
    eachNodeHas(shard, "the extensions", listedOn, wanted);
  }
}

const twoShards = { shards: 2, nodes: 1 };

const ofExtensions = {
  "extension add, with restarts": {
    call: { name: "extension add", input: sourceOf(preloadedName, "1") },
    restarts: 1,
    check: (cluster) => hasBundles(cluster, `${preloadedName} 1`),
  },
  "extension add, on shards": {
    cluster: twoShards,
    call: { name: "extension add", input: sourceOf("plain", "1") },
    check: (cluster) => hasBundles(cluster, "plain 1"),
  },
  "extension update": {
    cluster: twoShards,
    async prepare(cluster) {
      await addExtension(cluster, "plain");
      for (const { databases } of cluster.shards.map(({ shared }) => shared.catalog)) {
        databases["app"] = { ...emptyDatabase(), extensions: { plain: "1" } };
      }
    },
    call: { name: "extension update", input: sourceOf("plain", "2") },
    check(cluster) {
      hasBundles(cluster, "plain 2");
      const versions = cluster.shards.map(
        ({ shared }) => shared.catalog.databases["app"]?.extensions["plain"],
      );
      assert.deepEqual(versions, ["2", "2"], `the databases have the versions ${versions}`);
    },
  },
  "extension remove": {
    cluster: twoShards,
    prepare: (cluster) => addExtension(cluster, "plain"),
    call: { name: "extension remove", input: { name: "plain" } },
    check(cluster) {
      hasBundles(cluster, "");
      for (const shard of cluster.shards) {
        eachNodeHas(shard, "files", ({ machine }) => Object.keys(machine.bundles).length, 0);
      }
    },
  },
} satisfies Record<string, Story>;

/** A job takes the sharded databases one after the other, so it can die between two of them. */
const sharded = ["app", "second"];
const [two, all] = [
  ["s1", "s2"],
  ["s1", "s2", "s3"],
];

/** A sharded database as each of these members must have it. */
function databaseOn({ shards }: SimulatedCluster, members: readonly string[], shard: string) {
  const entries = shards.map(({ shared }) => [shared.name, shared.catalog.identifier] as const);
  const map = Object.fromEntries(entries.filter(([name]) => members.includes(name)));
  return { ...emptyDatabase(), definitions: [...dumpSections], references: 1, shard, map };
}

function shardDatabases(cluster: SimulatedCluster, members: readonly string[]): void {
  for (const { name, catalog } of cluster.shards.slice(0, members.length).map(({ shared }) => shared)) {
    for (const database of sharded) {
      catalog.databases[database] = databaseOn(cluster, members, name);
    }
  }
}

function hasMembers(cluster: SimulatedCluster, members: readonly string[]): void {
  for (const { name, catalog } of cluster.shards.slice(0, members.length).map(({ shared }) => shared)) {
    for (const database of sharded) {
      assert.deepEqual(catalog.databases[database], databaseOn(cluster, members, name));
    }
  }
}

/** `names`: the members that home's record lists. */
function putOnMachines({ home }: SimulatedCluster, names?: string[]): void {
  writeClusterFile(home.dir, { ...home.local.file, joined: true });
  home.shared.record = { ...home.shared.record, shards: names && { names, adding: [] } };
}

/** Home has something for each step of a new shard: an extension, sharded databases, and a preferred zone. */
async function furnish(cluster: SimulatedCluster): Promise<void> {
  await addExtension(cluster, "plain");
  shardDatabases(cluster, two);
  const { shared, leader } = cluster.home;
  shared.record = { ...shared.record, leadership: { version: 1, zone: leader?.zone } };
}

function hasNewMember(cluster: SimulatedCluster): void {
  hasMembers(cluster, all);
  hasBundles(cluster, "plain 1");
  const zones = cluster.shards.map(({ shared }) => shared.record.leadership?.zone);
  assert.equal(zones[2], zones[0], `s3 prefers the zone ${zones[2]} instead of home's`);
}

const recordedMembers = ({ home }: SimulatedCluster) => home.shared.record.shards;

const upgradeOfShards = (nodes: number): Story => ({
  cluster: { shards: 2, nodes },
  prepare({ shards }) {
    for (const { machine } of shards.flatMap((shard) => shard.nodes)) {
      machine.binDir = earlierBinDir;
      machine.started = { ...machine.started, binDir: earlierBinDir };
    }
  },
  call: { name: "cluster upgrade", input: {} },
  restarts: 1,
  check({ shards }) {
    for (const shard of shards) {
      eachNodeHas(shard, "new sidecars", ({ machine }) => machine.sidecarRestarts, 1);
      eachNodeHas(shard, "the programs", ({ machine }) => machine.started.binDir, "/new/bin");
    }
  },
});

const ofShards = {
  "cluster upgrade, of shards": upgradeOfShards(3),
  "cluster upgrade, of shards without followers": upgradeOfShards(1),
  "shard add": {
    cluster: twoShards,
    prepare: furnish,
    call: { name: "shard add", input: {} },
    shards: all,
    check: hasNewMember,
  },
  "shard join, of a further shard": {
    cluster: { shards: 3, nodes: 1 },
    isOnMachines: true,
    async prepare(cluster) {
      putOnMachines(cluster, two);
      await furnish(cluster);
    },
    call: { name: "shard join", input: { names: [] } },
    check(cluster) {
      hasNewMember(cluster);
      assert.deepEqual(recordedMembers(cluster), { names: all, adding: [] });
    },
  },
  "shard join, of the first shards": {
    cluster: twoShards,
    isOnMachines: true,
    prepare(cluster) {
      putOnMachines(cluster);
      for (const { databases } of cluster.shards.map(({ shared }) => shared.catalog)) {
        databases["app"] = { ...emptyDatabase(), isWaiting: true };
      }
    },
    call: { name: "shard join", input: { names: [] } },
    check(cluster) {
      assert.deepEqual(recordedMembers(cluster), { names: two, adding: [] });
      for (const { name, catalog } of cluster.shards.map(({ shared }) => shared)) {
        const { shard, map } = databaseOn(cluster, two, name);
        assert.deepEqual(catalog.databases["app"], { ...emptyDatabase(), shard, map, isWaiting: false });
      }
    },
  },
  "shard remove": {
    cluster: { shards: 3, nodes: 1 },
    prepare: (cluster) => shardDatabases(cluster, all),
    call: { name: "shard remove", input: { name: "s3" } },
    shards: two,
    check: (cluster) => hasMembers(cluster, two),
  },
  "shard remove, on machines": {
    cluster: { shards: 3, nodes: 1 },
    isOnMachines: true,
    prepare(cluster) {
      putOnMachines(cluster, all);
      shardDatabases(cluster, all);
    },
    call: { name: "shard remove", input: { name: "s3" } },
    check(cluster) {
      hasMembers(cluster, two);
      assert.deepEqual(recordedMembers(cluster), { names: two, adding: [] });
    },
  },
} satisfies Record<string, Story>;

const stories = { ...ofNodes, ...ofExtensions, ...ofShards };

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
  ["shard add", /s1,s2,s3,s4 run/],
] as const;

for (const [title, symptom] of seededBugs) {
  await t.test(`control: "${title}" repeats a step if it forgets what it has decided`, async (test) => {
    const { problemsWith } = await begin(test, stories[title]);
    test.capture(Run.prototype, "recall", () => undefined);
    test.match((await problemsWith("a controller")).join("\n"), symptom);
  });
}

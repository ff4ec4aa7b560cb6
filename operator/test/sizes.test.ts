import { rulesetFor } from "@quorate/config/policy-text.ts";
import { nodeId } from "@quorate/consensus";
import { pictureOf } from "@quorate/control/status/cluster-status.ts";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import type { NodeFacts } from "../src/decide/facts.ts";
import { spareNodes } from "../src/decide/pods.ts";
import { statusOf } from "../src/decide/report.ts";
import { fullDisk, fullWords } from "../src/decide/sights.ts";
import { bytesOf, quantityOf, volumeBytes } from "../src/decide/volumes.ts";
import { nodeBudget } from "../src/objects/nodes.ts";
import type { Shard } from "../src/roster.ts";
import { conditions, restartJob, World } from "./world.ts";

const world = new World();
world.happen('{"storage": {"size": "10Gi", "maxSize": "20Gi"}}');
const shard = world.roster.shards[0] as Shard;

const rules = (policy: string, zones: string) =>
  rulesetFor(
    policy,
    [...zones].map((zone, at) => ({ id: nodeId(`n${at + 1}`), zone, region: "r" })),
    1,
  );

t.test("the disruption budget follows the durability rule", async (t) => {
  const majority = ["a", "ab", "abc", "abca", "abcab", "abcabcabc"].map((zones) =>
    spareNodes(rules("majority", zones)),
  );
  t.same(majority, [0, 0, 1, 1, 2, 4]);
  t.equal(spareNodes(rules("two-zones", "abc")), 1);
  t.equal(spareNodes(rules("two-zones", "aba")), 0, "every commit needs the node in b");
  t.equal(spareNodes(rules("majority", "abc".repeat(6))), 2, "the search has a bound");
  const owner = { name: "shop", namespace: "default", uid: "", image: "" };
  const least = (coming: string[]) =>
    nodeBudget(owner, shard, rules("majority", "abc"), coming).spec?.minAvailable;
  t.same([least([]), least(["n1", "n4"])], [2, 3], "a node that is about to count is included");
});

t.test("volumes grow by half, once, and up to their bound", async (t) => {
  const disk = (total: string, free: string) => ({ totalBytes: bytesOf(total), freeBytes: bytesOf(free) });
  const size = (claim: string, seen: NodeFacts["disk"]): string => {
    const n2: NodeFacts = { state: "working", claim: { bytes: bytesOf(claim) }, disk: seen };
    return quantityOf(volumeBytes({ ...world.facts(), nodes: new Map([["n2", n2]]) }, shard));
  };
  t.equal(size("10Gi", disk("9.8Gi", "2Gi")), "10Gi");
  t.equal(size("10Gi", disk("9.8Gi", "1.9Gi")), "15Gi");
  t.equal(size("15Gi", disk("9.8Gi", "0")), "15Gi", "the file system hasn't followed yet");
  t.equal(size("15Gi", disk("14.7Gi", "1Gi")), "20Gi");
  t.equal(size("30Gi", undefined), "30Gi", "none shrinks");
  const crashing = { ...conditions.unplaced.pod, problem: fullWords(bytesOf("10000Mi")) };
  t.equal(size("10Gi", fullDisk(crashing)), "15Gi", "also if the node can't start");
  t.same(["1G", "1500k", "123"].map(bytesOf), [1e9, 1.5e6, 123]);
});

t.test("a cluster whose claims are deleted isn't healthy", async (t) => {
  const health = (n2: NodeFacts) => {
    const facts = { ...world.facts(), nodes: new Map([["n2", n2]]) };
    const gateways = { status: { readyReplicas: 1 } };
    const seen = { facts, pictures: [], writing: ["shop"], gateways, gatewayProblem: undefined };
    return statusOf({ seen, problems: [], work: [] }, 1, undefined, "").conditions.find(
      ({ type }) => type === "Healthy",
    );
  };
  t.match(health(conditions.well), { status: "True" });
  t.match(health(conditions.deleted), { status: "False", message: /claims of n2 are deleted.*Stop no pod/ });
});

t.test("nor is one whose job has failed while nobody watched", async (t) => {
  const failed = new World();
  failed.play();
  const warnings = (isAbandoned: boolean) => {
    failed.jobs = [{ ...restartJob, state: "failed", error: "n2 doesn't start", isAbandoned }];
    const seen = {
      facts: failed.facts(),
      pictures: [],
      writing: [],
      gateways: undefined,
      gatewayProblem: undefined,
    };
    return statusOf({ seen, problems: [], work: [] }, 1, undefined, "").warnings;
  };
  t.match(warnings(true), [/^JOB FAILED.*n2 doesn't start.*"kubectl quorate job cancel"/]);
  t.same(warnings(false), []);
});

t.test("the status says that the first backup is missing", async (t) => {
  const backed = new World();
  backed.happen('{"backup": {"url": "s3://b"}}');
  const gateways = {
    spec: { replicas: 1, selector: {}, template: {} },
    status: { replicas: 1, updatedReplicas: 1, readyReplicas: 1 },
  };
  const pictures = [pictureOf("shop", [{ id: "n1", zone: "a", host: "n1", port: 1, status: undefined }])];
  const seen = { facts: backed.facts(), pictures, writing: ["shop"], gateways, gatewayProblem: undefined };
  t.equal(
    statusOf({ seen, problems: [], work: [] }, 1, undefined, "").message,
    "All is well, but no backup is known yet",
  );
});

t.test("a leader with a full disk takes no writes", async (t) => {
  const writes = (diskFull: string | null) => {
    const status = leaderStatus("n1", { diskFull });
    const pictures = [pictureOf("shop", [{ id: "n1", zone: "a", host: "n1", port: 1, status }])];
    const gateways = { status: { readyReplicas: 1 } };
    const seen = { facts: world.facts(), pictures, writing: ["shop"], gateways, gatewayProblem: undefined };
    return statusOf({ seen, problems: [], work: [] }, 1, undefined, "").writes;
  };
  t.equal(writes(null), "yes");
  t.equal(writes("/var/lib/quorate"), "no");
});

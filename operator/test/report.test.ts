import type { V1PersistentVolumeClaimStatus } from "@kubernetes/client-node";
import { messageOf } from "@quorate/common";
import { formatRuleset } from "@quorate/consensus";
import { type ClusterPicture, pictureOf } from "@quorate/control/status/cluster-status.ts";
import { followerStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { type Facts, isWait } from "../src/decide/facts.ts";
import { statusOf } from "../src/decide/report.ts";
import { claimFacts } from "../src/decide/sights.ts";
import { nextSteps } from "../src/decide/steps.ts";
import { annotations } from "../src/names.ts";
import { failInOneLine } from "../src/shell/database.ts";
import { conditions, World } from "./world.ts";

const world = new World();
world.happen('{"backup": {"url": "s3://b"}}');
const well = world.facts();
const gateways = {
  spec: { replicas: 1, selector: {}, template: {} },
  status: { replicas: 1, updatedReplicas: 1, readyReplicas: 1 },
};

function reported(facts: Facts, pictures: ClusterPicture[] = [], writing = ["shop"]) {
  const seen = { facts, pictures, writing, gateways, gatewayProblem: undefined };
  const work = [...nextSteps(facts)].map(({ text }) => text);
  return statusOf({ seen, problems: [], work }, 1, undefined, "");
}

t.test("a leader that describes the cluster late makes no node unwell, and nothing is done", async (t) => {
  const facts = { ...well, leaders: new Map(), lateLeaders: well.leaders };
  t.match(reported(facts), {
    writes: "yes",
    nodes: /^3\/3$/,
    message: /^Waiting for n1, which leads, to answer the operator$/,
    conditions: [
      { status: "True" },
      { type: "Ready", status: "Unknown" },
      { type: "Healthy", status: "Unknown" },
    ],
  });
  t.ok([...nextSteps(facts)].every(isWait));
});

t.test(
  "nor is a silent leader taken for none, while its pod is ready and its followers hear it",
  async (t) => {
    const rules = well.leaders.get("shop")?.ruleset;
    const ruleset = rules === undefined ? null : { version: 1, text: formatRuleset(rules) };
    const sightings = ["n1", "n2", "n3"].map((id) => ({
      ...{ id, zone: "a", host: id, port: 1 },
      status: id === "n1" ? undefined : followerStatus(id, "n1", { ruleset }),
    }));
    const withLeader = (n1: (typeof conditions)["unheard" | "away"]) =>
      reported(
        { ...well, leaders: new Map(), nodes: new Map([...well.nodes, ["n1", n1]]) },
        [pictureOf("shop", sightings)],
        [],
      );
    t.match(withLeader(conditions.unheard), {
      writes: "unknown",
      nodes: "?/3",
      conditions: [{ status: "Unknown" }, { type: "Ready", status: "Unknown" }],
    });
    t.equal(withLeader(conditions.away).writes, "no");
  },
);

t.test("a volume that doesn't grow is named, with its driver's reason", async (t) => {
  const warnings = (status: V1PersistentVolumeClaimStatus, afterMs: number): readonly string[] => {
    const claim = claimFacts(
      {
        metadata: { annotations: { [annotations.grownAt]: new Date(0).toISOString() } },
        spec: { resources: { requests: { storage: "15Gi" } } },
        status: { phase: "Bound", capacity: { storage: "10Gi" }, ...status },
      },
      afterMs,
    );
    return reported({ ...well, nodes: new Map([...well.nodes, ["n2", { ...conditions.well, claim }]]) })
      .warnings;
  };
  const refusal = { type: "ControllerResizeError", status: "True", message: "quota exceeded" };
  t.match(warnings({ conditions: [refusal] }, 1), [
    /n2 doesn't grow from 10Gi to 15Gi: .*quota exceeded.*pvc shop-n2/,
  ]);
  t.match(warnings({ allocatedResourceStatuses: { storage: "ControllerResizeInfeasible" } }, 1), [
    /Infeasible/,
  ]);
  t.match(warnings({}, 600_000), [/hasn't finished/]);
  t.match(warnings({ conditions: [{ type: "FileSystemResizePending", status: "True" }] }, 600_000), [
    /restart of its pod/,
  ]);
  const resizing = { type: "Resizing", status: "True", lastTransitionTime: new Date(590_000) };
  t.same(warnings({ conditions: [resizing] }, 600_000), [], "a user has just enlarged it");
  t.same([warnings({}, 1), warnings({ capacity: { storage: "15Gi" } }, 600_000)], [[], []]);
});

t.test("a new shard without a backup doesn't hide home's", async (t) => {
  const empty = (name: string) =>
    pictureOf(name, [{ id: "x", zone: "a", host: "x", port: 1, status: undefined }]);
  const backup = {
    last: { stoppedAt: "2026-01-01T00:00:00Z" },
    alarms: [],
  } as unknown as ClusterPicture["backup"];
  t.match(reported(well, [{ ...empty("shop"), backup }, empty("s2")]), {
    lastBackup: "2026-01-01T00:00:00Z",
    message: /no backup of s2 is known yet/,
  });
});

t.test("a step that has failed is told once, and briefly in the column STATUS", async (t) => {
  const said = `no node answers. Check /tmp/quorate-operator-x/operator.pem:${"\n  10.0.0.1:5433: no answer within 5 s".repeat(40)}`;
  const problem = await Promise.reject(new Error(said)).catch(failInOneLine).catch(messageOf);
  t.notMatch(problem, /operator\.pem/);
  t.equal(problem.split("no node answers").length, 2);
  const { message, warnings } = statusOf({ problems: [problem], work: [] }, 1, undefined, "");
  t.match(message, /^no node answers.{100,200} … \("kubectl describe qcluster" has the rest\)$/);
  t.same(warnings, [problem]);
});

t.test("a cluster without backups needs a choice, but one that runs without it goes on", async (t) => {
  const refusal = /^backup: .*noBackup: true/;
  t.match(new World().change({ noBackup: false }), refusal, "a new one");
  const running = new World();
  running.happen('{"noBackup": false, "backup": {"url": "s3://b"}}');
  t.match(running.change({ backup: undefined }), refusal, "one that drops its backups");
  t.equal(running.change({ backup: undefined, noBackup: true }), undefined);
  t.same(reported(running.facts()).warnings, []);
  t.equal(running.change({ noBackup: undefined, nodes: 5 }), undefined);
  t.match(reported(running.facts()).warnings, [/^There are no backups/]);
});

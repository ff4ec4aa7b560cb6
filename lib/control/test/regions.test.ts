/** What `up`, `status` and `region promote` make of regions. */

import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset, lsn, nodeId, term } from "@quorate/consensus";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { sightingOf } from "../src/deployment/observe.ts";
import { cohortNodes } from "../src/nodes/bring-up.ts";
import { effectLines } from "../src/nodes/era-effects.ts";
import type { Plan } from "../src/nodes/recover.ts";
import { checkPlans, promotionLines } from "../src/nodes/region.ts";
import { contradiction, planCluster } from "../src/providers/local/plan.ts";
import { formatPicture, pictureOf } from "../src/status/cluster-status.ts";

const file = planCluster({ cluster: "main", binDir: "/", regions: ["eu", "us"] });
const ruleset = {
  version: 3,
  text: formatRuleset(rulesetFor("standby-region:primary=eu", cohortNodes(file), 3)),
};

t.test("each region gets its nodes, zones and orchestrator", async (test) => {
  test.same(
    file.nodes.map(({ zone }) => zone),
    ["eu-a", "eu-b", "eu-c", "us-a", "us-b", "us-c"],
  );
  test.same(
    file.orchestrators.map(({ zone }) => zone),
    ["eu-a", "us-a"],
  );
  test.equal(contradiction(file, { regions: ["eu", "us"], zones: ["a", "b", "c"] }), undefined);
  test.match(contradiction(file, { regions: ["eu"] }), "its regions are eu,us");
});

/** `flushed`: of the leader's followers. Without it, region eu is gone. */
function shown(flushed?: Record<string, number>): string {
  const followers = Object.entries(flushed ?? {}).map(([id, at]) => ({
    ...{
      node: nodeId(id),
      member: true,
      timeline: term(2),
      replyAgeMs: 5,
      life: null,
      ignored: null,
      pid: 1,
    },
    ...{ writtenLsn: null, flushedLsn: lsn(at), appliedLsn: null },
  }));
  const receiver = { state: "streaming", timeline: term(2), lastMessageAgeMs: 5 } as const;
  const roleOf = (id: string): Partial<NodeStatus> =>
    id === "n1"
      ? { state: "leader", commitLsn: lsn(9_000), followers }
      : { state: "follower", leader: nodeId("n1"), receiver: flushed?.[id] === undefined ? null : receiver };
  const sightings = file.nodes.map((node) => {
    const isGone = flushed === undefined && node.region === "eu";
    return sightingOf(
      node,
      isGone ? undefined : statusOf(node.id, { ruleset, region: node.region, ...roleOf(node.id) }),
    );
  });
  return formatPicture(pictureOf("main", sightings));
}

t.test("status shows what a majority of the standby lacks", async (test) => {
  const whole = shown({ n2: 9_000, n4: 9_000, n5: 8_900, n6: 10 });
  test.match(whole, /standby region us \(asynchronous\): 100 B\w* behind, 3 of 3/);
  test.notMatch(whole, /NO STANDBY|promote/);
  test.match(shown({ n2: 9_000, n4: 9_000 }), /^NO STANDBY: no majority of region us/);
  test.match(shown(), /NO WRITE IS POSSIBLE[\s\S]*"quorate region promote us"/);
});

t.test("shards are promoted only if none loses a commit", async (test) => {
  const loss = {
    endLsn: "0/10",
    hasLed: false,
    lastCommitAt: null,
    archive: "none",
    archivedAt: null,
  } as const;
  const nodes = { survivors: ["n4"], empty: [], lost: ["n1"], policy: "" };
  const [safe, lossy] = [true, false].map(
    (isNone): Plan => ({ ...nodes, stage: "possible", loss: { ...loss, isNone } }),
  );
  const needless: Plan = { ...nodes, stage: "needless", reason: "n1 leads" };
  const check =
    (...plans: (Plan | undefined)[]) =>
    () =>
      checkPlans(
        plans.map((plan, at) => [`s${at + 1}`, plan as Plan]),
        "us",
      );
  test.doesNotThrow(check(lossy));
  test.doesNotThrow(check(safe, needless));
  test.throws(check(safe, lossy), /s2 may lose commits/);
  test.throws(check(needless, needless), /region switch us/);
  test.match(
    promotionLines(lossy as Plan, "us").join("\n"),
    /only unreachable[\s\S]*MAY BE LOST: every commit after 0\/10/,
  );
});

t.test("the preview names a pause that ends, and an observer that has more", async (test) => {
  const loss = { isNone: false, endLsn: "0/10", hasLed: false, lastCommitAt: null, archivedAt: null };
  const nodes = { survivors: ["n4"], empty: [], lost: ["n1"], policy: "" };
  const plan: Plan = { ...nodes, stage: "possible", loss: { ...loss, archive: "none" } };
  const said = (observer: Partial<NodeStatus>): string =>
    effectLines(plan, [
      statusOf("n4", { term: term(3), flushedLsn: lsn(16) }),
      statusOf("n7", { term: term(3), flushedLsn: lsn(16), ...observer }),
    ]).join("\n");
  test.equal(said({}), "n7 puts its data aside, and is copied again.");
  test.match(said({ flushedLsn: lsn(32) }), /^n7 HAS MORE: its log ends at 0\/20[\s\S]*data\.before-N on n7/);
  test.notMatch(said({ term: term(2), flushedLsn: lsn(32) }), /HAS MORE/, "the tail of a dead term");
  test.match(said({ leadership: { version: 1, pause: { id: "p", leftMs: 9 } } }), /pause .* ends/);
  test.notMatch(said({ leadership: { version: 1, pause: { id: "p", leftMs: 0 } } }), /pause/);
});

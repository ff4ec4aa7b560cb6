/** Who leads next when an operator asks for a change. */

import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset } from "@quorate/consensus";
import { nodeId } from "@quorate/consensus/types.ts";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import { look, noMemory, type WatchedFacts } from "@quorate/proto/coordination/observe.ts";
import t from "tap";
import { chooseSuccessor } from "../src/leader/successor.ts";

const members = ["n1", "n2", "n3"].map((id, i) => ({
  id: nodeId(id),
  zone: "a",
  region: "local",
  properties: addressProperties("10.0.0.1", 5501 + i, 5511 + i),
}));
const text = { version: 2, text: formatRuleset(rulesetFor("majority", members, 2)) };

function heard(status: NodeStatus): WatchedFacts {
  return { reachable: true, sinceMs: 0, heardAtMs: 100, status, lastEnd: undefined };
}

const lookAt = (watched: WatchedFacts[]) =>
  look(noMemory, { nowMs: 100, watched, zone: "b", busy: new Set() });

t.test("an operator's change without a name means the most advanced follower", async (test) => {
  const { observation } = lookAt([
    heard(leaderStatus("n1", { ruleset: text })),
    heard(followerStatus("n2", "n1")),
    heard(followerStatus("n3", "n1")),
  ]);
  const flushed = new Map([
    [nodeId("n2"), 10n],
    [nodeId("n3"), 20n],
  ]);
  const leader = nodeId("n1");
  test.equal(chooseSuccessor({ observation, leader, flushed }), "n3");
  test.equal(chooseSuccessor({ observation, leader, flushed, to: "n2" }), "n2");
  test.throws(() => chooseSuccessor({ observation, leader, flushed, to: "n1" }), /leads already/);
  const alone = lookAt([heard(leaderStatus("n1", { ruleset: text }))]).observation;
  test.throws(() => chooseSuccessor({ observation: alone, leader, flushed }), {
    code: "leader_change_failed",
  });
  test.throws(() => chooseSuccessor({ observation: alone, leader, flushed, to: "n2" }), /can't be reached/);
  const { observation: without } = lookAt([
    heard(leaderStatus("n1", { ruleset: text })),
    heard(followerStatus("n2", "n1", { postgres: "stopped" })),
    { ...heard(followerStatus("n3", "n1")), reachable: false },
  ]);
  test.throws(
    () => chooseSuccessor({ observation: without, leader, flushed }),
    /the PostgreSQL of n2 is stopped, n3 can't be reached/,
  );
});

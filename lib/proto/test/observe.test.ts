import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset, type Observed, rankOf, term } from "@quorate/consensus";
import { nodeId } from "@quorate/consensus/types.ts";
import { followerStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { addressesOf, addressProperties } from "../src/coordination/addresses.ts";
import { linkOf, look, noMemory, type WatchedFacts } from "../src/coordination/observe.ts";
import type { NodeStatus, WatchEnd } from "../src/index.ts";

const members = ["n1", "n2", "n3"].map((id, i) => ({
  id: nodeId(id),
  zone: ["a", "b", "c"][i] ?? "a",
  region: "local",
  properties: addressProperties("10.0.0.1", 5501 + i, 5511 + i),
}));
const ruleset = rulesetFor("majority", members, 2);
const text = { version: 2, text: formatRuleset(ruleset) };

function heard(status: NodeStatus, atMs = 100): WatchedFacts {
  return { reachable: true, sinceMs: 0, heardAtMs: atMs, status, lastEnd: undefined };
}

function lost(status: NodeStatus, reason: WatchEnd["reason"]): WatchedFacts {
  return { reachable: false, sinceMs: 50, heardAtMs: 40, status, lastEnd: { reason, message: "" } };
}

const lookAt = (watched: WatchedFacts[], nowMs = 100, memory = noMemory) =>
  look(memory, { nowMs, watched, zone: "b", busy: new Set() });

t.test("a stream's end becomes a link", async (test) => {
  const status = statusOf("n1");
  test.equal(linkOf(heard(status)), "connected");
  test.equal(linkOf(lost(status, "reset")), "reset");
  test.equal(linkOf(lost(status, "refused")), "reset");
  test.equal(linkOf(lost(status, "closed")), "reset");
  test.equal(linkOf(lost(status, "timeout")), "silent");
  test.equal(linkOf({ ...lost(status, "timeout"), lastEnd: undefined }), "unknown");
});

t.test("the highest version that anybody has applied is in force", async (test) => {
  const old = rulesetFor("majority", members.slice(0, 1), 1);
  const { observation } = lookAt([
    heard(leaderStatus("n1", { ruleset: text })),
    heard(followerStatus("n2", "n1", { ruleset: { version: 1, text: formatRuleset(old) } })),
  ]);
  test.same(
    observation.rulesets.map(({ version }) => version),
    [2],
  );
  test.same(
    addressesOf(observation.rulesets).map(({ grpc }) => grpc),
    ["10.0.0.1:5511", "10.0.0.1:5512", "10.0.0.1:5513"],
  );
});

t.test("a ruleset that can't be read is reported, not taken for none in silence", async (test) => {
  const { observation, unreadable } = lookAt([
    heard(leaderStatus("n1", { ruleset: { version: 9, text: "?" } })),
  ]);
  test.same(observation.rulesets, []);
  test.same(unreadable, ["?"]);
});

t.test("when a promise rose is remembered from look to look", async (test) => {
  const first = lookAt([heard(statusOf("n1", { promisedTerm: term(3) }))], 100);
  const same = lookAt([heard(statusOf("n1", { promisedTerm: term(3) }))], 200, first.memory);
  const risen = lookAt([heard(statusOf("n1", { promisedTerm: term(4) }))], 300, same.memory);
  const roseAt = ({ observation }: typeof first): number | undefined =>
    observation.nodes.get(nodeId("n1"))?.promiseRoseAtMs;
  test.same([first, same, risen].map(roseAt), [100, 100, 300]);
});

t.test("the fresher of two connections to one node counts", async (test) => {
  const { observation } = lookAt([
    lost(statusOf("n1", { state: "fenced" }), "reset"),
    heard(leaderStatus("n1", { ruleset: text })),
  ]);
  test.equal(observation.nodes.get(nodeId("n1"))?.link, "connected");
});

t.test("the orchestrator in the leader's zone acts last", async (test) => {
  const nodes: Observed[] = [
    ...lookAt([heard(leaderStatus("n1", { ruleset: text }))]).observation.nodes.values(),
  ];
  test.same(
    ["a", "b", "c", "elsewhere"].map((zone) => rankOf(zone, [ruleset], nodes)),
    [2, 0, 1, 3],
  );
});

t.test(
  "a replaced machine that is switched on again is not heard beside the one that counts",
  async (test) => {
    const named = members.map((each) => ({ ...each, incarnation: `${each.id}-new` }));
    const rules = { version: 3, text: formatRuleset(rulesetFor("majority", named, 3)) };
    const watched = [
      heard(leaderStatus("n1", { ruleset: rules, incarnation: "n1-new" })),
      heard(followerStatus("n2", "n1", { ruleset: rules, incarnation: "n2-new" })),
      heard(followerStatus("n3", "n1", { ruleset: rules, incarnation: "n3-new" }), 90),
      heard(followerStatus("n3", "n1", { ruleset: text, incarnation: "n3-old" }), 100),
    ];
    const life = (those: WatchedFacts[]) =>
      lookAt(those).observation.nodes.get(nodeId("n3"))?.view?.incarnation;
    test.equal(life(watched), "n3-new");
    test.equal(life(watched.toReversed()), "n3-new");
    const away = watched.map((each, i) => (i === 2 ? { ...each, reachable: false } : each));
    test.equal(life(away), "n3-old", "a node may have moved, and be another life there");
  },
);

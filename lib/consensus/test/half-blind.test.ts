// needs: time
/** Whatever part of a cluster an orchestrator sees, and whatever it remembers of the rest. */
import { Random } from "@quorate/lab/random.ts";
import t from "tap";
import { type NodeView, nodeId, term } from "../src/index.ts";
import {
  broken,
  type Case,
  changedAfterMs,
  crashed,
  leads,
  majority,
  now,
  observation,
} from "./observations.ts";

const worlds = 400;
const older = { term: term(6), promisedTerm: term(6) };
const fenced = { state: "fenced", leader: null, receiver: null } as const;
const check = {
  name: "new_sessions",
  state: "failed",
  stops: ["serve"],
  reason: "",
  mend: "",
  cure: "restart",
} as const;

/** What n1 may have said last. It leads term 7 now, and all its troubles are over. */
const oldReports: readonly Partial<NodeView>[] = [
  leads,
  { ...leads, followers: [] },
  { ...leads, diskStuckMs: 9_000 },
  { ...leads, diskFull: true },
  { ...leads, checks: [check] },
  { ...leads, state: "candidate" },
  { ...leads, state: "elected" },
  { ...crashed, postgres: "starting" },
  { ...crashed, ...older },
  { ...leads, ...older },
  { ...older, leader: nodeId("n2") },
  { ...older, ...fenced, promisedTerm: term(7) },
];

/** Nodes that don't hear n1. */
const troubles: readonly Partial<NodeView>[] = [
  broken,
  fenced,
  { ...fenced, promisedTerm: term(9) },
  { ...fenced, ...older, wasLeader: true },
  { ...leads, ...older },
  { ...crashed, ...older },
  { postgres: "absent", state: "", term: term(0), leader: null, receiver: null },
];

/** `hearing` followers hear n1, and the orchestrator sees `seen` of the followers, but not n1. */
function worldOf(random: Random, size: number, hearing: number, seen: number, others = troubles) {
  const ids = Array.from({ length: size }, (_, at) => nodeId(`n${at + 1}`));
  const followers = random.shuffle(ids.slice(1));
  const inReach = new Set(random.shuffle([...followers]).slice(0, seen));
  const stalenessMs = hearing + 1 > size / 2 ? 100 : 60_000;
  const cases: Record<string, Case> = {};
  const remember = (id: string, view: Partial<NodeView>): void => {
    if (random.chance(0.6)) {
      const atMs = now - random.pick([1_000, 60_000]);
      cases[id] = { view, link: random.pick(["silent", "reset"] as const), viewAtMs: atMs, sinceMs: atMs };
    }
  };
  remember("n1", random.pick(oldReports));
  for (const [at, id] of followers.entries()) {
    const view = at < hearing ? { stalenessMs } : random.pick(others);
    if (inReach.has(id)) {
      cases[id] = { view };
    } else {
      remember(id, random.pick([view, broken, { ...leads, ...older }]));
    }
  }
  return observation(cases, { rulesets: [majority(ids)], rank: random.below(3) });
}

t.test("no row replaces a leader that a quorum hears", async (t) => {
  const replaced = Array.from({ length: worlds }, (_, seed) => seed).filter((seed) => {
    const random = Random.stream(seed, "heard");
    const size = random.pick([3, 4, 5, 7]);
    const needed = Math.floor(size / 2);
    const world = worldOf(random, size, needed + random.below(size - needed), 1 + random.below(size - 1));
    return changedAfterMs(world, 15_000) !== null;
  });
  t.same(replaced, []);
});

t.test("a leader that no quorum hears is replaced, if the nodes in reach can elect another", async (t) => {
  const kept = Array.from({ length: worlds }, (_, seed) => seed).filter((seed) => {
    const random = Random.stream(seed, "unheard");
    const size = random.pick([3, 4, 5, 7]);
    const quorum = Math.floor(size / 2) + 1;
    const seen = quorum + random.below(size - quorum);
    const world = worldOf(random, size, random.below(quorum - 1), seen, troubles.slice(0, 4));
    return changedAfterMs(world, 15_000) === null;
  });
  t.same(kept, []);
});

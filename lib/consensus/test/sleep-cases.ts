/** The rows about suspended nodes and fleets, for detector.test.ts. */
import type { Test } from "tap";
import {
  detect,
  initialDetector,
  type NodeView,
  nodeId,
  sleepOf,
  suspendProblem,
  term,
  woken,
} from "../src/index.ts";
import {
  brief,
  broken,
  type Case,
  changedAfterMs,
  decide,
  leads,
  majority,
  now,
  observation,
  options,
} from "./observations.ts";

const asleep: Partial<NodeView> = { sleep: "suspended", postgres: "stopped", state: "", receiver: null };
const sleeper = (more: Partial<NodeView> = {}): Case => ({ view: { ...asleep, ...more } });
const decided = (n1: Case, n2 = sleeper(), n3 = sleeper()) => brief(decide(observation({ n1, n2, n3 })));

export async function sleepCases(t: Test): Promise<void> {
  const calm = "cluster_suspended nothing";
  t.same(decided(sleeper({ wasLeader: true })), [calm]);
  t.same(decided({ ...sleeper(), link: "reset" }), [calm], "a reboot wakes nothing");
  t.same(decided(sleeper({ postgres: "stopping" }), {}, {}), [calm], "followers wait for the leader's stop");
  t.same(decided(sleeper(), { view: broken }), [calm, "node_still_awake suspend n2"]);

  const stalls: Case = { ...sleeper({ postgres: "stopping" }), link: "silent" };
  t.same(decided(stalls, {}, {}), ["no_leader wait 6500"], "a leader that stalls while it stops gets time");

  const wakes = ["node_still_suspended wake n2", "node_still_suspended wake n3"];
  const waking = sleeper({ sleep: "waking", postgres: "starting" });
  const leader = { view: { ...waking.view, wasLeader: true } };
  t.same(decided(leader), ["cluster_waking nothing", ...wakes]);
  t.same(decided(leader, waking, { link: "reset" }), ["leader_postgres_down changeLeader"]);
  t.match(decided(leader, { link: "reset" }, { link: "reset" }), [/change_impossible/], "a true alarm stays");
  for (const view of [
    leads,
    { postgres: "absent" },
    { postgres: "failed" },
    { promisedTerm: term(8) },
  ] as const) {
    t.same(decided({ view }).slice(1), wakes);
  }

  const mark = woken({ term: term(7), phase: "suspended" });
  t.match(suspendProblem(mark, term(7), term(7)), "already woken", "a late request doesn't undo a wake");
  t.match(suspendProblem(null, term(8), term(7)), "obeys term 8");
  t.equal(sleepOf(mark, term(8)), undefined);
  t.equal(suspendProblem(mark, term(8), term(8)), null);
}

export async function unheardLeader(t: Test): Promise<void> {
  const first = (follower: Case) => brief(decide(observation({ n2: follower, n3: follower })));
  const usual = [`no_leader wait ${options.noLeaderHoldMs}`];
  t.equal(changedAfterMs(observation({ n2: {}, n3: {} }), 20_000), options.noLeaderHoldMs + 10_000);
  t.same(first({ view: broken }), usual, "nobody hears it");

  const inFleet = (cases: Record<string, Case>, more = {}, state = initialDetector) =>
    detect(state, observation(cases, more), { ...options, unheardLeaderMs: 60_000 });
  const cut = { view: broken };
  const five = { rulesets: [majority(["n1", "n2", "n3", "n4", "n5"].map(nodeId))] };
  const heard = inFleet({ n2: {}, n3: {}, n4: cut, n5: cut }, five);
  t.same(brief(heard.decisions), [`no_leader wait ${options.noLeaderHoldMs + 60_000}`]);
  t.same(brief(inFleet({ n2: {}, n3: cut, n4: cut, n5: cut }, five).decisions), usual, "too few hear it");
  t.same(brief(inFleet({ n2: cut, n3: cut, n4: {} }).decisions), usual, "only an observer hears it");
  const later = { ...five, nowMs: now + options.noLeaderHoldMs };
  const dead = inFleet({ n2: cut, n3: cut, n4: cut, n5: cut }, later, heard.state);
  t.same(brief(dead.decisions), ["no_leader changeLeader"], "the wait ends when the leader dies");
}

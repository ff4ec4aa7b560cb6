/** The rows about suspended nodes and fleets, for detector.test.ts. */
import type { Test } from "tap";
import { type NodeView, sleepOf, suspendProblem, term, woken } from "../src/index.ts";
import { brief, broken, type Case, decide, leads, observation } from "./observations.ts";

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

/** The rows about servers that run but are useless, and about followers that have lost WAL, for detector.test.ts. */
import type { Test } from "tap";
import {
  type Check,
  type Decision,
  detect,
  initialDetector,
  lsn,
  type NodeView,
  nodeId,
  sessionsCheck,
  term,
} from "../src/index.ts";
import { brief, type Case, decide, leads, now, observation, options, seenRows } from "./observations.ts";

type Cases = Readonly<Record<string, Case>>;

const passed: Check = { name: sessionsCheck, state: "ok", stops: [], reason: "", mend: "" };
const failed: Check = { ...passed, state: "failed", stops: ["serve", "lead"], reason: "no memory" };
const curable: Check = { ...failed, cure: "restart" };
const well: Case = { view: { checks: [passed] } };
const paused = { leadership: { version: 1, pause: { id: "p", leftMs: 3_600_000 } } };

/** Each step is seen for so long, twice a second. Returns the first leader change, or else the last decision. */
function after(...steps: readonly (readonly [number, Cases])[]): string {
  let [state, nowMs] = [initialDetector, now];
  let first: Decision | undefined;
  for (const [lastsMs, cases] of steps) {
    for (const untilMs = nowMs + lastsMs; nowMs <= untilMs; nowMs += 500) {
      const fresh = Object.entries(cases).map(([id, each]) => [id, { ...each, viewAtMs: nowMs }]);
      const step = detect(state, observation(Object.fromEntries(fresh), { nowMs }));
      state = step.state;
      [first] = step.decisions;
      if (first?.kind === "changeLeader") {
        seenRows.add(first.row);
        return `${first.row} to ${first.candidate}`;
      }
    }
  }
  return `${first?.row} ${first?.kind}`;
}

async function sessionCases(t: Test): Promise<void> {
  const leader = (check: Check, more = {}): Case => ({ view: { ...leads, checks: [check], ...more } });
  const broken = (check: Check): Case => ({ view: { checks: [check] } });
  const long = 2 * options.stuckMs;
  const waits = "leader_takes_no_sessions waitUntil";
  const alone = { n1: leader(failed), n2: well, n3: well };
  t.equal(after([options.stuckMs - 500, alone]), waits);
  t.equal(after([options.stuckMs, alone]), "leader_takes_no_sessions to n2");
  t.equal(after([long, { ...alone, n2: broken(failed) }]), "leader_takes_no_sessions to n3");
  t.equal(after([long, { ...alone, n2: {}, n3: {} }]), waits, "older releases don't tell");
  const all = { n1: leader(failed), n2: broken(failed), n3: broken(failed) };
  t.equal(after([12_000, alone], [long, all]), waits, "the followers notice the same a little later");
  t.equal(after([long, { ...all, n1: leader(curable) }]), "leader_takes_no_sessions to n1");
  t.equal(after([long, { ...alone, n1: leader(curable, paused) }]), "failover_paused waitUntil");

  const inApp = (state: Check["state"], more = {}): Case => ({
    view: { ...more, checks: [passed, { ...failed, name: "app_database", state }] },
  });
  const catalog = (n2: Case, n3: Case) => after([long, { n1: inApp("failed", leads), n2, n3 }]);
  t.equal(catalog(inApp("failed"), inApp("ok")), "leader_takes_no_sessions to n3");
  t.equal(catalog(inApp("failed"), inApp("failed")), waits, "no node can read its catalog");
  t.equal(catalog(inApp("pending"), well), waits, "no node is known to pass the check that the leader fails");

  const about = (cases: Cases) => brief(decide(observation({ ...alone, n1: leader(passed), ...cases })))[2];
  t.equal(about({ n3: broken(curable) }), "node_takes_no_sessions wait 5000");
  t.equal(about({ n3: broken(failed) }), "node_check_failed nothing", "a restart wouldn't help");
  t.equal(about({ n3: broken(curable), n2: { link: "reset" } }), "node_takes_no_sessions nothing");
  t.equal(about({ n3: broken(curable), n1: leader(curable) }), "node_takes_no_sessions nothing");
}

async function slowDiskCases(t: Test): Promise<void> {
  const disk = (flushMs: number, more: Partial<NodeView> = {}, processorMs = 0): Case => ({
    view: { checks: [passed], delays: { processorMs, diskMs: 0, flushMs }, ...more },
  });
  const slow = { n1: disk(700, leads), n2: well, n3: well };
  const long = 4 * options.stuckMs;
  const stays = "leader_well nothing";
  t.equal(after([long, slow]), "leader_disk_slow to n2");
  t.equal(
    after([20_000, slow], [500, { ...slow, n1: disk(0, leads) }], [20_000, slow]),
    "leader_disk_slow waitUntil",
  );
  t.equal(after([long, { ...slow, n1: disk(80, leads) }]), stays, "not slow enough");
  t.equal(after([long, { ...slow, n2: disk(200) }]), stays, "the next leader would wait for a slow disk too");
  t.equal(after([long, { ...slow, n1: disk(700, leads, 650) }]), stays, "its host lacks processors");
  const withSlot = disk(700, { ...leads, slots: ["cdc"] });
  t.equal(after([long, { ...slow, n1: withSlot }]), "leader_disk_slow waitUntil");
  const loading = [1, 2, 3, 4, 5, 6].map((step) => {
    const flushedLsn = lsn(step * 2 ** 27);
    return [10_000, { ...slow, n1: disk(700, { ...leads, flushedLsn }) }] as const;
  });
  t.equal(after(...loading), "leader_disk_slow waitUntil", "it is busy with a bulk load");
}

async function setBackCases(t: Test): Promise<void> {
  const leader = (ignored: string | null, has: number, end = 900, more = {}): Case => {
    const entry = { member: true, timeline: term(7), replyAgeMs: 5 };
    const followers = [
      { ...entry, node: nodeId("n2") },
      { ...entry, node: nodeId("n3"), ignored, flushedLsn: lsn(has) },
    ];
    return { view: { ...leads, followers, flushedLsn: lsn(end), ...more } };
  };
  const sound = { n1: leader(null, 900), n2: {}, n3: {} };
  const lacks = { ...sound, n1: leader("set_back", 500) };
  const has = { ...sound, n1: leader("set_back", 900, 950) };
  const long = 2 * options.deadPromiseMs;
  t.equal(after([long, lacks]), "leader_well nothing", "a new term could lose what it lacks");
  t.equal(after([500, lacks], [long, has]), "leader_ignores_member to n2");
  t.equal(
    after([500, lacks], [long, { ...has, n1: leader("set_back", 900, 950, paused) }]),
    "failover_paused waitUntil",
  );
  t.equal(after([long, { ...sound, n1: leader("two_machines", 900) }]), "leader_well nothing");

  const behind: Case = { view: { checks: [passed], flushedLsn: lsn(600) } };
  const useless = { n1: leader("set_back", 500, 900, { checks: [failed] }), n2: behind, n3: {} };
  t.equal(
    after([2 * options.stuckMs, useless]),
    "leader_takes_no_sessions waitUntil",
    "only the leader has what n3 has lost, and an election could leave it out",
  );
  const complete: Case = { view: { checks: [passed], flushedLsn: lsn(900) } };
  t.equal(after([2 * options.stuckMs, { ...useless, n2: complete }]), "leader_takes_no_sessions to n2");

  const [, n3] = leader("set_back", 900).view?.followers ?? [];
  const alone = { n1: leader(null, 0, 900, { followers: [n3] }), n2: { link: "reset" }, n3: {} } as const;
  t.equal(after([5_000, sound], [options.repairHoldMs, alone]), "leader_ignores_member to n1");
  const restarted = { ...alone, n3: { sinceMs: now + 5_000 } };
  t.equal(after([5_000, sound], [long, restarted]), "leader_lacks_members nothing", "it may be a snapshot");
  t.equal(
    after([500, sound], [long, alone]),
    "leader_lacks_members nothing",
    "it has never counted for long",
  );
}

export async function uselessCases(t: Test): Promise<void> {
  await t.test("no new sessions", sessionCases);
  await t.test("a slow disk", slowDiskCases);
  await t.test("a follower that has lost WAL", setBackCases);
}

/** Repairs beside a job that works, waits, hangs or has died. */
import t from "tap";
import { detect, initialDetector, lsn, type NodeView, nodeId } from "../src/index.ts";
import { hungJobMs, quietJobMs } from "../src/job-first.ts";
import { brief, type Case, leads, majority, now, observation } from "./observations.ts";

const bridge = { ...majority(), intent: { policy: "majority", options: {}, nodes: majority().cohort } };
const noSessions = {
  name: "new_sessions",
  state: "failed",
  stops: ["serve"],
  reason: "",
  mend: "",
  cure: "restart",
} as const;

type Trouble = { readonly leader?: Partial<NodeView>; readonly n3?: Partial<NodeView>; readonly n4?: Case };

/** The repairs after the trouble has lasted for a minute. `ageMs` is undefined without a living job. */
function repairs({ leader, n3 = {}, n4 }: Trouble, ageMs: number | undefined): string[] {
  const job = ageMs === undefined ? undefined : { ageMs };
  const at = (nowMs: number) => {
    const seen = observation({
      n1: { view: { ...leads, ...leader, job } },
      n2: {},
      n3: { view: n3 },
      ...(n4 && { n4 }),
    });
    return {
      ...seen,
      nowMs,
      nodes: new Map([...seen.nodes].map(([id, node]) => [id, { ...node, viewAtMs: nowMs }])),
    };
  };
  const { decisions } = detect(detect(initialDetector, at(now)).state, at(now + 60_000));
  return brief(decisions.filter(({ kind }) => kind === "repair"));
}

const absent = { postgres: "absent", state: "" } as const;
const damaged = { postgres: "failed", state: "", damage: "invalid page" } as const;
const waiting: readonly (readonly [repair: string, Trouble, patienceMs: number])[] = [
  ["cohort_unfinished finish n1", { leader: { ruleset: bridge } }, hungJobMs],
  ["node_lost_data replace n3", { n3: absent }, quietJobMs],
  ["node_damaged discard n3", { n3: damaged }, quietJobMs],
  [
    "node_lacks_wal remake n3",
    { leader: { refused: [{ node: nodeId("n3"), ageMs: 10 }] }, n3: { receiver: null } },
    quietJobMs,
  ],
  ["node_stuck restart n3", { leader: { flushedLsn: lsn(9) }, n3: { flushedLsn: lsn(1) } }, quietJobMs],
  ["node_takes_no_sessions restart n3", { n3: { checks: [noSessions] } }, quietJobMs],
  [
    "node_wrong_ruleset restart n3",
    { leader: { ruleset: { ...majority(), version: 2 } }, n3: { ruleset: majority() } },
    quietJobMs,
  ],
];

t.test("a repair waits for a job, unless that has died or hangs", async (t) => {
  for (const [repair, trouble, patienceMs] of waiting) {
    t.same(repairs(trouble, patienceMs - 1), [], `${repair} waits`);
    t.same(repairs(trouble, patienceMs), [repair], "the job hangs");
    t.same(repairs(trouble, undefined), [repair], "the job has died");
  }
  t.same(
    repairs({ leader: { ruleset: bridge }, n3: absent }, quietJobMs),
    [],
    "a replacement would finish it too",
  );
});

t.test("repairs that a job needs, or that can't disturb it, don't wait", async (t) => {
  t.same(repairs({ n3: { state: "fenced", leader: null, receiver: null } }, 0), ["node_fenced follow n3"]);
  t.same(repairs({ n4: { view: absent } }, 0), ["node_without_data create n4"]);
  const copied: Case = { view: { postgres: "cloning", state: "" } };
  t.same(repairs({ n3: damaged, n4: copied }, 0), ["node_damaged discard n3"], "a copy may take hours");
});

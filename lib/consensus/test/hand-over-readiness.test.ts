/** Before a planned change nobody is held: it waits for replay and long transactions, and makes a checkpoint. */

import t from "tap";
import type { OpenTransaction, ReadinessLook } from "../src/hand-over-readiness.ts";
import {
  afterFailedDrain,
  defaultReadinessOptions,
  type HandOverFacts,
  initialReadiness,
  nodeId,
  stepReadiness,
} from "../src/index.ts";

const megabyte = 2 ** 20;
const report: OpenTransaction = {
  pid: 4711,
  user: "app",
  database: "shop",
  application: "report",
  state: "active",
  ageMs: 3_000,
  excused: false,
};

type Seen = Partial<HandOverFacts> & Partial<ReadinessLook>;

/** One look a second, until the pause begins or it gives up. */
function run(at: (second: number) => Seen, { force = false, drainsFrom = 0 } = {}) {
  let state = initialReadiness;
  const steps: string[] = [];
  for (let second = 0; second < 1_000; second++) {
    const seen = at(second);
    const facts = { transactions: [], sinceCheckpointBytes: 0, checkpointing: false, ...seen };
    const look = { leader: nodeId("n1"), to: nodeId("n2"), streams: true, backlogBytes: 0n, facts, ...seen };
    const next = stepReadiness(
      state,
      { ...look, nowMs: second * 1_000 },
      { ...defaultReadinessOptions, force },
    );
    const { step } = next;
    const fails = step.kind === "drain" && second < drainsFrom;
    state = fails ? afterFailedDrain(next.state, second * 1_000, "1 still running") : next.state;
    if (step.kind !== "wait" || steps.at(-1) !== "wait") {
      steps.push(step.kind);
    }
    if (step.kind === "giveUp" || (step.kind === "drain" && !fails)) {
      return { steps: steps.join(), second, reason: step.kind === "giveUp" ? step.reason : "" };
    }
  }
  throw new Error("it never ends");
}

t.test("an idle leader, and one that tells no facts, hand over at once", async (t) => {
  t.has(
    run(() => ({})),
    { steps: "drain", second: 0 },
  );
  t.has(
    run(() => ({ facts: null })),
    { steps: "drain", second: 0 },
  );
});

t.test("long transactions", async (t) => {
  const until =
    (end: number, more = {}) =>
    (second: number) => ({
      transactions: second < end ? [{ ...report, ageMs: 3_000 + second * 1_000, ...more }] : [],
    });
  t.has(run(until(25)), { steps: "wait,drain", second: 25 });
  t.match(run(until(500)), {
    steps: /^wait,giveUp$/,
    second: 60,
    reason:
      /pid 4711 \(user app, database shop, application report, active, open for 63 s\).*pg_terminate_backend\(4711\)/,
  });
  t.has(
    run(() => ({ transactions: [report] })),
    { steps: "wait,drain", second: 13 },
    "short ones that overlap",
  );
  t.has(run(until(500, { excused: true })), { steps: "drain" }, "Quorate's own");
  t.has(
    run(until(20, { excused: true }), { drainsFrom: 20 }),
    { steps: "drain,wait,drain" },
    "if it is in the way",
  );
  t.match(
    run(() => ({ facts: null }), { drainsFrom: 500 }),
    { reason: /did not quiesce: 1 still running/ },
  );
});

t.test("the next leader replays first, for as long as its backlog shrinks", async (t) => {
  const backlog = (megabytes: number) => ({ backlogBytes: BigInt(megabytes * megabyte) });
  t.has(
    run((second) => backlog(316 - second)),
    { steps: "wait,drain", second: 300 },
  );
  t.match(
    run(() => backlog(520)),
    { second: 60, reason: /n2 has 520 MB of WAL to replay. n1 still leads/ },
  );
  t.has(
    run(() => backlog(520), { force: true }),
    { steps: "drain" },
  );
  t.match(
    run(() => ({ streams: false })),
    { reason: /n2 doesn't stream/ },
  );
});

t.test("a checkpoint takes the time it needs, and is repeated while that helps", async (t) => {
  const wal = (megabytes: number) => ({ sinceCheckpointBytes: megabytes * megabyte });
  t.has(
    run((second) => (second < 200 ? { ...wal(9_000), checkpointing: second > 0 } : wal(1))),
    { steps: "checkpoint,wait,drain", second: 200 },
  );
  t.has(
    run((second) => wal([2_000, 200, 150][second] ?? 0)),
    { steps: "checkpoint,checkpoint,drain" },
  );
  t.has(
    run(() => wal(2_000)),
    { steps: "checkpoint,drain" },
    "one that failed",
  );
});

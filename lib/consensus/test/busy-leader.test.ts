/** Leaders that are only busy, with the reports that real ones give. Each has a control, in which the leader is replaced. */
import t from "tap";
import {
  type Check,
  defaultDetectorOptions,
  detect,
  initialDetector,
  lsn,
  type NodeView,
  sessionsCheck,
  term,
} from "../src/index.ts";
import { leads, now, observation } from "./observations.ts";

const options = { ...defaultDetectorOptions, silentMs: 600 };
const passed: Check = { name: sessionsCheck, state: "ok", stops: [], reason: "", mend: "" };
const calm = { processorMs: 0, diskMs: 0 };

type Views = { readonly leader: Partial<NodeView>; readonly follower?: Partial<NodeView> };

/** Returns the row that replaces the leader within two minutes, or null. */
function replacedBy(viewsAt: (second: number) => Views): string | null {
  let state = initialDetector;
  for (let second = 0; second < 120; second += 0.25) {
    const { leader, follower } = viewsAt(second);
    const nowMs = now + 1_000 * second;
    const of = (view: Partial<NodeView> = {}) => ({ view: { checks: [passed], ...view }, viewAtMs: nowMs });
    const cases = { n1: of({ ...leads, ...leader }), n2: of(follower), n3: of(follower) };
    const step = detect(state, observation(cases, { nowMs }), options);
    state = step.state;
    if (step.decisions[0]?.kind === "changeLeader") {
      return step.decisions[0].row;
    }
  }
  return null;
}

t.test("bulk work saturates its disk", async (t) => {
  const bulk =
    (walMegabytes: number, ioMegabytesPerSecond: number, diskStuckMs = 2_000) =>
    (second: number) => {
      const flushedLsn = lsn(1 + second * walMegabytes * 2 ** 20);
      const delays = { processorMs: 0, diskMs: 8_000, flushMs: 900, ioMegabytesPerSecond };
      const follower = {
        flushedLsn,
        appliedLsn: flushedLsn,
        delays: { ...calm, ioMegabytesPerSecond: 2 * walMegabytes },
      };
      return { leader: { flushedLsn, delays, diskStuckMs }, follower };
    };
  t.equal(replacedBy(bulk(6, 12)), null, "COPY or VACUUM FULL");
  t.equal(replacedBy(bulk(0, 12)), null, "the sort of CREATE INDEX");
  t.equal(replacedBy(bulk(0, 0)), "leader_disk_slow");
  t.equal(replacedBy(bulk(6, 12, 2_250)), "leader_disk_hangs");
});

t.test("a CPU limit delays its heartbeats", async (t) => {
  const limited = (processorMs: number) => (second: number) => ({
    leader: { delays: { ...calm, processorMs } },
    follower: {
      receiver: { state: "streaming" as const, timeline: term(7), lastMessageAgeMs: 1_000 * (second % 2) },
    },
  });
  t.equal(replacedBy(limited(800)), null);
  t.equal(replacedBy(limited(0)), "leader_without_quorum");
});

t.test("a connection storm", async (t) => {
  const full: Check = { ...passed, name: "connections", state: "failed" };
  const storm = (sessions: Partial<Check>) => () => ({
    leader: { checks: [{ ...passed, ...sessions }, full] },
  });
  t.equal(
    replacedBy(storm({ state: "unknown", stops: ["serve"] })),
    null,
    "the check's own login isn't answered",
  );
  t.equal(replacedBy(storm({ state: "failed", stops: ["serve"] })), "leader_takes_no_sessions");
});

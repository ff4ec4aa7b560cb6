/** A rolling restart waits for a follower that streams but accepts no session, and says why. */
import type { Check } from "@quorate/consensus";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import t from "tap";
import { statusFindings } from "../src/insight/status-findings.ts";
import { outlastRefusals, refusalsAmong, requireSessions } from "../src/nodes/refusing-followers.ts";
import { pictureOf, withVerdicts } from "../src/status/cluster-status.ts";

const refuses: Check = {
  name: "new_sessions",
  state: "failed",
  stops: ["read"],
  reason: "it refuses sessions: not yet. HINT: Close it.",
  mend: "Wait.",
};
const said = "n2: it refuses sessions: not yet. HINT: Close it. Wait.";
const n1 = leaderStatus("n1");
const n2 = (more: Partial<NodeStatus>) => followerStatus("n2", "n1", { pid: 5, ...more });

/** No time passes in its waits. */
const sessionOf = (...statuses: NodeStatus[]) =>
  ({
    statuses: () => statuses,
    waitFor: async (probe: () => unknown) => probe(),
  }) as unknown as CohortSession;

t.test("the wait is for refusals that can end by themselves", async (t) => {
  t.same(refusalsAmong([n1, n2({ checks: [refuses] })]), [said]);
  t.same(refusalsAmong([n1, n2({ checks: [{ ...refuses, stops: ["serve"] }] })]), [], "a broken server");
  const told: string[] = [];
  const untilToldTwice = () => (told.length < 2 ? [said] : []);
  t.ok(await outlastRefusals(sessionOf(), untilToldTwice, (line) => told.push(line)));
  t.same(told, Array(2).fill(`waiting, while clients continue: ${said}`));
  t.notOk(
    await outlastRefusals(
      sessionOf(),
      () => [said],
      () => undefined,
    ),
    "it has a bound",
  );
});

t.test("the restart of one node succeeds only if that accepts sessions", async (t) => {
  await t.resolves(requireSessions(sessionOf(n1, n2({})), "n2", 5));
  await t.rejects(requireSessions(sessionOf(n1, n2({ checks: [refuses] })), "n2", 5), {
    message: "n2 has restarted, but it refuses sessions: not yet. HINT: Close it. Wait.",
  });
});

t.test("doctor puts the clients first, and reports the follower", async (t) => {
  const statuses = [
    n1,
    n2({ checks: [refuses], warnings: [{ kind: "logins_fail", reason: "why", advice: "Do." }] }),
  ];
  const sightings = statuses.map((status) => ({ id: status.node, zone: "", host: "", port: 0, status }));
  const seen = { ...withVerdicts(pictureOf("main", sightings)), warnings: [] };
  const findings = statusFindings(seen as unknown as Parameters<typeof statusFindings>[0]);
  t.match(findings[0], { severity: "critical", check: "clients", summary: "LOGINS FAIL: why." });
  t.equal(findings.filter(({ summary }) => /why|CHECK FAILED on n2: new_sessions/.test(summary)).length, 2);
});

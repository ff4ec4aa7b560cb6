import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset, nodeId } from "@quorate/consensus";
import { testReport } from "@quorate/lab/samples/backups.ts";
import { followerStatus, leaderStatus, member, statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { troublesOf } from "../src/fleet/troubles.ts";

const at = new Date(0).toISOString();
const of = (statuses: NodeStatus[], nowMs = 0) => troublesOf({ nodes: 3, statuses, isHealthy: true }, nowMs);
const leader = leaderStatus("n1", { followers: ["n2", "n3"].map(member) });
const followers = ["n2", "n3"].map((id) => followerStatus(id, "n1"));
const report = (more: object): string => JSON.stringify(testReport(more));

t.test("a sleeper is well while all its nodes answer, and can't wake without most of them", async (test) => {
  const asleep = ["n1", "n2", "n3"].map((id) =>
    statusOf(id, { postgres: "stopped", state: null, sleep: "suspended", backup: report({}) }),
  );
  test.same(of(asleep, 1e9), []);
  test.same(of(asleep.slice(1)), ["node_missing"]);
  test.same(of(asleep.slice(2)), ["no_writes", "node_missing"]);
});

t.test("a sleeper's policy says which nodes it needs to wake", async (test) => {
  const cohort = ["n1", "n2", "n3"].map((id, at) => ({ id: nodeId(id), zone: "aab"[at] ?? "", region: "r" }));
  const asleep = (id: string, policy: string, version = 2): NodeStatus => {
    const ruleset = { version, text: formatRuleset(rulesetFor(policy, cohort, version)) };
    return statusOf(id, { postgres: "stopped", state: null, sleep: "suspended", ruleset });
  };
  const canWrite = (...statuses: NodeStatus[]): boolean => !of(statuses).includes("no_writes");
  for (const [policy, ids, wanted] of [
    ["majority", ["n1", "n2"], true],
    ["any-n:n=2", ["n1", "n2"], false],
    ["any-n:n=2", ["n1", "n2", "n3"], true],
    ["cross-zone", ["n1", "n2"], false],
    ["cross-zone", ["n1", "n3"], true],
  ] as const) {
    test.equal(canWrite(...ids.map((id) => asleep(id, policy))), wanted, `${policy} with ${ids}`);
  }
  test.notOk(canWrite(asleep("n1", "majority"), asleep("n2", "any-n:n=2", 3)), "the newest ruleset counts");
  test.notOk(
    canWrite(asleep("n1", "majority"), { ...asleep("n2", "majority"), operatorStopped: true }),
    "a node that an operator has stopped doesn't wake",
  );
});

t.test("a cluster that is awake needs a leader, its followers, and room", async (test) => {
  test.same(of([leader, ...followers]), []);
  test.same(of(followers), ["no_writes", "node_missing"]);
  test.same(of([{ ...leader, followers: [member("n2")] }, ...followers]), ["node_missing"]);
  test.same(of([{ ...leader, diskFull: "/data" }, ...followers]), ["disk_full"]);
});

t.test("backups that stall, and backups that never worked", async (test) => {
  const withReport = (more: object) => [{ ...leader, backup: report(more) }, ...followers];
  const oldest = { label: "F", type: "full", stoppedAt: at, databaseBytes: 1, repositoryBytes: 1 };
  const archived = withReport({
    repository: { seenAt: at, count: 1, oldest, newest: oldest },
    archive: {
      lastArchived: null,
      lastArchivedAt: null,
      waitingSegments: 0,
      waitingBytes: 0,
      oldestWaitingAt: null,
      gap: null,
      restorable: { lsn: "0/1", at },
    },
  });
  test.same(of(archived, 299_000), []);
  test.same(of(archived, 301_000), ["not_restorable"]);
  const alarms = [{ code: "repository_unreachable", message: "", todo: "", since: at }];
  test.same(of(withReport({ alarms })), ["backup_alarm", "no_backup", "not_restorable"]);
});

/** What a node knows of the rulesets that it has not replayed. */
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import type { FenceReport } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { test } from "tap";
import { mustDropSlots } from "../../src/recovery/former-slots.ts";
import { tailOf } from "../../src/recovery/survey.ts";

const behind = { state: "fenced", inRecovery: true, appliedLsn: 10n, flushedLsn: 20n, pending: null };
const status = (more: object = {}) =>
  ({ ...behind, ruleset: { version: 2 }, ...more }) as unknown as NodeStatus;
const tailRulesets = [2, 3].map((version) => ({ version, text: `v${version}` }));
const scanned = { position: { lsn: 20n }, tailRulesets } as unknown as FenceReport;

test("a fence's report counts while the log ends where it did", async (t) => {
  t.same(tailOf(status(), scanned), ["v3"]);
  t.equal(tailOf(status({ flushedLsn: 30n }), scanned), undefined);
  t.equal(tailOf(status({ state: "follower" }), scanned), undefined);
});

test("without a report, only a node that has replayed all knows", async (t) => {
  t.equal(tailOf(status(), undefined), undefined);
  t.same(tailOf(status({ state: "follower", appliedLsn: 20n }), undefined), []);
  t.same(tailOf(status({ state: "leader", inRecovery: false, pending: { text: "v3" } }), undefined), ["v3"]);
});

test("a founder drops its slots if commits may be lost, and only before the era", async (t) => {
  const drops = (more: Partial<RecordedRecovery>, term: number, applied: number, ...tail: number[]) => {
    const recovery = { term: 100_000, isDone: false, judgedVersion: 2, ...more } as RecordedRecovery;
    const [ruleset, ...tailRulesets] = [applied, ...tail].map((version) => ({ version, text: "" }));
    return mustDropSlots(recovery, term, { ruleset, tailRulesets } as unknown as FenceReport);
  };
  const lossy = { dropsSlots: true };
  t.ok(drops(lossy, 100_001, 2));
  t.notOk(drops(lossy, 7, 2), "an older term");
  t.notOk(drops(lossy, 100_002, 100_000), "the slots are of the era");
  t.notOk(drops({ ...lossy, isDone: true }, 100_002, 2));
  t.notOk(drops({}, 100_002, 2, 100_000), "nothing is lost");
  t.ok(drops({}, 100_001, 2, 3), "the plan didn't know all rules");
});

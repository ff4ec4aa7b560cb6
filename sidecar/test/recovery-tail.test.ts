/** What a node knows of the rulesets that it has not replayed. */
import type { FenceReport } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { test } from "tap";
import { tailOf } from "../src/recovery/survey.ts";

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

/** When the leader opens the databases after a takeover, and what it reports until then. */
import { type ClusterRecord, emptyRecord, reopenSql } from "@quorate/config/cluster-record.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { formatRuleset, nodeId } from "@quorate/consensus";
import { leaderStatus, member } from "@quorate/lab/samples/statuses.ts";
import { Registry } from "prom-client";
import t from "tap";
import { Opening } from "../../src/cluster/opening.ts";
import type { Stored } from "../../src/cluster/record-store.ts";
import { registerActivityMetrics } from "../../src/history/activity-metrics.ts";

/** A leader whose databases are closed. `rule` is the one in force. */
function leader(opensWith: number | undefined, ids: readonly string[], rule: string, fails = false) {
  const cohort = ids.map((id) => ({ id: nodeId(id), zone: id, region: "local" }));
  const ruleset = { version: 1, text: formatRuleset(rulesetFor("majority", cohort, 1)) };
  const database = { isClosed: true, queries: 0 };
  const recordStore = {
    record: { ...emptyRecord, opensWith } as ClusterRecord,
    async change(edit: (stored: Stored) => Stored): Promise<ClusterRecord> {
      this.record = edit({ record: this.record, invitations: [] }).record;
      return this.record;
    },
  };
  const opening = new Opening({
    recordStore,
    status: () => leaderStatus("n1", { ruleset, rule, followers: ids.slice(1).map((id) => member(id)) }),
    isLeader: () => true,
    sql: async (text) => {
      database.queries += 1;
      if (text === reopenSql && fails) {
        throw new Error("no room");
      }
      database.isClosed &&= text !== reopenSql;
      return database.isClosed ? [{}] : [];
    },
    logger: { info: () => undefined },
  });
  return { opening, database, recordStore };
}

t.test("they stay closed, with an alarm, while a commit would be on one disk", async (t) => {
  for (const ids of [["n1"], ["n1", "n2"]]) {
    const { opening, database } = leader(2, ids, "n1");
    t.match(opening.statusWarnings, [{ kind: "databases_closed" }]);
    const registry = new Registry();
    const sampled = {
      activity: undefined,
      statusWarnings: [],
      diskFullInSeconds: undefined,
      lagSeconds: undefined,
    };
    registerActivityMetrics(registry, sampled, () => opening.statusWarnings);
    t.match(await registry.metrics(), 'quorate_warning{kind="databases_closed"} 1');
    await opening.look();
    t.ok(database.isClosed);
    t.match(opening.statusWarnings, [{ kind: "databases_closed", reason: /until 2 nodes count/ }]);
  }
});

t.test("a second node that counts opens them, and then nothing is asked any more", async (t) => {
  const { opening, database, recordStore } = leader(2, ["n1", "n2"], "2(n1,n2)");
  await opening.look();
  await opening.look();
  t.same(database, { isClosed: false, queries: 2 });
  t.equal(recordStore.record.opensWith, undefined);
  t.same(opening.statusWarnings, []);
});

t.test("the alarm says why they can't be opened", async (t) => {
  const { opening } = leader(2, ["n1", "n2"], "2(n1,n2)", true);
  await opening.look();
  t.match(opening.statusWarnings, [{ reason: /no room/ }]);
});

t.test("a closing that the record doesn't know is reported, and left to the operator", async (t) => {
  const { opening, database } = leader(undefined, ["n1", "n2"], "2(n1,n2)");
  await opening.look();
  t.ok(database.isClosed);
  t.match(opening.statusWarnings, [{ kind: "databases_closed" }]);
});

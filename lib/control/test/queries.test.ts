/** How reports become the results of `queries` and `tenants`, and when a query counts as slower. */
import {
  addCosts,
  noUsage,
  type StatementUsage,
  type TenantUsage,
  trimUsage,
} from "@quorate/proto/query-usage.ts";
import t from "tap";
import { tenantFindings } from "../src/insight/findings.ts";
import { queriesOf, tenantsOf } from "../src/insight/queries.ts";
import type { TenantInfo } from "../src/insight/queries-types.ts";
import { slowdownOf } from "../src/insight/slowdown.ts";
import type { ClusterUsage, Slice } from "../src/insight/usage.ts";

/** One point every five seconds, the last of them now. */
const slowdown = (meansMs: readonly number[], calls = 100) =>
  slowdownOf(
    meansMs.map((ms, at) => {
      const toAgeMs = (meansMs.length - 1 - at) * 5_000;
      return { fromAgeMs: toAgeMs + 5_000, toAgeMs, calls, totalMs: ms * calls };
    }),
  );

t.test("a query that has become slow", async (t) => {
  const found = slowdown([1, 1, 1, 1, 40, 40]);
  t.same([found?.beforeMs.toFixed(1), found?.nowMs.toFixed(1), found?.sinceMs], ["1.0", "40.0", 10_000]);
  t.ok(slowdown([1, 40, 40, 40, 40, 40, 40]), "long ago");
  t.ok(slowdown([1, 1, 1, 1, 900, 1, 1, 1, 1, 1, 1, 30, 30, 30]), "after an earlier pile-up");
  t.ok(slowdown([1, 1, 1, 1, 1, 5_000], 1), "one call that is far slower");
  t.equal(slowdown([1, 1, 1, 1, 1, 4], 1), null, "one call that is a little slower");
  t.equal(slowdown([1, 1, 1, 40, 40, 1]), null, "it is fast again");
  t.equal(slowdown([1, 1.4, 0.9, 1.2, 1.6, 1.5]), null, "noise");
  t.equal(slowdown([0.1, 0.1, 0.4, 0.4]), null, "too little to matter");
  t.equal(slowdown([40, 40, 1, 1]), null, "it has become faster");
  t.equal(slowdown([40]), null, "it is new");
});

const statement = (fingerprint: number, calls: number, totalMs: number): StatementUsage => ({
  ...{ fingerprint, database: "app", text: `select q${fingerprint}`, calls, errors: 0, rows: calls, totalMs },
  ...{ longestMs: totalMs, durations: [[40, calls]], shards: [], shardCalls: 0 },
});

function slice(toAgeMs: number, statements: StatementUsage[], keys: Record<string, number> = {}): Slice {
  const sum = (field: "calls" | "totalMs") => statements.reduce((all, each) => all + each[field], 0);
  const total = { calls: sum("calls"), errors: 0, rows: sum("calls"), totalMs: sum("totalMs") };
  const tenants = Object.entries(keys).map(([key, totalMs]) => ({
    ...{ id: Number(key), kind: "key" as const, database: "app", key, shard: "s1", user: null },
    ...{ application: null, calls: 1, errors: 0, rows: 0, totalMs, query: 1, queryLeadMs: 1 },
  }));
  const usage = trimUsage(
    { ...noUsage, total, statements, tenants },
    { statements: 1, brief: 9, tenants: 9 },
  );
  return { fromAgeMs: toAgeMs + 5_000, toAgeMs, usage };
}

const cluster: ClusterUsage = {
  ...{ gaps: [], suspended: false, gateways: ["n1"], upMs: 3_600_000 },
  running: [{ fingerprint: 3, database: "app", text: "lock table t", count: 2, ms: 60_000 }],
  slices: [
    slice(900_000, [statement(1, 10, 990), statement(2, 10, 10)], { 7: 100, 8: 900 }),
    slice(0, [statement(1, 2, 200), statement(2, 10, 800)], { 7: 900, 8: 100 }),
  ],
};

t.test("doctor names a tenant that has risen, also among clients without a tenant", async (t) => {
  const result = tenantsOf(cluster, {});
  const findings = (own: Partial<TenantInfo>) => {
    const tenants = result.tenants.slice(0, 1).flatMap((top) => {
      const client = { ...top, kind: "client" as const, key: null, share: 0.05 };
      return [{ ...top, calls: 20, totalMs: 9_000, earlierShare: 0.1, ...own }, client, client];
    });
    return tenantFindings({ ...result, tenants });
  };
  t.match(findings({}), [
    {
      severity: "warning",
      summary: "The tenant 7 on s1 takes 90 % of all query time, up from 10 %.",
      cause: /includes waits for locks/,
    },
  ]);
  t.same(findings({ earlierShare: 0.9 }), [], "the only tenant has always had most of the time");
  const psql = { kind: "client", key: null, shard: null, application: "psql" } as const;
  t.match(findings(psql), [{ severity: "notice", summary: /^The client psql/ }]);
  t.same(findings({ ...psql, calls: 1, errors: 1 }), [], "one query that has failed");
  t.same(findings({ calls: 19 }), [], "a few long queries");
  t.same(findings({ calls: 100, errors: 90 }), [], "queries that have timed out");
});

t.test("a shard key and a setting with the same value are one tenant", async (t) => {
  const tenant = (id: number, key: string, totalMs: number, database = "app"): TenantUsage => ({
    ...{ id, key, totalMs, database, user: null, application: null },
    ...(key.includes("=") ? { kind: "setting", shard: null } : { kind: "key", shard: "s2" }),
    ...{ calls: 100, errors: 0, rows: 0, query: 1, queryLeadMs: 1 },
  });
  const resultOf = (...periods: [toAgeMs: number, ...tenants: TenantUsage[]][]) => {
    const slices = periods.map(([toAgeMs, ...tenants]): Slice => {
      const total = tenants.reduce(addCosts, noUsage.total);
      return { fromAgeMs: toAgeMs + 5_000, toAgeMs, usage: { ...noUsage, total, tenants } };
    });
    return tenantsOf({ ...cluster, slices }, {});
  };
  const [key, setting] = [tenant(1, "2", 4_500), tenant(2, "app.tenant_id=2", 4_500)];
  const small = [tenant(3, "1", 500), tenant(4, "3", 500)];
  const result = resultOf([5_000, setting], [0, key, ...small]);
  t.equal(result.tenants.length, 3);
  t.has(result.tenants[0], { kind: "key", key: "2", shard: "s2", calls: 200, share: 0.9 });
  t.match(tenantFindings(result), [{ summary: "The tenant 2 on s2 takes 90 % of all query time." }]);
  t.equal(resultOf([900_000, setting], [0, key]).tenants[0]?.earlierShare, 1, "also its earlier share");
  t.equal(resultOf([900_000, key, setting], [0, setting]).tenants[0]?.earlierShare, 1);

  const rows = (one: string, other: string, database?: string): number =>
    resultOf([0, tenant(1, one, 1), tenant(2, other, 1, database)]).tenants.length;
  const uuid = "00112233-4455-6677-8899-aabbccddeeff";
  t.equal(rows(uuid, `app.org=${uuid.toUpperCase()}`), 1);
  t.equal(rows("acme", "app.org=ACME"), 2, "the case of a text matters");
  t.equal(rows("2", "app.org=22"), 2);
  t.equal(rows("2", "app.org=2", "other"), 2, "another database");
  t.equal(rows("app.team=2", "app.org=2"), 2, "two settings");
  t.equal(rows("x".repeat(64), `app.org=${"x".repeat(64)}`), 2, "values that may have been cut");
});

t.test("the recent past is shown, and compared with the time before", async (t) => {
  const { queries, slower, others, total, periodMs } = queriesOf(cluster, {});
  t.equal(periodMs, 300_000);
  t.match(queries, [
    { query: "lock table t", calls: 0, running: 2, meanMs: null },
    { fingerprint: "00000002", calls: 10, share: 0.8 },
  ]);
  t.match(
    slower,
    [{ fingerprint: "00000002", slowdown: { beforeMs: 1, nowMs: 80 } }],
    "it wasn't listed before",
  );
  t.match([total, others], [{ calls: 12 }, { calls: 2, totalMs: 200, share: 0.2 }]);
  t.match(queriesOf(cluster, { last: 3_600_000, sort: "mean", limit: 3 }).queries[1], {
    fingerprint: "00000001",
    calls: 12,
    totalMs: 1_190,
  });
});

t.test("a hot tenant, and what a viewer sees of it", async (t) => {
  t.match(tenantsOf(cluster, {}).tenants[0], { key: "7", share: 0.9, earlierShare: 0.1 });
  t.same(
    tenantsOf(cluster, { hideKeys: true }).tenants.map(({ key }) => key),
    [null, null],
  );
});

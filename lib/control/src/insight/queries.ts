/** `quorate queries` and `quorate tenants`: what has taken the servers' time lately, over all gateways. */
import {
  addCosts,
  addUsages,
  type Cost,
  fingerprintName,
  isSameTenant,
  noCost,
  othersOf,
  percentileMs,
  type RunningUsage,
  type StatementUsage,
  timesOf,
  type Usage,
} from "@quorate/proto/query-usage.ts";
import type { Shard } from "../deployment/deployment.ts";
import type {
  Counts,
  QueriesResult,
  QueryInfo,
  QueryOrder,
  Slowdown,
  TenantInfo,
  TenantsResult,
} from "./queries-types.ts";
import { type Point, slowdownOf } from "./slowdown.ts";
import { type ClusterUsage, fetchUsage } from "./usage.ts";

const defaultPeriodMs = 5 * 60_000;
const defaultLimit = 20;
const maxSlower = 10;

type Selection = {
  /** The length of the period, in milliseconds. */
  readonly last?: number;
  readonly limit?: number;
  readonly database?: string;
};
export type QueriesInput = Selection & { readonly sort?: QueryOrder };
export type TenantsInput = Selection & { readonly hideKeys?: boolean };

const rounded = (ms: number): number => Math.round(ms * 1000) / 1000;
const roundedOrNull = (ms: number | undefined): number | null => (ms === undefined ? null : rounded(ms));
const shareOf = ({ totalMs }: Cost, total: Cost): number =>
  total.totalMs > 0 ? Math.round((totalMs / total.totalMs) * 1e4) / 1e4 : 0;

function countsOf(cost: Cost, total: Cost): Counts {
  const { calls, errors, rows, totalMs } = cost;
  return { calls, errors, rows, totalMs: rounded(totalMs), share: shareOf(cost, total) };
}

/** A slice that reaches into the period counts whole, so the period may be a little longer than was asked for. */
function split({ slices, upMs }: ClusterUsage, lastMs = defaultPeriodMs) {
  const recent = slices.filter(({ toAgeMs }) => toAgeMs < lastMs);
  return {
    periodMs: Math.round(Math.min(upMs, Math.max(lastMs, ...recent.map(({ fromAgeMs }) => fromAgeMs)))),
    recent: addUsages(recent.map(({ usage }) => usage)),
    earlier: slices.filter(({ toAgeMs }) => toAgeMs >= lastMs).map(({ usage }) => usage),
  };
}

function periodOf({ gaps, suspended, gateways }: ClusterUsage, { total }: Usage, listed: readonly Cost[]) {
  const others = countsOf(othersOf(total, listed), total);
  return { gaps, suspended, gateways, total: countsOf(total, total), others };
}

/** The calls and the time of these statements in each slice that is kept, also before the period. */
function pointsOf({ slices }: ClusterUsage, statements: readonly StatementUsage[]): Map<number, Point[]> {
  const points = new Map(statements.map(({ fingerprint }): [number, Point[]] => [fingerprint, []]));
  for (const { fromAgeMs, toAgeMs, usage } of slices) {
    for (const [fingerprint, calls, totalMs] of timesOf(usage)) {
      points.get(fingerprint)?.push({ fromAgeMs, toAgeMs, calls, totalMs });
    }
  }
  return points;
}

function queryInfoOf(
  statement: StatementUsage,
  total: Cost,
  running: RunningUsage | undefined,
  slowdown: Slowdown | null,
): QueryInfo {
  const { fingerprint, database, text, calls, totalMs, longestMs, shards, shardCalls } = statement;
  return {
    fingerprint: fingerprintName(fingerprint),
    database,
    query: text,
    ...countsOf(statement, total),
    meanMs: calls === 0 ? null : rounded(totalMs / calls),
    p50Ms: roundedOrNull(percentileMs(statement, 0.5)),
    p95Ms: roundedOrNull(percentileMs(statement, 0.95)),
    p99Ms: roundedOrNull(percentileMs(statement, 0.99)),
    maxMs: calls === 0 ? null : rounded(longestMs),
    shards: shards
      .map(([shard, calls]) => ({ shard, calls }))
      .sort((one, other) => one.shard.localeCompare(other.shard, "en", { numeric: true })),
    shardCalls,
    running: running?.count ?? 0,
    runningMs: running?.ms ?? 0,
    slowdown: slowdown && {
      ...slowdown,
      beforeMs: rounded(slowdown.beforeMs),
      nowMs: rounded(slowdown.nowMs),
    },
  };
}

/** What still runs counts as time, too, because it may be what keeps all others waiting. */
const measures: Readonly<Record<QueryOrder, (query: QueryInfo) => number>> = {
  time: ({ totalMs, runningMs }) => totalMs + runningMs,
  mean: ({ meanMs, runningMs }) => meanMs ?? runningMs,
  p99: ({ p99Ms, runningMs }) => p99Ms ?? runningMs,
  calls: ({ calls }) => calls,
  rows: ({ rows }) => rows,
  errors: ({ errors }) => errors,
  "shard-calls": ({ shardCalls }) => shardCalls,
};

/** Pure. */
export function queriesOf(cluster: ClusterUsage, input: QueriesInput): QueriesResult {
  const { last, limit = defaultLimit, sort = "time", database } = input;
  const { periodMs, recent } = split(cluster, last);
  const running = new Map(cluster.running.map((each) => [each.fingerprint, each]));
  const unfinished = cluster.running.map(
    ({ fingerprint, database, text }): StatementUsage => ({
      ...{ ...noCost, fingerprint, database, text },
      ...{ longestMs: 0, durations: [], shards: [], shardCalls: 0 },
    }),
  );
  const statements = addUsages([recent, { ...recent, statements: unfinished }]).statements.filter(
    (each) => database === undefined || each.database === database,
  );
  const points = pointsOf(cluster, statements);
  const lostMs = new Map<QueryInfo, number>();
  const all = statements.map((statement) => {
    const own = points.get(statement.fingerprint) ?? [];
    // In some slices it may have been too cheap to be listed. Its calls and its time are known even there.
    const inPeriod = own.filter(({ toAgeMs }) => toAgeMs < (last ?? defaultPeriodMs));
    const calls = inPeriod.reduce((sum, each) => sum + each.calls, 0);
    const totalMs = inPeriod.reduce((sum, each) => sum + each.totalMs, 0);
    const slowdown = slowdownOf(own);
    const whole = { ...statement, calls, totalMs };
    const info = queryInfoOf(whole, recent.total, running.get(statement.fingerprint), slowdown);
    lostMs.set(info, totalMs - calls * (slowdown?.beforeMs ?? 0));
    return info;
  });
  const [measure, time] = [measures[sort], measures.time];
  const queries = all.toSorted((a, b) => measure(b) - measure(a) || time(b) - time(a)).slice(0, limit);
  const slower = all
    .filter(({ slowdown }) => slowdown !== null)
    .sort((a, b) => (lostMs.get(b) ?? 0) - (lostMs.get(a) ?? 0))
    .slice(0, maxSlower);
  return { periodMs, ...periodOf(cluster, recent, queries), queries, slower };
}

/** Pure. */
export function tenantsOf(cluster: ClusterUsage, input: TenantsInput): TenantsResult {
  const { last, limit = defaultLimit, database, hideKeys = false } = input;
  const { periodMs, recent, earlier } = split(cluster, last);
  const before = addUsages(earlier.map((usage) => ({ ...usage, statements: [], brief: [] })));
  const texts = new Map(recent.statements.map(({ fingerprint, text }) => [fingerprint, text]));
  const tenants = recent.tenants
    .filter((each) => database === undefined || each.database === database)
    .sort((one, other) => other.totalMs - one.totalMs)
    .slice(0, limit)
    .map((tenant): TenantInfo => {
      const { kind, key, shard, user, application, query, calls, totalMs } = tenant;
      const earlierCost = before.tenants
        .filter((each) => isSameTenant(tenant, each))
        .reduce(addCosts, noCost);
      const text = texts.get(query);
      return {
        kind,
        database: tenant.database,
        key: hideKeys ? null : key,
        shard,
        user,
        application,
        ...countsOf(tenant, recent.total),
        meanMs: rounded(totalMs / calls),
        earlierShare: before.total.calls === 0 ? null : shareOf(earlierCost, before.total),
        topQuery: text === undefined ? null : { fingerprint: fingerprintName(query), query: text },
      };
    });
  return { periodMs, ...periodOf(cluster, recent, tenants), tenants };
}

export const queries = async (home: Shard, input: QueriesInput = {}): Promise<QueriesResult> =>
  queriesOf(await fetchUsage(home, input.last ?? defaultPeriodMs), input);

export const tenants = async (home: Shard, input: TenantsInput = {}): Promise<TenantsResult> =>
  tenantsOf(await fetchUsage(home, input.last ?? defaultPeriodMs), input);

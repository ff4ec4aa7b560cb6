/**
 * What the statements and tenants of gateways have cost during some time. Workers, gateways, intervals and nodes are all
 * combined by `addUsages`, and `trimUsage` bounds the result.
 */
import { deflateRawSync, inflateRawSync } from "node:zlib";
import { z } from "zod";
import { addOutcomes, outcomesSchema } from "./client-outcomes.ts";
import { gatewayOperations } from "./gateway-questions.ts";

const number = z.number();
const costShape = { calls: number, errors: number, rows: number, totalMs: number };
const costSchema = z.object(costShape);

const statementSchema = z.object({
  ...costShape,
  /** A signed 32-bit number, which also depends on the database. */
  fingerprint: number,
  database: z.string(),
  /** Without constants. */
  text: z.string(),
  longestMs: number,
  /** Pairs of a bucket and its number of calls. The bucket b ends at 2^(b/4) microseconds. */
  durations: z.array(z.tuple([number, number])),
  /** Pairs of a shard and the number of calls that have used it. */
  shards: z.array(z.tuple([z.string(), number])),
  /** Statements that its functions and triggers have run on other shards. */
  shardCalls: number,
});

const tenantSchema = z.object({
  ...costShape,
  /** A hash of what identifies the tenant. It is the same on all gateways, and as confidential as the key. */
  id: number,
  kind: z.enum(["key", "setting", "client"]),
  database: z.string(),
  /** A literal value, which a viewer must not see. */
  key: z.string().nullable(),
  shard: z.string().nullable(),
  user: z.string().nullable(),
  application: z.string().nullable(),
  /** The fingerprint of the statement that has probably taken most of its time, and its lead over all others. */
  query: number,
  queryLeadMs: number,
});

export const usageSchema = z.object({
  /** Of all statements, whether they are listed or not. The rest of it is shown as "others". */
  total: costSchema,
  statements: z.array(statementSchema),
  /** For statements that aren't listed: their fingerprint, calls and time. A cheap query's time is needed once it is slow. */
  brief: z.array(number),
  tenants: z.array(tenantSchema),
});

/** How many clients run a statement now, and for how long the first of them has. */
const runningSchema = statementSchema
  .pick({ fingerprint: true, database: true, text: true })
  .extend({ count: number, ms: number });

/** A pool whose clients wait, because others have kept its server connections for long. */
const fullPoolSchema = z.object({
  /** Null for home. */
  shard: z.string().nullable(),
  database: z.string(),
  user: z.string(),
  waiting: number,
  /** The connections that have been kept for long, and those of them on which no statement runs. */
  kept: number,
  unused: number,
});
const maxFullPools = 100;

/** A gateway's answer to TAKE USAGE: the usage since its last report, and what is true now. */
export const usageReportSchema = z.object({
  usage: usageSchema,
  running: z.array(runningSchema),
  fullPools: z.array(fullPoolSchema).default([]),
  outcomes: outcomesSchema.optional(),
});

const nodeUsageSchema = z.object({
  /** All that watch the node. */
  gateways: gatewayOperations.gateways[1],
  /** Those that it has just asked. */
  asked: z.array(
    z.object({ name: z.string(), problem: z.string().nullable(), running: z.array(runningSchema) }),
  ),
  /** It has no figures from before its start. */
  upMs: number,
  slices: z.array(z.object({ fromAgeMs: number, toAgeMs: number, packed: z.string() })),
});

export const usageOperations = {
  /** On a node of home: what it has collected from gateways. `also`: it asks these besides its own. */
  usage: [z.object({ also: z.array(z.string()) }), nodeUsageSchema.extend({ suspended: z.boolean() })],
} as const;

export type RunningUsage = z.infer<typeof runningSchema>;
export type FullPool = z.infer<typeof fullPoolSchema>;
export type UsageReport = z.infer<typeof usageReportSchema>;
export type NodeUsage = z.infer<typeof nodeUsageSchema>;
export type UsageSlice = NodeUsage["slices"][number];
export type Cost = z.infer<typeof costSchema>;
export type StatementUsage = z.infer<typeof statementSchema>;
export type TenantUsage = z.infer<typeof tenantSchema>;
export type Usage = z.infer<typeof usageSchema>;
export type UsageLimits = { readonly statements: number; readonly brief: number; readonly tenants: number };

export const noCost: Cost = { calls: 0, errors: 0, rows: 0, totalMs: 0 };
export const noUsage: Usage = { total: noCost, statements: [], brief: [], tenants: [] };
/** Of a gateway's report, and of each interval that a sidecar keeps. */
export const usageLimits: UsageLimits = { statements: 100, brief: 1_000, tenants: 50 };

/** For how long a sidecar keeps what gateways have reported. */
export const keptUsageMs = 3 * 3_600_000;

export const packUsage = (usage: Usage): string =>
  deflateRawSync(JSON.stringify(usage), { level: 1 }).toString("base64");
export const unpackUsage = (packed: string): Usage =>
  JSON.parse(inflateRawSync(Buffer.from(packed, "base64")).toString());

/** As it is shown and typed. */
export const fingerprintName = (fingerprint: number): string =>
  (fingerprint >>> 0).toString(16).padStart(8, "0");

export const addCosts = (one: Cost, other: Cost): Cost => ({
  calls: one.calls + other.calls,
  errors: one.errors + other.errors,
  rows: one.rows + other.rows,
  totalMs: one.totalMs + other.totalMs,
});

/** What `total` has beyond the listed entries. */
export function othersOf(total: Cost, listed: readonly Cost[]): Cost {
  const sum = listed.reduce(addCosts, noCost);
  const calls = Math.max(0, total.calls - sum.calls);
  return {
    calls,
    errors: Math.max(0, total.errors - sum.errors),
    rows: Math.max(0, total.rows - sum.rows),
    totalMs: calls === 0 ? 0 : Math.max(0, total.totalMs - sum.totalMs),
  };
}

function addPairs<Key>(one: readonly [Key, number][], other: readonly [Key, number][]): [Key, number][] {
  const sums = new Map(one);
  for (const [key, count] of other) {
    sums.set(key, (sums.get(key) ?? 0) + count);
  }
  return [...sums];
}

const addStatements = (one: StatementUsage, other: StatementUsage): StatementUsage => ({
  ...one,
  ...addCosts(one, other),
  text: one.text || other.text,
  longestMs: Math.max(one.longestMs, other.longestMs),
  durations: addPairs(one.durations, other.durations),
  shards: addPairs(one.shards, other.shards),
  shardCalls: one.shardCalls + other.shardCalls,
});

/** `other` is the later one, so it knows the shard of a key that has moved. */
const addTenants = (one: TenantUsage, other: TenantUsage): TenantUsage => ({
  ...one,
  ...addCosts(one, other),
  key: one.key ?? other.key,
  shard: other.shard ?? one.shard,
  query: one.queryLeadMs >= other.queryLeadMs ? one.query : other.query,
  queryLeadMs: Math.abs(one.queryLeadMs + (one.query === other.query ? 1 : -1) * other.queryLeadMs),
});

function addBy<Entry>(
  entries: readonly Entry[],
  keyOf: (entry: Entry) => number,
  add: (one: Entry, other: Entry) => Entry,
): Entry[] {
  const sums = new Map<number, Entry>();
  for (const entry of entries) {
    const before = sums.get(keyOf(entry));
    sums.set(keyOf(entry), before === undefined ? entry : add(before, entry));
  }
  return [...sums.values()];
}

export type BriefCost = readonly [fingerprint: number, calls: number, totalMs: number];

const briefOf = ({ fingerprint, calls, totalMs }: StatementUsage): BriefCost => [fingerprint, calls, totalMs];

function readBrief(brief: readonly number[]): BriefCost[] {
  return Array.from({ length: Math.floor(brief.length / 3) }, (_, index) => [
    brief[3 * index] as number,
    brief[3 * index + 1] as number,
    brief[3 * index + 2] as number,
  ]);
}

const addBrief = (entries: readonly BriefCost[]): BriefCost[] =>
  addBy(
    entries,
    ([fingerprint]) => fingerprint,
    (one, other) => [one[0], one[1] + other[1], one[2] + other[2]],
  );

/** The calls and the time of every statement that is known, listed or not. */
export const timesOf = ({ statements, brief }: Usage): BriefCost[] =>
  addBrief([...statements.map(briefOf), ...readBrief(brief)]);

/** Gateways cut a key, and the value of a setting, at this length. */
export const longestTenantValue = 64;
const uuid = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i;

/** The database with the key, or with the setting's value. Undefined if that isn't known in full. */
function tenantNameOf({ kind, database, key }: TenantUsage): string | undefined {
  const value = kind === "setting" ? key?.slice(key.indexOf("=") + 1) : (key ?? undefined);
  return value === undefined || value.length >= longestTenantValue
    ? undefined
    : `${database}\0${uuid.test(value) ? value.toLowerCase() : value}`;
}

/** A setting whose value is a shard key names that key's tenant, whose statements on single tables have no key. */
export function isSameTenant(one: TenantUsage, other: TenantUsage): boolean {
  const name = one.kind === other.kind ? undefined : tenantNameOf(one);
  return one.id === other.id || (name !== undefined && name === tenantNameOf(other));
}

/** Adds the entries of settings to those of the same tenants' keys. */
function joinTenants(tenants: readonly TenantUsage[]): TenantUsage[] {
  const keys = tenants.filter(({ kind }) => kind === "key");
  const idsOfKeys = new Map(keys.map((each) => [tenantNameOf(each), each.id]));
  idsOfKeys.delete(undefined);
  const idOf = (each: TenantUsage): number =>
    each.kind === "key" ? each.id : (idsOfKeys.get(tenantNameOf(each)) ?? each.id);
  // A sum has the kind and the name of its first entry.
  return addBy([...keys, ...tenants.filter(({ kind }) => kind !== "key")], idOf, addTenants);
}

/** The earliest should come first. */
export function addUsages(usages: readonly Usage[]): Usage {
  return {
    total: usages.map(({ total }) => total).reduce(addCosts, noCost),
    statements: addBy(
      usages.flatMap(({ statements }) => statements),
      ({ fingerprint }) => fingerprint,
      addStatements,
    ),
    brief: addBrief(usages.flatMap(({ brief }) => readBrief(brief))).flat(),
    tenants: joinTenants(
      addBy(
        usages.flatMap(({ tenants }) => tenants),
        ({ id }) => id,
        addTenants,
      ),
    ),
  };
}

const byTime = (one: Cost, other: Cost): number => other.totalMs - one.totalMs;

/** Besides the time, a list can be ordered by these. Each may claim a tenth of the places. */
const otherMeasures = ["errors", "shardCalls", "calls", "rows", "longestMs"] as const;

/** Keeps the costliest entries, and orders them by their time. */
export function trimUsage({ total, statements, brief, tenants }: Usage, limits: UsageLimits): Usage {
  const ordered = statements.toSorted(byTime);
  const kept = new Set(ordered.length <= limits.statements ? ordered : []);
  for (const measure of kept.size === 0 ? otherMeasures : []) {
    const having = ordered.filter((each) => each[measure] > 0);
    for (const each of having.sort((a, b) => b[measure] - a[measure]).slice(0, limits.statements / 10)) {
      kept.add(each);
    }
  }
  for (const each of ordered) {
    if (kept.size < limits.statements) {
      kept.add(each);
    }
  }
  const rest = addBrief([...ordered.filter((each) => !kept.has(each)).map(briefOf), ...readBrief(brief)]);
  return {
    total,
    statements: ordered.filter((each) => kept.has(each)),
    // Of too many, the frequent ones are kept: they are the ones that hurt when they become slow.
    brief: rest
      .sort((one, other) => other[1] - one[1] || other[2] - one[2])
      .slice(0, limits.brief)
      .flat(),
    tenants: tenants.toSorted(byTime).slice(0, limits.tenants),
  };
}

/** Keeps those that have run longest. */
export const addRunning = (running: readonly RunningUsage[]): RunningUsage[] =>
  addBy(
    running,
    ({ fingerprint }) => fingerprint,
    (one, other) => ({ ...one, count: one.count + other.count, ms: Math.max(one.ms, other.ms) }),
  )
    .sort((one, other) => other.ms - one.ms)
    .slice(0, usageLimits.statements);

/** Of the workers of one gateway. */
export const addReports = (reports: readonly UsageReport[]): UsageReport => ({
  usage: trimUsage(addUsages(reports.map(({ usage }) => usage)), usageLimits),
  running: addRunning(reports.flatMap(({ running }) => running)),
  fullPools: reports.flatMap(({ fullPools }) => fullPools).slice(0, maxFullPools),
  outcomes: addOutcomes(reports.flatMap(({ outcomes }) => outcomes ?? [])),
});

/** The time that this share of the calls didn't exceed, as the middle of its bucket. Undefined without calls. */
export function percentileMs({ durations, longestMs }: StatementUsage, share: number): number | undefined {
  let left = durations.reduce((sum, [, calls]) => sum + calls, 0) * share;
  for (const [bucket, calls] of durations.toSorted(([one], [other]) => one - other)) {
    left -= calls;
    if (left <= 0) {
      return Math.min(longestMs, 0.001 * 2 ** ((bucket - 0.5) / 4));
    }
  }
  return undefined;
}

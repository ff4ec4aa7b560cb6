/**
 * The results of `queries` and `tenants`. Texts and names are as clients chose them, so whoever shows them must escape
 * them. Queries have no constants. A tenant's `key` is a literal value: for a viewer, pass `hideKeys: true`.
 */
import type { Coverage } from "./live-types.ts";

export type Counts = {
  /** Executions that have ended, including those that failed. */
  readonly calls: number;
  readonly errors: number;
  /** Rows that clients received. */
  readonly rows: number;
  readonly totalMs: number;
  /** The part of all statements' time, from 0 to 1. */
  readonly share: number;
};

/** A query takes much longer now than it did before. */
export type Slowdown = {
  /** The usual time of a call before and after the change. */
  readonly beforeMs: number;
  readonly nowMs: number;
  /** About how long ago it changed. */
  readonly sinceMs: number;
};

export type QueryInfo = Counts & {
  /** As in the console's SHOW QUERIES, KILL QUERY and BAN QUERY. */
  readonly fingerprint: string;
  readonly database: string;
  readonly query: string;
  /** These five are null while no call has ended. The percentiles are accurate to about 10 %. */
  readonly meanMs: number | null;
  readonly p50Ms: number | null;
  readonly p95Ms: number | null;
  readonly p99Ms: number | null;
  readonly maxMs: number | null;
  /** How many calls have used each shard. It is empty in a database without shards. */
  readonly shards: readonly { readonly shard: string; readonly calls: number }[];
  /** Statements that its functions and triggers have run on other shards. */
  readonly shardCalls: number;
  /** How many clients run it now, and for how long the first of them has. */
  readonly running: number;
  readonly runningMs: number;
  readonly slowdown: Slowdown | null;
};

type Period = Coverage & {
  /** The figures cover this time up to now. It is less than was asked for if no sidecar has run for so long. */
  readonly periodMs: number;
  /** The gateways that have just reported. */
  readonly gateways: readonly string[];
  readonly total: Counts;
  /** Everything that the list leaves out. */
  readonly others: Counts;
};

export const queryOrders = ["time", "mean", "p99", "calls", "rows", "errors", "shard-calls"] as const;
export type QueryOrder = (typeof queryOrders)[number];

export type QueriesResult = Period & {
  readonly queries: readonly QueryInfo[];
  /** Those with a slowdown, whether or not they are in `queries`. The one that loses most time comes first. */
  readonly slower: readonly QueryInfo[];
};

export type TenantInfo = Counts & {
  /**
   * `key`: statements with one shard key, which they name or get from a policy. `setting`: sessions whose `search_path`
   * or tenant setting has one value. `client`: all other statements of one role and application.
   */
  readonly kind: "key" | "setting" | "client";
  readonly database: string;
  /** The shard key, or the setting as `name=value`. Null for the kind `client`, and if it is hidden or unknown. */
  readonly key: string | null;
  /** Only for the kind `key`. */
  readonly shard: string | null;
  /** Only for the kind `client`. */
  readonly user: string | null;
  readonly application: string | null;
  readonly meanMs: number;
  /** Its share before this period. Null: nothing is known of that time. */
  readonly earlierShare: number | null;
  /** The query that has probably taken most of its time. */
  readonly topQuery: { readonly fingerprint: string; readonly query: string } | null;
};

export type TenantsResult = Period & { readonly tenants: readonly TenantInfo[] };

/** Prints the results of `queries` and `tenants`. */
import { formatDuration } from "@quorate/common";
import type {
  Counts,
  QueriesResult,
  QueryInfo,
  TenantInfo,
  TenantsResult,
} from "@quorate/control/insight/queries-types.ts";
import { formatTable } from "@quorate/control/status/cluster-status.ts";

const longestQuery = 100;

/** Clients choose these texts, so they must not control the terminal, begin a line, or reverse one. */
const plain = (text: string): string => text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, "?");

/** The end of a query often has the condition that tells it from similar ones. */
function shortened(text: string): string {
  const characters = [...plain(text)];
  const half = longestQuery / 2 - 3;
  return characters.length <= longestQuery
    ? characters.join("")
    : `${characters.slice(0, half).join("")} ... ${characters.slice(-half).join("")}`;
}

function time(ms: number | null): string {
  if (ms === null) {
    return "-";
  }
  if (ms >= 100_000) {
    return formatDuration(ms);
  }
  const [value, unit] = ms >= 1_000 ? [ms / 1_000, "s"] : [ms, "ms"];
  return `${value.toFixed(value < 1 ? 2 : value < 10 ? 1 : 0)} ${unit}`;
}

const count = (value: number): string => value.toLocaleString("en-US");
const percent = (share: number): string =>
  share > 0 && share < 0.005 ? "<1%" : `${Math.round(share * 100)}%`;

/** `other`: its cell in the row of all that isn't listed. */
type Column<Row> = readonly [title: string, cell: (row: Row) => string, other?: (others: Counts) => string];

const counted = (title: string, cell: (row: Counts) => string): Column<Counts> => [title, cell, cell];
const share = counted("SHARE", (row) => percent(row.share));
const totalTime = counted("TIME", (row) => time(row.totalMs));
const calls = counted("CALLS", (row) => count(row.calls));
const rows = counted("ROWS", (row) => count(row.rows));
const errors = counted("ERRORS", (row) => count(row.errors));

function databaseOf<Row extends { readonly database: string }>(all: readonly Row[]): Column<Row> | false {
  return new Set(all.map(({ database }) => database)).size > 1 && ["DATABASE", (row) => plain(row.database)];
}

function table<Row>(given: readonly (Column<Row> | false)[], all: readonly Row[], others: Counts): string[] {
  const columns = given.filter((column) => column !== false);
  return formatTable([
    columns.map(([title]) => title),
    ...all.map((row) => columns.map(([, cell]) => cell(row))),
    ...(others.calls === 0 ? [] : [columns.map(([, , other]) => other?.(others) ?? "")]),
  ]);
}

/** What is missing comes first, so that nobody takes a part for the whole. */
function heading({ gaps, suspended, gateways, total, periodMs }: QueriesResult | TenantsResult): string[] {
  const through = `${gateways.length} gateway${gateways.length === 1 ? "" : "s"}`;
  const statements = `${count(total.calls)} statement${total.calls === 1 ? "" : "s"}`;
  return [
    ...gaps.map(({ kind, name, reason }) => `INCOMPLETE: ${kind} ${plain(name)}: ${plain(reason)}`),
    ...(suspended ? ["The cluster is suspended."] : []),
    ...(gateways.length + gaps.length === 0 && !suspended
      ? ["No gateway is connected to the cluster. Only statements that pass through a gateway are counted."]
      : []),
    `In the last ${formatDuration(periodMs)}, ${statements} through ${through} took ${time(total.totalMs)}.`,
  ];
}

function slowerLines({ fingerprint, query, slowdown }: QueryInfo): string[] {
  if (slowdown === null) {
    return [];
  }
  const { beforeMs, nowMs, sinceMs } = slowdown;
  const change = `${time(beforeMs)} before, ${time(nowMs)} now`;
  return [
    `SLOWER: ${fingerprint} has taken ${count(Math.round(nowMs / beforeMs))} times as long for about ${formatDuration(sinceMs)} (${change}):`,
    `  ${plain(query)}`,
  ];
}

/** Of a query on one shard at a time, it says on how many it has run. */
function shardsOf({ shards, calls }: QueryInfo): string {
  const perCall = shards.reduce((sum, each) => sum + each.calls, 0) / Math.max(1, calls);
  if (shards.length <= 1) {
    return shards[0]?.shard ?? "-";
  }
  return `${Number(Math.max(1, perCall).toFixed(1))} of ${shards.length}`;
}

const historyHint = '"quorate history" shows whether DDL, a setting or a leader change came just before.';

export function formatQueries(result: QueriesResult): string {
  const { queries, slower, others } = result;
  const columns: (Column<QueryInfo> | false)[] = [
    ["FINGERPRINT", (row) => row.fingerprint, () => "others"],
    share,
    totalTime,
    calls,
    ["MEAN", (row) => time(row.meanMs)],
    ["P50", (row) => time(row.p50Ms)],
    ["P99", (row) => time(row.p99Ms)],
    rows,
    errors,
    queries.some(({ running }) => running > 0) && [
      "RUNNING",
      (row) => (row.running === 0 ? "-" : `${row.running} for ${time(row.runningMs)}`),
    ],
    queries.some(({ shards }) => shards.length > 0) && ["SHARDS", shardsOf],
    queries.some(({ shardCalls }) => shardCalls > 0) && ["SHARD CALLS", (row) => count(row.shardCalls)],
    databaseOf(queries),
    ["QUERY", (row) => shortened(row.query)],
  ];
  const parts = [
    heading(result),
    [...slower.flatMap(slowerLines), ...(slower.length === 0 ? [] : [historyHint])],
    queries.length === 0 ? [] : table(columns, queries, others),
  ];
  return paragraphs(parts);
}

const paragraphs = (parts: readonly (readonly string[])[]): string =>
  parts.flatMap((lines) => (lines.length === 0 ? [] : lines.join("\n"))).join("\n\n");

function tenantName({ kind, key, user, application }: TenantInfo): string {
  if (kind === "client") {
    return plain(`role ${user}${application ? `, application ${application}` : ""}`);
  }
  return key === null ? `a ${kind} (not shown)` : plain(kind === "key" ? `key ${key}` : key);
}

export function formatTenants(result: TenantsResult): string {
  const { tenants, others } = result;
  const columns: (Column<TenantInfo> | false)[] = [
    ["TENANT", tenantName, () => "others"],
    tenants.some(({ shard }) => shard !== null) && ["SHARD", (row) => row.shard ?? "-"],
    share,
    tenants.some(({ earlierShare }) => earlierShare !== null) && [
      "BEFORE",
      (row) => percent(row.earlierShare ?? 0),
    ],
    totalTime,
    calls,
    ["MEAN", (row) => time(row.meanMs)],
    rows,
    errors,
    databaseOf(tenants),
    [
      "TOP QUERY",
      ({ topQuery }) => (topQuery === null ? "-" : `${topQuery.fingerprint} ${shortened(topQuery.query)}`),
    ],
  ];
  return paragraphs([heading(result), tenants.length === 0 ? [] : table(columns, tenants, others)]);
}

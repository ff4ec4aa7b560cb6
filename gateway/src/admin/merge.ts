/** Several workers' answers made one: rows added up or put behind each other, metrics sorted by name. */

import { addReports, type UsageReport } from "@quorate/proto/query-usage.ts";
import { Histogram, type Latency } from "../stats/histogram.ts";
import type { Cell, Table } from "../stats/table.ts";

export type Part = { readonly table: Table; readonly latency: Latency };

/** Which rows belong together, and which of their columns aren't added up. */
type Shape = { readonly keys: ReadonlySet<string>; readonly maxima: ReadonlySet<string> };

const pools: Shape = {
  keys: new Set(["database", "user", "role", "node", "term", "shard"]),
  maxima: new Set(["maxwait_ms", "paused", "lease", "lease_used"]),
};
const queries: Shape = {
  keys: new Set(["fingerprint", "database", "banned_by", "since", "until"]),
  maxima: new Set(["longest_ms", "running_ms", "query"]),
};

export function mergeTables(words: readonly string[], parts: readonly Part[]): Table {
  const tables = parts.map((part) => part.table);
  const first = tables[0] as Table;
  if (words[0] === "PAUSED") {
    return { ...first, rows: tables.flatMap((table) => table.rows) };
  }
  if (words[0] === "TAKE") {
    return mergeUsage(tables);
  }
  switch ((words[1] ?? "").toUpperCase()) {
    case "CLIENTS":
    case "SERVERS":
    case "SESSIONS":
    case "SESSION":
      return { ...first, rows: tables.flatMap((table) => table.rows) };
    case "POOLS":
    case "DATABASES":
      return { ...first, rows: mergeRows(first.columns, tables, pools) };
    case "QUERIES":
      return { ...first, rows: hottestFirst(first.columns, mergeRows(first.columns, tables, queries)) };
    case "BANS":
    case "QUERY":
      return { ...first, rows: mergeRows(first.columns, tables, queries) };
    case "STATS":
      return { ...first, rows: mergeStats(tables, addUp(parts.map((part) => part.latency))) };
    default:
      return first;
  }
}

/** Each table has one cell, with the JSON of a worker's report. */
function mergeUsage(tables: readonly Table[]): Table {
  const reports = tables.map(({ rows }): UsageReport => JSON.parse(String(rows[0]?.[0])));
  return { ...(tables[0] as Table), rows: [[JSON.stringify(addReports(reports))]] };
}

/** By the time that they have taken. What still runs counts, too: it may be what keeps all others waiting. */
export function hottestFirst(columns: readonly string[], rows: Cell[][]): Cell[][] {
  const [total, running] = [columns.indexOf("total_ms"), columns.indexOf("running_ms")];
  const heat = (row: Cell[]): number => Number(row[total]) + Number(row[running]);
  return rows.sort((left, right) => heat(right) - heat(left));
}

function mergeRows(columns: readonly string[], tables: readonly Table[], { keys, maxima }: Shape): Cell[][] {
  const merged = new Map<string, Cell[]>();
  for (const row of tables.flatMap((table) => table.rows)) {
    const key = columns.map((name, at) => (keys.has(name) ? String(row[at]) : "")).join("\0");
    const sum = merged.get(key);
    if (sum === undefined) {
      merged.set(key, [...row]);
      continue;
    }
    for (const [at, name] of columns.entries()) {
      const left = sum[at] ?? null;
      const right = row[at] ?? null;
      if (keys.has(name) || left === null || right === null) {
        continue;
      }
      if (maxima.has(name)) {
        sum[at] = left > right ? left : right;
      } else if (typeof left === "number" && typeof right === "number") {
        sum[at] = left + right;
      }
    }
  }
  return [...merged.values()];
}

function mergeStats(tables: readonly Table[], latency: Histogram): Cell[][] {
  const sums = new Map<string, Cell>();
  for (const [name, value] of tables.flatMap((table) => table.rows as (readonly [string, Cell])[])) {
    const before = sums.get(name);
    sums.set(name, typeof before === "number" && typeof value === "number" ? before + value : value);
  }
  for (const [name, value] of latencyRows(latency)) {
    sums.set(name, value);
  }
  return [...sums];
}

/** The rows of SHOW STATS that can't be added up. */
export function latencyRows(latency: Histogram): [string, Cell][] {
  const ms = (share: number) => latency.percentileMs(share).toFixed(3);
  return [
    ["latency_ms_mean", latency.count === 0 ? 0 : (latency.sumMs / latency.count).toFixed(3)],
    ["latency_ms_p50", ms(0.5)],
    ["latency_ms_p95", ms(0.95)],
    ["latency_ms_p99", ms(0.99)],
  ];
}

function addUp(latencies: readonly Latency[]): Histogram {
  const sum = new Histogram();
  for (const each of latencies) {
    sum.include(each);
  }
  return sum;
}

/** Samples of one name stand together, below one HELP and TYPE. */
export function mergeMetrics(texts: readonly string[]): string {
  const groups = new Map<string, { head: string[]; samples: string[] }>();
  for (const text of texts) {
    let name = "";
    for (const line of text.split("\n")) {
      if (line === "") {
        continue;
      }
      if (line.startsWith("# ")) {
        name = line.split(" ")[2] ?? "";
      }
      let group = groups.get(name);
      if (group === undefined) {
        group = { head: [], samples: [] };
        groups.set(name, group);
      }
      if (!line.startsWith("# ")) {
        group.samples.push(line);
      } else if (!group.head.includes(line)) {
        group.head.push(line);
      }
    }
  }
  return [...groups.values()]
    .flatMap((group) => [...group.head, ...group.samples].map((line) => `${line}\n`))
    .join("");
}

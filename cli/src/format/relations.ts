/** The readable output of quorate tables, indexes and vacuum. */
import { formatBytes } from "@quorate/backup/backup-report.ts";
import type { Target } from "@quorate/control/deployment/target.ts";
import type {
  IndexesResult,
  IndexInfo,
  RunningVacuum,
  TableInfo,
  TablesResult,
  VacuumHolder,
  VacuumResult,
} from "@quorate/control/insight/live-types.ts";
import { briefTime, counted } from "@quorate/control/insight/remedies.ts";
import { placeName } from "@quorate/control/insight/snapshot.ts";
import { type Column, commandFor, coverageLines, table, wrap } from "./layout.ts";
import { sessionFacts } from "./sessions.ts";

const maxHolders = 3;

const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const number = (value: number): string => compact.format(value);
const size = (bytes: number | null): string =>
  bytes === null ? "-" : bytes === 0 ? "0" : formatBytes(bytes);

function growth({ growth }: Pick<TableInfo, "growth">): string {
  const sign = growth === null || growth.bytes === 0 ? "" : growth.bytes < 0 ? "-" : "+";
  return sign + size(growth && Math.abs(growth.bytes));
}

type Named = { readonly database: string; readonly name: string };

/** The database has a column only if the rows are of several. */
const nameColumns = (title: string, rows: readonly Named[]): Column<Named>[] => [
  ...(new Set(rows.map(({ database }) => database)).size > 1
    ? [["DATABASE", "text", ({ database }) => database] as Column<Named>]
    : []),
  [title, "text", ({ name }) => name],
];

function frame(
  result: TablesResult | IndexesResult,
  rows: readonly (TableInfo | IndexInfo)[],
  total: string,
  body: readonly string[],
): string[] {
  if (rows.length === 0) {
    return [...coverageLines(result), ...(result.suspended ? [] : [`${total} found.`])];
  }
  const databases = new Set(rows.map(({ database }) => database));
  const overMs = rows.find((row) => row.growth !== null)?.growth?.overMs;
  const since = result.countedSince?.slice(0, 16).replace("T", " ");
  const notes = [
    overMs === undefined
      ? "Growth isn't known yet, because there are no earlier sizes."
      : `Growth is that of the last ${briefTime(overMs)}.`,
    "Bloat is an estimate.",
    since === undefined
      ? ""
      : `Scans are those of all nodes, each of which has counted at least since ${since} UTC.`,
  ];
  const isOne = databases.size === 1 && rows.length === result.total;
  return [
    ...coverageLines(result),
    ...wrap(
      `${total} with ${formatBytes(result.totalBytes)}${isOne ? ` in the database ${rows[0]?.database}` : ""}`,
    ),
    "",
    ...body,
    ...(result.total > rows.length
      ? [`and ${result.total - rows.length} more. Raise --limit to see them.`]
      : []),
    "",
    ...wrap(notes.join(" ")),
  ];
}

export function tableLines(result: TablesResult): string[] {
  const { tables, total } = result;
  const columns: Column<TableInfo>[] = [
    ...nameColumns("TABLE", tables),
    ["SIZE", "number", ({ totalBytes }) => size(totalBytes)],
    ["GROWTH", "number", growth],
    ["BLOAT", "number", ({ bloatBytes }) => size(bloatBytes)],
    ["ROWS", "number", ({ liveRows }) => number(liveRows)],
    ["DEAD", "number", ({ deadRows }) => number(deadRows)],
    ["WRITES", "number", ({ writes }) => number(writes)],
    ["SEQ SCANS", "number", ({ sequentialScans }) => number(sequentialScans)],
    ["IDX SCANS", "number", ({ indexScans }) => number(indexScans)],
  ];
  return frame(result, tables, counted(total, "table"), table(columns, tables));
}

export function indexLines(result: IndexesResult): string[] {
  const { indexes, total } = result;
  const columns: Column<IndexInfo>[] = [
    ...nameColumns("INDEX", indexes),
    ["TABLE", "text", (index) => index.table],
    ["SIZE", "number", ({ bytes }) => size(bytes)],
    ["GROWTH", "number", growth],
    ["BLOAT", "number", ({ bloatBytes }) => size(bloatBytes)],
    ["SCANS", "number", ({ scans }) => number(scans)],
    [
      "USE",
      "fixed",
      ({ use, scans, followerScans }) => (use === "used" && scans === followerScans ? "on followers" : use),
    ],
  ];
  return frame(result, indexes, counted(total, "index", "indexes"), table(columns, indexes));
}

function holderLines(holder: VacuumHolder, target: Target): string[] {
  const { kind, name, session, onFollower, xidAge, catalogsOnly, advice, command } = holder;
  const names = {
    session: `Session ${name}`,
    prepared: "A prepared transaction",
    slot: `The slot ${name}`,
    replica: `The replica ${name}`,
  };
  const where = `on the ${onFollower ? "follower" : "leader"} ${placeName(holder)}`;
  return [
    ...wrap(
      `${names[kind]} ${where} holds vacuum${catalogsOnly ? " of the catalogs" : ""} back by ${counted(xidAge, "transaction")}`,
    ),
    ...(session === null ? [] : sessionFacts(session)),
    ...(onFollower ? ["  The leader keeps dead rows for it, because hot_standby_feedback is on."] : []),
    ...wrap(advice, "  "),
    `    ${commandFor(command, target)}`,
    "",
  ];
}

const runningColumns: readonly Column<RunningVacuum>[] = [
  ["VACUUM RUNS ON", "text", (each) => each.table],
  ["DATABASE", "text", ({ database }) => database],
  ["NODE", "text", placeName],
  ["PHASE", "text", ({ phase }) => phase],
  ["SCANNED", "number", ({ scanned }) => `${Math.floor(100 * scanned)} %`],
  ["FOR", "number", ({ runningMs }) => briefTime(runningMs)],
];

export function vacuumLines(result: VacuumResult, target: Target): string[] {
  const { holders, running, tables, oldest, gaps } = result;
  if (oldest === null) {
    return coverageLines(result);
  }
  const columns: Column<TableInfo>[] = [
    ...nameColumns("TABLE", tables),
    ["DEAD ROWS", "number", ({ deadRows }) => number(deadRows)],
    ["LIVE ROWS", "number", ({ liveRows }) => number(liveRows)],
    ["SIZE", "number", ({ totalBytes }) => size(totalBytes)],
    [
      "LAST VACUUM",
      "fixed",
      ({ vacuumedAgoMs }) => (vacuumedAgoMs === null ? "none known" : `${briefTime(vacuumedAgoMs)} ago`),
    ],
    ["AUTOVACUUM", "fixed", ({ autovacuum }) => (autovacuum ? "on" : "OFF")],
  ];
  const { database, shard, xidAge, multixactAge } = oldest;
  const share = Math.floor((100 * Math.max(xidAge, multixactAge)) / 2 ** 31);
  return [
    ...coverageLines(result),
    ...(holders.length === 0
      ? [`Nothing holds vacuum back${gaps.length === 0 ? "" : " on the nodes that have answered"}.`, ""]
      : []),
    ...holders.slice(0, maxHolders).flatMap((holder) => holderLines(holder, target)),
    ...(holders.length > maxHolders
      ? [`--json also shows ${counted(holders.length - maxHolders, "younger one")}.`, ""]
      : []),
    ...(tables.length === 0 ? [] : [...table(columns, tables), ""]),
    ...(running.length === 0 ? [] : [...table(runningColumns, running), ""]),
    ...wrap(
      `Wraparound: ${share} % of the way. The oldest database is ${database}${shard === null ? "" : ` on ${shard}`}, at ${counted(xidAge, "transaction")} and ${counted(multixactAge, "multixact")}.`,
    ),
  ];
}

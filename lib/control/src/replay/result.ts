/** Pure: the result of a replay, and its report for people. */
import {
  type Case,
  type Coverage,
  type EmptyStatement,
  type SlowStatement,
  type Tally,
  uncomparedReason,
} from "@quorate/sharding/replay/index.ts";
import { counted } from "../report.ts";
import type { ShardWork, TableVerdict } from "./tables.ts";

type TableCase = Pick<Case, "reason" | "plain" | "sharded"> & { readonly table: string };

export type ReplayResult = {
  /** There are no differences, no refusals and no doubts. Slower statements don't count, because times vary. */
  readonly passed: boolean;
  readonly database: string;
  readonly statements: Readonly<Tally["counts"]>;
  readonly differences: readonly Case[];
  readonly refusals: readonly Case[];
  readonly slower: readonly SlowStatement[];
  readonly tables: {
    readonly compared: number;
    readonly differences: readonly TableCase[];
    readonly expected: readonly TableCase[];
  };
  readonly expected: readonly Case[];
  readonly failed: readonly Case[];
  /** These have succeeded on all copies, but have never returned or changed a row. */
  readonly empty: readonly EmptyStatement[];
  readonly leftOut: Readonly<Record<string, number>>;
  readonly shards: readonly ShardWork[];
  /** Why the replay proves little, even without a difference. */
  readonly doubts: readonly string[];
};

const maxShownCases = 20;
const maxShownCharacters = 160;

const sumOf = (counts: ReplayResult["statements"]): number =>
  Object.values(counts).reduce((sum, count) => sum + count, 0);

/** `missing`: how many of the statements that were left out may be the application's. */
type Run = Pick<ReplayResult, "database" | "leftOut" | "shards"> & { readonly missing: number };

type Played = { readonly tally: Tally; readonly coverage: Coverage };

function doubtsAbout(
  { shards, missing }: Run,
  { tally: { counts }, coverage }: Played,
  expected: readonly TableCase[],
): string[] {
  const writes = shards.some(({ rowsWritten }) => rowsWritten > 0);
  const used = shards.filter(({ rowsRead, rowsWritten }) => (writes ? rowsWritten : rowsRead) > 0);
  const doubts: string[] = [];
  if (used.length === 0) {
    doubts.push("The workload has used no row of a sharded table. Record one that does.");
  } else if (used.length === 1) {
    doubts.push(
      `The workload's tenants aren't on different shards: it has ${writes ? "written" : "read"} sharded tables only on ${used[0]?.shard}. Record one with more tenants.`,
    );
  }
  if (2 * counts.failed > sumOf(counts)) {
    doubts.push(
      "Most statements have failed on all copies. Give --to-time the time at which the recording began, and check the role.",
    );
  } else if (coverage.isPoor) {
    doubts.push(
      "Most of the distinct statements, or of the writes among them, have always failed or found no row. Give --to-time the time at which the recording began, and check the role.",
    );
  }
  if (missing > sumOf(counts)) {
    doubts.push(
      'Most statements weren\'t replayed, for the reasons under "Not replayed" (leftOut in the JSON).',
    );
  }
  for (const { table } of expected.filter(({ reason }) => reason === uncomparedReason)) {
    doubts.push(
      `The table ${oneLine(table)} couldn't be compared, because even the copies without shards have different numbers of rows. Leave out the statements that write it by chance or by the clock.`,
    );
  }
  return doubts;
}

export function resultOf(run: Run, played: Played, verdicts: readonly TableVerdict[]): ReplayResult {
  const tablesWith = (kind: "different" | "expected"): TableCase[] =>
    verdicts.flatMap(({ table, verdict }) =>
      verdict.kind === kind
        ? { table, reason: verdict.reason, plain: verdict.plain, sharded: verdict.sharded }
        : [],
    );
  const { database, leftOut, shards } = run;
  const { tally, coverage } = played;
  const { counts } = tally;
  const tables = {
    compared: verdicts.length,
    differences: tablesWith("different"),
    expected: tablesWith("expected"),
  };
  const doubts = doubtsAbout(run, played, tables.expected);
  return {
    passed: counts.different + counts.refused + tables.differences.length + doubts.length === 0,
    database,
    statements: counts,
    differences: tally.cases("different"),
    refusals: tally.cases("refused"),
    slower: tally.slower(),
    tables,
    expected: tally.cases("expected"),
    failed: tally.cases("failed"),
    empty: coverage.empty(),
    leftOut,
    shards,
    doubts,
  };
}

/** Recorded text must not move the terminal's cursor. */
function oneLine(text: string, maxCharacters = maxShownCharacters): string {
  const line = text.replace(/[\s\p{Cc}]+/gu, " ").trim();
  return line.length > maxCharacters ? `${line.slice(0, maxCharacters)} …` : line;
}

function sidesOf({ plain, sharded }: Pick<Case, "plain" | "sharded">): string[] {
  const side = (name: string, lines: readonly string[]): string[] =>
    lines.map((line, at) => `    ${(at === 0 ? name : "").padEnd(12)}${oneLine(line, 400)}`);
  return [...side("one server:", plain), ...side("shards:", sharded)];
}

const headOf = ({ line, count, statement }: EmptyStatement): string =>
  `  line ${line}${count > 1 ? `, ${counted(count, "time")}` : ""}: ${oneLine(statement)}`;

function parametersOf({ parameters }: Case): string[] {
  const shown = parameters?.map((value, at) => `$${at + 1} = ${value ?? "NULL"}`);
  return shown === undefined ? [] : [`    with ${oneLine(shown.join(", "))}`];
}

function section<Item>(title: string, items: readonly Item[], linesOf: (item: Item) => string[]): string[] {
  const more = items.length - maxShownCases;
  return items.length === 0
    ? []
    : [
        "",
        title,
        ...items.slice(0, maxShownCases).flatMap(linesOf),
        ...(more > 0 ? [`  and ${more} more, which --json lists`] : []),
      ];
}

export function describeResult(result: ReplayResult): string {
  const { statements, tables, slower } = result;
  const expected = [
    ...result.expected.map((each) => [headOf(each), `    ${each.reason}`]),
    ...tables.expected.map(({ table, reason }) => [`  table ${table}: ${reason}`]),
  ];
  const found = [
    counted(statements.different, "different answer"),
    counted(statements.refused, "refusal"),
    counted(tables.differences.length, "different table"),
    counted(slower.length, "slower statement"),
  ];
  return [
    ...section("Different answers", result.differences, (each) => [
      headOf(each),
      ...parametersOf(each),
      `    ${each.reason}`,
      ...sidesOf(each),
    ]),
    ...section("Refused on shards", result.refusals, (each) => [
      headOf(each),
      ...parametersOf(each),
      ...each.sharded.map((line) => `    ${oneLine(line, 400)}`),
    ]),
    ...section("Different tables at the end", tables.differences, (each) => [
      `  ${each.table}: ${each.reason}`,
      ...sidesOf(each),
    ]),
    ...section("Much slower on shards", slower, ({ line, statement, runs, slowRuns, plainMs, shardedMs }) => [
      `  line ${line}: ${oneLine(statement)}`,
      `    ${shardedMs} ms instead of ${plainMs} ms, in ${slowRuns} of ${counted(runs, "run")}`,
    ]),
    ...section("Expected differences, which don't count", expected, (lines) => lines),
    ...section("Not checked, because they failed on all copies", result.failed, (each) => [
      headOf(each),
      ...each.plain.map((line) => `    ${oneLine(line)}`),
    ]),
    ...section("Not checked, because they never found a row", result.empty, (each) => [headOf(each)]),
    ...section("Not replayed", Object.entries(result.leftOut), ([reason, count]) => [
      `  ${oneLine(reason)}: ${count.toLocaleString("en-US")}`,
    ]),
    ...section("Rows of sharded tables", result.shards, ({ shard, rowsRead, rowsWritten }) => [
      `  ${shard}: ${rowsRead.toLocaleString("en-US")} read, ${rowsWritten.toLocaleString("en-US")} written`,
    ]),
    "",
    ...result.doubts,
    `${result.passed ? "Passed" : "Not passed"}: ${counted(sumOf(statements), "statement")} and ${counted(tables.compared, "table")} had ${found.slice(0, -1).join(", ")} and ${found.at(-1)}.`,
  ].join("\n");
}

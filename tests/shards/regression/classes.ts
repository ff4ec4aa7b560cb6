/** Why shards may answer a statement otherwise than one server. A difference that nothing here explains is a fault. */
import { createHash } from "node:crypto";
import { isDeepStrictEqual as areEqual } from "node:util";
import { parseSync } from "libpg-query";
import { haveSameOrder, nameOf, type Result, resultOf, sorted, sortedColumns } from "../suites/answers.ts";
import { listed } from "./listed.ts";
import type { Difference } from "./recorder.ts";
import { refusals } from "./refusals.ts";

export type Kind = "order" | "plan" | "server" | "refusal" | "documented" | "slow";

export type Class = readonly [kind: Kind, reason: string];

/** `found` and `wanted`: the results of the shards and of the plain server. */
type Compared = Difference & { readonly found: Result; readonly wanted: Result };

type Rule = readonly [...Class, applies: (compared: Compared) => boolean];

/** It names a statement without its text, and stays the same if lines are added to the file. */
export const idOf = ({ sql }: Difference): string =>
  createHash("sha256")
    .update(sql.replaceAll(/\s+|\b\d{5,}\b|'\/[^']*'/g, ""))
    .digest("hex")
    .slice(0, 5);

function isSorted(sql: string): boolean {
  const statement = /order\s+by/i.test(sql) ? parseSync(sql).stmts?.at(-1)?.stmt : undefined;
  const query = statement && "CopyStmt" in statement ? statement.CopyStmt.query : statement;
  return query !== undefined && "SelectStmt" in query && query.SelectStmt.sortClause !== undefined;
}

/** Whether the results are equal but for their order, once `change` has been applied to each field. */
function agree(
  { sql, found, wanted }: Compared,
  change: (field: string, type: string) => string = (field) => field,
): boolean {
  const types = wanted.columns.map((column) => column.split(":").at(-2) ?? "");
  const changed = (result: Result): Result => ({
    ...result,
    rows: result.rows.map((row) => row.map((field, at) => field && change(field, types[at] ?? ""))),
  });
  const [one, other] = [changed(found), changed(wanted)];
  return (
    areEqual([one.heads, sorted(one.rows)], [other.heads, sorted(other.rows)]) &&
    haveSameOrder(sql, one, other)
  );
}

const rounded = (field: string, type: string): string =>
  type === "700" || type === "701" ? Number(field).toPrecision(type === "700" ? 5 : 12) : field;

const sortedWords = (field: string): string => (field.match(/\w+|\S/g) ?? []).sort().join(" ");

const isPlan = ({ sql, wanted }: Compared): boolean =>
  nameOf(wanted.columns[0] ?? "") === "QUERY PLAN" ||
  /\b(explain_\w+|\w+_explain|check_estimated_rows|hash_join_batches)\s*\(/i.test(sql);

const hasOnlyMoreGuards = ({ found, wanted }: Compared): boolean =>
  found.rows.length > wanted.rows.length &&
  areEqual(
    found.rows.filter((row) => !row.some((field) => field?.includes("Quorate_ConstraintTrigger"))),
    wanted.rows,
  );

/** Both have succeeded, with the same columns and the same notices in some order. */
const ofResults: readonly Rule[] = [
  [
    "order",
    "the same notices in another order",
    ({ sharded, plain }) => areEqual(sharded.results, plain.results),
  ],
  ["plan", "a plan or its estimates", isPlan],
  ["order", "the same rows, without ORDER BY", (each) => !isSorted(each.sql) && agree(each)],
  [
    "order",
    "the same rows, which tie in ORDER BY",
    (each) => sortedColumns(each.sql, each.wanted.columns).length > 0 && agree(each),
  ],
  [
    "order",
    "the last digits of an aggregate of floats",
    (each) =>
      !agree(each) &&
      /\b(sum|avg|var\w+|stddev\w*|regr_\w+|covar_\w+|corr)\(/i.test(each.sql) &&
      agree(each, rounded),
  ],
  [
    "order",
    "the same elements in an aggregate without ORDER BY",
    (each) =>
      /agg\w*\s*\((?![^()]*order by)|\barray\s*\(\s*select(?![^()]*order by)/i.test(each.sql) &&
      agree(each, sortedWords),
  ],
  [
    "server",
    "other OIDs",
    (each) => !agree(each) && agree(each, (field, type) => (type === "26" ? "" : field)),
  ],
  ["server", "pg_trigger also has the triggers that guard a sharded table", hasOnlyMoreGuards],
  [
    "server",
    "other transaction ids",
    (each) => /^select (txid_current|pg_current_xact_id)\(\)( as \w+)?$/i.test(each.sql),
  ],
  [
    "server",
    "pg_locks also has the locks of other shards, and on the tables of quorate",
    ({ sql, found, wanted }) =>
      /\bfrom \w+_locks\b/i.test(sql) && sorted(wanted.rows).every((row) => sorted(found.rows).includes(row)),
  ],
  [
    "server",
    "the times and counters of a whole server, which the file stats also compares as constants",
    ({ sql }) =>
      /\bfrom pg_stat_(io|wal|slru|checkpointer|archiver|bgwriter|recovery_prefetch|database|get_backend_\w+)\b|\blast_seq_scan\b/i.test(
        sql,
      ) || /^SELECT [\d\s()+]+>[\d\s()+]+$/.test(sql),
  ],
  [
    "documented",
    "pg_prepared_statements lacks what the gateway keeps",
    ({ sql, found }) => /\bfrom pg_prepared_statements\b/i.test(sql) && found.rows.length === 0,
  ],
];

function classOfError({ sharded, plain }: Difference): Class | undefined {
  const text = `${sharded.error?.code} ${sharded.error?.message}`;
  const refusal = areEqual(sharded.error, plain.error)
    ? undefined
    : refusals.find(([pattern]) => pattern.test(text));
  return refusal && ["refusal", refusal[1]];
}

/** Notices that may come another number of times. The shards must raise none that one server doesn't. */
const ofNotices: readonly (readonly [...Class, pattern: RegExp, mayLack: boolean])[] = [
  ["documented", "a statement trigger raises its notices on each shard", /statement/i, false],
  ["plan", "another plan calls a function for fewer rows, or more often", /f_leak|snooped/, true],
];

function classOfNotices(difference: Difference): Class | undefined {
  const { sharded, plain } = difference;
  const rule = ofNotices.find(([, , pattern, mayLack]) => {
    const others = (notices: string[]) => notices.filter((each) => !pattern.test(each)).sort();
    return (
      areEqual(others(sharded.notices), others(plain.notices)) &&
      sharded.notices.every((each) => plain.notices.includes(each)) &&
      (mayLack || plain.notices.every((each) => sharded.notices.includes(each)))
    );
  });
  const rest = rule && byRule({ ...difference, sharded: { ...sharded, notices: plain.notices } });
  return rule && rest && [rule[0], rule[1]];
}

function byRule(difference: Difference): Class | undefined {
  const { sharded, plain } = difference;
  if (sharded.error !== undefined) {
    return classOfError(difference);
  }
  const compared = { ...difference, found: resultOf(sharded), wanted: resultOf(plain) };
  const isComparable = areEqual(
    [undefined, sharded.status, sharded.reported, sharded.notices.toSorted(), compared.found.columns],
    [plain.error, plain.status, plain.reported, plain.notices.toSorted(), compared.wanted.columns],
  );
  const rule = isComparable ? ofResults.find(([, , applies]) => applies(compared)) : undefined;
  return rule && [rule[0], rule[1]];
}

/** A listed statement must also end as it did when it was listed: with success, or with that SQLSTATE. */
export const entryOf = (difference: Difference): string =>
  `${idOf(difference)}${difference.sharded.error ? `:${difference.sharded.error.code}` : ""}`;

export function classOf(file: string, difference: Difference): Class | undefined {
  const entry = entryOf(difference);
  const found = listed.find(({ statements }) => statements[file]?.split(/\s+/).includes(entry));
  return byRule(difference) ?? classOfNotices(difference) ?? (found && [found.kind, found.reason]);
}

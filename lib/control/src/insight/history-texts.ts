/**
 * Release 0.3 has stored statements in which values that are written like names were still visible. Nodes keep such
 * records for two days, and restored or stopped ones for longer, so every statement in a reply is cleaned again. It is pure.
 */
import type { MarkRecord, NodeSummary, Side } from "@quorate/proto/history-operations.ts";
import { withoutConstants } from "@quorate/wire/fingerprint.ts";

/** A fingerprint stands in for a statement whose text the gateway doesn't have. */
function clean(statement: string): string {
  const bytes = Buffer.from(statement);
  return /^[\da-f]{8}$/.test(statement) ? statement : withoutConstants(bytes, 0, bytes.length);
}

/** The statement is between an optional count and its role and database. */
const ddlParts = /^(\d+ [a-z, ]+: )?(.*?)( \([^()]* in [^()]*\))?$/s;

function cleanMark(mark: MarkRecord): MarkRecord {
  const [, count = "", statement = "", origin = ""] = ddlParts.exec(mark.text) ?? [];
  return mark.what === "ddl" ? { ...mark, text: count + clean(statement) + origin } : mark;
}

const cleanSide = (side: Side): Side => ({
  ...side,
  queries: side.queries.map((cost) => ({ ...cost, text: clean(cost.text) })),
});

export const withCleanStatements = (summary: NodeSummary): NodeSummary => ({
  ...summary,
  before: cleanSide(summary.before),
  after: cleanSide(summary.after),
  blockers: summary.blockers.map((each) => ({
    ...each,
    query: clean(each.query),
    waitingQuery: clean(each.waitingQuery),
  })),
  marks: summary.marks.map(cleanMark),
});

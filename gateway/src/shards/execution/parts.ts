/**
 * Runs a statement in parts, see lib/sharding/src/planner/parts.ts. Each part is routed like a statement of the client, in
 * the same transaction. The AFTER triggers and foreign keys of all parts wait until the last one has run.
 */
import {
  errorOf,
  type Parameter,
  type PartRows,
  type Parts,
  type Refusal,
  splitWith,
  temporaryQuery,
  type WithQuery,
  withRows,
} from "@quorate/sharding";
import { be } from "@quorate/wire/codec.ts";
import { literal } from "../../backend/settings.ts";
import { Client } from "../connections/client.ts";
import {
  Failure,
  Fields,
  failure,
  noTypes,
  typesOf,
  unsupported,
  valuesOf,
  withoutPosition,
} from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import { messagesIn } from "../connections/waiting.ts";
import { PlannerRefusal } from "../transactions/failure-causes.ts";
import { allOf } from "../transactions/snapshots.ts";
import { numberOfWhole } from "../transactions/waiting-triggers.ts";
import { arrayNullsSql, exactSql } from "./computed.ts";
import type { Context, End, Work } from "./context.ts";
import { askDescription } from "./descriptions.ts";
import { misunderstood } from "./pieces.ts";
import { lockReferences } from "./references.ts";
import { asPart, type Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

/** Runs one part to its end, with all that its shards leave to the gateway. */
export type RunPart = (context: Context, work: Work) => Promise<End>;

type Hear = (message: Buffer) => void;

const maxBytes = 32 * 1024 * 1024;

const tooMuch = failure({
  code: "54000",
  message: "this statement can pass at most 32 MB from a WITH query or a temporary table to other shards",
  hint: "Keep the rows in an ordinary table, or write in several statements.",
});

const inexact = unsupported(
  "moving values between shards with these settings",
  "Use the defaults of DateStyle, extra_float_digits and array_nulls.",
);

/** Takes the client's place for one part. */
class Listener extends Client {
  readonly #hear: Hear;

  constructor(client: Client, hear: Hear) {
    super(client.link, client.transport);
    this.#hear = hear;
  }

  override send(bytes: Buffer): void {
    for (const message of messagesIn(bytes)) {
      this.#hear(message);
    }
  }
}

export async function runText(
  { context }: Reply,
  run: RunPart,
  { text, parameters }: { readonly text: string; readonly parameters: readonly Parameter[] },
  formats: readonly number[],
  hear: Hear,
): Promise<End> {
  const [statement] = (await context.texts.statementsOf(text)) ?? [];
  if (statement === undefined) {
    throw misunderstood;
  }
  const prepared = { text, statement, types: typesOf(parameters), shape: undefined };
  const values = valuesOf(parameters, formats);
  const binding = { prepared, name: "", portal: "", values, binds: false, describes: true, limit: 0 };
  const own = { ...context, client: new Listener(context.client, hear), portals: new Map() };
  // After the planner's refusal the whole statement might be planned again, although earlier parts have written.
  return run(own, { statement, text: asPart(text), binding, last: false, isPart: true }).catch(
    (error: unknown) => withoutPosition(error instanceof PlannerRefusal ? new Failure(error.bytes) : error),
  );
}

/** The client gets the answer to this text as that to its own statement. */
export const runInstead = (
  reply: Reply,
  run: RunPart,
  text: Parameters<typeof runText>[2],
  { values }: Routed,
): Promise<End> =>
  runText(reply, run, text, values?.results ?? [], (message) =>
    message[0] === be.rowDescription || message[0] === be.noData ? reply.opens(message) : reply.hear(message),
  );

/** Their texts mean the same with any settings. */
const plainTypes = /^(smallint|integer|bigint|numeric|boolean|uuid|text|character varying|jsonb?)($|[( ])/;

/** Only home names the table of a column, which gives its collation. */
async function columnsOf(
  { context }: Reply,
  description: Buffer | undefined,
  { guards }: Routed,
): Promise<{ name: string; type: string }[]> {
  if (description === undefined) {
    return [];
  }
  const fields = new Fields(description);
  const columns = Array.from({ length: fields.count() }, () => {
    const [name, facts] = [fields.text().toString(), fields.take(18)];
    const collation =
      "SELECT ' COLLATE ' || attcollation::pg_catalog.regcollation FROM pg_catalog.pg_attribute " +
      `WHERE attrelid = ${facts.readUInt32BE(0)} AND attnum = ${facts.readInt16BE(4)} AND attcollation NOT IN (0, 100)`;
    const type = `pg_catalog.format_type(${facts.readUInt32BE(6)}, ${facts.readInt32BE(12)})`;
    return { name, sql: `pg_catalog.concat(${type}, (${collation}))` };
  });
  const home = await context.transactions.enter(context.shardSessions.home, guards, true);
  const asked = [arrayNullsSql, exactSql, ...columns.map(({ sql }) => sql)];
  const [[arrayNulls, exact, ...types] = []] = await home.ask(`SELECT ${asked.join(", ")}`);
  if (arrayNulls !== "t" || (exact !== "t" && !types.every((type) => plainTypes.test(type ?? "")))) {
    throw inexact;
  }
  return columns.map(({ name }, at) => ({ name, type: types[at] as string }));
}

function cellsOf(row: Buffer): (Buffer | null)[] {
  const fields = new Fields(row);
  return Array.from({ length: fields.count() }, () => {
    const length = fields.take(4).readInt32BE(0);
    return length < 0 ? null : fields.take(length);
  });
}

function arrayOf(values: readonly (Buffer | null)[]): Buffer {
  const elements = values.map((value) =>
    value === null ? "NULL" : `"${value.toString("latin1").replace(/["\\]/g, "\\$&")}"`,
  );
  return Buffer.from(`{${elements.join(",")}}`, "latin1");
}

export async function rowsOf(
  reply: Reply,
  run: RunPart,
  { head, body }: WithQuery,
  earlier: readonly PartRows[],
  routed: Routed,
): Promise<PartRows> {
  const rows: Buffer[] = [];
  let description: Buffer | undefined;
  let bytes = 0;
  await runText(reply, run, withRows(body, earlier, routed.values?.parameters ?? []), [], (message) => {
    if (message[0] === be.rowDescription) {
      description = message;
    } else if (message[0] === be.dataRow) {
      bytes += message.length;
      void (bytes <= maxBytes && rows.push(message));
    } else if (message[0] === be.notice) {
      reply.hear(message);
    }
  });
  if (bytes > maxBytes) {
    throw tooMuch;
  }
  const cells = rows.map(cellsOf);
  const columns = (await columnsOf(reply, description, routed)).map((column, at) => {
    const values = cells.map((row) => row[at] ?? null);
    return { ...column, bytes: values.length === 1 ? (values[0] ?? null) : arrayOf(values) };
  });
  return { head, count: rows.length, columns };
}

/** For each of these tables, a text that changes when the transaction writes a row of it on any shard. */
async function writesTo({ context }: Reply, tables: readonly string[], routed: Routed): Promise<string[]> {
  if (tables.length === 0) {
    return [];
  }
  const written = ["inserted", "updated", "deleted"].map(
    (what) => `pg_catalog.pg_stat_get_xact_tuples_${what}(m.id)`,
  );
  const counts = tables.map(
    (table) =>
      `(WITH RECURSIVE m (id) AS (SELECT oid FROM pg_catalog.pg_class WHERE relname = ${literal(table)} ` +
      "UNION SELECT inhrelid FROM pg_catalog.pg_inherits, m WHERE inhparent = m.id) " +
      `SELECT pg_catalog.sum(${written.join(" + ")}) FROM m)`,
  );
  const members = await context.transactions.enterAll(inOrder(routed.scope.map), routed.guards);
  const answers = await allOf(members.map((member) => member.ask(`SELECT ${counts.join(", ")}`)));
  return tables.map((_, at) => answers.map(([row]) => row?.[at]).join());
}

export async function runInParts(
  reply: Reply,
  { parts, refusal }: { readonly parts: Parts; readonly refusal: Refusal },
  routed: Routed,
  runAlone: RunPart,
): Promise<End> {
  const { transactions, shardSessions } = reply.context;
  const { statement, binding, text, isPart } = reply.work;
  const split = isPart === true ? undefined : splitWith(statement.text, parts.queries.length);
  if (split === undefined) {
    throw failure(errorOf(refusal));
  }
  const transaction = await transactions.ensure();
  const whole = parts.queries.length > 0 && { whole: numberOfWhole() };
  const run: RunPart = (context, work) => runAlone(context, { ...work, ...whole });
  transaction.needs(inOrder(routed.scope.map));
  // If shards come or go, the statement begins again. That must not happen after a part has written.
  await (parts.writesCopies && lockReferences(reply, routed));
  const home = await transactions.enter(shardSessions.home, routed.guards);
  // What is wrong with the statement as a whole might be right in its parts. Bind has described it already.
  await (binding === undefined && askDescription(home, text, noTypes));
  const found = new Map<string, PartRows>();
  for (const name of parts.temporary) {
    found.set(name, await rowsOf(reply, runAlone, temporaryQuery(name), [], routed));
  }
  for (const [at, { name, uses, mustNotChange }] of parts.queries.entries()) {
    const earlier = uses.flatMap((each) => found.get(each) ?? []);
    const before = await writesTo(reply, mustNotChange, routed);
    found.set(name, await rowsOf(reply, run, split.queries[at] as WithQuery, earlier, routed));
    transaction.reports.notePart(parts.order?.indexOf(at) ?? at);
    const changed = (await writesTo(reply, mustNotChange, routed)).findIndex((now, n) => now !== before[n]);
    if (changed >= 0) {
      throw failure({
        code: "0A000",
        message: `the WITH query "${name}" has changed "${mustNotChange[changed]}", which the rest of the statement reads`,
        detail: "In a sharded database this statement runs in parts, so the rest would see that change.",
        hint: "Send the write as a statement of its own, in the same transaction.",
      });
    }
  }
  const rest = withRows(split.rest, [...found.values()], routed.values?.parameters ?? []);
  const end = await runInstead(reply, run, rest, routed);
  transaction.reports.notePart(parts.order?.indexOf(parts.queries.length) ?? parts.queries.length);
  return end;
}

/** An INSERT in two steps: one shard computes its rows or their keys, and then each shard gets its own rows. */
import {
  type Cells,
  ComputedInsert,
  type Deal,
  errorOf,
  type Gathering,
  type Parameter,
  type Route,
  splitWith,
  type Values,
} from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import {
  bind,
  describe,
  execute,
  Fields,
  failure,
  noTypes,
  parse,
  typesOf,
  unsupported,
  valuesOf,
  withoutPosition,
} from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import { as, type Parsed, planned } from "../routing/statements.ts";
import { guardsFor } from "../transactions/transactions.ts";
import { markFor } from "../transactions/waiting-triggers.ts";
import type { End } from "./context.ts";
import { askDescription } from "./descriptions.ts";
import { gathererOf, stageFor } from "./gather.ts";
import { findParents } from "./parents.ts";
import { lockReferences, marksCopies, writeReferences } from "./references.ts";
import { asPart, type Reply } from "./reply.ts";
import { homeHasDrawn, shardsDrawFrom } from "./rising-ids.ts";
import { draw, needsRuns, type RequestFor, type Routed, runPieces } from "./spread.ts";

type Computed = Extract<Route, { kind: "computed" }>;
type Found = {
  readonly count: number;
  readonly cells: readonly Cells[];
  readonly keys: readonly (string | null)[];
};

/** The gateway holds all rows, because each shard must get its own in one statement. */
const [maxRows, maxBytes] = [1_000_000, 32 * 1024 * 1024];

const tooMany = failure({
  code: "54000",
  message: "an INSERT can move at most 1,000,000 rows or 32 MB between shards",
  hint: "Insert the rows in several statements, or use COPY.",
});

/** True if every value is read back from its text as it was. Otherwise quorate.exact_text() must write it. */
export const exactSql =
  "pg_catalog.current_setting('extra_float_digits')::pg_catalog.int4 OPERATOR(pg_catalog.>) 0 AND " +
  "pg_catalog.starts_with(pg_catalog.current_setting('DateStyle'), 'ISO')";

/** Values travel in arrays. */
export const arrayNullsSql = "pg_catalog.current_setting('array_nulls')::pg_catalog.bool";

const inexact = unsupported("moving values between shards with these settings", "Set array_nulls to on.");

const request = (
  text: string,
  parameters: readonly Parameter[],
  results: readonly number[],
  describes: boolean,
) =>
  Buffer.concat([
    parse(text, typesOf(parameters)),
    bind("", valuesOf(parameters, results)),
    ...(describes ? [describe("P", "")] : []),
    execute("", 0),
    syncBytes,
  ]);

/** The shard that computes, or that gathers from others. */
type Source = { readonly shardSession: ShardSession; readonly gathering: Gathering | undefined };

async function fetch(
  reply: Reply,
  { shardSession, gathering }: Source,
  sql: string,
  routed: Routed,
): Promise<Row[]> {
  // Shards refuse a LIMIT around a query that locks rows. `quorate.staged_limit` bounds its result.
  const limited = gathering?.effect === "locks" ? sql : `${sql} LIMIT ${maxRows + 1}`;
  const text = gathering ? await stageFor(reply, gathering, shardSession.shard, limited, routed) : limited;
  const rows: Row[] = [];
  let bytes = 0;
  const hear = (message: Buffer): void => {
    if (message[0] === be.notice) {
      reply.hear(message);
    } else if (message[0] === be.dataRow) {
      bytes += message.length;
      void (bytes <= maxBytes && rows.push(readRow(message, 0)));
    }
  };
  await reply.run(shardSession, request(text, routed.values?.parameters ?? [], [], false), hear);
  if (bytes > maxBytes || rows.length > maxRows) {
    throw tooMany;
  }
  return rows;
}

async function fromValues(
  reply: Reply,
  insert: ComputedInsert,
  source: Source,
  routed: Routed,
): Promise<Found> {
  const { count, cells } = insert.written();
  const sql = insert.keysQuery(
    cells,
    source.shardSession.session.settings.told.get("DateStyle")?.startsWith("ISO") === true,
  );
  const rows = sql === undefined ? [] : await fetch(reply, source, sql, routed);
  const keys = rows.map(([key]) => key ?? null);
  if (!insert.canRead(keys)) {
    throw inexact;
  }
  return { count, cells, keys };
}

async function fromQuery(
  reply: Reply,
  insert: ComputedInsert,
  source: Source,
  routed: Routed,
): Promise<Found> {
  const { shardSession } = source;
  const description = await askDescription(
    shardSession,
    insert.query(),
    typesOf(routed.values?.parameters ?? []),
  );
  const fields = new Fields(description.rows);
  const names = Array.from({ length: description.rows[0] === be.rowDescription ? fields.count() : 0 }, () => {
    fields.text();
    return `pg_catalog.format_type(${fields.take(18).readUInt32BE(6)}, -1)`;
  });
  const [[arrayNulls, exact, ...types] = []] = await shardSession.ask(
    `SELECT ${[arrayNullsSql, exactSql, ...names].join(", ")}`,
  );
  if (arrayNulls !== "t") {
    throw inexact;
  }
  const rows = await fetch(reply, source, insert.query(types.length, exact === "t"), routed);
  return { count: rows.length, cells: insert.cellsOf(types.map(String), rows), keys: [] };
}

async function drawValues(
  reply: Reply,
  expression: string,
  count: number,
  routed: Routed,
  shown = "value",
): Promise<Values> {
  const values = `SELECT ${expression} AS value FROM pg_catalog.generate_series(1, ${count}) OFFSET 0`;
  const type = "pg_catalog.format_type(pg_catalog.pg_typeof(value), -1)";
  const rows = await draw(
    reply,
    `SELECT ${shown}, ${type}, (SELECT ${exactSql}), ${arrayNullsSql} FROM (${values}) drawn`,
    routed,
  );
  const [, name, exact, arrayNulls] = rows[0] ?? [];
  const isPlain = /^(smallint|integer|bigint|uuid|text)$/.test(name ?? "");
  if (arrayNulls !== "t" && !isPlain) {
    throw inexact;
  }
  if (exact !== "t" && !isPlain && shown === "value") {
    return drawValues(reply, expression, count, routed, "quorate.exact_text(value)");
  }
  return { type: name ?? "", values: rows.map(([value]) => value ?? null) };
}

/** The INSERT of the client's statement, and what puts another text in its place. */
async function insertIn(
  { context, work }: Reply,
  way: Computed,
): Promise<{ own: Parsed; whole: (text: string) => string }> {
  if (way.isInWith !== true) {
    return { own: work.statement, whole: (text) => text };
  }
  const { queries: [first] = [], rest = "" } = splitWith(work.statement.text, 1) ?? {};
  const [own] = (first && (await context.texts.statementsOf(first.body))) ?? [];
  if (own === undefined) {
    throw failure(errorOf(way.refusal));
  }
  return { own, whole: (text) => `WITH ${first?.head} (${text}) ${rest.replace(/^WITH /, ", ")}` };
}

export async function runComputed(reply: Reply, way: Computed, routed: Routed): Promise<End> {
  const { transactions, shardSessions, lastValues } = reply.context;
  lastValues.runsInSteps();
  const { statement, binding, text } = reply.work;
  const { own, whole } = await insertIn(reply, way);
  const insert = new ComputedInsert(own, routed.scope);
  const transaction = await transactions.ensure();
  transaction.needs(routed.scope.map.shards.map(({ name }) => name)); // its rows may belong anywhere
  await (insert.table.kind === "reference" && lockReferences(reply, routed));
  const { gathering } = way;
  transaction.needs(gathering?.shards ?? []);
  const shardSession = await transactions.enter(
    gathering ? gathererOf(gathering, routed) : (way.at ?? transactions.atHand),
    guardsFor(routed.scope.map.version, way.nested ? "declared" : "refuse"),
    false,
    gathering !== undefined || way.at !== undefined,
  );
  // What is wrong with the statement as a whole might be right in its parts. Bind has described it already.
  await (binding === undefined && askDescription(shardSession, text, noTypes));
  try {
    const { count, cells, keys } = await (way.form === "values" ? fromValues : fromQuery)(
      reply,
      insert,
      { shardSession, gathering },
      routed,
    );
    if (planned(statement, routed.scope).runsCode) {
      transaction.ranCode(shardSession);
    }
    const draws = insert.draws(cells, count);
    if (draws === undefined) {
      throw failure(errorOf(way.refusal));
    }
    const drawn = new Map<string, Values>();
    for (const { name, expression, count: wanted } of draws.filter((each) => each.sequence === undefined)) {
      drawn.set(name, await drawValues(reply, expression, wanted, routed));
    }
    const { table } = insert;
    if (table.kind === "sharded" && table.follows !== undefined) {
      const values = insert.parentsIn(insert.filled(cells, drawn, keys));
      await findParents(reply.context, { table, name: insert.tableName, values }, insert.parents);
    }
    const serials = draws.filter((each) => each.sequence !== undefined);
    if (serials.length > 0) {
      const shardFor = insert.placer(insert.filled(cells, drawn, keys), shardSessions.home);
      const shards = inOrder(routed.scope.map, [
        ...new Set(Array.from({ length: count }, (_, row) => shardFor(row))),
      ]);
      await transactions.awaitLeaders(shards);
      for (const { name, expression, count: wanted, sequence = "" } of serials) {
        const needsHome = shards.length > 1 && insert.isOrdered;
        if (needsHome || !(await shardsDrawFrom(reply.context, shards, routed.guards, sequence))) {
          drawn.set(name, await drawValues(reply, expression, wanted, routed));
          await homeHasDrawn(reply.context, shards, routed.guards, sequence);
        }
      }
    }
    const deal = insert.deal(
      insert.filled(cells, drawn, keys),
      count,
      shardSessions.home,
      routed.values?.parameters ?? [],
      count > 1 && (await needsRuns(reply, insert.runsSql, count)),
    );
    const pieces = deal.pieces.map((piece) => ({ ...piece, text: whole(piece.text) }));
    const run = () => runDeal(reply, { ...deal, pieces }, insert.table.kind === "reference", routed);
    const end = await (deal.pieces.length > 1 ? transactions.inParts(run) : run());
    lastValues.checkSteps();
    return end;
  } catch (error) {
    return withoutPosition(error);
  }
}

async function runDeal(reply: Reply, deal: Deal, onAll: boolean, routed: Routed): Promise<End> {
  const { statement, binding } = reply.work;
  const describes =
    binding?.describes ??
    ("SelectStmt" in statement.node || as(statement.node, "InsertStmt")?.returningClause !== undefined);
  const requestFor: RequestFor = (piece, mark) => {
    const { text, parameters } = deal.pieces[piece] as Deal["pieces"][number];
    return request(mark(text), parameters, routed.values?.results ?? [], describes);
  };
  if (!onAll) {
    return runPieces(reply, deal, requestFor, routed);
  }
  const waits = await marksCopies(reply, (await reply.context.transactions.ensure()).workers);
  const mark = waits ? (text: string) => text + markFor(reply.work) : asPart;
  return writeReferences(reply, routed, {
    request: deal.pieces.length > 0 ? requestFor(0, mark) : undefined,
  });
}

/**
 * Statements for several shards. They go to one after the other, in the order of the map, so that two of them can't wait
 * for each other.
 */
import {
  type Deal,
  dealRows,
  errorOf,
  type Insert,
  inOrderOfValues,
  type Parameter,
  prepareInsert,
  type RefusedPlan,
  type Route,
  type ShardName,
} from "@quorate/sharding";
import { insertedTable } from "@quorate/sharding/planner/views.ts";
import { triggerFunctionsSql } from "@quorate/sharding/texts/trigger-code.ts";
import { be } from "@quorate/wire/codec.ts";
import { Failure, failure, typesOf, valuesOf, withoutPosition } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Row, ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import { aboutOf, isPlannedAside } from "../routing/large.ts";
import { askPlanner } from "../routing/planner-threads.ts";
import { as, planned, type Scope } from "../routing/statements.ts";
import { runErrandsFor } from "../transactions/errands.ts";
import { holdForWrite } from "../transactions/snapshots.ts";
import { confirmWithoutWritesSql, countsRows } from "../transactions/transactions.ts";
import {
  beginWrite,
  markerOfRuns,
  markFor,
  marksParts,
  withNumber,
} from "../transactions/waiting-triggers.ts";
import type { End } from "./context.ts";
import type { Instead, Reply } from "./reply.ts";
import { asPart, totalOf } from "./reply.ts";
import { finishInRuns, markForRuns } from "./runs.ts";
import { triggersNeedOrder } from "./trigger-order.ts";

export type Routed = {
  readonly scope: Scope;
  readonly guards: Guards;
  /** Undefined: the statement has no parameters. */
  readonly values: { readonly parameters: Parameter[]; readonly results: number[] } | undefined;
};

export async function runEach(reply: Reply, shards: readonly ShardName[], routed: Routed): Promise<End> {
  const { scope, guards } = routed;
  const { transactions } = reply.context;
  await transactions.ensure();
  await transactions.awaitLeaders(shards);
  const { work } = reply;
  const merges = shards.length > 1 && as(work.statement.node, "MergeStmt") !== undefined;
  const members = await holdForWrite(reply.context, inOrder(scope.map, shards), guards, merges);
  const isMarked = marksParts(work, members);
  // The parts of a statement with WITH would see each other.
  const { runsCode, policies, mayMoveSecuredRows } = planned(work.statement, scope);
  const mayAsk = isMarked && work.isPart !== true && (runsCode || policies !== undefined);
  const forRuns = merges ? await markForRuns(reply, work.statement.node, members, routed) : "";
  const marked = withNumber(mayAsk ? await beginWrite(work, members) : work, mayMoveSecuredRows);
  const request = reply.request(false, { text: work.text + (isMarked ? forRuns + markFor(marked) : "") });
  const ends: End[] = [];
  for (const shard of inOrder(scope.map, shards)) {
    ends.push(await reply.run(await transactions.enter(shard, guards), request));
  }
  return finishInRuns(reply, routed, totalOf(ends), marked);
}

type RowShards = Extract<Route, { kind: "rows" }>["shards"];

type Dealt = { readonly deal: Deal; readonly insteads: readonly Instead[] };

/** The keys of the rows that have none. */
async function keysFor(
  reply: Reply,
  insert: RefusedPlan | Pick<Insert, "kind" | "draw">,
  routed: Routed,
): Promise<(string | null)[]> {
  if (insert.kind === "refused") {
    throw failure(errorOf(insert.refusal));
  }
  return insert.draw === undefined
    ? []
    : (await draw(reply, insert.draw.sql, routed)).map(([key]) => key ?? null);
}

/** For fewer rows, the runs cost less than reading the code of the triggers. */
const manyRows = 16;

/** `sql`: see lib/sharding/src/texts/runs.ts. Home has all definitions of the transaction, and needn't join it. */
export async function needsRuns(
  { context }: Reply,
  sql: string | undefined,
  rows = Number.POSITIVE_INFINITY,
): Promise<boolean> {
  if (sql === undefined) {
    return false;
  }
  const home = await context.transactions.visit(context.shardSessions.home);
  const reasons = (await home.ask(sql)).map(([each]) => Number(each));
  if (reasons.includes(1) || reasons.includes(2)) {
    return true;
  }
  const [reason] = reasons;
  return (
    reason !== undefined &&
    (rows < manyRows || (await triggersNeedOrder(home, triggerFunctionsSql(Math.abs(reason)))))
  );
}

async function dealHere(
  reply: Reply,
  shards: RowShards,
  routed: Routed,
  existing: readonly string[],
): Promise<Dealt> {
  const { scope, values } = routed;
  const insert = prepareInsert(reply.work.statement, scope);
  const keys = (await keysFor(reply, insert, routed)).map((drawn, at) => existing[at] ?? drawn);
  const inRuns = await needsRuns(reply, (insert as Insert).runsSql, shards.length);
  const deal = dealRows(insert as Insert, shards, keys, values?.parameters, inRuns);
  const insteads = deal.pieces.map(({ text, parameters }) => ({
    text,
    types: typesOf(parameters),
    values: valuesOf(parameters, values?.results ?? []),
  }));
  return { deal, insteads };
}

async function dealAside(reply: Reply, routed: Routed): Promise<Dealt> {
  const { statement, binding } = reply.work;
  const { scope, values } = routed;
  const insert = await askPlanner("insert", aboutOf(statement, scope));
  const keys = await keysFor(reply, insert, routed);
  const inRuns = await needsRuns(reply, insert.kind === "insert" ? insert.runsSql : undefined);
  const about = aboutOf(statement, scope, values && binding?.values, values?.parameters);
  const { pieces, order } = await askPlanner("deal", { ...about, keys, inRuns });
  return {
    deal: {
      order,
      inRuns,
      pieces: pieces.map(({ shard, text, rows }) => ({ shard, text, rows, parameters: [] })),
    },
    insteads: pieces.map((each) => ({
      text: each.text,
      types: Buffer.from(each.types),
      values: Buffer.from(each.values),
    })),
  };
}

/** INSERT … VALUES. `existing`: keys that take the place of drawn ones, see upserts.ts. */
export async function runRows(
  reply: Reply,
  shards: RowShards,
  routed: Routed,
  existing: readonly string[] = [],
): Promise<End> {
  const { deal, insteads } = await (isPlannedAside(reply.work.statement)
    ? dealAside(reply, routed)
    : dealHere(reply, shards, routed, existing));
  // More rows than the limit fail the statement, so it must not have committed by then.
  await ((deal.pieces.length > 1 || (reply.work.binding?.limit ?? 0) > 0) &&
    reply.context.transactions.ensure());
  const requestFor: RequestFor = (piece, mark) => {
    const instead = insteads[piece] as Instead;
    return reply.request(false, { ...instead, text: mark(instead.text) });
  };
  return runPieces(reply, deal, requestFor, routed).catch(withoutPosition);
}

const maxReturnedBytes = 32 * 1024 * 1024;

const returnsTooMuch = failure({
  code: "54000",
  message: "an INSERT into several shards can return at most 32 MB",
  hint: "Insert the rows in several statements, or return fewer columns.",
});

/** Whether the sharded table that an INSERT or a COPY fills, also through a view, has this trait. */
function targetHas({ work }: Reply, { scope }: Routed, trait: "sortedOn" | "needsAllRows"): boolean {
  const { node } = work.statement;
  const { table } = insertedTable((as(node, "InsertStmt") ?? as(node, "CopyStmt"))?.relation, scope);
  return table?.kind === "sharded" && table[trait] !== undefined;
}

/** Whether the AFTER triggers of new rows that don't come in runs must wait for all shards. */
export const needsAllRows = (reply: Reply, routed: Routed): boolean =>
  targetHas(reply, routed, "sortedOn") || targetHas(reply, routed, "needsAllRows");

/**
 * For an INSERT or a COPY that is dealt out to several shards. Returns the guards with which they say which row has fired
 * each trigger, if the table needs that. See extension/src/sharding/relays/row_order.c.
 */
export async function withPositions(reply: Reply, routed: Routed): Promise<Guards> {
  const [{ context }, { guards }] = [reply, routed];
  if (!targetHas(reply, routed, "sortedOn")) {
    return guards;
  }
  (await context.transactions.ensure()).marks.add("counts rows");
  return { ...guards, ...countsRows };
}

/** `mark` completes the text of the piece. */
export type RequestFor = (piece: number, mark: (text: string) => string) => Buffer;

/** The rows that several return are held, to give them the order of VALUES. */
export function runPieces(reply: Reply, deal: Deal, requestFor: RequestFor, routed: Routed): Promise<End> {
  const arrival = deal.inRuns || deal.pieces.length === 1 ? "in order" : "by shard";
  return reply.context.transactions.withRows(arrival, () => runInTurn(reply, deal, requestFor, routed));
}

async function runInTurn(reply: Reply, deal: Deal, requestFor: RequestFor, routed: Routed): Promise<End> {
  const shards = deal.pieces.map(({ shard }) => shard);
  const returned = shards.map((): Buffer[] => []);
  const numbers: (readonly number[] | undefined)[] = [];
  const ends: End[] = [];
  let bytes = 0;
  await reply.context.transactions.awaitLeaders([...new Set(shards)]);
  const guards = shards.length > 1 && !deal.inRuns ? await withPositions(reply, routed) : routed.guards;
  const members: ShardSession[] = [];
  const mayWait = shards.length > 1 && (deal.inRuns || needsAllRows(reply, routed));
  for (const shard of mayWait || reply.work.whole !== undefined
    ? inOrder(routed.scope.map, [...new Set(shards)])
    : []) {
    members.push(await reply.context.transactions.enter(shard, guards));
  }
  const nextMark = deal.inRuns ? markerOfRuns(reply.work) : () => markFor(reply.work);
  const mark = marksParts(reply.work, members) ? (text: string) => text + nextMark() : asPart;
  let rows: Map<number | undefined, number[]> | undefined;
  const rowsOf = (piece: number): number[] => {
    rows ??= Map.groupBy(deal.order.keys(), (row) => deal.order[row]);
    return rows.get(piece) ?? [];
  };
  const turns = deal.inRuns
    ? shards.keys()
    : inOrder(routed.scope.map, shards).map((shard) => shards.indexOf(shard));
  for (const at of turns) {
    const shard = shards[at] as ShardName;
    const hear = (message: Buffer): void => {
      if (message[0] !== be.dataRow || shards.length === 1) {
        reply.hear(message);
        return;
      }
      bytes += message.length;
      void (bytes <= maxReturnedBytes && returned[at]?.push(message));
    };
    await (deal.inRuns && runErrandsFor(reply.context, shard));
    const shardSession = await reply.context.transactions.enter(shard, guards);
    reply.context.transactions.current?.reports.getsRows(shard, (row) => (rowsOf(at)[row - 1] ?? row) + 1);
    ends.push(await reply.run(shardSession, requestFor(at, mark), hear));
    numbers[at] = reply.context.transactions.current?.reports.takeReturned(shard);
    if (bytes > maxReturnedBytes) {
      throw returnsTooMuch;
    }
  }
  for (const row of bytes === 0 ? [] : inOrderOfValues(deal, returned, numbers)) {
    reply.hear(row);
  }
  return totalOf(ends);
}

/** Keys come from home. A function of the user may write there, so it is a part of the transaction. So is a time. */
export async function draw({ context }: Reply, sql: string, { scope, guards }: Routed): Promise<Row[]> {
  const { transactions, texts, shardSessions } = context;
  context.lastValues.runsInSteps();
  const [statement] = (await texts.statementsOf(sql)) ?? [];
  const isTime = /::pg_catalog\.(date|timestamp)/.test(sql);
  if (statement !== undefined && !isTime && !planned(statement, scope).runsCode) {
    const home = await transactions.visit(shardSessions.home);
    const rows = await home.ask(sql).catch((error: unknown) => {
      const isReadOnly = error instanceof Failure && error.code === "25006";
      throw isReadOnly ? error.with({ M: "cannot execute INSERT in a read-only transaction" }) : error;
    });
    // A member that hasn't worked may leave by a rollback, which waits for no WAL.
    await (transactions.current?.members.get(home)?.worked === false && home.ask(confirmWithoutWritesSql));
    return rows;
  }
  (await transactions.ensure()).needs(inOrder(scope.map)); // its rows may belong anywhere
  return (await transactions.enter(shardSessions.home, guards)).ask(sql);
}

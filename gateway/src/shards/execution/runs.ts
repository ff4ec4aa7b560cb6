/**
 * The BEFORE triggers of a MERGE, or of an INSERT in or beside WITH, fire in the order of the source. Each shard keeps its
 * rows and reports their numbers, and then writes them run by run. See extension/src/sharding/executor/runs.c.
 */
import type { ShardName } from "@quorate/sharding";
import { beforeTriggersSql } from "@quorate/sharding/texts/trigger-code.ts";
import { commandComplete, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import type { Node } from "libpg-query";
import type { ShardSession } from "../connections/shard-session.ts";
import { messagesIn } from "../connections/waiting.ts";
import { runErrands, runErrandsFor } from "../transactions/errands.ts";
import type { KeptRows } from "../transactions/reports.ts";
import { type Marked, markerOfRuns } from "../transactions/waiting-triggers.ts";
import type { End } from "./context.ts";
import { firstRowAt } from "./merge.ts";
import { kindAt, piecesCall } from "./pieces.ts";
import { type Reply, totalOf } from "./reply.ts";
import type { Routed } from "./spread.ts";
import { triggersNeedOrder } from "./trigger-order.ts";

/** RUNS_MARK in runs.c. */
const runsMark = "\n/* quorate: in runs */";

/** What lets the shards keep the rows of the statement's writes, or "" if their order can't show. */
export async function markForRuns(
  { context }: Reply,
  node: Node,
  members: readonly ShardSession[],
  { scope }: Routed,
): Promise<string> {
  const tables = members.length > 1 ? beforeTriggersSql(node, scope) : [];
  if (tables.length === 0) {
    return "";
  }
  const home = await context.transactions.visit(context.shardSessions.home);
  for (const sql of tables) {
    if (await triggersNeedOrder(home, sql)) {
      return runsMark;
    }
  }
  return "";
}

type Run = { readonly shard: ShardName; count: number };

/** Of one write. A shard without rows has an empty run, because some statement triggers fire on each shard. */
function runsOf(all: readonly KeptRows[]): Run[] {
  const rows = all.flatMap(({ from, numbers }) => numbers.map((number) => ({ from, number })));
  const runs: Run[] = [];
  for (const { from } of rows.sort((one, other) => one.number - other.number)) {
    const last = runs.at(-1);
    void (last?.shard === from ? last.count++ : runs.push({ shard: from, count: 1 }));
  }
  const idle = all.filter(({ numbers }) => numbers.length === 0);
  return [...runs, ...idle.map(({ from }) => ({ shard: from, count: 0 }))];
}

const countKind = "N".charCodeAt(0);

/** `chunks`: the rows that it has returned, as values of `quorate.pieces()`. */
type Written = { readonly count: number; readonly chunks: readonly Buffer[] };

/** Writes all rows that the shards have kept. */
export async function* writeKeptRows(
  reply: Reply,
  { guards, values }: Routed,
  marked: Marked = reply.work,
): AsyncGenerator<Written> {
  const { context } = reply;
  const kept = context.transactions.current?.reports.takeKeptRows() ?? [];
  // What the statement has sent so far has positions, by which it would be sorted among the effects of the runs.
  await (kept.length > 0 && runErrands(context));
  const question = { parameters: [], gatherer: "", formats: values?.results ?? [], temporary: undefined };
  const writes = Map.groupBy(
    kept.toSorted((one, other) => one.write - other.write),
    ({ write }) => write,
  );
  for (const [write, all] of writes) {
    const nextMark = markerOfRuns(marked);
    for (const { shard, count } of runsOf(all)) {
      const text = `/* quorate: the next rows ${write} ${count} */${nextMark()}`;
      const written = { count: 0, chunks: [] as Buffer[] };
      const hear = (message: Buffer): void => {
        if (message[0] === be.notice) {
          reply.hear(message);
        } else if (message[0] === be.dataRow && message[kindAt] === countKind) {
          written.count = Number(message.toString("latin1", kindAt + 1));
        } else if (message[0] === be.dataRow && message.length > kindAt) {
          written.chunks.push(message);
        }
      };
      await runErrandsFor(context, shard);
      const member = await context.transactions.enter(shard, guards);
      await reply.run(member, Buffer.concat([piecesCall({ ...question, text }), syncBytes]), hear);
      yield written;
    }
  }
  await (kept.length > 0 && runErrands(context));
}

/** The same for the statement's main write, whose rows go to the client. Adds their count to `end`. */
export async function finishInRuns(reply: Reply, routed: Routed, end: End, marked?: Marked): Promise<End> {
  let total = end;
  for await (const { count, chunks } of writeKeptRows(reply, routed, marked)) {
    for (const row of chunks.flatMap((chunk) => [...messagesIn(chunk.subarray(firstRowAt))])) {
      reply.hear(row);
    }
    total = totalOf([total, commandComplete(String(count))]);
  }
  return total;
}

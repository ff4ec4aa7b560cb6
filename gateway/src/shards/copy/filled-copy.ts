/**
 * COPY FROM that leaves out a key, or other columns whose defaults home must compute. A connection can't do that while
 * it copies, nor look for the parents of rows that follow. So the gateway gathers rows, draws their values, and gives them
 * to the shards as a COPY of their own. It does the same if triggers make the order of the rows matter: then each run of
 * neighbours with one shard is a COPY of its own.
 */
import {
  type CopyFiller,
  copyFiller,
  errorOf,
  type Filling,
  keyOfCopy,
  type Route,
  RowSplitter,
  type ShardName,
  shardsOf,
  sharesOf,
} from "@quorate/sharding";
import { message, query } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { literal } from "../../backend/settings.ts";
import { copyDone, Failure, failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { End } from "../execution/context.ts";
import { hearCopies } from "../execution/reference-notices.ts";
import { lockReferences } from "../execution/references.ts";
import type { Reply } from "../execution/reply.ts";
import { asPart, countOf, totalOf } from "../execution/reply.ts";
import { homeHasDrawn } from "../execution/rising-ids.ts";
import { draw, needsAllRows, needsRuns, type Routed, withPositions } from "../execution/spread.ts";
import { runErrands, runErrandsFor } from "../transactions/errands.ts";
import { everywhere } from "../transactions/transactions.ts";
import { markerOfRuns, markFor } from "../transactions/waiting-triggers.ts";
import { isOutOfPlace } from "./copy.ts";
import { CopyDealer, dataFailure, earliest, partsFor, tableOf } from "./copy-dealer.ts";

type Filled = Extract<Route, { kind: "filled lines" }>;

const batchBytes = 4 * 1024 * 1024;

/** The map doesn't tell the sizes of integers apart. */
async function lengthsOf(reply: Reply, { columns }: CopyFiller, { guards }: Routed): Promise<number[]> {
  const { transactions, shardSessions } = reply.context;
  const shardSession = await transactions.enter(shardSessions.home, guards);
  const rows = await shardSession.ask(
    `SELECT attname, attlen FROM pg_catalog.pg_attribute WHERE attrelid OPERATOR(pg_catalog.=) ${literal(tableOf(reply).sql)}::pg_catalog.regclass`,
  );
  return columns.map(({ name }) => Number(rows.find(([own]) => own === name)?.[1]));
}

/** `last`: the client has sent all. */
async function gather({ context }: Reply): Promise<{ parts: Buffer[]; last: boolean }> {
  const { client } = context;
  const parts: Buffer[] = [];
  for (let size = 0; size < batchBytes;) {
    context.checkCancel();
    const next = client.ready;
    if (next === undefined) {
      await client.more();
      continue;
    }
    if (isOutOfPlace(client, next)) {
      throw failure({ code: "08P01", message: "COPY from stdin failed" });
    }
    client.drop();
    if (next[0] === fe.copyFail) {
      throw failure({
        code: "57014",
        message: `COPY from stdin failed: ${next.toString("utf8", 5, next.length - 1)}`,
      });
    }
    if (next[0] === fe.copyDone) {
      return { parts, last: true };
    }
    if (next[0] === fe.copyData) {
      parts.push(next.subarray(5));
      size += next.length;
    }
  }
  return { parts, last: false };
}

/** The rows of a reference table are all dealt to home. The other shards get what home gets. */
const allAt = (shard: ShardName): NonNullable<Filled["key"]> => ({
  group: { name: "", type: "uuid", ranges: [{ low: 0, shard }] },
  field: 0,
});

/** One COPY on each shard. Returns the answers that count. */
async function load(
  reply: Reply,
  dealer: CopyDealer,
  text: string,
  data: Uint8Array,
  toAll: boolean,
  routed: Routed,
  shards = inOrder(routed.scope.map),
): Promise<End[]> {
  const { transactions, shardSessions } = reply.context;
  const first = await dealer.deal(data);
  const dealt = first.error === undefined ? [first, await dealer.deal(undefined)] : [first];
  const errors = dealt.flatMap(({ error }) => error ?? []);
  const ends: End[] = [];
  const copies = hearCopies((each) => void (each[0] === be.notice && dealer.hear(shardSessions.home, each)));
  for (const shard of shards) {
    const source = toAll ? shardSessions.home : shard;
    const shardSession = await transactions.enter(shard, { ...routed.guards, ...(toAll && everywhere) });
    const parts = dealt.flatMap((each) => [...partsFor(source, each)]);
    const request = Buffer.concat([
      query(text),
      ...parts.map((part) => message(fe.copyData, part)),
      copyDone,
    ]);
    const own = (each: Buffer) => void (each[0] === be.notice && dealer.hear(source, each));
    const hear = !toAll
      ? own
      : shard === source
        ? copies.first
        : shard === shards.at(-1)
          ? copies.last
          : () => {};
    try {
      const end = await reply.run(shardSession, request, hear);
      ends.push(...(shard === source ? [end] : []));
    } catch (error) {
      if (!(error instanceof Failure)) {
        throw error;
      }
      errors.push(dealer.errorFrom(source, error).with({ P: undefined }));
      break;
    }
  }
  const error = earliest(errors);
  if (error !== undefined) {
    throw error;
  }
  return ends;
}

type Batch = { readonly rows: readonly Uint8Array[]; readonly fillings: readonly Filling[] };

/** `shards`: of each row. Gives each run with the values that were drawn for its rows. */
function* runsOf(
  filler: CopyFiller,
  { rows, fillings }: Batch,
  shards: readonly ShardName[],
): Generator<Batch & { readonly shard: ShardName }> {
  const used = fillings.map(() => 0);
  for (const share of sharesOf(shards, true).shares) {
    const own = share.rows.map((row) => rows[row] as Uint8Array);
    const values = filler.countsFor(own).map((count, column) => {
      const from = used[column] ?? 0;
      used[column] = from + count;
      return fillings[column]?.slice(from, from + count) ?? [];
    });
    yield { shard: share.shard, rows: own, fillings: values };
  }
}

function dataOf(filler: CopyFiller, { rows, fillings }: Batch): Uint8Array {
  const data = filler.dataOf(rows, fillings);
  if ("refusal" in data) {
    throw failure(errorOf(data.refusal));
  }
  return data;
}

/** The AFTER triggers of the next batch, which has rows for these shards, wait until the COPY ends. */
async function letWait({ context }: Reply, shards: readonly ShardName[], routed: Routed): Promise<true> {
  for (const shard of inOrder(routed.scope.map, [...new Set(shards)])) {
    await context.transactions.enter(shard, routed.guards);
  }
  return true;
}

export async function copyFilled(reply: Reply, way: Filled, routed: Routed): Promise<End> {
  const { transactions, client, shardSessions } = reply.context;
  const { statement } = reply.work;
  const { told } = shardSessions.last.session.settings;
  const filler = copyFiller(statement, way, told);
  if (filler.kind === "refused") {
    throw failure(errorOf(filler.refusal));
  }
  (await transactions.ensure()).needs(inOrder(routed.scope.map));
  const toAll = way.key === undefined;
  await (toAll && lockReferences(reply, routed));
  const lengths = await lengthsOf(reply, filler, routed);
  const split = (linesBefore: number): RowSplitter => {
    const splitter = new RowSplitter(statement, way.key ?? allAt(shardSessions.home), told, linesBefore);
    splitter.keepAllLines(); // of one batch
    return splitter;
  };
  const key = keyOfCopy(statement.node, routed.scope);
  const dealer = new CopyDealer(reply, split(0), key);
  await dealer.prepare(await transactions.enter(shardSessions.home, routed.guards));
  // It deals each batch beforehand, only to find the shard of each row.
  const scout = (await needsRuns(reply, way.runsSql)) ? new CopyDealer(reply, split(0), key) : undefined;
  await scout?.prepare(await transactions.enter(shardSessions.home, routed.guards));
  const isDealt = scout === undefined && way.key !== undefined && shardsOf(way.key.group).length > 1;
  const loading = isDealt ? { ...routed, guards: await withPositions(reply, routed) } : routed;
  const [format, width] = [Number(filler.isBinary), way.width];
  const formats = Array.from({ length: width }, () => Buffer.of(0, format));
  reply.opens();
  client.send(message(be.copyIn, Buffer.of(format, width >> 8, width & 255), ...formats));
  client.flush(); // from here on the statement can't be made again
  const ends: End[] = [];
  const markRun = markerOfRuns(reply.work);
  for (let last = false; !last;) {
    const batch = await gather(reply);
    const rows = filler.rowsOf(batch.parts, batch.last);
    if (!Array.isArray(rows)) {
      throw dataFailure(reply, rows);
    }
    if (rows.length === 0 && !batch.last) {
      continue;
    }
    const fillings: Filling[] = [];
    const counts = filler.countsFor(rows);
    for (const [at, column] of filler.columns.entries()) {
      const count = counts[at] ?? 0;
      const drawn =
        count === 0 ? [] : await draw(reply, filler.valuesSql(column, lengths[at] ?? 0, count), routed);
      fillings.push(drawn.map(([each]) => (each === null ? null : Buffer.from(each ?? "", "hex"))));
    }
    const [data, text] = [dataOf(filler, { rows, fillings }), dealer.textFor(filler.text)];
    const shards = (await scout?.shardsOfRows(data, split)) ?? [];
    if (shards.length === 0) {
      const waits =
        isDealt && needsAllRows(reply, routed) && (await letWait(reply, inOrder(routed.scope.map), loading));
      const loadAll = () =>
        load(reply, dealer, waits ? text + markFor(reply.work) : asPart(text), data, toAll, loading);
      ends.push(...(await transactions.withRows(isDealt ? "by shard" : "in order", loadAll)));
      // The shards number the lines of the next batch from 1 again. Without runs, notifications would pile up.
      await ((loading.guards !== routed.guards || way.runsSql !== undefined) && runErrands(reply.context));
    }
    const isOneRun = batch.last && ends.length === 0 && shards.every((shard) => shard === shards[0]);
    const runsWait = !isOneRun && (await letWait(reply, shards, routed));
    for (const run of runsOf(filler, { rows, fillings }, shards)) {
      dealer.goOnWith((linesBefore) => new RowSplitter(statement, allAt(run.shard), told, linesBefore));
      await runErrandsFor(reply.context, run.shard);
      const marked = runsWait ? text + markRun() : asPart(text);
      const loaded = await load(reply, dealer, marked, dataOf(filler, run), false, routed, [run.shard]);
      ends.splice(0, ends.length, totalOf([...ends, ...loaded]));
    }
    dealer.goOnWith(split);
    last = batch.last;
  }
  for (const { name, sequence } of filler.columns) {
    if (!toAll && name !== key && sequence !== undefined) {
      await homeHasDrawn(reply.context, inOrder(routed.scope.map), routed.guards, sequence);
    }
  }
  const end = totalOf(ends);
  dealer.checkLimit(countOf(end));
  dealer.tellSkipped();
  return end;
}

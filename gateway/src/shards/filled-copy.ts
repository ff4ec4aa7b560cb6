/**
 * COPY FROM that leaves out a key, or other columns whose defaults home must compute. A connection can't do that while
 * it copies. So the gateway gathers rows, draws their values, and gives them to the shards as a COPY of their own.
 */
import {
  type CopyFiller,
  copyFiller,
  copySplitter,
  defaultSql,
  errorOf,
  type Filling,
  type Route,
  type ShardName,
} from "@quorate/sharding";
import { message, query } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { literal, quoteName } from "../session/settings.ts";
import type { End } from "./context.ts";
import { inOrder, isOutOfPlace, totalOf } from "./copy.ts";
import { copyDone, failure, withoutPosition } from "./messages.ts";
import type { Reply } from "./reply.ts";
import { draw, lockReferences, type Routed } from "./spread.ts";
import { as } from "./statements.ts";
import { everywhere } from "./transactions.ts";

type Filled = Extract<Route, { kind: "filled lines" }>;

const batchBytes = 4 * 1024 * 1024;

const typeNames = new Map([
  [2, "int2"],
  [4, "int4"],
  [8, "int8"],
  [16, "uuid"],
]);

/** The map doesn't tell the sizes of integers apart. */
async function lengthsOf(reply: Reply, { columns }: CopyFiller, { guards }: Routed): Promise<number[]> {
  const { transactions, legs } = reply.context;
  const { schemaname, relname } = as(reply.work.statement.node, "CopyStmt")?.relation ?? {};
  const table = [schemaname ?? [], relname ?? []].flat().map(quoteName).join(".");
  const leg = await transactions.enter(legs.home, guards);
  const rows = await leg.ask(
    `SELECT attname, attlen FROM pg_catalog.pg_attribute WHERE attrelid OPERATOR(pg_catalog.=) ${literal(table)}::pg_catalog.regclass`,
  );
  return columns.map(({ name }) => Number(rows.find(([own]) => own === name)?.[1]));
}

/** `last`: the client has sent all. */
async function gather({ context }: Reply): Promise<{ parts: Buffer[]; last: boolean }> {
  const { client } = context;
  const parts: Buffer[] = [];
  for (let size = 0; size < batchBytes; ) {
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

/** What each shard gets of the data. */
function split(reply: Reply, { key }: Filled, data: Uint8Array): (shard: ShardName) => Uint8Array[] {
  const splitter =
    key && copySplitter(reply.work.statement, key, reply.context.legs.last.session.settings.told);
  if (splitter === undefined) {
    return () => [data];
  }
  if (splitter.kind === "refused") {
    throw failure(errorOf(splitter.refusal));
  }
  const splits = [splitter.push(data), splitter.end()];
  const { error } = splits[1] ?? {};
  if (error !== undefined) {
    throw failure(error);
  }
  return (shard) => splits.flatMap((each) => each.data.get(shard) ?? []);
}

export async function copyFilled(reply: Reply, way: Filled, routed: Routed): Promise<End> {
  const { transactions, client, legs } = reply.context;
  const { statement } = reply.work;
  const filler = copyFiller(statement, way.columns, legs.last.session.settings.told);
  if (filler.kind === "refused") {
    throw failure(errorOf(filler.refusal));
  }
  (await transactions.ensure()).needs(inOrder(routed.scope.map));
  const toAll = way.key === undefined;
  await (toAll && lockReferences(reply, routed));
  const lengths = await lengthsOf(reply, filler, routed);
  const [format, width] = [Number(filler.isBinary), as(statement.node, "CopyStmt")?.attlist?.length ?? 0];
  const formats = Array.from({ length: width }, () => Buffer.of(0, format));
  reply.opens();
  client.send(message(be.copyIn, Buffer.of(format, width >> 8, width & 255), ...formats));
  client.flush(); // from here on the statement can't be made again
  const ends: End[] = [];
  for (let last = false; !last; ) {
    const batch = await gather(reply);
    const rows = filler.rowsOf(batch.parts, batch.last);
    if (!Array.isArray(rows)) {
      throw failure(rows);
    }
    const fillings: Filling[] = [];
    for (const [at, column] of filler.columns.entries()) {
      const bytes = lengths[at] ?? 0;
      const value = `(${defaultSql(column)})::pg_catalog.${typeNames.get(bytes)}`;
      const drawn = await draw(
        reply,
        `SELECT ${value} FROM pg_catalog.generate_series(1, ${rows.length})`,
        routed,
      );
      if (drawn.some(([each]) => each === null)) {
        throw failure({ code: "23502", message: `the default of column "${column.name}" has given NULL` });
      }
      fillings.push({ bytes, values: drawn.map(([each]) => each ?? "") });
    }
    const partsFor = split(reply, way, filler.dataOf(rows, fillings));
    for (const shard of inOrder(routed.scope.map)) {
      const counts = !toAll || shard === legs.home;
      const leg = await transactions.enter(shard, { ...routed.guards, ...(toAll && everywhere) });
      const data = partsFor(shard).map((part) => message(fe.copyData, part));
      const hear = (each: Buffer) => void (counts && each[0] === be.notice && reply.hear(each));
      const end = await reply
        .run(leg, Buffer.concat([query(filler.text), ...data, copyDone]), hear)
        .catch(withoutPosition);
      ends.push(...(counts ? [end] : []));
    }
    last = batch.last;
  }
  return totalOf(ends);
}

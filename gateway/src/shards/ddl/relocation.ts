/**
 * A definition has given a table with rows another place, so the rows must move before the statement ends. The gateway
 * holds one batch at a time. extension/src/sharding/ddl/relocation.c describes the orders.
 */
import { int32Bytes, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import { failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Context } from "../execution/context.ts";
import { kindAt, stageChunksCall } from "../execution/pieces.ts";
import { allOf } from "../transactions/snapshots.ts";
import type { Transaction } from "../transactions/transaction.ts";
import { everywhere, guardsFor } from "../transactions/transactions.ts";

type Moving = Pick<Context, "client" | "transactions" | "names" | "pool" | "checkCancel">;

type Table = {
  /** Its schema and its name, as the order B takes them. */
  readonly name: Buffer;
  /** How many parents lie between it and a key. Those must have their rows first. */
  readonly depth: number;
  readonly isReference: boolean;
};

const nothing: Buffer = Buffer.alloc(0);
const progressEveryMs = 5_000;

/** Returns the values with which the shard answers. */
async function order(
  context: Pick<Moving, "checkCancel">,
  member: ShardSession,
  verb: string,
  bytes = nothing,
): Promise<Buffer[]> {
  context.checkCancel();
  const chunk = Buffer.concat([int32Bytes(2 + bytes.length), Buffer.from(`M${verb}`), bytes]);
  const values: Buffer[] = [];
  // The null that quorate.stage() itself returns is no longer than its header.
  const hear = (row: Buffer): void =>
    void (row[0] === be.dataRow && row.length > kindAt && values.push(row.subarray(kindAt + 1)));
  const { error } = await member.request(Buffer.concat([stageChunksCall(chunk), syncBytes]), { hear });
  if (error !== undefined) {
    throw error;
  }
  return values;
}

/** Each shard keeps the rows that belong to it. The last one also takes those whose parent is missing. */
async function deal(context: Moving, members: readonly ShardSession[], batch: Buffer): Promise<void> {
  let rows = batch;
  for (const member of members) {
    const takesRest = Buffer.of(Number(member === members.at(-1)));
    [rows = nothing] =
      rows.length > 0 ? await order(context, member, "P", Buffer.concat([takesRest, rows])) : [];
  }
  if (rows.length > 0) {
    throw failure({ code: "XX000", message: "no shard has taken some rows of a table that was moved" });
  }
}

async function moveTable(context: Moving, members: readonly ShardSession[], table: Table): Promise<void> {
  const { client, names, pool } = context;
  const onAll = (verb: string, bytes?: Buffer) =>
    allOf(members.map((member) => order(context, member, verb, bytes)));
  const isLast = ({ shard }: ShardSession): number => Number(shard === names.map.keyShards[0]);
  const takers = members.toSorted((one, other) => isLast(one) - isLast(other));
  let [movedBytes, toldAtMs] = [0, pool.host.nowMs()];
  await onAll("B", table.name);
  for (const source of members) {
    for (let [rows] = await order(context, source, "T"); rows; [rows] = await order(context, source, "T")) {
      await (table.isReference
        ? onAll("P", Buffer.concat([Buffer.of(1), rows]))
        : deal(context, takers, rows));
      movedBytes += rows.length;
      if (pool.host.nowMs() - toldAtMs >= progressEveryMs) {
        toldAtMs = pool.host.nowMs();
        const text = `moving the rows of "${table.name.toString().split("\0")[1]}" to their shards: ${Math.round(movedBytes / 2 ** 20)} MB so far`;
        client.send(errorBytes(wireError("NOTICE", "00000", text)));
        client.flush();
      }
    }
  }
  await onAll("E");
}

async function enterAll({ transactions, names }: Moving): Promise<ShardSession[]> {
  const guards = { ...guardsFor(names.map.version), ...everywhere };
  const members: ShardSession[] = [];
  for (const shard of inOrder(names.map)) {
    members.push(await transactions.enter(shard, guards, true));
  }
  return members;
}

/** After a statement for which a shard has reported "moves". */
export async function relocate(context: Moving): Promise<void> {
  const transaction = context.transactions.current as Transaction;
  const reporters = new Set(transaction.reports.relocating.splice(0));
  const members = await enterAll(context);
  const reporting = members.filter(({ shard }) => reporters.has(shard));
  const listed = (await allOf(reporting.map((member) => order(context, member, "L")))).flat();
  const tables = [...new Map(listed.map((value) => [value.toString("hex"), value])).values()]
    .map((value) => ({ depth: value.readUInt8(0), isReference: value[1] === 1, name: value.subarray(2) }))
    .sort((one, other) => one.depth - other.depth);
  const taking = tables.length > 0 ? members : reporting;
  for (const table of tables) {
    await moveTable(context, members, table);
  }
  await allOf(taking.map((member) => order(context, member, "C")));
}

/** Before a commit. */
export async function placeParentless(context: Moving): Promise<void> {
  const { reports } = context.transactions.current as Transaction;
  if (!inOrder(context.names.map).every((shard) => reports.parentless.has(shard))) {
    return;
  }
  // Home comes first, because its locks put this in order with other transactions.
  for (const member of await enterAll(context)) {
    await order(context, member, "A");
  }
  await (reports.relocating.length > 0 && relocate(context));
}

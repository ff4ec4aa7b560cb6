/** Functions such as gin_clean_pending_list() work on the pages of an index, and each shard has pages of its own. */

import { dataRow } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import { literal } from "../../backend/settings.ts";
import { inOrder } from "../connections/shard-order.ts";
import { maintainsIndex } from "../routing/duties.ts";
import { as } from "../routing/statements.ts";
import type { End } from "./context.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

export const onlyOneShard = errorBytes(
  wireError(
    "WARNING",
    "01000",
    "this statement maintains the index on only one shard: to reach all, call the function in a SELECT of its own, with the index's name as a constant",
  ),
);

/** The index's name, if the statement is one call with constants. An OID would mean another index on each shard. */
export function namedIndex({ work }: Reply): string | undefined {
  const {
    targetList = [],
    limitOption: _,
    op: __,
    ...clauses
  } = as(work.statement.node, "SelectStmt") ?? { op: undefined };
  const { funcname, args = [] } = as(as(targetList[0], "ResTarget")?.val, "FuncCall") ?? {};
  const constants = args.map((each) => as(as(each, "TypeCast")?.arg ?? each, "A_Const"));
  const name = constants[0]?.sval?.sval ?? "";
  const isOneCall =
    targetList.length === 1 &&
    Object.keys(clauses).length === 0 &&
    maintainsIndex(as(funcname?.at(-1), "String")?.sval ?? "") &&
    !constants.includes(undefined);
  return isOneCall && /\D/.test(name) ? name : undefined;
}

/** Only home has the indexes of temporary tables. */
async function shardsWith(index: string, { context }: Reply, { map, temporary }: Routed["scope"]) {
  if (temporary === undefined) {
    return inOrder(map);
  }
  const home = await context.transactions.visit(map.home);
  const [[persistence] = []] = await home.ask(
    `SELECT relpersistence FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) pg_catalog.to_regclass(${literal(index)})`,
  );
  return persistence === "t" ? [map.home] : inOrder(map);
}

/** In a DataRow with one column. */
const valueAt = 11;

/** The functions count pages, which have numbers of four bytes. One of them returns nothing. */
function sumOf(rows: readonly Buffer[], isBinary: boolean): Buffer {
  const row = Buffer.from(rows[0] as Buffer);
  if (row.length === valueAt) {
    return row;
  }
  const counts = rows.map((each) =>
    isBinary ? each.readUInt32BE(each.length - 4) : Number(each.toString("latin1", valueAt)),
  );
  const total = counts.reduce((sum, each) => sum + each);
  void (isBinary && row.writeUInt32BE(total, row.length - 4));
  return isBinary ? row : dataRow([total]);
}

export async function maintainOnAll(
  reply: Reply,
  index: string,
  { scope, guards, values }: Routed,
): Promise<End> {
  const { transactions } = reply.context;
  const rows: Buffer[] = [];
  const hear = (message: Buffer): void =>
    void (message[0] === be.dataRow ? rows.push(Buffer.from(message)) : reply.hear(message));
  let end: End;
  await transactions.ensure();
  for (const shard of await shardsWith(index, reply, scope)) {
    end = await reply.run(await transactions.enter(shard, guards, true), reply.request(false), hear);
  }
  reply.hear(sumOf(rows, values?.results[0] === 1));
  return end;
}

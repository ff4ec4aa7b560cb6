/** `SELECT pg_cancel_backend(number)` runs on the shard that works for that client, which checks the right to do so. */
import type { Parameter, ShardName } from "@quorate/sharding";
import type { Node } from "libpg-query";
import { as } from "../routing/statements.ts";
import type { Reply } from "./reply.ts";

function numberOf(node: Node | undefined, parameters: readonly Parameter[]): number {
  const value = as(node, "TypeCast")?.arg ?? node;
  const { ival, sval } = as(value, "A_Const") ?? {};
  const { binary, bytes } = parameters[(as(value, "ParamRef")?.number ?? 0) - 1] ?? {};
  if (bytes === undefined || bytes === null) {
    return Number(ival?.ival ?? sval?.sval);
  }
  return binary === true && bytes.length === 4
    ? Buffer.from(bytes).readInt32BE()
    : Number(Buffer.from(bytes).toString());
}

/** Undefined: it is another statement, or no shard works for that client. */
export function signalledShard(
  { context, work }: Reply,
  parameters: readonly Parameter[] = [],
): ShardName | undefined {
  const {
    targetList = [],
    fromClause,
    whereClause,
    withClause,
  } = as(work.statement.node, "SelectStmt") ?? {};
  const { funcname, args } = as(as(targetList[0], "ResTarget")?.val, "FuncCall") ?? {};
  const isAlone = targetList.length === 1 && (fromClause ?? whereClause ?? withClause) === undefined;
  return isAlone && /^pg_(cancel|terminate)_backend$/.test(as(funcname?.at(-1), "String")?.sval ?? "")
    ? context.shardWorkingFor(numberOf(args?.[0], parameters))
    : undefined;
}

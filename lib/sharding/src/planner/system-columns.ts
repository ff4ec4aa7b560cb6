/** The uses of system columns that don't keep a write on one shard. See extension/src/sharding/planner/system_columns.c. */
import type { ColumnRef, DeleteStmt, Node, ReturningClause } from "libpg-query";
import { as, namesOf } from "./tree.ts";

function columnNamed(name: string, node: Node | undefined): ColumnRef | undefined {
  const column = as(node, "ColumnRef");
  return namesOf(column?.fields).at(-1) === name ? column : undefined;
}

/** Those of `RETURNING tableoid::regclass`. */
export const returnedTableNames = (clause: ReturningClause | undefined): ColumnRef[] =>
  (clause?.exprs ?? []).flatMap((target) => {
    const { arg, typeName } = as(as(target, "ResTarget")?.val, "TypeCast") ?? {};
    return (namesOf(typeName?.names).at(-1) === "regclass" && columnNamed("tableoid", arg)) || [];
  });

/** Both references in `ctid IN (SELECT ctid FROM t …)` or `ctid = ANY (ARRAY(SELECT ctid FROM t …))`, if it writes t. */
export function ctidsOfBatch({
  relation,
  whereClause,
}: Pick<DeleteStmt, "relation" | "whereClause">): ColumnRef[] {
  const { boolop, args = [] } = as(whereClause, "BoolExpr") ?? {};
  return (boolop === "AND_EXPR" ? args : [whereClause]).flatMap((condition) => {
    const any = as(condition, "A_Expr");
    const link = as(any?.kind === "AEXPR_OP_ANY" ? any.rexpr : condition, "SubLink");
    const { fromClause = [], targetList = [] } = as(link?.subselect, "SelectStmt") ?? {};
    const source = fromClause.length === 1 ? as(fromClause[0], "RangeVar") : undefined;
    const own = columnNamed("ctid", any?.lexpr ?? link?.testexpr);
    const picked = columnNamed("ctid", as(targetList[0], "ResTarget")?.val);
    const isSameTable = source?.relname === relation?.relname && source?.schemaname === relation?.schemaname;
    return own && picked && isSameTable ? [own, picked] : [];
  });
}

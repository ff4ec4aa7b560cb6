/**
 * An upsert by a unique value, whose key is a new id: `INSERT INTO orgs (slug) … ON CONFLICT (slug) DO UPDATE`. The row
 * that it must update has another key. So that row is found and locked first, and its key takes the place of the new one.
 * The conflict is then certain, and nothing may be able to see the proposed key.
 */
import type { ColumnRef, Node, OnConflictClause } from "libpg-query";
import type { ShardedTable } from "../map.ts";
import { Needs, type Setting } from "../planner/needs.ts";
import { as, namesOf, walk } from "../planner/tree.ts";
import { isDefault, rowsOf } from "../planner/writes.ts";
import { layoutOf, rowStarts, spanOf, sqlTypes } from "./insert.ts";
import { idOf } from "./runs.ts";
import type { Statement } from "./statements.ts";
import { quotedName, tokensOf } from "./tokens.ts";

export type UpsertSearch = {
  /** It gives a row if the search can't fail where the upsert wouldn't, and if no trigger sees or changes the new row. */
  readonly isSafeSql: string;
  /** With the statement's parameters. For each existing row, it gives the position in VALUES and the key. */
  readonly sql: string;
};

const maxRows = 1_000;

/** Any other default, such as the session's tenant, means something. */
function drawsNewIds({ columns, key }: ShardedTable): boolean {
  const { sequence, expression = "" } = columns.find(({ name }) => name === key) ?? {};
  return (
    sequence !== undefined || /^(\w+\.)?(gen_random_uuid|uuidv[47]|uuid_generate_v[14])\(\)$/.test(expression)
  );
}

function mayUseProposedKey(conflict: OnConflictClause, { columns, key }: ShardedTable): boolean {
  const harmless = columns.filter((each) => each.name !== key && each.default !== "generated");
  let uses = false;
  walk(conflict, (field, value) => {
    const [first, second] = field === "ColumnRef" ? namesOf((value as ColumnRef).fields) : [];
    uses ||= first === "excluded" && !harmless.some(({ name }) => name === second);
    return true;
  });
  return uses;
}

function isGiven(node: Node | undefined): boolean {
  const value = as(node, "TypeCast")?.arg ?? node;
  return (as(value, "A_Const") ?? as(value, "ParamRef")) !== undefined;
}

/** For a statement whose route is "rows". Undefined: it is no such upsert. */
export function searchForUpsert({ text, node }: Statement, setting: Setting): UpsertSearch | undefined {
  const insert = as(node, "InsertStmt");
  const { relation = {}, cols, onConflictClause: conflict } = insert ?? {};
  if (insert === undefined || conflict?.action !== "ONCONFLICT_UPDATE" || conflict.infer?.whereClause) {
    return undefined;
  }
  const { schema = "", relation: table } = new Needs(setting).relation(relation, setting.searchPath) ?? {};
  if (
    table?.kind !== "sharded" ||
    table.rowSecurity ||
    !drawsNewIds(table) ||
    mayUseProposedKey(conflict, table)
  ) {
    return undefined;
  }
  const names = cols?.map((each) => as(each, "ResTarget")?.name) ?? table.columns.map(({ name }) => name);
  const arbiters = (conflict.infer?.indexElems ?? []).map((each) => {
    const { name = "", type } =
      table.columns.find((column) => column.name === as(each, "IndexElem")?.name) ?? {};
    return { name, at: names.indexOf(name), type: type && sqlTypes[type].name };
  });
  const rows = rowsOf(insert) ?? [];
  const isSearchable = (row: readonly Node[]): boolean =>
    isDefault(row[names.indexOf(table.key)]) && arbiters.every(({ at, type }) => type && isGiven(row[at]));
  if (arbiters.length === 0 || rows.length > maxRows || !rows.every(isSearchable)) {
    return undefined;
  }
  const tokens = tokensOf(text);
  const conditions = rowStarts(tokens, layoutOf(tokens, insert).override).map((row) =>
    arbiters
      .map(({ name, at, type }) => {
        const [from, to] = spanOf(tokens, row, at);
        return `${quotedName(name)} = (${text.slice(tokens[from]?.start, tokens[to - 1]?.end)})::${type}`;
      })
      .join(" AND "),
  );
  const id = idOf(relation);
  return {
    isSafeSql: `SELECT 1 WHERE pg_catalog.current_setting('transaction_isolation') = 'read committed'
      AND pg_catalog.current_setting('transaction_read_only') = 'off'
      AND pg_catalog.has_table_privilege(${id}, 'SELECT') AND pg_catalog.has_table_privilege(${id}, 'UPDATE')
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = ${id} AND tgtype & 7 = 7 AND NOT tgisinternal)`,
    sql: `SELECT CASE ${conditions.map((each, at) => `WHEN ${each} THEN ${at}`).join(" ")} END, ${quotedName(table.key)}
      FROM ONLY ${quotedName(schema)}.${quotedName(relation.relname ?? "")} WHERE ${conditions.join(" OR ")} FOR NO KEY UPDATE`,
  };
}

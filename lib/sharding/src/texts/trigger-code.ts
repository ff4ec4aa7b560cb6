/**
 * The map says that a table's triggers need the order of its rows if they might: it can't know the present text of the
 * functions that they call. Before a large write, the gateway reads that code. The order doesn't matter if the code only
 * computes values, and perhaps sends one constant notification, which a transaction delivers once.
 */
import type { Node, WithClause } from "libpg-query";
import { builtInNamed } from "../built-ins.ts";
import type { Setting } from "../planner/needs.ts";
import { as } from "../planner/tree.ts";
import { insertedTable } from "../planner/views.ts";
import { firesInOrder, hasEffectsSql, idOf } from "./runs.ts";
import { quotedText, type Token, tokensOf } from "./tokens.ts";

/** Its name, language, volatility and text, and "t" if it is the function of a trigger that can be deferred. */
export type FunctionRow = readonly (string | null)[];

const functionsSql = (isDeferrable: string, rest: string): string =>
  `SELECT p.proname, CASE WHEN p.oid < 16384 THEN 'internal' ELSE l.lanname END, p.provolatile,
    COALESCE(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc), ${isDeferrable}
  FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang ${rest}`;

const defaultsSql = (table: number): string =>
  functionsSql(
    "false",
    `JOIN pg_catalog.pg_depend d ON d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid = p.oid
    JOIN pg_catalog.pg_attrdef a ON d.classid = 'pg_catalog.pg_attrdef'::pg_catalog.regclass AND d.objid = a.oid
    WHERE a.adrelid = '${table}' AND ${hasEffectsSql}`,
  );

const triggersSql = (id: string, condition: string): string =>
  functionsSql(
    "g.tgdeferrable",
    `JOIN pg_catalog.pg_trigger g ON g.tgfoid = p.oid WHERE NOT g.tgisinternal AND ${condition} AND (g.tgrelid = ${id}
      OR g.tgrelid IN (SELECT relid::pg_catalog.oid FROM pg_catalog.pg_partition_tree(${id})))`,
  );

/** The functions of the triggers that INSERT or UPDATE fires on the table with this id, or on its partitions, and those of its defaults that may have effects. */
export const triggerFunctionsSql = (table: number): string =>
  `${triggersSql(`'${table}'::pg_catalog.oid`, "g.tgtype & 20 <> 0")} UNION ALL ${defaultsSql(table)}`;

/**
 * For each INSERT or MERGE of the statement whose table may need the order of its rows: a query for the functions of the
 * table's BEFORE row triggers. The map says nothing about those of DELETE.
 */
export function beforeTriggersSql(node: Node, setting: Setting): string[] {
  const { withClause } = Object.values(node)[0] as { readonly withClause?: WithClause };
  const inWith = withClause?.ctes?.map((each) => as(each, "CommonTableExpr")?.ctequery) ?? [];
  return [...inWith, node].flatMap((write) => {
    const [insert, merge] = [as(write, "InsertStmt"), as(write, "MergeStmt")];
    const relation = (withClause === undefined ? merge : (insert ?? merge))?.relation;
    if (relation === undefined) {
      return [];
    }
    const { table, name } = insertedTable(relation, setting);
    const does = (command: string): boolean =>
      merge?.mergeWhenClauses?.some((each) => as(each, "MergeWhenClause")?.commandType === command) === true;
    const updates = does("CMD_UPDATE") || insert?.onConflictClause?.action === "ONCONFLICT_UPDATE";
    const isOrdered = firesInOrder(table, updates ? { action: "ONCONFLICT_UPDATE" } : undefined);
    // These are the bits of pg_trigger.tgtype. A row that changes its partition is deleted and inserted.
    const events = updates || does("CMD_DELETE") ? 28 : 4;
    return isOrdered || (table?.kind === "sharded" && does("CMD_DELETE"))
      ? triggersSql(`${idOf(name)}::pg_catalog.oid`, `g.tgtype & 3 = 3 AND g.tgtype & ${events} <> 0`)
      : [];
  });
}

/** All functions with these names. */
export const namedFunctionsSql = (names: readonly string[]): string =>
  functionsSql("false", `WHERE p.proname IN (${names.map(quotedText)})`);

export type Code = { readonly calls: readonly string[]; readonly notifications: readonly string[] };

/** Besides the random built-in functions: those of common extensions, and triggers that only fill their row. */
const harmlessVolatile =
  /^(gen_random_\w+|uuidv\d|uuid_generate_\w+|moddatetime|tsvector_update_trigger\w*)$/;

/** Words of statements that use tables or have effects, and of messages to the client. */
const acts =
  /^(insert|update|delete|merge|truncate|copy|table|execute|call|do|lock|set|reset|create|alter|drop|grant|revoke|comment|analy[sz]e|refresh|reindex|cluster|listen|unlisten|fetch|move|notice|warning|info)$/;

/** FROM is a part of their syntax. */
const takesFrom = /^(extract|substring|trim|overlay)$/;

function readText(text: string): Code | undefined {
  const tokens = tokensOf(text);
  const textOf = (some: readonly Token[]): string =>
    some.map(({ start, end }) => text.slice(start, end)).join(" ");
  const [calls, notifications, openers] = [[] as string[], [] as string[], [] as string[]];
  for (const [at, token] of tokens.entries()) {
    const { kind, value } = token;
    const [last = "", next] = [tokens[at - 1]?.value, tokens[at + 1]?.value];
    const readsTable = value === "from" && last !== "distinct" && !takesFrom.test(openers.at(-1) ?? "");
    // A notification in a block with a handler is a call.
    if (acts.test(value) || readsTable || (value === "exception" && next === "when")) {
      return undefined;
    }
    if (value === "(") {
      openers.push(last);
    } else if (value === ")") {
      openers.pop();
    } else if (value === "notify" && next !== "(") {
      notifications.push(textOf(tokens.slice(at + 1, at + (tokens[at + 2]?.value === "," ? 4 : 2))));
    } else if (value === "pg_notify") {
      const call = tokens.slice(at + 1, at + 6);
      if (call.map((each) => each.value || each.kind).join("") !== "(string,string)") {
        return undefined;
      }
      notifications.push(textOf(call));
    } else if (next === "(" && (kind === "word" || kind === "name")) {
      // PostgreSQL folds only ASCII letters.
      const name = textOf([token]);
      calls.push(
        kind === "name"
          ? name.slice(1, -1).replaceAll('""', '"')
          : name.replace(/[A-Z]/g, (each) => each.toLowerCase()),
      );
    }
  }
  return { calls, notifications };
}

/** Undefined: the function may do something whose order shows. */
export function readCode([name, language, volatility, text, isDeferrable]: FunctionRow): Code | undefined {
  if (isDeferrable === "t") {
    return undefined;
  }
  if (language === "plpgsql" || language === "sql") {
    return readText(text ?? "");
  }
  const isHarmless =
    volatility !== "v" || builtInNamed(name ?? "")?.class === "random" || harmlessVolatile.test(name ?? "");
  return (language === "c" || language === "internal") && isHarmless
    ? { calls: [], notifications: [] }
    : undefined;
}

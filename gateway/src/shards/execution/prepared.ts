/**
 * PREPARE and EXECUTE. No shard gets them: the gateway keeps the statement as it keeps those of Parse, and makes
 * parameters of the arguments. So it is routed as any other statement.
 */
import { argumentsOfExecute, errorOf, partsOfPrepare, route } from "@quorate/sharding";
import { commandComplete } from "@quorate/wire/build.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import type { Node } from "libpg-query";
import { literal } from "../../backend/settings.ts";
import {
  Failure,
  failure,
  noTypes,
  oidsOf,
  readValues,
  typesOf,
  unsupported,
  valuesOf,
  withoutPosition,
} from "../connections/messages.ts";
import type { Prepared } from "../routing/statements.ts";
import { as, executedBy, planned } from "../routing/statements.ts";
import { guardsFor } from "../transactions/transactions.ts";
import type { Context, End, Work } from "./context.ts";
import { askDescription, cursorName, describeAny, executed } from "./descriptions.ts";
import type { Reply } from "./reply.ts";

/** PostgreSQL finds the type of a parameter that is declared as unknown. */
async function typesNamed(
  { transactions, shardSessions }: Pick<Context, "shardSessions" | "transactions">,
  names: readonly string[],
): Promise<Buffer> {
  if (names.length === 0) {
    return noTypes;
  }
  const isUnknown = (name = "") => /^(pg_catalog\.)?unknown$/i.test(name);
  const casts = names.map((name, at) => `CAST($${at + 1} AS ${isUnknown(name) ? "pg_catalog.text" : name})`);
  const { types } = await askDescription(
    await transactions.visit(shardSessions.home),
    `SELECT ${casts.join()}`,
    noTypes,
  ).catch(withoutPosition);
  return typesOf(
    oidsOf(types).map((oid, at) => ({ typeOid: isUnknown(names[at]) ? 0 : oid, binary: false, bytes: null })),
  );
}

export async function runPrepare(reply: Reply): Promise<End> {
  const { context, work } = reply;
  const { name } = as(work.statement.node, "PrepareStmt") ?? {};
  const { types: typeNames, start } = partsOfPrepare(work.statement.text);
  const text = work.statement.text.slice(start);
  reply.opens();
  const [statement] = (await context.texts.statementsOf(text)) ?? [];
  const given = await typesNamed(context, typeNames);
  const described = await describeAny(
    context,
    { text, statement, types: given, shape: undefined },
    true,
  ).catch((error: unknown) => {
    const position = error instanceof Failure ? error.field("P") : undefined;
    const before =
      [...work.statement.text.slice(0, start)].length + (work.amongOthers ? 0 : work.statement.offset);
    throw position === undefined ? error : (error as Failure).with({ P: String(Number(position) + before) });
  });
  if (context.prepared.has(cursorName(name))) {
    throw failure({ code: "42P05", message: `prepared statement "${name}" already exists` });
  }
  const { types, rows } = described;
  const shape = rowShape(rows, 0, rows.length);
  context.prepared.set(cursorName(name), { text, statement, types, shape, described, fixed: true });
  return commandComplete("PREPARE");
}

/** By the oids of int2, int4 and int8. */
const integerLimits = new Map([
  [21, 2 ** 15],
  [23, 2 ** 31],
  [20, 2 ** 63],
]);

/** The text of an argument that needs no server. Undefined: it does. */
function literalOf(argument: Node | undefined, type: number): string | null | undefined {
  const { isnull, sval, ival } = as(argument, "A_Const") ?? {};
  if (ival !== undefined) {
    const value = ival.ival ?? 0;
    return Math.abs(value) < (integerLimits.get(type) ?? 0) ? String(value) : undefined;
  }
  return isnull === true ? null : sval && (sval.sval ?? "");
}

/** They are a part of the statement's transaction: they may call functions that write. */
async function compute(
  { context, work }: Reply,
  types: readonly number[],
): Promise<readonly (string | null)[]> {
  const { transactions, names, texts } = context;
  const expressions = argumentsOfExecute(work.statement.text);
  const [values] = (await texts.statementsOf(`VALUES (${expressions.join()})`)) ?? [];
  if (values === undefined || JSON.stringify(values.node).includes('"SubLink":{')) {
    throw failure({ code: "0A000", message: "cannot use subquery in EXECUTE parameter" });
  }
  const scope = await names.scope(true);
  const { plan, runsCode } = planned(values, scope);
  const way = route(plan, []);
  if (way.kind === "refused") {
    throw failure(errorOf(way.refusal));
  }
  if (way.kind !== "any" && way.kind !== "place") {
    throw unsupported("this argument of EXECUTE", "Compute it in a statement of its own.");
  }
  const transaction = await transactions.ensure();
  const guards = guardsFor(
    scope.map.version,
    plan.kind === "one" && plan.nested === true ? "declared" : "refuse",
  );
  const shardSession = await transactions.enter(
    names.aim ?? (way.kind === "any" ? transactions.atHand : way.at),
    guards,
  );
  const calls = expressions.map((each, at) => `quorate.as_parameter(${at + 1}, ${types[at]}, ${each})`);
  const [row = []] = await shardSession.ask(`VALUES (${calls.join()})`).catch(withoutPosition);
  if (runsCode) {
    transaction.ranCode(shardSession);
  }
  return row;
}

/** With EXECUTE, PostgreSQL counts the rows of a new table even WITH NO DATA, unless IF NOT EXISTS skips the statement. */
export async function createsEmptyTable({ context, work }: Reply): Promise<boolean> {
  const { into, if_not_exists: maySkip } = as(work.statement.node, "CreateTableAsStmt") ?? {};
  if (into?.skipData !== true || maySkip !== true) {
    return into?.skipData === true;
  }
  const { schemaname, relname = "", relpersistence } = into.rel ?? {};
  const named = relpersistence === "t" ? "pg_temp" : schemaname;
  const schema = named === undefined ? "pg_catalog.current_schema()" : literal(named);
  const home = await context.transactions.visit(context.shardSessions.home);
  const [[existing] = []] = await home.ask(
    `SELECT pg_catalog.to_regclass(pg_catalog.concat_ws('.', pg_catalog.quote_ident(${schema}), pg_catalog.quote_ident(${literal(relname)})))`,
  );
  return existing === null;
}

/** What EXECUTE stands for. */
export async function workToExecute(reply: Reply): Promise<Work> {
  const { context, work } = reply;
  const { name = "", params = [] } = executedBy(work.statement.node) ?? {};
  const named = context.prepared.get(cursorName(name));
  if (named === undefined) {
    throw failure({ code: "26000", message: `prepared statement "${name}" does not exist` });
  }
  const inner = await executed(context, work.statement, named, work.binding?.describes === true);
  const prepared: Prepared = { ...inner, types: inner.described.types };
  const types = oidsOf(prepared.types);
  // PostgreSQL ignores the arguments of a statement that has no parameters.
  if (types.length > 0 && params.length !== types.length) {
    throw failure({
      code: "42601",
      message: `wrong number of parameters for prepared statement "${name}"`,
      detail: `Expected ${types.length} parameters but got ${params.length}.`,
    });
  }
  const literals = types.map((type, at) => literalOf(params[at], type));
  const texts = literals.includes(undefined) ? await compute(reply, types) : literals;
  const parameters = types.map((typeOid, at) => {
    const text = texts[at];
    return { typeOid, binary: false, bytes: typeof text === "string" ? Buffer.from(text) : null };
  });
  const { binding = { portal: "", binds: false, describes: true, limit: 0, values: undefined } } = work;
  const results = binding.values === undefined ? [] : readValues(binding.values, noTypes).results;
  return {
    ...work,
    statement: prepared.statement ?? work.statement,
    text: prepared.text,
    binding: { ...binding, prepared, name, values: valuesOf(parameters, results) },
    wasSimple: work.binding === undefined,
  };
}

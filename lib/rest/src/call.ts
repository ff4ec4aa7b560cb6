/** Chooses among the functions of one name by the arguments that were given, and writes the call. */
import { contentTypeOf, formType, jsonRows, pairsOf, rowsOf, textOf, valueSql } from "./body.ts";
import type { Context } from "./context.ts";
import { Refusal } from "./errors.ts";
import { toHex } from "./hex.ts";
import { valueColumn } from "./media.ts";
import { nearest } from "./nearest.ts";
import { type From, planRead } from "./read.ts";
import { type Argument, type Namespace, type Routine, rowOf } from "./schema.ts";
import { arrayText, type Parameters, qualified, quote } from "./sql.ts";
import type { Work } from "./types.ts";

type Given = {
  /** JSON text, or the texts of a URL or form. Absent if the body has no names. */
  named?: Map<string, string | string[]> | undefined;
  /** The body as one argument without a name, and the types that it can have. */
  whole?: { types: string[]; text: string };
};

function fromPairs(pairs: Iterable<[string, string]>): Given {
  return {
    named: new Map(
      [...Map.groupBy(pairs, ([name]) => name)].map(([name, all]) => [name, all.map(([, value]) => value)]),
    ),
  };
}

function givenOf({ request, query, isRead }: Context): Given {
  if (isRead) {
    return fromPairs(query.arguments);
  }
  switch (contentTypeOf(request)) {
    case formType:
      return fromPairs(pairsOf(request));
    case "text/plain":
      return { whole: { types: ["text"], text: textOf(request) } };
    case "text/xml":
      return { whole: { types: ["xml"], text: textOf(request) } };
    case "application/octet-stream":
      return { whole: { types: ["bytea"], text: `\\x${toHex(request.body)}` } };
    case "application/json": {
      const text = textOf(request) || "{}";
      const row = jsonRows(text)?.[0] ?? new Map<string, string>();
      return {
        named: query.columns ? new Map(query.columns.map((name) => [name, row.get(name) ?? "null"])) : row,
        whole: { types: ["json", "jsonb"], text },
      };
    }
    default:
      return { named: rowsOf(request)[0] };
  }
}

export function noFunction(namespace: Namespace, name: string, { named, whole }: Given): Refusal {
  const full = `${namespace.name}.${name}`;
  const list = [...(named?.keys() ?? [])].sort().join(", ");
  const ways = [
    named && (named.size === 0 ? "without parameters" : `with parameter${named.size > 1 ? "s" : ""} ${list}`),
    whole && `with a single unnamed ${whole.types.join("/")} parameter`,
  ].filter(Boolean);
  const signatures = namespace.routines.get(name)?.map((each) =>
    each.arguments
      .map((argument) => argument.name)
      .sort()
      .join(", "),
  );
  const meant =
    named && (signatures ? nearest(list, signatures, 0.25) : nearest(name, namespace.routines.keys(), 0.75));
  const signature = named?.size === 0 ? " without parameters" : `(${list})`;
  return new Refusal(
    "PGRST202",
    `Could not find the function ${full}${named ? signature : ""} in the schema cache`,
    `Searched for the function ${full} ${ways.join(" or ")}, but no matches were found in the schema cache.`,
    meant &&
      `Perhaps you meant to call the function ${signatures ? `${full}(${meant})` : `${namespace.name}.${meant}`}`,
  );
}

const signatureOf = (routine: Routine): string =>
  `${routine.schema}.${routine.name}(${routine.arguments.map(({ name, type }) => `${name} => ${type.shown}`).join(", ")})`;

function choose(
  namespace: Namespace,
  name: string,
  given: Given,
): { routine: Routine; whole: string | undefined } {
  const { named, whole } = given;
  const all = namespace.routines.get(name) ?? [];
  const byName = all.filter(
    (each) =>
      named &&
      each.arguments.filter((argument) => named.has(argument.name)).length === named.size &&
      (!named.has("") || each.arguments.length === 1) &&
      each.arguments.every((argument) => !argument.isRequired || named.has(argument.name)),
  );
  const byBody = all.filter(
    ({ arguments: [first, second] }) =>
      second === undefined && first?.name === "" && whole?.types.includes(first.type.shown),
  );
  const found = byName.length > 0 ? byName : byBody;
  if (found[0] === undefined) {
    throw noFunction(namespace, name, given);
  }
  if (found.length > 1) {
    const signatures = found
      .toSorted(
        (one, other) =>
          one.arguments.length - other.arguments.length || (signatureOf(one) < signatureOf(other) ? -1 : 1),
      )
      .map(signatureOf);
    throw new Refusal(
      "PGRST203",
      `Could not choose the best candidate function between: ${signatures.join(", ")}`,
      null,
      "Try renaming the parameters or the function itself in the database so function overloading can be resolved",
    );
  }
  return { routine: found[0], whole: byBody.includes(found[0]) ? whole?.text : undefined };
}

function argumentSql(
  { name, type, isVariadic }: Argument,
  value: string | string[],
  parameters: Parameters,
): string {
  const sql =
    typeof value === "string"
      ? valueSql(value, type, parameters)
      : parameters.add(isVariadic ? arrayText(value) : (value.at(-1) ?? null));
  return `${isVariadic ? "VARIADIC " : ""}${name === "" ? "" : `${quote(name)} => `}${sql}::${type.sql}`;
}

export function planCall(context: Context, name: string): Work {
  const given = givenOf(context);
  const { routine, whole } = choose(context.namespace, name, given);
  if (context.preferences["max-affected"] !== undefined && !routine.returnsSet) {
    throw new Refusal(
      "PGRST128",
      "Function must return SETOF or TABLE when max-affected preference is used with handling=strict",
    );
  }
  const from: From = (alias, parameters) => {
    const list = routine.arguments.flatMap((argument) => {
      const value = whole === undefined ? given.named?.get(argument.name) : [whole];
      return value === undefined ? [] : argumentSql(argument, value, parameters);
    });
    const call = `${qualified(routine)}(${list.join(", ")})`;
    if (routine.returns.relation !== null) {
      return `${call} ${alias}`;
    }
    // The alias must stand for a row. For a plain value, `alias.name` would call any function of that value.
    return `(SELECT ${routine.row ? `* FROM ${call}` : `${call} AS ${valueColumn}`}) ${alias}`;
  };
  if (routine.row) {
    return planRead(context, routine.row, from, routine);
  }
  // A plain value has no columns to choose from.
  return planRead(
    { ...context, query: { ...context.query, items: [{ kind: "star" }] } },
    rowOf(routine, [{ name: valueColumn, type: routine.returns }]),
    from,
    routine,
  );
}

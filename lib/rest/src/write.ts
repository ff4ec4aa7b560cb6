/** `POST`, `PUT`, `PATCH` and `DELETE` of a table: the write is a `WITH` query, and the answer reads what it returns. */
import { conflictSql, insertSql, payloadOf, updateSql } from "./change.ts";
import type { Context } from "./context.ts";
import { Refusal } from "./errors.ts";
import type { Condition } from "./grammar.ts";
import { boundedBody, negotiate } from "./media.ts";
import type { Preference } from "./preferences.ts";
import type { Table } from "./schema.ts";
import { embeddedBytes, formOf, selectOf } from "./select.ts";
import { clause, Parameters, qualified, quote } from "./sql.ts";
import { childrenOf, type Resource, treeOf } from "./tree.ts";
import type { Work } from "./types.ts";
import { columnSql, conditionSql, testedChild } from "./where.ts";
import { contentRange, type Outcome, workOf } from "./work.ts";

/** What the answer needs to know about the written rows, and how each is summed up. */
const summaries = { isNew: "bool_or", isAddressed: "bool_and", key: "min" } as const;
type Fact = keyof typeof summaries;

type Write = {
  /** Without `RETURNING`. Undefined if there is nothing to write. */
  sql: string | undefined;
  facts: [Fact, string][];
  applies: Preference[];
};

const wholeRow = quote("the row");
const wrongKey = (): Refusal =>
  new Refusal("PGRST115", "Payload values do not match URL in primary key column(s)");
const filtersOf = (root: Resource, parameters: Parameters): string[] =>
  root.conditions.map((each) => conditionSql(root, each, parameters));

const isFiltered = (resource: Resource): boolean =>
  resource.conditions.length > 0 || childrenOf(resource).some((child) => isFiltered(child.resource));

/** The rows to change. A client that believes it has chosen some in another way must not lose the others. */
function chosenSql(root: Resource, parameters: Parameters): string {
  for (const { field } of root.order.filter(({ embedding }) => embedding === undefined)) {
    columnSql(root, field.name); // `order=eq.desc` may be meant for a column of that name
  }
  const tested = root.conditions.map((each) => each.kind === "filter" && testedChild(root, each));
  const idle = childrenOf(root).find((child) =>
    root.conditions.length === 0
      ? child.isInner || isFiltered(child.resource)
      : child.isInner && isFiltered(child.resource) && !tested.includes(child),
  );
  if (idle !== undefined) {
    const name = idle.alias ?? idle.name;
    throw new Refusal(
      "PGRST100",
      `The embedded resource '${name}' doesn't choose the rows to change`,
      null,
      `Add the filter '${name}=not.is.null', which does.`,
    );
  }
  return clause("WHERE", filtersOf(root, parameters), " AND ");
}

/** A statement doesn't see its own rows. Unlike `xmax`, this works for views and partitions, too. */
function isNewSql({ table, alias }: Resource, key: string[]): string {
  const old = quote("the old");
  return `NOT EXISTS (SELECT 1 FROM ${qualified(table)} ${old} WHERE ${key.map((name) => `${old}.${quote(name)} = ${alias}.${quote(name)}`).join(" AND ")})`;
}

function post(context: Context, root: Resource, parameters: Parameters): Write {
  const { table, alias } = root;
  const { resolution, return: wanted } = context.preferences;
  const payload = payloadOf(context, table);
  const key = context.query.onConflict ?? table.primaryKey;
  const write: Write = {
    sql: insertSql(context, table, payload, parameters),
    facts: [],
    applies: ["missing", "return"],
  };
  if (resolution !== undefined && key.length > 0) {
    const merges = resolution === "merge-duplicates";
    write.sql += conflictSql(context, key, payload, merges);
    write.applies.push("resolution");
    if (merges) {
      write.facts.push(["isNew", isNewSql(root, key)]);
    }
  }
  if (wanted === "headers-only" && table.primaryKey.length > 0) {
    const values = table.primaryKey.map(
      (name) =>
        `${table.columns.get(name)?.type.casts?.toJson ?? "to_json"}(${alias}.${quote(name)}) #>> '{}'`,
    );
    write.facts.push(["key", `json_build_array(${values.join(", ")})::text`]);
  }
  return write;
}

function put(context: Context, root: Resource, parameters: Parameters): Write {
  const { table, conditions } = root;
  const key = table.primaryKey;
  if (root.limit !== undefined || root.offset !== undefined) {
    throw new Refusal("PGRST114", "limit/offset querystring parameters are not allowed for PUT");
  }
  const equal = conditions.map(
    (each) =>
      each.kind === "filter" &&
      !each.isNegated &&
      each.field.path.length === 0 &&
      each.test.kind === "compare" &&
      each.test.operator === "=" &&
      !each.test.quantifier &&
      each.field.name,
  );
  if (key.length === 0 || equal.length !== key.length || !key.every((name) => equal.includes(name))) {
    throw new Refusal(
      "PGRST105",
      "Filters must include all and only primary key columns with 'eq' operators",
    );
  }
  const all = payloadOf(context, table);
  const payload = { ...all, rows: all.rows.slice(0, 1) };
  if (!key.every((name) => payload.rows[0]?.has(name))) {
    throw wrongKey();
  }
  return {
    sql: insertSql(context, table, payload, parameters) + conflictSql(context, key, payload, true),
    facts: [
      ["isNew", isNewSql(root, key)],
      ["isAddressed", filtersOf(root, parameters).join(" AND ")],
    ],
    applies: ["return"],
  };
}

function patch(context: Context, root: Resource, parameters: Parameters): Write {
  const update = updateSql(root.table, payloadOf(context, root.table), parameters);
  return {
    sql: update && update + chosenSql(root, parameters),
    facts: [],
    applies: ["missing", "return", "max-affected"],
  };
}

function remove(_: Context, root: Resource, parameters: Parameters): Write {
  return {
    sql: `DELETE FROM ${qualified(root.table)}${chosenSql(root, parameters)}`,
    facts: [],
    applies: ["return", "max-affected"],
  };
}

const writers = { POST: post, PUT: put, PATCH: patch, DELETE: remove };
type Method = keyof typeof writers;
export const isWrite = (method: string): method is Method => Object.hasOwn(writers, method);

/** Only the columns that the answer uses, because the role may be unable to read the others. */
function returnedFor(shown: Resource): string[] {
  const tested = (condition: Condition): string[] => {
    if (condition.kind === "logic") {
      return condition.parts.flatMap(tested);
    }
    return testedChild(shown, condition) ? [] : [condition.field.name];
  };
  const selected = shown.items.flatMap((item) => {
    if (item.kind === "embedding") {
      return item.relationship.kind === "keyed" ? item.relationship.link.columns : [];
    }
    return item.kind === "star" ? [...shown.table.columns.keys()] : (item.field?.name ?? []);
  });
  const names = new Set([
    ...selected,
    ...shown.conditions.flatMap(tested),
    ...shown.order.flatMap(({ embedding, field }) => (embedding ? [] : field.name)),
  ]);
  const needsRow = childrenOf(shown).some(({ relationship }) => relationship.kind === "computed");
  return [
    ...[...names].map((name) => `${shown.alias}.${quote(name)}`),
    ...(needsRow ? [`${shown.alias}.*::${qualified(shown.table)} AS ${wholeRow}`] : []),
  ];
}

function locationOf(table: Table, key: string): string {
  const values: (string | null)[] = JSON.parse(key);
  const filters = values.map(
    (value, at) =>
      `${encodeURIComponent(table.primaryKey[at] ?? "")}=${value === null ? "is.null" : `eq.${encodeURIComponent(value)}`}`,
  );
  return `/${encodeURIComponent(table.name)}?${filters.join("&")}`;
}

function outcomeOf(
  { request: { method }, preferences }: Context,
  table: Table,
  affected: number,
  facts: Map<Fact, string | null | undefined>,
): Outcome {
  const hasBody = preferences.return === "representation";
  const created = !facts.has("isNew") || facts.get("isNew") === "t" ? 201 : 200;
  if (method === "PUT") {
    if (facts.get("isAddressed") !== "t") {
      throw wrongKey();
    }
    return { status: hasBody ? created : 204, headers: [], hasBody, affected };
  }
  const headers = [
    contentRange(
      0,
      method === "PATCH" ? affected : 0,
      preferences.count === "exact" || preferences.count === "estimated" ? affected : undefined,
    ),
  ];
  const key = facts.get("key");
  if (key && affected === 1) {
    headers.push(["Location", locationOf(table, key)]);
  }
  return { status: method === "POST" ? created : hasBody ? 200 : 204, headers, hasBody, affected };
}

export function planWrite(context: Context, method: Method, table: Table): Work {
  const root = treeOf(context, table);
  const media = negotiate(context, table);
  const parameters = new Parameters();
  const { sql, facts, applies } = writers[method](context, root, parameters);
  const hasBody = context.preferences.return === "representation";
  // A range doesn't choose among the rows to change. A client that believes so must not lose the others.
  const most = method === "POST" ? undefined : root.offset ? 0 : root.limit;
  // A row is shown even if the write has made it fail the filters.
  const shown = {
    ...root,
    conditions: method === "POST" ? root.conditions : [],
    row: `${root.alias}.${wholeRow}`,
  };
  const returned =
    [
      ...(hasBody ? returnedFor(shown) : []),
      ...facts.map(([fact, value]) => `${value} AS "the ${fact}"`),
    ].join(", ") || "1";
  // The bound needs a window, and shards refuse those in a write of a reference table.
  const answerBytes = context.options.sharded ? undefined : context.options.answerBytes;
  const work = workOf(context, {
    media,
    parameters,
    applies,
    prefix: `WITH written AS (${sql === undefined ? `SELECT ${returned} FROM ${qualified(table)} WHERE false` : `${sql} RETURNING ${returned}`}) `,
    page: hasBody
      ? selectOf(
          shown,
          { from: `written ${root.alias}`, ties: [] },
          formOf(media, "named"),
          parameters,
          answerBytes && embeddedBytes(context, media),
        )
      : { sql: "SELECT 1 FROM written", outputs: [] },
    body: hasBody ? boundedBody(media, table, undefined, answerBytes) : { sql: "NULL" },
    extras: ["count(*)", ...facts.map(([fact]) => `${summaries[fact]}("the ${fact}")`)].map(
      (each) => `(SELECT ${each} FROM written)`,
    ),
    further: [],
    readOnly: false,
    mayRefuse: method === "PUT" || most !== undefined,
    conclude(_, [affected, ...values]) {
      if (Number(affected) > (most ?? Infinity)) {
        throw new Refusal(
          "PGRST124",
          `${method} would change rows outside of its limit and offset`,
          `The query affects ${affected} rows`,
          "Choose the rows with filters.",
        );
      }
      return outcomeOf(
        context,
        table,
        Number(affected),
        new Map(facts.map(([fact], at) => [fact, values[at]])),
      );
    },
  });
  const needsOnlyCount = method === "POST" && !hasBody && facts.length === 0 && media.explain === undefined;
  return context.options.sharded && needsOnlyCount
    ? withoutWith(work, `${sql} RETURNING 1`, parameters)
    : work;
}

/** Outside of `WITH`, a gateway sends each row straight to its shard, and can draw the ids of a reference table. */
function withoutWith(work: Work, text: string, { values }: Parameters): Work {
  const asked = "SELECT current_setting('response.headers', true), current_setting('response.status', true)";
  return {
    ...work,
    statements: [
      { text, values },
      { text: asked, values: [] },
    ],
    finish: ([rows = [], [settings = []] = []]) =>
      work.finish([[[`${rows.length}`, null, ...settings, `${rows.length}`]]]),
  };
}

/** Where the application's statements would run: those of pg_stat_statements, through the gateway's own planner. */
import type { Node, RangeVar } from "libpg-query";
import { keyTypes } from "../key-hash.ts";
import { evenRanges, type ShardMap } from "../map.ts";
import { mapFromJson, type Parser } from "../map-json.ts";
import { planStatement } from "../planner/plan.ts";
import { as, tagOf, walk } from "../planner/tree.ts";
import type { ShardPlan } from "../plans.ts";
import { policiesMayRoute } from "../policies.ts";
import { errorOf } from "../refusals.ts";
import { type ColumnFacts, shareOf, sumOf, type TableFacts } from "./facts.ts";
import type { Mention } from "./mentions.ts";
import { type Catalog, isSharded, type Placement } from "./placement.ts";
import { whyAllShards } from "./reasons.ts";
import { mayCross, sampleName } from "./samples.ts";
import { ordersOf } from "./sequences.ts";
import { oneLine, summaryOf } from "./summary.ts";

export type Counted = { readonly text: string; readonly calls: number };

/** "byId": it finds its row by a unique value, or a new row's parent. It asks further shards only if the likeliest one lacks that. */
export const ways = ["oneShard", "byId", "allShards", "refused", "unread"] as const;
export type Way = (typeof ways)[number];

/** `sql` is the whole statement, `text` is that on one line, and `summary` is shortened for people. */
type Listed = Counted & {
  readonly way: Way;
  readonly why?: string;
  readonly summary: string;
  readonly sql: string;
};

export type Prediction = {
  /** Of statements that use the application's tables. */
  readonly calls: number;
  readonly shares: Readonly<Record<Way, number>>;
  /** Those that are refused, and then those that ask all shards. The most frequent come first. */
  readonly statements: readonly Listed[];
};

/** Without a way it uses no table of the application. */
export type Judged = Counted & {
  readonly way?: Way;
  readonly why?: string;
  /** What to do about a refusal. */
  readonly hint?: string;
  /** The reference table that it writes. */
  readonly writesCopies?: string | undefined;
  readonly skipsLocked?: boolean;
  readonly isSerializable?: boolean;
  readonly orders?: readonly Mention[];
  /** Of ON CONFLICT DO UPDATE. */
  readonly upsert?:
    | { readonly table: string; readonly columns: readonly string[]; readonly constraint: string | undefined }
    | undefined;
};

const columnJson = ({ name, type, default: own }: ColumnFacts): object => ({
  name,
  type,
  default: own === "drawn" ? "volatile" : own,
  expression: own && "NULL",
});

/** The columns whose value names one row, each with the column that it comes from in the end. */
function idsOf(catalog: Catalog, placement: Placement, table: TableFacts): Record<string, string> {
  const rootOf = (own: TableFacts, name: string, depth: number): string | undefined => {
    const place = placement.places.get(own.name);
    if (!isSharded(place) || (place.kind === "keyed" && place.key === name) || depth > 20) {
      return undefined;
    }
    const isLink = catalog
      .keysOf(own.name)
      .filter((key) => key.isValid && key.partition === null && String(key.columns) === name);
    const link = isLink.find(
      (key) => mayCross(placement, key) || (place.kind === "follower" && place.by === key),
    );
    const above =
      link && rootOf(catalog.tables.get(link.parent) as TableFacts, link.references[0] ?? "", depth + 1);
    const isUnique = own.uniques.some(({ kind, columns }) => kind === "whole" && String(columns) === name);
    return above ?? (isUnique ? `${own.schema}.${own.relname}.${name}` : undefined);
  };
  const typed = table.columns.filter(({ type }) => type !== null);
  return Object.fromEntries(
    typed.map(({ name }) => [name, rootOf(table, name, 0)]).filter(([, root]) => root !== undefined),
  );
}

function placeJson(catalog: Catalog, placement: Placement, table: TableFacts): object {
  const place = placement.places.get(table.name);
  if (!isSharded(place)) {
    return { kind: place?.kind, place: "s1" };
  }
  const ids = idsOf(catalog, placement, table);
  const sharded = {
    kind: "sharded",
    group: placement.tenant.type,
    ids,
    keyMayBeNull: place.kind === "keyed" && place.mayBeNull,
    keepsKey: Object.keys(ids).length > 0,
  };
  return { ...sharded, [place.kind === "keyed" ? "key" : "follows"]: place.key };
}

/** As `quorate.map()` would give it after the move, on two shards. `pinned`: the tables whose policies route statements. */
export function mapAfter(
  catalog: Catalog,
  placement: Placement,
  parse: Parser,
  pinned: ReadonlySet<string>,
): ShardMap {
  const { tables, views, functions } = catalog.facts;
  const shards = ["s1", "s2"];
  const relations = [
    ...tables.flatMap((table) => {
      const own = {
        columns: table.columns.map(columnJson),
        rowSecurity: pinned.has(table.name),
        ...placeJson(catalog, placement, table),
      };
      return [table, ...table.partitions].map(({ schema, relname: name }) => ({ schema, name, ...own }));
    }),
    ...views.map(({ schema, relname: name, columns, definition }) => ({
      schema,
      name,
      columns: columns.map((each) => ({ name: each })),
      ...(definition === null ? { kind: "single", place: "s1" } : { kind: "view", definition, writes: {} }),
    })),
  ];
  const routines = [
    ...functions.map(({ schema, relname, volatility }) => ({
      schema,
      name: relname,
      volatile: volatility === "volatile",
    })),
    ...["random", "nextval", "clock_timestamp", "gen_random_uuid"].map((name) => ({
      schema: "pg_catalog",
      name,
    })),
  ];
  const json = {
    version: 1,
    schemaVersion: 1,
    home: "s1",
    shards: shards.map((name) => ({ name, identifier: name })),
    groups: keyTypes.map((type) => ({ name: type, type, ranges: evenRanges(shards) })),
    relations,
    routines,
  };
  return mapFromJson(json, parse);
}

/** Parameters hide whether several keys are equal. Those of one statement mostly are, unless they are a list. */
function wayOf(plan: ShardPlan, isIntoFollower: boolean): Way {
  if (plan.byId !== undefined || plan.tried?.by === "id") {
    return "byId";
  }
  switch (plan.kind) {
    case "one":
      return plan.keys.some((key) => key.kind === "parameter" && key.list)
        ? wayOf(plan.otherwise, isIntoFollower)
        : "oneShard";
    case "place":
    case "any":
    case "rows":
      return "oneShard";
    case "computed": {
      const source = wayOf(plan.source, false);
      return isIntoFollower && source === "oneShard" ? "byId" : source;
    }
    case "refused":
      return "refused";
    default:
      return "allShards";
  }
}

/** The server puts a parameter in the place of each constant, also where the grammar has none. */
const parsable = (text: string): string =>
  text
    .replace(/\b(interval|date|time(?:stamp(?:tz)?)?(?: with(?:out)? time zone)?) (\$\d+)/gi, "$2::$1")
    .replace(/\b(extract ?\() ?\$\d+/gi, "$1year");

function statementOf(text: string, parse: Parser): Node | undefined {
  try {
    return parse(parsable(text))?.[0]?.stmt;
  } catch {
    return undefined;
  }
}

function upsertOf({ facts }: Catalog, node: Node): Judged["upsert"] {
  const { relation, onConflictClause } = as(node, "InsertStmt") ?? {};
  const { indexElems = [], conname } = onConflictClause?.infer ?? {};
  const table = facts.tables.find(
    ({ schema, relname }) => relname === relation?.relname && schema === (relation.schemaname ?? schema),
  );
  return table && onConflictClause?.action === "ONCONFLICT_UPDATE"
    ? {
        table: table.name,
        columns: indexElems.flatMap((each) => as(each, "IndexElem")?.name ?? []),
        constraint: conname,
      }
    : undefined;
}

export function judge(
  catalog: Catalog,
  placement: Placement,
  statements: readonly Counted[],
  parse: Parser,
  pinned: ReadonlySet<string>,
): Judged[] {
  const map = mapAfter(catalog, placement, parse, pinned);
  const searchPath = [...new Set(["public", ...map.schemas.keys()])].filter((name) => name !== "pg_catalog");
  const setting = { map, searchPath };
  const find = ({ schemaname, relname = "" }: RangeVar) =>
    (schemaname === undefined ? searchPath : [schemaname])
      .map((schema) => map.schemas.get(schema)?.relations.get(relname))
      .find((relation) => relation !== undefined);
  return statements.flatMap((counted): Judged[] => {
    const { text } = counted;
    if (/^\s*(begin|start|set)\b.*\bserializable\b/is.test(text)) {
      return [{ ...counted, isSerializable: true }];
    }
    const node = statementOf(text, parse);
    if (node === undefined) {
      const isAboutRows = /^[\s(]*(select|insert|update|delete|merge|with|<insuff|\/\*)/i.test(text);
      return isAboutRows ? [{ ...counted, way: "unread" }] : [];
    }
    let usesTable = false;
    walk(node, (_, value) => {
      usesTable ||= value !== null && "relname" in (value as object) && find(value as RangeVar) !== undefined;
      return !usesTable;
    });
    if (
      !usesTable ||
      text.includes(sampleName) ||
      !/^(Select|Insert|Update|Delete|Merge)/.test(tagOf(node))
    ) {
      return [];
    }
    const plan = planStatement(node, setting);
    const target = find(as(node, "InsertStmt")?.relation ?? {});
    const isRouted = policiesMayRoute(node, setting, plan) === "yes";
    const way = isRouted
      ? "oneShard"
      : wayOf(plan, target?.kind === "sharded" && target.follows !== undefined);
    const [skipsLocked, upsert] = [/\bskip\s+locked\b/i.test(text), upsertOf(catalog, node)];
    const refusal = plan.kind === "refused" && way === "refused" ? errorOf(plan.refusal) : undefined;
    const written = (
      as(node, "InsertStmt") ??
      as(node, "UpdateStmt") ??
      as(node, "DeleteStmt") ??
      as(node, "MergeStmt")
    )?.relation;
    return [
      {
        ...counted,
        way,
        skipsLocked,
        upsert,
        orders: ordersOf(node),
        writesCopies: written && find(written)?.kind === "reference" ? written.relname : undefined,
        ...(refusal && { why: refusal.message, hint: refusal.hint }),
        ...(way === "allShards" && { why: whyAllShards({ catalog, placement }, node, setting, plan) }),
      },
    ];
  });
}

export function predict(all: readonly Judged[]): Prediction {
  const judged = all.filter(({ way }) => way !== undefined);
  const callsOf = (way?: Way): number =>
    sumOf(judged, (each) => (each.way === (way ?? each.way) ? each.calls : 0));
  const shares = Object.fromEntries(ways.map((way) => [way, shareOf(callsOf(way), callsOf())]));
  const frequent = (way: Way) =>
    judged
      .filter((each) => each.way === way)
      .sort((one, other) => other.calls - one.calls)
      .map(
        ({ text: sql, calls, why }): Listed => ({
          text: oneLine(sql),
          calls,
          way,
          ...(why !== undefined && { why }),
          summary: summaryOf(sql),
          sql,
        }),
      );
  return {
    calls: callsOf(),
    shares: shares as Prediction["shares"],
    statements: [...frequent("refused"), ...frequent("allShards")],
  };
}

/** `EXPLAIN (SHARDS)`: where a statement would run. */
import type { Node } from "libpg-query";
import { shardsOf } from "./map.ts";
import type { LoadedMap } from "./map-json.ts";
import { as } from "./planner/tree.ts";
import { describePlan, type ShardPlan } from "./plans.ts";
import { errorOf } from "./refusals.ts";
import type { Route } from "./route.ts";
import type { Statement } from "./texts/statements.ts";

/** The statement to explain. With a value or with other options, PostgreSQL gets it and refuses the option. */
export function explainedByShards({ node }: Statement): Node | undefined {
  const { options = [], query } = as(node, "ExplainStmt") ?? {};
  const { defname, arg } = as(options[0], "DefElem") ?? {};
  const isOn =
    arg === undefined || /^(true|on|1)$/i.test(`${as(arg, "String")?.sval ?? as(arg, "Integer")?.ival}`);
  return options.length === 1 && defname === "shards" && isOn ? query : undefined;
}

function whereOf(route: Route, { shards, home }: LoadedMap): string[] {
  const all = shards.map(({ name }) => name).join(", ");
  switch (route.kind) {
    case "place":
      return [`Runs on ${route.at}`];
    case "any":
      return ["Runs on any one shard"];
    case "gather":
      return [
        `Runs pieces on ${route.shards.toSorted().join(", ")}, and the rest on ${route.rest?.toSorted().join(", ") ?? "one of them"}`,
        "  EXPLAIN without SHARDS shows the pieces",
      ];
    case "computed":
      if (route.form === "parts") {
        return ["Runs as several statements, each on the shards that it needs, in one transaction"];
      }
      if (route.form === "constants") {
        return [
          "Computes statement_timestamp() and the subqueries of VALUES, and then runs with their values",
        ];
      }
      if (route.form === "changes") {
        return [
          `Runs on ${route.at ?? home}, which gives its rows to the other shards, in one transaction`,
          ...(route.gathering ? [`  Reads on ${route.gathering.shards.toSorted().join(", ")}`] : []),
        ];
      }
      return [
        `Computes on ${route.at ?? route.gathering?.shards.toSorted().join(", ") ?? "any one shard"}, and then sends each row to its shard, in one transaction`,
      ];
    case "filled":
      return [
        `Reads on ${route.gathering?.shards.toSorted().join(", ") ?? home}, and keeps the rows on ${home}`,
        ...(route.defines ? [`  Defines on ${all}, in one transaction`] : []),
      ];
    case "filled lines":
    case "everywhere":
      return [`Runs on ${all}, in one transaction`];
    case "steps":
      return [`Runs on ${all}, one after the other`];
    case "session":
      return ["Runs on the shards that the session uses"];
    case "each":
      return [`Runs on ${route.shards.toSorted().join(", ")}, in one transaction`];
    case "lines":
    case "all lines":
      return [`Runs on ${shardsOf(route.group).join(", ")}`];
    case "rows": {
      const places = Map.groupBy(route.shards, (shard) =>
        typeof shard === "string" ? `on ${shard}` : "where the default of the key says",
      );
      const lines = [...places].map(
        ([place, { length }]) => `  ${length} ${length === 1 ? "row" : "rows"} ${place}`,
      );
      return ["Each row goes to its shard, in one transaction", ...lines];
    }
    case "refused": {
      const { message, hint } = errorOf(route.refusal);
      return [`Refused: ${message}`, `  Hint: ${hint}`];
    }
    default:
      return route satisfies never;
  }
}

function whereFirst({ byId, tried }: ShardPlan, otherwise: string[]): string[] {
  const id = byId ?? (tried?.by === "id" ? tried.id : undefined);
  if (id !== undefined) {
    return [
      "Runs on the likeliest shard of its id",
      `  If that has no such row: ${id.isRead ? "on all, in one snapshot" : "on the others, one after the other"}`,
    ];
  }
  return tried === undefined
    ? otherwise
    : ["Runs on the shard of its new rows, if they have one key", `  Otherwise: ${otherwise[0]}`];
}

export const explainRows = (plan: ShardPlan, route: Route, map: LoadedMap): string[] => [
  ...whereFirst(plan, whereOf(route, map)),
  `  Plan: ${describePlan(plan)}`,
];

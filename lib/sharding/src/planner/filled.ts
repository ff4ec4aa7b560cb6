/** CREATE TABLE AS, SELECT INTO and materialized views. Their rows are at home, so their query must end there. */
import type { IntoClause, Node, RefreshMatViewStmt, SelectStmt } from "libpg-query";
import type { ShardPlan } from "../plans.ts";
import { refused } from "../refusals.ts";
import { becomesTemporary } from "./commands.ts";
import { Needs, type Setting } from "./needs.ts";
import { planOf } from "./places.ts";
import { readQuery } from "./queries.ts";
import { as } from "./tree.ts";

/** In a set operation, INTO stands in the first SELECT. */
const intoOfQuery = (query: SelectStmt | undefined): IntoClause | undefined =>
  query && (query.intoClause ?? intoOfQuery(query.larg));

export const intoOf = (node: Node): IntoClause | undefined =>
  as(node, "CreateTableAsStmt")?.into ?? intoOfQuery(as(node, "SelectStmt"));

function filledBy(needs: Needs, name: string, defines: boolean): ShardPlan {
  needs.atHome(name);
  const source = planOf(needs);
  return source.kind === "refused" ? source : { kind: "filled", defines, source };
}

function planRefresh({ relation = {}, skipData }: RefreshMatViewStmt, setting: Setting): ShardPlan {
  const needs = new Needs(setting);
  const view = needs.relation(relation, setting.searchPath)?.relation;
  const name = relation.relname ?? "";
  if (view?.kind !== "single" || view.filledBy === undefined || skipData === true) {
    return { kind: "place", at: setting.map.home };
  }
  const { query } = view.filledBy;
  if (query === undefined) {
    return refused("too_complex", `the view ${name}`);
  }
  readQuery(needs, query, { items: [], searchPath: [] });
  return filledBy(needs, name, false);
}

/** Undefined: it is another statement, or its table is temporary. */
export function planFilled(node: Node, setting: Setting): ShardPlan | undefined {
  const refresh = as(node, "RefreshMatViewStmt");
  if (refresh !== undefined) {
    return planRefresh(refresh, setting);
  }
  const { rel, skipData } = intoOf(node) ?? {};
  const query = as(as(node, "CreateTableAsStmt")?.query ?? node, "SelectStmt");
  if (rel === undefined || query === undefined || becomesTemporary(rel, setting)) {
    return undefined;
  }
  const needs = new Needs(setting);
  readQuery(needs, query, { items: [], searchPath: setting.searchPath });
  // Each shard finds the types of the columns by itself.
  if (needs.traits.has("reads temporary")) {
    return refused("table_from_query", rel.relname ?? "");
  }
  return skipData === true
    ? { kind: "everywhere", changes: "definitions" }
    : filledBy(needs, rel.relname ?? "", true);
}

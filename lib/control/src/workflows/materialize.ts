/** quorate materialize: a table that a workflow keeps equal to a query (docs/workflows.md). */
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { say } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import type { TableOptions } from "./move.ts";
import { askHome, beginWorkflow } from "./records.ts";
import { watchUntilFollowing } from "./verbs.ts";

export type MaterializeOptions = TableOptions & { readonly key?: string; readonly to?: string };

/** Of what quorate.plan_materialized() gives. */
type Definition = {
  readonly columns: readonly { readonly role: string; readonly name: string; readonly sql: string }[];
};

function describe({ role, sql }: Definition["columns"][number]): string {
  return role === "value"
    ? sql
    : role === "group"
      ? `group by ${sql}`
      : `${role}(${sql === "true" ? "*" : sql})`;
}

export async function materialize(cluster: Shard, table: string, query: string, options: MaterializeOptions) {
  const { database = cluster.file.app.database, name = "", dryRun, key = "", to = "" } = options;
  const spec = [table, query, key, to];
  // The transaction never commits, so it may change definitions on home alone.
  const [{ definition } = {}] = await askHome<{ definition?: Definition }>(
    cluster,
    database,
    `begin; set local quorate.everywhere = on; set local lock_timeout = '5s';
     create extension if not exists quorate_materialized cascade;
     select quorate.plan_materialized(${spec.map((each, at) => (each === "" && at > 1 ? "null" : pg.escapeLiteral(each)))}) as definition`,
  );
  formatTable([
    ["COLUMN", "IS"],
    ...(definition?.columns ?? []).map((column) => [column.name, describe(column)]),
  ]).forEach(say);
  if (dryRun === true) {
    say("all checks have passed, and nothing was changed");
    return { definition };
  }
  const call = "quorate.materialize($1, $2, $3, nullif($4, ''), nullif($5, ''), nullif($6, ''))";
  const begun = await beginWorkflow(cluster, options, call, database, ...spec, name);
  return await watchUntilFollowing(cluster, begun, options);
}

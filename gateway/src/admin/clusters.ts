/** The clusters behind a worker, as the console and the metrics name them. */

import type { Session } from "../session/session.ts";
import type { Cluster } from "../shards/shards.ts";
import type { Cell, Table } from "../stats/table.ts";
import { show } from "../stats/table.ts";
import type { AdminHost } from "./host.ts";

/** `name`: undefined in a gateway without shards. */
export type NamedCluster = Cluster & { readonly name: string | undefined };

/** The configuration has no name for the first shard. */
export const homeName = "home";

export function clustersOf({ shared, pools, clients, shards }: AdminHost): NamedCluster[] {
  return [{ name: shards && homeName, shared, pools, clients }, ...(shards?.others ?? [])];
}

/** The rows of all clusters. With shards, a last column says whose they are. */
export function showEach(
  worker: AdminHost,
  columns: readonly string[],
  rowsOf: (cluster: Cluster) => Cell[][],
): Table {
  if (worker.shards === undefined) {
    return show(columns, rowsOf(worker));
  }
  const rows = clustersOf(worker).flatMap((each) => rowsOf(each).map((row) => [...row, each.name ?? null]));
  return show([...columns, "shard"], rows);
}

/** A client of a sharded database has one on each shard that it has used. */
export function* everySession(worker: AdminHost): Iterable<Session> {
  for (const { clients } of clustersOf(worker)) {
    yield* clients.values();
  }
}

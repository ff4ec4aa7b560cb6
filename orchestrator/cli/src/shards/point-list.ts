/** The list of common restore points. A local cluster has a file, which can be read while it is stopped. Machines have a table at home. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { type OpenCluster, paths, writeJson } from "../cluster/files.ts";
import { askLeader } from "../workflows/records.ts";

export type Point = {
  readonly name: string;
  readonly at: string;
  /** By shard: the label of a backup that ends before it. */
  readonly backups: Readonly<Record<string, string>>;
  /** Prepared transactions that were decided before it. A restore commits these, and rolls back all others. */
  readonly decided: readonly string[];
};

const mostPoints = 1_000;

export const pointsTable = "quorate_cluster.restore_points";
export const pointsFile = ({ dir }: OpenCluster): string =>
  path.join(paths.shards(dir), "restore-points.json");

/** The newest comes last. */
export async function pointsOf(home: OpenCluster): Promise<Point[]> {
  if (home.remote !== true) {
    return existsSync(pointsFile(home)) ? JSON.parse(readFileSync(pointsFile(home), "utf8")) : [];
  }
  if ((await askLeader(home, "select where to_regclass($1) is null", pointsTable)).length > 0) {
    return [];
  }
  const rows = await askLeader<{ point: Point }>(home, `select point from ${pointsTable} order by at`);
  return rows.map(({ point }) => point);
}

export async function keepPoint(home: OpenCluster, point: Point): Promise<void> {
  if (home.remote !== true) {
    return writeJson(pointsFile(home), [...(await pointsOf(home)), point].slice(-mostPoints));
  }
  await askLeader(
    home,
    `create table if not exists ${pointsTable} (at timestamptz primary key, point json not null);
     alter table ${pointsTable} enable row level security;
     delete from ${pointsTable} where at in (select at from ${pointsTable} order by at desc offset ${mostPoints - 1})`,
  );
  await askLeader(home, `insert into ${pointsTable} values ($1, $2)`, point.at, JSON.stringify(point));
}

/** Commands that change which shards there are take turns, by a lock at home. */

import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { type Deployment, processesOf, type Shard } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { openShard } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { postgresPrograms } from "../upgrades/installation.ts";
import { checkNoUpgrade } from "../upgrades/major/clusters.ts";
import type { Members } from "./members.ts";
import { leaderOf } from "./points.ts";
import { column, Sessions } from "./sessions.ts";

/** A sharded database that is closed, or one that is still being made. */
const closedSql = `select datname from pg_database d where case
  when exists (select from pg_db_role_setting where setdatabase = d.oid and 'quorate.sharded=on' = any (setconfig))
  then not datallowconn else datallowconn and datconnlimit = 0 end`;

/** While `sessions` last. Returns home's leader. */
export async function lockMembers(
  cluster: Shard,
  sessions: Sessions,
  to: "keep" | "change",
): Promise<LocalServer> {
  const [, home] = await leaderOf(cluster);
  const lockSql = `select pg_try_advisory_lock${to === "keep" ? "_shared" : ""}(hashtext('quorate shard'))`;
  if (!(await column(await sessions.open(home, "postgres"), lockSql)).includes("true")) {
    throw cliErrors.error(
      "refused",
      "another command is adding or removing a shard, or making a database: wait for it",
    );
  }
  return home;
}

/** Gives the cluster as it is when the command has the lock. */
export async function takeTurn<Of extends Deployment>(
  cluster: Of,
  sessions: Sessions,
): Promise<[Of, Members]> {
  processesOf(cluster).needSupervisor();
  await checkNoUpgrade(cluster);
  const home = await lockMembers(cluster, sessions, "change");
  const [closed] = await column(await sessions.open(home, "postgres"), closedSql);
  if (closed !== undefined) {
    throw cliErrors.error(
      "refused",
      `the database ${closed} accepts no connections, so its shard map can't change: open it, or repeat its "quorate database create"`,
    );
  }
  const leaderOfShard = async (name: string) => (await leaderOf(await openShard(cluster, name)))[1];
  const givesWay = (await askLeader(cluster, "record", {})).growth?.memory.wantedShards !== undefined;
  return [
    await openShard(cluster, cluster.file.cluster),
    { home, leaderOf: leaderOfShard, binDir: cluster.file.binDir, say, givesWay },
  ];
}

/** For dumps. A cluster on machines names no programs of this one. */
export async function withPrograms(members: Members): Promise<Members> {
  if (members.binDir !== "") {
    return members;
  }
  await using sessions = new Sessions();
  const sql = "select current_setting('server_version_num')::int / 10000";
  const [major] = await column(await sessions.open(members.home, "postgres"), sql);
  return { ...members, binDir: await postgresPrograms(Number(major)) };
}

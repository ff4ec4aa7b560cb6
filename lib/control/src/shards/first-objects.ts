/** What release 0.1 has created keeps that release's rules. Home has the list, and shards that came later need a copy. */
import { messageOf } from "@quorate/common";
import { beganAtFirstVersionSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import type pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { warn } from "../report.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

const hasList = async (client: pg.Client): Promise<boolean> =>
  (await column(client, "select where to_regclass('quorate.first_objects') is not null")).length > 0;

/** False: one of the two still waits for the update of its extension. No program has the later shard's address from 0.1. */
export async function copyFirstObjects(home: pg.Client, later: pg.Client): Promise<boolean> {
  if (!(await hasList(home)) || !(await hasList(later))) {
    return false;
  }
  const [objects] = await column(home, "select (quorate.export_first_objects() - 'shard')::text");
  await later.query("select quorate.import_first_objects($1)", [objects]);
  return true;
}

const beganAtFirstVersion = async (client: pg.Client): Promise<boolean> =>
  (await column(client, "select where to_regclass('quorate.described') is not null")).length > 0 &&
  (await column(client, `select where ${beganAtFirstVersionSql}`)).length > 0;

async function copyToAll(cluster: Shard): Promise<void> {
  const [home, ...others] = await everyShard(cluster);
  if (home === undefined || others.length === 0) {
    return;
  }
  const [, server] = await leaderOf(home);
  for (const database of await databasesOf(server)) {
    await using sessions = new Sessions();
    const atHome = await sessions.open(server, database);
    for (const other of others) {
      const [name, leader] = await leaderOf(other);
      const isCopied = await copyFirstObjects(atHome, await sessions.open(leader, database));
      if (!isCopied && (await beganAtFirstVersion(atHome))) {
        warn(
          `If release 0.2 has added ${name}, it may refuse triggers and functions of release 0.1 in the database ${database}. Run this command again when "quorate status" shows no pending update.`,
        );
      }
    }
  }
}

/** For the shards that release 0.2 has added, which copied no list. The nodes are upgraded either way, so this never fails. */
export const shareFirstObjects = (cluster: Shard): Promise<void> =>
  copyToAll(cluster).catch((error: unknown) =>
    warn(`The list of what release 0.1 has created can't be copied to all shards: ${messageOf(error)}`),
  );

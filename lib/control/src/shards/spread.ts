/**
 * quorate database shard. The database becomes its own only shard, and then the others join it as new shards would. The
 * same command finishes an interrupted one.
 */

import { codeOf, messageOf } from "@quorate/common";
import { hasShadowsSql, isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import type { Deployment } from "../deployment/deployment.ts";
import { needJoined } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { say, showSteps } from "../report.ts";
import { someContentOf } from "./empty-database.ts";
import { becomeHome, type Consent, needOwnGateways, planHome } from "./first-shard.ts";
import { enlist, type Members, shareRanges } from "./members.ts";
import { recreateExtensionSql } from "./own-extension.ts";
import { keepMomentsRestorable, leaderOf } from "./points.ts";
import { column, databasesOf, identifierOf, Sessions } from "./sessions.ts";
import { takeTurn, withPrograms } from "./turn.ts";

const refused = (text: string): Error => cliErrors.error("refused", text);

const exists = async (postgres: pg.Client, database: string): Promise<boolean> =>
  !["postgres", "template0", "template1"].includes(database) &&
  (await column(postgres, "select from pg_database where datname = $1", [database])).length > 0;

/** CREATE DATABASE through a gateway leaves an empty one on each shard, which is replaced. */
async function checkOthers(
  members: Members,
  sessions: Sessions,
  database: string,
  others: readonly string[],
) {
  for (const shard of others) {
    const leader = await members.leaderOf(shard);
    if (await exists(await sessions.open(leader, "postgres"), database)) {
      const content = await someContentOf(leader, database);
      if (content !== undefined) {
        throw refused(
          `${shard} has a database ${database} of its own, with the ${content}: drop or rename it`,
        );
      }
    }
  }
}

async function becomeOnlyShard(client: pg.Client, database: string, home: string): Promise<void> {
  if ((await column(client, "select from pg_namespace where nspname ~ '^quorate_import_'")).length > 0) {
    throw refused(`${database} is being imported: run "quorate workflow complete" first`);
  }
  const [name, identifier] = [home, await identifierOf(client)].map(pg.escapeLiteral);
  await client
    .query(
      `${recreateExtensionSql}; create extension if not exists quorate;
       select quorate.init_shard(${name}, ${name}, array[${name}], array[${identifier}], with_objects => true)`,
    )
    .catch((error: unknown) => {
      if (codeOf(error) === "2BP01") {
        throw refused(
          `${database} needs its extension quorate made again, but ${(error as pg.DatabaseError).detail}. Drop that, and make it again afterwards`,
        );
      }
      throw /^(0A|42|55)/.test(codeOf(error) ?? "")
        ? refused(`${database} can't be sharded: ${messageOf(error)}`)
        : error;
    });
}

/** Before anything changes. */
async function checkDatabase(home: Deployment, database: string): Promise<void> {
  await using sessions = new Sessions();
  const [name, leader] = await leaderOf(home);
  const postgres = await sessions.open(leader, "postgres");
  if (!(await exists(postgres, database))) {
    throw refused(`${name} has no database ${database} that could be sharded: see "quorate database list"`);
  }
  const sql = "select from pg_database where datname = $1 and encoding <> pg_char_to_encoding('UTF8')";
  if ((await column(postgres, sql, [database])).length > 0) {
    throw refused(`${database} can't be sharded: a shard must have the encoding UTF8`);
  }
  const inside = await sessions.open(leader, database);
  if ((await column(inside, `${hasShadowsSql} except all ${isShardedSql}`)).length > 0) {
    throw refused(`a workflow changes columns in ${database}: complete or cancel it first`);
  }
}

/** quorate database shard --dry-run */
export async function planShardDatabase(cluster: Deployment, database: string): Promise<{ steps: string[] }> {
  const isAlone = cluster.file.shards === undefined;
  await checkDatabase(cluster, database);
  if (isAlone) {
    needOwnGateways(cluster);
  }
  return showSteps([
    ...(isAlone ? await planHome(cluster, "one") : []),
    `make ${database} a sharded database, which can't be undone; its open sessions are disconnected`,
    ...(isAlone ? [] : ["copy its definitions to the other shards; its rows stay at home"]),
  ]);
}

/** In a cluster without shards, home stays the only one. */
export async function shardDatabase(
  cluster: Deployment,
  database: string,
  consent: Consent = {},
): Promise<void> {
  const isAlone = cluster.file.shards === undefined;
  await checkDatabase(cluster, database);
  if (isAlone) {
    needOwnGateways(cluster);
    await becomeHome(cluster, "one", consent);
  }
  await using sessions = new Sessions();
  const [current, turn] = await takeTurn(cluster, sessions);
  const [home = cluster.file.cluster, ...others] =
    current.file.shards === undefined ? [] : (await needJoined(current)).names;
  const members = others.length === 0 ? turn : await withPrograms(turn);
  if (!(await databasesOf(members.home)).includes(database)) {
    await using own = new Sessions();
    await checkOthers(members, own, database, others);
    await becomeOnlyShard(await own.open(members.home, database), database, home);
  }
  if (others.length === 0) {
    return say(`${database} is sharded, and ${home} is its only shard`);
  }
  for (const shard of others) {
    betweenSteps();
    await enlist(members, shard, true);
  }
  await keepMomentsRestorable(current);
  await shareRanges(members, database, [home, ...others]);
  say(
    `${database} is sharded. Its tables stay at home until "quorate move --database ${database}" gives them a key`,
  );
}

/**
 * quorate database shard. The database becomes its own only shard, and then the others join it as new shards would. The
 * same command finishes an interrupted one.
 */
import { codeOf, messageOf } from "@quorate/common";
import pg from "pg";
import { needJoined } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import type { OpenCluster } from "../providers/local/files.ts";
import { say } from "../report.ts";
import { enlist, type Members, shareRanges } from "./members.ts";
import { column, databasesOf, identifierOf, Sessions } from "./sessions.ts";
import { takeTurn, withPrograms } from "./turn.ts";

const refused = (text: string): Error => cliErrors.error("refused", text);

const exists = async (postgres: pg.Client, database: string): Promise<boolean> =>
  (await column(postgres, "select from pg_database where datname = $1 and oid >= 16384", [database])).length >
  0;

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
      const [table] = await column(
        await sessions.open(leader, database),
        "select relname from pg_stat_user_tables",
      );
      if (table !== undefined) {
        throw refused(
          `${shard} has a database ${database} of its own, with the table ${table}: drop or rename it`,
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
      `create extension if not exists quorate; select quorate.init_shard(${name}, ${name}, array[${name}], array[${identifier}], with_objects => true)`,
    )
    .catch((error: unknown) => {
      throw /^(0A|42|55)/.test(codeOf(error) ?? "")
        ? refused(`${database} can't be sharded: ${messageOf(error)}`)
        : error;
    });
}

export async function shardDatabase(cluster: OpenCluster, database: string): Promise<void> {
  await using sessions = new Sessions();
  const [current, turn] = await takeTurn(cluster, sessions);
  const members = await withPrograms(turn);
  const [home = "", ...others] = (await needJoined(current)).names;
  if (!(await exists(await sessions.open(members.home, "postgres"), database))) {
    throw refused(`${home} has no database ${database} that could be sharded: see "quorate database list"`);
  }
  if (!(await databasesOf(members.home)).includes(database)) {
    await using own = new Sessions();
    await checkOthers(members, own, database, others);
    await becomeOnlyShard(await own.open(members.home, database), database, home);
  }
  for (const shard of others) {
    betweenSteps();
    await enlist(members, shard, true);
  }
  await shareRanges(members, database, [home, ...others]);
  say(
    `${database} is sharded. Its tables stay at home until "quorate move --database ${database}" gives them a key`,
  );
}

/**
 * Ids when a shard goes on without some of its commits. Home may then give out values again that other shards have, and
 * any shard may get deleted rows back. But a drawn value is probed only where a mark expects another shard's values
 * (extension/src/sharding/unique/marks.c). So the other shards forget their blocks and marks before the recovery begins.
 * They get no new ones until it has ended, and new marks cover all rows: a collision is an error, whether or not the
 * command lives to raise the sequences.
 *
 * Ids of types need nothing: if a lease is too low, the shards' digests differ, and the next attempt gets a higher one.
 * Nor does the clock: the log has each ceiling before the commits that use it.
 */
import { codeOf, messageOf } from "@quorate/common";
import { raiseSequences } from "@quorate/common/postgres/raise-sequences.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import type pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { openShards } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

const closedSql = `select datname from pg_database d join pg_db_role_setting on setdatabase = d.oid
  where not datallowconn and 'quorate.sharded=on' = any (setconfig)`;

/**
 * One call covers all databases of the server. It needs the leader's proof, so no other node of the shard has blocks that
 * it could use.
 */
async function forgetDraws(shard: Shard): Promise<void> {
  await using sessions = new Sessions();
  const [, leader] = await leaderOf(shard);
  const open = (database: string) =>
    sessions.open(leader, database, `${asPlainOption} -c statement_timeout=10s`);
  // A closed database has blocks, too. If no other one has the function, its login fails.
  for (const database of [
    ...(await databasesOf(leader)),
    ...(await column(await open("postgres"), closedSql)),
  ]) {
    try {
      await (await open(database)).query("select quorate.forget_draws()");
      return;
    } catch (error) {
      // That database lacks the extension.
      if (codeOf(error) !== "42883") {
        throw error;
      }
    }
  }
}

/**
 * While `losing` has no quorum. Only home needs all the others, so shards that have lost their quorums together can be
 * recovered one by one, home last.
 */
export async function beforeLoss(losing: Shard, others: readonly string[]): Promise<void> {
  const { cluster, shards } = losing.file;
  const forget = (shard: Shard): Promise<void> =>
    forgetDraws(shard).catch((error: unknown) => {
      if (shards?.[0] === cluster) {
        const name = shard.file.cluster;
        throw cliErrors.error(
          "refused",
          `${name} may have ids that ${cluster} would give out again, and can't be asked for them (${messageOf(error)}). ` +
            `Bring it back first, or run "quorate cluster recover --shard ${name}". Nothing was changed`,
        );
      }
    });
  await Promise.all((await openShards(losing, others)).map(forget));
}

/** Ends the collisions. Clients may be writing. */
export async function afterLossAtHome(home: Shard, others: readonly string[]): Promise<void> {
  say("Raising the sequences above the ids of all shards. If that fails, run the command again.");
  const shards = [home, ...(await openShards(home, others))];
  const leaders = await Promise.all(shards.map(async (shard) => (await leaderOf(shard))[1]));
  const having = await Promise.all(leaders.map(databasesOf));
  for (const database of having[0] ?? []) {
    await using sessions = new Sessions();
    const all: pg.Client[] = [];
    for (const leader of leaders.filter((_, at) => having[at]?.includes(database))) {
      all.push(await sessions.open(leader, database, asPlainOption));
    }
    const failed = new Set<string>();
    for (const session of all) {
      (await raiseSequences(session, all[0], "in use")).failed.forEach((each) => void failed.add(each));
    }
    for (const each of failed) {
      warn(
        `WARNING: in ${database}, ${each} was not raised, so inserts may get 23505: repeat the command, or use ALTER SEQUENCE … RESTART WITH`,
      );
    }
  }
  // Blocks that were given meanwhile are too low.
  await Promise.all(shards.slice(1).map(forgetDraws));
}

/**
 * Databases and roles are the same on all shards. These changes are no transactions: home comes last, so the same
 * command can finish an interrupted one.
 */

import { shardedDatabases } from "@quorate/backup/common-point.ts";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { shareLogins } from "../access/spread-logins.ts";
import { shareSecrets } from "../access/spread-secret.ts";
import { adviceFor } from "../deployment/advice.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { leaderNode } from "../deployment/observe.ts";
import { memberShards, needJoined } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { Sessions } from "./sessions.ts";
import { lockMembers } from "./turn.ts";

type Leader = {
  readonly shard: string;
  readonly run: (sql: string, values?: readonly string[], database?: string) => ReturnType<typeof localQuery>;
};

/** Statements may hold verifiers. */
const options = `${ownSession} -c log_min_error_statement=panic -c log_statement=none`;

async function leaderOfShard(shard: Shard): Promise<Leader> {
  const node = await leaderNode(shard);
  return {
    shard: shard.file.cluster,
    run: (sql, values = [], database = "postgres") =>
      withSocketOf(node, (server) =>
        localQuery(server, sql, { applicationName: "quorate", options, values, database }),
      ),
  };
}

/** Home's comes first. Fails before any change if a shard has none. */
const leadersOf = async (cluster: Shard): Promise<Leader[]> =>
  Promise.all((await memberShards(cluster)).map(leaderOfShard));

async function oneValue({ run }: Leader, ...query: Parameters<Leader["run"]>): Promise<unknown> {
  const [row = {}] = await run(...query);
  return Object.values(row)[0];
}

/** Not from quorate.map(), which may wait for the locks of a transaction in doubt. */
async function knownShards({ run }: Leader): ReturnType<Leader["run"]> {
  const known: Record<string, unknown>[] = [];
  for (const database of await shardedDatabases((sql, database) => run(sql, [], database))) {
    known.push(...(await run("select name, identifier from quorate.shards", [], database)));
  }
  return known;
}

/** Fails if a sharded database knows other ones. */
async function identifiersOf(leaders: readonly Leader[]): Promise<unknown[]> {
  const names = leaders.map(({ shard }) => shard);
  const identifiers = await Promise.all(
    leaders.map((leader) => oneValue(leader, "select system_identifier::text from pg_control_system()")),
  );
  const stranger = (await Promise.all(leaders.map(knownShards)))
    .flat()
    .find(({ name, identifier }) => identifiers[names.indexOf(String(name))] !== identifier);
  if (stranger !== undefined) {
    throw cliErrors.error(
      "shards_differ",
      `the shard ${stranger["name"]} isn't the cluster that the other shards know (system identifier ${stranger["identifier"]}): put its own data back`,
    );
  }
  return identifiers;
}

async function isShard({ run }: Leader, database: string): Promise<boolean> {
  return (await run(isShardedSql, [], database)).length > 0;
}

/** A database is made closed, and opens in the transaction that makes it a shard. So one that is closed later stays so. */
async function isUnfinished([home]: readonly Leader[], database: string): Promise<boolean> {
  const sql = "select from pg_database where datname = $1 and datallowconn and datconnlimit = 0";
  return (
    home !== undefined && (await home.run(sql, [database])).length > 0 && !(await isShard(home, database))
  );
}

/** It was made as a shard, and waits for the others. Otherwise it has been a cluster of its own. */
export async function waitsForShards(home: Shard, database = home.file.app.database): Promise<boolean> {
  return isUnfinished([await leaderOfShard(home)], database);
}

const localeSql = `select concat_ws(' ', pg_encoding_to_char(encoding), datlocprovider, datcollate, datctype, datlocale, daticurules)
  from pg_database where datname = $1`;

/** Shards that sorted differently would give wrong answers together. */
async function checkSameLocale(leaders: readonly Leader[], database: string): Promise<void> {
  const locales = await Promise.all(leaders.map((leader) => oneValue(leader, localeSql, [database])));
  const at = locales.findIndex((locale) => locale !== locales[0]);
  if (at >= 0) {
    throw cliErrors.error(
      "shards_differ",
      `the database ${database} has the locale "${locales[at]}" on ${leaders[at]?.shard}, but "${locales[0]}" at home: make it again on all shards, with the same --locale`,
    );
  }
}

/** Does nothing where it was done before. */
async function finishDatabase(
  leaders: readonly Leader[],
  database: string,
  identifiers: readonly unknown[],
): Promise<void> {
  await checkSameLocale(leaders, database);
  const names = leaders.map(({ shard }) => shard);
  for (const leader of leaders.toReversed()) {
    if (!(await isShard(leader, database))) {
      const values = [leader.shard, names[0] ?? "", `{${names}}`, `{${identifiers}}`];
      const statements = [
        "create extension if not exists quorate",
        `alter database ${pg.escapeIdentifier(database)} connection limit -1`,
        `select quorate.init_shard(${values.map(pg.escapeLiteral).join(", ")})`,
      ];
      await leader.run(statements.join(";"), [], database);
    }
  }
}

/** Undefined where the database doesn't exist. */
function ownersOf(leaders: readonly Leader[], database: string): Promise<unknown[]> {
  const sql = "select pg_get_userbyid(datdba) from pg_database where datname = $1";
  return Promise.all(leaders.map((leader) => oneValue(leader, sql, [database])));
}

/** At each start. The gateway logs in everywhere with what a client proved once, so the salts must be equal, too. */
export async function joinShards(home: Deployment): Promise<void> {
  const leaders = await leadersOf(home);
  const { user, database } = home.file.app;
  const identifiers = await identifiersOf(leaders);
  const [wanted = [], ...found] = await Promise.all(
    leaders.map(({ run }) =>
      run("select rolname, rolpassword from pg_authid where rolname in ($1, 'quorate_monitor')", [user]),
    ),
  );
  for (const [at, { run }] of leaders.slice(1).entries()) {
    for (const { rolname, rolpassword } of wanted) {
      if (rolpassword !== null && !found[at]?.some((role) => role["rolpassword"] === rolpassword)) {
        await run(
          `alter role ${pg.escapeIdentifier(String(rolname))} password ${pg.escapeLiteral(String(rolpassword))}`,
        );
      }
    }
  }
  const others = (await memberShards(home)).slice(1);
  await shareSecrets(home, others);
  await shareLogins(home, others);
  // The first database may have been dropped or renamed since.
  if ((await isUnfinished(leaders, database)) && !(await ownersOf(leaders, database)).includes(undefined)) {
    await finishDatabase(leaders, database, identifiers);
  }
}

/** Until it is complete everywhere, only superusers can connect at home. */
export async function createDatabase(home: Shard, name: string, owner: string, sql: string): Promise<void> {
  await using sessions = new Sessions();
  await lockMembers(home, sessions, "keep");
  const [adding] = (await needJoined(home)).adding;
  if (adding !== undefined) {
    throw cliErrors.error(
      "refused",
      `the shard ${adding} is being added: wait for "quorate shard ${adviceFor(home).addShardVerb(home)}", or repeat it`,
    );
  }
  const leaders = await leadersOf(home);
  const owners = await ownersOf(leaders, name);
  const interrupted = await isUnfinished(leaders, name);
  const tablesSql = "select from pg_stat_user_tables where schemaname <> 'quorate' limit 1";
  for (const [at, { shard, run }] of leaders.entries()) {
    const isFree =
      owners[at] === undefined ||
      (interrupted && owners[at] === owner && (await run(tablesSql, [], name)).length === 0);
    if (!isFree) {
      throw cliErrors.error(
        "refused",
        `the database ${name} already exists on ${shard}: choose another name`,
      );
    }
  }
  const identifiers = await identifiersOf(leaders);
  for (const { run } of leaders.filter((_, at) => owners[at] === undefined)) {
    await run(`${sql} connection limit 0`);
  }
  await finishDatabase(leaders, name, identifiers);
}

/** quorate database fix-ctype: text search and pg_trgm of a database from release 0.1 learn the letters outside ASCII. */

import { poll } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { computedIndexesSql, defaultLocale, hasAsciiCtypeSql } from "@quorate/config/locale.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { describeAll, leaderNode } from "../deployment/observe.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { compareComputedIndexes } from "../shards/compare-indexes.ts";

const longMs = 7 * 24 * 3_600_000;

async function ask(
  node: ClusterNode,
  sql: string,
  values: string[] = [],
  database = "postgres",
): Promise<string[]> {
  const session = { applicationName: "quorate", options: `${ownSession} -c event_triggers=off` };
  const rows = await withSocketOf(node, (server) =>
    localQuery(server, sql, { ...session, database, values, statementTimeoutMs: longMs }),
  );
  return rows.map(({ text }) => String(text));
}

/** Also one that has been changed already, because the command may have been interrupted. */
const fittingSql = `select datname as text from pg_database
  where datname = $1 and datallowconn and (${hasAsciiCtypeSql} or datlocprovider = 'b' and datctype = '${defaultLocale}')`;

/** The templates too, for the databases to come. */
const changeSql = `update pg_database set datctype = '${defaultLocale}'
  where ${hasAsciiCtypeSql} and datname in ($1, 'template0', 'template1')`;

/** A session reads lc_ctype when it begins. */
const endSessionsSql = `select pg_terminate_backend(pid, 10000) from pg_stat_activity
  where datname = $1 and backend_type in ('client backend', 'logical replication apply worker') and pid <> pg_backend_pid()`;

const storedSql = `select format('%s.%I', attrelid::regclass, attname) as text
  from pg_attribute join pg_class c on c.oid = attrelid
  where atttypid = 'tsvector'::regtype and relkind in ('r', 'm') order by 1`;

async function fixShard(shard: Shard, leader: ClusterNode, name: string): Promise<void> {
  await ask(leader, changeSql, [name]);
  const [lsn = ""] = await ask(leader, "select pg_current_wal_lsn() as text");
  // A delayed observer has no clients, and replays the change in its own time.
  const running = (await describeAll(shard)).filter(
    ({ node, record, versions }) =>
      versions.postgres !== null && !Object.hasOwn(record.replayDelays ?? {}, node),
  );
  for (const node of shard.file.nodes.filter(({ id }) => running.some((each) => each.node === id))) {
    const replayedSql = "select where not pg_is_in_recovery() or pg_last_wal_replay_lsn() >= $1";
    await poll(async () => (await ask(node, replayedSql, [lsn])).length > 0, {
      what: `${node.id} to replay the change`,
      timeoutMs: 60_000,
      intervalMs: 200,
    });
    await ask(node, endSessionsSql, [name]);
  }
  const indexes = await ask(leader, computedIndexesSql, [], name);
  for (const [at, index] of indexes.entries()) {
    say(`rebuilding ${index} on ${leader.id} (${at + 1} of ${indexes.length})`);
    await ask(leader, `reindex index ${index}`, [], name);
  }
}

export async function fixCtype(cluster: Shard, name: string) {
  const shards = await everyShard(cluster);
  const led = await Promise.all(shards.map(async (shard) => ({ shard, leader: await leaderNode(shard) })));
  for (const { leader } of led) {
    if ((await ask(leader, fittingSql, [name])).length === 0) {
      throw bad(`${leader.id} has no database ${name} with Quorate's default locale. Nothing was changed`);
    }
  }
  say("If this is interrupted, run it again: until it has ended, indexes may miss text outside ASCII.");
  const columns = new Set<string>();
  for (const { shard, leader } of led) {
    await fixShard(shard, leader, name).catch((error: Error) => {
      throw cliErrors.error("refused", `${error.message}. Run the command again`);
    });
    for (const column of await ask(leader, storedSql, [], name)) {
      columns.add(column);
    }
  }
  await compareComputedIndexes(shards, name);
  say(`the database ${name} has lc_ctype ${defaultLocale}`);
  if (columns.size > 0) {
    say(
      `These columns still hold values that were computed with the old locale, so update their rows: ${[...columns].join(", ")}`,
    );
  }
  return { database: name, columns: [...columns] };
}

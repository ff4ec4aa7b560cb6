/**
 * A common restore point: one on each shard, all written while no shard can decide a transaction. So whatever is decided
 * before it has been prepared everywhere before it, and nothing else has been committed anywhere (S3).
 */
import { randomBytes } from "node:crypto";
import { type LocalServer, localQuery, ownSession } from "@quorate/backup/local-sql.ts";
import { codeOf, poll, sleep } from "@quorate/common";
import pg from "pg";
import { backupsOf, localServer } from "../backup.ts";
import type { OpenCluster } from "../cluster/files.ts";
import { memberShards } from "../cluster/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { leaderNode } from "../sightings.ts";
import { lastingSocketOf } from "../superuser.ts";
import { keepPoint, type Point } from "./point-list.ts";

type Session = { readonly shard: string; readonly database: string; readonly client: pg.Client };
export type Ask = (sql: string, database?: string) => Promise<Record<string, unknown>[]>;

/** Commits on several shards wait meanwhile, and are aborted after 2 s. Autovacuum gives way only after deadlock_timeout. */
const options = `${ownSession} -c lock_timeout=500ms -c deadlock_timeout=50ms -c idle_in_transaction_session_timeout=5s -c statement_timeout=30s`;
const mostTries = 10;
const pauseMs = 500;
const archiveWaitMs = 60_000;

const preparedSql = `select gid, split_part(gid, ':', 4) as decider from pg_prepared_xacts
  where gid like 'quorate:%' and database = current_database()`;
const decisionsSql = `select gid, quorate.decision(split_part(gid, ':', 2), split_part(gid, ':', 3)::bigint, '') as outcome
  from unnest($1::text[]) as gid where split_part(gid, ':', 4) = (select system_identifier::text from pg_control_system())`;

/** A shard has UTF8. With another encoding a database may even refuse our connection. */
export async function shardedDatabases(ask: Ask): Promise<string[]> {
  const all = await ask(`select datname from pg_database
    where datallowconn and datconnlimit <> -2 and datname <> 'template1' and encoding = pg_char_to_encoding('UTF8')`);
  const sharded: string[] = [];
  for (const database of all.map(({ datname }) => String(datname))) {
    if ((await ask("select from pg_extension where extname = 'quorate_sharding'", database)).length > 0) {
      sharded.push(database);
    }
  }
  return sharded;
}

async function decidedAmongPrepared(sessions: readonly Session[]): Promise<string[]> {
  const prepared = await Promise.all(sessions.map(({ client }) => client.query(preparedSql)));
  const answers = sessions.map(async ({ client, database }) => {
    const own = prepared.filter((_, at) => sessions[at]?.database === database).flatMap(({ rows }) => rows);
    return (await client.query(decisionsSql, [own.map(({ gid }) => gid)])).rows;
  });
  const rows = (await Promise.all(answers)).flat();
  const open = rows.find(({ outcome }) => outcome === "unknown");
  if (open !== undefined) {
    throw cliErrors.error("refused", `a person must decide ${open.gid} first: see "quorate status"`);
  }
  return rows.filter(({ outcome }) => outcome === "committed").map(({ gid }) => gid);
}

/** The server that wrote the point must archive it: the next leader's log may lack it. */
async function archive(client: pg.Client, shard: string, file: string): Promise<void> {
  await client.query("select pg_switch_wal()");
  const sql =
    'select from pg_stat_archiver where last_archived_wal >= $1 collate "C" and left(last_archived_wal, 8) = left($1, 8)';
  await poll(async () => (await client.query(sql, [file])).rowCount === 1, {
    what: `${shard} to archive the restore point: see "quorate status --shard ${shard}"`,
    timeoutMs: archiveWaitMs,
    intervalMs: 200,
  });
}

/** `sessions`: home's come first. */
async function writePoint(sessions: readonly Session[], name: string): Promise<string[]> {
  const onAll = (sql: string) => Promise.all(sessions.map(({ client }) => client.query(sql)));
  await onAll("begin; lock quorate.decisions in share mode");
  const names = sessions.map(({ shard }) => shard);
  const added = await onAll(
    `select name from quorate.shards where name <> all (${pg.escapeLiteral(`{${names}}`)})`,
  );
  if (added.some(({ rows }) => rows.length > 0)) {
    throw cliErrors.error(
      "refused",
      "a shard has been added meanwhile, so no restore point was made: try again",
    );
  }
  const decided = await decidedAmongPrepared(sessions);
  const [home, ...others] = [...Map.groupBy(sessions, ({ shard }) => shard).values()].map(([first]) => first);
  const write = async (session: Session | undefined) => {
    const { client, shard } = session as Session;
    const { rows } = await client.query("select pg_walfile_name(pg_create_restore_point($1)) as file", [
      name,
    ]);
    return { client, shard, file: String(rows[0].file) };
  };
  const written = await Promise.all(others.map(write));
  written.push(await write(home)); // last, so that its sequences are beyond all values that the others have used
  await onAll("select from quorate.shard; commit"); // each has held its lock, and has led, until now
  await Promise.all(written.map(({ client, shard, file }) => archive(client, shard, file)));
  return decided;
}

export async function leaderOf(shard: OpenCluster): Promise<[string, LocalServer]> {
  const [{ cluster }, node] = [shard.file, await leaderNode(shard)];
  return [
    cluster,
    shard.remote === true ? await lastingSocketOf(cluster, node) : localServer(shard, node.id),
  ];
}

/** One attempt. `leaders`: by shard, home's first. Returns the prepared transactions that were decided. */
export async function tryPoint(leaders: readonly [string, LocalServer][], name: string): Promise<string[]> {
  const sessions: Session[] = [];
  try {
    for (const [shard, server] of leaders) {
      const ask: Ask = (sql, database = "postgres") =>
        localQuery(server, sql, { database, options: ownSession });
      const databases = await shardedDatabases(ask);
      if (databases.length === 0) {
        const message = `${shard} has no sharded database, so it gets no restore point: see "quorate database create"`;
        throw cliErrors.error("refused", message);
      }
      for (const database of databases) {
        const client = new pg.Client({
          host: server.socketDirectory,
          port: server.port,
          user: "postgres",
          database,
          options,
        });
        client.on("error", () => undefined);
        await client.connect();
        sessions.push({ shard, database, client });
      }
    }
    return await writePoint(sessions, name);
  } finally {
    await Promise.allSettled(sessions.map(({ client }) => client.end()));
  }
}

async function newestBackup(shard: OpenCluster): Promise<[string, string]> {
  const { cluster } = shard.file;
  const label = (await backupsOf(shard)).findLast(({ damaged }) => !damaged)?.label;
  if (label === undefined) {
    throw cliErrors.error("no_backups", `the shard ${cluster} has no backup yet: run "quorate backup now"`);
  }
  return [cluster, label];
}

/** Only a point that is listed is common to all shards: an attempt that has failed may leave its name on some. */
export async function makePoint(home: OpenCluster): Promise<Point> {
  const shards = await memberShards(home);
  const backups = Object.fromEntries(await Promise.all(shards.map(newestBackup)));
  for (let tries = 1; ; tries++) {
    const at = new Date().toISOString();
    const name = `shards-${at.slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}-${randomBytes(2).toString("hex")}`;
    try {
      const point = {
        name,
        at,
        backups,
        decided: await tryPoint(await Promise.all(shards.map(leaderOf)), name),
      };
      await keepPoint(home, point);
      return point;
    } catch (error) {
      if (codeOf(error) !== "55P03") {
        throw error;
      }
      if (tries === mostTries) {
        throw cliErrors.error(
          "refused",
          "a commit on several shards takes too long for a restore point: try again",
        );
      }
      await sleep(pauseMs);
    }
  }
}

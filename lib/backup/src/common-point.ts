/**
 * A common restore point: one on each shard, all written while no shard can decide a transaction. So whatever is decided
 * before it has been prepared everywhere before it, and nothing else has been committed anywhere (S3). Probes for unique
 * values wait, too. A restore to a moment cuts the logs between two points (lib/sharding/src/cut.ts).
 *
 * Home's leader makes them by itself, and the command line on request. They differ only in how they reach the shards.
 */

import { randomBytes } from "node:crypto";
import type { Socket } from "node:net";
import { codeOf, messageOf, sleep } from "@quorate/common";
import { type LocalServer, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { restoredTable } from "@quorate/config/cluster-record.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { waitForArchiver } from "./archiver-wait.ts";
import { backupErrors } from "./error-codes.ts";
import { readSwitches } from "./upgrade-copies.ts";

export type Ask = (sql: string, database?: string) => Promise<Record<string, unknown>[]>;

/** `backup`: the label of the shard's newest one. */
export type ShardLeader = { readonly server: LocalServer; readonly backup: string };

export type PointOptions = {
  readonly home: string;
  readonly leaderOf: (shard: string) => Promise<ShardLeader>;
  /** While commits on several shards are in the way. Each attempt makes others wait, too. */
  readonly maxTries: number;
  /** Of time in which a shard archives nothing. */
  readonly archiveWaitMs: number;
  readonly signal?: AbortSignal | undefined;
};

/** `control` is in no application's database, so it may wait for the archive without holding up DROP DATABASE. */
type Shard = ShardLeader & {
  readonly name: string;
  readonly control: pg.Client;
  readonly snapshot: string;
  readonly sessions: readonly Session[];
};
type Session = { readonly database: string; readonly client: pg.Client };
type Written = {
  readonly shard: Shard;
  readonly lsn: string;
  readonly segment: string;
  readonly log: NonNullable<Point["logs"]>[string];
};

/**
 * Commits on several shards wait while the locks are held, and are aborted after 2 s. Each server gives its locks up
 * before that, whatever becomes of the other shards or of this process. Autovacuum gives way only after deadlock_timeout.
 */
const maxHoldMs = 1_500;
const lockOptions = `-c lock_timeout=500ms -c deadlock_timeout=50ms -c transaction_timeout=${maxHoldMs}`;
const answerTimeoutMs = 10_000;
const pauseMs = 500;

export const snapshotSql = "select pg_current_snapshot()::text as snapshot";
const pointSql = `select lsn::text, pg_walfile_name(lsn - 1) as segment, system_identifier::text as identifier,
    (extract(epoch from clock_timestamp()) * 1000)::float8 as "shownMs"
  from pg_create_restore_point($1) as lsn, pg_control_system()`;
const decisionsFileSql = `select oid || '/' || pg_relation_filenode('quorate.decisions') as name
  from pg_database where datname = current_database()`;
const membersSql = "select name from quorate.shards";
const ownersSql = `select name from quorate.shards where low is not null
  union select place from quorate.tables where place is not null union select place from quorate.schemas`;
const preparedSql = `select gid from pg_prepared_xacts where gid like 'quorate:%' and database = current_database()`;
const decisionsSql = `select gid, quorate.decision(split_part(gid, ':', 2), split_part(gid, ':', 3)::bigint, '') as outcome
  from unnest($1::text[]) as gid where split_part(gid, ':', 4) = (select system_identifier::text from pg_control_system())`;
/** A shard has UTF8. With another encoding a database may even refuse our connection. */
const databasesSql = `select datname from pg_database
  where datallowconn and datconnlimit <> -2 and datname <> 'template1' and encoding = pg_char_to_encoding('UTF8')`;
/** Its gateways may still commit on the connections that they have. */
const closedInUseSql = `select datname from pg_database d where not datallowconn
  and exists (select from pg_db_role_setting where setdatabase = d.oid and 'quorate.sharded=on' = any (setconfig))
  and (exists (select from pg_stat_activity where datid = d.oid and backend_type = 'client backend' and usename <> 'postgres')
    or exists (select from pg_prepared_xact() where dbid = d.oid))`;
/** Has rows if some database of the cluster is sharded. */
export const markedSql = "select from pg_db_role_setting where 'quorate.sharded=on' = any (setconfig)";

const refuse = (message: string): Error => backupErrors.error("no_restore_point", message);

export async function shardedDatabases(ask: Ask): Promise<string[]> {
  const sharded: string[] = [];
  for (const database of (await ask(databasesSql)).map(({ datname }) => String(datname))) {
    if ((await ask(isShardedSql, database)).length > 0) {
      sharded.push(database);
    }
  }
  return sharded;
}

/** The connections of one attempt. No wait for a server that hangs is without end. */
export class Connections {
  readonly #clients = new Set<pg.Client>();
  #hasEnded = false;

  async open({ socketDirectory, port }: LocalServer, database: string, more = ""): Promise<pg.Client> {
    if (this.#hasEnded) {
      throw new Error("the attempt has ended");
    }
    const client = new pg.Client({
      host: socketDirectory,
      port,
      user: "postgres",
      database,
      application_name: "quorate restore point",
      options: `${ownSession} -c statement_timeout=${answerTimeoutMs} ${more}`,
      connectionTimeoutMillis: answerTimeoutMs,
      query_timeout: answerTimeoutMs,
    });
    client.on("error", () => undefined);
    this.#clients.add(client);
    await client.connect();
    return client;
  }

  close(client: pg.Client): void {
    this.#clients.delete(client);
    client.end().catch(() => undefined);
    (client.connection.stream as Socket).unref(); // a server that hangs never closes its end
  }

  [Symbol.dispose](): void {
    this.#hasEnded = true;
    for (const client of this.#clients) {
      this.close(client);
    }
  }
}

/** Until home has a sharded database, it is the whole cluster. */
async function enter(
  connections: Connections,
  name: string,
  leader: ShardLeader,
  isHome: boolean,
): Promise<Shard> {
  const control = await connections.open(leader.server, "postgres");
  const [{ snapshot, restored }] = (
    await control.query(`${snapshotSql}, to_regclass('${restoredTable}') as restored`)
  ).rows;
  if (restored !== null) {
    throw refuse(`${name} has been restored, and waits for "quorate shard join"`);
  }
  for (const { datname } of (await control.query(closedInUseSql)).rows) {
    throw refuse(
      `the sharded database ${datname} is in use on ${name}, but takes no connections, so no restore point can include it: ` +
        "set ALLOW_CONNECTIONS true, or end its sessions",
    );
  }
  const sessions: Session[] = [];
  for (const { datname: database } of (await control.query(databasesSql)).rows) {
    const client = await connections.open(leader.server, database, lockOptions);
    if ((await client.query(isShardedSql)).rowCount === 1) {
      sessions.push({ database, client });
    } else {
      connections.close(client);
    }
  }
  if (sessions.length === 0 && !isHome) {
    throw refuse(
      `${name} has no sharded database, so it gets no restore point: see "quorate database create"`,
    );
  }
  return { ...leader, name, control, snapshot, sessions };
}

async function namesIn(sessions: readonly Session[], sql = membersSql): Promise<Set<string>> {
  const maps = await Promise.all(sessions.map(({ client }) => client.query(sql)));
  return new Set(maps.flatMap(({ rows }) => rows.map(({ name }) => String(name))));
}

async function decidedAmongPrepared(sessions: readonly Session[]): Promise<string[]> {
  const prepared = await Promise.all(sessions.map(({ client }) => client.query(preparedSql)));
  const answers = sessions.map(async ({ client, database }) => {
    const own = prepared.filter((_, at) => sessions[at]?.database === database).flatMap(({ rows }) => rows);
    return own.length === 0 ? [] : (await client.query(decisionsSql, [own.map(({ gid }) => gid)])).rows;
  });
  const rows = (await Promise.all(answers)).flat();
  const open = rows.find(({ outcome }) => outcome === "unknown");
  if (open !== undefined) {
    throw refuse(`a person must decide ${open.gid} first: see "quorate status"`);
  }
  return rows.filter(({ outcome }) => outcome === "committed").map(({ gid }) => gid);
}

/**
 * By how much a shard's clock is ahead at least, or behind if negative. It showed `shownMs` between two readings of
 * ours. A clock that may be right counts as right. Pure.
 */
export const aheadMsOf = (shownMs: number, askedMs: number, answeredMs: number): number =>
  shownMs > answeredMs ? shownMs - answeredMs : Math.min(0, shownMs - askedMs);

/** Home comes first in what it returns. */
async function writePoint(
  home: Shard,
  others: readonly Shard[],
  name: string,
): Promise<{ decided: string[]; written: Written[] }> {
  const shards = [home, ...others];
  const sessions = shards.flatMap((shard) => shard.sessions);
  const onAll = (sql: string) => Promise.all(sessions.map(({ client }) => client.query(sql)));
  await onAll("begin; lock quorate.decisions in share mode");
  if ([...(await namesIn(sessions))].some((known) => !shards.some((shard) => shard.name === known))) {
    throw refuse("a shard has been added or removed meanwhile, so no restore point was made: try again");
  }
  const decided = await decidedAmongPrepared(sessions);
  const owners = (await namesIn(home.sessions, ownersSql)).add(home.name);
  const write = async (shard: Shard): Promise<Written> => {
    const decisions = [...(await namesIn(shard.sessions, decisionsFileSql))];
    const askedMs = Date.now();
    const { rows } = await (shard.sessions[0]?.client ?? shard.control).query(pointSql, [name]);
    const [{ lsn, segment, identifier, shownMs }] = rows;
    // Date.now() leaves out the fraction of a millisecond.
    const aheadMs = aheadMsOf(shownMs, askedMs, Date.now() + 1);
    return { shard, lsn, segment, log: { identifier, aheadMs, decisions, isEmpty: !owners.has(shard.name) } };
  };
  const written = await Promise.all(others.map(write));
  const last = await write(home); // so that its sequences are beyond all values that the others have used
  await onAll("select from quorate.shard; commit"); // each has held its lock, and has led, until now
  if (sessions.length === 0 && (await home.control.query(markedSql)).rowCount !== 0) {
    throw refuse("a database has been sharded meanwhile, so no restore point was made: try again");
  }
  return { decided, written: [last, ...written] };
}

/** The server that wrote the point must archive it: the next leader's log may lack it. Whether the repository has it is checked before it is listed. */
async function archive({ shard, segment }: Written, { archiveWaitMs, signal }: PointOptions): Promise<void> {
  const { control, name } = shard;
  await control.query("select pg_switch_wal()");
  await waitForArchiver(async (sql, values) => (await control.query(sql, values)).rows, segment, {
    what: `${name} to archive the restore point: see "quorate status --shard ${name}"`,
    timeoutMs: archiveWaitMs,
    ...(signal && { signal }),
  });
}

const nameAt = (at: string): string =>
  `shards-${at.slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}-${randomBytes(2).toString("hex")}`;

/** When it was begun, in whole seconds. Undefined: it is not the name of a common restore point. */
export function timeOfPoint(name: string): number | undefined {
  const pattern = /^shards-(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-[0-9a-f]{4}$/;
  return (pattern.test(name) && Date.parse(name.replace(pattern, "$1-$2-$3T$4:$5:$6Z"))) || undefined;
}

/** No lock is taken before all shards have answered. The shards are those that home's databases know. */
async function tryPoint(options: PointOptions): Promise<Point> {
  using connections = new Connections();
  const reach = async (name: string): Promise<Shard> => {
    const leader = await options.leaderOf(name);
    return enter(connections, name, leader, name === options.home).catch((error: unknown) =>
      Promise.reject(codeOf(error) === "no_restore_point" ? error : refuse(`${name}: ${messageOf(error)}`)),
    );
  };
  const home = await reach(options.home);
  const switches = await readSwitches(home.sessions);
  const names = [...(await namesIn(home.sessions))].filter((name) => name !== home.name);
  const others = await Promise.all(
    names.sort((a, b) => a.localeCompare(b, "en", { numeric: true })).map(reach),
  );
  options.signal?.throwIfAborted();
  const name = nameAt(new Date().toISOString());
  const { decided, written } = await writePoint(home, others, name).catch((error: unknown) => {
    if (codeOf(error) === "no_restore_point") {
      throw error;
    }
    throw new Hindered(
      codeOf(error) === "55P03"
        ? "a commit on several shards takes too long for a restore point"
        : `a shard didn't write the restore point within ${maxHoldMs} ms (${messageOf(error)})`,
    );
  });
  const at = new Date().toISOString(); // no later commit is in it
  await readSwitches(home.sessions);
  for (const { client } of [home, ...others].flatMap(({ sessions }) => sessions)) {
    connections.close(client);
  }
  await Promise.all(written.map((each) => archive(each, options)));
  const byShard = <Value>(value: (each: Written) => Value): Record<string, Value> =>
    Object.fromEntries(written.map((each) => [each.shard.name, value(each)]));
  return {
    name,
    at,
    backups: byShard(({ shard }) => shard.backup),
    decided,
    lsns: byShard(({ lsn }) => lsn),
    segments: byShard(({ segment }) => segment),
    snapshots: byShard(({ shard }) => shard.snapshot),
    logs: byShard(({ log }) => log),
    places: {},
    ...(switches !== "" && { switches }),
  };
}

/** Another attempt may succeed. */
class Hindered extends Error {}

/** Only a point that is returned is common to all shards: an attempt that has failed may leave its name on some. */
export async function makeCommonPoint(options: PointOptions): Promise<Point> {
  for (let tries = 1; ; tries++) {
    try {
      return await tryPoint(options);
    } catch (error) {
      if (!(error instanceof Hindered)) {
        throw error;
      }
      if (tries >= options.maxTries) {
        throw refuse(`${error.message}: try again`);
      }
      await sleep(pauseMs, options.signal);
    }
  }
}

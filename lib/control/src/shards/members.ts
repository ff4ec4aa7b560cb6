/**
 * A shard joins or leaves the maps of all sharded databases (docs/scale-out.md). Home's map is the truth. Until it names
 * a shard, no gateway uses that shard's copy of the database, so another attempt makes that copy again.
 */

import { codeOf, poll, sleep } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { evenRanges, referenceLockSql } from "@quorate/sharding/map.ts";
import { giveWaySql, spareSnapshotsSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { copyRoles, copySettings, createDatabases, dropDatabases } from "./copy-accounts.ts";
import { copyDatabase } from "./copy-database.ts";
import { joinFeeds, leaveFeeds, untilFeedsHavePassed } from "./feeds.ts";
import { layoutsAt } from "./layout.ts";
import { column, commitTogether, databasesOf, identifierOf, Sessions } from "./sessions.ts";

export type Members = {
  readonly home: LocalServer;
  /** Asked when it is needed. */
  readonly leaderOf: (shard: string) => Promise<LocalServer>;
  readonly binDir: string;
  readonly say: (line: string) => void;
  /** Automatic growth has asked for a shard. A schema change then makes `enlist` fail, instead of waiting for it. */
  readonly givesWay?: boolean;
};

/** Home's open transaction in a sharded database. No definition changes there meanwhile. */
type Held = { readonly database: string; readonly home: pg.Client; readonly shards: readonly string[] };

const maxTries = 10;
const pauseMs = 500;
const leaveWaitMs = 60_000;

/** `work` waits for no lock for long, because clients wait behind it. */
async function withHeld(
  members: Members,
  work: (all: Held[], sessions: Sessions, tries: number) => Promise<void>,
): Promise<void> {
  for (let tries = 1; ; tries++) {
    try {
      await using sessions = new Sessions();
      const all: Held[] = [];
      for (const database of await databasesOf(members.home)) {
        const home = await sessions.open(members.home, database);
        await home.query(
          `begin; ${members.givesWay ? `${giveWaySql}; ${spareSnapshotsSql(tries)}` : ""}; select from quorate.shard for no key update`,
        );
        all.push({ database, home, shards: await column(home, "select name from quorate.shards") });
      }
      return await work(all, sessions, tries);
    } catch (error) {
      if (codeOf(error) === "55000" || codeOf(error) === "55006") {
        const { message, hint = "" } = error as pg.DatabaseError;
        throw cliErrors.error("refused", `${message}. ${hint}`.trim());
      }
      if (codeOf(error) !== "55P03" && codeOf(error) !== "40P01") {
        throw error;
      }
      if (tries === maxTries) {
        const more = members.givesWay ? " or is above READ COMMITTED" : "";
        throw cliErrors.error(
          "refused",
          `a transaction that changes definitions or reference tables${more}, a VACUUM or a CREATE INDEX takes too long: run the command again when it has ended`,
        );
      }
      await sleep(pauseMs);
    }
  }
}

/** Makes home's change on the other shards of its map. Returns their open transactions. */
async function onOthers(members: Members, sessions: Sessions, { database, home, shards }: Held, sql: string) {
  const [own] = await column(home, "select name from quorate.shard");
  const others: pg.Client[] = [];
  for (const shard of shards.filter((each) => each !== own)) {
    const client = await sessions.open(await members.leaderOf(shard), database);
    await client.query(`begin; ${sql}`);
    others.push(client);
  }
  return others;
}

/** A gateway would refuse every later definition. */
async function checkSame(home: pg.Client, added: pg.Client, database: string): Promise<void> {
  const sql = "select quorate.definitions()";
  const lines = [...new Set(await column(home, sql)), ...new Set(await column(added, sql))];
  const differing = [...Map.groupBy(lines, String).values()].filter(({ length }) => length === 1).flat();
  if (differing.length > 0) {
    throw cliErrors.error(
      "refused",
      `a dump of the database ${database} doesn't restore these definitions as they are: ${differing.slice(0, 6).join(" ")}. Make them again, and repeat the command`,
    );
  }
}

async function untilNone(server: LocalServer, database: string, sql: string, what: string): Promise<void> {
  await using sessions = new Sessions();
  const client = await sessions.open(server, database);
  await poll(async () => (await column(client, sql)).length === 0, { what, timeoutMs: leaveWaitMs });
}

const decidedElsewhereSql = (
  identifiers: readonly string[],
): string => `select gid from pg_prepared_xacts where gid like 'quorate:%' and database = current_database()
  and split_part(gid, ':', 4) not in (${identifiers.map(pg.escapeLiteral)})`;

/** A shard that has left may have the decisions of transactions that are still in doubt on others. */
async function untilResolved(members: Members, shard: string): Promise<void> {
  for (const { database, shards } of await layoutsAt(members.home)) {
    // Home's map: on another shard, the removal itself may still be in doubt.
    await using sessions = new Sessions();
    const staying = await column(
      await sessions.open(members.home, database),
      "select identifier from quorate.shards",
    );
    for (const other of shards) {
      const what = `${other} to finish what ${shard} has decided: see "quorate status"`;
      await untilNone(await members.leaderOf(other), database, decidedElsewhereSql(staying), what);
    }
  }
}

const earlierWritersSql = `select pid::text from pg_stat_activity where datname = current_database() and backend_xid is not null
    and xact_start < (select backend_start from pg_stat_activity where pid = pg_backend_pid())
  union all select gid from pg_prepared_xacts where database = current_database()`;

/** A database with only home has just become a shard. What began before may change definitions without their lock. */
async function untilEarlierWritersEnd({ home }: Members): Promise<void> {
  for (const { database } of (await layoutsAt(home)).filter(({ shards }) => shards.length === 1)) {
    const what = `the open and prepared transactions in ${database} to end: end them, and run the command again`;
    await untilNone(home, database, earlierWritersSql, what);
  }
}

/** Indexes that are built CONCURRENTLY and TRUNCATE don't take turns with other definitions. Reads and writes go on. */
const lockTablesSql = `select format('lock only %s in share update exclusive mode', oid::regclass)
  from quorate.user_relations where relkind in ('r', 'p')`;

/** An attempt that was interrupted may have left its branch in a copy that home doesn't name. That would keep DROP DATABASE out. */
async function rollBackLeft(sessions: Sessions, server: LocalServer, database: string): Promise<void> {
  const sql = "select gid from pg_prepared_xacts where gid like 'quorate:%' and database = $1";
  for (const gid of await column(await sessions.open(server, "postgres"), sql, [database])) {
    const client = await sessions.open(server, database);
    await client.query(`rollback prepared ${pg.escapeLiteral(gid)}`).catch(() => undefined); // its resolver may be first
  }
}

/** `isInUse`: it has databases that stay. */
export async function enlist(members: Members, shard: string, isInUse = false): Promise<void> {
  const way = { binDir: members.binDir, from: members.home, to: await members.leaderOf(shard) };
  await untilResolved(members, shard);
  await untilEarlierWritersEnd(members);
  await withHeld(members, async (all, sessions, tries) => {
    const lacking = all.filter(({ shards }) => !shards.includes(shard));
    // Before the first database is sharded, a new shard still needs the roles and the databases.
    if (lacking.length === 0 && (isInUse || all.length > 0)) {
      return;
    }
    const both = {
      home: await sessions.open(way.from, "postgres"),
      added: await sessions.open(way.to, "postgres"),
    };
    const identifier = await identifierOf(both.added);
    // Its databases will be dropped.
    if (identifier === (await identifierOf(both.home))) {
      throw cliErrors.error(
        "shards_differ",
        `the address of ${shard} leads to home, or to a copy of its files`,
      );
    }
    const addSql = `select quorate.add_shard(${pg.escapeLiteral(shard)}, '${identifier}')`;
    for (const { home } of lacking) {
      await home.query([addSql, ...(await column(home, lockTablesSql))].join(";"));
    }
    await both.added.query("set lock_timeout = 0");
    for (const { database } of isInUse ? lacking : []) {
      await rollBackLeft(sessions, way.to, database);
    }
    await dropDatabases(
      both.added,
      (name) =>
        (isInUse || lacking.length < all.length) && !lacking.some(({ database }) => database === name),
    );
    await copyRoles(way, both);
    await createDatabases(both);
    await copySettings(both);
    for (const held of lacking) {
      const { database, home } = held;
      const added = await sessions.open(way.to, database);
      await copyDatabase(way, database, shard, { home, added });
      await checkSame(home, added, database);
      betweenSteps();
      const others = await onOthers(members, sessions, held, addSql);
      // An index that is being built concurrently may have passed home, and would miss the new shard.
      for (const other of members.givesWay ? others : []) {
        await other.query([giveWaySql, ...(await column(other, lockTablesSql))].join(";"));
      }
      for (const each of members.givesWay ? [home, ...others] : []) {
        await each.query(spareSnapshotsSql(tries));
      }
      await joinFeeds(home, added);
      // A restore keeps a shard that is in use. With this empty branch it has home's commit only with the whole copy.
      await (isInUse && added.query("begin"));
      await commitTogether(home, isInUse ? [...others, added] : others);
      members.say(`${shard} has the definitions and the reference tables of the database ${database}`);
    }
  });
}

const hasOnlyHomeRangeSql = `select where (select count(low) = 1 from quorate.shards)
  and not exists (select from quorate.tables where kind = 'sharded') and not exists (select from quorate.moves)`;

/** If home has all ranges of that database, and no row would have to move. */
export async function shareRanges(
  members: Members,
  database: string,
  shards: readonly string[],
): Promise<void> {
  const lows = evenRanges(shards).map(({ low }) => low);
  const sql = `select quorate.set_ranges(array[${shards.map(pg.escapeLiteral)}], '{${lows}}')`;
  await withHeld(members, async (all, sessions) => {
    const held = all.find((each) => each.database === database);
    if (held !== undefined && (await column(held.home, hasOnlyHomeRangeSql)).length > 0) {
      await held.home.query(sql);
      await commitTogether(held.home, await onOthers(members, sessions, held, sql));
    }
  });
}

/** Changes nothing unless all databases can do without it. */
export async function dismiss(members: Members, shard: string): Promise<void> {
  const removeSql = `select quorate.remove_shard(${pg.escapeLiteral(shard)})`;
  await withHeld(members, async (all, sessions) => {
    const having = all.filter(({ shards }) => shards.includes(shard));
    for (const { home } of having) {
      await home.query(removeSql);
    }
    for (const held of having) {
      await held.home.query(referenceLockSql);
      const others = await onOthers(members, sessions, held, removeSql);
      await leaveFeeds(held.home, await sessions.open(await members.leaderOf(shard), held.database));
      await commitTogether(held.home, others);
      members.say(`the database ${held.database} no longer uses ${shard}`);
    }
  });
}

const openSql = `select pid from pg_stat_activity
  where backend_type = 'client backend' and xact_start is not null and usename <> 'postgres'`;

/** After `dismiss`: until no transaction needs one of its decisions, no change feed its log, and none is open there. It may have stopped. */
export async function untilUnused(members: Members, shard: string): Promise<void> {
  await untilResolved(members, shard);
  await untilFeedsHavePassed(members.home, shard, leaveWaitMs);
  const leader = await members.leaderOf(shard).catch(() => undefined);
  if (leader !== undefined) {
    const what = `the open transactions on ${shard} to end: end them, and run the command again`;
    await untilNone(leader, "postgres", openSql, what);
    await untilResolved(members, shard); // one of those may have decided
  }
}

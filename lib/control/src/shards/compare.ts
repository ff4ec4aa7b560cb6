/** quorate shard compare: whether all copies of each reference table have the same rows. */
import { codeOf, sleep } from "@quorate/common";
import type pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { openShard } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { counted, say } from "../report.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

/** Home comes first. */
type Clients = ReadonlyMap<string, pg.Client>;

type ComparedTable = {
  readonly table: string;
  /** Of each shard's copy. */
  readonly rows: Readonly<Record<string, number>>;
  /** The shards whose copy isn't home's. */
  readonly differing: readonly string[];
};

const [maxTries, pauseMs] = [20, 500];

/** A partition counts by itself. */
const tablesSql = `select relation::text from quorate.tables join pg_class c on c.oid = relation
  where kind = 'reference' and relkind = 'r' order by 1`;

/** Planning a query calls the functions in the table's indexes and constraints. */
const actAsOwnerSql =
  "select set_config('quorate.act_as', pg_get_userbyid(relowner), true) from pg_class where oid = $1::regclass";

/** A cast to text could be the owner's function. The sum doesn't depend on the order of rows. */
const digestSql = (table: string): string => `select count(*)::float8 as rows,
  coalesce(sum(hashtextextended(format('%s', row(t.*)) collate "C", 0)), 0)::text as digest from only ${table} t`;

/**
 * Opens a transaction on each shard, with snapshots of a moment when nobody writes the table. Writers wait only until
 * then. One that has committed on some shards keeps its lock on the others.
 */
async function takeSnapshots(clients: readonly pg.Client[], table: string): Promise<void> {
  try {
    for (const client of clients) {
      await client.query(
        `begin isolation level repeatable read; set local timezone = 'UTC'; set local bytea_output = hex;
         lock only ${table} in access share mode; savepoint quiet; lock only ${table} in share mode`,
      );
    }
    await Promise.all(clients.map((client) => client.query("select; rollback to quiet")));
  } catch (error) {
    await Promise.allSettled(clients.map((client) => client.query("rollback")));
    throw error;
  }
}

export async function compareTable(clients: Clients, table: string): Promise<ComparedTable> {
  for (let tries = 1; ; tries++) {
    try {
      await takeSnapshots([...clients.values()], table);
      break;
    } catch (error) {
      if (codeOf(error) !== "55P03" && codeOf(error) !== "40P01") {
        throw error;
      }
      if (tries === maxTries) {
        throw cliErrors.error(
          "refused",
          `a transaction that writes a reference table, a VACUUM or a CREATE INDEX keeps ${table} from being compared: run the command again when it has ended`,
        );
      }
      await sleep(pauseMs);
    }
  }
  const copies = await Promise.all(
    [...clients].map(async ([shard, client]) => {
      await client.query(actAsOwnerSql, [table]);
      const { rows, digest } = (await client.query(digestSql(table))).rows[0];
      await client.query("commit");
      return { shard, rows: Number(rows), digest: `${rows} ${digest}` };
    }),
  );
  return {
    table,
    rows: Object.fromEntries(copies.map(({ shard, rows }) => [shard, rows])),
    differing: copies.filter(({ digest }) => digest !== copies[0]?.digest).map(({ shard }) => shard),
  };
}

function describe({ rows, differing }: ComparedTable): string {
  const [[home = "", count = 0] = []] = Object.entries(rows);
  const others = differing.map((shard) => `${shard} (${counted(rows[shard] ?? 0, "row")})`);
  return others.length === 0
    ? `${counted(count, "row")}, the same on all shards`
    : `${home} has ${counted(count, "row")}, and these copies differ: ${others.join(", ")}`;
}

export async function compareShards(cluster: Shard, wanted: string | undefined) {
  const [, home] = await leaderOf(cluster);
  const all = (await databasesOf(home)).sort();
  if (wanted !== undefined && !all.includes(wanted)) {
    throw cliErrors.error("refused", `there is no sharded database ${wanted}: see "quorate shard list"`);
  }
  const tables: (ComparedTable & { readonly database: string })[] = [];
  for (const database of wanted === undefined ? all : [wanted]) {
    await using sessions = new Sessions();
    const atHome = await sessions.open(home, database);
    const [first = "", ...others] = await column(
      atHome,
      "select s.name from quorate.shards s, quorate.shard h order by s.name <> h.home, length(s.name), s.name",
    );
    const clients = new Map([[first, atHome]]);
    for (const shard of others) {
      clients.set(shard, await sessions.open((await leaderOf(await openShard(cluster, shard)))[1], database));
    }
    for (const table of await column(atHome, tablesSql)) {
      const compared = await compareTable(clients, table);
      say(`${database}: ${table}: ${describe(compared)}`);
      tables.push({ database, ...compared });
    }
  }
  const different = tables.filter(({ differing }) => differing.length > 0).length;
  say(
    different === 0
      ? `no differences in ${counted(tables.length, "reference table")}`
      : `the copies of ${counted(different, "table")} differ. Save the right rows with "quorate psql --shard". Then, through the gateway, truncate the table and load them`,
  );
  return { same: different === 0, tables };
}

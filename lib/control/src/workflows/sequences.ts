/** The sequences of the tables that a move takes away from home: whether their ids are to rise over all tenants. */
import { messageOf } from "@quorate/common";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { openShards } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { say } from "../report.ts";
import { leaderOf } from "../shards/points.ts";
import { column, Sessions } from "../shards/sessions.ts";
import { formatTable } from "../status/cluster-status.ts";
import { askHome } from "./records.ts";

/** `key`: the column that it is to be sharded by, if it has one. */
export type ShardedTable = {
  readonly schema: string;
  readonly name: string;
  readonly key: string | undefined;
};

type Sequence = { readonly name: string; readonly column: string | null; readonly isOrdered: boolean };

const nameSql = (id: string): string => `(pg_identify_object('pg_class'::regclass, ${id}, 0)).identity`;

/** Those of serial and identity columns. A shard key is drawn at home anyway. */
const sequencesSql = `
  select ${nameSql("s.seqrelid")} as name, min(format('%I.%I', t.name, a.attname)) as column,
    s.seqrelid in (select relation::oid from quorate.tables) as "isOrdered"
  from json_to_recordset($1::json) t (schema text, name text, key text)
  join pg_attribute a on a.attrelid = format('%I.%I', t.schema, t.name)::regclass and a.attname is distinct from t.key
  join lateral (
    select d.objid from pg_depend d
    where (d.classid, d.refobjid, d.refobjsubid, d.deptype) = ('pg_class'::regclass, a.attrelid, a.attnum, 'i')
    union
    select d.refobjid from pg_attrdef f join pg_depend d on (d.classid, d.objid, d.refclassid) = (f.tableoid, f.oid, 'pg_class'::regclass)
    where (f.adrelid, f.adnum) = (a.attrelid, a.attnum)) u (id) on true
  join pg_sequence s on s.seqrelid = u.id
  group by s.seqrelid order by 1`;

const refused = (text: string): Error => cliErrors.error("refused", text);

/** Only this lookup searches the schema public, where an application's functions could be taken for PostgreSQL's. */
async function idOf(home: pg.Client, name: string): Promise<string> {
  await home.query("set local search_path = pg_catalog, public");
  const ids = await column(home, "select $1::pg_catalog.regclass::pg_catalog.oid", [name]);
  await home.query("set local search_path = pg_catalog");
  return ids.join();
}

async function checkOrdered(cluster: Shard, database: string, wanted: readonly string[]): Promise<string[]> {
  await using sessions = new Sessions();
  return await tryOrdered(await sessions.open((await leaderOf(cluster))[1], database), wanted);
}

/** Tries the choice at home, in a transaction that never commits. Returns the sequences' full names. */
export async function tryOrdered(home: pg.Client, wanted: readonly string[]): Promise<string[]> {
  await home.query("begin");
  const names: string[] = [];
  for (const each of wanted) {
    const sql = `select ${nameSql("$1::regclass")} from quorate.set_ordered($1::regclass, true)`;
    const order = async () => column(home, sql, [await idOf(home, each)]);
    const found = await order().catch((error: unknown) => {
      const hint = error instanceof pg.DatabaseError ? (error.hint ?? "") : "";
      throw refused(`can't order ${each}: ${messageOf(error)}. ${hint}`.trim());
    });
    names.push(...found);
  }
  return names;
}

/** Says for each sequence how its ids will rise, and what that costs. Returns the full names of `wanted`. */
export async function tellOfSequences(
  cluster: Shard,
  database: string,
  tables: readonly ShardedTable[],
  wanted: readonly string[],
): Promise<string[]> {
  const ordered = wanted.length === 0 ? [] : await checkOrdered(cluster, database, wanted);
  const found = await askHome<Sequence>(cluster, database, sequencesSql, JSON.stringify(tables));
  const others = ordered.filter((name) => !found.some((each) => each.name === name));
  const all = [...found, ...others.map((name) => ({ name, column: null, isOrdered: true }))].map((each) => ({
    ...each,
    isOrdered: each.isOrdered || ordered.includes(each.name),
  }));
  const rows = all.map((each) => [
    each.name,
    each.column ?? "",
    each.isOrdered ? "over all tenants" : "within each tenant",
  ]);
  (rows.length === 0 ? [] : formatTable([["SEQUENCE", "COLUMN", "ITS IDS RISE"], ...rows])).forEach(say);
  if (all.some(({ isOrdered }) => !isOrdered)) {
    say(
      'If a program polls for "id > $last" over all tenants, or takes the highest id for the newest row, add --ordered SEQUENCE.',
    );
  }
  if (all.length > 0) {
    say("Ids that rise over all tenants cost each insert a round trip to home, and need home to be up.");
  }
  return ordered;
}

/** One shard after the other, before any row moves. Repeating it does no harm. */
export async function orderSequences(
  cluster: Shard,
  database: string,
  names: readonly string[],
): Promise<void> {
  const others =
    names.length === 0
      ? []
      : await askHome<{ name: string }>(
          cluster,
          database,
          "select name from quorate.shards where name <> (select home from quorate.shard)",
        );
  await using sessions = new Sessions();
  for (const shard of names.length === 0
    ? []
    : [
        cluster,
        ...(await openShards(
          cluster,
          others.map(({ name }) => name),
        )),
      ]) {
    const session = await sessions.open((await leaderOf(shard))[1], database);
    const calls = names.map((name) => `select quorate.set_ordered(${pg.escapeLiteral(name)}, true)`);
    await session.query([...calls, "select quorate.announce_shard()"].join("; "));
  }
}

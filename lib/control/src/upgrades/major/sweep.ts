/** A cancelled upgrade leaves the old cluster as it was. That doesn't need the new one, which may be lost. */
import { raiseSequences } from "@quorate/common/postgres/raise-sequences.ts";
import { upgradeRole } from "@quorate/config/twin.ts";
import { beginServingSql, type MapVersion, mapVersionSql } from "@quorate/sharding/sql/shard-map-copy.ts";
import { asPlainOption } from "@quorate/sharding/sql/sharding-extension.ts";
import type pg from "pg";
import type { Shard } from "../../deployment/deployment.ts";
import { say } from "../../report.ts";
import { leaderOf } from "../../shards/points.ts";
import { column, Sessions } from "../../shards/sessions.ts";
import { askLeader } from "../../workflows/records.ts";
import { partsOf, persist, type Upgrade } from "./clusters.ts";
import { databasesOf } from "./contents.ts";
import { shardedNames } from "./members.ts";

/** Each import has a schema that the role owns, and slots with the same id. */
const sweepSql = `do $$ begin
  perform pg_drop_replication_slot(slot_name) from pg_replication_slots, pg_namespace
  where nspowner = '${upgradeRole}'::regrole and slot_name ^@ (replace(nspname, '_import', '') || '_');
  set local lock_timeout = 100;
  drop owned by ${upgradeRole} cascade;
end $$`;

const openOn = async (sessions: Sessions, shard: Shard, database: string): Promise<pg.Client> =>
  sessions.open((await leaderOf(shard))[1], database, asPlainOption);

async function isClosed(session: pg.Client): Promise<boolean> {
  const gateSql = `select c.oid::regclass::text from pg_class c join pg_roles r on r.oid = relowner
    where relname = 'gate' and rolname = $1`;
  const [gate] = await column(session, gateSql, [upgradeRole]);
  return gate !== undefined && (await column(session, `select from ${gate} where not is_open`)).length > 0;
}

/** The new side may be one version ahead of the highest. */
async function raiseMaps(all: readonly pg.Client[]): Promise<void> {
  const found = await Promise.all(
    all.map(async (each) => (await each.query<MapVersion>(mapVersionSql)).rows),
  );
  const highest = (of: keyof MapVersion): number => Math.max(...found.flat().map((each) => Number(each[of])));
  const passed = { version: `${highest("version") + 1}`, schema_version: `${highest("schema_version")}` };
  await Promise.all(all.map((each) => each.query(beginServingSql(passed))));
}

/** Behind a closed gate the database has got the new cluster's rows, but not its sequences. `shards`: home first. */
async function mendIfClosed(shards: readonly Shard[], database: string, isSharded: boolean): Promise<void> {
  await using sessions = new Sessions();
  const all: pg.Client[] = [];
  for (const shard of shards) {
    all.push(await openOn(sessions, shard, database));
  }
  if (!(await Promise.all(all.map(isClosed))).includes(true)) {
    return;
  }
  const failed = new Set<string>();
  for (const session of all) {
    (await raiseSequences(session, all[0])).failed.forEach((each) => void failed.add(each));
  }
  await (isSharded && raiseMaps(all));
  const partly = all.length > 1 ? ", also on only some of their shards" : "";
  say(
    `warns   ${database}: the new cluster's last transactions may be missing${partly}. Each sequence of an integer column was advanced past the column's highest value. ` +
      `Raise all others with setval()${[...failed].map((each) => `, and ${each}`).join("")}.`,
  );
}

const hasRole = async (shard: Shard): Promise<boolean> =>
  (await askLeader(shard, "select from pg_roles where rolname = $1", upgradeRole)).length > 0;

async function endStreams(shard: Shard): Promise<void> {
  await askLeader(shard, `alter role ${upgradeRole} nologin`);
  const sql = "select pg_terminate_backend(pid, 1000) from pg_stat_activity where usename = $1";
  await askLeader(shard, sql, upgradeRole);
}

async function sweep(shard: Shard): Promise<void> {
  for (const database of await databasesOf(shard)) {
    await using sessions = new Sessions();
    await (await openOn(sessions, shard, database)).query(sweepSql);
  }
  await askLeader(shard, `drop role ${upgradeRole}`);
}

/** No gate goes before all shards are fixed. Home is first, so that a repetition doesn't fix what is in use. */
export function sweepOld(upgrade: Upgrade): Promise<void> {
  const { old: home, plan } = upgrade;
  const shards = partsOf(upgrade).map(({ old }) => old);
  return persist("the old cluster to be cleaned", async () => {
    const left: Shard[] = [];
    for (const shard of shards) {
      left.push(...((await hasRole(shard)) ? [shard] : []));
    }
    await Promise.all(left.map(endStreams));
    if (left.includes(home)) {
      const sharded = plan.shards === undefined ? [] : await shardedNames(home);
      for (const database of await databasesOf(home)) {
        const isSharded = sharded.includes(database);
        await mendIfClosed(isSharded ? shards : [home], database, isSharded);
      }
    }
    for (const shard of left) {
      await sweep(shard);
    }
  });
}

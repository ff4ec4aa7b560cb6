/** Which shards a database has, and their ranges: quorate shard list. */

import { codeOf } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { isNumbered, maxShards, nextShardName } from "@quorate/config/topology.ts";
import type { KeyRange } from "@quorate/sharding/map.ts";
import { describeRange, originsOfIsolated, rangesSql } from "@quorate/sharding/ranges.ts";
import type pg from "pg";
import { z } from "zod";
import { adviceFor } from "../deployment/advice.ts";
import type { Shard } from "../deployment/deployment.ts";
import { joinedShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { decided } from "../jobs/steps.ts";
import { say, shellWord, warn } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { measureShards } from "./load.ts";
import { loadLines } from "./load-view.ts";
import { leaderOf } from "./points.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

export type Layout = {
  readonly database: string;
  readonly shards: string[];
  readonly ranges: KeyRange[];
  /** A workflow moves some of its rows. */
  readonly isMoving: boolean;
  readonly hasMaterialized: boolean;
};

/** Home's comes first. A cluster without shards is the only one. */
export const namesOf = ({ file }: Shard): readonly string[] => file.shards ?? [file.cluster];

/** Of the shard to add: the first of `preferred`, or the next that isn't `taken`. A job's next runner gets the same one. */
export async function chooseName(
  wanted: string | undefined,
  preferred: readonly string[],
  taken: readonly string[],
): Promise<string> {
  const choose = (): string => preferred[0] ?? nextShardName((name) => taken.includes(name));
  return wanted ?? (await decided("new shard", z.string(), choose));
}

/** For a shard that is to be added to `names`. */
export function checkNewName(names: readonly string[], name: string): void {
  const problem =
    (!isNumbered(name) && `"${name}" is not the name of a shard: write s and a number`) ||
    (names.includes(name) && `${name} is the name of this cluster: choose another name`) ||
    (names.length >= maxShards && `a cluster has at most ${maxShards} shards: remove one first`);
  if (problem !== false) {
    throw bad(problem);
  }
}

export async function layoutsAt(home: LocalServer): Promise<Layout[]> {
  await using sessions = new Sessions();
  const layouts: Layout[] = [];
  for (const database of (await databasesOf(home)).sort()) {
    const client = await sessions.open(home, database);
    const shards = await column(client, "select name from quorate.shards order by length(name), name");
    const { rows: ranges } = await client.query<KeyRange>(rangesSql);
    const isMoving = (await column(client, "select id from quorate.moves")).length > 0;
    const materialized = await column(
      client,
      "select from pg_extension where extname = 'quorate_materialized'",
    );
    layouts.push({ database, shards, ranges, isMoving, hasMaterialized: materialized.length > 0 });
  }
  return layouts;
}

/** The shards check it, too. This is for what has work to do before that. */
export function checkNoneMoves(layouts: readonly Layout[]): void {
  const moving = layouts.find(({ isMoving }) => isMoving);
  if (moving !== undefined) {
    throw cliErrors.error(
      "refused",
      `a workflow moves rows of the database ${moving.database}: complete or cancel it first, see "quorate workflow list"`,
    );
  }
  const held = layouts.find(({ hasMaterialized }) => hasMaterialized);
  if (held !== undefined) {
    throw cliErrors.error(
      "refused",
      `the database ${held.database} has materialised tables: cancel their workflows first, and start them again afterwards, see "quorate workflow list"`,
    );
  }
}

/** quorate.add_shard() checks this, too, but by then the new shard is registered, and nobody sees its warnings. */
export async function checkLoginTriggers(home: LocalServer): Promise<void> {
  const sql =
    "set client_min_messages = warning; select quorate.check_login_triggers(array(select oid from pg_event_trigger))";
  for (const database of await databasesOf(home)) {
    await using sessions = new Sessions();
    const client = await sessions.open(home, database);
    client.on("notice", ({ message, hint }) => warn(`In the database ${database}, ${message}. ${hint}`));
    await client.query(sql).catch((error: pg.DatabaseError) => {
      if (codeOf(error) === "0A000") {
        throw cliErrors.error("refused", `in the database ${database}, ${error.message}. ${error.hint}`);
      }
      throw error;
    });
  }
}

/** Pure. The map has only the hashes of isolated keys, so it can't name them. */
export function giveBackLines({ database, ranges }: Pick<Layout, "database" | "ranges">): string[] {
  const where = `--database ${shellWord(database)}`;
  return [...originsOfIsolated(ranges)].map(([shard, origins]) =>
    origins.length === 1
      ? `to give back the isolated keys of ${shard}: quorate reshard merge ${shard} --into ${origins[0]} ${where}`
      : `to give back an isolated key of ${shard}: quorate reshard isolate KEY --into SHARD ${where}. SHARD had it before: ${origins.join(" or ")}. The rows in "quorate psql --shard ${shard}" show the keys`,
  );
}

/** `seconds`: for so long the load is watched. 0: only the ranges are read. */
export async function listShards(home: Shard, seconds = 1) {
  const listed = namesOf(home);
  const { names = [], adding = [] } = (await joinedShards(home)) ?? {};
  const unjoined = listed.filter((name) => !names.includes(name) || adding.includes(name));
  const layouts = await layoutsAt((await leaderOf(home))[1]);
  const rows = layouts.flatMap(({ database, shards, ranges }) =>
    [...new Set([...ranges.map(({ shard }) => shard), ...names])].map((shard) => [
      database,
      shard,
      describeRange(ranges, shard),
      shard === names[0]
        ? "home"
        : shards.includes(shard)
          ? ""
          : `unfinished: repeat "shard ${adviceFor(home).addShardVerb(home)}" or "shard remove"`,
    ]),
  );
  say(
    rows.length > 0
      ? formatTable([["DATABASE", "SHARD", "RANGE", "NOTE"], ...rows]).join("\n")
      : `shards: ${names.join(", ")}. No database uses them yet: run "quorate database shard ${home.file.app.database}"`,
  );
  layouts.flatMap(giveBackLines).forEach(say);
  if (unjoined.length > 0) {
    say(`not joined: ${unjoined.join(", ")}`);
  }
  const load = seconds === 0 ? [] : await measureShards(home, layouts, seconds);
  loadLines(load, seconds).forEach(say);
  return { shards: names, unjoined, databases: layouts, load };
}

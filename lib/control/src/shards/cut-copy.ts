/** A shard's copy has been replayed to its cut. This makes it fit the other copies, without asking them. */
import { type Ask, shardedDatabases } from "@quorate/backup/common-point.ts";
import { codeOf, messageOf } from "@quorate/common";
import type { ShardCut } from "@quorate/config/restore-points.ts";
import pg from "pg";
import { cliErrors } from "../error-codes.ts";
import { finishPrepared } from "./copies.ts";

const sequencesSql = `select seqrelid::oid::text as id, seqrelid::regclass::text as name, seqincrement > 0 as rises,
    seqmin::text as min, seqmax::text as max,
    (select oid from pg_database where datname = current_database()) || '/' || pg_relation_filenode(seqrelid) as file
  from pg_sequence`;

/** No sequence goes back, whatever setval() has done after the moment. */
async function advanceSequences(ask: Ask, database: string, reaches: ShardCut["sequences"]): Promise<void> {
  const byFile = new Map(reaches.map((reach) => [reach.file, reach]));
  const ids: string[] = [];
  const calls: string[] = [];
  for (const { id, name, rises, min, max, file } of await ask(sequencesSql, database)) {
    const reach = byFile.get(String(file));
    const value = reach && BigInt(rises === true ? reach.high : reach.low);
    if (value !== undefined && value >= BigInt(String(min)) && value <= BigInt(String(max))) {
      ids.push(String(id));
      calls.push(
        `select setval('${id}'::regclass, '${value}'::bigint) from ${name} where last_value ${rises === true ? "<=" : ">="} '${value}'`,
      );
    }
  }
  if (ids.length > 0) {
    // With such a row setval() is refused. No shard of a copy has a block.
    await ask(`delete from quorate.blocks where sequence::oid = any ('{${ids}}')`, database);
    await ask(calls.join(";"), database);
  }
}

/** Each copy does the same, so their maps stay equal. */
async function leaveOut(ask: Ask, database: string, shards: readonly string[]): Promise<void> {
  const sql = `select name from quorate.shards where name not in (${shards.map(pg.escapeLiteral)}) order by name`;
  for (const { name } of await ask(sql, database)) {
    await ask("select quorate.end_move(id) from quorate.moves", database);
    await ask(`select quorate.remove_shard(${pg.escapeLiteral(String(name))})`, database).catch(
      (error: unknown) => {
        throw codeOf(error) !== "55000"
          ? error
          : cliErrors.error(
              "wrong_shard",
              `at that moment ${messageOf(error)}, but no restore point before it has that shard, so a copy would lack its rows. Use a point from "quorate backup list"`,
            );
      },
    );
  }
}

export async function fitCopy(ask: Ask, { decided, shards, sequences }: ShardCut): Promise<void> {
  const committed = new Set(decided);
  await finishPrepared(ask, (gid) => committed.has(gid));
  for (const database of await shardedDatabases(ask)) {
    await leaveOut(ask, database, shards);
    await (sequences.length > 0 && advanceSequences(ask, database, sequences));
  }
}

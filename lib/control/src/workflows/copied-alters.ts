/** A restored or branched cluster runs none of its original's workflows, so nothing else would free their tables. */
import type { Ask } from "@quorate/backup/common-point.ts";
import { hasShadowsSql, isShardedSql, removeShadowsSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";

const unfinished = "kind = 'alter' and state not in ('complete', 'cancelled')";

/** In databases without shards. Their tables keep the side that served. */
export async function endPlainAlters(ask: Ask): Promise<void> {
  if ((await ask("select from pg_extension where extname = 'quorate_workflows'")).length === 0) {
    return;
  }
  for (const { datname } of await ask(
    `select datname from pg_database where datallowconn and datconnlimit <> -2
       and datname in (select wish->>'database' from quorate.workflow_records where ${unfinished})`,
  )) {
    const database = String(datname);
    if ((await ask(isShardedSql, database)).length > 0) {
      continue;
    }
    if ((await ask(hasShadowsSql, database)).length > 0) {
      await ask(`select quorate.end_move(id) from quorate.moves; ${removeShadowsSql}`, database);
    }
    await ask(
      `delete from quorate.workflow_records where ${unfinished} and wish->>'database' = ${pg.escapeLiteral(database)}`,
    );
  }
}

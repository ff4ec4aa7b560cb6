/** In a major upgrade a worker finds the old cluster before it takes clients over. Otherwise they would wait for that. */
import { setTimeout as sleep } from "node:timers/promises";
import type { InternalResult } from "../backend/holder.ts";
import { Job } from "../backend/job.ts";
import type { Pool } from "../backend/pool.ts";
import { upgradedSql } from "../imports/guides.ts";
import type { Worker } from "./worker.ts";

const patienceMs = 3_000;
/** Each one costs a connection in both clusters, also if no client comes. */
const maxDatabases = 4;

const busiestSql =
  `SELECT datname FROM ${upgradedSql} WHERE side OPERATOR(pg_catalog.=) 'old' ` +
  `ORDER BY pg_catalog.pg_stat_get_db_xact_commit(oid) DESC LIMIT ${maxDatabases}`;

/** It never fails: the first client finds whatever is missing. */
export async function reachOld({ pools, options }: Worker): Promise<void> {
  const ask = (pool: () => Pool, sql: string) =>
    new Promise<InternalResult>((done) => options.transport.turn(() => void new Job(pool(), sql, done)));
  const reached = ask(() => pools.ofGateway(), busiestSql).then(({ rows }) =>
    Promise.all(rows.map(([database]) => ask(() => pools.ofGatewayBeside(database ?? ""), "SELECT"))),
  );
  await Promise.race([reached, sleep(patienceMs)]);
}

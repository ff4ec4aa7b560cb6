/** What a coordinator asks a leader before a planned change: its open transactions, and a checkpoint. */

import { type Logger, sleep } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";

const session = { applicationName: "quorate sidecar", options: `${ownSession} -c quorate.control=on` };
const askTimeoutMs = 5_000;
const checkpointTimeoutMs = 3_600_000;
/** The answer waits at most this long for a running checkpoint. */
const answerWithinMs = 1_000;

/**
 * The text of statements is left out, because every part of the cluster may ask. A session that waits for a prepared
 * transaction is excused, because quiescing makes a shard's resolver end those.
 */
const factsSql = `select
  (pg_current_wal_insert_lsn() - (select redo_lsn from pg_control_checkpoint()))::float8 as bytes,
  (select coalesce(json_agg(t), '[]') from (
    select pid, coalesce(usename, '') as "user", coalesce(datname, '') as database,
      application_name as application, coalesce(state, '') as state,
      round(extract(epoch from clock_timestamp() - xact_start) * 1000) as "ageMs",
      coalesce(usename = 'postgres' and application_name like 'quorate %', false)
        or case when wait_event_type = 'Lock' then 0 = any(pg_blocking_pids(pid)) else false end as excused
    from pg_stat_activity
    where backend_type = 'client backend' and xact_start < clock_timestamp() - interval '0.5 s'
    order by xact_start limit 100) t) as transactions`;

type Facts = ReplyOf<"prepareHandOver">;

export function handOverPreparer(
  server: LocalServer,
  logger: Logger,
): (request: RequestOf<"prepareHandOver">) => Promise<Facts> {
  let running: Promise<unknown> | undefined;
  return async ({ checkpoint }) => {
    if (checkpoint) {
      running ??= localQuery(server, "checkpoint", { ...session, statementTimeoutMs: checkpointTimeoutMs })
        .catch((error: unknown) => logger.warn({ err: error }, "the checkpoint before a handover failed"))
        .finally(() => {
          running = undefined;
        });
    }
    if (running !== undefined) {
      await Promise.race([running, sleep(answerWithinMs)]);
    }
    const checkpointing = running !== undefined;
    const [row] = await localQuery(server, factsSql, { ...session, statementTimeoutMs: askTimeoutMs });
    const transactions = row?.["transactions"] as Facts["transactions"];
    return { transactions, sinceCheckpointBytes: Number(row?.["bytes"]), checkpointing };
  };
}

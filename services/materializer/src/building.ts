/** Tells how far a session has come with an index, which may take hours. */
import { sleep } from "@quorate/common";
import type pg from "pg";
import type { Turn } from "./mover.ts";
import { type Server, scoped, withSession } from "./server.ts";

export type Builder = { readonly server: Server; readonly session: pg.Client };

const lookMs = 1_000;

/** A phase counts either blocks or rows. A sort counts nothing. */
const progressSql = `select regexp_replace(phase, '^building index: ', '') || coalesce(', ' || least(100, case
    when phase ~ 'loading' then 100 * tuples_done / nullif(tuples_total, 0)
    when phase !~ 'sorting' then 100 * blocks_done / nullif(blocks_total, 0) end) || ' %', '') as text
  from pg_stat_progress_create_index where pid = $1`;

/** `work` uses `session` on `server`. Only if it takes long, a second session looks at it. */
export function whileBuilding<T>(
  { server, session }: Builder,
  what: string,
  turn: Turn,
  work: () => Promise<T>,
): Promise<T> {
  const { processID } = session as pg.Client & { processID: number };
  const watch = async (signal: AbortSignal): Promise<void> => {
    await sleep(lookMs, signal);
    await withSession(server, signal, async (watcher) => {
      for (;;) {
        const [row] = (await watcher.query<{ text: string }>(progressSql, [processID])).rows;
        signal.throwIfAborted();
        turn.doing(row === undefined ? what : `${what}: ${row.text}`);
        await sleep(lookMs, signal);
      }
    });
  };
  turn.doing(what);
  return scoped(turn.signal, (signal) => {
    // The index is worth more than news of it.
    watch(signal).catch(() => undefined);
    return work();
  });
}

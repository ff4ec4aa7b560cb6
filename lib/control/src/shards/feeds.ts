/** Change feeds go on when a shard comes or goes (docs/internals/decisions.md#0040-one-change-feed). */

import { poll } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type pg from "pg";
import { commitStep } from "../jobs/steps.ts";
import { say } from "../report.ts";
import { column, databasesOf, Sessions } from "./sessions.ts";

/** No feed passes a mark until home's transaction ends. */
async function drawMark(home: pg.Client): Promise<string> {
  await home.query("select quorate.lock_marks()");
  return (await column(home, "select nextval('quorate.mark_numbers')::text")).join();
}

/** `home`: its transaction has added the shard, and is about to commit. `added` is in none. */
export async function joinFeeds(home: pg.Client, added: pg.Client): Promise<void> {
  const number = await drawMark(home);
  for (const part of await column(home, "select part from quorate.live_feeds where not temporary")) {
    await added.query("select pg_create_logical_replication_slot($1, 'pgoutput', failover => true)", [part]);
  }
  await added.query("select quorate.mark($1, false)", [number]);
  await home.query("select quorate.mark($1, false)", [number]);
}

/** `home`: its transaction has removed the shard, and is about to commit. `leaving` is in none. */
export async function leaveFeeds(home: pg.Client, leaving: pg.Client): Promise<void> {
  const number = await drawMark(home);
  await leaving.query("select quorate.mark($1, false)", [number]);
  const [end] = await column(leaving, "select (pg_current_wal_insert_lsn() - '0/0')::text");
  await home.query("update quorate.feed_state set base = base + $1::bigint, left_at = $2", [end, number]);
  await home.query("select quorate.mark($1, false)", [number]);
}

/** One that is being made may have begun before the removal. */
const behindSql = `select f.name from quorate.live_feeds f, quorate.feed_state s
  where coalesce((f.checkpoint->>'mark')::bigint, 0) < s.left_at order by 1`;

/** `slotsBehind`: of the feeds that still need the shard. The output and the job's step name them. */
export async function waitForSlots(
  slotsBehind: () => Promise<string[]>,
  { database, shard, timeoutMs }: { database: string; shard: string; timeoutMs: number },
): Promise<void> {
  let named = "";
  const havePassed = async (): Promise<boolean> => {
    const behind = (await slotsBehind()).join(", ");
    if (behind !== "" && behind !== named) {
      named = behind;
      const line = `waiting for change feeds of ${database} to confirm all of ${shard}: ${behind}. If a consumer is stopped, start it, or drop its slot through a gateway with pg_drop_replication_slot()`;
      say(line);
      await commitStep(line);
    }
    return behind === "";
  };
  const what = `the change feeds of ${database} to confirm all of ${shard}: let their consumers catch up or drop their slots, and run the command again`;
  await poll(havePassed, { what, timeoutMs, seen: () => named });
  if (named !== "") {
    await commitStep(`removing ${shard}`);
  }
}

/** Until no feed would read that shard's log again. */
export async function untilFeedsHavePassed(
  home: LocalServer,
  shard: string,
  timeoutMs: number,
): Promise<void> {
  for (const database of await databasesOf(home)) {
    await using sessions = new Sessions();
    const client = await sessions.open(home, database);
    const slotsBehind = (): Promise<string[]> => column(client, behindSql);
    await waitForSlots(slotsBehind, { database, shard, timeoutMs });
  }
}

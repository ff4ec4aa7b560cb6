/** A transaction with definitions, TRUNCATE or handovers writes a mark on its shards, so that feeds give it in one place. */
import type { ShardName } from "@quorate/sharding";
import { type BarrierStep, barrierSql, type Mark, markBarrierSql } from "@quorate/sharding/feed/index.ts";
import { literal } from "../../backend/settings.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { allOf } from "./snapshots.ts";

/** The query of a cursor WITH HOLD runs later, and must not have the right. */
async function mark(member: ShardSession, number?: number, steps?: string): Promise<Mark> {
  const sql = `SET LOCAL quorate.deciding = 'mark'; ${markBarrierSql(number, steps)}; SET LOCAL quorate.deciding = ''`;
  return JSON.parse((await member.ask(sql))[0]?.[0] as string);
}

/** Right before the commit. True: all members have written. */
export async function markBarrier(
  members: readonly ShardSession[],
  home: ShardName,
  steps: readonly BarrierStep[],
): Promise<boolean> {
  const first = members.find(({ shard }) => shard === home);
  const others = members.filter((member) => member !== first);
  const [[mayHaveFeeds] = []] = (await first?.ask(barrierSql, true)) ?? [];
  if (first === undefined || mayHaveFeeds !== "t") {
    return false;
  }
  const { number } = await mark(
    first,
    undefined,
    steps.length > 0 ? literal(JSON.stringify(steps)) : undefined,
  );
  await allOf(others.map((member) => mark(member, number)));
  return true;
}

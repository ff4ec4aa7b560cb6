/** One transaction on all shards, which home decides, by the rules of sharding/src/resolve.ts. */
import { codeOf } from "@quorate/common";
import type { ShardName } from "@quorate/sharding/map.ts";
import { nameOf, stampSuffix } from "@quorate/sharding/resolve.ts";
import type pg from "pg";

export async function clockOf(session: pg.Client): Promise<bigint> {
  return BigInt((await session.query("select quorate.read_clock() as clock")).rows[0].clock);
}

/** The shard's resolver may be faster, or at it. */
export async function finish(session: pg.Client, sql: string): Promise<void> {
  await session.query(sql).catch((error: unknown) => {
    if (codeOf(error) !== "42704" && codeOf(error) !== "55000") {
      throw error;
    }
  });
}

/** `sessions`: one for each shard, home first, with an open transaction. `last` is what each has yet to do in it. */
export async function commitOverShards(
  sessions: readonly pg.Client[],
  { id, shards }: { readonly id: string; readonly shards: readonly ShardName[] },
  last?: (session: pg.Client) => Promise<unknown>,
): Promise<void> {
  const [home, ...others] = sessions as [pg.Client, ...pg.Client[]];
  const { rows } = await home.query<{ identifier: string }>(
    "select identifier from quorate.shards order by array_position($1, name)",
    [shards],
  );
  const [decider = "", ...identifiers] = rows.map(({ identifier }) => identifier);
  const doubt = { id, begunMs: Date.now(), decider };
  const names = identifiers.map((participant) => nameOf({ ...doubt, participant }));

  const [, ...bounds] = await Promise.all([
    last?.(home),
    ...others.map(async (session, at) => {
      await last?.(session);
      await session.query(`prepare transaction '${names[at]}'`);
      return clockOf(session);
    }),
  ]);
  const bound = bounds.reduce((one, other) => (one > other ? one : other), 0n);
  await home.query("select quorate.decide($1, $2, $3)", [id, doubt.begunMs, shards.slice(1)]);
  await home.query(`set local quorate.stamp = 'decide ${bound}'; commit`);
  const stamp = stampSuffix("by", await clockOf(home));
  await Promise.all(others.map((session, at) => finish(session, `commit prepared '${names[at]}${stamp}'`)));
}

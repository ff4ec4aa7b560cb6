/** One transaction on all shards, which home decides, by the rules of lib/sharding/src/resolve.ts. */
import { codeOf, sleep } from "@quorate/common";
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

/** A switch's session ends if it is idle for long. */
const keepEveryMs = 1_000;

/** With many tables, one shard may be done long before another. */
export async function onAll(
  sessions: readonly pg.Client[],
  work: (session: pg.Client) => Promise<unknown>,
): Promise<void> {
  const works = sessions.map(work);
  const over = new AbortController();
  const all = Promise.all(works).finally(() => over.abort());
  const keep = async (session: pg.Client, at: number): Promise<void> => {
    await works[at];
    while (
      await sleep(keepEveryMs, over.signal).then(
        () => true,
        () => false,
      )
    ) {
      await session.query("select");
    }
  };
  await Promise.all([all, ...sessions.map(keep)]);
}

/**
 * `sessions`: one for each shard, home first, with an open transaction. `last` is what each has yet to do in it. `close`
 * runs when all have done that.
 */
export async function commitOverShards(
  sessions: readonly pg.Client[],
  { id, shards }: { readonly id: string; readonly shards: readonly ShardName[] },
  last?: (session: pg.Client) => Promise<unknown>,
  close?: () => Promise<unknown>,
): Promise<void> {
  const [home, ...others] = sessions as [pg.Client, ...pg.Client[]];
  const { rows } = await home.query<{ identifier: string }>(
    "select identifier from quorate.shards order by array_position($1, name)",
    [shards],
  );
  const [decider = "", ...identifiers] = rows.map(({ identifier }) => identifier);
  // A resolver aborts a prepared transaction that waits long for its decision.
  await (last && onAll(sessions, last));
  await close?.();
  const doubt = { id, begunMs: Date.now(), decider };
  const names = identifiers.map((participant) => nameOf({ ...doubt, participant }));

  const bounds = await Promise.all(
    others.map(async (session, at) => {
      await session.query(`prepare transaction '${names[at]}'`);
      return clockOf(session);
    }),
  );
  const bound = bounds.reduce((one, other) => (one > other ? one : other), 0n);
  await home.query("select quorate.decide($1, $2, $3)", [id, doubt.begunMs, shards.slice(1)]);
  await home.query(`set local quorate.stamp = 'decide ${bound}'; commit`);
  const stamp = stampSuffix("by", await clockOf(home));
  await Promise.all(others.map((session, at) => finish(session, `commit prepared '${names[at]}${stamp}'`)));
}

/**
 * FOR UPDATE with LIMIT over several shards. Each shard offers its next rows as candidates, and the gatherer says in which
 * order they come. The gateway lets the shards try just as many of them as the result still lacks, until it is complete.
 * extension/src/sharding/executor/locks.c describes the messages.
 */
import { dataRow, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { allOf } from "../transactions/snapshots.ts";
import { kindAt, misunderstood, stageCall } from "./pieces.ts";
import type { Reply } from "./reply.ts";
import { stageLater } from "./staging.ts";

/** One candidate: the index of its shard, and whether WITH TIES keeps it if it keeps the one before. */
type Turn = readonly [shard: number, isTie: boolean];

export type Merged = {
  /** The next candidates of all shards, in the query's order. */
  readonly turns: readonly Turn[];
  /** The shard that must send more candidates before the order can go on, or -1 if none has any left. */
  readonly drained: number;
  /** LIMIT plus OFFSET. */
  readonly wanted: number;
  /** The query has neither SKIP LOCKED nor NOWAIT. */
  readonly waits: boolean;
  readonly withTies: boolean;
};

const candidatesKind = "C".charCodeAt(0);
export const countKind: number = "N".charCodeAt(0);

export const textOf = (row: Buffer | undefined): string => row?.toString("latin1", kindAt + 1) ?? "";

/** Returns the values that the shard answers with. `given`: values that it gets before the order. */
export async function order(
  reply: Reply,
  shardSession: ShardSession,
  text: string,
  given: readonly Buffer[] = [],
): Promise<Buffer[]> {
  const rows: Buffer[] = [];
  const request = Buffer.concat([stageCall([...given, dataRow([`O${text}`])]), syncBytes]);
  const hear = (message: Buffer): void => {
    if (message[0] === be.notice) {
      reply.hear(message);
    } else if (message[0] === be.dataRow && message.length > kindAt) {
      rows.push(message);
    }
  };
  await reply.run(shardSession, request, hear);
  return rows;
}

/**
 * How many of the turns from `at` on can be taken at once. A query that waits must lock its rows in their order, as on one
 * server, or two such queries could deadlock. So it takes only turns of one shard at a time.
 */
export function countAt({ turns, wanted, waits }: Merged, at: number, locked: number): number {
  const isDue = ([shard, isTie]: Turn, count: number): boolean =>
    (locked < wanted ? locked + count < wanted : isTie) && (!waits || shard === turns[at]?.[0]);
  let count = 0;
  while (at + count < turns.length && isDue(turns[at + count] as Turn, count)) {
    count++;
  }
  return count;
}

/** Yields the chunks of locked rows. `first`: the first candidates of each shard. The first shard is the gatherer. */
async function* lockPiece(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  piece: number,
  first: readonly Buffer[],
): AsyncGenerator<readonly Buffer[]> {
  const sessionAt = (index: number) => shardSessions[index] as ShardSession;
  let [candidates, locked] = [first, 0];
  for (;;) {
    const [answer] = await order(reply, sessionAt(0), `merge ${piece}`, candidates);
    const merged: Merged = JSON.parse(textOf(answer));
    let at = 0;
    for (let count = countAt(merged, at, locked); count > 0; count = countAt(merged, at, locked)) {
      const byShard = Map.groupBy(merged.turns.slice(at, at + count), ([shard]) => shard);
      const answers = await allOf(
        [...byShard].map(([shard, turns]) => order(reply, sessionAt(shard), `lock ${piece} ${turns.length}`)),
      );
      at += count;
      for (const rows of answers) {
        locked += Number(textOf(rows.find((row) => row[kindAt] === countKind)));
        yield rows.filter((row) => row[kindAt] !== countKind);
      }
    }
    const isComplete = at < merged.turns.length || (locked >= merged.wanted && !merged.withTies);
    if (isComplete || merged.drained < 0) {
      break;
    }
    candidates = await order(reply, sessionAt(merged.drained), `more ${piece}`);
  }
}

/** The rows of a round, and then those that its pieces with LIMIT lock. No request is under way while one of those is yielded. */
export async function* withLockedRows(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  round: AsyncIterable<readonly Buffer[]>,
): AsyncGenerator<readonly Buffer[]> {
  const candidates: Buffer[] = [];
  for await (const rows of round) {
    candidates.push(...rows.filter((row) => row[kindAt] === candidatesKind));
    yield rows.filter((row) => row[kindAt] !== candidatesKind);
  }
  for (const [piece, first] of Map.groupBy(candidates, (row) => row.readUInt32BE(kindAt + 1))) {
    if (first.length !== shardSessions.length) {
      throw misunderstood;
    }
    yield* lockPiece(reply, shardSessions, piece, first);
    await stageLater(reply, shardSessions, [dataRow([`Oend ${piece}`])]);
  }
}

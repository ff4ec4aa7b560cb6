/**
 * A REPEATABLE READ or SERIALIZABLE transaction takes its snapshot on its first shard, and extends it when it reaches
 * another one. That fails with 40001 if a distributed transaction has used the first shard in between. In REPEATABLE READ
 * a statement also fails if the new shard would show it a later commit. On a busy database the client's next attempt would
 * fail in the same way. So we remember which shards such a transaction has needed, by its first query, and take the
 * snapshot on all of them together next time.
 */

import type { ShardName } from "@quorate/sharding";
import { nowUs } from "../connections/clock.ts";
import { failure, unsupported } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { allOf } from "./snapshots.ts";
import type { Transaction } from "./transaction.ts";

export const sharingAdvice =
  "Run it without quorate.snapshot = local and without DEFERRABLE. " +
  "During an upgrade, wait until all nodes have the new release.";

/** A member that is in the middle of a statement can't take the order to keep its snapshot. */
export const missedInStatement = failure({
  code: "40001",
  message: "could not serialize access: a function needs a shard on which this transaction has no snapshot",
  hint: "Repeat the transaction. It will then take its snapshot on these shards together.",
});

export function requireLateSharing(shardSessions: readonly ShardSession[]): void {
  // A leader announces no ability if it expects to share at once, but a follower in the same transaction doesn't do that.
  const hasFollower = shardSessions.some(({ isOnFollower }) => isOnFollower);
  if (
    !shardSessions.every(
      ({ canShareLate, sharing }) => canShareLate || (hasFollower && sharing === "at once"),
    )
  ) {
    throw unsupported("a second shard in this REPEATABLE READ or SERIALIZABLE transaction", sharingAdvice);
  }
}

/** Refuses a shard before it joins, if those that the transaction has read can't share their snapshots with it. */
export function checkSnapshotOn(transaction: Transaction, shard: ShardName): void {
  if (transaction.spread?.oneSnapshot === true) {
    const { readers } = transaction;
    requireLateSharing(readers.some((each) => each.shard === shard) ? [] : readers);
  }
}

/**
 * These members have got their snapshot after the transaction's first query, see
 * extension/src/sharding/transaction/later_commits.c.
 */
export async function excludeLaterCommits(
  transaction: Transaction,
  newcomers: readonly ShardSession[],
): Promise<void> {
  const order = `SET LOCAL quorate.stamp = 'since ${nowUs()} ${Math.round(transaction.snapshotAgeMs * 1000)}'`;
  await allOf(newcomers.filter((each) => each.excludesLaterCommits).map((each) => each.ask(order)));
}

/**
 * Long enough for a retry on another connection. It is short because other transactions with the same first query also
 * use these shards meanwhile, whether they need them or not.
 */
const rememberedMs = 10_000;
const maxRemembered = 1_000;
const longestShape = 500;

/** What may differ between two attempts: constants, parameters, comments with a request's id, and generated names. */
const varyingParts = /'[^']*'?|\/\*(?:[^*]|\*(?!\/))*(?:\*\/)?|--[^\n]*|\$\d+|\b\w*\d\w*/g;

const shapeOf = (text: string): string =>
  text
    .slice(0, 4 * longestShape)
    .replace(varyingParts, "")
    .slice(0, longestShape);

type Needed = { readonly shards: readonly ShardName[]; readonly untilMs: number };

/** What the sessions of one database have learned, by the shapes of first queries. */
export class NeededShards {
  readonly #nowMs: () => number;
  /** In the order in which they expire. */
  readonly #byShape = new Map<string, Needed>();

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  get isEmpty(): boolean {
    for (const [shape, { untilMs }] of this.#byShape) {
      if (untilMs > this.#nowMs() && this.#byShape.size <= maxRemembered) {
        return false;
      }
      this.#byShape.delete(shape);
    }
    return true;
  }

  of(shape: string): readonly ShardName[] {
    return this.isEmpty ? [] : (this.#byShape.get(shape)?.shards ?? []);
  }

  add(shape: string, more: readonly ShardName[]): void {
    const shards = [...new Set([...this.of(shape), ...more])];
    this.#byShape.delete(shape);
    this.#byShape.set(shape, { shards, untilMs: this.#nowMs() + rememberedMs });
  }
}

/** One session's view. It keeps its own last failure until the next attempt, however long its client waits. */
export class EarlySnapshots {
  readonly #ofDatabase: NeededShards;
  #last: { readonly shape: string; readonly shards: readonly ShardName[] } | undefined;

  constructor(ofDatabase: NeededShards) {
    this.#ofDatabase = ofDatabase;
  }

  note(firstQuery: string, shards: readonly ShardName[]): void {
    const shape = shapeOf(firstQuery);
    this.#ofDatabase.add(shape, shards);
    this.#last = { shape, shards };
  }

  /** The shards on which a transaction with this first query should take its snapshot together. */
  shardsFor(firstQuery: string): readonly ShardName[] {
    if (this.#last === undefined && this.#ofDatabase.isEmpty) {
      return none;
    }
    const shape = shapeOf(firstQuery);
    return [...(this.#last?.shape === shape ? this.#last.shards : none), ...this.#ofDatabase.of(shape)];
  }

  /** The same for a transaction that does so now. */
  take(firstQuery: string): readonly ShardName[] {
    const shards = this.shardsFor(firstQuery);
    if (this.#last !== undefined && this.#last.shape === shapeOf(firstQuery)) {
      this.#last = undefined;
    }
    return shards;
  }
}

const none: readonly ShardName[] = [];

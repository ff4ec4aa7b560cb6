/** What a shard session needs of the sharded session that it belongs to, and tells it. */

import type { ShardName } from "@quorate/sharding";
import { noMeter } from "../../stats/meter.ts";
import type { WholeSession } from "../../transport/transport.ts";
import type { Client } from "./client.ts";
import type { EarlierCommits } from "./earlier-commits.ts";
import type { Answer, ShardSession } from "./shard-session.ts";
import type { Wait } from "./waiting.ts";

/** A request in an envelope: a statement that carries it, or its delivery to a backend that waits. */
export type Wrapped = { readonly bytes?: Buffer; readonly deliver?: () => void };

/** See calls/calls.ts. */
export interface CallListener {
  /** Undefined: the request goes as it is. */
  wrap(shardSession: ShardSession, bytes: Buffer, wait: Wait | undefined): Wrapped | undefined;
  /** It never fails, and calls `resume` when it has no more requests for the waiting backend. */
  answer(asker: ShardSession, wait: Wait, bytes: Buffer, resume: () => void): Promise<void>;
  endBlock(asker: ShardSession, block: string, isUndone: boolean): Promise<void>;
  hear(from: ShardSession, word: string, ticket: string, bytes: Buffer): void;
  /** `told`: the arguments of the notice "drew". */
  drew(from: ShardSession, told: string): void;
  /** The caller that a shard has announced for the question with this ticket. */
  takeAnnounced(ticket: string): Buffer | undefined;
  gatherAs<Result>(caller: Buffer | undefined, gather: () => Promise<Result>): Promise<Result>;
  /** Runs a query of the gateway's own as that role, in the shard session's open transaction. */
  askAs(shardSession: ShardSession, role: string, sql: string): Promise<void>;
}

export interface ShardSessionOwner extends WholeSession {
  readonly calls?: CallListener;
  readonly earlierCommits?: EarlierCommits;
  readonly client: Client;
  readonly home: ShardName;
  /** A shard session is over, with these words. */
  shardSessionEnded(words: Buffer | undefined): void;
  /** A shard says what a function or trigger has touched: "settings", "temporary" or "seed". */
  codeHasRun(shardSession: ShardSession, touched: string): void;
  /** A shard has sent one of the messages of extension/src/sharding/session/errands.c. */
  reported(shardSession: ShardSession, text: string): void;
  /** A function there needs rows of other shards. It never fails. */
  answerFunction(shardSession: ShardSession, question: string, failed: Promise<void>): Promise<void>;
  /** A snapshot over several shards has to be taken again. */
  wasLate(): void;
  /** The answer to a request that may be cancelled, unless that is in a deadlock over shards. */
  unlessDeadlocked(shardSession: ShardSession, pending: Promise<Answer>): Promise<Answer>;
  /** The shard that works for it now. */
  readonly worksAt: ShardName | undefined;
}

/** For a shard session beside those of `whole`, which hears nothing of it. */
export function detachedFrom(whole: ShardSessionOwner): ShardSessionOwner {
  const nothing = (): void => {};
  return {
    client: whole.client,
    home: whole.home,
    meter: noMeter,
    holds: true,
    rests: false,
    idleSinceMs: whole.idleSinceMs,
    worksAt: undefined,
    cancel: (done) => done(),
    answered: nothing,
    shardSessionEnded: nothing,
    codeHasRun: nothing,
    reported: nothing,
    wasLate: nothing,
    answerFunction: async () => {},
    unlessDeadlocked: (_, pending) => pending,
  };
}

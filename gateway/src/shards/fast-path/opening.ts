/**
 * BEGIN, sent together with the first statement of its transaction on a shard, and with the guards that a further shard
 * needs. They go in the extended protocol, without a Sync. If one fails, the server ignores all up to the next Sync, so the
 * statement can't commit by itself.
 */

import { query } from "@quorate/wire/build.ts";
import { be, int32 } from "@quorate/wire/codec.ts";
import type { InternalResult } from "../../backend/holder.ts";
import { Job } from "../../backend/job.ts";
import { mayActOutside, namesOutsideEffect, outsideEffectsQuery } from "../../backend/outside-effects.ts";
import type { Settings } from "../../backend/settings.ts";
import { type Failure, runOf } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { rolledBack } from "../transactions/commit.ts";
import { needsSharedSnapshot } from "../transactions/decisions.ts";
import type { Entry, Member, Transaction } from "../transactions/transaction.ts";

/** What the statement makes of its transaction, once BEGIN is answered. */
export type FirstWork = {
  readonly transaction: Transaction;
  readonly member: Member;
};

export class Opening {
  readonly #shardSession: ShardSession;
  readonly #work: FirstWork;
  /** They go in front of the statement. */
  readonly messages: Buffer;
  #unanswered: number;
  /** "void": the server's defaults have changed, and the transaction needed a snapshot on all shards first. */
  #state: "sent" | "open" | "void" = "sent";

  /** `sets`: the statements that follow BEGIN. */
  constructor(shardSession: ShardSession, work: FirstWork, begin: Begin, sets: readonly string[]) {
    this.#shardSession = shardSession;
    this.#work = work;
    this.messages = sets.length === 0 ? begin.messages : Buffer.concat([begin.messages, ...sets.map(runOf)]);
    this.#unanswered = 1 + sets.length;
  }

  /** What comes now is the statement's answer, and the client's. */
  get isOpen(): boolean {
    return this.#state === "open";
  }

  /** Takes the answers that aren't the client's. Returns the offset of the first byte that it has not taken. */
  skim(bytes: Buffer, start: number, end: number): number {
    let at = start;
    while (this.#state !== "open" && end - at >= 5) {
      const type = bytes[at];
      const next = at + int32(bytes, at + 1) + 1;
      if (next > end || !answers.has(type)) {
        break;
      }
      if (type === be.commandComplete && --this.#unanswered === 0) {
        this.#begun();
      }
      at = next;
    }
    return at;
  }

  /** Until now the session wasn't in a transaction there, so a pause or a handover has held it like any new one. */
  #begun(): void {
    const shardSession = this.#shardSession;
    const { transaction, member } = this.#work;
    shardSession.noteBegun();
    transaction.members.set(shardSession, member);
    this.#state = needsSharedSnapshot(shardSession.sharing, false, false) ? "void" : "open";
  }

  /**
   * The request is over. `repeats`: after a BEGIN by itself the client would have had its answer. The shard session takes
   * a lost request for one whose outcome is unknown, but nothing of it can have been committed.
   */
  ends(error: Failure | undefined): Ending {
    const state = this.#state;
    // Only a server names its routine. The gateway's 40001 has taken the request back from a leader that hands over.
    const own = error?.field("R") === undefined ? error?.code : undefined;
    const repeats = state === "void" || own === "40001" || (own === "08007" && state === "sent");
    if (state === "void" && own !== "08007") {
      return { repeats, wasInterrupted: false, error: rolledBack("its isolation level has changed") };
    }
    const lost =
      own === "08007" && rolledBack(`the connection to shard ${this.#shardSession.shard} was lost`);
    return {
      repeats,
      wasInterrupted: repeats && error?.condition !== "nothing_committed",
      error: lost || error,
    };
  }
}

export type Ending = {
  readonly repeats: boolean;
  /** The statement may have run, and wasn't merely held. */
  readonly wasInterrupted: boolean;
  readonly error: Failure | undefined;
};

/** Whether this request can have done something on that shard which no rollback undoes. It waits for a leader. */
export async function mayHaveActedOutside({ session }: ShardSession, texts: string): Promise<boolean> {
  const ask = (resolve: (result: InternalResult) => void) =>
    new Job(session.branch.from, outsideEffectsQuery, resolve);
  return namesOutsideEffect(texts) || mayActOutside(await new Promise(ask));
}

type Mode = Extract<Entry, { kind: "mode" }>;

type Begin = {
  readonly query: Buffer;
  readonly messages: Buffer;
  /** With these, a shard has answered it and hasn't wanted a snapshot on all shards at once. */
  readonly plainWith: WeakMap<Settings, "one snapshot" | "read committed">;
};

const begins = new WeakMap<Mode, Begin>();

/** Its two forms. */
export function beginOf(mode: Mode): Begin {
  let begin = begins.get(mode);
  if (begin === undefined) {
    begin = { query: query(mode.sql), messages: runOf(mode.sql), plainWith: new WeakMap() };
    begins.set(mode, begin);
  }
  return begin;
}

const answers: ReadonlySet<number | undefined> = new Set([
  be.parseComplete,
  be.bindComplete,
  be.commandComplete,
  be.rowDescription,
  be.noData,
  be.dataRow,
  be.portalSuspended,
]);

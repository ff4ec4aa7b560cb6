/**
 * The first attempt of a read of several shards that is its own transaction, and that needed no rest last time. It makes
 * the same round as `readAlone` in execution/gather.ts. If all answers are small and ordinary, it merges them within the
 * turn in which the last one arrives. Whatever needs another attempt goes to the general path.
 */

import type { ShardName } from "@quorate/sharding";
import { parseCompleteBytes } from "@quorate/wire/build.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import { nowUs } from "../connections/clock.ts";
import { Failure, noTypes, readValues } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { callAlone, isDeadlock, needsBlockOnShards, noteOutcome } from "../execution/alone.ts";
import type { Context } from "../execution/context.ts";
import { gathererFirst, gathererOf } from "../execution/gather.ts";
import { judgeLoss, type Leader, leaderOf, noteLostRead } from "../execution/lost-reads.ts";
import { answerFrom, answerNow } from "../execution/merge.ts";
import { needsNoRest, type Outcome, Round, type Watcher } from "../execution/pieces.ts";
import { Reply } from "../execution/reply.ts";
import type { WidePlan } from "../routing/plan-cache.ts";
import { type Watch, watchForDeadlock } from "../transactions/deadlocks.ts";
import { causeOf, LostRead } from "../transactions/failure-causes.ts";
import { Repeats } from "../transactions/snapshots.ts";
import type { Wide } from "./request-matcher.ts";

export interface WideReadOwner {
  readonly context: Context;
  /** The client has all but ReadyForQuery. `isQuiet`: this is within a turn, and no shard has told of a change. */
  answeredRead(isQuiet: boolean): void;
  /** The client has got nothing. */
  repeatRead(): void;
  failRead(error: unknown): void;
}

const shardsOfPlans = new WeakMap<WidePlan, readonly ShardName[]>();

/** The gatherer comes first. */
export function shardsOfWide(plan: WidePlan): readonly ShardName[] {
  let shards = shardsOfPlans.get(plan);
  if (shards === undefined) {
    shards = gathererFirst(gathererOf(plan.way, plan), plan.way, plan);
    shardsOfPlans.set(plan, shards);
  }
  return shards;
}

/** It notes the shape of the rows, which the gateway doesn't know in advance for a text with constants. */
class WideReply extends Reply {
  override opens(description?: Buffer): void {
    const { binding } = this.work;
    if (description !== undefined && binding?.describes === true) {
      binding.prepared.shape ??= rowShape(description, 0, description.length);
    }
    super.opens(description);
  }
}

export class WideRead implements Watcher {
  readonly #owner: WideReadOwner;
  readonly #request: Wide;
  readonly #reply: Reply;
  readonly #formats: readonly number[];
  readonly #mark: number;
  readonly #leaders: readonly Leader[];
  readonly #watches: readonly (Watch | undefined)[];
  /** The notices that wait until it is known that this attempt is the client's. Undefined: that is known. */
  #withheld: Buffer[] | undefined = [];

  /** Sends the request. The meter must have begun the statement. */
  constructor(owner: WideReadOwner, request: Wide, shardSessions: readonly ShardSession[]) {
    const { context } = owner;
    const { fastPlan, wide, text, binding } = request;
    const values = binding && readValues(binding.values, fastPlan.description?.types ?? noTypes);
    if (request.parses || binding === undefined) {
      context.prepared.delete("");
    }
    this.#owner = owner;
    this.#request = request;
    this.#reply = new WideReply(context, { statement: wide.statement, text, binding, last: true });
    this.#formats = values?.results ?? [];
    this.#mark = context.client.mark;
    this.#leaders = shardSessions.map(leaderOf);
    const gatherer = (shardSessions[0] as ShardSession).shard;
    const parameters = values?.parameters ?? [];
    const ask = callAlone(
      context,
      { text, parameters, gatherer, formats: this.#formats, merges: true },
      nowUs(),
      0,
    );
    this.#watches = shardSessions.map((shardSession) => watchForDeadlock(context, shardSession));
    const hear = (notice: Buffer): void => void (this.#withheld?.push(notice) ?? this.#reply.hear(notice));
    new Round({ context, hear }, shardSessions, () => ask, false, { watcher: this });
  }

  /** Returns the round's outcome if the client can be answered with it. */
  #usable(round: Round): Outcome | undefined {
    const { common } = round;
    const fits =
      needsNoRest(common?.kind) && !new Repeats(round.size, this.#owner.context).needsAnother(round.repeats);
    return fits ? common : undefined;
  }

  /** From now on the client gets this attempt's messages. */
  #release(isParsed: boolean): void {
    const { client, prepared } = this.#owner.context;
    const { binding, parses } = this.#request;
    const withheld = this.#withheld;
    if (withheld === undefined) {
      return;
    }
    this.#withheld = undefined;
    if (parses && isParsed && binding !== undefined) {
      prepared.set("", binding.prepared);
      client.send(parseCompleteBytes);
    }
    for (const notice of withheld) {
      this.#reply.hear(notice);
    }
  }

  #stopWatching(): void {
    for (const stop of this.#watches) {
      stop?.();
    }
    this.#owner.context.transactions.readsAloneAs(undefined);
  }

  #finish(end: Buffer, isQuiet: boolean): void {
    const { client, meter } = this.#owner.context;
    client.send(end);
    meter.ends(client.takeResultSize(), false);
    this.#owner.answeredRead(isQuiet);
  }

  ended(round: Round): void {
    const outcome = this.#usable(round);
    if (outcome === undefined) {
      this.needsCare(round);
      return;
    }
    this.#stopWatching();
    this.#release(true);
    let end: Buffer;
    try {
      end = answerNow(this.#reply, round, outcome, this.#formats);
    } catch (error) {
      this.#owner.context.client.transport.began();
      queueMicrotask(() => this.#owner.failRead(error));
      return;
    }
    this.#finish(end, true);
  }

  needsCare(round: Round): void {
    this.#owner.context.client.transport.began();
    this.#await(round).then(
      (end) => (end === undefined ? this.#owner.repeatRead() : this.#finish(end, false)),
      (error: unknown) => this.#recover(error),
    );
  }

  /** Returns the end of the answer, or undefined if the read needs another attempt. */
  async #await(round: Round): Promise<Buffer | undefined> {
    const { tally, meter } = this.#owner.context;
    await undefined; // a shard session is in the middle of its answer
    try {
      const { kind } = await round.outcome();
      const outcome = this.#usable(round);
      if (outcome !== undefined) {
        this.#release(true);
        return await answerFrom(this.#reply, round, outcome, this.#formats);
      }
      if (kind === "late" || needsNoRest(round.common?.kind)) {
        tally.snapshotWasLate();
      } else {
        noteOutcome(this.#request.wide.planned, meter.running, needsNoRest(kind) ? undefined : kind);
      }
      return undefined;
    } finally {
      await round.end();
      this.#stopWatching();
    }
  }

  /** If a retry may help, the general path gets the request. It meets the same obstacle, and knows what to do about it. */
  async #recover(given: unknown): Promise<void> {
    const { client, transactions, meter } = this.#owner.context;
    const { fastPlan, wide } = this.#request;
    const error = await judgeLoss(given, this.#leaders);
    if (needsBlockOnShards(error)) {
      noteOutcome(wide.planned, meter.running, undefined);
    }
    const mayHelp =
      transactions.hasMissedSnapshot(error) ||
      causeOf(error) !== "other" ||
      isDeadlock(error) ||
      needsBlockOnShards(error);
    if (mayHelp && client.takeBack(this.#mark)) {
      void (error instanceof LostRead && noteLostRead(client));
      this.#owner.repeatRead();
      return;
    }
    // No shard has described a text with constants, so its Parse may be what has failed. Such errors have a position.
    this.#release(
      fastPlan.description !== undefined || !(error instanceof Failure && error.field("P") !== undefined),
    );
    this.#owner.failRead(error);
  }
}

/**
 * Which shards can answer in home's place. The sidecars may not report a leader that hangs, or whose machine is lost, so
 * home also counts as down while the gateway's own questions get no answer. See docs/internals/decisions.md#0059-without-home.
 */
import type { ShardName } from "@quorate/sharding";
import type { Shared } from "../../cluster/shared.ts";

/** Home counts as down if it has answered nothing for this long. */
export const silenceMs = 2_000;
/** A shard has this long to answer before the next one is asked too. */
const answerMs = 1_000;
const lookAgainMs = 250;

type Other = { readonly name: ShardName; readonly shared: Shared };

export class Outages {
  readonly #home: Shared;
  readonly #others: () => readonly Other[];
  #askedAtMs: number | undefined;
  #hasAnswered = false;

  constructor(home: Shared, others: () => readonly Other[]) {
    this.#home = home;
    this.#others = others;
  }

  /** The gateway has sent home a question that takes no time to answer. */
  homeIsAsked(): void {
    this.#askedAtMs ??= this.#home.nowMs();
  }

  /** `code`: of the error, if that is the answer. */
  homeAnswers(code: string | undefined): void {
    if (code === undefined || !/^(08|57P)/.test(code)) {
      this.#askedAtMs = undefined;
      this.#hasAnswered = true;
    }
  }

  get awaitsHome(): boolean {
    return this.#askedAtMs !== undefined;
  }

  get hasHomeEverAnswered(): boolean {
    return this.#hasAnswered;
  }

  /** A gateway that has just started may only not have heard of home's leader yet. */
  get isHomeDown(): boolean {
    return (
      (this.#hasAnswered && this.#home.options.leaders.view.leader === undefined) ||
      (this.#askedAtMs !== undefined && this.#home.nowMs() - this.#askedAtMs >= silenceMs)
    );
  }

  /** The other shards that have a leader. In a major upgrade there are none, because only home knows which cluster serves. */
  get substitutes(): ShardName[] {
    const others = this.#home.config.upgrade === undefined ? this.#others() : [];
    return others
      .filter(({ shared }) => shared.options.leaders.view.leader !== undefined)
      .map(({ name }) => name);
  }

  /** Whenever home is down, calls `ask` for one other shard after the other. `end` is called when that stops. */
  askOthers(isOver: () => boolean, ask: (shard: ShardName) => void, end?: () => void): void {
    const home = this.#home;
    const untilMs = home.nowMs() + home.config.limits.loginTimeoutMs;
    const next = (round: number): void => {
      if (isOver() || this.#others().length === 0 || home.draining || home.nowMs() > untilMs) {
        end?.();
        return;
      }
      const shards = this.isHomeDown ? this.substitutes : [];
      const shard = shards[round % shards.length];
      if (shard === undefined) {
        home.later(lookAgainMs, () => next(round));
      } else {
        ask(shard);
        home.later(answerMs, () => next(round + 1));
      }
    };
    next(0);
  }
}

/** One step of a coordinator, while it is being put together. */

import type {
  Attempt,
  Call,
  CallBase,
  CallMethod,
  CoordinatorEffect,
  CoordinatorState,
  CoordinatorStep,
  TimerName,
} from "./coordinator-types.ts";
import { recruitTimeoutMs } from "./coordinator-words.ts";
import { assert, type NodeId, type Term } from "./types.ts";

/** Collects the changes of one step; the values inside are immutable. */
export class Work {
  state: CoordinatorState;
  readonly effects: CoordinatorEffect[] = [];

  constructor(state: CoordinatorState) {
    this.state = state;
  }

  get attempt(): Attempt {
    assert(this.state.attempt !== null, "an attempt is under way");
    return this.state.attempt;
  }

  /** A time limit for nodes, on hosts as slow as they are now. */
  allowed(usualMs: number): number {
    return usualMs + 4 * (this.attempt.request.strainMs ?? 0);
  }

  get recruitTimeoutMs(): number {
    return this.allowed(recruitTimeoutMs(this.state.failedAttempts, this.state.options));
  }

  change(attempt: Partial<Attempt>): void {
    this.state = { ...this.state, attempt: { ...this.attempt, ...attempt } };
  }

  call(method: CallMethod, node: NodeId, make: (base: CallBase) => Call, timeoutMs: number): void {
    const id = `${this.attempt.term}/${method}/${node}`;
    const call = make({ id, term: this.attempt.term, coordinator: this.state.id, node, timeoutMs });
    this.change({ pendingCalls: new Map(this.attempt.pendingCalls).set(id, { method, node }) });
    this.effects.push({ kind: "call", call });
  }

  timer(name: TimerName, afterMs: number): void {
    const timerId = `${this.attempt.term}/${name}`;
    this.change({ pendingTimers: new Set(this.attempt.pendingTimers).add(timerId) });
    this.effects.push({ kind: "timer", timerId, afterMs });
  }

  /** Should it go off nevertheless, it is stale. */
  cancel(name: TimerName): void {
    const pendingTimers = new Set(this.attempt.pendingTimers);
    pendingTimers.delete(`${this.attempt.term}/${name}`);
    this.change({ pendingTimers });
  }

  waitsFor(name: TimerName): boolean {
    return this.attempt.pendingTimers.has(`${this.attempt.term}/${name}`);
  }

  note(text: string): void {
    this.effects.push({ kind: "note", text });
  }

  sawTerm(seen: Term | undefined): void {
    if (seen !== undefined && seen > this.state.highestTerm) {
      this.state = { ...this.state, highestTerm: seen };
    }
  }

  done(): CoordinatorStep {
    return { state: this.state, effects: this.effects };
  }
}

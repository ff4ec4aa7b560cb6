/** Which connection speaks for a node of a rule, as extension/src/quorum/lives.c decides it. */

import type { NodeId, Rule } from "@quorate/consensus";
import type { Follower } from "./postgres-types.ts";

export type LifeTrouble = "two_machines" | "set_back";

/** A node as a rule names it; without a life any counts. */
export type Leaf = {
  readonly id: NodeId;
  readonly life?: string;
};

const known = new WeakMap<Rule, readonly Leaf[]>();

export function leavesOf(rule: Rule): readonly Leaf[] {
  const leaves = known.get(rule) ?? (rule.kind === "node" ? [rule] : rule.rules.flatMap(leavesOf));
  known.set(rule, leaves);
  return leaves;
}

/** What the leader of one term has noticed of the lives that stream from it. */
export class Speakers {
  readonly #trouble = new Map<string, LifeTrouble>();
  readonly #acknowledged = new Map<string, number>();
  /** Connections are numbered in the order in which they were begun. */
  readonly #newest = new Map<string, number>();

  trouble(life: string): LifeTrouble | null {
    return this.#trouble.get(life) ?? null;
  }

  acknowledged(life: string, records: number): void {
    this.#acknowledged.set(life, Math.max(records, this.acknowledgedBy(life)));
  }

  acknowledgedBy(life: string): number {
    return this.#acknowledged.get(life) ?? 0;
  }

  /** A life that holds less than it has acknowledged in this term was set back, and has forgotten promises, too. */
  introduced(life: string, connection: string, records: number): void {
    const number = Number(connection.slice(connection.lastIndexOf("#") + 1));
    if (number < (this.#newest.get(life) ?? 0)) {
      // Held up on its way: it tells where the node was before the connection that it has acknowledged over since.
      return;
    }
    this.#newest.set(life, number);
    if (records < this.acknowledgedBy(life)) {
      this.#trouble.set(life, "set_back");
    }
  }

  /**
   * The newest connection of the life. There should be only one: a machine's former connection is silent when the
   * next one begins. If it still answers heartbeats that were sent later, it belongs to another machine, and neither
   * counts any more in this term.
   */
  of(followers: readonly Follower[], { id, life }: Leaf): Follower | null {
    let latest = null as Follower | null;
    let other = null as Follower | null;
    for (const follower of followers) {
      const speaks = follower.purpose === "follow" && follower.member && follower.node === id;
      if (speaks && (life === undefined || life === follower.life)) {
        other = latest !== null && latest.beat >= (other?.beat ?? 0) ? latest : other;
        latest = follower;
      }
    }
    if (latest !== null && other !== null && other.beat > latest.begunBeat) {
      // If no life is named, two lives may be meant, and it is unknown which.
      if (other.life === latest.life) {
        this.#trouble.set(latest.life, "two_machines");
      }
      return null;
    }
    return latest === null || this.#trouble.has(latest.life) ? null : latest;
  }
}

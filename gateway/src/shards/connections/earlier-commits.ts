/**
 * The last commit of a session on each shard. The other shards hear of it before the session writes there, so that no
 * read shows a later transaction without it. See extension/src/sharding/transaction/session_order.c.
 */
import type { ShardName } from "@quorate/sharding";
import type { LeadingOrder } from "../../transport/transport.ts";

/** A shard, and the arguments of its last notice "wrote". */
export type EarlierCommit = readonly [shard: ShardName, told: string];

export class EarlierCommits {
  readonly #last = new Map<ShardName, { readonly told: string; readonly serial: number }>();
  /** For each shard, the serial number up to which it knows the commits. */
  readonly #known = new Map<ShardName, number>();
  #serial = 0;

  get all(): EarlierCommit[] {
    return [...this.#last].map(([shard, { told }]) => [shard, told]);
  }

  add(shard: ShardName, told: string): void {
    // The text changes only if a reader of several shards may have missed the commit.
    if (this.#last.get(shard)?.told === told) {
      return;
    }
    const knowsAll = (this.#known.get(shard) ?? 0) === this.#serial;
    this.#last.set(shard, { told, serial: ++this.#serial });
    if (knowsAll) {
      this.#known.set(shard, this.#serial);
    }
  }

  /** Undefined: that shard knows them all, as it does while the session stays there. */
  orderFor(shard: ShardName): LeadingOrder | undefined {
    const [known, upTo] = [this.#known.get(shard) ?? 0, this.#serial];
    if (known === upTo) {
      return undefined;
    }
    let news = "";
    for (const [other, { told, serial }] of this.#last) {
      news += other !== shard && serial > known ? ` ${told}` : "";
    }
    return news === ""
      ? undefined
      : { sql: `SET quorate.stamp = 'after${news}'`, done: () => void this.#known.set(shard, upTo) };
  }
}

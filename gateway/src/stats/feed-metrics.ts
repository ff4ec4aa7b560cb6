/** What a worker counts of the change feeds that are read through it. */

import { type AddMetric, one } from "./metrics-text.ts";

export type FeedState = {
  readonly database: string;
  readonly slot: string;
  readonly unconfirmedBytes: number;
  readonly shards: readonly { readonly shard: string; readonly isStreaming: boolean }[];
};

export class FeedTally {
  readonly #counts = { changes: 0, marks: 0, reconnects: 0 };
  readonly #streams = new Set<() => FeedState>();

  count(what: "changes" | "marks" | "reconnects", more: number): void {
    this.#counts[what] += more;
  }

  /** Returns the function that ends it. */
  watch(stream: () => FeedState): () => void {
    this.#streams.add(stream);
    return () => void this.#streams.delete(stream);
  }

  report(add: AddMetric): void {
    const { changes, marks, reconnects } = this.#counts;
    // A second consumer of a slot may be waiting for its refusal.
    const bySlot = new Map(
      [...this.#streams]
        .toReversed()
        .map((stream) => stream())
        .map((each) => [`${each.database}\0${each.slot}`, each]),
    );
    const states = [...bySlot.values()];
    add("feed_changes_total", "counter", "Changes that feeds over shards have sent.", one(changes));
    add("feed_marks_total", "counter", "Marks that were written to order them.", one(marks));
    add(
      "feed_reconnects_total",
      "counter",
      "How often a feed has lost a shard, and gone on.",
      one(reconnects),
    );
    add(
      "feed_unconfirmed_bytes",
      "gauge",
      "WAL that a feed has passed, and its consumer has not confirmed.",
      states.map(({ database, slot, unconfirmedBytes }) => ({
        labels: { database, slot },
        value: unconfirmedBytes,
      })),
    );
    add(
      "feed_shard_connected",
      "gauge",
      "1 while a feed reads the shard. Without one shard it stands still.",
      states.flatMap(({ database, slot, shards }) =>
        shards.map(({ shard, isStreaming }) => ({
          labels: { database, slot, shard },
          value: Number(isStreaming),
        })),
      ),
    );
  }
}

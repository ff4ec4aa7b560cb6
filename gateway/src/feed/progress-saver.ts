/** Keeps what the consumer has confirmed: first at home, and then in the slots (F3). */

import { type Lsn, type Merge, Progress, type Saved } from "@quorate/sharding/feed/index.ts";
import { BackgroundTask } from "./background-task.ts";
import type { FeedContext } from "./context.ts";
import { saveFeed } from "./registry.ts";
import type { ShardReader } from "./shard-reader.ts";

const offerEveryMs = 50;

export class ProgressSaver {
  readonly #context: FeedContext;
  readonly #part: string;
  readonly #merge: Merge;
  readonly #progress: Progress;
  readonly #task: BackgroundTask;
  #saved: Saved;
  #offeredAtMs = Number.NEGATIVE_INFINITY;

  constructor(
    context: FeedContext,
    part: string,
    saved: Saved,
    merge: Merge,
    fail: (error: unknown) => void,
  ) {
    this.#context = context;
    this.#part = part;
    this.#merge = merge;
    this.#progress = new Progress(saved);
    this.#task = new BackgroundTask(context, fail);
    this.#saved = saved;
  }

  get unconfirmedBytes(): number {
    return Number(this.#merge.position - this.#progress.saved.confirmed);
  }

  confirmed(flushed: Lsn): void {
    this.#progress.confirm(flushed, this.#merge.position);
  }

  /** Notes a place that the consumer may confirm later. */
  offer(nowMs: number): void {
    const checkpoint = nowMs - this.#offeredAtMs < offerEveryMs ? undefined : this.#merge.checkpoint();
    if (checkpoint !== undefined) {
      this.#offeredAtMs = nowMs;
      this.#progress.offer(checkpoint);
    }
  }

  save(readers: readonly ShardReader[]): void {
    const { saved } = this.#progress;
    if (saved !== this.#saved) {
      this.#task.start(async () => {
        await saveFeed(this.#context, this.#part, saved);
        this.#saved = saved;
        for (const { shard, from } of saved.checkpoint.cursors) {
          readers.find(({ log }) => log.shard === shard)?.confirm(from);
        }
      });
    }
  }

  /** The next reader leaves out all that has been confirmed. If this fails, it repeats a second of it. */
  async saveLast(readers: readonly ShardReader[]): Promise<void> {
    await this.#task.running;
    this.save(readers);
    await this.#task.running;
  }
}

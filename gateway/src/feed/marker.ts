/** When a stream writes a mark. */

import { sleep } from "@quorate/common";
import type { Merge } from "@quorate/sharding/feed/index.ts";
import { BackgroundTask } from "./background-task.ts";
import type { FeedContext } from "./context.ts";
import { writeMark } from "./registry.ts";
import type { ShardReader } from "./shard-reader.ts";

const restMs = 20;
/** Only a mark passes WAL that has nothing for the feed. The feed's own records must not cause the next one. */
const maxIdleBytes = 256n * 1024n;
/** So many of a stream's first seconds have a mark that helps followers to copy a new slot. */
const spreadingBeats = 10;

export class Marker {
  readonly #context: FeedContext;
  readonly #merge: Merge;
  readonly #task: BackgroundTask;
  /** Until the merge has reached it, another one won't help. After a failure only the next beat tries again. */
  #written = 0;
  #spreadsLeft = spreadingBeats;

  constructor(context: FeedContext, merge: Merge, fail: (error: unknown) => void) {
    this.#context = context;
    this.#merge = merge;
    this.#task = new BackgroundTask(context, fail);
  }

  /** The merge has to wait. */
  waits(): void {
    if (this.#merge.holdsChanges && this.#merge.mark >= this.#written) {
      this.#write(false);
    }
  }

  /** Once a second, if the merge has to wait. */
  beat(readers: readonly ShardReader[]): void {
    const { holdsChanges, lacksMark } = this.#merge;
    const spreads = this.#spreadsLeft-- > 0;
    const cursors = this.#merge.checkpoint()?.cursors ?? [];
    const keepsWal = cursors.some(({ at }, place) => (readers[place]?.end ?? 0n) - at > maxIdleBytes);
    if (spreads || holdsChanges || lacksMark || keepsWal) {
      this.#write(spreads);
    }
  }

  /** A shard has come, with a new slot. */
  spreadAgain(): void {
    this.#spreadsLeft = spreadingBeats;
  }

  #write(spreads: boolean): void {
    this.#task.start(async () => {
      this.#written = Number.POSITIVE_INFINITY;
      this.#written = (await writeMark(this.#context, spreads)).number;
      await sleep(restMs);
    });
  }
}

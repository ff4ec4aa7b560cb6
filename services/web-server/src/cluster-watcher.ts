/** Watches all shards for all viewers, and only while there are some. */

import type { Logger } from "@quorate/common";
import { mergeByTime } from "@quorate/common/wrong-clocks.ts";
import { placesOf } from "@quorate/control/access/web-logins.ts";
import type { Shard } from "@quorate/control/deployment/deployment.ts";
import type { Topics } from "@quorate/web/api.ts";
import { ShardWatch } from "./shard-watch.ts";

const tickMs = 1_000;
const lingerMs = 10_000;
const maxStories = 100;

export class ClusterWatcher {
  readonly #find: () => Promise<readonly Shard[]>;
  readonly #changed: () => void;
  readonly #log: Logger;
  #watched: readonly { readonly shard: Shard; readonly watch: ShardWatch }[] = [];
  #timer: NodeJS.Timeout | undefined;
  #wantedAtMs = 0;

  constructor(find: () => Promise<readonly Shard[]>, changed: () => void, log: Logger) {
    this.#find = find;
    this.#changed = changed;
    this.#log = log;
  }

  /** What is known so far. To call this keeps the watch going. */
  look(): Partial<Topics> {
    this.#wantedAtMs = performance.now();
    if (this.#timer === undefined) {
      this.#timer = setInterval(() => this.#tick(), tickMs);
      this.#tick();
    }
    const known = this.#watched.map(({ watch }) => watch.known);
    const all = <T>(parts: (T | undefined)[]): T[] | undefined =>
      parts.length > 0 && parts.every((part) => part !== undefined) ? parts : undefined;
    const shards = all(known.map(({ view }) => view));
    const details = all(known.map((each) => each.details));
    const stories = all(known.map((each) => each.stories));
    const places = placesOf(this.#watched.map(({ shard }) => shard));
    return {
      ...(shards && { overview: { at: new Date().toISOString(), shards, places } }),
      ...(details && { details }),
      ...(stories && {
        stories: mergeByTime(stories, ({ at }) => Date.parse(at), Date.now())
          .reverse()
          .slice(0, maxStories),
      }),
    };
  }

  #tick(): void {
    if (performance.now() - this.#wantedAtMs > lingerMs) {
      clearInterval(this.#timer);
      this.#timer = undefined;
      this.#follow([]);
      return;
    }
    this.#find().then(
      (shards) => this.#timer && this.#follow(shards),
      () => undefined,
    );
    for (const { watch } of this.#watched) {
      watch.ask();
    }
  }

  #follow(shards: readonly Shard[]): void {
    const before = this.#watched;
    this.#watched = shards.map((shard) => {
      const old = before.find((each) => each.shard.file.cluster === shard.file.cluster);
      // Of a shard where no node answers, only the names of the nodes are found.
      const isSilent = shard.file.nodes.every(({ ports }) => ports.http === 0);
      return old !== undefined &&
        (isSilent || JSON.stringify(old.shard.file.nodes) === JSON.stringify(shard.file.nodes))
        ? old
        : { shard, watch: new ShardWatch(shard, old?.watch.known ?? {}, this.#changed, this.#log) };
    });
    for (const { watch } of before.filter((each) => !this.#watched.includes(each))) {
      watch.stop();
    }
  }
}

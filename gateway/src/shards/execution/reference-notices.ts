/**
 * The notices of a write that runs on every copy of a reference table. All shards raise those of BEFORE triggers, but
 * AFTER triggers fire only on the last one, and each shard has its own cascades. So the client gets the first shard's
 * notices, and what a later one adds.
 */
import { crc32 } from "node:zlib";
import { be } from "@quorate/wire/codec.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";
import type { Hear } from "../connections/shard-session.ts";

/** Of the text alone, because the context may differ. It has 20 bits, which bounds the memory for a large write. */
const digestOf = (notice: Buffer): number =>
  crc32(readErrorFields(notice, 0, notice.length).get("M") ?? "") >>> 12;

/** Returns how often it has been counted now. */
function count(counts: Map<number, number>, digest: number): number {
  const times = (counts.get(digest) ?? 0) + 1;
  counts.set(digest, times);
  return times;
}

/**
 * The first shard must have ended before a later one begins. All messages of the first are passed on. `another` gives
 * what `last` is, for each of several later shards.
 */
export function hearCopies(hear: Hear): { readonly first: Hear; readonly last: Hear; another(): Hear } {
  const ofFirst = new Map<number, number>();
  const another = (): Hear => {
    const own = new Map<number, number>();
    const isAdded = (digest: number): boolean => count(own, digest) > (ofFirst.get(digest) ?? 0);
    return (message) => void (message[0] === be.notice && isAdded(digestOf(message)) && hear(message));
  };
  return {
    first(message) {
      void (message[0] === be.notice && count(ofFirst, digestOf(message)));
      hear(message);
    },
    last: another(),
    another,
  };
}

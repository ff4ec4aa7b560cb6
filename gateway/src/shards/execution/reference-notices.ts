/**
 * The notices of a write that runs on every copy of a reference table. All shards raise those of BEFORE triggers, but
 * AFTER triggers fire only on the last one. So the client gets the first shard's notices, and what the last one adds.
 */
import { crc32 } from "node:zlib";
import { be } from "@quorate/wire/codec.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";
import type { Hear } from "../connections/shard-session.ts";

/** Of the text alone, because the context may differ. It has 20 bits, which bounds the memory for a large write. */
const digestOf = (notice: Buffer): number =>
  crc32(readErrorFields(notice, 0, notice.length).get("M") ?? "") >>> 12;

/** The first shard must have ended before the last one begins. All messages of the first are passed on. */
export function hearCopies(hear: Hear): { readonly first: Hear; readonly last: Hear } {
  const unmatched = new Map<number, number>();
  const count = (notice: Buffer, change: number): number => {
    const digest = digestOf(notice);
    const before = unmatched.get(digest) ?? 0;
    void (before + change > 0 ? unmatched.set(digest, before + change) : unmatched.delete(digest));
    return before;
  };
  return {
    first(message) {
      void (message[0] === be.notice && count(message, 1));
      hear(message);
    },
    last: (message) => void (message[0] === be.notice && count(message, -1) === 0 && hear(message)),
  };
}

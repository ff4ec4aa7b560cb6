/** Compares descriptions of rows. */
import { int32, zeroAt } from "./codec.ts";

/**
 * A hash of what a RowDescription in [start, end) says about the rows: names, types and type modifiers, as PostgreSQL
 * compares them when it makes a new plan. The origin of columns and their formats don't count. Never 0.
 * `typeIds`: ids that count as other ones, so that the rows of two servers can be compared.
 */
export function rowShape(
  bytes: Buffer,
  start: number,
  end: number,
  typeIds?: ReadonlyMap<number, number>,
): number {
  let hash = 0x811c9dc5 ^ (bytes[start + 5] as number) ^ ((bytes[start + 6] as number) << 8);
  for (let at = start + 7; at < end;) {
    const stop = zeroAt(bytes, at, end);
    if (stop < 0 || stop + 19 > end) {
      break;
    }
    for (; at <= stop; at++) {
      hash = Math.imul(hash ^ (bytes[at] as number), 0x01000193);
    }
    const type = int32(bytes, stop + 7);
    hash = Math.imul(hash ^ (typeIds?.get(type >>> 0) ?? type), 0x01000193);
    hash = Math.imul((hash >>> 15) ^ hash ^ int32(bytes, stop + 13), 0x01000193);
    at = stop + 19;
  }
  return hash === 0 ? 1 : hash;
}

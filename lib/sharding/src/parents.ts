/** How the gateway asks a shard for the parents of new rows of a table that follows. */
import type { RangeVar } from "libpg-query";
import type { KeyType } from "./key-hash.ts";
import type { ShardedTable } from "./map.ts";
import { quotedName, quotedText } from "./texts/tokens.ts";

const encoder = new TextEncoder();

/** Of the column that follows. */
export const parentType = ({ columns, follows }: ShardedTable): KeyType =>
  columns.find(({ name }) => name === follows)?.type ?? "text";

/** A field of binary COPY as text. Undefined: PostgreSQL will refuse it. */
export function textOfBinary(type: KeyType, bytes: Uint8Array): Uint8Array | undefined {
  if (type === "text") {
    return bytes;
  }
  const hex = Array.from(bytes.subarray(0, 16), (byte) => byte.toString(16).padStart(2, "0")).join("");
  if (type === "uuid") {
    return encoder.encode(hex);
  }
  const isInteger = [2, 4, 8].includes(bytes.length);
  return isInteger ? encoder.encode(String(BigInt.asIntN(8 * bytes.length, BigInt(`0x${hex}`)))) : undefined;
}

export const textsSql = (values: readonly string[]): string => `ARRAY[${values.map(quotedText).join(", ")}]`;

/** It gives one text with "1" or "0" for each value, or NULL if the table no longer follows. `values`: an array. */
export function parentsSql({ schemaname, relname = "" }: RangeVar, values: string): string {
  const table = [schemaname ?? [], relname].flat().map(quotedName).join(".");
  return `SELECT quorate.find_parents(${quotedText(table)}, ${values})`;
}

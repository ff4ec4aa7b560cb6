/** Single fields of a line in text or CSV: where one is, and how a value is written. */
import type { CopyFormat } from "./format.ts";
import { isPair } from "./lines.ts";

const [newline, carriageReturn, backslash] = [0x0a, 0x0d, 0x5c];

/** Where each field of a row begins and ends, with its quotes and escapes. */
export function spansOf(row: Uint8Array, format: CopyFormat): [number, number][] {
  const { kind, delimiter, quote, escape: escaper, leads } = format;
  const spans: [number, number][] = [];
  let [start, at, isQuoted] = [0, 0, false];
  for (; at < row.length; at++) {
    const byte = row[at];
    if (isPair(row, at, leads)) {
      at++;
    } else if (kind === "text" && byte === backslash) {
      at += isPair(row, at + 1, leads) ? 2 : 1;
    } else if (isQuoted && byte === escaper && (row[at + 1] === escaper || row[at + 1] === quote)) {
      at++;
    } else if (kind === "csv" && byte === quote) {
      isQuoted = !isQuoted;
    } else if (!isQuoted && byte === delimiter) {
      spans.push([start, at]);
      start = at + 1;
    } else if (!isQuoted && (byte === newline || byte === carriageReturn)) {
      break;
    }
  }
  return [...spans, [start, Math.min(at, row.length)]];
}

export const hasBytes = (
  bytes: Uint8Array,
  [start, end]: readonly [number, number],
  wanted: Uint8Array,
): boolean => end - start === wanted.length && wanted.every((byte, at) => bytes[start + at] === byte);

/**
 * `value`: in the encoding of the data. `markers`: those of NULL and DEFAULT, which the field must not look like.
 * Undefined: every way to write it does.
 */
export function fieldOf(
  value: Uint8Array,
  { kind, delimiter, quote, escape: escaper, leads }: CopyFormat,
  markers: readonly Uint8Array[],
): Uint8Array | undefined {
  const bytes: number[] = [];
  for (let at = 0; at < value.length; at++) {
    const byte = value[at] as number;
    if (isPair(value, at, leads)) {
      bytes.push(byte, value[++at] as number);
    } else if (kind === "csv") {
      bytes.push(...(byte === quote || byte === escaper ? [escaper, byte] : [byte]));
    } else {
      const isSpecial =
        byte === backslash || byte === delimiter || byte === newline || byte === carriageReturn;
      bytes.push(...(isSpecial ? octal(byte) : [byte]));
    }
  }
  if (kind === "csv") {
    return Uint8Array.from([quote, ...bytes, quote]);
  }
  const isFree = (field: Uint8Array): boolean =>
    !markers.some((each) => hasBytes(field, [0, field.length], each));
  const plain = Uint8Array.from(bytes);
  return isFree(plain) ? plain : [Uint8Array.from([...value].flatMap(octal))].find(isFree);
}

const octal = (byte: number): number[] => [
  backslash,
  ...[6, 3, 0].map((shift) => 0x30 + ((byte >> shift) & 7)),
];

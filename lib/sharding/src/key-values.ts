/**
 * Keys as clients write them: literals, and parameters in text and binary form. What isn't understood with certainty is
 * unknown, and the statement then gets the wider plan. Texts are UTF-8.
 */
import { hashBytes, hashInteger, type KeyHash, type KeyType } from "./key-hash.ts";
import { integerOfTime } from "./key-times.ts";

/** NULL equals no key, so it gives an empty list. Undefined: unknown. */
export type Hashes = readonly KeyHash[] | undefined;

export type Parameter = {
  /** As the server has resolved it. A client's 0 is not enough: the same bytes mean other values in other types. */
  readonly typeOid: number;
  readonly binary: boolean;
  readonly bytes: Uint8Array | null;
};

export const scalarTypes = new Map<number, KeyType>([
  [20, "integer"],
  [21, "integer"],
  [23, "integer"],
  [25, "text"],
  [1043, "text"],
  [2950, "uuid"],
  [1082, "date"],
  [1114, "timestamp"],
  [1184, "timestamptz"],
]);

const arrayTypes = new Map<number, KeyType>([
  [1005, "integer"],
  [1007, "integer"],
  [1016, "integer"],
  [1009, "text"],
  [1015, "text"],
  [2951, "uuid"],
  [1182, "date"],
  [1115, "timestamp"],
  [1185, "timestamptz"],
]);

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export function hashOfText(type: KeyType, text: string): KeyHash | undefined {
  switch (type) {
    case "integer": {
      const value = /^ *[+-]?\d{1,19} *$/.test(text) ? BigInt(text) : undefined;
      return value === undefined || value !== BigInt.asIntN(64, value) ? undefined : hashInteger(value);
    }
    case "text":
      return hashBytes(encoder.encode(text));
    case "uuid": {
      // PostgreSQL refuses a hyphen in a wrong place, on any shard.
      const digits = text.replace(/^\{(.*)\}$/, "$1").replaceAll("-", "");
      const pairs = /^[0-9a-f]{32}$/i.test(digits) ? digits.match(/../g) : null;
      return pairs === null
        ? undefined
        : hashBytes(Uint8Array.from(pairs, (pair) => Number.parseInt(pair, 16)));
    }
    case "date":
    case "timestamp":
    case "timestamptz": {
      const value = integerOfTime(type, text);
      return value === undefined ? undefined : hashInteger(value);
    }
    default:
      return type satisfies never;
  }
}

const viewOf = (bytes: Uint8Array): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

export function hashOfBinary(type: KeyType, bytes: Uint8Array): KeyHash | undefined {
  if (type === "text" || type === "uuid") {
    return hashBytes(bytes);
  }
  const view = viewOf(bytes);
  switch (bytes.length) {
    case 2:
      return hashInteger(BigInt(view.getInt16(0)));
    case 4:
      return hashInteger(BigInt(view.getInt32(0)));
    case 8:
      return hashInteger(view.getBigInt64(0));
    default:
      return undefined;
  }
}

const allKnown = (hashes: readonly (KeyHash | undefined)[]): Hashes =>
  hashes.includes(undefined) ? undefined : (hashes as KeyHash[]);

/** Of an array with one dimension, written as PostgreSQL and the usual drivers write it. */
export function hashesOfArrayText(type: KeyType, text: string): Hashes {
  if (text === "{}") {
    return [];
  }
  const element = /(?:"((?:[^"\\]|\\.)*)"| *([^\s"\\{},]+) *)(,|\}$)/sy;
  element.lastIndex = 1;
  const hashes: (KeyHash | undefined)[] = [];
  for (
    let match = text.startsWith("{") ? element.exec(text) : null;
    match !== null;
    match = element.exec(text)
  ) {
    const [, quoted, bare = "", end] = match;
    if (bare.toUpperCase() !== "NULL") {
      hashes.push(hashOfText(type, quoted?.replace(/\\(.)/gs, "$1") ?? bare));
    }
    if (end === "}") {
      return allKnown(hashes);
    }
  }
  return undefined;
}

/** Behind the header and the bounds of each dimension, each element has its length in front; -1 is NULL. */
function binaryElements(bytes: Uint8Array): Uint8Array[] | undefined {
  const view = viewOf(bytes);
  const elements: Uint8Array[] = [];
  let at = bytes.length < 12 ? Number.POSITIVE_INFINITY : 12 + 8 * view.getUint32(0);
  while (at + 4 <= bytes.length) {
    const length = view.getInt32(at);
    at += 4;
    if (length >= 0) {
      elements.push(bytes.subarray(at, at + length));
      at += length;
    }
  }
  return at === bytes.length ? elements : undefined;
}

/** `cast`: the statement casts the parameter to the key's type, so it may also be a text. */
export function hashesOfParameter(
  type: KeyType,
  { list, cast }: { readonly list: boolean; readonly cast: boolean },
  { typeOid, binary, bytes }: Parameter,
): Hashes {
  const own = (list ? arrayTypes : scalarTypes).get(typeOid);
  if (own !== type && !(cast && own === "text")) {
    return undefined;
  }
  if (bytes === null) {
    return [];
  }
  const hashOf = (value: Uint8Array): KeyHash | undefined =>
    type === "text" || (binary && own === type)
      ? hashOfBinary(type, value)
      : hashOfText(type, decoder.decode(value));
  if (list && !binary) {
    return hashesOfArrayText(type, decoder.decode(bytes));
  }
  const values = list ? binaryElements(bytes) : [bytes];
  return values && allKnown(values.map(hashOf));
}

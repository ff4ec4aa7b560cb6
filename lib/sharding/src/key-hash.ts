/**
 * The hash of a key, as PostgreSQL computes it on little-endian machines: the upper half of `hashint8extended`,
 * `hashtextextended` and `uuid_hash_extended` with the seed of its hash partitions. All three are Bob Jenkins's lookup3.
 * Dates and timestamps hash as the integers that they are stored as.
 */

/** Of this hash. Rows lie where it has put them, so another hash needs another number (docs/formats.md). */
export const keyHashFormat = 1;

/** 0 ≤ hash < 2³². */
export type KeyHash = number;

/** Of NULL, in every group. */
export const nullKeyHash: KeyHash = 0;

/** Keys of one type hash alike: `integer` stands for all three sizes, `text` also for `varchar`. A domain has its base's. */
export const keyTypes = ["integer", "text", "uuid", "date", "timestamp", "timestamptz"] as const;
export type KeyType = (typeof keyTypes)[number];

const seed = 0x7a5b22367996dcfdn;
const [seedHigh, seedLow] = [Number(seed >> 32n), Number(seed & 0xffffffffn)];

const hashFunctions = {
  integer: "hashint8extended",
  text: "hashtextextended",
  uuid: "uuid_hash_extended",
  date: "hashint8extended",
  timestamp: "timestamp_hash_extended",
  timestamptz: "timestamp_hash_extended",
};

/** PostgreSQL 17 has no hash functions that take a date or a timestamptz. */
function storedSql(type: KeyType, key: string): string {
  if (type === "date") {
    const ends = `WHEN 'infinity' THEN ${2 ** 31 - 1} WHEN '-infinity' THEN ${-(2 ** 31)}`;
    return `CASE ${key} ${ends} ELSE ${key} - '2000-01-01'::pg_catalog.date END`;
  }
  return type === "timestamptz" ? `pg_catalog.timezone('0'::pg_catalog.interval, ${key})` : key;
}

/** The same hash in SQL. It needs no extension. */
export function hashSql(type: KeyType, key: string): string {
  return `((pg_catalog.${hashFunctions[type]}(${storedSql(type, key)}, ${seed}) >> 32) & 4294967295)`;
}

const rotate = (word: number, bits: number): number => (word << bits) | (word >>> (32 - bits));

class Lookup3 {
  #a: number;
  #b: number;
  #c: number;

  constructor(length: number) {
    this.#a = this.#b = this.#c = (0x9e3779b9 + length + 3_923_095) | 0;
    this.absorb(seedHigh, seedLow, 0);
  }

  absorb(first: number, second: number, third: number): void {
    this.#a = (this.#a + first) | 0;
    this.#b = (this.#b + second) | 0;
    this.#c = (this.#c + third) | 0;
    this.#mix(4, 6, 8);
    this.#mix(16, 19, 4);
  }

  #mix(one: number, two: number, three: number): void {
    const a = (this.#a - this.#c) ^ rotate(this.#c, one);
    const c = (this.#c + this.#b) | 0;
    const b = (this.#b - a) ^ rotate(a, two);
    this.#a = (a + c) | 0;
    this.#c = (c - b) ^ rotate(b, three);
    this.#b = (b + this.#a) | 0;
  }

  /** The last round would change only the lower half. */
  finish(first: number, second: number, third: number): KeyHash {
    let a = (this.#a + first) | 0;
    let b = (this.#b + second) | 0;
    let c = (this.#c + third) | 0;
    c = ((c ^ b) - rotate(b, 14)) | 0;
    a = ((a ^ c) - rotate(c, 11)) | 0;
    b = ((b ^ a) - rotate(a, 25)) | 0;
    c = ((c ^ b) - rotate(b, 16)) | 0;
    a = ((a ^ c) - rotate(c, 4)) | 0;
    return ((b ^ a) - rotate(a, 14)) >>> 0;
  }
}

const ofIntegers = new Lookup3(4);

/** Of an integer whose lower and upper 32 bits these are. */
export const hashHalves = (low: number, high: number): KeyHash =>
  ofIntegers.finish(low ^ (high < 0 ? ~high : high), 0, 0);

export const hashInteger = (value: bigint): KeyHash =>
  hashHalves(Number(BigInt.asIntN(32, value)), Number(value >> 32n));

function wordAt(bytes: Uint8Array, start: number, end: number): number {
  let word = 0;
  for (let at = Math.min(start + 4, end) - 1; at >= start; at--) {
    word = (word << 8) | (bytes[at] as number);
  }
  return word;
}

/** Of a text in the database's encoding, or of the 16 bytes of a UUID. */
export function hashBytes(bytes: Uint8Array, start = 0, end = bytes.length): KeyHash {
  const state = new Lookup3(end - start);
  let at = start;
  for (; at + 12 <= end; at += 12) {
    state.absorb(wordAt(bytes, at, end), wordAt(bytes, at + 4, end), wordAt(bytes, at + 8, end));
  }
  return state.finish(wordAt(bytes, at, end), wordAt(bytes, at + 4, end), wordAt(bytes, at + 8, end) << 8);
}

/**
 * The hash of a key, as PostgreSQL computes it on little-endian machines: the upper half of `hashint8extended`,
 * `hashtextextended` and `uuid_hash_extended` with the seed of its hash partitions. All three are Bob Jenkins's lookup3.
 */

/** 0 ≤ hash < 2³². */
export type KeyHash = number;

/** Keys of one type hash alike: `integer` stands for all three sizes, `text` also for `varchar`. */
export type KeyType = "integer" | "text" | "uuid";

const seed = 0x7a5b22367996dcfdn;
const [seedHigh, seedLow] = [Number(seed >> 32n), Number(seed & 0xffffffffn)];

const hashFunctions = { integer: "hashint8extended", text: "hashtextextended", uuid: "uuid_hash_extended" };

/** The same hash in SQL. It needs no extension. */
export function hashSql(type: KeyType, key: string): string {
  return `((pg_catalog.${hashFunctions[type]}(${key}, ${seed}) >> 32) & 4294967295)`;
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
    let [a, b, c] = [(this.#a + first) | 0, (this.#b + second) | 0, (this.#c + third) | 0];
    for (const [one, two, three] of mixRotations) {
      a = (a - c) ^ rotate(c, one);
      c = (c + b) | 0;
      b = (b - a) ^ rotate(a, two);
      a = (a + c) | 0;
      c = (c - b) ^ rotate(b, three);
      b = (b + a) | 0;
    }
    [this.#a, this.#b, this.#c] = [a, b, c];
  }

  /** The last round would change only the lower half. */
  finish(first: number, second: number, third: number): KeyHash {
    let [a, b, c] = [(this.#a + first) | 0, (this.#b + second) | 0, (this.#c + third) | 0];
    c = ((c ^ b) - rotate(b, 14)) | 0;
    a = ((a ^ c) - rotate(c, 11)) | 0;
    b = ((b ^ a) - rotate(a, 25)) | 0;
    c = ((c ^ b) - rotate(b, 16)) | 0;
    a = ((a ^ c) - rotate(c, 4)) | 0;
    return ((b ^ a) - rotate(a, 14)) >>> 0;
  }
}

const mixRotations = [
  [4, 6, 8],
  [16, 19, 4],
] as const;

export function hashInteger(value: bigint): KeyHash {
  const [low, high] = [Number(BigInt.asIntN(32, value)), Number(value >> 32n)];
  return new Lookup3(4).finish(low ^ (high < 0 ? ~high : high), 0, 0);
}

/** Of a text in the database's encoding, or of the 16 bytes of a UUID. */
export function hashBytes(bytes: Uint8Array): KeyHash {
  const word = (at: number): number =>
    (bytes[at] ?? 0) |
    ((bytes[at + 1] ?? 0) << 8) |
    ((bytes[at + 2] ?? 0) << 16) |
    ((bytes[at + 3] ?? 0) << 24);
  const state = new Lookup3(bytes.length);
  let at = 0;
  for (; at + 12 <= bytes.length; at += 12) {
    state.absorb(word(at), word(at + 4), word(at + 8));
  }
  return state.finish(word(at), word(at + 4), word(at + 8) << 8);
}

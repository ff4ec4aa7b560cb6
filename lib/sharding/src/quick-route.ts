/** What route.ts finds for a statement that fits one shard, read from a message where it lies. */
import { hashBytes, hashHalves, type KeyHash, type KeyType } from "./key-hash.ts";
import { hashOfText, scalarTypes } from "./key-values.ts";
import { type Group, type ShardName, shardOf } from "./map.ts";
import { type ById, type KeyInput, needsOneKey, type ShardPlan } from "./plans.ts";
import { rowHashOf } from "./route.ts";
import { keyIn, type SoleKey, withKey } from "./sole-key.ts";

/** "quoted": a string constant of SQL, with its quotes. */
type Form = "text" | "binary" | "quoted" | "null";

/** Where the values of one statement are in its message. The next statement overwrites them. */
export class Spans {
  readonly forms: Form[] = [];
  readonly starts: number[] = [];
  readonly ends: number[] = [];
  /** As `quickRoute` has last found it. */
  key: SoleKey;
  /** The same of the parameters alone, and also while one shard has all keys. */
  parameterKey: SoleKey;
  /** The same for a plan with an id: see `rowOf`. */
  row = 0;

  /** In the order of their indexes. */
  set(index: number, form: Form, start: number, end: number): void {
    this.forms[index] = form;
    this.starts[index] = start;
    this.ends[index] = end;
  }
}

export type QuickPlan = {
  /** Undefined without keys: any shard will do. */
  readonly at: ShardName | undefined;
  readonly keys: readonly { readonly group: Group; readonly index: number }[];
  /** Of its place, and the keys that are written in its text. */
  readonly literal?: SoleKey;
  /** Different keys would be refused, also on one shard. */
  readonly needsOneKey?: true;
  /** The shard that the rest gives is only the likely one. */
  readonly byId?: {
    readonly id: string;
    readonly group: Group;
    readonly value: { readonly index: number } | KeyHash;
  };
};

const isPlain = (key: KeyInput & { kind: "parameter" }, oids: readonly number[] | undefined): boolean =>
  !key.list && (oids === undefined || scalarTypes.get(oids[key.number - 1] ?? 0) === key.group.type);

function quickById({ id, value, likely }: ById, oids: readonly number[] | undefined): QuickPlan | undefined {
  const given =
    value.kind === "literal"
      ? value.hashes[0]
      : isPlain(value, oids)
        ? { index: value.number - 1 }
        : undefined;
  const keys =
    likely?.kind === "parameter" && isPlain(likely, oids)
      ? [{ group: likely.group, index: likely.number - 1 }]
      : [];
  return given === undefined
    ? undefined
    : { at: undefined, keys, byId: { id, group: value.group, value: given } };
}

/** `oids`: the types of the parameters; undefined: they are a template's holes. Undefined: it takes route.ts. */
export function quickPlan(plan: ShardPlan, oids: readonly number[] | undefined): QuickPlan | undefined {
  if (plan.byId !== undefined) {
    return plan.byId.isTotal ? undefined : quickById(plan.byId, oids);
  }
  if (plan.kind === "any" || plan.kind === "place") {
    return plan.kind === "place" ? { at: plan.at, keys: [], literal: "place" } : { at: undefined, keys: [] };
  }
  if (plan.kind !== "one") {
    return undefined;
  }
  const shards = new Set(plan.at === undefined ? [] : [plan.at]);
  const keys: { group: Group; index: number }[] = [];
  let literal: SoleKey = plan.at === undefined ? undefined : "place";
  for (const key of plan.keys) {
    const { group } = key;
    if (key.kind === "literal") {
      for (const hash of key.hashes) {
        shards.add(shardOf(group, hash));
        literal = withKey(literal, keyIn(group, hash));
      }
    } else if (!isPlain(key, oids)) {
      return undefined;
    } else {
      keys.push({ group, index: key.number - 1 });
    }
  }
  const [at, other] = shards;
  return other === undefined
    ? { at, keys, literal, ...(needsOneKey(plan) && { needsOneKey: true }) }
    : undefined;
}

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const [quote, minus] = [0x27, 0x2d];
/** A number with so many digits is exact as a float. */
const maxDigits = 15;

function hashOfDigits(bytes: Uint8Array, start: number, end: number): KeyHash | undefined {
  const first = bytes[start] === minus ? start + 1 : start;
  if (first >= end || end - first > maxDigits) {
    return undefined;
  }
  let value = 0;
  for (let at = first; at < end; at++) {
    const digit = (bytes[at] as number) - 0x30;
    if (digit < 0 || digit > 9) {
      return undefined;
    }
    value = value * 10 + digit;
  }
  value = first > start ? -value : value;
  return hashHalves(value | 0, Math.floor(value / 2 ** 32) | 0);
}

function signedAt(bytes: Uint8Array, start: number, end: number): number {
  let value = ((bytes[start] as number) << 24) >> 24;
  for (let at = start + 1; at < end; at++) {
    value = (value << 8) | (bytes[at] as number);
  }
  return value;
}

function hashOfBinaryInteger(bytes: Uint8Array, start: number, end: number): KeyHash | undefined {
  if (end - start === 8) {
    return hashHalves(signedAt(bytes, start + 4, end), signedAt(bytes, start, start + 4));
  }
  return end - start === 2 || end - start === 4 ? hashHalves(signedAt(bytes, start, end), 0) : undefined;
}

const uuidBytes = new Uint8Array(16);
const hexDigits = Int8Array.from({ length: 256 }, (_, byte) =>
  "0123456789abcdef".indexOf(String.fromCharCode(byte >= 0x41 && byte <= 0x46 ? byte + 32 : byte)),
);

/** PostgreSQL refuses a hyphen in a wrong place, on any shard. */
function hashOfHex(bytes: Uint8Array, start: number, end: number): KeyHash | undefined {
  let at = start;
  for (let index = 0; index < 16; index++, at += 2) {
    at += bytes[at] === minus ? 1 : 0;
    const value = at + 2 > end ? -1 : (hexAt(bytes, at) << 4) | hexAt(bytes, at + 1);
    if (value < 0) {
      return undefined;
    }
    uuidBytes[index] = value;
  }
  return at === end ? hashBytes(uuidBytes) : undefined;
}

const hexAt = (bytes: Uint8Array, at: number): number => hexDigits[bytes[at] as number] as number;

function hashOfPlain(type: KeyType, bytes: Uint8Array, start: number, end: number): KeyHash | undefined {
  if (type === "text") {
    return hashBytes(bytes, start, end);
  }
  const hash =
    type === "integer"
      ? hashOfDigits(bytes, start, end)
      : type === "uuid"
        ? hashOfHex(bytes, start, end)
        : undefined;
  return hash ?? hashOfText(type, decoder.decode(bytes.subarray(start, end)));
}

function hashAt(type: KeyType, bytes: Uint8Array, values: Spans, index: number): KeyHash | undefined {
  const form = values.forms[index] as Form;
  const start = values.starts[index] as number;
  const end = values.ends[index] as number;
  switch (form) {
    case "text":
      return hashOfPlain(type, bytes, start, end);
    case "binary":
      return type === "text" || type === "uuid"
        ? hashBytes(bytes, start, end)
        : hashOfBinaryInteger(bytes, start, end);
    case "quoted":
      return bytes.indexOf(quote, start + 1) === end - 1
        ? hashOfPlain(type, bytes, start + 1, end - 1)
        : hashOfText(type, decoder.decode(bytes.subarray(start + 1, end - 1)).replaceAll("''", "'"));
    case "null":
      return undefined;
    default:
      return form satisfies never;
  }
}

/** The shard. Undefined: any. False: the keys are unknown, NULL, or on several shards. */
export function quickRoute(plan: QuickPlan, bytes: Uint8Array, values: Spans): ShardName | undefined | false {
  let { at } = plan;
  values.key = plan.literal;
  values.parameterKey = undefined;
  if (plan.byId !== undefined) {
    const { id, group, value } = plan.byId;
    const hash = typeof value === "number" ? value : hashAt(group.type, bytes, values, value.index);
    if (hash === undefined) {
      return false;
    }
    values.row = rowHashOf(id, hash);
  }
  for (const { group, index } of plan.keys) {
    const hash = hashAt(group.type, bytes, values, index);
    if (hash === undefined) {
      return false;
    }
    const shard = shardOf(group, hash);
    if ((at ?? shard) !== shard) {
      return false;
    }
    at = shard;
    values.key = withKey(values.key, keyIn(group, hash));
    values.parameterKey = withKey(values.parameterKey, hash);
  }
  return plan.needsOneKey === true && values.key === false ? false : at;
}

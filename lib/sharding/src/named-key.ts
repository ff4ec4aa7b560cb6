/** The one key that a statement names, and how to show it to a person. Statistics count tenants by it. */
import type { KeyHash, KeyType } from "./key-hash.ts";
import { type Parameter, scalarTypes } from "./key-values.ts";
import { type ShardName, shardOf } from "./map.ts";
import type { KeyInput, ShardPlan } from "./plans.ts";
import { hashesOf } from "./route.ts";

/** `text` is null if only the hash is known. */
export type NamedKey = { readonly hash: KeyHash; readonly shard: ShardName; readonly text: string | null };

type Reader = (bytes: Uint8Array) => string;

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const readText: Reader = (bytes) => decoder.decode(bytes);

function integerOf(bytes: Uint8Array): bigint {
  const unsigned = bytes.reduce((value, byte) => (value << 8n) | BigInt(byte), 0n);
  return BigInt.asIntN(8 * bytes.length, unsigned);
}

/** PostgreSQL counts from the start of the year 2000. `infinity` is beyond what a Date can hold. */
const timeOf = (ms: number): string =>
  // biome-ignore lint/style/noRestrictedGlobals: this only formats a given time
  new Date(946_684_800_000 + ms).toJSON() ?? (ms < 0 ? "-infinity" : "infinity");

const binaryReaders: Readonly<Record<KeyType, Reader>> = {
  text: readText,
  integer: (bytes) => String(integerOf(bytes)),
  uuid: (bytes) =>
    [...bytes]
      .map((byte) => byte.toString(16).padStart(2, "0"))
      .join("")
      .replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-"),
  date: (bytes) => timeOf(Number(integerOf(bytes)) * 86_400_000).replace(/T.*/, ""),
  timestamp: (bytes) => timeOf(Number(integerOf(bytes)) / 1000).replace("Z", ""),
  timestamptz: (bytes) => timeOf(Number(integerOf(bytes)) / 1000),
};

/** A long key is cut, so its closing quote may be missing. */
const readQuoted: Reader = (bytes) => readText(bytes).replace(/^'|'$/g, "").replaceAll("''", "'");

/** "quoted": a string constant of SQL, with its quotes. */
export function keyReader(type: KeyType, form: "text" | "binary" | "quoted" | "null"): Reader {
  return form === "binary" ? binaryReaders[type] : form === "quoted" ? readQuoted : readText;
}

function inputsOf(plan: ShardPlan): readonly (KeyInput | "default")[] {
  if (plan.byId !== undefined) {
    return plan.byId.likely === undefined ? [] : [plan.byId.likely];
  }
  return plan.kind === "one" || plan.kind === "each" || plan.kind === "rows" ? (plan.keys ?? []) : [];
}

function textOf(input: KeyInput, parameters: readonly Parameter[]): string | null {
  if (input.kind === "literal") {
    return input.isOfPolicies === true ? null : input.text;
  }
  const { typeOid, binary, bytes } = parameters[input.number - 1] as Parameter;
  const type = scalarTypes.get(typeOid) ?? input.group.type;
  return input.list || bytes === null
    ? null
    : keyReader(type, binary ? "binary" : "text")(bytes.subarray(0, 256));
}

/** Undefined: it names no key, or several. */
export function namedKeyOf(plan: ShardPlan, parameters: readonly Parameter[]): NamedKey | undefined {
  let found: NamedKey | undefined;
  for (const input of inputsOf(plan)) {
    const hashes = input === "default" ? undefined : hashesOf(input, parameters);
    const hash = hashes?.[0];
    if (input === "default" || hash === undefined || hashes?.some((each) => each !== (found?.hash ?? hash))) {
      return undefined;
    }
    found = { hash, shard: shardOf(input.group, hash), text: found?.text ?? textOf(input, parameters) };
  }
  return found;
}

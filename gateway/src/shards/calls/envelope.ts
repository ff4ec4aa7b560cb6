/** The formats of a call. extension/src/sharding/calls/ is the other end, and gateway/shard-protocol.md describes them. */
import { createHash, createHmac } from "node:crypto";
import type { Parameter } from "@quorate/sharding";
import { int32Bytes } from "@quorate/wire/build.ts";
import type { Failure } from "../connections/messages.ts";

export type Call = {
  /** The role, the trigger depth and the settings of the calling code. Only shards read them. */
  readonly caller: Buffer;
  readonly text: string;
  /** With it, the text is a query of the extension's own for that shard, such as one that ships rows. It gets no plan. */
  readonly shard?: string;
  readonly parameters: readonly Parameter[];
  /** Of the result's columns. */
  readonly formats: readonly number[];
  readonly path: readonly string[];
  /** The temporary tables that the statement names. */
  readonly temporary: readonly string[];
  /** The tables that the calling statement writes. */
  readonly written: readonly string[];
  /** What must happen first. A number is an EXCEPTION block that needs a savepoint, and a text is a report. */
  readonly steps: readonly (number | string)[];
  /** "adds": it only adds to counters. "defines": it is no query. */
  readonly effect: "reads" | "adds" | "writes" | "defines";
  /** Each shard has the whole source of the calling write, and writes its own rows of it in turn. */
  readonly isOfNumberedRow: boolean;
  /** It may also work on its own shard. */
  readonly isOptional: boolean;
  /** On one server no ROLLBACK would undo its effect. */
  readonly mustLast?: true;
  /** It can't run while a statement has reached only some of its shards. */
  readonly needsIdleShards: boolean;
  /** The client's request has committed something, so it can't be repeated. */
  readonly hasCommitted: boolean;
};

type CallJson = Omit<Call, "caller" | "parameters"> & {
  readonly caller: string;
  readonly parameters: readonly [typeOid: number, binary: number, hex: string | null][];
};

export function readCall(bytes: Buffer): Call {
  const json = JSON.parse(bytes.toString()) as CallJson;
  const parameters = json.parameters.map(([typeOid, binary, hex]) => ({
    typeOid,
    binary: binary === 1,
    bytes: hex === null ? null : Buffer.from(hex, "hex"),
  }));
  return { ...json, caller: Buffer.from(json.caller, "hex"), parameters };
}

export type Sender = {
  /** Tells the requests of one call from those of another. */
  readonly number: number;
  /** Empty: the request runs with the backend's own role and settings. */
  readonly caller: Buffer;
  /** The tables that calling statements have written on only some shards so far. */
  readonly unfinished: readonly string[];
};

/** A caller that has only a role: it is in no trigger, and has no settings of its own. */
export const callerWith = (role: string, shard: string): Buffer =>
  Buffer.concat([Buffer.from(`${role}\0${shard}\0`), int32Bytes(0)]);

/** `changes`: of the notice "set". Later items of a caller replace earlier ones. Those that aren't ordinary settings are left out. */
export function callerWithSettings(caller: Buffer, changes: Buffer): Buffer {
  const fields = changes.toString("latin1").split("\0");
  const items: string[] = [];
  for (let at = 0; at + 1 < fields.length; at += 2) {
    const [first = "", value] = fields.slice(at, at + 2);
    const name = first.slice(1);
    if (!/^(role$|session_authorization$|transaction_read_only$|quorate_sharding\.)/.test(name)) {
      items.push(`${first.startsWith("A") ? "\x01" : "\0"}${name}\0${value}\0`);
    }
  }
  return Buffer.concat([caller, Buffer.from(items.join(""), "latin1")]);
}

/** The only backend for which a signature holds. `cancelKey`: the body of its BackendKeyData. */
export type Addressee = { readonly shard: string; readonly cancelKey: Buffer | undefined };

let lastSerial = 0;

/** A backend accepts a signature only if its serial number is above the last one. Its connection never changes threads. */
function nextSerial(): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64BE(BigInt(++lastSerial));
  return bytes;
}

/** `key`: the gateways' key. Servers know only its hash. */
export function envelopeOf(sender: Sender, to: Addressee, messages: Buffer, key: string | undefined): Buffer {
  const { number, caller, unfinished } = sender;
  const content = Buffer.concat([
    nextSerial(),
    int32Bytes(number),
    int32Bytes(caller.length),
    caller,
    int32Bytes(unfinished.length),
    ...unfinished.map((table) => Buffer.from(`${table}\0`)),
    messages,
  ]);
  const hash = key && createHash("sha256").update(key).digest("hex");
  const signature =
    hash && to.cancelKey
      ? createHmac("sha256", hash).update(`${to.shard}\0`).update(to.cancelKey).update(content).digest()
      : Buffer.alloc(32);
  return Buffer.concat([signature, content]);
}

export const declined = Buffer.from("D");

export const requestOf = (envelope: Buffer): Buffer => Buffer.concat([Buffer.from("S"), envelope]);

export function resultOf(count: number, settings: readonly Buffer[], rows: readonly Buffer[]): Buffer {
  const head = Buffer.from("R________");
  head.writeBigInt64BE(BigInt(count), 1);
  return Buffer.concat([head, ...settings, Buffer.of(0), ...rows]);
}

/** A position would be one in a text that the client has never seen. */
export function errorOf(error: Failure, canBeCaught: boolean): Buffer {
  const { bytes } = error.with({ S: "ERROR", V: "ERROR", P: undefined });
  return Buffer.concat([Buffer.from(canBeCaught ? "E" : "F"), bytes.subarray(5)]);
}

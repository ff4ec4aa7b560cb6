/** Whole messages as a sharded session reads and makes them. An unsharded one only passes them on. */

import { messageOf } from "@quorate/common";
import type { ClientError, Parameter } from "@quorate/sharding";
import { int32Bytes, message } from "@quorate/wire/build.ts";
import { be, fe, int32, zeroAt } from "@quorate/wire/codec.ts";
import { errorBytes, readErrorFields, type WireError } from "@quorate/wire/errors.ts";
import { BindReader } from "@quorate/wire/frontend.ts";
import { type ErrorCondition, errorCondition } from "../../backend/extension-protocol.ts";

export const bindComplete = message(be.bindComplete);
export const noData = message(be.noData);
export const emptyQuery = message(be.emptyQuery);
export const copyDone = message(fe.copyDone);
export const noTypes: Buffer = Buffer.alloc(2);

/** Ends a statement. The client gets this ErrorResponse. */
export class Failure extends Error {
  readonly bytes: Buffer;
  readonly #fields: ReadonlyMap<string, string>;

  constructor(bytes: Buffer) {
    const fields = readErrorFields(bytes, 0, bytes.length);
    super(fields.get("M"));
    this.bytes = bytes;
    this.#fields = fields;
  }

  get code(): string {
    return this.field("C") ?? "XX000";
  }

  get condition(): ErrorCondition | undefined {
    return errorCondition({ dataType: this.field("d") });
  }

  get asFatal(): Buffer {
    return this.with({ S: "FATAL", V: "FATAL" }).bytes;
  }

  /** By its letter in the protocol. */
  field(letter: string): string | undefined {
    return this.#fields.get(letter);
  }

  /** With other fields; undefined removes one. */
  with(changes: Readonly<Record<string, string | undefined>>): Failure {
    const fields = Object.entries({ ...Object.fromEntries(this.#fields), ...changes });
    const text = fields.map(([letter, value]) => (value === undefined ? "" : `${letter}${value}\0`)).join("");
    return new Failure(message(be.error, `${text}\0`));
  }
}

/** If `error` comes from a shard, it keeps its condition. */
export function failure(error: ClientError & Pick<WireError, "detail" | "routine" | "dataType">): Failure {
  return new Failure(errorBytes({ ...error, severity: "ERROR" }));
}

/** The error is about another text than the client's. */
export function withoutPosition(error: unknown): never {
  throw error instanceof Failure ? error.with({ P: undefined }) : error;
}

/** As PostgreSQL says it, by a routine that drivers look for. */
export const otherRows = failure({
  code: "0A000",
  message: "cached plan must not change result type",
  routine: "RevalidateCachedQuery",
});

export const cancelled = failure({ code: "57014", message: "canceling statement due to user request" });

/** What is no failure of a statement is a bug. */
export const asFailure = (error: unknown): Failure =>
  error instanceof Failure ? error : failure({ code: "XX000", message: messageOf(error) });

export const unsupported = (what: string, hint: string): Failure =>
  failure({ code: "0A000", message: `${what} is not supported in a sharded database`, hint });

/** As PostgreSQL says it. */
export const truncated = failure({ code: "08P01", message: "insufficient data left in message" });

/** Reads the fields of a RowDescription, one after the other. */
export class Fields {
  readonly #bytes: Buffer;
  #at = 5;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  take(length: number): Buffer {
    if (length < 0 || this.#at + length > this.#bytes.length) {
      throw truncated;
    }
    this.#at += length;
    return this.#bytes.subarray(this.#at - length, this.#at);
  }

  text(): Buffer {
    return this.take(this.#bytes.indexOf(0, this.#at) + 1 - this.#at || -1).subarray(0, -1);
  }

  count(): number {
    return this.take(2).readUInt16BE();
  }
}

const nameBytes = (name: string): Buffer => Buffer.from(`${name}\0`, "latin1");

/** On shards every statement is the unnamed one. */
export const parse = (text: string, types: Buffer): Buffer => message(fe.parse, `\0${text}\0`, types);
export const bind = (portal: string, values: Buffer): Buffer =>
  message(fe.bind, nameBytes(portal), "\0", values);
export const describe = (what: "S" | "P", name: string): Buffer =>
  message(fe.describe, what, nameBytes(name));
export const execute = (portal: string, limit: number): Buffer =>
  message(fe.execute, nameBytes(portal), int32Bytes(limit));

/** `types`: a count and as many oids, as in Parse and ParameterDescription. */
export function oidsOf(types: Buffer): number[] {
  const oids: number[] = [];
  for (let at = 0, count = types.readUInt16BE(); at < count; at++) {
    oids.push(types.readUInt32BE(2 + at * 4));
  }
  return oids;
}

export function typesOf(parameters: readonly Parameter[]): Buffer {
  const types = Buffer.allocUnsafe(2 + 4 * parameters.length);
  let at = types.writeUInt16BE(parameters.length & 0xffff);
  for (const { typeOid } of parameters) {
    at = types.writeUInt32BE(typeOid >>> 0, at);
  }
  return types;
}

const isBinary = (formats: readonly number[], at: number): boolean =>
  formats[formats.length > 1 ? at : 0] === 1;

/** `values`: what follows the names in Bind. `results`: the formats of the result's columns. */
export function readValues(values: Buffer, types: Buffer): { parameters: Parameter[]; results: number[] } {
  const reader = new BindReader();
  if (!reader.begin(values, 0, values.length)) {
    throw truncated;
  }
  const oids = oidsOf(types);
  const parameters: Parameter[] = [];
  for (let at = 0; at < reader.count; at++) {
    if (!reader.readValue(values)) {
      throw truncated;
    }
    const bytes = reader.form === "null" ? null : values.subarray(reader.valueAt, reader.valueEnd);
    parameters.push({ typeOid: oids[at] ?? 0, binary: reader.isBinary(values, at), bytes });
  }
  if (!reader.formatsFit) {
    const text = `bind message has ${reader.formatCount} parameter formats but ${reader.count} parameters`;
    throw failure({ code: "08P01", message: text });
  }
  const length = reader.resultFormatCount(values);
  if (length < 0) {
    throw truncated;
  }
  const results: number[] = [];
  for (let at = 0; at < length; at++) {
    results.push(reader.resultFormat(values, at));
  }
  return { parameters, results };
}

/** What follows the names in Bind. */
export function valuesOf(parameters: readonly Parameter[], results: readonly number[]): Buffer {
  const size = parameters.reduce((sum, { bytes }) => sum + 6 + (bytes?.length ?? 0), 6 + 2 * results.length);
  const values = Buffer.allocUnsafe(size);
  const count = parameters.length & 0xffff;
  let at = values.writeUInt16BE(count);
  for (const { binary } of parameters) {
    at = values.writeUInt16BE(Number(binary), at);
  }
  at = values.writeUInt16BE(count, at);
  for (const { bytes } of parameters) {
    at = values.writeInt32BE(bytes?.length ?? -1, at);
    if (bytes !== null) {
      values.set(bytes, at);
      at += bytes.length;
    }
  }
  for (const number of [results.length, ...results]) {
    at = values.writeUInt16BE(number & 0xffff, at);
  }
  return values;
}

/** The description of a statement's rows as that of a portal, which has formats. */
export function withFormats(description: Buffer, results: readonly number[]): Buffer {
  if (description[0] !== be.rowDescription) {
    return description;
  }
  const copy = Buffer.from(description);
  const fields = new Fields(copy);
  for (let at = 0, count = fields.count(); at < count; at++) {
    fields.text();
    fields.take(18).writeUInt16BE(Number(isBinary(results, at)), 16);
  }
  return copy;
}

/** Tables have other ids on each shard, and drivers look them up at home. */
export function forgetTables(bytes: Buffer, start = 0, end = bytes.length): void {
  for (let at = zeroAt(bytes, start + 7, end); at >= 0 && at + 19 <= end; at = zeroAt(bytes, at + 19, end)) {
    for (let each = at + 1; each <= at + 6; each++) {
      bytes[each] = 0;
    }
  }
}

const writeTags = ["INSE", "UPDA", "DELE", "MERG"].map((tag) => int32(Buffer.from(tag), 0));

/** Whether the message in [start, end) is the CommandComplete of a write whose count isn't 0. */
export const changesRows = (bytes: Buffer, start: number, end: number): boolean =>
  end - start > 12 &&
  writeTags.includes(int32(bytes, start + 5)) &&
  !(bytes[end - 2] === 0x30 && bytes[end - 3] === 0x20);

/** Of CommandComplete. */
export const tagOf = (end: Buffer | undefined): string =>
  end?.[0] === be.commandComplete ? end.toString("utf8", 5, end.length - 1) : "";

export const aborted = failure({
  code: "25P02",
  message: "current transaction is aborted, commands ignored until end of transaction block",
});

/** Whether one of these messages is a Bind of the unnamed portal. */
export function bindsUnnamed(bytes: Buffer): boolean {
  for (let at = 0; at + 5 < bytes.length; at += 1 + Math.max(4, bytes.readInt32BE(at + 1))) {
    if (bytes[at] === fe.bind && bytes[at + 5] === 0) {
      return true;
    }
  }
  return false;
}

/** Runs a statement without parameters in the extended protocol, and has no Sync. */
export const runOf = (sql: string): Buffer =>
  Buffer.concat([parse(sql, noTypes), bind("", Buffer.alloc(6)), execute("", 0)]);

/**
 * The calls that one shard's backend waits for, innermost last. While it waits, it takes requests that are delivered
 * on the probe line, and answers them inside notices: see extension/src/sharding/calls/serve.c.
 */
import { be } from "@quorate/wire/codec.ts";
import { Failure } from "./messages.ts";
import type { Pending } from "./pending.ts";

export class Wait {
  /** The backend's number for the call. */
  readonly number: string;
  /** The request in which the call was made. It goes on when the wait is over. */
  readonly interrupted: Pending | undefined;
  /** Resolves if the backend stops waiting by itself. */
  readonly left: Promise<Failure>;
  /** What the shard has sent since then. */
  readonly kept: Buffer[] = [];
  #ticket: string;
  readonly #leave: (error: Failure) => void;
  #error: Failure | undefined;

  constructor(number: string, ticket: string, interrupted: Pending | undefined) {
    const { promise, resolve } = Promise.withResolvers<Failure>();
    this.number = number;
    this.#ticket = ticket;
    this.interrupted = interrupted;
    this.left = promise;
    this.#leave = resolve;
  }

  /** Why the backend has stopped waiting, if it has. */
  get error(): Failure | undefined {
    return this.#error;
  }

  /** Admits the next delivery. */
  get ticket(): string {
    return this.#ticket;
  }

  invite(ticket: string): void {
    this.#ticket = ticket;
  }

  leave(error: Failure): void {
    this.#error ??= error;
    this.#leave(error);
  }
}

/** Of the answer to the statement that carries an envelope, only these concern the request inside. */
export const endsOrWarns: readonly (number | undefined)[] = [be.readyForQuery, be.error, be.notice];

const firstParameter = "$1 = '";

/**
 * Any role can make a server show a statement's parameters in the context of errors and notices, in either format of
 * bytea. An envelope is signed, and has values and settings that may be secret.
 */
export function withoutEnvelope(message: Buffer): Buffer {
  if ((message[0] !== be.error && message[0] !== be.notice) || !message.includes(firstParameter)) {
    return message;
  }
  const fields = new Failure(message);
  const lines = fields.field("W")?.split("\n") ?? [];
  const { bytes } = fields.with({
    W: lines.filter((line) => !line.includes(firstParameter)).join("\n") || undefined,
  });
  return Buffer.concat([message.subarray(0, 1), bytes.subarray(1)]);
}

/** Splits the bytes of whole messages. */
export function* messagesIn(bytes: Buffer): Generator<Buffer> {
  for (let at = 0; at < bytes.length;) {
    const end = at + 1 + bytes.readInt32BE(at + 1);
    yield bytes.subarray(at, end);
    at = end;
  }
}

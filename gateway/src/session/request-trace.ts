/** Notes on a client's present request, from all of its shards. Spans are made of them when the request has ended. */

import { be, fe, txIdle } from "@quorate/wire/codec.ts";
import { FrontendReader } from "@quorate/wire/frontend.ts";
import type { Account } from "../backend/account.ts";
import type { PoolHost } from "../backend/pool-host.ts";
import type { Statement } from "../backend/statements.ts";
import { type Parent, parentIn } from "../facts/trace-parent.ts";
import type { Endpoint } from "../route/endpoint.ts";

export type Step = {
  readonly name: string;
  readonly startMs: number;
  readonly endMs: number;
  readonly shard: string | undefined;
  readonly server?: Endpoint | undefined;
  readonly text?: string | undefined;
  readonly commit?: Commit | undefined;
};

export type Notes = {
  readonly startMs: number;
  readonly steps: Step[];
  omitted: number;
  parent: Parent | undefined;
  error: string | undefined;
  /** A stray quote makes words of all constants behind it, so no text is sent. */
  hadSyntaxError: boolean;
  /** What the latency histogram got. */
  countedMs: number | undefined;
};

/** Takes the notes on a request that has ended, and makes spans of them (tracing/). */
export interface TraceSink {
  nowMs(): number;
  ended(notes: Notes, account: Account): void;
}

const maxSteps = 64;

/** A server answers pipelined statements together. Apart, the first would seem to take the time of all. */
export function withPipelinesJoined(steps: readonly Step[]): Step[] {
  const joined: Step[] = [];
  const isPlain = ({ name, shard, server }: Step) =>
    name === "execute" && shard === undefined && server !== undefined;
  for (const step of steps) {
    const last = joined.at(-1);
    if (last !== undefined && isPlain(last) && isPlain(step) && last.server === step.server) {
      const text = [last.text, step.text].filter(Boolean).join("; ");
      joined[joined.length - 1] = { ...last, endMs: step.endMs, text };
    } else {
      joined.push(step);
    }
  }
  return joined;
}

const reader = new FrontendReader();

export class RequestTrace {
  readonly #tracer: TraceSink;
  readonly #account: Account;
  #notes: Notes | undefined;
  /** For statements without a comment, such as a driver's COMMIT. */
  #ofTransaction: Parent | undefined;
  /** Of a statement that was prepared and has not run yet. */
  #ofPrepared: Parent | undefined;

  constructor(tracer: TraceSink, account: Account) {
    this.#tracer = tracer;
    this.#account = account;
  }

  get notes(): Notes | undefined {
    return this.#notes;
  }

  /** Unless it has begun: a message that had to wait is handled again. */
  begins(): Notes {
    this.#notes ??= {
      startMs: this.#tracer.nowMs(),
      steps: [],
      omitted: 0,
      parent: undefined,
      error: undefined,
      hadSyntaxError: false,
      countedMs: undefined,
    };
    return this.#notes;
  }

  /** The client's messages in [start, end). */
  reads(bytes: Buffer, start: number, end: number): void {
    const notes = this.begins();
    for (let more = reader.read(bytes, start, end); more; more = reader.readNext(bytes)) {
      if (reader.type === fe.query) {
        notes.parent ??= parentIn(bytes, reader.rest, Math.min(end, reader.next) - 1);
      } else if (reader.type === fe.parse) {
        this.#ofPrepared = reader.isReadable
          ? parentIn(bytes, reader.rest, reader.textEnd(bytes))
          : undefined;
        notes.parent ??= this.#ofPrepared;
      }
    }
  }

  /** A comment counts for the first execution only. Later ones belong to other traces. */
  executes(statement: Statement | undefined): void {
    if (this.#notes && this.#ofPrepared && statement?.body.includes(this.#ofPrepared.spanId)) {
      this.#notes.parent ??= this.#ofPrepared;
      this.#ofPrepared = undefined;
    }
  }

  add(step: Step): void {
    if (this.#notes && this.#notes.steps.length >= (step.commit ? 2 * maxSteps : maxSteps)) {
      this.#notes.omitted++;
    } else {
      this.#notes?.steps.push(step);
    }
  }

  /** The client gets this message. */
  tells(bytes: Buffer, start = 0): void {
    if (bytes[start] === be.readyForQuery) {
      this.ends(bytes[start + 5] !== txIdle);
    } else if (bytes[start] === be.error) {
      const fields = bytes.toString("latin1", start + 5, start + 100).split("\0");
      this.fails(fields.find((each) => each.startsWith("C"))?.slice(1) ?? "_OTHER");
    }
  }

  fails(error: string): void {
    if (this.#notes !== undefined) {
      this.#notes.error ??= error;
      this.#notes.hadSyntaxError ||= error === "42601";
    }
  }

  ends(inTransaction: boolean): void {
    const notes = this.#notes;
    const parent = notes?.parent ?? this.#ofTransaction;
    this.#notes = undefined;
    this.#ofTransaction = inTransaction ? parent : undefined;
    if (notes !== undefined) {
      notes.parent = parent;
      this.#tracer.ended(notes, this.#account);
    }
  }

  clientLeft(): void {
    this.fails("client_left");
    this.ends(false);
  }
}

export type Commit = {
  readonly lsn: string;
  /** By the leader's clock. */
  readonly beganUs: number;
  readonly server: Endpoint;
  readonly host: PoolHost;
};

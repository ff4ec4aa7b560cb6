/** Notes what a session's request goes through. Spans are made of the notes when the request has ended. */
import { be } from "@quorate/wire/codec.ts";
import type { Endpoint } from "../backend/endpoint.ts";
import type { Statement } from "../backend/statements.ts";
import type { Phase } from "../session/phase.ts";
import type { Session } from "../session/session.ts";
import { type Parent, parentIn } from "./parent.ts";
import type { Tracer } from "./tracer.ts";

export type Step = {
  readonly name: string;
  readonly startMs: number;
  readonly endMs: number;
  readonly server?: Endpoint | undefined;
  readonly text?: string | undefined;
};

export type Notes = {
  readonly startMs: number;
  readonly steps: Step[];
  omitted: number;
  parent: Parent | undefined;
  error: string | undefined;
};

type Wait = { readonly name: string; readonly startMs: number; readonly term: number | undefined };

const mostSteps = 32;
const held = "held for a leader";

export class SessionTrace {
  readonly #session: Session;
  readonly #tracer: Tracer;
  #notes: Notes | undefined;
  #wait: Wait | undefined;
  /** For statements without a comment, such as a driver's COMMIT. */
  #ofTransaction: Parent | undefined;
  /** Of a statement that was prepared and has not run yet. */
  #ofPrepared: Parent | undefined;

  constructor(session: Session, tracer: Tracer) {
    this.#session = session;
    this.#tracer = tracer;
  }

  /** Unless it has begun: a message that had to wait is handled again. */
  begins(): Notes {
    const startMs = this.#session.host.nowMs();
    this.#notes ??= { startMs, steps: [], omitted: 0, parent: undefined, error: undefined };
    return this.#notes;
  }

  queries(bytes: Buffer, start: number, end: number): void {
    this.begins().parent ??= parentIn(bytes, start, end);
  }

  prepares(bytes: Buffer, start: number, end: number): void {
    this.#ofPrepared = parentIn(bytes, start, end);
    this.begins().parent ??= this.#ofPrepared;
  }

  /** A comment counts for the first execution only. Later ones belong to other traces. */
  executes(statement: Statement | undefined): void {
    if (this.#ofPrepared !== undefined && statement?.body.includes(this.#ofPrepared.spanId)) {
      this.begins().parent ??= this.#ofPrepared;
      this.#ofPrepared = undefined;
    }
  }

  enters({ kind }: Phase): void {
    if (this.#notes === undefined) {
      return;
    }
    this.#endWait();
    const { endpoint, gate } = this.#session.branch.from;
    if (kind === "gone") {
      this.#fails("client_left");
    } else if (kind === "waiting" || kind === "catching up") {
      const forServer = endpoint === undefined || gate.holding ? held : "wait for a connection";
      const name = kind === "waiting" ? forServer : "wait for replay";
      this.#wait = { name, startMs: this.#session.host.nowMs(), term: endpoint?.term };
    }
  }

  #endWait(): void {
    if (this.#wait === undefined) {
      return;
    }
    const { name, startMs, term } = this.#wait;
    const { branch, host } = this.#session;
    this.#wait = undefined;
    this.#add({ name: branch.from.endpoint?.term === term ? name : held, startMs, endMs: host.nowMs() });
  }

  ran(fingerprint: number, ms: number, failed: boolean): void {
    const { branch, host } = this.#session;
    const endMs = host.nowMs();
    const text = branch.pool.host.queries.get(fingerprint)?.text;
    this.#add({ name: "execute", startMs: endMs - ms, endMs, server: branch.server?.endpoint, text });
    if (failed && this.#notes !== undefined) {
      this.#notes.error = "statement_failed";
    }
  }

  #add(step: Step): void {
    if (this.#notes?.steps.length === mostSteps) {
      this.#notes.omitted++;
    } else {
      this.#notes?.steps.push(step);
    }
  }

  /** The gateway answers in a server's place. */
  tells(message: Buffer): void {
    if (message[0] === be.errorResponse) {
      const fields = message.toString("latin1", 5).split("\0");
      this.#fails(fields.find((each) => each.startsWith("C"))?.slice(1) ?? "_OTHER");
    }
  }

  #fails(error: string): void {
    if (this.#notes !== undefined) {
      this.#notes.error = error;
    }
    this.ends(false, undefined);
  }

  /** `countedMs`: what the latency histogram got for this request. */
  ends(inTransaction: boolean, countedMs: number | undefined): void {
    this.#endWait();
    const notes = this.#notes;
    const parent = notes?.parent ?? this.#ofTransaction;
    this.#notes = undefined;
    this.#ofTransaction = inTransaction ? parent : undefined;
    if (notes === undefined) {
      return;
    }
    const { branch, host } = this.#session;
    notes.parent = parent;
    notes.error ??= branch.server?.answers.failed ? "statement_failed" : undefined;
    this.#tracer.ended(notes, branch.pool.account, host.nowMs(), countedMs);
  }
}

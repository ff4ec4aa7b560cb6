/**
 * One request of the fast path on a shard session. It gives the client the answers, but for errors and ReadyForQuery.
 */

import { parseCompleteBytes } from "@quorate/wire/build.ts";
import { be, int32 } from "@quorate/wire/codec.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import { heldBytes } from "../connections/client.ts";
import { type Failure, forgetTables } from "../connections/messages.ts";
import type { ShardSession, Taker } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Context } from "../execution/context.ts";
import type { Prepared } from "../routing/statements.ts";
import type { Reports } from "../transactions/reports.ts";
import type { Opening } from "./opening.ts";
import { noRows } from "./request-matcher.ts";

export interface RoundTripOwner {
  readonly context: Context;
  arrived(trip: RoundTrip, error: Failure | undefined): void;
}

/**
 * "join" and "commit" are the gateway's own queries. "more": the shard session has done earlier work of the
 * transaction.
 */
type Purpose = "first" | "more" | "join" | "commit";

/** A row that is looked for by its id. `version`: of the map. */
type Sought = { readonly row: number; readonly version: string };

const noneParsed: readonly undefined[] = [];
const noGuards: Guards = {};

export class RoundTrip implements Taker {
  readonly shardSession: ShardSession;
  readonly purpose: Purpose;
  readonly firm: boolean;
  /** Of the client, before the answers. */
  readonly mark: number;
  /** That the shard session joins with. */
  readonly guards: Guards;
  /** BEGIN is in front of the request. */
  readonly opening: Opening | undefined;
  readonly #owner: RoundTripOwner;
  /** For each statement what its Parse makes; undefined: the client has sent none. */
  readonly #parsed: readonly (Prepared | undefined)[];
  /** Statements up to the last one that was parsed, and those that have ended. */
  #parses = 0;
  #ends = 0;
  #committed = false;
  #heardStatus = false;
  /** The type of the message that has ended its last statement. */
  #lastEnd: number | undefined;
  #sought: Sought | undefined;
  /** The answer so far, while it is unknown whether the row is there. */
  #withheld: Buffer[] | undefined;

  constructor(
    owner: RoundTripOwner,
    shardSession: ShardSession,
    purpose: Purpose,
    parsed: readonly (Prepared | undefined)[] = noneParsed,
    guards = noGuards,
    opening: Opening | undefined = undefined,
  ) {
    this.shardSession = shardSession;
    this.purpose = purpose;
    this.firm = purpose === "commit";
    this.mark = owner.context.client.mark;
    this.guards = guards;
    this.opening = opening;
    this.#owner = owner;
    this.#parsed = parsed;
  }

  /** In a failed transaction, COMMIT succeeds with the tag ROLLBACK. */
  get committed(): boolean {
    return this.#committed;
  }

  get heardStatus(): boolean {
    return this.#heardStatus;
  }

  /** Its last statement has rows that the client has yet to fetch. */
  get isSuspended(): boolean {
    return this.#lastEnd === be.portalSuspended;
  }

  /** `mayBeElsewhere`: other shards have rows, too. */
  looksFor(row: number, version: string, mayBeElsewhere: boolean): void {
    this.#sought = { row, version };
    this.#owner.context.missed.tryBegins();
    this.#withheld = mayBeElsewhere ? [] : undefined;
  }

  get sought(): Sought | undefined {
    return this.#sought;
  }

  /** Once it is done. */
  get hasMissed(): boolean {
    return this.#withheld !== undefined;
  }

  /** The answer is the client's after all. */
  #release(): void {
    const withheld = this.#withheld ?? [];
    this.#withheld = undefined;
    for (const bytes of withheld) {
      this.#owner.context.client.send(bytes);
    }
  }

  #send(bytes: Buffer): void {
    void (this.#withheld?.push(bytes) ?? this.#owner.context.client.send(bytes));
  }

  skim(bytes: Buffer, start: number, end: number): number {
    const { shardSession, purpose, opening } = this;
    const { client, shardSessions, prepared, catalog, missed, transactions } = this.#owner.context;
    let at = opening === undefined ? start : opening.skim(bytes, start, end);
    if (opening?.isOpen === false) {
      return at;
    }
    let run = at;
    while (end - at >= 5) {
      const type = bytes[at];
      const next = at + int32(bytes, at + 1) + 1;
      if (next > end) {
        break;
      }
      const isResult = type === be.dataRow || type === be.commandComplete;
      if (this.#withheld !== undefined && isResult && !missed.foundNothing(bytes, at, next)) {
        catalog.rowShards.set((this.#sought as Sought).row, shardSession.shard);
        this.#release();
      }
      if (type === be.commandComplete && (purpose === "join" || purpose === "commit")) {
        this.#committed = bytes[at + 5] === 0x43;
        run = next;
      } else if (type === be.commandComplete || type === be.portalSuspended) {
        this.#ends++;
        this.#lastEnd = type;
        shardSession.completed(bytes, at, next);
        if (
          transactions.current?.hasFarWork === true &&
          this.#awaitsFarKeys(transactions.current.reports, bytes.subarray(at, next))
        ) {
          this.#hold(bytes, run, at);
          run = next;
        }
      } else if (type === be.parseComplete) {
        const made = this.#parsed[this.#ends];
        this.#parses = this.#ends + 1;
        this.#hold(bytes, run, at);
        run = next;
        if (made !== undefined) {
          prepared.set("", made);
          this.#send(parseCompleteBytes);
        }
      } else if (type === be.rowDescription || type === be.noData) {
        this.#described(bytes, at, next);
        if (shardSession.shard !== shardSessions.home) {
          forgetTables(bytes, at, next);
        }
      } else if (type !== be.dataRow && type !== be.bindComplete) {
        break;
      }
      at = next;
    }
    if (
      this.#withheld === undefined &&
      at > run &&
      ((at < end && bytes[at] === be.readyForQuery) || at - run > heldBytes)
    ) {
      client.pass(bytes, run, at);
    } else {
      this.#hold(bytes, run, at);
    }
    return at;
  }

  /** A statement ends while a foreign key has work left. Returns whether the client gets `end` only after that. */
  #awaitsFarKeys(reports: Reports, end: Buffer): boolean {
    const isLast = this.#ends >= this.#parsed.length && this.#withheld === undefined;
    reports.noteUnsettled(end, isLast);
    return isLast;
  }

  /** The rows of a template are known only now. */
  #described(bytes: Buffer, start: number, end: number): void {
    const made = this.#parsed[this.#ends];
    if (made !== undefined && made.described === undefined) {
      made.shape = rowShape(bytes, start, end);
      if (bytes[start] === be.noData) {
        made.described = noRows;
      }
    }
  }

  /** An error may follow, after which they are taken back. */
  #hold(bytes: Buffer, start: number, end: number): void {
    if (end > start) {
      this.#send(Buffer.from(bytes.subarray(start, end)));
    }
  }

  hear(message: Buffer): void {
    const { client } = this.#owner.context;
    if (message[0] === be.parameterStatus) {
      this.#heardStatus = true;
    } else if (this.purpose !== "join" && this.opening?.isOpen !== false) {
      client.send(message);
      client.flush();
    }
  }

  done(error: Failure | undefined): void {
    if (error !== undefined && this.#parses <= this.#ends && this.#parsed[this.#ends] !== undefined) {
      this.#owner.context.prepared.delete(""); // its Parse has failed
    }
    if (error !== undefined) {
      this.#release();
    }
    this.#owner.arrived(this, error);
  }
}

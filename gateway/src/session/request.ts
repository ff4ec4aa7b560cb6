/** What a client has under way, and a copy of it for as long as it might have to be made again. */

import { nothingSeen, type Seen } from "../backend/answers.ts";
import type { FirstLoss } from "../backend/losses.ts";
import type { Statement } from "../backend/statements.ts";
import { nature } from "../facts/nature.ts";
import type { StatementFacts } from "../facts/statement-facts.ts";
import type { Endpoint } from "../route/endpoint.ts";
import { RequestCopy } from "./request-copy.ts";

/** Largest request of extended-protocol messages that is kept for making it again. */
export const keptRequestBytes = 16 * 1024;

/** What has been sent since the last Sync, as bits. */
const sent = {
  something: 1,
  /** The unnamed statement was parsed. */
  unnamed: 2,
  /** Statements were named or closed. */
  names: 4,
} as const;

/** Whether it is made again, which the client doesn't notice. */
export type Redo =
  | "no"
  /** Yes, on another server, when its error is complete: it has failed for reasons that lie where it was. */
  | "elsewhere"
  /** The server has ended it before its commit, and ends the connection. */
  | "ended"
  /** It is just being sent. */
  | "sending";

/**
 * One request, or several that the client sends one behind the other: from the first byte to the ReadyForQuery after
 * which nothing more is owed.
 */
export class Request {
  #nature: number = nature.reads;
  /** The last one of these that it executes. */
  #border: "begin" | "failed begin" | "rollback" | "unparsed" | undefined;
  #lost: (FirstLoss & { readonly lastMs: number }) | undefined;
  #copy: RequestCopy | undefined;
  /** -1: it can't be made again. */
  #copied = 0;
  #sent = 0;
  #namesPending = false;
  #redo: Redo = "no";
  #seen: Seen = nothingSeen;
  #waiting: Buffer | undefined;
  #endedAt: Endpoint | undefined;
  #mayHaveRun = false;
  #interrupted: "read" | "write" | undefined;
  #isRolledBack = false;
  #whenOver: (() => void)[] | undefined;
  #mayEnd: Set<number> | undefined;
  #asked: { readonly statement: Statement; readonly first: boolean } | undefined;

  /** The worst nature of all that is in flight. */
  get nature(): number {
    return this.#nature;
  }

  /** A text is sent to be executed. */
  executes({ nature: found, effects }: StatementFacts): void {
    if (found > this.#nature) {
      this.#nature = found;
    }
    if (effects === null) {
      this.#works();
      return;
    }
    for (const { kind } of effects) {
      if (kind === "begin" || kind === "rollback") {
        this.#border = kind;
      } else if (kind === "none") {
        this.#works();
      }
    }
  }

  /** Behind ROLLBACK a write, also a hidden one, commits by itself, though the server last said that a transaction is open. */
  #works(): void {
    if (this.#border === "rollback") {
      this.#nature = nature.commits;
    }
  }

  /** It has a text that the gateway can't parse, and that may begin a block. */
  get hidesBegin(): boolean {
    return this.#border === "unparsed";
  }

  mayHideBegin(): void {
    this.#border = "unparsed";
  }

  /** It leaves a transaction open: its COMMIT comes later. */
  get begins(): boolean {
    return this.#border === "begin";
  }

  /** The gateway has failed it, perhaps before its BEGIN could run. */
  failBegin(): void {
    if (this.#border === "begin") {
      this.#border = "failed begin";
    }
  }

  get beginHasFailed(): boolean {
    return this.#border === "failed begin";
  }

  /** One of its requests has ended outside of a transaction, so a BEGIN that was sent may not have run. */
  doubtBegin(): void {
    if (this.#border === "begin") {
      this.#border = undefined;
    }
  }

  /** When a server was last lost over it, planned changes of the leader aside. */
  get lostAtMs(): number {
    return this.#lost?.lastMs ?? Number.POSITIVE_INFINITY;
  }

  get firstLoss(): FirstLoss | undefined {
    return this.#lost;
  }

  serverLost(nowMs: number, endpoint?: Endpoint): void {
    this.#lost = { ...(this.#lost ?? { firstMs: nowMs, endpoint }), lastMs: nowMs };
  }

  /** Connections that are older than the first loss went down with the same server, unless they are of a later term. */
  isSecondServer(connectedAtMs: number, term = 0): boolean {
    const lost = this.#lost;
    return lost !== undefined && (connectedAtMs >= lost.firstMs || term > (lost.endpoint?.term ?? term));
  }

  // --- its messages

  /** Extended-protocol messages were sent since the last Sync. */
  get unsynced(): boolean {
    return this.#sent !== 0;
  }

  /** The unnamed statement was parsed since then. */
  get parsesUnnamed(): boolean {
    return (this.#sent & sent.unnamed) !== 0;
  }

  /** A message is sent that a Sync has to follow. */
  extend(): void {
    this.#sent |= sent.something;
  }

  /** The same of one that gives this name to a statement. */
  parses(name: string): void {
    this.#sent |= sent.something | (name === "" ? sent.unnamed : sent.names);
  }

  /** The same of one that takes a name away, or changes the names on the server. */
  changesNames(): void {
    this.#sent |= sent.something | sent.names;
  }

  /** A Sync, or a query, which ends what was before it as well. */
  synced(): void {
    if ((this.#sent & sent.names) !== 0) {
      this.#namesPending = true;
    }
    this.#sent = 0;
  }

  /** Statements were named or closed before the last Sync, and whether that worked isn't known yet. */
  get namesPending(): boolean {
    return this.#namesPending;
  }

  namesKnown(): void {
    this.#namesPending = false;
  }

  /** The rows of this statement were asked for on the server; `first`: nothing else was. */
  ask(statement: Statement, first: boolean): void {
    this.#asked = { statement, first };
    this.extend();
  }

  /** Whether this statement's rows were asked for, for the message that is handled now. */
  takeAsked(statement: Statement): boolean {
    const asked = this.#asked?.statement === statement;
    this.#asked = undefined;
    return asked;
  }

  get asksFirst(): boolean {
    return this.#asked?.first === true;
  }

  /** The server has refused to describe it, and the client has that error. */
  askFailed(): void {
    this.#asked = undefined;
  }

  /** Another server is asked. */
  unask(): void {
    this.#asked = undefined;
    this.#sent = 0;
  }

  // --- making it again

  /** A copy of a message is kept while the request might have to be made again: it begins outside of a transaction. */
  keep(inTransaction: boolean, bytes: Buffer, at: number, next: number, end: number): void {
    if (this.#copied < 0) {
      return;
    }
    const length = this.#copied + next - at;
    if (inTransaction || next > end || length > keptRequestBytes) {
      this.#copied = -1;
      return;
    }
    let copy = this.#copy;
    if (copy === undefined || copy.size < length) {
      const larger = RequestCopy.take(length * 2);
      if (copy !== undefined) {
        larger.put(copy.bytes, 0, this.#copied, 0);
        copy.giveBack();
      }
      copy = larger;
      this.#copy = larger;
    }
    copy.put(bytes, at, next, this.#copied);
    this.#copied = length;
  }

  /** What can't be kept, or has been made again once, isn't made again. */
  onlyOnce(): void {
    this.#copied = -1;
  }

  get isKept(): boolean {
    return this.#copied > 0;
  }

  /** Valid until more is kept. */
  get copy(): Buffer {
    return (this.#copy as RequestCopy).bytes.subarray(0, this.#copied);
  }

  get redo(): Redo {
    return this.#redo;
  }

  willBe(redo: Redo): void {
    this.#redo = redo;
  }

  /** Takes the copy out: sending it keeps it once more. */
  takeCopy(): Buffer {
    const copy = Buffer.from(this.copy);
    this.#copied = 0;
    return copy;
  }

  /** What the client has had of the answers already. */
  get seen(): Seen {
    return this.#seen;
  }

  noteSeen(seen: Seen): void {
    this.#seen = seen;
  }

  /** It waits, to be made again. */
  get waiting(): Buffer | undefined {
    return this.#waiting;
  }

  wait(bytes: Buffer): void {
    this.#waiting = bytes;
    this.#redo = "no";
  }

  /** It may have been executed where it was, though the client has had no answer. */
  get mayHaveRun(): boolean {
    return this.#mayHaveRun;
  }

  /** If it has run, it has surely not committed. Only what it has done outside of its transaction may remain. */
  get isRolledBack(): boolean {
    return this.#isRolledBack;
  }

  setMayHaveRun(possibly: boolean, isRolledBack = false): void {
    this.#isRolledBack = isRolledBack;
    this.#mayHaveRun = possibly;
  }

  /** Its server has rolled it back, perhaps while it ran. Nobody has asked yet whether it can have acted outside. */
  get interrupted(): "read" | "write" | undefined {
    return this.#interrupted;
  }

  setInterrupted(value: boolean): void {
    this.#interrupted = !value ? undefined : this.nature === nature.reads ? "read" : "write";
  }

  /** There it was ended: if a connection to there can be had, it isn't made again. */
  get endedAt(): Endpoint | undefined {
    return this.#endedAt;
  }

  wasEnded(endpoint: Endpoint | undefined): void {
    this.#endedAt = endpoint;
  }

  waitsNoMore(): void {
    this.#waiting = undefined;
    this.#endedAt = undefined;
  }

  /** It gives this number to pg_terminate_backend(): that of a client without a process on its server. */
  mayEnd(processId: number): void {
    this.#mayEnd ??= new Set();
    this.#mayEnd.add(processId);
  }

  ends(processId: number): boolean {
    return this.#mayEnd?.has(processId) === true;
  }

  /** When it has been answered, or never will be. */
  whenOver(action: () => void): void {
    this.#whenOver ??= [];
    this.#whenOver.push(action);
  }

  /** Everything has been answered. Returns what comes next: messages whose Sync has not come yet, or waiting ones. */
  end(): Request | undefined {
    this.#copy?.giveBack();
    this.#copy = undefined;
    if (this.#whenOver !== undefined) {
      for (const action of this.#whenOver) {
        action();
      }
      this.#whenOver = undefined;
    }
    if (this.#sent === 0 && this.#waiting === undefined) {
      return undefined;
    }
    const rest = new Request();
    rest.#sent = this.#sent;
    rest.#waiting = this.#waiting;
    rest.#border = this.#waiting === undefined ? undefined : this.#border;
    rest.#lost = this.#waiting === undefined ? undefined : this.#lost;
    rest.#seen = this.#seen;
    rest.#endedAt = this.#endedAt;
    rest.#mayHaveRun = this.#mayHaveRun;
    rest.#interrupted = this.#interrupted;
    rest.#isRolledBack = this.#isRolledBack;
    rest.#asked = this.#asked;
    return rest;
  }
}

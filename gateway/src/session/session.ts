/** One client after its login: its identity, what holds for all of its transactions, and the requests in progress. */

import { be } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError } from "@quorate/wire/errors.ts";
import { Baseline } from "../backend/baseline.ts";
import type { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Pool } from "../backend/pool.ts";
import type { Reported, Settings } from "../backend/settings.ts";
import { hasVanished } from "../transport/peer-watch.ts";
import { deadLink, type Link, type LinkOwner } from "../transport/transport.ts";
import { Activity } from "./activity.ts";
import { Branch } from "./branch.ts";
import { Failure } from "./failure.ts";
import { Input } from "./input.ts";
import { allowanceAt, checkMemory } from "./memory-limit.ts";
import { type Greeted, gone, greeting, type Phase, step } from "./phase.ts";
import { Request } from "./request.ts";
import type { SessionHost } from "./session-host.ts";
import { SessionSettings } from "./session-settings.ts";
import { SessionStatements } from "./session-statements.ts";
import type { SessionTrace } from "./session-trace.ts";
import { Transaction } from "./transaction.ts";
import { failCopy } from "./without-server.ts";

export type SessionStart = {
  readonly host: SessionHost;
  readonly link: Link;
  readonly pool: Pool;
  readonly id: number;
  readonly settings: Settings;
  /** Given if the session has begun on another shard, or in another process. */
  readonly baseline?: Baseline | undefined;
  /** On the port for reads: everything goes to followers. */
  readonly readOnly: boolean;
  /** It wants a new server connection for itself, from its login to its end. */
  readonly own: boolean;
};

export class Session implements LinkOwner {
  readonly host: SessionHost;
  readonly id: number;
  readonly readOnly: boolean;
  readonly settings: SessionSettings;
  readonly baseline: Baseline;
  readonly statements = new SessionStatements();
  readonly activity: Activity;
  readonly input = new Input(this);
  readonly branch: Branch;
  #link: Link;
  #processId = 0;
  #phase: Phase;
  #transaction: Transaction | undefined;
  #request: Request | undefined;
  #failure: Failure | undefined;
  /** So many bytes may come before its memory is estimated again. */
  #allowance = allowanceAt(0);

  /** `greeted`: a server has said what it reports with these settings, or why it can't be had. */
  constructor(start: SessionStart, greeted: Greeted) {
    this.host = start.host;
    this.id = start.id;
    this.readOnly = start.readOnly;
    this.settings = new SessionSettings(start.settings);
    this.baseline = start.baseline ?? new Baseline();
    this.activity = new Activity(start.host.nowMs());
    this.branch = new Branch(this, start.pool, start.own);
    this.#link = start.link;
    this.#phase = greeting(greeted);
  }

  get trace(): SessionTrace | undefined {
    return this.host.tracer?.follow(this);
  }

  get plain(): boolean {
    return true;
  }

  get link(): Link {
    return this.#link;
  }

  /** What it was told in BackendKeyData. */
  get processId(): number {
    return this.#processId;
  }

  setProcessId(processId: number): void {
    this.#processId = processId;
  }

  /** A server has said what it reports with the session's settings. */
  greeted(reported: Reported): void {
    this.settings.welcome(reported, this.branch.pool.host.readWaitMs);
    if (this.#phase.kind === "greeting") {
      this.#phase.greeted(undefined, undefined);
    }
  }

  // --- what it does

  get phase(): Phase {
    return this.#phase;
  }

  to(phase: Phase): void {
    this.#phase = step(this.#phase, phase);
    this.trace?.enters(phase);
  }

  get gone(): boolean {
    return this.#phase.kind === "gone";
  }

  get transaction(): Transaction | undefined {
    return this.#transaction;
  }

  /** The transaction that is under way; this begins one if there is none. */
  ensureTransaction(): Transaction {
    this.#transaction ??= new Transaction();
    return this.#transaction;
  }

  transactionOver(): void {
    this.#transaction = undefined;
  }

  get request(): Request | undefined {
    return this.#request;
  }

  /** The same of the request. */
  ensureRequest(): Request {
    this.#request ??= new Request();
    return this.#request;
  }

  /** All that was owed has been answered: what is left waits, or has yet to be ended by a Sync. */
  requestOver(): void {
    this.#request = this.#request?.end();
  }

  /** While there is one, the gateway answers the client's messages itself. */
  get failure(): Failure | undefined {
    return this.#failure;
  }

  setFailure(failure: Failure | undefined): void {
    this.#failure = failure;
  }

  /** Fails the request that would be repeated, or else the next one that is handled. No transaction is open before it. */
  failRequest(error: WireError): void {
    const request = this.#request;
    this.#request = undefined;
    this.#transaction = undefined;
    this.#failure = new Failure(this, error, false);
    if (request?.waiting !== undefined) {
      failCopy(this, this.#failure, request.waiting, request.seen.prelude);
    }
  }

  get unsynced(): boolean {
    return this.#request?.unsynced === true;
  }

  /** Reads may be answered by followers. */
  get routes(): boolean {
    return this.readOnly || this.settings.level.kind !== "leader";
  }

  // --- its connection

  send(bytes: Buffer): void {
    this.trace?.tells(bytes);
    if (bytes[0] === be.error) {
      this.branch.getsError(bytes);
    }
    this.#link.send(bytes, 0, bytes.length);
  }

  /** None while it moves; the same connection again if it could not go. */
  setLink(link: Link): void {
    this.#link = link;
  }

  fatal(error: WireError): void {
    this.send(errorBytes({ ...error, severity: "FATAL" }));
    this.#link.close();
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#allowance -= end - start;
    if (this.#allowance <= 0) {
      this.#allowance = checkMemory(this);
      if (this.gone) {
        return;
      }
    }
    this.input.data(bytes, start, end);
  }

  drained(): void {
    this.branch.server?.resumeReading();
  }

  closed(reason?: string): void {
    const { kind } = this.#phase;
    if (kind === "gone") {
      return;
    }
    this.to(gone);
    this.#link = deadLink;
    this.#allowance = 0; // whatever still comes is ignored
    this.input.clear();
    this.branch.clientLeft(kind === "waiting" || kind === "greeting");
    if (hasVanished(reason)) {
      this.host.clientVanished(this);
    }
  }

  estimateMemory(estimate: MemoryEstimate): void {
    if (this.#link.whole === undefined) {
      estimate.add(this.#link.queued);
      this.input.estimateMemory(estimate);
    }
    estimate.add(2 * this.branch.settings.key.length, this.branch.settings.values.size);
    estimate.add(2 * this.baseline.placeholders.key.length, this.baseline.placeholders.values.size);
    this.statements.estimateMemory(estimate);
    this.#transaction?.estimateMemory(estimate);
  }
}

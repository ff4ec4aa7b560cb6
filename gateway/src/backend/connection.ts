/**
 * One connection to a server: the answers that it owes, the state of its session, and its holder. frames.ts cuts the
 * input into messages, server-messages.ts interprets them, and answers.ts passes them on to the holder.
 */

import { closeCompleteBytes, closeStatement, query, terminateBytes } from "@quorate/wire/build.ts";
import { be, txIdle, txOpen } from "@quorate/wire/codec.ts";
import { readErrorFields, type WireError } from "@quorate/wire/errors.ts";
import type { Endpoint } from "../route/endpoint.ts";
import { deadLink, type Link, type LinkOwner, queueHighBytes } from "../transport/transport.ts";
import { Answers } from "./answers.ts";
import { Cancels } from "./cancels.ts";
import { ConnectionUsage } from "./connection-usage.ts";
import { readShardNotice } from "./extension-protocol.ts";
import { Frames } from "./frames.ts";
import type { ConnectionOwner, Holder, InternalResult } from "./holder.ts";
import { Ledger, owed } from "./ledger.ts";
import type { MemoryEstimate } from "./memory-estimate.ts";
import { OwnQueries } from "./own-queries.ts";
import { Prepared } from "./prepared.ts";
import type { Finding, Progress, Receipt, Verdict } from "./receipts.ts";
import { replayReceipts } from "./replay.ts";
import type { Ended } from "./result.ts";
import type { ServerLogin } from "./server-login.ts";
import { handleNotification, handleStatus } from "./server-messages.ts";
import { ServerSession } from "./server-session.ts";

type FatalError = {
  readonly error: WireError;
  /** What the client has heard of them. */
  readonly told: Buffer | undefined;
};

export class Connection implements LinkOwner {
  readonly id: number;
  readonly owner: ConnectionOwner;
  readonly login: ServerLogin;
  readonly endpoint: Endpoint;
  readonly ledger = new Ledger();
  readonly statements = new Prepared();
  readonly answers = new Answers();
  readonly cancels = new Cancels();
  readonly state = new ServerSession();
  readonly usage: ConnectionUsage;
  readonly #frames = new Frames(this);
  readonly #ownQueries = new OwnQueries();
  #link!: Link;
  #phase: "login" | "ready" | "retired" | "closed" = "login";
  #lastWords: FatalError | undefined;
  /** A position that was committed before the requests in flight were sent. */
  #committedLsn = 0n;
  #isLost = false;
  #verdict: Verdict | undefined;

  constructor(id: number, owner: ConnectionOwner, login: ServerLogin, endpoint: Endpoint, nowMs: number) {
    this.id = id;
    this.owner = owner;
    this.login = login;
    this.endpoint = endpoint;
    this.usage = new ConnectionUsage(nowMs);
  }

  get link(): Link {
    return this.#link;
  }

  /** Its login begins when this link is there. */
  begins(link: Link): void {
    this.#link = link;
  }

  get phase(): "login" | "ready" | "retired" | "closed" {
    return this.#phase;
  }

  /** Its node no longer leads, or its link is lost. Answers may still come for a moment, but nothing more is sent. */
  get retired(): boolean {
    return this.#phase === "retired";
  }

  retire(): void {
    this.#phase = "retired";
  }

  /** Its node follows: what fails there is asked of the leader. */
  get reader(): boolean {
    return this.login.reader;
  }

  /** Of the process that it is a connection to. */
  get processId(): number {
    return this.login.processId;
  }

  /** ReadyForQuery's last one. */
  get status(): number {
    return this.state.status;
  }

  /** An extended-protocol error has come: the server ignores everything until Sync. */
  get skipping(): boolean {
    return this.ledger.mode === "skipping";
  }

  /** The server's last words, if it said any (57P01 …). */
  get lastWords(): WireError | undefined {
    return this.#lastWords?.error;
  }

  /** Nothing is owed, no transaction is open. */
  get idle(): boolean {
    return this.ledger.length === 0 && this.ledger.mode === "answering" && this.status === txIdle;
  }

  // --- its holder

  get holder(): Holder | undefined {
    return this.answers.holder;
  }

  give(holder: Holder, nowMs: number): void {
    this.answers.goTo(holder);
    this.usage.begins(holder, nowMs);
  }

  free(nowMs: number): void {
    this.answers.goTo(undefined);
    this.#frames.resume(); // its last client may have been too slow
    this.cancels.unbar();
    this.usage.ends(nowMs);
  }

  /** Closes it without a word to its holder. */
  abandon(reason: string): void {
    this.answers.goTo(undefined);
    this.close(reason);
  }

  /** Its session can't be cleaned: it ends. */
  dismiss(): void {
    this.answers.goTo(undefined);
    this.owner.dismiss(this, "its session can't be cleaned");
  }

  // --- queries of our own: their answers go to `done`, never to the client

  internal(sql: string, done: (result: InternalResult) => void, endsTransaction = false): void {
    this.statements.forgetUnnamed();
    this.internalMessages(query(sql), done, endsTransaction);
  }

  /** Messages of our own that bring one ReadyForQuery. */
  internalMessages(bytes: Buffer, done: (result: InternalResult) => void, endsTransaction = false): void {
    this.#ownQueries.add(done, endsTransaction);
    this.ledger.push(owed.internal);
    this.#link.send(bytes, 0, bytes.length);
  }

  /** What is being answered ends a client's transaction, or is one's own. */
  get answersClient(): boolean {
    return this.ledger.head !== owed.internal || this.#ownQueries.endsTransaction;
  }

  /** `done` isn't called if the connection is lost over it; likewise below. */
  discardSequences(done: () => void): void {
    this.usage.sequencesForgotten(); // what is sent behind it may draw anew
    this.internal("DISCARD SEQUENCES", ({ error }) => {
      if (this.#phase === "closed") {
        return;
      }
      if (error !== undefined) {
        this.close("another client's sequence values can't be discarded");
        return;
      }
      done();
    });
  }

  /** Ends the transaction of a client that has left. */
  rollBack(done: () => void): void {
    const ended = (): void => {
      if (this.#phase !== "closed") {
        done();
      }
    };
    this.internal("ROLLBACK", ended, true);
  }

  /** Makes its session as good as new. */
  clean(done: () => void): void {
    this.internal("DISCARD ALL", ({ error }) => {
      if (this.#phase === "closed") {
        return;
      }
      this.statements.clear();
      this.state.cleaned();
      this.usage.sequencesForgotten();
      if (error !== undefined) {
        this.close("its session can't be cleaned");
      } else {
        done();
      }
    });
  }

  /** Closes all shared statements. */
  closeShared(): void {
    for (const statement of this.statements.takeAll()) {
      const close = closeStatement(statement.serverName.toString());
      this.ledger.push(owed.closeHidden, undefined, statement);
      this.#link.send(close, 0, close.length);
    }
  }

  // --- what the server sends

  get plain(): boolean {
    return this.#phase === "ready" || this.#phase === "retired";
  }

  connected(): void {
    const bytes = this.owner.startup(this);
    this.#link.send(bytes, 0, bytes.length);
  }

  data(bytes: Buffer, start: number, end: number): void {
    this.#frames.data(bytes, start, end);
    const { holder } = this;
    if (holder !== undefined && holder.link.queued > queueHighBytes) {
      this.#frames.pause();
    }
  }

  /** Its holder has the beginning of a message, but not its end. */
  get inMessage(): boolean {
    return this.#frames.inMessage;
  }

  resumeReading(): void {
    this.#frames.resume();
  }

  /** Answers of our own that are due now. */
  sendMade(): void {
    const { ledger, answers } = this;
    for (;;) {
      const { head } = ledger;
      if (head === owed.closeMade) {
        if (answers.prelude()) {
          answers.forward(closeCompleteBytes, 0, 5);
        }
      } else if (head !== owed.copyEnd) {
        return;
      }
      ledger.pop();
    }
  }

  loginMessage(bytes: Buffer, start: number, end: number): void {
    const step = this.login.message(bytes, start, end);
    switch (step.kind) {
      case "wait":
        return;
      case "send":
        this.#link.send(step.bytes, 0, step.bytes.length);
        return;
      case "ready":
        this.state.reports(this.login.reported);
        this.#phase = "ready";
        this.owner.serverReady(this);
        return;
      case "failed":
        this.#phase = "closed";
        this.#link.close();
        this.owner.serverFailed(this, step.error, step.raw);
        return;
    }
  }

  /** An answer to a query of our own. */
  internalMessage(type: number, bytes: Buffer, start: number, end: number): boolean {
    if (type === be.notification) {
      return handleNotification(this, bytes, start, end);
    }
    if (type === be.notice && this.status === txOpen && this.holder?.link.whole !== undefined) {
      // We may have changed a timeout of the transaction, as after RESET. A shard tells each change only once.
      return readShardNotice(readErrorFields(bytes, start, end))?.kind === "begun";
    }
    if (type === be.parameterStatus) {
      handleStatus(this, bytes, start, end);
    } else {
      this.#ownQueries.message(type, bytes, start, end);
    }
    return false;
  }

  /** ReadyForQuery in [start, end); what is before it from `run` on hasn't been forwarded yet. */
  ready(bytes: Buffer, run: number, start: number, end: number): void {
    const { ledger, answers, holder } = this;
    const { head } = ledger;
    const status = bytes[start + 5] as number;
    this.owner.serverAnswered?.();
    if (head === owed.internal) {
      answers.forward(bytes, run, start);
      ledger.pop();
      this.state.is(status);
      this.cancels.noteHeld(false);
      if (ledger.length > 0) {
        this.sendMade();
      }
      this.#ownQueries.finish();
      return;
    }
    if (head !== owed.query && head !== owed.sync && head !== owed.functionCall) {
      this.broken(`unexpected ReadyForQuery (${head} ${ledger.length})`);
      return;
    }
    if (head === owed.query) {
      this.ran(answers.failed ? "failed" : "done");
    }
    ledger.pop();
    ledger.copyInEnds();
    this.state.is(status);
    this.cancels.requestDone(ledger.length === 0);
    const hold = holder?.beforeReady(status) === true;
    answers.failedNoMore();
    answers.result.becomes("fits");
    if (status === txIdle && answers.result.inParts) {
      answers.result.forgetParts();
    }
    if (holder === undefined) {
      return;
    }
    const { reported } = this.state;
    if (hold) {
      answers.forward(bytes, run, start);
    } else if (holder.reported === reported) {
      answers.forward(bytes, run, end);
    } else {
      answers.forward(bytes, run, start);
      holder.tell(reported);
      answers.forward(bytes, start, end);
    }
    answers.requestDone(ledger.length > 0);
    if (ledger.length > 0) {
      this.sendMade();
    }
    holder.afterReady();
  }

  /** What is first in the ledger has been executed, or has failed. */
  ran(ended: Ended): void {
    const { result } = this.answers;
    this.holder?.ran(this.ledger.fingerprint(0), result, ended);
    result.ends();
  }

  /** Rows have come. False: the client gets none of them. */
  passesRows(): boolean {
    const { result } = this.answers;
    if (result.state !== "fits") {
      return !result.hidden;
    }
    const limit = result.exceeds(this.owner.limits, this.ledger.fingerprint(0));
    return limit === undefined || this.holder?.tooLarge(limit) !== true;
  }

  copyInBegins(): void {
    this.ledger.copyInBegins();
    if (this.holder?.gone) {
      this.close("its client left before it sent its data");
    }
  }

  /** An error has come in the extended protocol whose Sync hasn't been sent. */
  skips(): void {
    this.ledger.skips();
    if (this.holder?.gone) {
      this.close("its client left in the middle of a request");
    }
  }

  /** The server ends the connection. `told`: what the client has heard of it. */
  says(error: WireError, told?: Buffer): void {
    this.#lastWords = { error, told };
  }

  drained(): void {
    this.holder?.serverDrained();
  }

  closed(reason: string): void {
    if (this.#link !== deadLink) {
      this.owner.serverGone(this);
    }
    this.lose(reason);
    this.#link = deadLink;
  }

  // --- answers that come from the log

  /** Call this before a request is sent while nothing is owed. */
  noteCommitted(lsn: bigint): void {
    this.#committedLsn = lsn;
  }

  get received(): Progress {
    return this.#frames.received;
  }

  /** Its holder waits, or has waited, for the leader to tell what it has committed. */
  get isLost(): boolean {
    return this.#isLost;
  }

  /** Undefined: the leader hasn't been asked. */
  get verdict(): Verdict | undefined {
    return this.#verdict;
  }

  /** Its server's answers won't come. It is closed when the leader has told what the requests in flight have committed. */
  lose(reason: string): void {
    const { ticket } = this.login;
    if (this.#isLost) {
      return;
    }
    if (!this.plain || ticket === undefined || this.#lastWords?.told || this.holder?.isInDoubt?.() !== true) {
      this.close(reason);
      return;
    }
    this.#isLost = true;
    this.#phase = "retired";
    this.#link.destroy();
    const lsn = this.#committedLsn > ticket.lsn ? this.#committedLsn : ticket.lsn;
    const { request } = this.received;
    const lost = { ticket, endpoint: this.endpoint, request, count: this.ledger.countReady(), lsn };
    this.owner.inquire(lost, (finding) => {
      if (this.#phase !== "closed") {
        this.#verdict = this.#judge(finding);
        this.close(reason);
      }
    });
    this.owner.serverClosed(this, reason);
  }

  #judge(finding: Finding): Verdict {
    if (finding.kind !== "final") {
      return { committed: "unknown", isLate: finding.kind === "late" };
    }
    const { receipts } = finding;
    const isAnswered = replayReceipts(this, receipts);
    if (!isAnswered) {
      const last = receipts.at(-1) as Receipt;
      const isOfFirst = last.request === this.received.request;
      const mayLeaveState = receipts.some((each) => each.mayLeaveState) || (isOfFirst ? false : undefined);
      // A client that has had the error of a request has also had what came before it.
      if (mayLeaveState !== false || !this.answers.failed) {
        return { committed: "something", mayLeaveState };
      }
    }
    // A foreign server commits its part of a transaction first, and no receipt tells of that.
    return finding.hasForeignTables === true && this.ledger.length > 0
      ? { committed: "unknown", isLate: false }
      : { committed: "nothing", mayActOutside: finding.mayActOutside, sinceError: !isAnswered };
  }

  /** Takes bytes that follow the received ones. */
  replay(bytes: Buffer): void {
    if (this.#phase !== "closed") {
      this.#frames.data(bytes, 0, bytes.length);
    }
  }

  dropIncomplete(): void {
    this.#frames.dropIncomplete();
  }

  broken(reason: string): void {
    this.close(`the server broke the protocol: ${reason}`);
  }

  /** Says goodbye. */
  end(): void {
    this.#phase = "closed";
    this.#link.send(terminateBytes, 0, terminateBytes.length);
    this.#link.close();
  }

  close(reason: string): void {
    if (this.#phase === "closed") {
      return;
    }
    const inLogin = this.#phase === "login";
    this.#phase = "closed";
    this.#link.destroy();
    const { holder } = this;
    this.answers.goTo(undefined);
    const unanswered = this.#ownQueries.takeAll();
    if (inLogin) {
      this.owner.serverFailed(this, lost(`could not connect to the server: ${reason}`), undefined);
    } else {
      this.owner.serverClosed(this, reason);
    }
    for (const each of unanswered) {
      each.fail(lost(reason));
    }
    holder?.serverLost(reason, this.#lastWords?.told);
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.add(this.#link.queued, this.ledger.length);
    this.statements.estimateMemory(estimate);
    this.#frames.estimateMemory(estimate);
    this.#ownQueries.estimateMemory(estimate);
  }
}

const lost = (reason: string): WireError => ({ severity: "FATAL", code: "08006", message: reason });

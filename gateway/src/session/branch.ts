/**
 * A session's use of server connections: it borrows one for a request, follows the answers, and gives it back unless the
 * session is pinned there. What is rare has files of its own: a lost server (loss.ts), a repeated request (repeats.ts), and
 * a follower that must catch up (catch-up.ts).
 */

import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { type Baseline, placeholdersSql } from "../backend/baseline.ts";
import type { Connection } from "../backend/connection.ts";
import type { Trouble } from "../backend/holder.ts";
import type { Pool } from "../backend/pool.ts";
import type { Ended, Result, ResultLimits } from "../backend/result.ts";
import { endsSession } from "../backend/server-login.ts";
import { type Change, mayBeMisread, type Reported, type Settings } from "../backend/settings.ts";
import type { Statement } from "../backend/statements.ts";
import type { Waiter } from "../backend/waiters.ts";
import { type Effect, pins, probedPins } from "../facts/statement-facts.ts";
import { sameEndpoint } from "../route/endpoint.ts";
import { isGatewaysOwn } from "../stats/meter.ts";
import type { Link } from "../transport/transport.ts";
import { mustCatchUp, mustCatchUpAgain, needsAnotherTurn, readsCurrent } from "./catch-up.ts";
import { isOfRest, tellOfLeftovers } from "./leftovers.ts";
import { mustConfirmDefaults } from "./login-defaults.ts";
import { look } from "./look.ts";
import { isInDoubt, serverLost } from "./loss.ts";
import { draining, leaving, looking, open, waiting } from "./phase.ts";
import { Pinning } from "./pinning.ts";
import {
  failBlockNotBegun,
  leaveFailing,
  losesServerBefore,
  repeat,
  sendAgain,
  takeBack,
  takesCareOf,
} from "./repeats.ts";
import type { Resume } from "./restore.ts";
import { restoreAll, restoreInTransaction } from "./restore.ts";
import { noteParts } from "./result-parts.ts";
import type { Session } from "./session.ts";
import { failTransaction, tooLarge } from "./too-large.ts";
import { askAboutOutside, findWriter, mayHaveWritten, notRepeated, waitedInVain } from "./writers.ts";

/** What nothing can undo: the connection ends with its client. */
const forGood = pins.lasting | pins.seed | pins.opaque | pins.session | pins.buffers;

/** Once it has had temporary objects, its process keeps as many buffers for them, whatever is set later. */
export const hasTempBuffers = ({ state }: Connection): boolean => state.settings.values.has("temp_buffers");

/** The server has ended the request, and continues itself. */
const endedAlone: WireError = wireError("ERROR", "57P01", "the server has ended this request", {
  detail: "Nothing was committed.",
  hint: "An administrator may have ended it on purpose (pg_terminate_backend).",
});

const goOnAfter: Resume = (branch) => branch.finishAndGoOn();

export class Branch implements Waiter {
  readonly session: Session;
  /** Connections to the present leader. */
  readonly pool: Pool;
  readonly pinning = new Pinning();
  #own: boolean;
  #from: Pool;
  #server: Connection | undefined;
  #seenLsn = 0n;
  #positionKnown = true;
  #lastReader: string | undefined;

  constructor(session: Session, pool: Pool, own: boolean) {
    this.session = session;
    this.pool = pool;
    this.#from = pool;
    this.#own = own;
  }

  get server(): Connection | undefined {
    return this.#server;
  }

  /** It takes only a new connection. */
  get own(): boolean {
    return this.#own;
  }

  get urgent(): boolean {
    return this.link.whole?.holds === true;
  }

  /** Where a connection is waited for, or was had from last. */
  get from(): Pool {
    return this.#from;
  }

  /** The highest position that the session has written or seen there, as far as reported. */
  get seenLsn(): bigint {
    return this.#seenLsn;
  }

  /** The follower that answered last. */
  get lastReader(): string | undefined {
    return this.#lastReader;
  }

  /** Nothing of the session is lost with this server. */
  survives(server: Connection): boolean {
    const { none, mayHaveLeftState } = this.pinning;
    return none
      ? !mayHaveLeftState && !this.#countsOnState(server)
      : this.session.host.listeners.survives(this, server);
  }

  /** Since the session was last idle, it has heard of something that outlasts the open transaction. */
  #countsOnState({ state, answers, reader }: Connection): boolean {
    const { settings, link } = this.session;
    const hasState = state.leftForGood || state.settingsChanged || settings.hasParts;
    const hasHeard = state.status !== txIdle || !answers.none;
    return hasState && hasHeard && !reader && link.whole === undefined;
  }

  // --- having a connection

  /** Finds out what a server reports with the session's settings, from an earlier login, `otherwise`, or from a server. */
  greet(otherwise?: Reported): void {
    const { session, pool } = this;
    const known = pool.known.greetings.get(this.#greetingKey);
    const reported = known?.reported ?? otherwise;
    if (reported === undefined || this.#own) {
      this.acquire((this.#own && session.readOnly ? session.host.reader(this) : undefined) ?? pool);
      return;
    }
    this.#noteBaseline(known?.defaults);
    session.greeted(reported);
    session.to(open);
  }

  get #greetingKey(): string {
    const { defaults } = this.baseline;
    return defaults === undefined ? this.settings.key : `${this.settings.key}\0${defaults.key}`;
  }

  /** A session of REST serves one caller after another, so it follows the defaults as they change. */
  #noteBaseline(defaults: Settings | undefined, placeholders?: Settings): void {
    const { baseline, session } = this;
    const isDoubtful =
      session.phase.kind === "greeting" && !this.#own && this.pool.account.mayHaveNewDefaults;
    baseline.note(baseline.defaults ?? (isOfRest(session) ? undefined : defaults), placeholders, isDoubtful);
  }

  /** At once, or `granted` comes later. */
  #ask(pool: Pool): Connection | undefined {
    this.#from = pool;
    return pool.host.turns.enter(this, this.session.host.nowMs()) ? pool.acquire(this) : undefined;
  }

  /** From this pool at once, or `granted` comes later. */
  acquire(pool: Pool): void {
    const server = this.#ask(pool);
    if (server !== undefined) {
      this.granted(server);
    } else if (this.session.phase.kind !== "greeting") {
      this.session.to(waiting);
    }
  }

  /** A server for the next message: at once, or undefined and `granted` later. */
  need(reads = false): Connection | undefined {
    const { session } = this;
    const { host, activity } = session;
    const held = this.#server;
    session.trace?.own?.begins();
    if (held !== undefined) {
      if (this.awaitsReady(held, reads)) {
        session.to(draining);
        return undefined;
      }
      if (held.reader ? mustCatchUpAgain(this, held) : this.pool.gate.holding && host.listeners.holds(this)) {
        return undefined;
      }
      if (held.ledger.length === 0 && !session.unsynced) {
        activity.requestBegins(host.nowMs(), held.status !== txIdle);
      }
      return this.#prepared(held);
    }
    if (host.leaves(session)) {
      session.to(leaving);
      return undefined;
    }
    activity.asks(host.nowMs());
    const pool =
      reads && this.#positionKnown && !host.listeners.isParked(this)
        ? (host.reader(this) ?? this.pool)
        : this.pool;
    const server = this.#ask(pool);
    if (server === undefined) {
      session.to(waiting);
      return undefined;
    }
    this.#server = server;
    return this.#mustWait(server) ? undefined : this.#prepared(server);
  }

  /** Sends what must be in front of the next message. */
  #prepared(server: Connection): Connection {
    if (server.ledger.length === 0 && !this.session.unsynced && !server.retired) {
      server.noteCommitted(this.pool.target.appliedLsn);
    }
    if (this.link.whole !== undefined) {
      this.#givePlaceholders(server);
    }
    const order = server.reader ? undefined : this.link.takeOrder?.(server);
    if (order !== undefined) {
      server.internal(order.sql, ({ error }) => {
        if (error === undefined) {
          order.done();
        }
        void (server.phase !== "closed" && this.#afterOwnQuery(server));
      });
    }
    return this.withOwnSequences(server);
  }

  /** A shard session that keeps its connection gets no handover, but another shard may have made placeholders. */
  #givePlaceholders(server: Connection): void {
    const { state } = server;
    const { placeholders } = this.baseline;
    const lacks = state.defaults !== undefined && !state.placeholders.same(placeholders);
    if (lacks && server.idle && !this.session.unsynced && !server.retired) {
      server.internal(placeholdersSql([], placeholders), ({ error }) => {
        if (error === undefined) {
          state.notePlaceholders(placeholders);
        }
        void (server.phase !== "closed" && this.#afterOwnQuery(server));
      });
    }
  }

  #afterOwnQuery(server: Connection): void {
    const { session } = this;
    if (this.server === server && (session.gone || session.phase.kind === "draining")) {
      this.goOn();
    }
  }

  /** currval() must not show another client's value, so that is discarded in front of the next message. */
  withOwnSequences(server: Connection): Connection {
    if (server.usage.showsOthersDraws) {
      server.discardSequences(() => this.#afterOwnQuery(server));
    }
    return server;
  }

  /** It has just got this connection. True: something must happen there before its request. */
  #mustWait(server: Connection): boolean {
    if (mustConfirmDefaults(this, server)) {
      return true;
    }
    if (!server.reader) {
      return this.session.host.listeners.comesBack(this, server);
    }
    this.#lastReader = this.#from.node;
    return mustCatchUp(this, server);
  }

  granted(server: Connection): void {
    this.#server = server;
    if (this.gone) {
      this.leave();
    } else if (this.session.phase.kind === "greeting") {
      this.#greetedBy(server);
    } else if (!this.#mustWait(server)) {
      this.goOn();
    }
  }

  #greetedBy(server: Connection): void {
    if (!this.#own && this.pool.known.traits.loginTriggers && !this.#keepAsOwn(server)) {
      return;
    }
    const { reported, defaults, placeholders } = server.state;
    const key = this.#greetingKey;
    this.#noteBaseline(defaults, placeholders);
    this.session.greeted(reported);
    if (this.#own) {
      this.pinning.pin(pins.session);
    } else {
      // The defaults may have changed while this login was under way.
      if (!server.usage.isExpired) {
        this.pool.known.noteGreeting(key, reported, defaults);
      }
      this.letGo();
    }
    this.goOn();
  }

  /** Login triggers run for each session, so each gets a connection that is new; false: it is waited for. */
  #keepAsOwn(server: Connection): boolean {
    this.#own = true;
    if (server.usage.turns === 1) {
      return true;
    }
    this.#server = undefined;
    server.owner.release(server);
    this.acquire(this.pool);
    return false;
  }

  refused(error: WireError, raw: Buffer | undefined): void {
    if (this.#from !== this.pool) {
      this.acquire(this.pool);
      return;
    }
    this.pool.host.turns.leave(this);
    const { phase } = this.session;
    if (phase.kind === "greeting") {
      phase.greeted(error, raw);
    } else if (endsSession(error)) {
      this.session.fatal(waitedInVain(this.session, error));
    } else {
      this.session.failRequest(waitedInVain(this.session, error));
      this.goOn();
    }
  }

  losesServer(server: Connection): boolean | undefined {
    return this.session.phase.kind === "greeting" ? undefined : losesServerBefore(this, server);
  }

  /** The client doesn't want what it waits for any more. */
  cancelWaiting(error: WireError): void {
    this.#from.forget(this);
    this.#from = this.pool;
    this.refused(error, undefined);
  }

  /** The messages that were kept while waiting are sent. */
  goOn(): void {
    const { session } = this;
    if (session.gone) {
      this.finishRequest();
      return;
    }
    if (session.phase.keeps) {
      session.to(open);
    }
    if (this.repeatWaiting()) {
      session.input.goOn();
    }
  }

  /** Sends a request that has waited to be repeated. Returns true if the next message may follow now. */
  repeatWaiting(): boolean {
    const { session, server } = this;
    const { request } = session;
    const copy = request?.waiting;
    if (request === undefined || copy === undefined) {
      return true;
    }
    if (server === undefined) {
      this.acquire(this.pool);
      return false;
    }
    if (request.endedAt !== undefined && sameEndpoint(request.endedAt, server.endpoint)) {
      session.failRequest(endedAlone);
      this.finishRequest();
    } else if (request.interrupted !== undefined) {
      const writes = request.interrupted === "write";
      askAboutOutside(this, server, copy, (refusal) => {
        request.setInterrupted(false);
        // A read may still be harmless, which depends on what it calls.
        if (refusal !== undefined && writes) {
          this.#refuseRepeat(refusal);
          return;
        }
        if (refusal !== undefined && !request.mayHaveRun) {
          request.setMayHaveRun(true, true);
        }
        this.goOn();
      });
      return false;
    } else if (request.mayHaveRun) {
      findWriter(this, server, copy, (writer) => {
        if (writer === undefined) {
          request.setMayHaveRun(false);
          this.goOn();
          return;
        }
        this.#refuseRepeat(request.isRolledBack ? notRepeated : mayHaveWritten(writer));
      });
      return false;
    } else {
      request.waitsNoMore();
      sendAgain(this, server, request, copy, request.seen);
    }
    return !session.phase.keeps;
  }

  #refuseRepeat(error: WireError): void {
    this.session.failRequest(error);
    this.session.to(open);
    this.finishAndGoOn();
  }

  /** The connection no longer belongs to this session. The caller decides what happens to it. */
  takeServer(): Connection | undefined {
    const server = this.#server;
    this.#server = undefined;
    return server;
  }

  /** Between transactions, and with nothing that ties it there: another connection is as good, this one isn't. */
  swap(reason: string): void {
    this.takeServer()?.abandon(reason);
  }

  letGo(): void {
    const server = this.takeServer();
    if (server === undefined) {
      return;
    }
    if (this.session.input.pausedForServer) {
      this.session.input.serverDrained();
    }
    if (
      server.login.outdated ||
      server.state.leftForGood ||
      (server.state.usedTemp && hasTempBuffers(server))
    ) {
      server.dismiss();
    } else {
      server.owner.release(server);
    }
    this.pool.host.turns.leave(this);
  }

  yieldServer(): boolean {
    const { session, pinning } = this;
    const server = this.#server;
    if (server === undefined || pinning.pins !== pins.process || pinning.unsure || pinning.verbatim) {
      return false;
    }
    if (session.phase.kind !== "open" || session.unsynced || session.input.inParts) {
      return false;
    }
    if (!server.idle || server.cancels.pending) {
      return false;
    }
    pinning.unpin(pins.process);
    this.letGo();
    return true;
  }

  /** `waited`: for a connection. */
  clientLeft(waited: boolean): void {
    const { session } = this;
    const server = this.#server;
    if (waited) {
      this.#from.forget(this);
    }
    if (server === undefined) {
      session.host.clientGone(session);
      return;
    }
    if (this.dropUnfinished(server)) {
      return;
    }
    server.resumeReading();
    if (server.ledger.length === 0) {
      this.leave();
    }
  }

  /** A cancel request has been delivered. */
  cancelDone(server: Connection): void {
    server.cancels.delivered();
    if (this.#server !== server || server.ledger.length > 0 || server.cancels.pending) {
      return;
    }
    if (server.skipping || this.session.unsynced) {
      server.cancels.beLate(); // it would ignore the query, or answer it before the client's Sync
      return;
    }
    // What was sent may still arrive: it hits an empty query, not the next client's.
    server.internal("", () => {
      if (server.phase !== "closed") {
        this.finishRequest();
      }
    });
  }

  /** A message that went there in parts is complete. */
  hadAllOf(server: Connection | undefined): void {
    if (server !== undefined && server === this.#server && server.ledger.length === 0) {
      this.finishRequest();
    }
  }

  // --- ending a request

  /**
   * Whether the next request must wait for the answers in front of it. They may reset the session or change its
   * read level, it may need the leader, or its follower must become current again.
   */
  awaitsReady({ ledger, reader, state }: Connection, reads: boolean): boolean {
    const { session } = this;
    const mayNeedLeader =
      reader && ((!reads && !session.readOnly) || readsCurrent(session) || ledger.mayChangeSettings);
    // The server gets the settings of a new level only when the transaction that chose it has ended.
    const lacksLevel = session.settings.level.kind !== "leader" && !this.settings.same(state.settings);
    const waits = ledger.setsBack || ((mayNeedLeader || lacksLevel) && ledger.countReady() > 0);
    return waits && !session.unsynced && ledger.mode !== "copying in";
  }

  #transactionEnds(server: Connection): void {
    const { session } = this;
    const { settings } = session;
    session.activity.transactionEnds();
    this.tellChanges();
    const changes = session.transaction?.takeChanges();
    // What else is noted may be of a request that is still under way.
    if (server.ledger.length === 0) {
      session.transactionOver();
    }
    if (changes !== undefined && !server.answers.failed) {
      this.apply(changes);
    }
    const whole = settings.wholeOfParts(server.state.reported);
    if (whole === undefined) {
      return;
    }
    this.apply(whole);
    settings.partsKnown();
  }

  /** ReadyForQuery has been forwarded or held back. If nothing else is owed, the connection is given back or kept. */
  finishRequest(): void {
    const { session, server } = this;
    if (server === undefined) {
      return;
    }
    const { request, activity, host } = session;
    if (request?.redo === "elsewhere") {
      leaveFailing(this, server);
      repeat(this);
      return;
    }
    if (session.phase.kind === "draining" && server.ledger.countReady() === 0) {
      request?.namesKnown();
      if (server.reader && server.idle && !session.unsynced) {
        session.to(open);
        this.finishAndGoOn(); // what waits chooses its own server
        return;
      }
      if (server.ledger.length === 0) {
        session.requestOver(); // what waits now isn't made again together with it
      }
      this.goOn();
      return;
    }
    if (server.ledger.length > 0) {
      if (session.gone) {
        this.dropUnfinished(server);
      }
      return;
    }
    if (server.cancels.barred && !server.retired && !session.gone) {
      if (server.cancels.pending) {
        return; // cancelDone comes back here
      }
      server.cancels.unbar();
      if (session.phase.kind === "parting") {
        session.to(open);
      }
      this.finishAndGoOn();
      return;
    }
    const nowMs = host.nowMs();
    if (server.status === txIdle) {
      host.requestDone(nowMs - activity.arrivedAtMs);
    }
    session.trace?.answered(server.status !== txIdle, nowMs - activity.arrivedAtMs);
    activity.answered(nowMs, server.status !== txIdle);
    session.requestOver();
    if (session.gone) {
      if (!this.dropUnfinished(server)) {
        this.leave();
      }
    } else if (server.retired) {
      this.#leaveRetired(server);
    } else if (this.#isFree(server)) {
      this.#restOrLook(server);
    }
  }

  finishAndGoOn(): void {
    this.finishRequest();
    if (!this.session.phase.keeps) {
      this.goOn();
    }
  }

  /** Nothing is under way there. */
  #isFree(server: Connection): boolean {
    const { session } = this;
    return (
      server.idle && !session.unsynced && !session.phase.keeps && session.input.goesTo !== server // hadAllOf comes back here
    );
  }

  #restOrLook(server: Connection): void {
    const { session, pinning } = this;
    if (server.cancels.takeLate()) {
      server.internal("", () => {
        if (server.phase !== "closed") {
          this.finishAndGoOn();
        }
      });
      return;
    }
    if (pinning.unsure) {
      pinning.sure();
      session.to(looking);
      look(this, server, () => {
        session.to(open);
        this.finishAndGoOn();
      });
    } else if (pinning.none && !server.cancels.pending) {
      this.letGo();
    } else if (pinning.pins === pins.listen) {
      session.host.listeners.rests(this);
    }
  }

  /** A node that no longer leads has answered everything. If it still has session state, that is lost. */
  #leaveRetired(server: Connection): void {
    const { session, pinning } = this;
    if (server.status !== txIdle || session.unsynced || !pinning.none || pinning.unsure) {
      server.close("another node leads now");
    } else {
      this.letGo();
      this.goOn();
    }
  }

  // --- after the client has left

  /**
   * A request that the client has left unfinished can never end: it is cancelled, and the connection is closed (true).
   * Whole requests in front of it may finish first, within the limits (session-sweep.ts).
   */
  dropUnfinished(server: Connection): boolean {
    const { session } = this;
    const { ledger } = server;
    const isNext = session.unsynced
      ? ledger.countReady() === 0
      : session.input.goesTo !== undefined && ledger.countReady() <= 1;
    if (!isNext && ledger.mode === "answering") {
      return false;
    }
    session.host.cancelAndClose(server, "its client left in the middle of a request");
    return true;
  }

  /** Nothing is owed any more. The server's session is cleaned for the next client, or ended if it can't be. */
  leave(): void {
    const { server, session, pinning } = this;
    if (server === undefined) {
      return;
    }
    const goOn = (): void => {
      if (server.phase !== "closed") {
        this.leave();
      }
    };
    if (server.status !== txIdle) {
      server.rollBack(goOn);
      return;
    }
    const unclean = !pinning.none || pinning.unsure || server.state.settingsChanged;
    if ((pinning.pins & forGood) !== 0 || server.state.leftForGood || (unclean && hasTempBuffers(server))) {
      this.takeServer();
      server.dismiss();
      session.host.clientGone(session);
      return;
    }
    if (unclean) {
      pinning.clear();
      server.clean(goOn);
      return;
    }
    if (server.cancels.pending) {
      return; // cancelDone comes back here
    }
    if (server.cancels.takeLate()) {
      server.internal("", goOn);
      return;
    }
    this.letGo();
    session.host.clientGone(session);
  }

  // --- for its connection

  get gone(): boolean {
    return this.session.gone;
  }

  get link(): Link {
    return this.session.link;
  }

  get processId(): number {
    return this.session.processId;
  }

  get settings(): Settings {
    return this.session.settings.now;
  }

  get startup(): Settings {
    return this.session.settings.given;
  }

  get baseline(): Baseline {
    return this.session.baseline;
  }

  get reported(): Reported {
    return this.session.settings.told;
  }

  tell(reported: Reported): void {
    this.session.settings.tell(reported, this.session.link);
  }

  completed(effect: Effect, rolledBack: boolean): void {
    const { pinning } = this;
    if (effect.kind === "commit" && !rolledBack) {
      pinning.noteCommit();
    }
    switch (effect.kind) {
      case "discard-all":
        this.apply(["reset-all", { name: "role", value: null }]);
        pinning.unpin(~forGood);
        this.#forgetStatements();
        return;
      case "deallocate-all":
        pinning.doubtIfPinned();
        this.#forgetStatements();
        return;
      case "discard-sequences":
        pinning.unpin(pins.sequence);
        return;
      default: {
        const changes = this.session.ensureTransaction().completed(effect, rolledBack);
        if (changes !== undefined) {
          this.apply(changes);
        }
        if (effect.kind === "set" && mayBeMisread(effect.name, effect.value, this.settings, this.reported)) {
          pinning.pin(pins.opaque);
        }
      }
    }
  }

  /** A statement has ended. It is counted for the console, for traces, and for the limits of results. */
  ran(fingerprint: number, result: Result, ended: Ended): void {
    const { session, pool } = this;
    if (fingerprint === 0) {
      return;
    }
    const { limits, account, host } = pool;
    const ms = session.activity.executed(session.host.nowMs(), fingerprint);
    const { whole, shard } = session.link;
    if (whole?.meter === undefined) {
      const { now } = session.settings;
      const tenant = session.transaction?.tenantOfStatement(now, this.#server?.ledger.takeTenant()) ?? now;
      host.queries.ran(fingerprint, account, ms, result, ended === "failed", tenant);
    } else if (!isGatewaysOwn(whole.meter, session.link.hasWrittenQuery)) {
      whole.meter.ran(shard as string, fingerprint, ms, result, ended === "failed");
    }
    session.trace?.ran(fingerprint, ms);
    if (limits.resultRows > 0 || limits.resultBytes > 0) {
      noteParts(result, fingerprint, account.mark, ended);
    }
  }

  /** A sharded session may hide the error of one of its parts, so it counts for itself what its client gets. */
  getsError(error: Buffer, fingerprint = 0, parsed?: Statement): void {
    const { queries } = this.pool.host;
    if (this.link.whole === undefined) {
      queries.outcomes.failed(queries.kindOf(fingerprint, parsed), error);
    }
  }

  tooLarge(limit: keyof ResultLimits): boolean {
    return tooLarge(this, this.#server as Connection, limit);
  }

  #forgetStatements(): void {
    const { statements } = this.session;
    const ledger = this.#server?.ledger;
    // What the client has parsed behind that statement stays.
    statements.keepOnly(ledger?.namesOwed(statements.named));
    ledger?.forgetAnsweredStatements();
    if (this.pinning.verbatim) {
      this.pinning.doubt(); // those have the client's own names on the server
    } else {
      this.pinning.unpin(pins.prepared);
    }
    this.#server?.statements.distrust();
  }

  /** Settings have changed, here and on the server. */
  apply(changes: readonly Change[]): void {
    for (const change of changes) {
      if (change !== "reset-all" && change.name.includes(".")) {
        this.pool.known.noteCustomNames([change.name]);
      }
    }
    this.session.settings.change(changes, this.pool.host.readWaitMs);
    this.#server?.state.change(changes);
  }

  /** The transaction has ended, or is lost: what it may have changed counts for others. */
  tellChanges(): void {
    const { transaction } = this.session;
    if (transaction?.changesDefaults) {
      this.pool.host.defaultsChanged();
    }
    if (transaction?.changesDefinitions) {
      this.pool.known.forgetFunctions();
    }
  }

  undo(name: string, statement: Statement | undefined): void {
    this.session.statements.set(name, statement);
  }

  notBound(statement: Statement): void {
    this.session.transaction?.notBound(statement);
  }

  notNamed(): void {
    this.pinning.verbatimNoMore();
  }

  /** What the next message waits for is known, or the server needs a Sync or data that may be among what is kept. */
  wake(): void {
    if (this.#server?.skipping) {
      this.session.request?.askFailed();
    }
    const { kind } = this.session.phase;
    if (kind === "draining" || (kind === "parting" && this.#server?.ledger.mode === "copying in")) {
      this.goOn();
    }
  }

  /** A server has shown, or written, everything up to there. */
  noteSeen(lsn: bigint): void {
    if (lsn > this.#seenLsn) {
      this.#seenLsn = lsn;
    }
  }

  /** False: a leader must answer once, and say how far it showed, before a follower may. */
  setPositionKnown(known: boolean): void {
    this.#positionKnown = known;
  }

  /** The session takes the read level that its server has reported. */
  followLevel(server: Connection): void {
    const { settings } = this.session;
    const { kind } = settings.level;
    settings.followLevel(server.state.reported, this.pool.host.readWaitMs);
    if (settings.level.kind === "session") {
      this.noteSeen(server.state.shownLsn);
      if (kind !== "session") {
        this.setPositionKnown(false); // what it did before wasn't reported
      } else if (!server.reader) {
        this.setPositionKnown(true);
      }
    }
  }

  /** ReadyForQuery has come. Returns true to hold it back, if the client is to be told later. */
  beforeReady(status: number): boolean {
    const server = this.#server as Connection;
    const { session, pinning } = this;
    const { request } = session;
    if (server.reader) {
      needsAnotherTurn(this);
    }
    if (request?.redo === "elsewhere") {
      request.noteSeen(server.answers.seen);
      return true;
    }
    this.#noteBaseline(server.state.defaults, server.state.placeholders);
    this.followLevel(server);
    if (
      status === txOpen &&
      server.answers.result.state === "refused" &&
      failTransaction(this, server, goOnAfter)
    ) {
      return true;
    }
    if (status !== txIdle) {
      return status === txOpen && restoreInTransaction(this, server, goOnAfter);
    }
    request?.doubtBegin();
    // A client that is pinned for something that a check would find is checked when the SQL text says that it may be
    // over. A listener is checked at once, because it may be parked or moved to the next leader.
    const hasChanged = server.state.takeChange();
    if (hasChanged && session.transaction?.doesOther && (pinning.pins & probedPins & ~pins.listen) === 0) {
      pinning.doubt();
    }
    if (hasChanged && (pinning.unsure || session.transaction?.doesOther)) {
      pinning.expectMore();
    }
    // On a follower, a pin would make all later writes of the session fail. That connection is closed instead.
    if (server.state.leftForGood && (!server.reader || session.readOnly)) {
      pinning.pin(pins.lasting);
    }
    pinning.noteCommit();
    if (pinning.unsure || !pinning.none) {
      tellOfLeftovers(session);
    }
    if (server.usage.showsOwnDraws && isOfRest(session)) {
      server.usage.disownDraws();
    }
    this.#transactionEnds(server);
    return failBlockNotBegun(this) || restoreAll(this, server, goOnAfter);
  }

  afterReady(): void {
    const server = this.#server;
    if (server !== undefined && server.ledger.length > 0) {
      // The time limits hold for each request and transaction of a pipeline, and not for all of it.
      this.session.activity.requestBegins(this.session.host.nowMs(), server.status !== txIdle);
    }
    this.finishRequest();
    this.link.whole?.answered();
  }

  takesCareOf(trouble: Trouble): boolean {
    return takesCareOf(this, this.#server as Connection, trouble);
  }

  takeBack(): void {
    if (this.#server !== undefined) {
      takeBack(this, this.#server);
    }
  }

  serverDrained(): void {
    this.session.input.serverDrained();
  }

  isInDoubt(): boolean {
    return this.#server !== undefined && isInDoubt(this, this.#server);
  }

  serverLost(reason: string, lastError: Buffer | undefined): void {
    this.baseline.note(undefined, this.#server?.state.placeholders);
    this.session.input.restGoesTo(undefined);
    if (!this.session.host.listeners.serverLost(this, lastError !== undefined)) {
      serverLost(this, this.takeServer(), reason, lastError);
    }
  }
}

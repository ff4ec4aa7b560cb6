/** A session on its cluster: the server connection that it holds, and what ties it there. */

import { txIdle } from "@quorate/wire/codec.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { Trouble } from "../backend/holder.ts";
import type { Pool } from "../backend/pool.ts";
import type { Ended, Result, ResultLimits } from "../backend/result.ts";
import { endsSession } from "../backend/server-login.ts";
import { type Change, mayBeMisread, type Reported, type Settings } from "../backend/settings.ts";
import type { Statement } from "../backend/statements.ts";
import type { Waiter } from "../backend/waiters.ts";
import { type Effect, pins } from "../facts/statement-facts.ts";
import type { Link } from "../transport/transport.ts";
import { mustCatchUp, mustCatchUpAgain } from "./catch-up.ts";
import { dropUnfinished, hasTempBuffers, leave } from "./leaving.ts";
import { serverLost } from "./loss.ts";
import { withOwnSequences } from "./own-sequences.ts";
import { draining, leaving, open, waiting } from "./phase.ts";
import { Pinning } from "./pinning.ts";
import { ran } from "./ran.ts";
import { afterReady, awaitsReady, beforeReady } from "./ready.ts";
import { losesServerBefore, takeBack, takesCareOf } from "./repeats.ts";
import type { Session } from "./session.ts";
import { tooLarge } from "./too-large.ts";
import { repeatWaiting } from "./waiting-request.ts";
import { waitedInVain } from "./writers.ts";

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

  // --- having a connection

  /** Finds out what a server reports with the session's settings, from an earlier login or from a server. */
  greet(): void {
    const { session, pool } = this;
    const known = pool.known.greetings.get(this.settings.key);
    if (known === undefined || this.#own) {
      this.acquire((this.#own && session.readOnly ? session.host.reader(this) : undefined) ?? pool);
      return;
    }
    session.greeted(known);
    session.to(open);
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
      if (awaitsReady(this, held, reads)) {
        session.to(draining);
        return undefined;
      }
      if (held.reader && mustCatchUpAgain(this, held)) {
        return undefined;
      }
      if (held.ledger.length === 0 && !session.unsynced) {
        activity.requestBegins(host.nowMs(), held.status !== txIdle);
      }
      return withOwnSequences(this, held);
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
    return this.#mustWait(server) ? undefined : withOwnSequences(this, server);
  }

  /** It has just got this connection. True: something must happen there before its request. */
  #mustWait(server: Connection): boolean {
    if (!server.reader) {
      return this.session.host.listeners.comesBack(this, server);
    }
    this.#lastReader = this.#from.node;
    return mustCatchUp(this, server);
  }

  granted(server: Connection): void {
    this.#server = server;
    if (this.gone) {
      leave(this);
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
    this.session.greeted(server.state.reported);
    if (this.#own) {
      this.pinning.pin(pins.session);
    } else {
      this.pool.known.noteGreeting(this.settings.key, server.state.reported);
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
      afterReady(this);
      return;
    }
    if (session.phase.keeps) {
      session.to(open);
    }
    if (repeatWaiting(this)) {
      session.input.goOn();
    }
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
    if (server.login.outdated || (server.state.usedTemp && hasTempBuffers(server))) {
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
    if (dropUnfinished(this, server)) {
      return;
    }
    server.resumeReading();
    if (server.ledger.length === 0) {
      leave(this);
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
        afterReady(this);
      }
    });
  }

  /** A message that went there in parts is complete. */
  hadAllOf(server: Connection | undefined): void {
    if (server !== undefined && server === this.#server && server.ledger.length === 0) {
      afterReady(this);
    }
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

  get reported(): Reported {
    return this.session.settings.told;
  }

  tell(reported: Reported): void {
    this.session.settings.tell(reported, this.session.link);
  }

  completed(effect: Effect, rolledBack: boolean): void {
    const { pinning } = this;
    switch (effect.kind) {
      case "discard-all":
        this.apply(["reset-all"]);
        this.#forgetStatements();
        pinning.unpin(~(pins.seed | pins.load | pins.opaque | pins.session | pins.buffers));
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

  ran(fingerprint: number, result: Result, ended: Ended): void {
    ran(this, fingerprint, result, ended);
  }

  tooLarge(limit: keyof ResultLimits): boolean {
    return tooLarge(this, this.#server as Connection, limit);
  }

  #forgetStatements(): void {
    this.session.statements.keepOnly(undefined);
    this.pinning.verbatimNoMore();
    this.pinning.unpin(pins.prepared);
    this.#server?.statements.clear();
  }

  /** Settings have changed, here and on the server. */
  apply(changes: readonly Change[]): void {
    for (const change of changes) {
      if (change !== "reset-all" && change.name.includes(".")) {
        this.pool.known.noteCustomNames([change.name]);
      }
    }
    this.session.settings.change(changes);
    this.#server?.state.change(changes);
  }

  /** The transaction has ended, or is lost: what it may have changed counts for others. */
  tellChanges(): void {
    const { transaction } = this.session;
    if (transaction?.changesDefaults) {
      this.pool.host.defaultsChanged();
    }
    if (transaction?.changesDefinitions) {
      this.pool.definitionsChanged();
    }
  }

  undo(name: string, statement: Statement | undefined): void {
    this.session.statements.set(name, statement);
  }

  notNamed(): void {
    this.pinning.verbatimNoMore();
  }

  described(statement: Statement, shape: number): void {
    this.session.statements.ensureTold().noteRows(statement, shape);
  }

  describedTypes(statement: Statement, types: Buffer): void {
    this.session.statements.ensureTold().noteTypes(statement, types);
  }

  /** The server ignores everything up to a Sync that has not been sent yet: it may be among what is kept. */
  serverSkips(): void {
    if (this.session.phase.kind === "draining") {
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

  beforeReady(status: number): boolean {
    return beforeReady(this, this.#server as Connection, status);
  }

  afterReady(): void {
    afterReady(this);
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

  serverLost(reason: string, lastError: Buffer | undefined): void {
    this.session.input.restGoesTo(undefined);
    serverLost(this, this.takeServer(), reason, lastError);
  }
}

/**
 * A session that only its LISTEN ties to a server. While it is idle it is parked: the hub listens for it, and it has no
 * connection. Before its next request it gets one that listens on its channels. So every statement runs where the
 * session really listens, and means what it means in PostgreSQL.
 *
 * If the connection that listens for it is lost and has a voucher, the session is "redeeming": the hub asks the next
 * leader whether it has missed anything. Then it is parked, or it ends.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { InternalResult } from "../backend/holder.ts";
import { takers } from "../backend/holder.ts";
import { pins } from "../facts/statement-facts.ts";
import type { Branch } from "../session/branch.ts";
import { looking, open, preparing } from "../session/phase.ts";
import { Cutover } from "./cutover.ts";
import type { Hub, Subscriber } from "./hub.ts";
import { channelOf, listenSql, payloadOf } from "./notification.ts";

/** What a client may leave unread. The hub can't wait for it, because the others would wait, too. */
const maxUnreadBytes = 8 * 1024 * 1024;
/** A session with more keeps its own connection, so that its channels take none of the gateway's memory. */
const maxChannels = 10_000;
/** After an attempt to park has failed. */
const againMs = 10_000;

const mayBeLost = (reason: string): WireError =>
  wireError("FATAL", "57P01", `notifications may have been lost: ${reason}`, {
    hint: "Connect again, LISTEN, and then read what you may have missed.",
  });

export class Listener implements Subscriber {
  readonly branch: Branch;
  readonly #hub: Hub;
  #state: "own" | "parking" | "parked" | "returning" | "redeeming" = "own";
  #channels: readonly string[] = [];
  #cutover: Cutover | undefined;
  /** What follows the cutover, once the query that has sent the mark is answered. */
  #afterCutover: (() => void) | undefined;
  #notBeforeMs = 0;

  constructor(branch: Branch, hub: Hub) {
    this.branch = branch;
    this.#hub = hub;
  }

  get channels(): readonly string[] {
    return this.#channels;
  }

  get isParked(): boolean {
    return this.#state === "parked" || this.#state === "redeeming";
  }

  /** The hub has nothing to do with it now. */
  get isOnItsOwn(): boolean {
    return this.#state === "own";
  }

  /** The hub passes bytes on as they are, and a mark is a commit, which an old server of an import shouldn't get. */
  get canPark(): boolean {
    const { session, server, pinning, pool, reported } = this.branch;
    return (
      this.#state === "own" &&
      server !== undefined &&
      pinning.pins === pins.listen &&
      !(pinning.unsure || pinning.verbatim || session.unsynced || session.input.inParts) &&
      session.phase.kind === "open" &&
      session.link.queued === 0 &&
      session.link.whole?.rests !== false &&
      server.idle &&
      server.phase === "ready" &&
      !(server.cancels.pending || server.cancels.barred) &&
      server.endpoint.foreign === undefined &&
      reported.get("client_encoding") === "UTF8" &&
      reported.get("server_encoding") !== "SQL_ASCII" &&
      pool.gate.open &&
      pool.host.nowMs() >= this.#notBeforeMs
    );
  }

  park(): void {
    const { branch } = this;
    const server = branch.server as Connection;
    this.#state = "parking";
    branch.session.to(looking);
    this.#ask(
      server,
      `SELECT pg_catalog.pg_listening_channels() LIMIT ${maxChannels + 1}`,
      ({ error, rows }) => {
        if (error !== undefined || rows.length > maxChannels || !this.#hub.isOpen) {
          return this.#stay();
        }
        this.#channels = rows.flatMap(([name]) => name ?? []);
        this.#hub.subscribe(this, () => {
          if (this.#state === "parking" && !branch.gone) {
            this.#cutOver(
              server,
              [],
              () => this.#letGo(server),
              () => this.#stay(server),
            );
          }
        });
      },
    );
  }

  /** It is parked, and has got this connection for a request. */
  comeBack(server: Connection): void {
    const { session } = this.branch;
    session.to(open);
    session.to(preparing);
    if (this.#state === "redeeming" || !this.#hub.isOpen) {
      return; // `isRedeemed` comes back here
    }
    this.#state = "returning";
    const back = (): void => {
      this.#hub.unsubscribe(this);
      this.#endMarks(server);
    };
    this.#cutOver(server, this.#channels, back, (error) => {
      this.#rest("parked");
      this.branch.swap("it can't listen");
      session.to(open);
      session.failRequest(error);
      this.branch.goOn();
    });
  }

  /** Its client has gone. */
  end(): void {
    this.#hub.unsubscribe(this);
    this.#rest("own");
  }

  // --- a planned change of the leader

  /** The connection that has given the session all its notifications so far, unless it is in the middle of a cutover. */
  #sourceOf(own: Connection | undefined, hub: Connection | undefined): Connection | undefined {
    const [old, next] = this.#state === "own" || this.#state === "parking" ? [own, hub] : [hub, own];
    if (this.#cutover === undefined || this.#cutover.isUntouched) {
      return old;
    }
    return this.#cutover.isOver ? next : undefined;
  }

  #isVouchedFor(source: Connection | undefined): source is Connection {
    const { pinning, reported } = this.branch;
    return (
      source !== undefined &&
      (source.state.voucher?.channels.length ?? 0) > 0 &&
      !(source.state.settingsChanged || source.state.leftForGood) &&
      pinning.onlyListens &&
      reported.get("client_encoding") === "UTF8"
    );
  }

  /** Whether the session can go on if its own connection is lost. */
  survives(server: Connection): boolean {
    return this.#state === "redeeming" || this.#isVouchedFor(this.#sourceOf(server, this.#hub.vouched));
  }

  /** It survives the loss of its connection. Returns false if the client's own requests may have been there. */
  leaveServer(): boolean {
    const server = this.branch.server as Connection;
    if (this.#state === "own") {
      this.#redeem(server);
      return false;
    }
    if (this.#state !== "redeeming") {
      void (this.#sourceOf(server, undefined) === server ? this.#redeem(server) : this.#rest("parked"));
    }
    this.#goOnWithout(server);
    return true;
  }

  #redeem(source: Connection): void {
    if (source === this.branch.server) {
      this.#hub.unsubscribe(this);
      this.#channels = source.state.voucher?.channels.filter((each) => each !== this.#hub.markChannel) ?? [];
    }
    this.#rest("redeeming");
    // What the hub hears for it is held until the proof has come.
    this.#cutover = new Cutover("", (message) => this.#deliver(message));
    this.#cutover.newHasMark();
    this.#hub.redeem(source, [this]);
  }

  /** Only queries of our own were on this connection. */
  #goOnWithout(server: Connection): void {
    const { branch } = this;
    if (server.state.voucher !== undefined) {
      this.#hub.redeem(server, []);
    }
    branch.swap("its leader hands over");
    branch.pool.host.turns.leave(branch);
    branch.goOn();
  }

  losesHub(hub: Connection): boolean {
    const { server, gone } = this.branch;
    const source = this.#sourceOf(server, hub);
    if (gone || !this.#isVouchedFor(source)) {
      return false;
    }
    const isParked = this.#state === "parked";
    this.#redeem(source);
    if (server !== undefined && !isParked) {
      this.#goOnWithout(server);
    }
    return true;
  }

  isRedeemed(): void {
    const { branch } = this;
    this.#cutover?.oldHasMark();
    if (this.#state !== "redeeming") {
      return; // its client doesn't read
    }
    this.#rest("parked");
    if (branch.server !== undefined && !branch.gone) {
      this.comeBack(branch.server);
    }
  }

  // --- what the hub says

  hears(message: Buffer): void {
    const cutover = this.#cutover;
    if (this.#state === "parked") {
      this.#deliver(message);
    } else if (this.#state === "returning") {
      cutover?.fromOld(message);
    } else {
      cutover?.fromNew(message);
    }
    this.#checkHeld();
  }

  hearsMark(): void {
    this.#markCame(this.#state === "returning" ? "old" : "new");
  }

  isCutOff(reason: string): void {
    if (this.#state === "parking" && this.#cutover === undefined) {
      this.#stay();
    } else {
      this.#lose(`the server connection that listened for this session has ended (${reason})`);
    }
  }

  // --- its steps

  #deliver(message: Buffer): void {
    const { session } = this.branch;
    session.link.send(message, 0, message.length);
    if (session.link.queued > maxUnreadBytes) {
      this.#lose("the client doesn't read them");
    }
  }

  #checkHeld(): void {
    if ((this.#cutover?.heldBytes ?? 0) > maxUnreadBytes) {
      this.#lose("too many came while the session changed its server connection");
    }
  }

  #lose(reason: string): void {
    const { branch } = this;
    this.end();
    branch.swap("its listener is cut off");
    if (branch.gone) {
      branch.session.host.clientGone(branch.session);
    } else {
      branch.session.fatal(mayBeLost(reason));
    }
  }

  #rest(state: "own" | "parked" | "redeeming"): void {
    this.#hub.forgetMark(this.#cutover?.mark ?? "");
    this.#state = state;
    this.#cutover = undefined;
    this.#afterCutover = undefined;
    takers.delete(this.branch);
  }

  /** `done` is called only while the session still has this server, and its client. */
  #ask(server: Connection, sql: string, done: (result: InternalResult) => void): void {
    const { branch } = this;
    server.internal(sql, (result) => {
      if (server.retired) {
        server.close("another node leads now");
      } else if (server.phase === "closed" || branch.server !== server) {
        // The session hears of it as its holder, and ends.
      } else if (branch.gone) {
        branch.goOn();
      } else {
        done(result);
      }
    });
  }

  /** `failed`: nothing has changed, because the transaction was rolled back. */
  #cutOver(
    server: Connection,
    channels: readonly string[],
    done: () => void,
    failed: (error: WireError) => void,
  ): void {
    const { markChannel } = this.#hub;
    const cutover = new Cutover(this.#hub.expectMark(this), (message) => this.#deliver(message));
    const side = this.#state === "parking" ? "old" : "new";
    this.#cutover = cutover;
    takers.set(this.branch, (message) => {
      if (channelOf(message) !== markChannel) {
        void (side === "old" ? cutover.fromOld(message) : cutover.fromNew(message));
        this.#checkHeld();
      } else if (payloadOf(message) === cutover.mark) {
        this.#markCame(side);
      }
    });
    const sql = `${listenSql([...channels, markChannel])}; NOTIFY ${markChannel}, '${cutover.mark}'`;
    this.#ask(server, sql, ({ error }) => {
      if (error === undefined) {
        this.#afterCutover = done;
        this.#goOnIfOver();
      } else if (cutover.isUntouched) {
        failed(error);
      } else {
        this.#lose(error.message);
      }
    });
  }

  #markCame(side: "old" | "new"): void {
    if (side === "old") {
      this.#cutover?.oldHasMark();
    } else {
      this.#cutover?.newHasMark();
    }
    this.#goOnIfOver();
  }

  #goOnIfOver(): void {
    const next = this.#afterCutover;
    if (next !== undefined && this.#cutover?.isOver === true && !this.branch.gone) {
      this.#afterCutover = undefined;
      next();
    }
  }

  /** Whoever gets the connection next must neither hear its channels nor be hit by its client's cancel request. */
  #letGo(server: Connection): void {
    const { branch } = this;
    this.#ask(server, "UNLISTEN *", ({ error }) => {
      this.#rest("parked");
      const { cancels } = server;
      if (error !== undefined || cancels.pending || cancels.barred || cancels.takeLate()) {
        branch.swap("it may still listen, or be cancelled");
      }
      branch.session.to(open);
      branch.letGo();
      branch.goOn();
    });
  }

  /** The session keeps this connection. */
  #endMarks(server: Connection): void {
    this.#ask(server, listenSql([this.#hub.markChannel], "UNLISTEN"), ({ error }) => {
      if (error !== undefined) {
        return this.#lose(error.message);
      }
      this.#rest("own");
      this.branch.goOn();
    });
  }

  /** It couldn't be parked. `marked`: its server, if that was asked to listen for marks. */
  #stay(marked?: Connection): void {
    this.#hub.unsubscribe(this);
    this.#notBeforeMs = this.branch.pool.host.nowMs() + againMs;
    if (marked !== undefined) {
      this.#endMarks(marked);
      return;
    }
    this.#rest("own");
    // Without its server the session is about to end.
    if (!this.branch.gone && this.branch.server !== undefined) {
      this.branch.goOn();
    }
  }
}

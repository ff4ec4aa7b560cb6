/**
 * The one connection of a pool that listens for all its parked clients. It comes on top of the pool's size. After
 * a planned change of the leader, it takes over all the pool's listeners, and redeems their vouchers.
 */
import { randomBytes } from "node:crypto";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { type InternalResult, takers } from "../backend/holder.ts";
import { OwnWaiter } from "../backend/own-waiter.ts";
import type { Pool } from "../backend/pool.ts";
import { settingsOf } from "../backend/settings.ts";
import { readRedeemed, redeemSql, type Voucher } from "../backend/voucher.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import { channelOf, listenSql, payloadOf } from "./notification.ts";

export interface Subscriber {
  readonly channels: readonly string[];
  hears(message: Buffer): void;
  hearsMark(): void;
  /** Nothing more will come. */
  isCutOff(reason: string): void;
  /** The hub has lost this connection, which has a voucher. Returns true if the subscriber goes on. */
  losesHub(server: Connection): boolean;
  /** It has missed nothing, and the hub listens for it again. */
  isRedeemed(): void;
}

/** The voucher of a lost connection, and those who have heard all that this connection has got. */
type Claim = {
  readonly id: string;
  readonly endpoint: Endpoint;
  readonly sinceMs: number;
  readonly subscribers: Set<Subscriber>;
};

/** After a connection was refused or lost. */
const againMs = 2_000;
const lookAgainMs = 10;
/** A leader that has ended a connection, and doesn't hand over within this time, stays. */
const knownToStopWithinMs = 2_000;
/** For so long a new leader lets UNLISTEN wait for vouchers (REDEEM_WITHIN_MS of listeners.c). */
const redeemWithinMs = 3_000;

export class Hub extends OwnWaiter {
  override readonly settings = settingsOf(
    new Map([
      ["application_name", "quorate listeners"],
      ["client_encoding", "UTF8"],
      ["idle_session_timeout", "0"],
    ]),
  );
  readonly markChannel = `quorate_mark_${randomBytes(12).toString("hex")}`;
  readonly #pool: Pool;
  readonly #subscribers = new Set<Subscriber>();
  readonly #byChannel = new Map<string, Set<Subscriber>>();
  readonly #byMark = new Map<string, Subscriber>();
  /** The channels that have lost their last subscriber since the last UNLISTEN. */
  readonly #left = new Set<string>();
  #server: Connection | "wanted" | undefined;
  #claims: Claim[] = [];
  #isLooking = false;
  #redeeming = 0;
  #keepsChannelsUntilMs = 0;
  #marks = 0;
  #avoided: { readonly endpoint: Endpoint | undefined; readonly untilMs: number } | undefined;

  constructor(pool: Pool) {
    super();
    this.#pool = pool;
    takers.set(this, (message) => this.#hear(message));
  }

  /** The clients that wait may all be waiting for the connections of listeners. */
  override get urgent(): boolean {
    return true;
  }

  get isOpen(): boolean {
    return typeof this.#server === "object" && this.#server.phase === "ready";
  }

  get isRedeeming(): boolean {
    return this.#claims.length + this.#redeeming > 0;
  }

  /** Its connection, if that has a voucher. */
  get vouched(): Connection | undefined {
    const server = this.#server;
    return typeof server === "object" && server.state.voucher !== undefined ? server : undefined;
  }

  open(): void {
    const { endpoint, untilMs = 0 } = this.#avoided ?? {};
    const isAvoided = this.#pool.host.nowMs() < untilMs && sameEndpoint(endpoint, this.#pool.endpoint);
    if (this.#server !== undefined || isAvoided) {
      return;
    }
    this.#server = "wanted";
    this.#pool.widen(true, "listeners");
    const server = this.#pool.acquire(this);
    if (server !== undefined) {
      this.granted(server);
    }
  }

  /** It has no subscribers. */
  close(): void {
    const server = this.#server;
    this.#server = undefined;
    this.#claims = [];
    this.#pool.widen(false, "listeners");
    if (server === "wanted") {
      this.#pool.forget(this);
    } else {
      server?.dismiss();
    }
  }

  granted(server: Connection): void {
    this.#server = server;
    if (!this.#sendClaims()) {
      this.#run(listenSql([this.markChannel]));
    }
  }

  refused({ message }: WireError): void {
    this.serverLost(message);
  }

  override serverLost(reason = "it was closed"): void {
    const { vouched } = this;
    const endpoint = typeof this.#server === "object" ? this.#server.endpoint : this.#pool.endpoint;
    this.#server = undefined;
    this.#avoided = { endpoint, untilMs: this.#pool.host.nowMs() + againMs };
    this.#pool.widen(false, "listeners");
    const all = [...this.#subscribers];
    this.#subscribers.clear();
    this.#byChannel.clear();
    this.#byMark.clear();
    this.#left.clear();
    if (vouched !== undefined) {
      this.redeem(vouched, []);
    }
    for (const each of all) {
      if (vouched === undefined || !each.losesHub(vouched)) {
        each.isCutOff(reason);
      }
    }
  }

  /** The subscribers hear `isRedeemed` or `isCutOff` when the next leader has seen this connection's voucher. */
  redeem({ state: { voucher }, endpoint }: Connection, subscribers: readonly Subscriber[]): void {
    const { id } = voucher as Voucher;
    const known = this.#claims.find((each) => each.id === id);
    const claim = known ?? { id, endpoint, sinceMs: this.#pool.host.nowMs(), subscribers: new Set() };
    if (known === undefined) {
      this.#claims.push(claim);
    }
    for (const each of subscribers) {
      claim.subscribers.add(each);
    }
    this.#lookLater();
  }

  /** The connections of one server are lost together, so their claims share a query. */
  #lookLater(): void {
    if (!this.#isLooking && this.#claims.length > 0) {
      this.#isLooking = true;
      this.#pool.host.later(lookAgainMs, () => this.#look());
    }
  }

  #takeClaims(isTaken: (claim: Claim) => boolean): Claim[] {
    const taken = this.#claims.filter(isTaken);
    this.#claims = this.#claims.filter((each) => !taken.includes(each));
    return taken;
  }

  #look(): void {
    const { endpoint, gate, host, limits } = this.#pool;
    const stays = (claim: Claim): boolean => sameEndpoint(claim.endpoint, endpoint);
    const isLate = (claim: Claim): boolean =>
      gate.over ||
      host.nowMs() - claim.sinceMs > (stays(claim) && !gate.holding ? knownToStopWithinMs : limits.waitMs);
    this.#isLooking = false;
    for (const each of this.#takeClaims(isLate).flatMap(({ subscribers }) => [...subscribers])) {
      each.isCutOff("no other leader has taken over in time");
    }
    if (!this.#sendClaims() && !this.#claims.every(stays)) {
      this.open();
    }
    this.#lookLater();
  }

  /** Returns false if the hub has no connection to a leader that could tell about any of them. */
  #sendClaims(): boolean {
    const server = this.#server;
    if (typeof server !== "object" || !this.isOpen) {
      return false;
    }
    const claims = this.#takeClaims(({ endpoint }) => !sameEndpoint(endpoint, server.endpoint));
    const subscribers = claims.flatMap((each) => [...each.subscribers]);
    if (claims.length === 0) {
      return false;
    }
    for (const each of subscribers) {
      this.#add(each);
    }
    const channels = new Set([this.markChannel, ...subscribers.flatMap((each) => each.channels)]);
    const ids = claims.map(({ id }) => id);
    this.#redeeming++;
    server.internal(redeemSql(ids, [...channels]), (result) => {
      this.#redeeming--;
      this.#keepsChannelsUntilMs = this.#pool.host.nowMs() + redeemWithinMs;
      this.#redeemed(server, claims, result);
    });
    return true;
  }

  #redeemed(server: Connection, claims: readonly Claim[], { error, rows }: InternalResult): void {
    const answer = error === undefined ? (rows[0]?.[0] ?? "") : "";
    const valid = readRedeemed(answer);
    for (const { id, subscribers } of claims) {
      for (const each of [...subscribers].filter((one) => this.#subscribers.has(one))) {
        if (valid.has(id)) {
          each.isRedeemed();
        } else {
          each.isCutOff(error?.message ?? "the next leader can't rule out that some were sent meanwhile");
        }
      }
    }
    if (error !== undefined || server.retired) {
      server.close(error?.message ?? "another node leads now");
    }
  }

  #add(subscriber: Subscriber): void {
    this.#subscribers.add(subscriber);
    for (const channel of subscriber.channels) {
      this.#byChannel.set(channel, (this.#byChannel.get(channel) ?? new Set<Subscriber>()).add(subscriber));
    }
  }

  /** It must be open. When `done` is called, all that is committed from then on will be heard. */
  subscribe(subscriber: Subscriber, done: () => void): void {
    this.#add(subscriber);
    this.#run(listenSql(subscriber.channels), done);
  }

  unsubscribe(subscriber: Subscriber): void {
    for (const { subscribers } of this.#claims) {
      subscribers.delete(subscriber);
    }
    if (!this.#subscribers.delete(subscriber)) {
      return;
    }
    for (const channel of subscriber.channels) {
      const others = this.#byChannel.get(channel);
      others?.delete(subscriber);
      if (others?.size === 0) {
        this.#byChannel.delete(channel);
        this.#left.add(channel);
      }
    }
    this.dropUnheard();
  }

  /** On a new leader this is put off, because UNLISTEN could wait for a voucher whose claim is queued after it. */
  dropUnheard(): void {
    if (this.isRedeeming || this.#pool.host.nowMs() < this.#keepsChannelsUntilMs) {
      return;
    }
    const unheard = [...this.#left].filter((channel) => !this.#byChannel.has(channel));
    this.#left.clear();
    if (unheard.length > 0) {
      this.#run(listenSql(unheard, "UNLISTEN"));
    }
  }

  /** The payload of a new mark, of which the subscriber will hear. */
  expectMark(subscriber: Subscriber): string {
    const mark = String(++this.#marks);
    this.#byMark.set(mark, subscriber);
    return mark;
  }

  forgetMark(mark: string): void {
    this.#byMark.delete(mark);
  }

  #hear(message: Buffer): void {
    const channel = channelOf(message);
    if (channel === this.markChannel) {
      this.#byMark.get(payloadOf(message))?.hearsMark();
      return;
    }
    for (const subscriber of this.#byChannel.get(channel) ?? []) {
      subscriber.hears(message);
    }
  }

  /** If it fails, the connection counts as lost. */
  #run(sql: string, done?: () => void): void {
    const server = this.#server;
    if (typeof server !== "object" || server.phase !== "ready") {
      return;
    }
    server.internal(sql, ({ error }) => {
      if (error !== undefined || server.retired) {
        server.close(error?.message ?? "another node leads now");
      } else if (server.phase !== "closed") {
        done?.();
      }
    });
  }
}

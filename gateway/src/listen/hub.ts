/** The one connection of a pool that listens for all its parked clients. It comes on top of the pool's size. */
import { randomBytes } from "node:crypto";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { takers } from "../backend/holder.ts";
import { OwnWaiter } from "../backend/own-waiter.ts";
import type { Pool } from "../backend/pool.ts";
import { settingsOf } from "../backend/settings.ts";
import { channelOf, listenSql, payloadOf } from "./notification.ts";

export interface Subscriber {
  readonly channels: readonly string[];
  hears(message: Buffer): void;
  hearsMark(): void;
  /** Nothing more will come. */
  isCutOff(reason: string): void;
}

/** After a connection was refused or lost. */
const againMs = 2_000;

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
  #server: Connection | "wanted" | undefined;
  #marks = 0;
  #notBeforeMs = 0;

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

  open(): void {
    if (this.#server !== undefined || this.#pool.host.nowMs() < this.#notBeforeMs) {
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
    this.#pool.widen(false, "listeners");
    if (server === "wanted") {
      this.#pool.forget(this);
    } else {
      server?.dismiss();
    }
  }

  granted(server: Connection): void {
    this.#server = server;
    this.#run(listenSql([this.markChannel]));
  }

  refused({ message }: WireError): void {
    this.serverLost(message);
  }

  override serverLost(reason = "it was closed"): void {
    this.#server = undefined;
    this.#notBeforeMs = this.#pool.host.nowMs() + againMs;
    this.#pool.widen(false, "listeners");
    const all = [...this.#subscribers];
    this.#subscribers.clear();
    this.#byChannel.clear();
    this.#byMark.clear();
    for (const each of all) {
      each.isCutOff(reason);
    }
  }

  /** It must be open. When `done` is called, all that is committed from then on will be heard. */
  subscribe(subscriber: Subscriber, done: () => void): void {
    this.#subscribers.add(subscriber);
    for (const channel of subscriber.channels) {
      this.#byChannel.set(channel, (this.#byChannel.get(channel) ?? new Set<Subscriber>()).add(subscriber));
    }
    this.#run(listenSql(subscriber.channels), done);
  }

  unsubscribe(subscriber: Subscriber): void {
    if (!this.#subscribers.delete(subscriber)) {
      return;
    }
    const unheard = subscriber.channels.filter((channel) => {
      const others = this.#byChannel.get(channel);
      others?.delete(subscriber);
      return others?.size === 0 && this.#byChannel.delete(channel);
    });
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

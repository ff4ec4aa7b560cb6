/** What comes from a client: handled at once, or kept while it waits; it is read no further when too much is kept. */

import { giveBuffer } from "@quorate/wire/buffer.ts";
import type { Connection } from "../backend/connection.ts";
import type { MemoryEstimate } from "../backend/memory-estimate.ts";
import { queueHighBytes } from "../transport/transport.ts";
import { Inbox } from "./inbox.ts";
import { consume } from "./requests.ts";
import type { Session } from "./session.ts";

/** So much is kept of what a client sends while it waits; then it is read no further. */
export const keptBytes = 64 * 1024;

export class Input {
  readonly #session: Session;
  readonly #inbox = new Inbox();
  #needs = 0;
  #left = 0;
  #goesTo: Connection | undefined;
  #pausedForServer = false;

  constructor(session: Session) {
    this.#session = session;
  }

  data(bytes: Buffer, start: number, end: number): void {
    const { phase } = this.#session;
    if (phase.keeps || this.#inbox.length > 0) {
      this.#keep(bytes, start, end, 0);
      if (phase.keeps || !this.#inbox.complete) {
        return;
      }
      this.#consumeInbox();
      return;
    }
    this.#consume(bytes, start, end);
  }

  #consume(bytes: Buffer, start: number, end: number): void {
    const session = this.#session;
    this.#needs = 0;
    const stopped = consume(session, bytes, start, end);
    if (stopped < end) {
      this.#keep(bytes, stopped, end, this.#needs);
    }
    const { server } = session.branch;
    if (server !== undefined && server.link.queued > queueHighBytes) {
      this.#pausedForServer = true;
      session.link.pause();
    }
  }

  /** The current message must be complete before it is handled, and has this length. */
  wants(length: number): void {
    this.#needs = length;
  }

  #consumeInbox(): void {
    const { length } = this.#inbox;
    const bytes = this.#inbox.take();
    this.#consume(bytes, 0, length);
    giveBuffer(bytes);
  }

  #keep(bytes: Buffer, start: number, end: number, needs: number): void {
    this.#inbox.add(bytes, start, end, needs);
    // Read on while there is little: only so is it noticed when the client leaves.
    if (this.#session.phase.keeps && this.#inbox.length > keptBytes) {
      this.#session.link.pause();
    }
  }

  /** These messages come before all that is kept. */
  putBack(messages: Buffer): void {
    const bytes = Buffer.concat([messages, this.#inbox.bytes]);
    this.#inbox.clear();
    this.#inbox.add(bytes, 0, bytes.length, 0);
  }

  /** What was kept is handled. */
  goOn(): void {
    if (this.#inbox.length > 0) {
      this.#consumeInbox();
    }
    if (!this.#session.phase.keeps) {
      this.#session.link.resume();
    }
  }

  /** The server takes more, or another one does. */
  serverDrained(): void {
    this.#pausedForServer = false;
    if (!this.#session.phase.keeps) {
      this.#session.link.resume();
    }
  }

  /** What is kept begins with a message. */
  get whole(): boolean {
    return this.#left === 0 && !this.#pausedForServer;
  }

  get kept(): Buffer {
    return this.#inbox.bytes;
  }

  get pausedForServer(): boolean {
    return this.#pausedForServer;
  }

  clear(): void {
    this.#inbox.clear();
  }

  // --- messages that are passed on, or ignored, in parts

  /** So much of the message that is handled is still to come. */
  leaves(bytes: number): void {
    this.#left = bytes;
  }

  get inParts(): boolean {
    return this.#left > 0;
  }

  /** The server that got the beginning of the message. Only it may get the rest, whatever happens in between. */
  get goesTo(): Connection | undefined {
    return this.#goesTo;
  }

  restGoesTo(server: Connection | undefined): void {
    this.#goesTo = server;
  }

  /** Passes on what is here of it; gives where it ends in `bytes`. */
  passOn(bytes: Buffer, start: number, end: number): number {
    const stop = Math.min(end, start + this.#left);
    this.#goesTo?.link.send(bytes, start, stop);
    this.#left -= stop - start;
    if (this.#left === 0) {
      const server = this.#goesTo;
      this.#goesTo = undefined;
      this.#session.branch.hadAllOf(server);
    }
    return stop;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.add(this.#inbox.length);
  }
}

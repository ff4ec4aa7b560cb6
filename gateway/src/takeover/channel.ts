/** Questions and answers between two processes, both ways, over a Unix socket. */
import type * as net from "node:net";
import { deserialize, serialize } from "node:v8";
import type { Parcel } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";

export type Question =
  /** To the old process: the new one serves the ports, and takes clients of this version (session/moving.ts). */
  | { readonly kind: "serve"; readonly version: number }
  /** The same: the new one is being stopped, and with it all that is left. */
  | { readonly kind: "stop" }
  /** A cancel request whose client is perhaps the other's. */
  | { readonly kind: "cancel"; readonly key: Uint8Array }
  /** A command of the other's console that counts here, too. */
  | { readonly kind: "command"; readonly words: readonly string[] }
  /** To the new process: what operators have ordered. */
  | { readonly kind: "orders"; readonly orders: Orders }
  /** The same: go on with these. Their connections have been passed before. */
  | {
      readonly kind: "adopt";
      readonly worker: number;
      readonly clients: Uint8Array;
      readonly tenant?: Parcel["tenant"];
    };

type Message = { readonly id: number; readonly question?: Question; readonly answer?: unknown };

const headBytes = 4;
/** How long a process that closes waits for the other one to close, too. */
const lingerMs = 5_000;

export class Channel {
  readonly closed: Promise<void>;
  readonly #socket: net.Socket;
  readonly #answer: (question: Question) => Promise<unknown>;
  readonly #asked = new Map<number, (answer: unknown) => void>();
  /** What has come of messages that aren't complete; copied only when one is. */
  #chunks: Buffer[] = [];
  #received = 0;
  #needs = headBytes;
  #nextId = 0;

  constructor(socket: net.Socket, answer: (question: Question) => Promise<unknown>) {
    this.#socket = socket;
    this.#answer = answer;
    socket.on("data", (chunk: Buffer) => this.#hear(chunk));
    socket.on("error", () => undefined);
    this.closed = new Promise((resolve) => {
      socket.once("close", () => {
        for (const each of this.#asked.values()) {
          each(undefined);
        }
        this.#asked.clear();
        resolve();
      });
    });
  }

  /** Undefined: the other process is gone. */
  ask(question: Question): Promise<unknown> {
    if (this.over) {
      return Promise.resolve(undefined);
    }
    const id = this.#nextId++;
    return new Promise((resolve) => {
      this.#asked.set(id, resolve);
      this.#say({ id, question });
    });
  }

  get over(): boolean {
    return !this.#socket.writable;
  }

  /** Resolves when the other process has read everything. A write to a closed socket would cost it what it has not read yet. */
  async close(): Promise<void> {
    this.#socket.end();
    const timer = setTimeout(() => this.#socket.destroy(), lingerMs);
    await this.closed;
    clearTimeout(timer);
  }

  #say(message: Message): void {
    if (this.over) {
      return;
    }
    const bytes = serialize(message);
    const head = Buffer.alloc(headBytes);
    head.writeUInt32BE(bytes.length);
    this.#socket.write(head);
    this.#socket.write(bytes);
  }

  #hear(chunk: Buffer): void {
    this.#chunks.push(chunk);
    this.#received += chunk.length;
    while (this.#received >= this.#needs) {
      const [first = chunk] = this.#chunks;
      const all = this.#chunks.length === 1 ? first : Buffer.concat(this.#chunks);
      const end = headBytes + all.readUInt32BE(0);
      const complete = all.length >= end;
      const rest = complete ? all.subarray(end) : all;
      this.#chunks = [rest];
      this.#received = rest.length;
      this.#needs = complete ? headBytes : end;
      if (complete) {
        this.#handle(deserialize(all.subarray(headBytes, end)) as Message);
      }
    }
  }

  #handle({ id, question, answer }: Message): void {
    if (question !== undefined) {
      if (this.over) {
        return;
      }
      this.#answer(question).then(
        (answer) => this.#say({ id, answer }),
        () => this.close(),
      );
      return;
    }
    this.#asked.get(id)?.(answer);
    this.#asked.delete(id);
  }
}

/**
 * A Unix socket beside the configuration, at which the next process asks for what this one has: it gets the listening
 * sockets at once, and the clients later. Whoever can connect to it gets everything, so only the own user can.
 */
import { closeSync, rmSync } from "node:fs";
import * as net from "node:net";
import { deserialize, serialize } from "node:v8";
import type { Logger } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import type { Parcel, Pass } from "../cluster/departures.ts";
import type { Orders } from "../cluster/orders.ts";
import { movingVersion } from "../session/moving.ts";
import type { Answered } from "../stats/table.ts";
import { Descriptors } from "../transport/descriptors.ts";
import { descriptorOf } from "../transport/peer-watch.ts";
import type { OpenPort } from "../transport/ports.ts";
import { Channel, type Question } from "./channel.ts";
import type { Address } from "./reach-leader.ts";
import { SharedCommands } from "./shared-commands.ts";

/** What the takeover socket needs of the gateway behind it. */
export type TakeoverHost = {
  readonly ports: readonly OpenPort[];
  readonly metricsPort: number | undefined;
  readonly leader: Address | undefined;
  readonly orders: Orders;
  obey(orders: Orders): void;
  /** A console's command, for this process alone. */
  command(words: readonly string[]): Promise<Answered>;
  cancel(key: Uint8Array): Promise<unknown>;
  adopt(parcel: Parcel): Promise<readonly boolean[]>;
  /** Everything goes to the next process; called once. */
  handOver(pass: Pass): void;
  stop(): void;
};

/** The first message, which brings the descriptors of the side channel, of the takeover socket and of the ports. */
type Greeting = {
  readonly pid: number;
  readonly generation: number;
  readonly ports: readonly Omit<OpenPort, "fd">[];
  readonly orders: Orders;
  /** 0: none. */
  readonly metricsPort: number;
  readonly leader?: Address | undefined;
  /** PEER(0.4): It leaves this out. */
  readonly sqlVersion?: string;
};

/** The process that has run until now. */
type Before = Greeting & {
  readonly socket: number;
  readonly side: number;
  readonly takeoverSocket: number;
  readonly fds: readonly number[];
};

const answerMs = 5_000;
const one: Buffer = Buffer.alloc(1);

export type TakeoverSocketOptions = {
  readonly file: string;
  readonly takeOver: boolean;
  readonly log: Logger;
};

export class TakeoverSocket {
  readonly #descriptors: Descriptors;
  readonly #log: Logger;
  readonly #fd: number;
  readonly #before: Before | undefined;
  readonly commands: SharedCommands;
  #server: net.Server | undefined;
  #older: Channel | undefined;
  #newer: Channel | undefined;
  #hasOutlived = false;

  /**
   * Called before root is given up. Undefined where processes can't follow each other: without the addon, or while another one
   * runs that isn't to be replaced.
   */
  static open({ file, takeOver, log }: TakeoverSocketOptions): TakeoverSocket | undefined {
    const descriptors = Descriptors.get();
    const socket = descriptors?.connectTo(file);
    if (descriptors === undefined) {
      log.info("the native addon can't be built: a restart will cut the clients");
      if (takeOver) {
        rmSync(file, { force: true }); // or a fleet's agent would count on a takeover
      }
      return undefined;
    }
    if (socket !== undefined && !takeOver) {
      closeSync(socket);
      log.warn("another gateway runs with this configuration; --take-over replaces it");
      return undefined;
    }
    if (socket !== undefined) {
      return new TakeoverSocket(descriptors, log, greetingOf(descriptors, socket));
    }
    rmSync(file, { force: true }); // of a process that has ended
    const fd = descriptors.listenAt(file);
    if (fd === undefined) {
      log.info({ file }, "no socket for a successor can be made here: a restart will cut the clients");
      return undefined;
    }
    return new TakeoverSocket(descriptors, log, fd);
  }

  private constructor(descriptors: Descriptors, log: Logger, from: Before | number) {
    this.#descriptors = descriptors;
    this.#log = log;
    this.#before = typeof from === "number" ? undefined : from;
    this.#fd = typeof from === "number" ? from : from.takeoverSocket;
    this.commands = new SharedCommands(this.#before !== undefined);
  }

  /** Another process runs yet. */
  get follows(): boolean {
    return this.#before !== undefined;
  }

  get generation(): number {
    return this.#before === undefined ? 0 : this.#before.generation + 1;
  }

  /** The sockets of the process before. */
  get ports(): readonly OpenPort[] {
    const { ports = [], fds = [] } = this.#before ?? {};
    return ports.map((port, at) => ({ ...port, fd: fds[at] as number }));
  }

  /** What operators had ordered when this process began. */
  get orders(): Orders | undefined {
    return this.#before?.orders;
  }

  /** The process before may serve its metrics there, and will close the port. */
  mayHaveHeld(port: number): boolean {
    return this.#before?.metricsPort === port;
  }

  /** Undefined: it knows none, or doesn't say. */
  get leaderBefore(): Address | undefined {
    return this.#before?.leader;
  }

  /** The process before, if it serves shards of another release than this one can. */
  get otherRelease(): number | undefined {
    return this.#before?.sqlVersion === sqlVersion ? undefined : this.#before?.pid;
  }

  /** The process before has ended without handing over. We have its ports all the same. */
  outlive(): void {
    this.#hasOutlived = true;
    this.commands.setOlder(undefined);
  }

  get descriptors(): Descriptors {
    return this.#descriptors;
  }

  /** The gateway works: it takes over from the process before, and waits for the one after. */
  async serve(gateway: TakeoverHost): Promise<void> {
    if (this.#before !== undefined && !this.#hasOutlived) {
      await this.#succeed(this.#before, gateway);
    }
    this.#server = net.createServer((socket) => this.#greet(socket, gateway));
    this.#server.on("error", (error) => this.#log.warn({ error }, "no successor can come"));
    this.#server.listen({ fd: this.#fd });
    this.#server.unref();
  }

  async #succeed({ socket, side, pid }: Before, gateway: TakeoverHost): Promise<void> {
    const older = new Channel(new net.Socket({ fd: socket }), async (question) => {
      if (question.kind === "cancel") {
        return this.#cancel(question.key, gateway, this.#newer);
      }
      if (question.kind === "orders") {
        gateway.obey(question.orders);
        this.commands.repeat(gateway.command);
        return true;
      }
      if (question.kind === "command") {
        return this.commands.passOn(question.words, older, gateway.command);
      }
      if (question.kind === "adopt") {
        const { worker, clients, tenant } = question;
        const fds = this.#descriptors.take(side, 0)?.fds ?? [];
        return gateway.adopt({ worker, fds, clients, tenant });
      }
      return undefined;
    });
    this.#older = older;
    this.commands.setOlder(older);
    void older.closed.then(() => {
      this.#older = undefined;
      closeSync(side);
      this.#log.info({ oldPid: pid }, "the process before this one has ended, or only relays");
    });
    if ((await older.ask({ kind: "serve", version: movingVersion })) !== true) {
      throw new Error(`process ${pid} doesn't hand over: another one takes its place, or it has ended`);
    }
    this.#log.info({ oldPid: pid }, "took over from the process before this one");
  }

  /** Another process has connected. It gets copies: we go on until it says that it serves. */
  #greet(socket: net.Socket, gateway: TakeoverHost): void {
    if (this.#newer !== undefined) {
      socket.destroy();
      return;
    }
    const [side, other] = this.#descriptors.pair();
    const ports = gateway.ports.map(({ fd: _, ...port }) => port);
    const { leader } = gateway;
    const greeting: Greeting = {
      pid: process.pid,
      generation: this.generation,
      ports,
      orders: gateway.orders,
      metricsPort: gateway.metricsPort ?? 0,
      leader: leader && { host: leader.host, port: leader.port },
      sqlVersion,
    };
    const fds = [other, this.#fd, ...gateway.ports.map(({ fd }) => fd)];
    const greeted = this.#descriptors.pass(descriptorOf(socket), serialize(greeting), fds);
    closeSync(other);
    const newer = new Channel(socket, (question) => this.#hear(question, newer, side, gateway));
    this.#newer = newer;
    void newer.closed.then(() => {
      closeSync(side);
      if (this.#newer === newer && this.#server?.listening) {
        this.#newer = undefined; // it has ended before it had anything
      }
    });
    if (!greeted) {
      void newer.close();
    }
  }

  async #hear(question: Question, from: Channel, side: number, gateway: TakeoverHost): Promise<unknown> {
    if (question.kind === "cancel") {
      return this.#cancel(question.key, gateway, this.#older);
    }
    if (question.kind === "command") {
      return this.commands.passOn(question.words, from, gateway.command);
    }
    if (question.kind === "stop") {
      gateway.stop();
      return true;
    }
    if (question.kind !== "serve") {
      return undefined;
    }
    if (this.#older !== undefined) {
      this.#log.info("a successor waits until the last clients of the process before have come here");
      await this.#older.closed;
    }
    if (from.over) {
      return undefined;
    }
    this.#server?.close();
    void from.ask({ kind: "orders", orders: gateway.orders }); // before it hears that it may go on
    this.commands.setNewer(from);
    const { version } = question;
    gateway.handOver(async (parcel) =>
      version === movingVersion ? this.#pass(parcel, from, side) : parcel.fds.map(() => false),
    );
    return true;
  }

  async #pass(
    { worker, fds, clients, tenant }: Parcel,
    to: Channel,
    side: number,
  ): Promise<readonly boolean[] | undefined> {
    if (to.over || !this.#descriptors.pass(side, one, fds)) {
      return fds.map(() => false);
    }
    return (await to.ask({ kind: "adopt", worker, clients, tenant })) as readonly boolean[] | undefined;
  }

  /** Here, and on in the same direction. */
  async #cancel(key: Uint8Array, gateway: TakeoverHost, onward: Channel | undefined): Promise<true> {
    await Promise.all([gateway.cancel(key), onward?.ask({ kind: "cancel", key })]);
    return true;
  }

  /** Of a client that isn't here. */
  async cancelElsewhere(key: Uint8Array): Promise<void> {
    const asked = [this.#older, this.#newer].map((each) => each?.ask({ kind: "cancel", key }));
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, answerMs);
    });
    await Promise.race([Promise.all(asked), late]);
    clearTimeout(timer);
  }

  /** Whoever stops this process means the clients that an older one has yet as well. */
  stopOlder(): void {
    void this.#older?.ask({ kind: "stop" });
  }

  async close(): Promise<void> {
    this.#server?.close();
    await Promise.all([this.#older?.close(), this.#newer?.close()]);
  }
}

function greetingOf(descriptors: Descriptors, socket: number): Before {
  const taken = descriptors.take(socket, answerMs);
  const [side, takeoverSocket, ...fds] = taken?.fds ?? [];
  if (taken === undefined || side === undefined || takeoverSocket === undefined) {
    throw new Error(
      "a gateway runs with this configuration, but doesn't hand over: another process may be taking its place",
    );
  }
  const greeting = deserialize(taken.bytes) as Greeting;
  return { ...greeting, socket, side, takeoverSocket, fds };
}

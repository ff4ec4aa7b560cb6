/** Stands between a gateway and a server, and cuts the connections of one role at a chosen packet. */
import { once } from "node:events";
import * as net from "node:net";
import type { Cut } from "./script.ts";

type Armed = { readonly cut: Cut; packets: number; times: number };
type Pair = { user?: string | undefined; readonly gateway: net.Socket; readonly server: net.Socket };

export class Relay {
  /** How many connections were cut, by what was lost. */
  readonly cuts = { request: 0, answer: 0, idle: 0 };
  readonly #listeners: net.Server[] = [];
  readonly #pairs = new Set<Pair>();
  readonly #armed = new Map<string | undefined, Armed>();

  /** Passes connections to the socket `from` on to the socket `to`. */
  async listen(from: string, to: string): Promise<void> {
    const listener = net.createServer((gateway) => this.#join({ gateway, server: net.connect(to) }));
    this.#listeners.push(listener);
    await once(listener.listen({ path: from, readableAll: true, writableAll: true }), "listening");
  }

  arm(user: string, cut: Cut): void {
    this.#armed.set(user, { cut, packets: cut.afterPackets, times: cut.times });
  }

  disarm(user: string): void {
    this.#armed.delete(user);
  }

  cutAll(user: string): void {
    for (const pair of this.#pairs) {
      if (pair.user === user) {
        this.cuts.idle++;
        this.#end(pair);
      }
    }
  }

  close(): void {
    for (const each of this.#listeners) {
      each.close();
    }
    for (const pair of this.#pairs) {
      this.#end(pair);
    }
  }

  /** What has been written still arrives. */
  #end(pair: Pair): void {
    this.#pairs.delete(pair);
    pair.gateway.destroySoon();
    pair.server.destroySoon();
  }

  #join(pair: Pair): void {
    const { gateway, server } = pair;
    let user: string | undefined;
    this.#pairs.add(pair);
    gateway.on("data", (packet: Buffer) => {
      user ??= /\0user\0(\w+)\0/.exec(packet.toString("latin1"))?.[1];
      this.#pass(pair, packet, server, "request");
    });
    server.on("data", (packet: Buffer) => {
      this.#pass(pair, packet, gateway, "answer");
      // The login is left alone, so a connection belongs to its role from the first ReadyForQuery on.
      pair.user ??= packet.includes("Z\0\0\0\x05") ? user : undefined;
    });
    for (const socket of [gateway, server]) {
      socket.on("error", () => {}).on("close", () => this.#end(pair));
    }
  }

  #pass(pair: Pair, packet: Buffer, to: net.Socket, what: Cut["loses"]): void {
    if (!this.#pairs.has(pair)) {
      return;
    }
    const armed = this.#armed.get(pair.user);
    if (armed?.cut.loses !== what || armed.times === 0 || armed.packets-- > 0) {
      to.write(packet);
      return;
    }
    armed.times--;
    this.cuts[what]++;
    to.write(packet.subarray(0, Math.floor(packet.length * armed.cut.fraction)));
    this.#end(pair);
  }
}

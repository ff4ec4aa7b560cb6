/** Stands between gateways and each Postgres, and holds back the orders of chosen commits, or their answers. */
import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";
import { freePort } from "@quorate/common";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import type { Hold, Order } from "./steps.ts";

/** `letGo(false)`: a request whose gateway is dead is lost. */
export type Held = { readonly shard: string; readonly letGo: (arrives: boolean) => void };

export interface Followed {
  /** The gateway sends this order. What is to be held of it? */
  sends(order: Order, shard: string, id: string): Hold | undefined;
  isHeld(held: Held): void;
  /** For controls: what the server gets instead. It has the same length. */
  readonly forge: ((text: string) => string) | undefined;
}

const orderText = /(PREPARE TRANSACTION 'quorate:|quorate\.decide\('|COMMIT PREPARED 'quorate:)([\da-f]{32})/;
const orders: Record<string, Order> = { P: "prepare", q: "decide", C: "finish" };
const endsReady = (bytes: Buffer): boolean =>
  bytes.toString("latin1", bytes.length - 6).startsWith("Z\0\0\0\x05");

export class HoldingProxy {
  /** By the name of the transfer, which its statements contain. Later also by the id of its transaction. */
  readonly followed = new Map<string, Followed>();
  /** From the port of a Postgres to that of its proxy. */
  readonly detours: Record<number, number> = {};
  readonly #listeners: Server[] = [];

  async open(cluster: ShardedCluster): Promise<void> {
    for (const shard of cluster.names) {
      for (const { host, ports } of cluster.shard(shard).open.file.nodes) {
        const listener = createServer({ noDelay: true }, (gateway) =>
          this.#relay(shard, gateway, connect({ host, port: ports.postgres, noDelay: true })),
        );
        this.#listeners.push(listener);
        const port = await freePort();
        await once(listener.listen(port, host), "listening");
        this.detours[ports.postgres] = port;
      }
    }
  }

  close(): void {
    for (const listener of this.#listeners) {
      listener.close();
    }
  }

  #relay(shard: string, gateway: Socket, server: Socket): void {
    let last: Followed | undefined;
    let held: { readonly hold: Hold; readonly by: Followed; readonly kept: Buffer[] } | undefined;
    const letGo = (arrives: boolean): void => {
      if (held !== undefined && (arrives || !gateway.destroyed)) {
        (held.hold === "request" ? server : gateway).write(Buffer.concat(held.kept));
      }
      held = undefined;
      if (gateway.destroyed) {
        server.end();
      }
    };
    gateway.on("data", (bytes: Buffer) => {
      if (held?.hold === "request") {
        held.kept.push(bytes);
        return;
      }
      const text = bytes.toString("latin1");
      const name = /transfer-\d+-/.exec(text)?.[0];
      last = name === undefined ? last : this.followed.get(name);
      const [, words = "", id = ""] = orderText.exec(text) ?? [];
      const order = orders[words.charAt(0)];
      const by = order && (this.followed.get(id) ?? (order === "prepare" ? last : undefined));
      if (order === undefined || by === undefined) {
        server.write(bytes);
        return;
      }
      this.followed.set(id, by);
      const sent = by.forge === undefined ? bytes : Buffer.from(by.forge(text), "latin1");
      const hold = by.sends(order, shard, id);
      held = hold && { hold, by, kept: hold === "request" ? [sent] : [] };
      if (hold === "request") {
        by.isHeld({ shard, letGo });
      } else {
        server.write(sent);
      }
    });
    server.on("data", (bytes: Buffer) => {
      if (held?.hold !== "answer") {
        gateway.write(bytes);
        return;
      }
      held.kept.push(bytes);
      if (endsReady(bytes)) {
        held.by.isHeld({ shard, letGo });
      }
    });
    // A request that is held is still on its way. An answer that is held dies with its server.
    gateway.on("close", () => void (held?.hold !== "request" && server.end()));
    server.on("close", () => {
      held = undefined;
      gateway.end();
    });
    gateway.on("error", () => undefined);
    server.on("error", () => undefined);
  }
}

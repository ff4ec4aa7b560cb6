/** Between gateway and server: connections that stall, that are cut at a certain answer, or whose answers are changed. */
import * as net from "node:net";

export type Hooks = {
  /** True: the connection ends in place of passing this on to the gateway. */
  cut?(chunk: Buffer, passage: Passage): boolean;
  change?(chunk: Buffer): Buffer;
};

export class Passage {
  readonly down: net.Socket;
  readonly up: net.Socket;
  #sent = "";
  #held: Buffer[] | undefined;

  constructor(down: net.Socket, server: number | string, hooks: Hooks) {
    this.down = down;
    this.up = typeof server === "string" ? net.connect(server) : net.connect(server, "127.0.0.1");
    down.on("data", (chunk: Buffer) => {
      this.#sent += chunk.toString("latin1");
      if (this.#held === undefined) {
        this.up.write(chunk);
      } else {
        this.#held.push(chunk);
      }
    });
    this.up.on("data", (chunk: Buffer) => {
      if (hooks.cut?.(chunk, this) === true) {
        this.lose();
      } else {
        down.write(hooks.change?.(chunk) ?? chunk);
      }
    });
    for (const [one, other] of [
      [down, this.up],
      [this.up, down],
    ] as const) {
      one.on("error", () => {});
      one.on("close", () => other.destroy());
    }
  }

  /** All that the gateway has sent. */
  get sent(): string {
    return this.#sent;
  }

  /** The server gets nothing from now on. */
  stall(): void {
    this.#held = [];
  }

  /** Something waits to get through. */
  get holds(): boolean {
    return (this.#held?.length ?? 0) > 0;
  }

  flow(): void {
    const held = this.#held ?? [];
    this.#held = undefined;
    for (const chunk of held) {
      this.up.write(chunk);
    }
  }

  lose(): void {
    this.down.destroy();
    this.up.destroy();
  }
}

export type Proxy = { readonly port: number; readonly passages: readonly Passage[]; close(): void };

/** `to`: a port of this machine, or the path of a socket. */
export async function startProxy(to: number | string, hooks: Hooks = {}): Promise<Proxy> {
  const passages: Passage[] = [];
  const server = net.createServer((down) => passages.push(new Passage(down, to, hooks)));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    port: (server.address() as net.AddressInfo).port,
    passages,
    close() {
      server.close();
      for (const each of passages) {
        each.lose();
      }
    },
  };
}

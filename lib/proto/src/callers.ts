/**
 * The connections of a sidecar's port. Whoever has been admitted to a call may stay. Of the others only so many are
 * kept: a new one takes the place of the oldest. Members of the cluster show at once who they are, so they always get in.
 */
import dns from "node:dns";
import { createServer, type Server, type Socket } from "node:net";
import { codeOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";

export type UnknownLimits = {
  /** From one address, and in all. */
  readonly fromOne: number;
  readonly inAll: number;
};

export const unknownLimits: UnknownLimits = { fromOne: 200, inAll: 500 };

/** Of a host with several addresses some may be of a kind that this machine doesn't have. */
const foreign: ReadonlySet<string | undefined> = new Set(["EADDRNOTAVAIL", "EAFNOSUPPORT"]);

/** A caller with a tunnel pings every ten seconds. Looks are counted, because this process may stand still, too. */
const [lookMs, maxSilentLooks] = [2_000, 11];

/** Keepalives don't find a lost machine while something is on its way there. */
function endWhenSilent(socket: Socket): void {
  let [heard, looks] = [socket.bytesRead, 0];
  const ticker = new Ticker(lookMs, () => {
    [heard, looks] = [socket.bytesRead, socket.bytesRead === heard ? looks + 1 : 0];
    if (looks >= maxSilentLooks) {
      socket.destroy();
    }
  });
  ticker.start();
  socket.once("close", () => void ticker.stop());
}

export class Callers {
  readonly #limits: UnknownLimits;
  readonly #take: (socket: Socket) => void;
  /** By address and port, in the order in which they came. */
  readonly #unknown = new Map<string, Socket>();
  readonly #servers: Server[] = [];

  /** `take` gets each new connection. */
  constructor(take: (socket: Socket) => void, limits: UnknownLimits = unknownLimits) {
    this.#take = take;
    this.#limits = limits;
  }

  /** On all addresses of this host, which may have a name. Gives the port; 0 is any free one. */
  async listen(host: string, wanted: number): Promise<number> {
    const failures: unknown[] = [];
    let port = wanted;
    for (const { address } of await dns.promises.lookup(host, { all: true })) {
      try {
        port = await this.#listen(address, port);
      } catch (error) {
        failures.push(error);
      }
    }
    const serious = this.#servers.length === 0 || failures.some((each) => !foreign.has(codeOf(each)));
    if (failures.length > 0 && serious) {
      await this.close();
      throw failures.at(-1);
    }
    return port;
  }

  #listen(host: string, port: number): Promise<number> {
    // The tunnel of a machine that has died would keep its session's locks.
    const server = createServer({ noDelay: true, keepAlive: true, keepAliveInitialDelay: 10_000 }, (socket) =>
      this.#comes(socket),
    );
    return new Promise((resolve, reject) => {
      server.once("error", reject);
      server.listen(port, host, () => {
        this.#servers.push(server);
        server.on("error", () => undefined); // of a connection that could not be accepted
        resolve((server.address() as { port: number }).port);
      });
    });
  }

  #comes(socket: Socket): void {
    const { remoteAddress, remotePort } = socket;
    const name = `${remoteAddress}:${remotePort}`;
    const same = [...this.#unknown.values()].filter((each) => each.remoteAddress === remoteAddress);
    if (same.length >= this.#limits.fromOne) {
      same[0]?.destroy();
    } else if (this.#unknown.size >= this.#limits.inAll) {
      this.#unknown.values().next().value?.destroy();
    }
    this.#unknown.set(name, socket);
    socket.once("close", () => {
      if (this.#unknown.get(name) === socket) {
        this.#unknown.delete(name);
      }
    });
    this.#take(socket);
  }

  /** `peer`: address and port, as calls name them. `pings`: the connection is one for tunnels. */
  admitted(peer: string, pings = false): void {
    const socket = this.#unknown.get(peer);
    if (socket !== undefined && pings) {
      endWhenSilent(socket);
    }
    this.#unknown.delete(peer);
  }

  /** No new ones come. Resolves when those that have been admitted have ended, too, and have all that was sent to them. */
  async close(): Promise<void> {
    for (const socket of this.#unknown.values()) {
      socket.destroy();
    }
    await Promise.all(this.#servers.map((server) => new Promise((resolve) => server.close(resolve))));
  }
}

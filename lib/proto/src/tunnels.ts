/** Local sockets that lead to the Postgres of other nodes, through their sidecars, as long as this process runs. */
import { once } from "node:events";
import { rmSync } from "node:fs";
import { createServer } from "node:net";
import path from "node:path";
import type { TlsTexts } from "@quorate/common";
import type { ConnectOptions } from "./client.ts";
import { tunnel } from "./management.ts";
import { fixedCredentials } from "./tls.ts";

type Entrance = { readonly socketDirectory: string; readonly port: number };

/** So many tunnels share a connection, and save its handshake. A sidecar takes 100 calls on one. */
const batchSize = 90;

export class Tunnels {
  readonly #directory: string;
  readonly #failed: (error: Error) => void;
  readonly #options: ConnectOptions;
  readonly #entrances = new Map<string, Promise<Entrance>>();

  /** Whoever can enter `directory` is the superuser. `operator`: instead of what the process shows everywhere. */
  constructor(directory: string, failed: (error: Error) => void, operator?: TlsTexts) {
    this.#directory = directory;
    this.#failed = failed;
    this.#options = operator === undefined ? {} : { credentials: fixedCredentials(operator) };
  }

  /** `address`: of a sidecar of that cluster. */
  to(cluster: string, address: string): Promise<Entrance> {
    const key = `${cluster} ${address}`;
    const entrance = this.#entrances.get(key) ?? this.#open(cluster, address, this.#entrances.size + 1);
    this.#entrances.set(key, entrance);
    return entrance;
  }

  /** `port` only names the socket. No Postgres has such a low one. */
  async #open(cluster: string, address: string, port: number): Promise<Entrance> {
    const file = path.join(this.#directory, `.s.PGSQL.${port}`);
    rmSync(file, { force: true });
    let count = 0;
    const server = createServer((socket) => {
      const shared = {
        "grpc.use_local_subchannel_pool": 0,
        "quorate.batch": Math.floor(count++ / batchSize),
      };
      tunnel(address, socket.on("error", this.#failed), { ...this.#options, cluster }, shared);
    });
    await once(server.listen(file).unref(), "listening");
    return { socketDirectory: this.#directory, port };
  }
}

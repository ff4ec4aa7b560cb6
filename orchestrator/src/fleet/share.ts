/** One process's share of a fleet: an ordinary orchestrator for each cluster that rendezvous hashing gives it. */
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { hostPort, type Logger, sleep } from "@quorate/common";
import type { FleetMap } from "@quorate/config/fleet-map.ts";
import { usualSilentMs } from "@quorate/config/orchestrator-config.ts";
import { coordinatorId, defaultDetectorOptions } from "@quorate/consensus";
import type { SidecarClient } from "@quorate/proto";
import { Orchestrator } from "../orchestrator.ts";
import { type Peer, watchersOf } from "./rendezvous.ts";

export type ShareOptions = {
  readonly id: string;
  readonly peers: readonly Peer[];
  readonly log: Logger;
  readonly connect: (cluster: string, address: string) => SidecarClient;
};

type Watched = { readonly addresses: readonly string[]; readonly orchestrator: Orchestrator };

const detector = { ...defaultDetectorOptions, silentMs: usualSilentMs };
/**
 * This is longer than usual, because a shared sidecar is late more often. Followers report a dead leader before this
 * time is over.
 */
const silenceMs = 3_000;
const betweenStartsMs = 5;
const againAfterMs = 1_000;

export class Share {
  readonly #options: ShareOptions;
  readonly #watched = new Map<string, Watched>();
  readonly #current = new AsyncLocalStorage<string>();

  constructor(options: ShareOptions) {
    this.#options = options;
  }

  get watched(): ReadonlyMap<string, Watched> {
    return this.#watched;
  }

  /** These tenants are new, different or gone. Thousands of handshakes at once would all time out, so it pauses. */
  async follow(map: FleetMap, names: readonly string[]): Promise<void> {
    for (const name of names) {
      const addresses = map.tenants.get(name)?.nodes.map(({ host, grpcPort }) => hostPort(host, grpcPort));
      if (addresses === undefined) {
        this.remove(name);
      } else {
        this.put(name, addresses);
      }
      if (this.#watched.has(name)) {
        await sleep(betweenStartsMs);
      }
    }
  }

  put(cluster: string, addresses: readonly string[]): void {
    if (String(this.#watched.get(cluster)?.addresses) === String(addresses)) {
      return;
    }
    this.remove(cluster);
    const { id: name, peers, log, connect } = this.#options;
    const own = watchersOf(cluster, peers).find(({ id }) => id === name);
    if (own === undefined) {
      return;
    }
    const orchestrator = new Orchestrator({
      ...own,
      // Each object is a new coordinator: a promise that was made to an earlier one isn't its own.
      id: coordinatorId(`${name}-${randomBytes(4).toString("hex")}`),
      name,
      addresses,
      detector,
      silenceMs,
      log: log.child({ cluster }),
      connect: (address) => connect(cluster, address),
    });
    this.#watched.set(cluster, { addresses, orchestrator });
    this.#current.run(cluster, () => orchestrator.start());
  }

  remove(cluster: string): void {
    this.#watched.get(cluster)?.orchestrator.stop();
    this.#watched.delete(cluster);
  }

  /** Gives the cluster that has caused an uncaught exception a new orchestrator. Returns false if no cluster has. */
  blame(error: unknown): boolean {
    const cluster = this.#current.getStore();
    if (cluster === undefined) {
      return false;
    }
    this.#options.log.error({ cluster, err: error }, "this cluster's orchestrator starts again");
    const failed = this.#watched.get(cluster);
    failed?.orchestrator.stop();
    setTimeout(() => {
      if (failed !== undefined && this.#watched.get(cluster) === failed) {
        this.#watched.delete(cluster);
        this.put(cluster, failed.addresses);
      }
    }, againAfterMs).unref();
    return true;
  }
}

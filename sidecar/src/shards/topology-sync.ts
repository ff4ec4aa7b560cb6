/**
 * On the leader of a shard on machines, this keeps the shard's own entry in the topology equal to its nodes, and
 * sends each change to the other shards' leaders. Their answers bring what this shard has missed. While nothing
 * changes, nothing is sent.
 */
import { type Logger, messageOf } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { placesIn, type ShardPlace, sidecarAddress } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Topology } from "@quorate/config/topology.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import type { RecordStore } from "../cluster/record-store.ts";
import { takeTopology } from "../cluster/topology-handlers.ts";
import { leadsWithQuorum } from "../roles.ts";
import { asOperator } from "../trust/certificate-manager.ts";

export type TopologySyncOptions = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly status: () => NodeStatus;
  readonly logger: Logger;
};

const pollMs = 1_000;
const askTimeoutMs = 5_000;
/** A new shard needs a while to get its first leader. */
const patienceMs = 30_000;

export class TopologySync {
  readonly #options: TopologySyncOptions;
  /** For each shard, this has the term and the topology that its leader has accepted. */
  readonly #told = new Map<string, string>();
  readonly #failingSinceMs = new Map<string, number>();
  /** Each shard has its own exchange, so that a silent one holds up no other. */
  readonly #busy = new Set<string>();
  readonly #ticker = new Ticker(pollMs, () => this.#poll());

  constructor(options: TopologySyncOptions) {
    this.#options = options;
  }

  start(): void {
    this.#ticker.start();
  }

  end(): void {
    void this.#ticker.stop();
  }

  /** `quorate status` shows these. */
  get warnings(): string[] {
    return [...this.#failingSinceMs]
      .filter(([, sinceMs]) => performance.now() - sinceMs > patienceMs)
      .map(([shard]) => `no leader of ${shard} has taken the present addresses of the shards`);
  }

  #poll(): void {
    const { config, recordStore, status } = this.#options;
    const now = status();
    const { topology, version } = recordStore.record;
    const isListed = topology?.shards.some(({ name }) => name === config.cluster) === true;
    const places = topology !== undefined && isListed && leadsWithQuorum(now) ? placesIn(topology) : [];
    for (const shard of this.#failingSinceMs.keys()) {
      if (!places.some(({ name }) => name === shard)) {
        this.#failingSinceMs.delete(shard);
      }
    }
    if (topology === undefined) {
      return;
    }
    for (const place of places) {
      if (place.name === config.cluster) {
        void this.#once(place.name, `${now.term} ${version}`, () => takeTopology(this.#options, topology));
      } else {
        const situation = `${now.term} ${JSON.stringify(topology)}`;
        void this.#once(place.name, situation, () => this.#exchange(place, topology));
      }
    }
  }

  /** Does the work once in each situation. If it fails, it is tried again at the next tick. */
  async #once(shard: string, situation: string, work: () => Promise<unknown>): Promise<void> {
    if (this.#told.get(shard) === situation || this.#busy.has(shard)) {
      return;
    }
    this.#busy.add(shard);
    try {
      await work();
      this.#told.set(shard, situation);
      this.#failingSinceMs.delete(shard);
    } catch (error) {
      if (!this.#failingSinceMs.has(shard)) {
        this.#failingSinceMs.set(shard, performance.now());
        const problem = (error instanceof AggregateError ? error.errors : [error]).map(messageOf).join("; ");
        this.#options.logger.warn({ shard, problem }, "a shard hasn't taken the topology yet");
      }
    } finally {
      this.#busy.delete(shard);
    }
  }

  /** All its nodes are asked at once, and only its leader answers. */
  async #exchange({ sidecars }: ShardPlace, topology: Topology): Promise<void> {
    const access = asOperator(this.#options.config);
    const theirs = await Promise.any(
      sidecars.map((each) => manage(sidecarAddress(each), "putTopology", topology, askTimeoutMs, access)),
    );
    await takeTopology(this.#options, theirs);
  }
}

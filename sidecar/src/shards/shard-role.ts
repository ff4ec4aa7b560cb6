/**
 * Finds out whether this node's cluster is a shard. It may become one at any time, and only then is the rest of this
 * folder loaded.
 */
import { isShard, ShardList, type ShardPlace } from "@quorate/config/shard-list.ts";
import type { Announcement } from "@quorate/config/topology.ts";
import type { Description } from "@quorate/proto/management.ts";
import { addShards, type ShardHandlers, ShardRefusal } from "@quorate/proto/shards.ts";
import type { RecordStore } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import type { ShardService, ShardServiceOptions } from "./shard-service.ts";
import type { TopologySync } from "./topology-sync.ts";

export type ShardRoleOptions = Omit<ShardServiceOptions, "topology"> & { readonly recordStore: RecordStore };

export class ShardRole implements Part {
  readonly #options: ShardRoleOptions;
  readonly #list: ShardList;
  #starting: Promise<void> | undefined;
  #service: ShardService | undefined;
  #topology: TopologySync | undefined;
  #ended = false;

  constructor(options: ShardRoleOptions) {
    this.#options = options;
    this.#list = new ShardList(options.file, options.config);
  }

  get isShard(): boolean {
    return this.#starting !== undefined;
  }

  get service(): ShardService | undefined {
    return this.#service;
  }

  /** Starts the shard's services if they are needed. It is called at the start, and with each new record. */
  async look(): Promise<void> {
    if (this.#starting === undefined && isShard(this.#options.config)) {
      this.#starting = this.#start().catch((error: unknown) => {
        this.#starting = undefined;
        throw error;
      });
    }
    await this.#starting;
  }

  async #start(): Promise<void> {
    const [{ ShardService }, { TopologySync }] = await Promise.all([
      import("./shard-service.ts"),
      import("./topology-sync.ts"),
    ]);
    if (this.#ended) {
      return;
    }
    const { recordStore } = this.#options;
    this.#service = new ShardService({ ...this.#options, topology: () => recordStore.record.topology });
    this.#service.noticed();
    // The record of a twin still has the addresses of the old shards.
    const keepsTopology = this.#list.isRecord && this.#options.config.isTwin !== true;
    this.#topology = keepsTopology ? new TopologySync(this.#options) : undefined;
    this.#topology?.start();
  }

  others(): ShardPlace[] {
    return this.isShard ? this.#list.others() : [];
  }

  /**
   * Returns undefined if the node's gateway serves no sharded databases. The gateway waits for the list of members,
   * which only home has, and which is written when all nodes know the gateways' key. A connection that was opened
   * before that is never trusted.
   */
  othersForGateway(): ShardPlace[] | undefined {
    const { config, recordStore } = this.#options;
    return (config.shards ?? recordStore.record.shards) === undefined ? undefined : this.#list.others();
  }

  /** Returns the shards as JSON for standalone gateways, or an empty text if this cluster is not the home of shards. */
  readonly announcement = (): string => {
    const { config, recordStore } = this.#options;
    if (recordStore.record.shards === undefined) {
      return "";
    }
    const places = this.#list.read().places.map(({ name, sidecars }) => ({
      name,
      sidecars: sidecars.map(({ id, host, grpcPort }) => ({ id, host, grpcPort })),
    }));
    return JSON.stringify({
      home: (this.#list.isRecord && places.find(({ name }) => name === config.cluster)?.sidecars) || [],
      others: places.filter(({ name, sidecars }) => name !== config.cluster && sidecars.length > 0),
    } satisfies Announcement);
  };

  /** A cluster that is its own only shard lists none, so commands treat it as before. */
  describe(): Pick<Description, "shards" | "hasDoubts" | "restorePoint" | "warnings"> {
    const hasFile = this.#options.config.shardsFile !== undefined;
    const { places = [], problem } =
      hasFile || (this.#list.isRecord && this.isShard) ? this.#list.read() : { problem: undefined };
    const { restore } = this.#options.recordStore.record;
    const isRestoring = restore !== undefined && !hasFile && this.#options.status().state === "leader";
    return {
      shards: hasFile || places.length > 1 ? [...places] : undefined,
      hasDoubts: this.#service && this.#service.oldestInDoubtMs > 0,
      restorePoint: this.#service?.points?.state,
      warnings: [
        ...(problem === undefined ? [] : [problem]),
        ...(isRestoring
          ? [
              `the sharded databases are closed until ${restore.shards.join(", ")} have been restored, too: run "quorate shard add"`,
            ]
          : []),
        ...(this.#topology?.warnings ?? []),
      ],
    };
  }

  addTo(server: Parameters<typeof addShards>[0]): void {
    const handlers = (): ShardHandlers => {
      if (this.#service === undefined) {
        throw new ShardRefusal("this cluster is no shard", true);
      }
      return this.#service.handlers;
    };
    const forwarding: ShardHandlers = {
      outcome: (...call) => handlers().outcome(...call),
      takeBlock: (...call) => handlers().takeBlock(...call),
      skipIds: (...call) => handlers().skipIds(...call),
      doubts: (...call) => handlers().doubts(...call),
      backups: (...call) => handlers().backups(...call),
      listPoint: (...call) => handlers().listPoint(...call),
      sleep: (...call) => handlers().sleep(...call),
      wake: (...call) => handlers().wake(...call),
    };
    addShards(server, forwarding, this.#options.config.tls !== undefined);
  }

  noticed(): void {
    this.#service?.noticed();
  }

  suspend(): void {
    this.noticed();
  }

  recordChanged(): void {
    this.look().catch((error: unknown) =>
      this.#options.logger.error({ err: error }, "can't serve as a shard"),
    );
  }

  /** A leader that hands over waits for prepared transactions, so the resolver must work until Postgres has stopped. */
  close(): void {
    this.#ended = true;
    this.#service?.end();
    this.#topology?.end();
  }
}

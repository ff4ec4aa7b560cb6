/** The way to the leaders of the other shards. All nodes of a shard are asked at once, and only its leader answers. */
import { hostPort } from "@quorate/common";
import { ShardList, type ShardPlace } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { useClientAccess } from "@quorate/proto";
import {
  type ShardCall,
  ShardRefusal,
  type ShardReply,
  type ShardRequest,
  ShardsClient,
} from "@quorate/proto/shards.ts";

export interface Shards {
  all(): readonly ShardPlace[];
  /** The first answer of one of these shards. */
  ask<Call extends ShardCall>(
    shards: readonly string[],
    call: Call,
    request: ShardRequest<Call>,
    timeoutMs?: number,
  ): Promise<ShardReply<Call> & { readonly shard: string }>;
}

/** This is longer than a leader waits for a lock. */
const askTimeoutMs = 2_000;

export class OtherShards implements Shards {
  readonly #list: ShardList;
  readonly #config: SidecarConfig;
  #places: readonly ShardPlace[] = [];
  readonly #clients = new Map<string, ShardsClient>();

  constructor(file: string, config: SidecarConfig) {
    this.#list = new ShardList(file, config);
    this.#config = config;
  }

  /** Their nodes may have changed since this process started. */
  all(): readonly ShardPlace[] {
    const { places } = this.#list.read();
    if (places !== this.#places) {
      this.#places = places;
      this.close();
    }
    return places.filter(({ name }) => name !== this.#config.cluster);
  }

  async ask<Call extends ShardCall>(
    shards: readonly string[],
    call: Call,
    request: ShardRequest<Call>,
    timeoutMs = askTimeoutMs,
  ) {
    const asked = this.all()
      .filter(({ name }) => shards.includes(name))
      .flatMap(({ name: shard, sidecars }) =>
        sidecars.map(async ({ host, grpcPort }) => {
          const reply = await this.#client(shard, hostPort(host, grpcPort)).call(call, request, timeoutMs);
          return { ...reply, shard };
        }),
      );
    return Promise.any(asked).catch(({ errors }: AggregateError) => {
      const refusal = errors.find((error) => error instanceof ShardRefusal && !error.elsewhere);
      throw refusal ?? new Error(`no leader of ${shards.join(" or ")} answers for it`, { cause: errors });
    });
  }

  #client(shard: string, address: string): ShardsClient {
    let client = this.#clients.get(address);
    if (client === undefined) {
      useClientAccess({ ...this.#config, cluster: shard }, [address]);
      client = new ShardsClient(address);
      this.#clients.set(address, client);
    }
    return client;
  }

  close(): void {
    for (const client of this.#clients.values()) {
      client.close();
    }
    this.#clients.clear();
  }
}

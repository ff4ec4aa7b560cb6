/** Resolves the names of all machines that this node may need in a failover, while the resolver works. */
import { rmSync } from "node:fs";
import { learnAddresses, type PostgresOwner, peerNames, splitHostPort } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { peerAddresses } from "./backup/peers.ts";
import type { RecordStore } from "./cluster/record-store.ts";
import type { Part } from "./part.ts";
import { putPrivateFile } from "./private-file.ts";
import type { ShardRole } from "./shards/shard-role.ts";

const pollMs = 2_000;

/** It has no timer, so it rests while the node is suspended. */
export class PeerHosts implements Part {
  readonly #hosts: () => string[];
  readonly #config: SidecarConfig;
  readonly #owner: PostgresOwner;
  #toldPostgres: string | undefined;
  #lookedAtMs = Number.NEGATIVE_INFINITY;

  constructor(
    config: SidecarConfig,
    owner: PostgresOwner,
    status: () => NodeStatus,
    recordStore: RecordStore,
    shards: ShardRole,
  ) {
    this.#config = config;
    this.#owner = owner;
    this.#hosts = () => [
      config.host,
      config.listen ?? config.host,
      ...peerAddresses(status().ruleset?.text).map(({ grpc }) => splitHostPort(grpc).host),
      ...[...recordStore.record.nodes, ...shards.others().flatMap(({ sidecars }) => sidecars)].map(
        ({ host }) => host,
      ),
    ];
  }

  async learn(): Promise<void> {
    this.#lookedAtMs = performance.now();
    await learnAddresses(this.#hosts());
    this.#tellPostgres();
  }

  /** Postgres needs the node's own address at each login of its gateway (extension/src/logins/gateway_socket.c). */
  #tellPostgres(): void {
    const text = peerNames
      .lastOf(this.#config.host)
      .map((address) => `${address}\n`)
      .join("");
    if (text === this.#toldPostgres) {
      return;
    }
    const file = `${nodePaths(this.#config.dir).own}/addresses`;
    try {
      if (text === "") {
        rmSync(file, { force: true });
      } else {
        putPrivateFile(file, text, this.#owner);
      }
      this.#toldPostgres = text;
    } catch {
      // The disk may be full. The next look tries again, and until then Postgres can ask the resolver.
    }
  }

  noticed(): void {
    if (performance.now() - this.#lookedAtMs >= pollMs) {
      void this.learn();
    }
  }
}

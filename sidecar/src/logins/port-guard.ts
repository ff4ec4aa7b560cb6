/**
 * What the access rules of PostgreSQL's port are made of. It is kept in a file, because hba.conf is written before the
 * record is read, and because a node that has lost its copy of the record must keep its rules.
 */
import { existsSync, readFileSync } from "node:fs";
import { isIP } from "node:net";
import { join } from "node:path";
import { type PostgresOwner, peerNames, sleep } from "@quorate/common";
import { type ClusterRecord, clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { gatewayOf, othersAccessOf, type RecordedSection } from "@quorate/config/gateway-section.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { Guard } from "@quorate/config/port-rules.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";
import { putPrivateFile } from "../private-file.ts";

/** A gateway that restarts, or that is cut off for a while, keeps its place. */
const rememberedMs = 3_600_000;

/** A node that is busy for longer, as with a copy, must still tell its gateways how it is. */
const loadWaitMs = 1_000;

const addresses = z.array(z.string().refine((each) => isIP(each) !== 0));
const keptSchema = clusterRecordSchema
  .pick({ gateway: true, takenFromFiles: true, onMachines: true })
  .extend({ ofNodes: addresses, ofWatchers: addresses });
type Kept = z.infer<typeof keptSchema>;

const fileOf = ({ own }: NodePaths): string => join(own, "gateways.json");

function readKept(paths: NodePaths): Kept | undefined {
  try {
    return keptSchema.parse(JSON.parse(readFileSync(fileOf(paths), "utf8")));
  } catch {
    return undefined; // it is written again before Postgres starts
  }
}

/** The record, or else what it last said. */
export const knownSection = (paths: NodePaths, record?: ClusterRecord): RecordedSection =>
  record !== undefined && record.version > 0 ? record : (readKept(paths) ?? {});

/** Undefined: there are no access rules. */
export function guardOf(config: SidecarConfig, paths: NodePaths): Guard | undefined {
  const kept = readKept(paths);
  const access = kept && gatewayOf(config, kept).access;
  if (kept === undefined || access === undefined) {
    return undefined;
  }
  return {
    access,
    othersAccess: othersAccessOf(config, kept),
    gateways: [...new Set([...kept.ofNodes, ...kept.ofWatchers])].sort(),
    needsTls: config.tls !== undefined && !config.postgres.allowPlain,
  };
}

/**
 * Gateways run on the nodes of the first shard. A standalone gateway, or a node behind NAT, is known by the address
 * from which it watches this sidecar, for which it needs a certificate of the cluster.
 */
export class PortGuard {
  readonly #config: SidecarConfig;
  readonly #paths: NodePaths;
  readonly #owner: PostgresOwner;
  readonly #watches = new Map<string, { open: number; endedAtMs: number }>();
  #loaded: Promise<void> = Promise.resolve();

  constructor(config: SidecarConfig, paths: NodePaths, owner: PostgresOwner) {
    this.#config = config;
    this.#paths = paths;
    this.#owner = owner;
    for (const address of readKept(paths)?.ofWatchers ?? []) {
      this.#watches.set(address, { open: 0, endedAtMs: performance.now() });
    }
  }

  /** Resolves when Postgres knows the gateway at `peer`, an address with its port. `load` must not reject. */
  admitGateway(peer: string, ended: AbortSignal, load: () => Promise<void>): Promise<void> {
    if (this.#noteGateway(peer, ended)) {
      this.#loaded = Promise.race([load(), sleep(loadWaitMs)]);
    }
    return this.#loaded;
  }

  /** Returns true if Postgres must load its rules again. */
  #noteGateway(peer: string, ended: AbortSignal): boolean {
    const [host = ""] = peer.slice(0, peer.lastIndexOf(":")).split("%", 1);
    const address = host.includes(".") ? host.replace("::ffff:", "") : host;
    if (isIP(address) === 0) {
      return false;
    }
    const known = this.#watches.get(address);
    const watch = known ?? { open: 0, endedAtMs: 0 };
    this.#watches.set(address, watch);
    watch.open++;
    ended.addEventListener("abort", () => {
      watch.open--;
      watch.endedAtMs = performance.now();
    });
    return known === undefined && guardOf(this.#config, this.#paths)?.gateways.includes(address) === false;
  }

  /** Returns false if the node has never had any settings for gateways. */
  keep(record: ClusterRecord | undefined): boolean {
    const section = knownSection(this.#paths, record);
    const file = fileOf(this.#paths);
    if (Object.keys(gatewayOf(this.#config, section)).length === 0 && !existsSync(file)) {
      return false;
    }
    for (const [address, { open, endedAtMs }] of this.#watches) {
      if (open === 0 && performance.now() - endedAtMs > rememberedMs) {
        this.#watches.delete(address);
      }
    }
    const nodes = [...(record?.nodes ?? []), ...(record?.topology?.shards[0]?.sidecars ?? [])];
    const kept: Kept = {
      gateway: section.gateway,
      takenFromFiles: section.takenFromFiles,
      onMachines: section.onMachines,
      ofNodes: nodes.flatMap(({ host }) => (isIP(host) === 0 ? peerNames.lastOf(host) : [host])),
      ofWatchers: [...this.#watches.keys()],
    };
    putPrivateFile(file, JSON.stringify(kept), this.#owner);
    return true;
  }
}

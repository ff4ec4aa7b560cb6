/**
 * Where the shards are. The cluster's record says that (topology.ts), unless whoever supplies the nodes does: by `shards`
 * of sidecar.json, or by the file that its `shardsFile` names (docs/settings.md).
 */

import { readFileSync, statSync } from "node:fs";
import { formats, hostPort, messageOf, parseCheckedJson } from "@quorate/common";
import { z } from "zod";
import { clusterRecordSchema } from "./cluster-record.ts";
import { labelSchema, parseConfigFile } from "./config-file.ts";
import { nodePaths } from "./node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "./sidecar-config.ts";
import { shardSidecarSchema, type Topology } from "./topology.ts";
import { nodeDirOf, twinPlaces, twinStateSchema } from "./twin.ts";

export type ShardPlace = NonNullable<SidecarConfig["shards"]>[number];

export const shardListSchema = z
  .array(z.object({ name: labelSchema, sidecars: z.array(shardSidecarSchema) }))
  .refine((all) => new Set(all.map(({ name }) => name)).size === all.length, "must differ in their names");

const recordPartSchema = clusterRecordSchema.pick({
  topology: true,
  gateway: true,
  names: true,
  takenFromFiles: true,
});

/** Of the node's copy of the record. The sidecar reports a copy that can't be read, and gets a new one. */
export function recordOnDisk({ dir }: SidecarConfig): z.infer<typeof recordPartSchema> | undefined {
  try {
    const read = parseCheckedJson(readFileSync(nodePaths(dir).record, "utf8"));
    return read.kind === "ok" ? recordPartSchema.parse(read.value) : undefined;
  } catch {
    return undefined;
  }
}

/** A cluster may become one while its sidecars run. */
export const isShard = (config: SidecarConfig): boolean =>
  (config.shards ?? config.shardsFile ?? recordOnDisk(config)?.topology) !== undefined;

/** Those that have nodes. */
export const placesIn = ({ shards }: Topology): ShardPlace[] =>
  shards.filter(({ sidecars }) => sidecars.length > 0).map(({ name, sidecars }) => ({ name, sidecars }));

export const sidecarAddress = ({ host, grpcPort }: ShardPlace["sidecars"][number]): string =>
  hostPort(host, grpcPort);

/** Shards and their nodes come and go while a process runs. */
export class ShardList {
  readonly #file: string;
  readonly #config: SidecarConfig;
  readonly #isRecord: boolean;
  #places: readonly ShardPlace[];
  #version = "";

  /** sidecar.json, and what it said at the start. */
  constructor(file: string, config: SidecarConfig) {
    this.#isRecord = config.machine !== undefined && (config.shards ?? config.shardsFile) === undefined;
    this.#file = config.shardsFile ?? (this.#isRecord ? nodePaths(config.dir).record : file);
    this.#config = config;
    // A twin must never take the old shards for its own.
    this.#places = config.isTwin === true ? [] : (config.shards ?? []);
  }

  /** No file of a person or a provider takes the record's place. */
  get isRecord(): boolean {
    return this.#isRecord;
  }

  /** The same array until the list changes. With a `problem`, the one that was read last. */
  read(): { readonly places: readonly ShardPlace[]; readonly problem?: string } {
    try {
      const upgrade = statSync(this.#twinFile, { throwIfNoEntry: false });
      const version = [statSync(this.#file), upgrade]
        .map((each) => `${each?.ino} ${each?.ctimeMs} ${each?.size}`)
        .join();
      if (version !== this.#version) {
        const places = (upgrade && this.#ofNewCluster()) ?? this.#load();
        // The record changes for many other reasons.
        this.#places = JSON.stringify(places) === JSON.stringify(this.#places) ? this.#places : places;
        this.#version = version;
      }
      return { places: this.#places };
    } catch (error) {
      return { places: this.#places, problem: `the list of shards can't be read: ${messageOf(error)}` };
    }
  }

  get #twinFile(): string {
    return nodePaths(nodeDirOf(this.#config)).twin;
  }

  /** In a major upgrade: for a twin, and for a node whose place its twin has taken. */
  #ofNewCluster(): readonly ShardPlace[] | undefined {
    const read = parseCheckedJson(readFileSync(this.#twinFile, "utf8"));
    if (read.kind !== "ok") {
      throw new Error(`${this.#twinFile} is damaged`);
    }
    const state = twinStateSchema.parse(read.value);
    const isNew = this.#config.isTwin === true || state.stage.name === "moved";
    return isNew ? twinPlaces(state, this.#config.shards) : undefined;
  }

  #load(): readonly ShardPlace[] {
    if (this.#isRecord) {
      const topology = recordOnDisk(this.#config)?.topology;
      return topology === undefined ? this.#places : placesIn(topology);
    }
    return this.#config.shardsFile === undefined
      ? (loadSidecarConfig(this.#file).shards ?? [])
      : parseConfigFile(this.#file, shardListSchema, formats.shardList);
  }

  others(): ShardPlace[] {
    return this.read().places.filter(({ name }) => name !== this.#config.cluster);
  }
}

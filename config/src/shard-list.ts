/** Where the shards are: `shards` of sidecar.json, or the file that its `shardsFile` names (docs/data-root.md). */
import { statSync } from "node:fs";
import { formats, messageOf } from "@quorate/common";
import { z } from "zod";
import { labelSchema, nodeIdSchema, parseConfigFile, portSchema } from "./config-file.ts";
import { loadSidecarConfig, type SidecarConfig } from "./sidecar-config.ts";

export type ShardPlace = NonNullable<SidecarConfig["shards"]>[number];

export const shardListSchema = z
  .array(
    z.object({
      name: labelSchema,
      sidecars: z.array(z.object({ id: nodeIdSchema, host: z.string().min(1), grpcPort: portSchema })),
    }),
  )
  .refine((all) => new Set(all.map(({ name }) => name)).size === all.length, "must differ in their names");

export const isShard = ({ shards, shardsFile }: SidecarConfig): boolean =>
  (shards ?? shardsFile) !== undefined;

export const sidecarAddress = ({ host, grpcPort }: ShardPlace["sidecars"][number]): string =>
  `${host}:${grpcPort}`;

/** Shards and their nodes come and go while a process runs. */
export class ShardList {
  readonly #file: string;
  readonly #config: SidecarConfig;
  #places: readonly ShardPlace[];
  #version = "";

  /** sidecar.json, and what it said at the start. */
  constructor(file: string, config: SidecarConfig) {
    this.#file = config.shardsFile ?? file;
    this.#config = config;
    this.#places = config.shards ?? [];
  }

  /** The same array until the file changes. With a `problem`, the one that was read last. */
  read(): { readonly places: readonly ShardPlace[]; readonly problem?: string } {
    try {
      const { ino, ctimeMs, size } = statSync(this.#file);
      const version = `${ino} ${ctimeMs} ${size}`;
      if (version !== this.#version) {
        this.#places =
          this.#config.shardsFile === undefined
            ? (loadSidecarConfig(this.#file).shards ?? [])
            : parseConfigFile(this.#file, shardListSchema, formats.shardList);
        this.#version = version;
      }
      return { places: this.#places };
    } catch (error) {
      return { places: this.#places, problem: `the list of shards can't be read: ${messageOf(error)}` };
    }
  }

  others(): ShardPlace[] {
    return this.read().places.filter(({ name }) => name !== this.#config.cluster);
  }
}

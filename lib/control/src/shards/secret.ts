/** What `quorate secret backup` prints for all shards, and how it leads to their backups when no node is left. */

import { existsSync, statSync } from "node:fs";
import { listBackups } from "@quorate/backup/archive-histories.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { refuseSuperseded } from "@quorate/backup/superseded.ts";
import { formats, messageOf } from "@quorate/common";
import { ConfigError, parseConfigFile } from "@quorate/config/config-file.ts";
import { type Shared, sharedSchema } from "@quorate/config/machine-files.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { withOrigin } from "../backups/backup-origin.ts";
import type { Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { warn } from "../report.ts";
import { archiveReaches, type ShardBackups } from "./point-list.ts";

/** Home's, with those of the other shards. */
const secretSchema = sharedSchema.extend({ shards: z.record(z.string(), sharedSchema).optional() });
export type ShardsSecret = z.infer<typeof secretSchema>;

/** Returns the argument of --from-backup. It is tempting to name the repository there. */
export function secretFile(file: string): string {
  if (existsSync(file) && statSync(file).isDirectory()) {
    throw new ConfigError(
      `${file} is a directory, but --from-backup needs a file with the saved output of "quorate secret backup", which says where the repository is and has its key (docs/backup.md)`,
    );
  }
  return file;
}

export const readShardsSecret = (file: string): ShardsSecret =>
  parseConfigFile(secretFile(file), secretSchema, formats.backupSecrets);

export const parseShardsSecret = (text: string): ShardsSecret => secretSchema.parse(JSON.parse(text));

/** `former`: of the repository so many moves ago. */
export async function secretOfShard(shard: Shard, former?: number): Promise<string> {
  const address = grpcAddress(await anyNode(shard));
  return former === undefined
    ? manage(address, "secret", { name: "backup" })
    : manage(address, "formerBackups", { moves: former });
}

export async function secretOfShards(home: Shard, former?: number): Promise<string> {
  const ask = async (shard: Shard): Promise<object> => JSON.parse(await secretOfShard(shard, former));
  const own = await ask(home);
  const others = (await listedShards(home)).slice(1).map((shard) =>
    ask(shard).then(
      (secret) => [[shard.file.cluster, secret] as const],
      (error: unknown) => {
        warn(
          `${shard.file.cluster} is left out (${messageOf(error)}). A restore will use home's keys for it.`,
        );
        return [];
      },
    ),
  );
  return JSON.stringify(
    { ...own, shards: Object.fromEntries((await Promise.all(others)).flat()) },
    undefined,
    2,
  );
}

/** The point says where the backups are of a shard that was added after the secret had been printed. Pure. */
export function originOfShard({ shards, ...home }: ShardsSecret, shard: string, point?: Point): Shared {
  const known = shard === home.cluster ? home : shards?.[shard];
  const backup = point?.places[shard];
  if (known === undefined && backup === undefined) {
    throw bad(`--from-backup: the file doesn't say where the backups of ${shard} are: use a newer one`);
  }
  return { ...(known ?? { ...home, cluster: shard, backup }), ...(home.asOf && { asOf: home.asOf }) };
}

/** `config`: of any node on this machine. It needn't exist. */
export function backupsInSecret(secret: ShardsSecret, config: SidecarConfig): ShardBackups {
  return {
    requested: async () => [],
    refuseSuperseded: () =>
      withOrigin(secret, config, async ({ pgbackrest }) => refuseSuperseded(await pgbackrest.info())),
    points: (query) => withOrigin(secret, config, (source) => findPoints(source, query)),
    backupsOf: (shard, point) =>
      withOrigin(originOfShard(secret, shard, point), config, ({ pgbackrest }) => listBackups(pgbackrest)),
    hasWal: (shard, point) =>
      withOrigin(originOfShard(secret, shard, point), config, ({ pgbackrest }) =>
        archiveReaches(pgbackrest, shard, point),
      ),
  };
}

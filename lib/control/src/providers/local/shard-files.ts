/** The files of a local cluster with shards. Each shard has a cluster's directory; home's holds the others. */
import { copyFileSync, mkdirSync, readdirSync } from "node:fs";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { livePid, readJsonToEdit, sendSignal } from "@quorate/common";
import type { BackupConfigInput } from "@quorate/config/backup-config.ts";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { shardSettings } from "@quorate/config/postgres-settings.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import {
  homeDirOf,
  localServer,
  openCluster,
  openDirToPostgres,
  paths,
  shardDir,
  shardsOf,
  writeCluster,
  writeClusterFile,
  writeJson,
} from "./files.ts";
import { planShards, type ShardsOptions } from "./plan-shards.ts";

/** Also of a shard that is not listed: one that has been removed keeps its directory, until an operator deletes it. */
export const dirOf = (home: LocalShard, name: string): string =>
  shardDir(home.dir, [home.file.cluster], name);

/** All shards get the same secrets. Home is written last, because its cluster.json says that all are there. */
export function writeShards(
  request: ShardsOptions & { readonly dir: string; readonly settings?: Settings },
  binDir: string,
  backup?: BackupConfigInput,
): LocalShard {
  const plans = planShards(request, binDir);
  const names = plans.map(({ cluster }) => cluster);
  let model: string | undefined;
  for (const plan of plans.toReversed()) {
    const dir = shardDir(request.dir, names, plan.cluster);
    model = writeShard(dir, plan, model, shardSettings(request.settings ?? {}), backup).dir;
  }
  if (names.length > 1) {
    openDirToPostgres(paths.shards(request.dir));
  }
  return openCluster(request.dir);
}

/** `model`: the directory whose secrets it gets. */
export function writeShard(
  dir: string,
  plan: ClusterFile,
  model: string | undefined,
  settings: Settings,
  backup: BackupConfigInput | undefined,
): LocalShard {
  mkdirSync(dir, { recursive: true, mode: 0o755 });
  mkdirSync(paths.secrets(dir), { mode: 0o700 });
  if (model !== undefined) {
    copySecrets(model, dir);
  }
  // In a common repository, each shard needs its own stanza. By default that is its name.
  const own =
    backup?.stanza === undefined ? backup : { ...backup, stanza: `${backup.stanza}-${plan.cluster}` };
  const shard = writeCluster(dir, plan, settings, own);
  openDirToPostgres(dir);
  return shard;
}

function copySecrets(from: string, to: string): void {
  for (const name of readdirSync(paths.secrets(from))) {
    copyFileSync(path.join(paths.secrets(from), name), path.join(paths.secrets(to), name));
  }
}

/** Home's list counts, so it comes last. Home alone lists none. */
export function writeNames(home: LocalShard, shards: readonly string[]): LocalShard {
  for (const { dir, file } of shardsOf({
    ...home,
    file: { ...home.file, shards: [...shards] },
  }).toReversed()) {
    writeClusterFile(dir, { ...file, shards: shards.length > 1 ? [...shards] : undefined });
  }
  return openCluster(home.dir);
}

function putShards(file: string, shards: readonly object[]): void {
  const before = readJsonToEdit<{ shards?: unknown }>(file);
  if (!isDeepStrictEqual(before.shards, shards)) {
    writeJson(file, { ...before, shards });
  }
}

/** Tells each sidecar and the gateway where the other shards are. Nodes that have joined tell each other. */
export function introduce(shards: readonly LocalShard[]): void {
  for (const { dir, file } of shards.filter((shard) => shard.file.joined !== true)) {
    const others = shards
      .filter((other) => other.dir !== dir)
      .map((other) => ({
        name: other.file.cluster,
        sidecars: other.file.nodes.map(({ id, host, ports }) => ({
          id,
          host,
          grpcPort: ports.grpc,
          postgres: localServer(other, id),
        })),
      }));
    for (const { id } of file.nodes) {
      putShards(paths.sidecarConfig(dir, id), others);
    }
    for (const { id } of file.gateways) {
      putShards(
        paths.gatewayConfig(dir, id),
        others.map(({ name, sidecars }) => ({
          name,
          sidecars: sidecars.map(({ host, grpcPort }) => ({ host, grpcPort })),
        })),
      );
    }
  }
}

/** Sidecars notice their new files by themselves. The gateway is told by home's supervisor. */
export function nodesHaveChanged(shard: LocalShard): void {
  introduce(shardsOf(shard));
  const home = homeDirOf(shard);
  const supervisor = livePid(paths.supervisorPid(home), home);
  if (home !== shard.dir && supervisor !== undefined) {
    sendSignal(supervisor, "SIGHUP");
  }
}

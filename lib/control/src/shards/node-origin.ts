/** quorate node init --from-backup for one of several shards: all of them must get the same point or moment. */
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { sectionOf } from "@quorate/config/cluster-backup.ts";
import type { PendingRestore } from "@quorate/config/cluster-record.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import type { Point, ShardCut } from "@quorate/config/restore-points.ts";
import { pendingRestore } from "@quorate/config/shard-origins.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withOrigin } from "../backups/backup-origin.ts";
import { chosenRepository, noSecondRepository } from "../backups/chosen-repository.ts";
import { bad } from "../error-codes.ts";
import { type Cuts, searchCuts } from "./cut-search.ts";
import { choosePoint, microsOf } from "./point-choice.ts";
import { targetAt } from "./point-list.ts";
import { backupsInSecret, originOfShard, type ShardsSecret } from "./secret.ts";

export type NodeOrigin = {
  readonly origin: Shared;
  readonly target: ReplayTarget;
  readonly backupSet: string | undefined;
  /** If the repository lists the target. */
  readonly point?: Point;
  /** Both only for a moment between two points. At a point, `joinRestored` asks the other copies. */
  readonly cut?: ShardCut | undefined;
  readonly cuts?: Cuts | undefined;
};

/** The machines of the other shards get no option, so they are told only of the repository that home came from. */
function inChosen(origin: Shared): Shared {
  const backup = sectionOf(origin.backup ?? {}, chosenRepository());
  if (backup === undefined) {
    throw noSecondRepository(origin.cluster);
  }
  return chosenRepository() === "first" ? origin : { ...origin, backup };
}

/** For the record of the restored home. `password`: its new one for replication. */
export function restoreOfOthers(
  secret: ShardsSecret,
  point: Point,
  password: string,
  cuts?: Cuts,
): PendingRestore {
  const origins = Object.entries(point.backups)
    .filter(([shard]) => shard !== secret.cluster)
    .map(([shard, backupSet]) => [
      shard,
      {
        origin: inChosen(originOfShard(secret, shard, point)),
        point: point.name,
        backupSet,
        cut: cuts?.[shard],
      },
    ]);
  return pendingRestore(point.name, Object.fromEntries(origins), password);
}

/** `config`: of the new node, whose cluster has the shard's name. `all`: the shards that are restored, if known. */
export async function originOfNode(
  secret: ShardsSecret,
  config: SidecarConfig,
  { target, backupSet }: Omit<NodeOrigin, "origin">,
  all?: readonly string[],
): Promise<NodeOrigin> {
  const { cluster } = config;
  // The repository doesn't list the points of earlier releases.
  if (
    target.kind === "name" &&
    microsOf(target) === undefined &&
    backupSet !== undefined &&
    (cluster === secret.cluster || secret.shards?.[cluster])
  ) {
    return { origin: originOfShard(secret, cluster), target, backupSet };
  }
  const point = await choosePoint(backupsInSecret(secret, config), target);
  const names = Object.keys(point.backups);
  if (all !== undefined && String(all.toSorted()) !== String(names.toSorted())) {
    const needed = JSON.stringify({ toName: point.name, backupSets: point.backups });
    throw bad(
      `the restore point has the shards ${names.join(", ")}: set shards to ${names.length}, and add ${needed} to restore`,
    );
  }
  // Home alone is a whole cluster, and may get another name.
  const shard = point.window !== undefined && names.length === 1 ? secret.cluster : cluster;
  if (!names.includes(shard)) {
    throw bad(
      `--from-backup: the file is for all shards. Leave out --cluster. For one shard's rows alone, use "quorate secret backup --shard NAME"`,
    );
  }
  const cuts =
    point.window &&
    (await searchCuts(point, (each, work) => withOrigin(originOfShard(secret, each, point), config, work)));
  return {
    origin: originOfShard(secret, shard, point),
    target: targetAt(point, shard),
    cut: cuts?.[shard],
    cuts,
    backupSet: backupSet ?? point.backups[shard],
    point,
  };
}

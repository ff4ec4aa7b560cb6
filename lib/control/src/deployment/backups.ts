/** Who reads a cluster's backups: a node, or the command itself if the cluster is local. That one may be stopped. */
import type { Point } from "@quorate/config/restore-points.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { localBackups } from "../providers/local/backups.ts";
import { backupsOnNodes } from "../providers/machines/backups.ts";
import type { ShardBackups } from "../shards/point-list.ts";
import { isLocal, type Shard } from "./deployment.ts";

/** Of one shard. Only home has restore points. */
export interface Backups extends ShardBackups {
  list(): Promise<Readonly<ReplyOf<"listBackups">>>;
  verify(): Promise<ReplyOf<"verifyBackups">>;
  /** In place of this node's sidecar. Absent: the command can't read the node's data. */
  backUpFor?(id: string, request: RequestOf<"backUp">): Promise<ReplyOf<"backUp">>;
  keepRequested(point: Point): Promise<void>;
}

export const backupsAt = (shard: Shard): Backups =>
  isLocal(shard) ? localBackups(shard) : backupsOnNodes(shard);

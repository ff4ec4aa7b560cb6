/** A node reads a cluster's backups. For a local cluster the command does it itself, because the nodes may be stopped. */

import { localBackups } from "../providers/local/backups.ts";
import { backupsOnNodes } from "../providers/machines/backups.ts";
import { isLocal, type Shard } from "./deployment.ts";
import type { Backups } from "./provider.ts";

export const backupsAt = (shard: Shard): Backups =>
  isLocal(shard) ? localBackups(shard) : backupsOnNodes(shard);

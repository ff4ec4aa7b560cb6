/** One change feed over all shards: its order, its positions, and the commands of its consumers. */
export { barrierSql, isOwnSlot, markBarrierSql, ownSlotsPattern } from "./barrier.ts";
export {
  type CreateSlot,
  isOfTableSync,
  isOn,
  type ReplicationCommand,
  replicationCommand,
  type StartSlot,
} from "./commands.ts";
export { Merge } from "./merge.ts";
export * as pgoutput from "./pgoutput.ts";
export {
  type BarrierStep,
  BrokenFeed,
  type Checkpoint,
  checkpointText,
  type FirstCopy,
  firstCheckpoint,
  formatLsn,
  type Layout,
  type Lsn,
  type Mark,
  parseCheckpoint,
  parseLsn,
  positionOf,
  visibilityIn,
} from "./positions.ts";
export { Progress, type Saved } from "./progress.ts";
export type { ShardLog } from "./shard-log.ts";

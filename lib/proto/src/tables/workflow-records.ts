/** What the sidecar and the materializer ask of the workflows' records (sql/quorate_workflows/), and of each other. */

/** Not those that a restored cluster has from its original, except for materialised tables, which need nothing else. */
export const unfinishedWorkflowsSql = (
  columns: string,
): string => `select ${columns} from quorate.workflow_records
  where state not in ('complete', 'cancelled') and (identifier = (pg_control_system()).system_identifier or kind = 'materialize')`;

/** When the materializer dies, the sidecar records a problem with this prefix for all unfinished workflows. */
// Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
export const crashPrefix = "the materializer has crashed";

/** The materializer tells its sidecar why it is about to end. */
export type ExitNotice = { readonly endsFor: string };

/** The materializer asks its sidecar whether a follower of that cluster or shard lacks a slot. */
export type SlotQuestion = {
  readonly id: number;
  readonly cluster: string;
  readonly slot: string;
  /** Their addresses, if the cluster is neither ours nor a shard. */
  readonly sidecars?: readonly string[] | undefined;
};
/** How much room the nodes of that cluster have. Those that don't answer are left out. */
export type DiskQuestion = { readonly id: number; readonly disksOf: string };
export type NodeDisk = {
  readonly node: string;
  readonly totalBytes: number;
  readonly freeBytes: number;
  readonly minFreeBytes?: number | undefined;
};
export type DiskAnswer = { readonly id: number; readonly disks: readonly NodeDisk[] };
export type SlotAnswer = { readonly id: number; readonly isLacking: boolean };

/**
 * Which tables of a reshard are carried: the switch moves their rows one by one, so the rows that stay needn't be copied.
 * That takes time in the pause, unlike an exchange of files (docs/internals/decisions.md#0062-few-rows-are-carried). Pure.
 */

/** What is known of one table, over all shards. */
export type Weight = {
  /** Its position in the move. */
  readonly table: number;
  /** The position of the table with the key that it follows, or its own. */
  readonly root: number;
  readonly movingRows: number;
  readonly movingBytes: number;
  /** These would be copied, too, if the table weren't carried. */
  readonly stayingRows: number;
  /** How many entries in a B-tree cost as much as a row's entries in all indexes. */
  readonly indexWork: number;
  /** What must be read because no index finds the rows that leave. */
  readonly scannedBytes: number;
};

/** These are estimates for rows in the cache. If they are too low, the limit of the pause ends the switch. */
const tableMs = 1;
const rowMs = 0.003;
const indexEntryMs = 0.003;
const movedBytesPerMs = 100_000;
const scannedBytesPerMs = 200_000;

/** Any switch takes about so long, so less is no reason to copy a shard. */
export const negligibleMs = 50;

/** The rest of the pause is for open transactions and the last changes. */
export const allowedMs = (maxPauseMs: number): number => Math.max(negligibleMs, maxPauseMs / 2);

/** A choice leaves room for the rows to grow by a third. */
export const plannedMs = (maxPauseMs: number): number => 0.75 * allowedMs(maxPauseMs);

const sumOf = (weights: readonly Weight[], part: (weight: Weight) => number): number =>
  weights.reduce((sum, each) => sum + part(each), 0);

export const carryingMs = (weights: readonly Weight[]): number =>
  sumOf(
    weights,
    ({ movingRows, movingBytes, indexWork, scannedBytes }) =>
      tableMs +
      movingRows * (rowMs + indexWork * indexEntryMs) +
      movingBytes / movedBytesPerMs +
      scannedBytes / scannedBytesPerMs,
  );

/**
 * Returns the positions of the tables that spare the most copying within that time. A table and its followers are chosen
 * together, because a stream keeps the followers whose parents are in the shadow.
 */
export function chooseCarried(weights: readonly Weight[], withinMs: number): number[] {
  const families = [...Map.groupBy(weights, ({ root }) => root).values()]
    .map((members) => ({
      members,
      ms: carryingMs(members),
      moving: sumOf(members, ({ movingRows }) => movingRows),
      staying: sumOf(members, ({ stayingRows }) => stayingRows),
    }))
    // If nearly all rows move, it is cheaper to copy the rest.
    .filter(({ ms, moving, staying }) => moving + staying > 0 && (ms < negligibleMs || 3 * staying >= moving))
    .sort((one, other) => other.staying / other.ms - one.staying / one.ms);
  const chosen: number[] = [];
  let leftMs = withinMs;
  for (const { members, ms } of families) {
    if (ms <= leftMs) {
      leftMs -= ms;
      chosen.push(...members.map(({ table }) => table));
    }
  }
  return chosen.sort((one, other) => one - other);
}

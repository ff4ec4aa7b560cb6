/** Marks, positions and checkpoints of a change feed (docs/internals/decisions.md#0040-one-change-feed). */
import type { ShardName } from "../map.ts";

/** A place in one shard's log, or a position of the feed. */
export type Lsn = bigint;

export const formatLsn = (lsn: Lsn): string =>
  `${(lsn >> 32n).toString(16)}/${(lsn & 0xffff_ffffn).toString(16)}`.toUpperCase();

export function parseLsn(text: string): Lsn {
  const [high = "", low = ""] = text.split("/");
  return (BigInt(`0x${high}`) << 32n) | BigInt(`0x${low}`);
}

/** What a shard other than home has. */
export type Tables = {
  /** Of its definitions and its map. A barrier with an old snapshot may tell an older one. */
  readonly version: number;
  /** The ids of its copies of reference tables. */
  readonly copies: readonly number[];
  /** A single table is placed there. */
  readonly hasOwn: boolean;
};

export const noTables: Tables = { version: 0, copies: [], hasOwn: false };

/** Home comes first. `base`: a decimal number. */
export type Layout = { readonly shards: readonly ShardName[]; readonly base: string };

/** That shard's part of a barrier goes on up to this place in its log, while the other parts wait. */
export type BarrierStep = readonly [shard: ShardName, lsn: string];

/** As `quorate.mark()` writes it. */
export type Mark = {
  readonly number: number;
  readonly xid: number;
  readonly isBarrier: boolean;
  /** Only at home, and not in a barrier. */
  readonly layout?: Layout;
  /** Only away from home: after this transaction. */
  readonly tables?: Tables;
  /** Tables that a barrier has made sharded or single. */
  readonly placed?: readonly number[];
  /** Tables whose rows a barrier has moved. All its changes of them on this shard come after that. */
  readonly moved?: readonly number[];
  /** Only at home, in a barrier that has freed unique values on one shard and taken them on another. */
  readonly steps?: readonly BarrierStep[];
};

export type Cursor = {
  readonly shard: ShardName;
  /** Transactions that commit before it have been passed. */
  readonly at: Lsn;
  /** Where reading begins: before `at`, if the next mark has been announced already. */
  readonly from: Lsn;
  readonly tables: Tables;
};

/** The stream begins at the mark `first`. Up to the mark `until` it leaves out what these snapshots show. */
export type FirstCopy = {
  readonly first: number;
  readonly until: number;
  /** As `pg_current_snapshot()` writes them. */
  readonly snapshots: readonly (readonly [ShardName, string])[];
};

/** All that a gateway needs to go on between two transactions. */
export type Checkpoint = {
  /** The last one that was passed. */
  readonly mark: number;
  readonly base: Lsn;
  readonly cursors: readonly Cursor[];
  readonly copy: FirstCopy;
};

export const positionOf = (base: Lsn, cursors: readonly { readonly at: Lsn }[]): Lsn =>
  cursors.reduce((sum, { at }) => sum + at, base);

/** `slots`: where each shard's new slot begins. All of them were made before the mark `copy.first`, which had this layout. */
export function firstCheckpoint(
  layout: Layout,
  slots: ReadonlyMap<ShardName, Lsn>,
  copy: FirstCopy,
): Checkpoint {
  const cursors = layout.shards.map((shard) => {
    const at = slots.get(shard) as Lsn;
    return { shard, at, from: at, tables: noTables };
  });
  return { mark: copy.first - 1, base: BigInt(layout.base), cursors, copy };
}

export const checkpointText = ({ base, cursors, ...rest }: Checkpoint): string =>
  JSON.stringify({
    ...rest,
    base: formatLsn(base),
    cursors: cursors.map((each) => ({ ...each, at: formatLsn(each.at), from: formatLsn(each.from) })),
  });

type Stored = Omit<Checkpoint, "base" | "cursors"> & {
  readonly base: string;
  readonly cursors: readonly (Omit<Cursor, "at" | "from"> & { readonly at: string; readonly from: string })[];
};

export function parseCheckpoint(text: string): Checkpoint {
  const { base, cursors, ...rest } = JSON.parse(text) as Stored;
  return {
    ...rest,
    base: parseLsn(base),
    cursors: cursors.map((each) => ({ ...each, at: parseLsn(each.at), from: parseLsn(each.from) })),
  };
}

/** Whether the snapshot shows a committed transaction. The stream has only the lower 32 bits of its id. */
export function visibilityIn(snapshot: string): (xid: number) => boolean {
  const low = (id: string): number => Number(BigInt(id) & 0xffff_ffffn);
  const [, xmax = "", list = ""] = snapshot.split(":");
  const running = new Set(list === "" ? [] : list.split(",").map(low));
  const next = low(xmax);
  return (xid) => ((xid - next) | 0) < 0 && !running.has(xid);
}

/** The logs have something that can't be delivered rightly. Reading them again won't help. */
export class BrokenFeed extends Error {}

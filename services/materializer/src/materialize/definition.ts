/** What a materialised table is, as quorate.plan_materialized() gives it (sql/quorate_materialized/). */
import type { ShardName } from "@quorate/sharding/map.ts";
import type { TableName } from "../stream/plan.ts";

/** `sql` and `type` of a count or sum are those of its argument. `type` includes the collation. */
export type Column = {
  readonly role: "value" | "group" | "count" | "sum";
  readonly name: string;
  readonly sql: string;
  readonly type: string;
};

export type Definition = {
  readonly target: TableName;
  readonly source: TableName;
  /** The source's tables with storage. `identity`: the replica identity that each gets back. */
  readonly leaves: readonly (TableName & { readonly identity: string })[];
  readonly owner: string;
  readonly columns: readonly Column[];
  readonly reads: readonly { readonly name: string; readonly type: string }[];
  readonly where: string;
  readonly key?: string;
  readonly keyInSource?: string;
  readonly shard?: ShardName;
  /** Its tally also counts the rows by their decimals (tally.ts). That of a table from release 0.1 doesn't. */
  readonly countsScales: boolean;
};

export const isAggregate = ({ role }: Column): boolean => role === "count" || role === "sum";

export const isGrouped = ({ columns }: Definition): boolean => columns.some(({ role }) => role === "group");

/** Streams find a row by this hash of its values, or of its group. So these may be null, large, or without an order. */
export const hashColumn = "quorate_hash";

/** The publication, the triggers and the index on `hashColumn`. quorate.facts_of() knows this name, too. */
export const ownName = (id: string): string => `quorate_${id}`;

/** What a stream copies, and where to. A workflow's mover makes the plans. */
import pg from "pg";
import type { Server } from "../server.ts";
import type { Conversions } from "./conversion.ts";
import type { Derivation } from "./derivation.ts";

export type TableName = { readonly schema: string; readonly name: string };

export const sqlName = ({ schema, name }: TableName): string =>
  `${pg.escapeIdentifier(schema)}.${pg.escapeIdentifier(name)}`;

/** The same condition twice: for the source, and for changes. Its column is in the replica identity, which may be FULL. NULL passes only with `takesNull`. */
export type RowFilter = {
  readonly column: string;
  readonly sql: string;
  readonly has: (value: string) => boolean;
  readonly takesNull?: boolean;
  readonly parent?: ParentFilter;
};

/**
 * A change doesn't tell whether its row passes, so `has` lets all pass. The target takes a new row if it has the row that
 * the column refers to, which the same lane brings. The source keeps rows from getting a parent of another lane.
 */
export type ParentFilter = Pick<TablePlan, "source" | "target"> & {
  readonly column: string;
  /** How many parents are above the table. */
  readonly depth: number;
  /** For one lane: the rows whose parent is missing. None takes them, so they are missing. */
  readonly orphansSql?: string;
  /** If the target has several sources: the condition that another one has brought a parent with this value. */
  readonly ofOtherSource?: ((value: string) => string) | undefined;
};

/** Tables with storage, so partitions count one by one. Columns are matched by name. */
export type TablePlan = {
  readonly source: TableName;
  /** Before the copy it needs only one index: on the columns of the source's replica identity, or of its primary key. */
  readonly target: TableName;
  readonly filter?: RowFilter;
  /** Several sources write the target, and each has its own values in this column. Rows are found by it, too. */
  readonly sourceKey?: string;
  /** Whether a value of that column is this source's. A row that moves to another shard has its new key here for a moment. */
  readonly isOwn?: (value: string | null) => boolean;
  /** Without it, the target has the source's rows as they are. */
  readonly derivation?: Derivation;
  readonly conversions?: Conversions;
};

/** The part of a stream that goes to one target. */
export type LanePlan = {
  readonly target: Server;
  /** A table there with `ledgerColumns`, in which positions commit with their rows. */
  readonly ledger: TableName;
  readonly tables: readonly TablePlan[];
  /** Which part of the source's rows is expected to pass the filters. Without it, the lanes are taken to get equal parts. */
  readonly share?: number | undefined;
  /** Nothing keeps the columns' types from changing. While they differ the stream waits, or it would cut and round values. */
  readonly needsSameTypes?: boolean;
  /** The target computes stored generated columns again. They are to come out as the source has them. */
  readonly comparesGenerated?: boolean;
};

/** One slot. The publication has the source tables of all lanes. Several streams may write one table. */
export type StreamPlan = {
  readonly source: Server;
  readonly publication: string;
  readonly lanes: readonly LanePlan[];
  /** After a switch its targets don't have what it would have written. So they are emptied and filled again. */
  readonly fillsAnew?: boolean;
};

export const ledgerColumns =
  "name text primary key, version bigint not null, position pg_lsn, copied jsonb not null default '{}'";

/** Sessions that write for a stream set this to "on", and `session_replication_role` to "replica". */
export const applyingSetting = "quorate_stream.applying";
export const applyingSql = `set session_replication_role = replica; set ${applyingSetting} = on`;

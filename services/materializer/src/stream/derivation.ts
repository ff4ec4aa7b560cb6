/** A target table that is computed from its source's rows, instead of having them. Its SQL runs as the tables' owners. */
import type { Session } from "../server.ts";

/** In a relation of changes: how often the row has come, less how often it has gone. */
export const timesColumn = "quorate_times";

/** `rows` is always a relation in SQL. */
export interface Derivation {
  /** Columns of the source, which needs REPLICA IDENTITY FULL. `type` includes the collation. */
  readonly reads: readonly { readonly name: string; readonly type: string }[];
  /** Once in each session that writes, as the superuser. */
  setUp(target: Session, owner: string): Promise<void>;
  /** A query over a chunk of the source, and the table into which its result is copied. */
  chunk(rows: string): { readonly select: string; readonly into: string };
  /** A statement that notes changes for `settle`. They have the columns that are read, and `timesColumn`. */
  gather(changes: string): string;
  /**
   * Right before the commit, which waits for no other server. Only now may it lock rows that other streams write, too.
   * It takes hashes of texts first, and `beforeWriting` may then change the settings. False: somebody else has changed the target.
   */
  settle(target: Session, beforeWriting: () => Promise<void>): Promise<boolean>;
  /** Queries for (key, hash, weight). For each key, the sums of both numbers over all sources must equal the target's. */
  digestOfSource(rows: string): string;
  digestOfTarget(rows: string): string;
}

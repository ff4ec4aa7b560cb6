/** The map of a database as a value: its shards, where the rows of each table are, and what the planner must know of its schema. */
import type { RuleStmt, SelectStmt } from "libpg-query";
import { ownLockKeys } from "./advisory-locks.ts";
import type { FunctionCode } from "./function-code.ts";
import type { KeyHash, KeyType } from "./key-hash.ts";

export type ShardName = string;

/** From `low` up to the next range's `low`. */
export type KeyRange = { readonly low: KeyHash; readonly shard: ShardName };

/** Tables whose rows of one key are on one shard. The ranges are sorted, and the first begins at 0. */
export type Group = {
  readonly name: string;
  readonly type: KeyType;
  readonly ranges: readonly KeyRange[];
  /** The ids of domains over its type, with those of their base types. A parameter may have one. 0: it may round or cut a value. */
  readonly domains?: ReadonlyMap<number, number>;
};

export type TableColumn = {
  readonly name: string;
  /** Null unless equal values have equal hashes: a key's type, PostgreSQL's own `=`, and a deterministic collation. */
  readonly type: KeyType | null;
  /** An identity column is volatile. */
  readonly default?: "volatile" | "fixed" | "generated";
  readonly identity?: "always" | "default";
  /** Its default is the next value of this sequence. */
  readonly sequence?: string;
  /** Its default in SQL: of a key, of an identity column, and in a reference table. */
  readonly expression?: string;
};

type Columns = { readonly columns: readonly TableColumn[] };
/** If the key's length cuts spaces off a value, the shard checks where the rest belongs. */
export type ShardedTable = Columns & {
  readonly kind: "sharded";
  readonly group: Group;
  /** Empty: it has no such column, and `follows`. */
  readonly key: string;
  /** Rows without a key have `nullKeyHash`. */
  readonly keyMayBeNull?: true;
  /** This column refers to a row of another sharded table, whose key and shard each row shares. */
  readonly follows?: string;
  /**
   * By column: the unique column whose values it has. That is itself, or the end of its foreign keys. All rows with one
   * value of one id have the same key, in whichever table they are.
   */
  readonly ids?: ReadonlyMap<string, string>;
  /** Row-level security is enabled, so its policies may confine a statement to one key. */
  readonly rowSecurity?: true;
  /** It has a unique constraint without the key, or a foreign key without the key to a sharded table. */
  readonly keepsKey?: true;
  /** UPDATE or DELETE fires a trigger even if it finds no row. */
  readonly statementTriggers?: true;
  /** INSERT fires an AFTER trigger that must wait for all shards, although the order of the rows may not matter. */
  readonly needsAllRows?: true;
  /** A row trigger for this event may notify or insert into a single table, so the order of new rows matters. */
  readonly orderedOn?: "insert" | "update";
  /** In place of `orderedOn`, if a shard needs all its rows in one statement. The effects of the triggers are then sorted. */
  readonly sortedOn?: "insert" | "update";
  /** Beside `sortedOn`, if a BEFORE trigger needs the order. It counts as `orderedOn` if all AFTER triggers can wait. */
  readonly runsOn?: "insert" | "update";
};

/** The column that decides where a new row goes. */
export const placingColumn = ({ key, follows }: ShardedTable): string => follows ?? key;

/** `query`: as `pg_get_viewdef` writes it with an empty search path. Undefined: it can't be parsed. */
type Defined = { readonly query: SelectStmt | undefined };

export type WriteCommand = "insert" | "update" | "delete";

export type View = Columns &
  Defined & {
    readonly kind: "view";
    /** Undefined: nothing is known of that. */
    readonly writes?:
      | {
          /** The commands that have an INSTEAD OF trigger. */
          readonly triggers: readonly string[];
          readonly rules: readonly RuleStmt[];
          /** It has a CHECK OPTION. */
          readonly checks: boolean;
          /** It may be a security barrier. */
          readonly barrier?: boolean;
        }
      | undefined;
  };

/** Each partition is a relation of its own. */
export type Relation =
  | ShardedTable
  /** `filledBy`: it is a materialized view. */
  | (Columns & { readonly kind: "single"; readonly place: ShardName; readonly filledBy?: Defined })
  | (Columns & { readonly kind: "reference" })
  | View;

/** All functions and procedures of one name. */
export type Routine = {
  /** Also a stable one whose answer differs between the branches of a transaction, such as `txid_current`. */
  readonly volatile: boolean;
  /** It is declared to do the same on all shards. */
  readonly same?: true;
  /** It is declared for the shard of this argument. Positions begin at 0. */
  readonly key?: { readonly group: Group; readonly position: number; readonly name: string };
};

export type Schema = {
  readonly relations: ReadonlyMap<string, Relation>;
  /** Of `pg_catalog` only the volatile ones are needed. */
  readonly routines: ReadonlyMap<string, Routine>;
};

export type ShardMap = {
  readonly home: ShardName;
  readonly schemas: ReadonlyMap<string, Schema>;
  /** Without it, undeclared functions start at home. */
  readonly code?: FunctionCode;
};

/** Writers of reference tables share this lock. Whoever adds a shard takes it alone. */
export const referenceLockSql =
  `SELECT pg_catalog.pg_advisory_xact_lock(${ownLockKeys.referenceTables})` as const;

/** For a new group: the same share for each shard. */
export function evenRanges(shards: readonly ShardName[]): KeyRange[] {
  return shards.map((shard, at) => ({ low: Math.floor((at * 2 ** 32) / shards.length), shard }));
}

export function shardOf({ ranges }: Group, hash: KeyHash): ShardName {
  let [low, high] = [0, ranges.length - 1];
  while (low < high) {
    const middle = (low + high + 1) >> 1;
    if ((ranges[middle] as KeyRange).low <= hash) {
      low = middle;
    } else {
      high = middle - 1;
    }
  }
  return (ranges[low] as KeyRange).shard;
}

export const shardsOf = ({ ranges }: Group): ShardName[] => [...new Set(ranges.map(({ shard }) => shard))];

/** What the advisor knows of a database. Any PostgreSQL can tell it; lib/control/src/advisor/ asks. */
import type { KeyType } from "../key-hash.ts";

export type RelationName = { readonly schema: string; readonly relname: string };

export type ColumnFacts = {
  readonly name: string;
  /** Null: it can't be a key. */
  readonly type: KeyType | null;
  readonly isNullable: boolean;
  /** The share of rows in which it is null, if the table has been analyzed. */
  readonly nullShare?: number | null;
  /** "drawn": from a sequence, or a random uuid. */
  readonly default: "drawn" | "volatile" | "fixed" | "generated" | null;
  /** The sequence that it is drawn from, as SQL writes its name. */
  readonly sequence?: string | null;
};

export type UniqueFacts = {
  readonly name: string;
  /** Without expressions. Of an exclusion constraint, those that it compares with `=`. */
  readonly columns: readonly string[];
  /** "whole": it has neither a condition nor an expression, and is checked at once. */
  readonly kind: "whole" | "partial" | "exclusion";
  readonly nullsAreEqual: boolean;
};

/** As `quorate.move_tables` takes it. */
export type TableSpec = { readonly key: string } | { readonly reference: true } | { readonly to: string };

/** Its partitions and children count as a part of it. */
export type TableFacts = RelationName & {
  /** As SQL writes it, without the schema "public". All other facts call it so. */
  readonly name: string;
  readonly isPartitioned: boolean;
  readonly partitions: readonly RelationName[];
  /** Without indexes. */
  readonly bytes: number;
  readonly rows: number;
  /** Rows that were inserted, updated or deleted in `Facts.seconds`. */
  readonly writes: number;
  readonly inserts: number;
  readonly columns: readonly ColumnFacts[];
  readonly uniques: readonly UniqueFacts[];
  /** What keeps a workflow from moving it. */
  readonly hindrances: readonly ("unlogged" | "invalid index" | "replicated")[];
  /** In a sharded database. Null: it is single, at home. */
  readonly place: TableSpec | null;
};

export type ForeignKeyFacts = {
  readonly name: string;
  readonly table: string;
  /** Only this partition of the table has it. */
  readonly partition: RelationName | null;
  readonly columns: readonly string[];
  readonly parent: string;
  readonly references: readonly string[];
  readonly isValid: boolean;
  readonly cascades: boolean;
  readonly isDeferrable: boolean;
};

export type FunctionFacts = RelationName & {
  /** With the types of its arguments. */
  readonly name: string;
  /** Null: it is written neither in SQL nor in PL/pgSQL. */
  readonly source: string | null;
  readonly volatility: "immutable" | "stable" | "volatile";
  readonly isTrigger: boolean;
  readonly isDeclared: boolean;
  /** It is SECURITY DEFINER, or has a role among its settings. */
  readonly changesRole: boolean;
};

export const hasArguments = ({ name }: Pick<FunctionFacts, "name">): boolean => !name.endsWith("()");

export type TriggerFacts = {
  readonly name: string;
  readonly table: string;
  readonly function: string;
  readonly isForRows: boolean;
  readonly isAfter: boolean;
  readonly isOnlyForTruncate: boolean;
  readonly isDeferrable: boolean;
};

/** A policy or a rule. `uses`: the tables that it names, also its own. */
export type HiddenQueryFacts = {
  readonly kind: "policy" | "rule";
  readonly name: string;
  readonly table: string;
  readonly uses: readonly string[];
};

export type PolicyFacts = {
  readonly name: string;
  readonly table: string;
  /** Its conditions in SQL. */
  readonly using: string | null;
  readonly check: string | null;
  readonly isPermissive: boolean;
  /** It is for SELECT, or for all commands. */
  readonly isForReading: boolean;
  /** Its table has row-level security enabled. */
  readonly isEnabled: boolean;
  readonly roles: readonly string[];
};

export type ViewFacts = RelationName & {
  readonly columns: readonly string[];
  /** Null: it is materialized. */
  readonly definition: string | null;
};

export type Facts = {
  /** For how long the server has counted writes. */
  readonly seconds: number;
  /** A setting makes it the default of some sessions. */
  readonly isSerializable: boolean;
  readonly tables: readonly TableFacts[];
  readonly foreignKeys: readonly ForeignKeyFacts[];
  readonly functions: readonly FunctionFacts[];
  readonly triggers: readonly TriggerFacts[];
  readonly hiddenQueries: readonly HiddenQueryFacts[];
  readonly policies?: readonly PolicyFacts[];
  readonly views: readonly ViewFacts[];
};

export const columnOf = (table: TableFacts | undefined, name: string | undefined): ColumnFacts | undefined =>
  table?.columns.find((column) => column.name === name);

export const sumOf = <Item>(items: Iterable<Item>, value: (item: Item) => number): number =>
  [...items].reduce((sum, item) => sum + value(item), 0);

export const shareOf = (part: number, whole: number): number => (whole > 0 ? part / whole : 0);

export const percent = (share: number): string =>
  share > 0 && share < 0.005 ? "under 1%" : `${Math.round(100 * share)}%`;

export function sizeText(bytes: number): string {
  const step = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** step;
  return `${value.toFixed(value < 10 && step > 0 ? 1 : 0)} ${["bytes", "kB", "MB", "GB", "TB"][step]}`;
}

export function rateText(count: number, { seconds }: Pick<Facts, "seconds">): string {
  const each = count / Math.max(1, seconds);
  return each >= 1 ? `${Math.round(each)} a second` : `${Math.round(each * 3_600)} an hour`;
}

/** The first few of them. */
export const someOf = (names: readonly string[], most = 5): string =>
  names.slice(0, most).join(", ") + (names.length > most ? ` and ${names.length - most} more` : "");

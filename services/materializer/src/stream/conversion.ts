/** A column whose values change on their way to the target. Its SQL runs as the tables' owners. Pure. */
import pg from "pg";

export type Conversion = {
  /** The column's types, as a cast writes them, with their collations. */
  readonly from: string;
  readonly to: string;
  /** An expression that reads only this column. Storing it gives it the length of `to`, or fails. */
  readonly value: string;
};

/** By the column's name. */
export type Conversions = ReadonlyMap<string, Conversion>;

/** Of `text`, which is an expression for the source's value. */
export const converted = (name: string, { from, value }: Conversion, text: string): string =>
  `(select ${value} from (select ${text}::${from} as ${pg.escapeIdentifier(name)}) given)`;

/** As the target has it. A cast would cut what is too long, so this is only for values that were stored. */
export const asStored = ({ to }: Conversion, value: string): string => `(${value}::${to})`;

/** Answers of the console's commands. */

export const show = (columns: readonly string[], rows: readonly (readonly Cell[])[]): Table => ({
  columns,
  rows,
  tag: "SHOW",
});

export const done = (tag: string): Table => ({ columns: [], rows: [], tag });

export type Cell = string | number | null;

export type Table = {
  readonly columns: readonly string[];
  readonly rows: readonly (readonly Cell[])[];
  readonly tag: string;
  /** What an operator should know besides. */
  readonly notice?: string;
};

export type Refused = { readonly error: string; readonly code?: string; readonly hint?: string };

export type Answered = Table | Refused;

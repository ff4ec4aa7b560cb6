/** Answers of the console's commands. */
import type { Cell, Table } from "../admin/commands.ts";

export const show = (columns: readonly string[], rows: readonly (readonly Cell[])[]): Table => ({
  columns,
  rows,
  tag: "SHOW",
});

export const done = (tag: string): Table => ({ columns: [], rows: [], tag });

/** One thing that stands in the way of a placement, or makes it costly. */
import type { Catalog, Placement } from "./placement.ts";

export type Obstacle = {
  /** "blocks": a move is refused until it is mended. "costs": it works, at a price. */
  readonly level: "blocks" | "costs" | "note";
  readonly topic:
    | "crossing_rows"
    | "unsampled"
    | "foreign_key"
    | "equal_keys"
    | "nullable_key"
    | "polymorphic"
    | "exclusion"
    | "probed_index"
    | "reference_table"
    | "unmovable"
    | "trigger"
    | "function"
    | "policy"
    | "rule"
    | "nullable_parent"
    | "sampled_parent"
    | "unfit_key"
    | "deferred_parent"
    | "ordered_sequence"
    | "statement";
  readonly table: string | null;
  readonly text: string;
  readonly mend: string;
  /** The whole statement that `text` quotes in short. */
  readonly sql?: string;
};

export type Found = Iterable<Obstacle>;
export type Setting = { readonly catalog: Catalog; readonly placement: Placement };

const obstacle =
  (level: Obstacle["level"]) =>
  (topic: Obstacle["topic"], table: string | null, text: string, mend: string): Obstacle => ({
    level,
    topic,
    table,
    text,
    mend,
  });
export const [blocks, costs, note] = [obstacle("blocks"), obstacle("costs"), obstacle("note")];

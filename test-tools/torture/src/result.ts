/** What a run reports. Optional fields are missing in the results of earlier releases. */

export type Strike = {
  readonly fault: string;
  readonly aimMs: number | null;
  readonly gapMs: number;
  /** From the healing until the cluster was whole. */
  readonly wholeMs: number;
  /** The machine's own load in the minute before, which shows other work. */
  readonly load?: number;
  readonly at?: string;
  /** From its beginning until the healing. */
  readonly heldMs?: number;
  /** From its beginning until the next fault could begin. */
  readonly totalMs?: number;
  readonly term?: number;
  /** The shares of its time in which some process of the host waited for a processor, and for a disk. */
  readonly waits?: { readonly processor: number; readonly disk: number };
  /** Of a long gap: what the cluster decided meanwhile. */
  readonly events?: readonly string[];
};

/** Sizes in MB and counts, by name. */
export type Sample = { readonly after: number; readonly figures: Readonly<Record<string, number>> };

/** How the turns of a load have ended. `errors` counts by SQLSTATE. */
export type Tally = { succeeded: number; readonly errors: Record<string, number> };

export type Result = {
  readonly strikes: readonly Strike[];
  readonly acknowledged: number;
  readonly reads: number;
  readonly lost: readonly string[];
  readonly seenThenLost: readonly string[];
  readonly other: readonly string[];
  readonly seed?: number;
  readonly loads?: Readonly<Record<string, Tally>>;
  readonly samples?: readonly Sample[];
  readonly checkedAfter?: number;
  readonly restoredAfter?: number;
  readonly modelCheckedAfter?: number;
  readonly outsideModel?: number;
};

/** A gap above this is listed with what explains it. */
export const longGapMs = 5_000;

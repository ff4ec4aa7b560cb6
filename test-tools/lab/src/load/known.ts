/** What the clients of the failover loop were told. That must hold under every leader. */

/**
 * What was last asked for a prepared transaction, and whether that was answered. Some that wait when all is compared are
 * kept for another round, over whatever happens there.
 */
export type Prepared = "preparing" | "prepared" | "finishing" | "kept";

export type Known = {
  nextId: number;
  /** Places for tablespaces that were used. */
  spaces: number;
  /** The database that was copied last: each is a copy of the one before, which is dropped then. */
  database: string;
  readonly acknowledged: Set<number>;
  /** The first reader that saw it. */
  readonly seen: Map<number, string>;
  readonly prepared: Map<number, Prepared>;
  /** Calls of a procedure that came to their end; it commits after each of its rows. */
  readonly steps: Set<number>;
  /** Of each sequence. */
  readonly values: Map<string, Set<number>>;
  /** Values that somebody else had been given before. */
  readonly twice: string[];
  /** What was wrong at once. */
  readonly problems: string[];
  /** Statements that came to their end, by the name of the client. */
  readonly counts: Map<string, number>;
};

export const firstDatabase = "chain_0";

export function knowsNothing(): Known {
  return {
    nextId: 1,
    spaces: 0,
    database: firstDatabase,
    acknowledged: new Set(),
    seen: new Map(),
    prepared: new Map(),
    steps: new Set(),
    values: new Map(),
    twice: [],
    problems: [],
    counts: new Map(),
  };
}

/** A client got this value. No leader may give it to another client. */
export function take(known: Known, sequence: string, value: number): void {
  const taken = known.values.get(sequence) ?? new Set();
  known.values.set(sequence, taken);
  if (taken.has(value)) {
    known.twice.push(`${sequence} ${value}`);
  }
  taken.add(value);
}

/** How many places for tablespaces each data directory has. */
export const maxSpaces = 300;

/**
 * A place of which each server has its own, though all run on one machine and log the same path: Postgres works in its
 * data directory. Undefined when all were used: a place whose tablespace was in a dropped tail isn't free again.
 */
export function nextSpace(known: Known): string | undefined {
  if (known.spaces >= maxSpaces) {
    return undefined;
  }
  known.spaces += 1;
  return `/proc/self/cwd/spaces/${known.spaces}`;
}

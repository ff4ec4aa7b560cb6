/**
 * Translates positions in the WAL into records of the model. All the WAL between two neighbouring positions that a run
 * mentions is one record, so the translation keeps every comparison that the run can make. Pure.
 */

/** `at` counts the records from the beginning of the check, and `term` is that of the last one. */
export type Place = { readonly term: number; readonly at: number };

export type Position = { readonly term: number; readonly lsn: number };

/** Who has the WAL up to `lsn` has a record that switches segments, and that record counts as ending at `end`. */
export type Padding = Position & { readonly end: number };

const walPageBytes = 8_192;

export const comparePlaces = (a: Place, b: Place): number => a.term - b.term || a.at - b.at;

export class Records {
  /** Up to here everything was committed when the check began. */
  readonly #base: Position;
  readonly #paddings: ReadonlyMap<number, readonly Padding[]>;
  readonly #forks = new Map<number, Position>();
  readonly #ends = new Map<number, Set<number>>();
  readonly #sorted = new Map<number, number[]>();
  readonly #forkPlaces = new Map<number, Place>();

  constructor(base: Position, paddings: readonly Padding[]) {
    this.#paddings = Map.groupBy(paddings, ({ term }) => term);
    this.#base = this.#owned(base);
  }

  addTimeline(term: number, fork: Position): void {
    this.#forks.set(term, fork);
    this.addEnd(fork);
  }

  /** A record of the WAL ends here. */
  addEnd(position: Position): void {
    const { term, lsn } = this.#owned(position);
    if (term > this.#base.term || (term === this.#base.term && lsn > this.#base.lsn)) {
      this.#ends.set(term, (this.#ends.get(term) ?? new Set<number>()).add(lsn));
    }
  }

  /** WAL is flushed and sent up to the end of a record or of a page. A part of a record doesn't count. */
  addFlushed(position: Position): void {
    if (position.lsn % walPageBytes !== 0) {
      this.addEnd(position);
    }
  }

  /** The last record that ends at or before the position. Nothing may be added after the first call. */
  placeOf(position: Position): Place {
    const { term, lsn } = this.#owned(position);
    const ends = this.#sorted.get(term) ?? [...(this.#ends.get(term) ?? [])].sort((a, b) => a - b);
    this.#sorted.set(term, ends);
    let [count, limit] = [0, ends.length];
    while (count < limit) {
      const middle = (count + limit) >> 1;
      [count, limit] = (ends[middle] ?? 0) <= lsn ? [middle + 1, limit] : [count, middle];
    }
    const fork = this.forkOf(term);
    return count === 0 ? fork : { term, at: fork.at + count };
  }

  /** The last record before that term's first one. */
  forkOf(term: number): Place {
    const fork = this.#forks.get(term);
    const place =
      this.#forkPlaces.get(term) ?? (fork ? this.placeOf(fork) : { term: this.#base.term, at: 0 });
    this.#forkPlaces.set(term, place);
    return place;
  }

  /** Whether a log that ends at `end` has that record. */
  contains(end: Place, record: Place): boolean {
    let place = end;
    while (place.term > record.term) {
      place = this.forkOf(place.term);
    }
    return place.term === record.term && place.at >= record.at;
  }

  /** The same position, on the timeline whose leader has written it. */
  #owned({ term, lsn }: Position): Position {
    let owner = term;
    for (let fork = this.#forks.get(owner); fork && lsn <= fork.lsn; fork = this.#forks.get(owner)) {
      owner = fork.term;
    }
    const paddings = lsn % walPageBytes === 0 ? this.#paddings.get(owner) : undefined;
    return { term: owner, lsn: paddings?.find((each) => each.lsn <= lsn && lsn < each.end)?.end ?? lsn };
  }
}

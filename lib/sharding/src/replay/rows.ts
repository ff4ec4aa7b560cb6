/**
 * Compares the rows of an answer or a table in any order, with memory that doesn't depend on their number. The *control*
 * is a second unsharded copy: a column in which it differs from the plain one has clocks or random values, and only as
 * much of that column is masked as makes the two agree.
 */

export const copyNames = ["plain", "control", "sharded"] as const;
export type CopyName = (typeof copyNames)[number];

export type Cells = readonly (string | null)[];

export type Leeway = {
  /** Gives 48 bits that are spread evenly. */
  readonly hash: (text: string) => number;
  /** The copies have run each statement at most this far apart. */
  readonly clockSeconds: number;
  /** True if a sequence may have given this number to another row on shards. */
  readonly isDrawnId: (name: string, value: bigint) => boolean;
};

export type RowOutcome = {
  readonly isSame: boolean;
  /** What had to be left out to compare them, in words. */
  readonly masked: readonly string[];
  readonly counts: Readonly<Record<CopyName, number>>;
  /** A few of the rows that only this copy has. */
  readonly only: Readonly<Record<"plain" | "sharded", readonly Cells[]>>;
};

const time = /(\d{4})-(\d\d)-(\d\d)[ T](\d\d):(\d\d):(\d\d)(?:\.\d+)?/g;
const uuid = /\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b/g;
const jsonNumber = /"(\w+)" ?: ?(-?\d+)(?![.\de])/g;

type Mask = { readonly what: string; readonly apply: (value: string | null) => string | null };

const exact: Mask = { what: "", apply: (value) => value };
const times: Mask = { what: "times", apply: (value) => value?.replace(time, "<time>") ?? null };
const uuids: Mask = { what: "random uuids", apply: (value) => value?.replace(uuid, "<uuid>") ?? null };
const both: Mask = { what: "times and random uuids", apply: (value) => uuids.apply(times.apply(value)) };
const whole: Mask = { what: "values that change with each run", apply: () => "" };
const allButNulls: Mask = { ...whole, apply: (value) => (value === null ? null : "") };
/** From the weakest on. */
const masks = [exact, times, uuids, both, allButNulls];

/** Such rows count as the same, although they aren't compared. */
export const uncomparedReason = "rows whose number changes with each run";

/** Half of the smallest step between time zones. */
const minShiftSeconds = 450;
const modulus = 2 ** 48;
const bucketCount = 4_096;
const maxExamples = 3;
/** Bounds the rows that the search for examples keeps. */
const maxKept = 10_000;

/** The seconds of a time since some fixed day, whatever its zone is. */
function secondsOf(match: RegExpMatchArray): number {
  const [year = 0, month = 0, day = 0, hour = 0, minute = 0, second = 0] = match.slice(1).map(Number);
  // Years begin in March here, so that the leap day is their last one.
  const years = month > 2 ? year : year - 1;
  const leapDays = Math.floor(years / 4) - Math.floor(years / 100) + Math.floor(years / 400);
  const days = 365 * years + leapDays + Math.floor((153 * ((month + 9) % 12) + 2) / 5) + day;
  return ((days * 24 + hour) * 60 + minute) * 60 + second;
}

/** Of one column in one copy. `sums`: of its values' hashes, under each of `masks`. */
type Column = { readonly sums: number[]; seconds: bigint; timeCount: number };

/** For each bucket of rows, the sum of their hashes in the plain copy minus that in the sharded one. */
class Balance {
  readonly #sums = new Map<number, number>();

  add(copy: CopyName, hash: number): void {
    const sum = this.#sums.get(hash % bucketCount) ?? 0;
    this.#sums.set(hash % bucketCount, (sum + (copy === "plain" ? hash : modulus - hash)) % modulus);
  }

  /** In the order in which their first rows came. */
  differing(): number[] {
    return [...this.#sums].flatMap(([bucket, sum]) => (sum === 0 ? [] : bucket));
  }
}

export class RowComparison {
  readonly #names: readonly string[];
  readonly #leeway: Leeway;
  readonly #counts = { plain: 0, control: 0, sharded: 0 };
  readonly #columns: Readonly<Record<CopyName, Column[]>>;
  readonly #strict = new Balance();
  readonly #withoutIds = new Balance();
  /** The rows of the buckets that differ. `surplus`: how many more of them the plain copy has. */
  readonly #kept = new Map<number, { readonly cells: Cells; surplus: number }>();
  #pass: "columns" | "rows" | "examples" = "columns";
  #masks: readonly Mask[] = [];
  #buckets: ReadonlySet<number> = new Set();

  constructor(names: readonly string[], leeway: Leeway) {
    this.#names = names;
    this.#leeway = leeway;
    const columns = (): Column[] =>
      names.map(() => ({ sums: masks.map(() => 0), seconds: 0n, timeCount: 0 }));
    this.#columns = { plain: columns(), control: columns(), sharded: columns() };
  }

  /** The copies whose rows `add` must get before the next `endPass`. */
  get wanted(): readonly CopyName[] {
    return this.#pass === "columns" ? copyNames : ["plain", "sharded"];
  }

  add(copy: CopyName, cells: Cells): void {
    if (this.#pass === "columns") {
      this.#counts[copy]++;
      for (const [at, column] of this.#columns[copy].entries()) {
        this.#addValue(column, cells[at] ?? null);
      }
      return;
    }
    const masked = this.masked(cells);
    const hash = this.#leeway.hash(JSON.stringify(this.withoutIds(masked)));
    if (this.#pass === "rows") {
      this.#strict.add(copy, this.#leeway.hash(JSON.stringify(masked)));
      this.#withoutIds.add(copy, hash);
    } else if (this.#buckets.has(hash % bucketCount) && (this.#kept.size < maxKept || this.#kept.has(hash))) {
      const kept = this.#kept.get(hash) ?? { cells, surplus: 0 };
      kept.surplus += copy === "plain" ? 1 : -1;
      this.#kept.set(hash, kept);
    }
  }

  /** Undefined: it needs the rows once more. */
  endPass(): RowOutcome | undefined {
    if (this.#pass === "columns") {
      if (this.#counts.plain !== this.#counts.control) {
        return this.#outcome(true, [uncomparedReason]);
      }
      this.#masks = this.#names.map((_, at) => this.#maskOf(at));
      this.#pass = "rows";
      return undefined;
    }
    const masked = this.#masks.flatMap(({ what }, at) =>
      what === "" ? [] : `${what} in ${this.#names[at]}`,
    );
    const differing = this.#withoutIds.differing();
    if (differing.length === 0) {
      const ids = this.#strict.differing().length === 0 ? [] : ["ids that were drawn from a sequence"];
      return this.#outcome(true, [...masked, ...ids]);
    }
    if (this.#pass === "examples") {
      return this.#outcome(false, masked);
    }
    // The buckets that only the sharded copy fills come last.
    this.#buckets = new Set([...differing.slice(0, 2 * maxExamples), ...differing.slice(-maxExamples)]);
    this.#pass = "examples";
    return undefined;
  }

  /** A row as it is compared, once the first pass has ended. */
  masked(cells: Cells): Cells {
    return cells.map((value, at) => (this.#masks[at] ?? exact).apply(value));
  }

  withoutIds(cells: Cells): Cells {
    const { isDrawnId } = this.#leeway;
    return cells.map((value, at) => {
      if (value !== null && /^-?\d+$/.test(value)) {
        return isDrawnId(this.#names[at] ?? "", BigInt(value)) ? "<id>" : value;
      }
      const inJson = (field: string, name: string, number: string): string =>
        isDrawnId(name, BigInt(number)) ? `"${name}": <id>` : field;
      return value?.replace(jsonNumber, inJson) ?? null;
    });
  }

  #addValue(column: Column, value: string | null): void {
    const hashOf = (text: string | null): number => this.#leeway.hash(JSON.stringify(text));
    const unmasked = hashOf(value);
    for (const [at, { apply }] of masks.entries()) {
      const masked = apply(value);
      column.sums[at] = ((column.sums[at] ?? 0) + (masked === value ? unmasked : hashOf(masked))) % modulus;
    }
    for (const match of value?.matchAll(time) ?? []) {
      column.seconds += BigInt(secondsOf(match));
      column.timeCount++;
    }
  }

  #maskOf(position: number): Mask {
    const [plain, control, sharded] = copyNames.map((copy) => this.#columns[copy][position]) as [
      Column,
      Column,
      Column,
    ];
    const agrees = (other: Column, mask: Mask): boolean =>
      plain.sums[masks.indexOf(mask)] === other.sums[masks.indexOf(mask)];
    const needed = agrees(sharded, exact) ? exact : (masks.find((mask) => agrees(control, mask)) ?? whole);
    // A rounded time may be the same in two copies by chance, and a second later in the third.
    const withTimes = needed === exact ? times : needed === uuids ? both : undefined;
    const apartSeconds = (other: Column): number => Math.abs(Number(plain.seconds - other.seconds));
    const closeSeconds = plain.timeCount * this.#leeway.clockSeconds;
    const isClose = apartSeconds(sharded) <= closeSeconds;
    // The clock explains a few seconds, but not another day or time zone on shards alone.
    const isShifted =
      plain.timeCount === sharded.timeCount &&
      apartSeconds(control) <= closeSeconds &&
      apartSeconds(sharded) >= closeSeconds + minShiftSeconds;
    if (isShifted && (needed === times || needed === both)) {
      return needed === both ? uuids : exact;
    }
    return withTimes !== undefined && !agrees(sharded, needed) && agrees(sharded, withTimes) && isClose
      ? withTimes
      : needed;
  }

  #outcome(isSame: boolean, masked: readonly string[]): RowOutcome {
    const only = (sign: number): Cells[] =>
      [...this.#kept.values()]
        .filter(({ surplus }) => surplus * sign > 0)
        .slice(0, maxExamples)
        .map(({ cells }) => cells);
    return { isSame, masked, counts: this.#counts, only: { plain: only(1), sharded: only(-1) } };
  }
}

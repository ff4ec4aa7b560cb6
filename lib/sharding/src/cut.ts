/**
 * Where each shard's log ends in a restore of all shards to one moment (docs/internals/decisions.md#0037-cuts-between-points).
 * The moment lies between two common restore points. Each log is first cut by its own clock. Then a cut moves back
 * while it has a record that depends on one beyond another cut. So wrong clocks cost precision, and nothing else.
 *
 * S7: a restored copy has each transaction on all of its shards or on none, and gives out no value twice.
 */
import type { ShardName } from "./map.ts";
import { parseName } from "./resolve.ts";

/** What a common restore point says about one shard. `isEmpty`: it has no rows of its own, only copies. */
export type ShardAtPoint = {
  readonly identifier: string;
  readonly lsn: bigint;
  readonly isEmpty: boolean;
  /** Each recovery or promotion of the shard begins another one. */
  readonly era?: number;
};

type Shards = Readonly<Record<ShardName, ShardAtPoint>>;

/**
 * The shards of a copy between two points. One that has come or gone meanwhile is left out. Undefined: such a shard
 * has rows, `after` is not the later point, or a shard was recovered in between. Then the later point may lack commits
 * that the other shards depend on, and positions before and after the recovery can't be compared.
 */
export function shardsBetween(before: Shards, after: Shards): ShardName[] | undefined {
  const staying = Object.keys(before).filter((name) => before[name]?.identifier === after[name]?.identifier);
  const isInOrder = staying.every(
    (name) => before[name]?.era === after[name]?.era && (before[name]?.lsn ?? 0n) <= (after[name]?.lsn ?? 0n),
  );
  const others = [before, after].flatMap(Object.entries).filter(([name]) => !staying.includes(name));
  return isInOrder && others.every(([, { isEmpty }]) => isEmpty) ? staying : undefined;
}

/** The moment on a shard's clock. If that has changed between the points, the copy rather ends too early. */
export const onOwnClock = (micros: bigint, aheadMs: readonly number[]): bigint =>
  micros + BigInt(Math.round(Math.min(...aheadMs) * 1_000));

/** `lsn`: where it begins. `micros`: by the clock of the server that wrote it. */
export type LogRecord = { readonly lsn: bigint } & (
  | { readonly kind: "prepare" | "commit prepared"; readonly micros: bigint; readonly name: string }
  /** The commit that holds the decision of this distributed transaction. */
  | { readonly kind: "decide"; readonly micros: bigint; readonly id: string }
  /** Any other commit, or an abort. */
  | { readonly kind: "end"; readonly micros: bigint }
  /** What follows relies on the commits of that cluster before `until`. A probe for unique values writes it. */
  | { readonly kind: "need"; readonly identifier: string; readonly until: bigint }
  /** Values of a sequence up to this one may have been given out. */
  | { readonly kind: "sequence"; readonly file: string; readonly value: bigint }
);

/**
 * A cut just before the record at `lsn`. Replay ends at `stop`, right behind the last transaction before that record:
 * DROP DATABASE and setval() act before their commit.
 */
type Place = { readonly lsn: bigint; readonly stop: bigint };
type Branch = Place & { readonly id: string };
type Finish = Branch & { readonly name: string; readonly decider: string };
type Need = Place & { readonly identifier: string; readonly until: bigint };

/** `from` and `to`: the positions of the two points. `micros`: the moment, on this shard's clock. */
export type LogSpan = {
  readonly identifier: string;
  readonly from: bigint;
  readonly to: bigint;
  readonly micros: bigint;
};

/** What a cut must know of one log. It gets the records in their order. */
export class Log {
  readonly span: LogSpan;
  readonly prepares: Branch[] = [];
  readonly decisions: Branch[] = [];
  readonly finishes: Finish[] = [];
  readonly needs: Need[] = [];
  #stop: bigint;
  #firstLater: Place | undefined;
  #readUntil: bigint;

  constructor(span: LogSpan) {
    this.span = span;
    this.#stop = span.from;
    this.#readUntil = span.from;
  }

  get byClock(): Place {
    return this.#firstLater ?? { lsn: this.span.to, stop: this.#stop };
  }

  get isWhole(): boolean {
    return this.#readUntil >= this.span.to;
  }

  get size(): number {
    return this.prepares.length + this.decisions.length + this.finishes.length + this.needs.length;
  }

  /** All records that end by `lsn` have been added. */
  reached(lsn: bigint): void {
    this.#readUntil = lsn;
  }

  add(record: LogRecord): void {
    const { lsn } = record;
    const stop = this.#stop;
    if (lsn < this.span.from || lsn >= this.span.to || record.kind === "sequence") {
      return;
    }
    if (record.kind === "need") {
      const { identifier, until } = record;
      void (this.#firstLater ?? this.needs.push({ lsn, stop, identifier, until }));
      return;
    }
    this.#stop = lsn + 1n;
    if (record.micros > this.span.micros) {
      this.#firstLater ??= { lsn, stop };
    }
    const doubt = "name" in record ? parseName(record.name) : undefined;
    if (record.kind === "decide") {
      this.decisions.push({ lsn, stop, id: record.id });
    } else if (record.kind === "prepare" && doubt !== undefined) {
      this.prepares.push({ lsn, stop, id: doubt.id });
    } else if (record.kind === "commit prepared" && doubt !== undefined) {
      this.finishes.push({ lsn, stop, id: doubt.id, name: record.name, decider: doubt.decider });
    }
  }
}

/** Of each of the two points: the branches that were prepared then, and whose transaction had been decided. */
export type Decided = { readonly before: readonly string[]; readonly after: readonly string[] };

export type Cut =
  | {
      readonly kind: "found";
      /** For each log. The records that begin before `stop` are replayed. `isEarly`: it has moved back. */
      readonly ends: readonly { readonly stop: bigint; readonly isEarly: boolean }[];
      /** The branches to commit, if they are prepared in the copy. All others are rolled back. */
      readonly decided: readonly string[];
    }
  /** Only the points themselves are safe. A log isn't whole, or this branch was committed by hand. */
  | { readonly kind: "short"; readonly identifier: string }
  | { readonly kind: "no decision"; readonly name: string };

/** One log while its cut moves back. The lists hold what is yet to be looked at, the first of it last. */
type Side = {
  readonly log: Log;
  readonly work: Branch[];
  readonly neededBy: { readonly side: Side; readonly need: Need }[];
  end: Place;
};

type Commits = ReadonlyMap<string, readonly { readonly side: Side; readonly commit: Branch }[]>;

const idOf = (name: string): string => parseName(name)?.id ?? "";
const compare = (one: bigint, other: bigint): number => Number(one - other);

function sidesOf(logs: readonly Log[]): Side[] {
  const sides = logs.map((log): Side => {
    const work = [...log.prepares, ...log.decisions].sort((one, other) => compare(one.lsn, other.lsn));
    return { log, work, neededBy: [], end: log.byClock };
  });
  const byIdentifier = new Map(sides.map((side) => [side.log.span.identifier, side]));
  for (const side of sides) {
    for (const need of side.log.needs) {
      byIdentifier.get(need.identifier)?.neededBy.push({ side, need });
    }
  }
  for (const { neededBy } of sides) {
    neededBy.sort((one, other) => compare(one.need.until, other.need.until));
  }
  return sides;
}

/** A transaction whose work on one shard is beyond the cut may be committed on no shard. */
function moveBack(sides: readonly Side[], commits: Commits): void {
  let hasMoved = true;
  const endBefore = (side: Side, place: Place): void => {
    if (place.lsn < side.end.lsn) {
      side.end = place;
      hasMoved = true;
    }
  };
  while (hasMoved) {
    hasMoved = false;
    for (const own of sides) {
      const { work, neededBy } = own;
      for (let last = work.at(-1); last !== undefined && last.lsn >= own.end.lsn; last = work.at(-1)) {
        work.pop();
        for (const { side, commit } of commits.get(last.id) ?? []) {
          endBefore(side, commit);
        }
      }
      for (let last = neededBy.at(-1); last && last.need.until > own.end.lsn; last = neededBy.at(-1)) {
        neededBy.pop();
        endBefore(last.side, last.need);
      }
    }
  }
}

/** Without its decision, nobody knows where the decider has committed its own part. */
function withoutDecision(logs: readonly Log[], { before, after }: Decided): string | undefined {
  const known = new Set([...before.map(idOf), ...logs.flatMap((log) => log.decisions.map(({ id }) => id))]);
  const deciders = new Set(logs.map(({ span }) => span.identifier));
  const unfinished = after.map((name) => ({ name, id: idOf(name), decider: parseName(name)?.decider ?? "" }));
  return [...logs.flatMap(({ finishes }) => finishes), ...unfinished].find(
    ({ id, decider }) => deciders.has(decider) && !known.has(id),
  )?.name;
}

/** `logs`: of the shards that are restored. */
export function findCut(logs: readonly Log[], decided: Decided): Cut {
  const short = logs.find(({ isWhole }) => !isWhole);
  if (short !== undefined) {
    return { kind: "short", identifier: short.span.identifier };
  }
  const name = withoutDecision(logs, decided);
  if (name !== undefined) {
    return { kind: "no decision", name };
  }
  const sides = sidesOf(logs);
  const commits: Commits = Map.groupBy(
    sides.flatMap((side) =>
      [...side.log.decisions, ...side.log.finishes].map((commit) => ({ side, commit })),
    ),
    ({ commit }) => commit.id,
  );
  moveBack(sides, commits);
  const finishedLater = sides.flatMap(({ log, end }) => log.finishes.filter(({ lsn }) => lsn >= end.lsn));
  const isCommitted = (branch: string): boolean =>
    commits.get(idOf(branch))?.some(({ side, commit }) => commit.lsn < side.end.lsn) === true;
  const open = [...finishedLater.map((each) => each.name), ...decided.after].filter(isCommitted);
  return {
    kind: "found",
    ends: sides.map(({ log, end: { stop } }) => ({ stop, isEarly: stop < log.byClock.stop })),
    decided: [...new Set([...decided.before, ...open])],
  };
}

/** The lowest and the highest value that a sequence has reached. */
export type Reach = { readonly file: string; readonly low: bigint; readonly high: bigint };

/**
 * Home's sequences from its cut to the later point. Other shards may have such values before their own cuts: from a
 * block, or from a client's nextval(), of which no log knows. So the copy's sequences continue behind them.
 */
export class Drawn {
  readonly #span: Pick<LogSpan, "from" | "to">;
  readonly #reaches = new Map<string, Reach>();

  constructor(span: Pick<LogSpan, "from" | "to">) {
    this.#span = span;
  }

  get reaches(): Reach[] {
    return [...this.#reaches.values()];
  }

  add(record: LogRecord): void {
    if (record.kind === "sequence" && record.lsn >= this.#span.from && record.lsn < this.#span.to) {
      const { file, value } = record;
      const { low = value, high = value } = this.#reaches.get(file) ?? {};
      this.#reaches.set(file, { file, low: value < low ? value : low, high: value > high ? value : high });
    }
  }
}

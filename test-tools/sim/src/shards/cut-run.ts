/** Restores the shards of cut-world.ts to random moments by the real rules, and checks each copy (S7). */
import { Random } from "@quorate/lab/random.ts";
import {
  type Cut,
  Drawn,
  findCut,
  Log,
  type LogRecord,
  onOwnClock,
  shardsBetween,
} from "@quorate/sharding/cut.ts";
import { type Change, firstOwners, type Habits, type Point, type Shard, World } from "./cut-world.ts";

export type CutCore = Habits & {
  readonly findCut: typeof findCut;
  readonly shardsBetween: typeof shardsBetween;
  /** Whether the cut gets this record. */
  readonly reads: (record: LogRecord) => boolean;
  readonly trustsShortArchive: boolean;
};

export const cutCore: CutCore = {
  findCut,
  shardsBetween,
  reads: () => true,
  trustsShortArchive: false,
  pointHoldsProbes: true,
  homeIsLast: true,
  needAtOnce: true,
};

const without = (kind: LogRecord["kind"]): Partial<CutCore> => ({ reads: (record) => record.kind !== kind });

/** Prepared branches are even finished by the decisions that the copy has. */
const byClocks: typeof findCut = (logs, { before }) => {
  const inside = logs.flatMap(({ decisions, byClock }) => decisions.filter(({ lsn }) => lsn < byClock.lsn));
  const names = logs.flatMap(({ finishes }) =>
    finishes.filter(({ id }) => inside.some((each) => each.id === id)),
  );
  return {
    kind: "found",
    ends: logs.map(({ byClock: { stop } }) => ({ stop, isEarly: false })),
    decided: [...before, ...names.map(({ name }) => name)],
  };
};

/** With the violation that each must cause. */
export const cutBugs: Readonly<Record<string, readonly [Partial<CutCore>, RegExp]>> = {
  "each log is cut by its clock alone": [{ findCut: byClocks }, /half/],
  "a decision doesn't need the other branches": [without("prepare"), /half/],
  "COMMIT PREPARED is overlooked": [without("commit prepared"), /half/],
  "a probe leaves no record": [without("need"), /value . twice/],
  "a mark is completed without that record": [{ needAtOnce: false }, /value . twice/],
  "probes pass a point": [{ pointHoldsProbes: false }, /value . twice/],
  "sequences stay where home's cut is": [without("sequence"), /id .* again/],
  "home's point isn't the last one": [{ homeIsLast: false }, /id .* again/],
  "what the earlier point has decided is forgotten": [
    { findCut: (logs, decided) => withDecided(findCut(logs, decided), decided.before) },
    /half/,
  ],
  "branches that are prepared at the later point are overlooked": [
    { findCut: (logs, { before }) => findCut(logs, { before, after: [] }) },
    /half/,
  ],
  "a commit without a decision is trusted": [
    {
      findCut(logs, decided) {
        const cut = findCut(logs, decided);
        const before = cut.kind === "no decision" ? [...decided.before, cut.name] : decided.before;
        return withDecided(findCut(logs, { ...decided, before }), before.slice(decided.before.length));
      },
    },
    /half/,
  ],
  "a short archive counts as whole": [{ trustsShortArchive: true }, /half|again/],
  "a shard with rows is left out": [
    { shardsBetween: (before, after) => Object.keys(before).filter((name) => name in after) },
    /lacks the rows/,
  ],
};

const withDecided = (cut: Cut, left: readonly string[]): Cut =>
  cut.kind === "found" ? { ...cut, decided: cut.decided.filter((name) => !left.includes(name)) } : cut;

type Copy = {
  readonly how: string;
  readonly stops: ReadonlyMap<Shard, bigint>;
  readonly decided: readonly string[];
  readonly sequence: bigint;
};

const lacksRows = "it lacks the rows of a shard";
const ticks = 1_500;
const restores = 12;

function atPoint({ shards }: World, point: Point, how: string): Copy {
  const stops = shards.flatMap((shard) =>
    shard.name in point.shards ? [[shard, point.shards[shard.name]?.lsn ?? 0n] as const] : [],
  );
  return { how, stops: new Map(stops), decided: point.decided, sequence: 0n };
}

/** As lib/control/src/shards/cut-search.ts. `lost`: this shard's archive ends early. */
function restore(core: CutCore, world: World, [before, after]: Point[], tick: number, lost?: Shard): Copy {
  const [first, last] = [before as Point, after as Point];
  const names = core.shardsBetween(first.shards, last.shards);
  if (names === undefined) {
    return atPoint(world, first, "other shards");
  }
  const shards = world.shards.filter(({ name }) => names.includes(name));
  const archives = shards.map((shard) => {
    const [from, to] = [first, last].map((point) => point.shards[shard.name]) as [
      Point["shards"][""],
      Point["shards"][""],
    ];
    const end = shard === lost ? (from.lsn + to.lsn) / 2n : to.lsn;
    const micros = onOwnClock(BigInt(tick) * 1_000n, [from.aheadMs, to.aheadMs]);
    const log = new Log({ identifier: shard.identifier, from: from.lsn, to: to.lsn, micros });
    const records = shard.log
      .map(({ record }) => record)
      .filter((each) => each.lsn < end && core.reads(each));
    for (const record of records) {
      log.add(record);
    }
    log.reached(core.trustsShortArchive ? to.lsn : end);
    return { log, records };
  });
  const cut = core.findCut(
    archives.map(({ log }) => log),
    { before: first.decided, after: last.decided },
  );
  if (cut.kind !== "found") {
    return atPoint(world, first, cut.kind);
  }
  const drawn = new Drawn({ from: cut.ends[0]?.stop ?? 0n, to: last.shards["s1"]?.lsn ?? 0n });
  for (const record of archives[0]?.records ?? []) {
    drawn.add(record);
  }
  const isSame = Object.keys({ ...first.shards, ...last.shards }).length === names.length;
  return {
    how: cut.ends.some(({ isEarly }) => isEarly)
      ? "moved back"
      : isSame
        ? "by the clocks"
        : "without an empty shard",
    stops: new Map(shards.map((shard, at) => [shard, cut.ends[at]?.stop ?? 0n])),
    decided: cut.decided,
    sequence: drawn.reaches[0]?.high ?? 0n,
  };
}

/** What is committed in this shard's copy, in order. */
function replay({ log }: Shard, stop: bigint, decided: readonly string[]): Change[] {
  const prepared = new Map<string, Change>();
  const committed: Change[] = [];
  for (const { record, change, rollsBack } of log.filter((each) => each.record.lsn < stop)) {
    if (record.kind === "prepare") {
      prepared.set(record.name, change as Change);
    } else if (record.kind === "commit prepared") {
      committed.push(prepared.get(record.name) as Change);
      prepared.delete(record.name);
    } else if (change !== undefined) {
      committed.push(change);
    }
    prepared.delete(rollsBack ?? "");
  }
  return [
    ...committed,
    ...[...prepared].filter(([name]) => decided.includes(name)).map(([, change]) => change),
  ];
}

function rowsOf(changes: readonly Change[]): string[] {
  const rows = new Set<string>();
  for (const { adds = [], deletes = [] } of changes) {
    for (const value of deletes) {
      rows.delete(value);
    }
    for (const value of adds) {
      rows.add(value);
    }
  }
  return [...rows];
}

/** `errorMs`: by how much a clock may mislead. Undefined: the copy is of a point, which may be any time earlier. */
function violationsOf(world: World, copy: Copy, tick: number, errorMs: number | undefined): string[] {
  const committed = new Map(
    [...copy.stops].map(([shard, stop]) => [shard.name, replay(shard, stop, copy.decided)]),
  );
  const all = [...committed.values()].flat();
  const has = new Map(
    [...committed].map(([name, each]) => [name, new Set(each.map((one) => one.transaction))]),
  );
  const half = all.find(
    ({ transaction }) =>
      world.writers.get(transaction)?.some((name) => has.get(name)?.has(transaction) === false) ?? true,
  );
  const owners = committed.get("s1")?.findLast((change) => change.owners)?.owners ?? firstOwners;
  const rows = [...committed.values()].flatMap(rowsOf);
  const twice = rows.find((value, at) => rows.indexOf(value) !== at);
  const home = world.shards[0] as Shard;
  const logged = home.log.findLast(
    ({ record }) => record.kind === "sequence" && record.lsn < (copy.stops.get(home) ?? 0n),
  );
  const replayed = logged?.record.kind === "sequence" ? logged.record.value : 0n;
  const again = all.find(({ id = 0n }) => id > replayed && id > copy.sequence);
  const misplaced = [...copy.stops].flatMap(([{ log }, stop]) =>
    log.filter(
      ({ record, tick: written }) =>
        errorMs !== undefined &&
        record.kind !== "need" &&
        record.kind !== "sequence" &&
        (record.lsn < stop ? written > tick + errorMs : written < tick - errorMs),
    ),
  );
  return [
    half && `half of transaction ${half.transaction}`,
    owners.some((name) => !committed.has(name)) && lacksRows,
    twice && `it has the value ${twice} twice`,
    again && `it gives the id ${again.id} again`,
    misplaced[0] && `a record of ${misplaced[0].tick} is on the wrong side of ${tick}`,
  ].filter((each) => typeof each === "string");
}

export type CutResult = { readonly hows: readonly string[]; readonly violations: readonly string[] };

export function runCuts(core: CutCore, seed: number): CutResult {
  const random = Random.stream(seed, "cut");
  const maxSkewMs = random.pick([0, 10, 60, 60, 400]);
  const world = new World(random, core, maxSkewMs);
  world.run(ticks);
  const [hows, violations]: [string[], string[]] = [[], []];
  for (let left = world.points.length < 2 ? 0 : restores; left > 0; left--) {
    const at = random.below(world.points.length - 1);
    const points = world.points.slice(at, at + 2) as [Point, Point];
    const tick = random.whole(points[0].tick, points[1].begunTick);
    const lost = random.chance(0.1) ? random.pick(world.shards) : undefined;
    const copy = random.chance(0.1)
      ? atPoint(world, points[0], "a point")
      : restore(core, world, points, tick, lost);
    const isCut = /moved back|by the clocks|without an empty/.test(copy.how);
    const found = violationsOf(world, copy, tick, isCut ? 2 * maxSkewMs : undefined);
    // Rows have gone to a shard and come back between the points. Only the copy's map shows it, and the restore fails.
    const hasAllOwners = points.every(({ shards }) =>
      world.shards.every((shard) => copy.stops.has(shard) || shards[shard.name]?.isEmpty !== false),
    );
    const isRefused = isCut && hasAllOwners && found.includes(lacksRows);
    hows.push(...(isRefused ? [] : [copy.how]));
    violations.push(...(isRefused ? [] : found));
  }
  return { hows, violations };
}

/** Pure: the heaviest keys of a shard from its samples, and the lines that show size and load. */
import { formatBytes } from "@quorate/common";
import { percent } from "@quorate/sharding/ranges.ts";
import { formatTable } from "../status/cluster-status.ts";

export type SizeSample = { readonly key: string; readonly bytes: number };

/** The sum for one key. Null: the statements that name none. */
export type KeySample = {
  readonly key: string | null;
  readonly statements: number;
  readonly microseconds: number;
};

export type KeyLoad = {
  readonly key: string;
  readonly bytes: number;
  readonly statementsPerSecond: number;
  /** Of the running time of all statements on sharded tables there. */
  readonly shareOfTime: number;
};

/** Of one database on one shard. Null: it is unknown, and `problem` says why. */
export type ShardLoad = {
  readonly database: string;
  readonly shard: string;
  readonly bytes: number | null;
  readonly statementsPerSecond: number | null;
  /** How many sessions run such a statement, on average. */
  readonly busySessions: number | null;
  readonly keys: readonly KeyLoad[];
  readonly problem: string | null;
};

const maxOfEach = 3;

/** The largest ones, and then the busiest ones. */
export function heaviestKeys(
  sizes: readonly SizeSample[],
  load: readonly KeySample[],
  seconds: number,
): KeyLoad[] {
  const sum = (numbers: readonly number[]): number => numbers.reduce((all, each) => all + each, 0);
  const allTime = sum(load.map(({ microseconds }) => microseconds));
  const [sizesOf, loadOf] = [Map.groupBy(sizes, ({ key }) => key), Map.groupBy(load, ({ key }) => key)];
  const keys = [...new Set([...sizesOf.keys(), ...loadOf.keys()])]
    .filter((key) => key !== null)
    .map((key) => {
      const own = loadOf.get(key) ?? [];
      return {
        key,
        bytes: Math.round(sum((sizesOf.get(key) ?? []).map(({ bytes }) => bytes))),
        statementsPerSecond: sum(own.map(({ statements }) => statements)) / seconds,
        shareOfTime: allTime === 0 ? 0 : sum(own.map(({ microseconds }) => microseconds)) / allTime,
      };
    });
  const first = (by: "bytes" | "shareOfTime"): KeyLoad[] =>
    keys
      .filter((each) => each[by] > 0)
      .sort((one, other) => other[by] - one[by])
      .slice(0, maxOfEach);
  return [...new Set([...first("bytes"), ...first("shareOfTime")])];
}

/** A key is a user's text, and must not steer a terminal. */
const shown = (key: string): string =>
  /^[\p{L}\p{N}\p{P}\p{S} ]+$/u.test(key) ? key : JSON.stringify(key).replace(/\p{C}/gu, "?");

export function loadLines(loads: readonly ShardLoad[], seconds: number): string[] {
  const shards = loads.map(({ database, shard, bytes, statementsPerSecond, busySessions, problem }) => [
    database,
    shard,
    bytes === null ? "?" : formatBytes(bytes),
    statementsPerSecond?.toFixed(0) ?? "?",
    busySessions?.toFixed(2) ?? "?",
    problem ?? "",
  ]);
  const keys = loads.flatMap(({ database, shard, keys }) =>
    keys.map(({ key, bytes, statementsPerSecond, shareOfTime }) => [
      database,
      shard,
      bytes === 0 ? "-" : formatBytes(bytes),
      statementsPerSecond.toFixed(0),
      percent(shareOfTime),
      shown(key),
    ]),
  );
  const table = (title: string, head: string[], rows: string[][]): string[] =>
    rows.length === 0
      ? []
      : ["", title, ...formatTable([["DATABASE", "SHARD", "SIZE", "STATEMENTS/S", ...head], ...rows])];
  return [
    ...table(`Sizes, and the load on sharded tables within ${seconds} s:`, ["BUSY SESSIONS", "NOTE"], shards),
    ...table("The heaviest keys, estimated from samples:", ["OF ITS TIME", "KEY"], keys),
  ];
}

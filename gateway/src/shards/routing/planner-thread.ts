/** Parses, plans and deals out large statements, so that the worker's thread can serve others. See aside.ts. */
import { parentPort } from "node:worker_threads";
import { messageOf } from "@quorate/common";
import {
  dealRows,
  type KeyHash,
  type LoadedMap,
  prepareInsert,
  type Route,
  route,
  type ShardPlan,
  withPinned,
  withPolicyKey,
} from "@quorate/sharding";
import { loadParser } from "../../facts/parser.ts";
import { Failure, readValues, typesOf, valuesOf } from "../connections/messages.ts";
import { mapOfText } from "./map-reading.ts";
import { outlineOf } from "./outline.ts";
import { isLarge, type Parsed, planned, read, type Scope } from "./statements.ts";

export type About = {
  readonly text: string;
  /** With the answer that its map was read from. */
  readonly scope: Omit<Scope, "map"> & { readonly map: string };
  /** Schemas and names of the tables that policies confine to one key, and that key. */
  readonly pinned?: readonly (readonly string[])[] | undefined;
  readonly policyKey?: readonly KeyHash[] | undefined;
  readonly bound?: { readonly values: Uint8Array; readonly types: Uint8Array } | undefined;
};

/** The steps of one statement come one after the other, with those of a few other clients in between. */
const maxKept = 4;
const kept = new Map<string, Parsed>();
let last: { readonly key: string; readonly answer: string; readonly scope: Scope } | undefined;

function keep(statement: Parsed): Parsed {
  kept.delete(statement.text);
  if (kept.size >= maxKept) {
    kept.delete(kept.keys().next().value as string);
  }
  kept.set(statement.text, statement);
  return statement;
}

const asBuffer = (bytes: Uint8Array): Buffer => Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);

function open({ text, scope: given, bound, pinned, policyKey }: About) {
  const key = JSON.stringify([
    given.searchPath,
    given.madeOf,
    given.withoutHome,
    pinned,
    given.withoutIds,
    [...(given.temporary ?? [])],
  ]);
  if (last?.key !== key || last.answer !== given.map) {
    const map: LoadedMap = last?.answer === given.map ? last.scope.map : mapOfText(given.map);
    last = {
      key,
      answer: given.map,
      scope: pinned ? withPinned({ ...given, map }, pinned) : { ...given, map },
    };
  }
  const { scope } = last;
  const statement = keep(kept.get(text) ?? (read(text)?.[0] as Parsed));
  const values = bound && readValues(asBuffer(bound.values), asBuffer(bound.types));
  const plan = (): ShardPlan => {
    const found = planned(statement, scope).plan;
    return policyKey ? withPolicyKey(found, policyKey) : found;
  };
  const way = (): Route => route(plan(), values?.parameters ?? []);
  return { statement, scope, values, plan, way };
}

/** Without its keys, a plan still says what kind it is, and where it runs. */
function withoutKeys(part: object): object {
  const entries = Object.entries(part).map(([name, value]) => {
    const isPlan = /^(otherwise|source|reads|writes)$/.test(name) && value !== undefined;
    return [name, name === "keys" ? value && [] : isPlan ? withoutKeys(value) : value];
  });
  return Object.fromEntries(entries);
}

const drawn = { draw: true } as const;

const steps = {
  read: (text: string) =>
    read(text)?.map((each) => ({
      text: each.text,
      offset: each.offset,
      outline: isLarge(each.text) ? outlineOf(keep(each).node) : undefined,
    })),
  plan(about: About) {
    const { statement, scope } = open(about);
    const found = planned(statement, scope);
    return { ...found, plan: withoutKeys(found.plan) as ShardPlan };
  },
  /** Of rows it names each shard once. */
  route(about: About): Route {
    const way = open(about).way();
    return way.kind === "rows"
      ? {
          kind: "rows",
          shards: [...new Set(way.shards.map((each) => (typeof each === "string" ? each : drawn)))],
        }
      : way;
  },
  insert(about: About) {
    const { statement, scope } = open(about);
    const insert = prepareInsert(statement, scope);
    return insert.kind === "refused"
      ? insert
      : { kind: insert.kind, draw: insert.draw, runsSql: insert.runsSql };
  },
  deal({
    keys,
    inRuns,
    ...about
  }: About & { readonly keys: readonly (string | null)[]; readonly inRuns: boolean }) {
    const { statement, scope, values, way } = open(about);
    const [insert, rows] = [prepareInsert(statement, scope), way()];
    if (insert.kind === "refused" || rows.kind !== "rows") {
      throw new Error("this statement has no rows to deal out");
    }
    const { pieces, order } = dealRows(insert, rows.shards, keys, values?.parameters, inRuns);
    return {
      order,
      pieces: pieces.map(({ parameters, ...piece }) => ({
        ...piece,
        types: typesOf(parameters) as Uint8Array,
        values: valuesOf(parameters, values?.results ?? []) as Uint8Array,
      })),
    };
  },
};

export type Steps = typeof steps;
export type Asked = { readonly id: number; readonly step: keyof Steps; readonly input: unknown };
export type Answered = {
  readonly id: number;
  readonly result?: unknown;
  readonly error?: Uint8Array | string;
};

parentPort?.on("message", async ({ id, step, input }: Asked) => {
  const say = (answer: Answered): void => parentPort?.postMessage(answer);
  try {
    await loadParser();
    say({ id, result: steps[step](input as never) });
  } catch (error) {
    say({ id, error: error instanceof Failure ? error.bytes : messageOf(error) });
  }
});

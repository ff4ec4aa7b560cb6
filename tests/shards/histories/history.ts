/**
 * What concurrent clients were told, and the anomalies in it that one PostgreSQL server would never show. All clients run
 * in one process, so a counter tells whether one operation had ended before another one began.
 */
import type { Told } from "../lib/books.ts";
import { cycleIn, type ListTransaction } from "./cycles.ts";

/** Values of the counter, from before the first request and after the last answer. */
export type Span = { readonly began: number; readonly ended: number };

export type Operation = Span &
  (
    | { readonly kind: "commit"; readonly commit: number; readonly told: Told }
    /** A client has looked for one part of a commit, or has been handed its job or its notification. */
    | { readonly kind: "look"; readonly commit: number; readonly way: string; readonly found: boolean }
    /** A transaction that has removed a job from the queue has committed. */
    | { readonly kind: "take"; readonly commit: number }
    /** All values of a unique column, in one snapshot. */
    | { readonly kind: "list"; readonly way: string; readonly values: readonly string[] }
    /** INSERT … ON CONFLICT DO NOTHING has inserted a value that nobody deletes. The span begins with that statement. */
    | { readonly kind: "claim"; readonly value: string; readonly told: Told }
    /** It has skipped the row. The span is that of the statement which took its snapshot. `found`: by a later SELECT. */
    | { readonly kind: "skip"; readonly value: string; readonly way: string; readonly found?: boolean }
    /** A statement has looked for one row that exists all the time, and whose key changes. */
    | { readonly kind: "count"; readonly way: string; readonly rows: number }
    /** A transaction of lists.ts has sent its COMMIT. */
    | ({ readonly kind: "lists"; readonly way: string; readonly told: Told } & ListTransaction)
    | { readonly kind: "final lists"; readonly lists: ReadonlyMap<string, readonly number[]> }
    /** An error that the operation's isolation level doesn't allow. */
    | { readonly kind: "error"; readonly way: string; readonly message: string }
  );

export type AnomalyKind =
  | "part of a commit is missing"
  | "a rolled back commit is visible"
  | "a job is taken twice"
  | "a unique value is there twice"
  | "a moving row is missed or is there twice"
  | "a row is skipped for one that the snapshot lacks"
  | "a list has other writers than those that have committed"
  | "transactions have no serial order"
  | "an unexpected error";

export type Anomaly = { readonly kind: AnomalyKind; readonly detail: string };

type Of<Kind extends Operation["kind"]> = Extract<Operation, { kind: Kind }>;

const all = <Kind extends Operation["kind"]>(history: readonly Operation[], kind: Kind): Of<Kind>[] =>
  history.filter((each): each is Of<Kind> => each.kind === kind);

const repeated = <Value>(values: readonly Value[]): Value[] =>
  [...Map.groupBy(values, (each) => each)].filter(([, same]) => same.length > 1).map(([value]) => value);

function* anomaliesOfCommits(history: readonly Operation[]): Generator<Anomaly> {
  const commits = new Map(all(history, "commit").map((each) => [each.commit, each]));
  for (const [commit, looks] of Map.groupBy(all(history, "look"), (each) => each.commit)) {
    const writer = commits.get(commit);
    const [first] = looks.filter(({ found }) => found).sort((one, other) => one.ended - other.ended);
    if (first !== undefined && writer?.told === "failed") {
      yield { kind: "a rolled back commit is visible", detail: `commit ${commit}, by ${first.way}` };
    }
    const acknowledged = writer?.told === "committed" ? writer.ended : Infinity;
    const knownAt = Math.min(first?.ended ?? Infinity, acknowledged);
    for (const { way } of looks.filter(({ found, began }) => !found && began > knownAt)) {
      const after = knownAt === acknowledged ? "its acknowledgement" : first?.way;
      yield { kind: "part of a commit is missing", detail: `commit ${commit}: ${way}, after ${after}` };
    }
  }
  for (const commit of repeated(all(history, "take").map((each) => each.commit))) {
    yield { kind: "a job is taken twice", detail: `commit ${commit}` };
  }
}

function* anomaliesOfValues(history: readonly Operation[]): Generator<Anomaly> {
  for (const { way, values } of all(history, "list")) {
    for (const value of repeated(values)) {
      yield { kind: "a unique value is there twice", detail: `${value}, by ${way}` };
    }
  }
  for (const { way, rows } of all(history, "count").filter((each) => each.rows !== 1)) {
    yield { kind: "a moving row is missed or is there twice", detail: `${rows} rows, by ${way}` };
  }
  const claims = all(history, "claim").filter(({ told }) => told !== "failed");
  for (const value of repeated(claims.filter(({ told }) => told === "committed").map((each) => each.value))) {
    yield { kind: "a unique value is there twice", detail: `${value} was inserted twice` };
  }
  const byValue = Map.groupBy(claims, ({ value }) => value);
  for (const { value, way, found, ended } of all(history, "skip")) {
    if (found === false || !byValue.get(value)?.some(({ began }) => began < ended)) {
      yield { kind: "a row is skipped for one that the snapshot lacks", detail: `${value}, by ${way}` };
    }
  }
}

function* anomaliesOfLists(history: readonly Operation[]): Generator<Anomaly> {
  const lists = all(history, "final lists").at(-1)?.lists;
  if (lists === undefined) {
    return;
  }
  const writers = new Set([...lists.values()].flat());
  const committed = all(history, "lists").filter(
    ({ id, told }) => told === "committed" || (told !== "failed" && writers.has(id)),
  );
  const ways = new Map(committed.map(({ id, way }) => [id, way]));
  const kind = "a list has other writers than those that have committed";
  for (const id of [...writers].filter((each) => !ways.has(each))) {
    yield { kind, detail: `transaction ${id} has failed` };
  }
  for (const { id, way, reads } of committed) {
    const isPrefix = reads.every(([list, seen]) =>
      seen.every((writer, at) => lists.get(list)?.[at] === writer),
    );
    if (!isPrefix || way.includes("append") !== writers.has(id)) {
      yield { kind, detail: `transaction ${id}, ${way}` };
    }
  }
  const cycle = cycleIn(committed, lists);
  if (cycle !== undefined) {
    yield {
      kind: "transactions have no serial order",
      detail: cycle.map((id) => `${id} (${ways.get(id)})`).join(" → "),
    };
  }
}

/** The history must be complete: no operation may still be running. */
export function anomaliesIn(history: readonly Operation[]): Anomaly[] {
  return [
    ...anomaliesOfCommits(history),
    ...anomaliesOfValues(history),
    ...anomaliesOfLists(history),
    ...all(history, "error").map(
      ({ way, message }): Anomaly => ({ kind: "an unexpected error", detail: `${way}: ${message}` }),
    ),
  ];
}

/** While sessions still run, the longest list that was read stands in for the final one. */
export function hasCycleSoFar(history: readonly Operation[]): boolean {
  const committed = all(history, "lists").filter(({ told }) => told === "committed");
  const reads = committed
    .flatMap((each) => each.reads)
    .sort(([, one], [, other]) => one.length - other.length);
  return cycleIn(committed, new Map(reads)) !== undefined;
}

/** For each kind its number, and a few examples. */
export const summaryOf = (anomalies: readonly Anomaly[]): string[] =>
  [...Map.groupBy(anomalies, ({ kind }) => kind)].map(([kind, found]) => {
    const examples = found.slice(0, 6).map(({ detail }) => detail);
    return `${kind}, ${found.length} times: ${examples.join("; ")}`;
  });

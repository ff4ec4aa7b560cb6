/**
 * A ledger has the last result of each check. build/results.json is that of this clone, and tests/verdicts/ has one for
 * each release, which is its verdict.
 */
import { existsSync, mkdirSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import { readJsonFile } from "@quorate/common";
import type { JobResult } from "./pool.ts";
import { repoRoot } from "./repo.ts";

export const resultsPath = "build/results.json";
export const verdictsPath = "tests/verdicts";

export type Entry = {
  readonly result: JobResult["result"] | "stale";
  /** The hash of the sources that it ran on (source-hash.ts). */
  readonly sources: string;
  readonly at: string;
  /** Why it was skipped. */
  readonly reason?: string;
  /** How often it has failed on these same sources, so that a pass by repetition remains visible. */
  readonly failures?: number;
  /** Elapsed time and processor time. A verdict has neither. */
  readonly seconds?: number;
  readonly processorSeconds?: number;
};

export type Table<Value> = Readonly<Record<string, Value>>;
export type Ledger = Table<Entry>;

export const readTable = <Value>(file: string): Table<Value> =>
  existsSync(file) ? readJsonFile<Table<Value>>(file) : {};

/** One line for each check, sorted, so that the runs of two people merge. A kill leaves the old file or the new one. */
export function writeTable<Value>(file: string, table: Table<Value>): void {
  const lines = Object.keys(table)
    .sort()
    .map((name) => `\n  ${JSON.stringify(name)}: ${JSON.stringify(table[name])}`);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(`${file}.${process.pid}.new`, `{${lines.join(",")}\n}\n`);
  renameSync(`${file}.${process.pid}.new`, file);
}

export function entryAfter(previous: Entry | undefined, run: JobResult, sources: string): Entry {
  const { result } = run;
  const failures =
    (previous?.sources === sources ? (previous.failures ?? 0) : 0) + Number(result === "failed");
  return {
    result,
    sources,
    at: new Date().toISOString().replace(/\.\d+/, ""),
    ...(failures > 0 ? { failures } : {}),
    ...(result === "skipped"
      ? { reason: [...new Set(run.skipped)].join("; ").replaceAll(repoRoot, ".") }
      : {}),
  };
}

/**
 * The last result of each check in this clone. It orders the next run, tells `--resume` what is left, and decides whether
 * a release may be made. Each check has a file of its own, so that the results of several machines can be copied together.
 */
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import {
  existsSync,
  lstatSync,
  mkdirSync,
  readFileSync,
  readlinkSync,
  renameSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import { readJsonFile } from "@quorate/common";
import type { Check } from "./checks.ts";
import type { JobResult } from "./pool.ts";

export type Result = Pick<JobResult, "result" | "seconds" | "processorSeconds"> & {
  /** The hash of the sources that it ran on. */
  readonly sources: string;
  /** Why it was skipped. */
  readonly reasons: readonly string[];
  /** How often it has failed on these sources, so that a pass by repetition remains visible. */
  readonly failures: number;
};

const fileOf = (root: string, name: string, ending: string): string =>
  path.join(root, "build/test-logs", `${name.replaceAll("/", "_")}.${ending}`);

export const logOf = (root: string, name: string): string => fileOf(root, name, "log");

export function readResult(root: string, name: string): Result | undefined {
  const file = fileOf(root, name, "json");
  return existsSync(file) ? readJsonFile<Result>(file) : undefined;
}

export function writeResult(root: string, ran: JobResult, sources: string): void {
  const { name, result, seconds, processorSeconds, skipped } = ran;
  const last = readResult(root, name);
  const failures = (last?.sources === sources ? last.failures : 0) + Number(result === "failed");
  const reasons = [...new Set(skipped)].map((reason) => reason.replaceAll(root, "."));
  const next: Result = { result, seconds, processorSeconds, sources, reasons, failures };
  const file = fileOf(root, name, "json");
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(`${file}.${process.pid}`, `${JSON.stringify(next)}\n`);
  renameSync(`${file}.${process.pid}`, file);
}

/**
 * Hashes the files that git has or would add, and returns the hash on which a check's result depends. Pages don't count
 * for slow checks, because correcting a sentence would otherwise cost hours.
 */
export function hashSources(root: string): (check: Check) => string {
  const args = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
  const listed = execFileSync("git", args, { cwd: root, encoding: "utf8", maxBuffer: 1 << 28 });
  const lines = listed
    .split("\0")
    .sort()
    .flatMap((file) => {
      const where = path.join(root, file);
      const stat = lstatSync(where, { throwIfNoEntry: false });
      return stat === undefined || stat.isDirectory()
        ? []
        : `${hash("sha1", stat.isFile() ? readFileSync(where) : readlinkSync(where))} ${file}`;
    });
  const whole = hash("sha1", lines.join("\n"));
  const withoutPages = hash("sha1", lines.filter((line) => !line.endsWith(".md")).join("\n"));
  return ({ level }) => (level === "slow" ? withoutPages : whole);
}

/** The change that CI judges, and which of its tests CI runs beside the gate. */
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import path from "node:path";
import type { Check } from "./checks.ts";
import { addedSeconds, type Costs } from "./costs.ts";
import { changedTestsSeconds, isInGate } from "./tiers.ts";
import { besideOthersVariable } from "./time-bound.ts";

/** It names the commit at which the present work began. CI can't know that commit, so it is a part of the sources. */
export const basePath = ".ci/base";

export type Change = { readonly base: string; readonly files: readonly string[] };

export const git = (root: string, ...args: string[]): string =>
  execFileSync("git", args, { cwd: root, encoding: "utf8", maxBuffer: 1 << 28, stdio: "pipe" });

/** The files that differ from the base, committed or not. A shallow clone that lacks the base has no known change. */
export function changeIn(root: string): Change | undefined {
  const base = readFileSync(path.join(root, basePath), "utf8").trim();
  try {
    const edited = git(root, "diff", "--name-only", "--no-renames", "-z", `${base}^{commit}`, "--");
    const added = git(root, "ls-files", "-z", "--others", "--exclude-standard");
    return {
      base,
      files: `${edited}${added}`.split("\0").filter((file) => file !== "" && file !== basePath),
    };
  } catch (cause) {
    if (git(root, "rev-parse", "--is-shallow-repository").trim() === "true") {
      return undefined;
    }
    throw new Error(`${basePath} names "${base}", which is no commit of this clone`, { cause });
  }
}

export type ChangedTests = { readonly taken: Check[]; readonly leftOut: string[] };

/**
 * Chooses among the checks outside the gate whose own file has changed. Cluster tests that wait to enter the gate come first,
 * and then the cheapest. Nothing here depends on the host, so everybody gets the same list for the same sources.
 */
export function changedTests(checks: readonly Check[], files: readonly string[], costs: Costs): ChangedTests {
  const built = new Set(checks.filter(isInGate).flatMap(({ needs }) => needs));
  const seconds = (check: Check): number => addedSeconds(check, costs);
  const rank = (check: Check): number => (check.owesTenRuns ? 0 : check.name === check.file ? 1 : 2);
  const changed = checks
    .filter((check) => !isInGate(check) && check.file !== undefined && files.includes(check.file))
    .sort((a, b) => rank(a) - rank(b) || seconds(a) - seconds(b) || (a.name < b.name ? -1 : 1));
  const chosen: ChangedTests = { taken: [], leftOut: [] };
  let leftSeconds = changedTestsSeconds;
  const whyNot = (check: Check): string | undefined => {
    const lacking = [...check.requires, ...check.needs.filter((need) => !built.has(need))];
    if (lacking.length > 0) {
      return `it needs ${lacking.join(", ")}`;
    }
    if (check.tier !== "rotation") {
      return `it is in the tier ${check.tier}`;
    }
    if (check.name.endsWith("@timed")) {
      return "it measures elapsed time";
    }
    if (chosen.taken.some(({ file }) => file === check.file)) {
      return "another size of it runs";
    }
    const guessed = costs[check.name] === undefined ? ", by a guess" : "";
    return seconds(check) > leftSeconds
      ? `it would add ${Math.round(seconds(check))} s${guessed}, and only ${Math.floor(leftSeconds)} of ${changedTestsSeconds} s are left`
      : undefined;
  };
  for (const check of changed) {
    const reason = whyNot(check);
    if (reason === undefined) {
      leftSeconds -= seconds(check);
      // As in the gate, a hang ends at the pool's own timeout, and a slow host fails no bound on elapsed time.
      const { timeoutMs: _, ...rest } = check;
      chosen.taken.push({ ...rest, env: { ...check.env, [besideOthersVariable]: "1" } });
    } else {
      chosen.leftOut.push(`changed, but left out: ${check.name}: ${reason}`);
    }
  }
  return chosen;
}

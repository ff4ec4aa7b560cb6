/** Decides whether the clone may be released: it must be a commit that has passed every check (docs/internals/releasing.md). */
import { run } from "@quorate/common";
import { versionVariable } from "@quorate/config/programs/postgres/release.ts";
import { type Check, findChecks } from "../checks.ts";
import { hashSources, type Result, readResult } from "../results.ts";

export type Provenance = {
  readonly commit: string;
  /** The commit and all changes to it. It differs if somebody edits the clone while the release is made. */
  readonly state: string;
  /** Why it isn't verified; empty if it is. */
  readonly objections: readonly string[];
  /** Each check that no machine could run, with the reason. These don't keep it from being verified. */
  readonly notRun: readonly string[];
  /** The results on these sources, by the names of their checks. */
  readonly results: Readonly<Record<string, Result>>;
};

/** They make the programs other ones than those that the checks ran. */
const alteringVariables = [versionVariable, "QUORATE_EXTENSION_ASSERTS"];
const shownFiles = 5;

const git = async (root: string, ...args: string[]): Promise<string> =>
  (await run("git", args, { cwd: root, timeoutMs: 300_000 })).stdout.trimEnd();

const changesIn = (root: string) => git(root, "status", "--porcelain", "--untracked-files=all");

export const stateOf = async (root: string): Promise<string> =>
  [await git(root, "rev-parse", "HEAD"), await changesIn(root), await git(root, "diff", "HEAD")].join("\n");

function verdictOf(
  root: string,
  checks: readonly Check[],
): Pick<Provenance, "objections" | "notRun" | "results"> {
  const sourcesOf = hashSources(root);
  const current = checks.flatMap((check): [string, Result][] => {
    const last = readResult(root, check.name);
    return last?.sources === sourcesOf(check) ? [[check.name, last]] : [];
  });
  const failed = current.filter(([, { result }]) => result === "failed").length;
  const missing = checks.length - current.length;
  const objection = `Of ${checks.length} checks, ${failed} have failed and ${missing} have not run on these sources.`;
  return {
    objections: failed + missing > 0 ? [objection] : [],
    notRun: current.flatMap(([name, { result, reasons }]) =>
      result === "skipped" ? `${name}: ${reasons.join("; ")}` : [],
    ),
    results: Object.fromEntries(current),
  };
}

export async function provenanceOf(
  root: string,
  env: NodeJS.ProcessEnv = process.env,
  checks: readonly Check[] = findChecks(),
): Promise<Provenance> {
  const commit = await git(root, "rev-parse", "HEAD").catch((cause: unknown) => {
    throw new Error(`a release is made from a git clone, and git can't read ${root}`, { cause });
  });
  const state = await stateOf(root);
  const changed = (await changesIn(root)).split("\n").flatMap((line) => line.slice(3) || []);
  const more = changed.length > shownFiles ? `, and ${changed.length - shownFiles} more` : "";
  const verdict = verdictOf(root, checks);
  const objections = [
    ...(changed.length === 0
      ? []
      : [`There are uncommitted changes: ${changed.slice(0, shownFiles).join(", ")}${more}.`]),
    ...alteringVariables
      .filter((name) => env[name])
      .map((name) => `${name} is set, so the programs would not be those that were tested.`),
    ...verdict.objections,
  ];
  return { ...verdict, commit, state, objections };
}

export function refusalOf({ objections }: Provenance): string {
  return [
    "these sources can't be released.",
    ...objections.map((each) => `  - ${each}`),
    '"npm test -- --all --slow --resume" runs the checks that have not passed, and --list names them.',
    "For a trial, --unverified makes a release that is marked as untested.",
  ].join("\n");
}

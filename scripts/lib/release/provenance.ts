/** Decides whether the clone may be released: it must be a commit with a complete verdict (docs/internals/releasing.md). */
import path from "node:path";
import { run } from "@quorate/common";
import { versionVariable } from "@quorate/config/programs/postgres/release.ts";
import { verdictCodes } from "../verdict.ts";

export type Provenance = {
  readonly commit: string;
  /** The commit and all changes to it. It differs if somebody edits the clone while the release is made. */
  readonly state: string;
  /** Why it isn't verified; empty if it is. */
  readonly objections: readonly string[];
  /** Each check that no machine could run, with the reason. These don't keep it from being verified. */
  readonly notRun: readonly string[];
};

/** They make the programs other ones than those that the checks ran. */
const alteringVariables = [versionVariable, "QUORATE_EXTENSION_ASSERTS"];
const shownFiles = 5;

const git = async (root: string, ...args: string[]): Promise<string> =>
  (await run("git", args, { cwd: root, timeoutMs: 300_000 })).stdout.trimEnd();

const changesIn = (root: string) => git(root, "status", "--porcelain", "--untracked-files=all");

export const stateOf = async (root: string): Promise<string> =>
  [await git(root, "rev-parse", "HEAD"), await changesIn(root), await git(root, "diff", "HEAD")].join("\n");

async function verdictOf(root: string): Promise<Pick<Provenance, "objections" | "notRun">> {
  const verdict = [path.join(root, "scripts/test.ts"), "--verdict"];
  const { code, stdout, stderr } = await run(process.execPath, verdict, {
    okCodes: Object.values(verdictCodes),
    timeoutMs: 600_000,
  });
  const lines = (stdout.trim() || stderr.trim()).split("\n");
  return {
    objections:
      code === verdictCodes.incomplete ? [`The test verdict is not complete: ${lines.at(-1)}.`] : [],
    notRun: lines.flatMap((line) => /^skipped +(.*)/.exec(line)?.[1] ?? []),
  };
}

export async function provenanceOf(root: string, env: NodeJS.ProcessEnv = process.env): Promise<Provenance> {
  const commit = await git(root, "rev-parse", "HEAD").catch((cause: unknown) => {
    throw new Error(`a release is made from a git clone, and git can't read ${root}`, { cause });
  });
  const state = await stateOf(root);
  const changed = (await changesIn(root)).split("\n").flatMap((line) => line.slice(3) || []);
  const more = changed.length > shownFiles ? `, and ${changed.length - shownFiles} more` : "";
  const verdict = await verdictOf(root);
  const objections = [
    ...(changed.length === 0
      ? []
      : [`There are uncommitted changes: ${changed.slice(0, shownFiles).join(", ")}${more}.`]),
    ...alteringVariables
      .filter((name) => env[name])
      .map((name) => `${name} is set, so the programs would not be those that were tested.`),
    ...verdict.objections,
  ];
  return { commit, state, objections, notRun: verdict.notRun };
}

export function refusalOf({ objections }: Provenance): string {
  return [
    "these sources can't be released.",
    ...objections.map((each) => `  - ${each}`),
    '"npm test -- --verdict" names the checks that have not passed, and "npm test -- --everything" runs them.',
    "Commit tests/verdicts/ afterwards. For a trial, --unverified makes a release that is marked as untested.",
  ].join("\n");
}

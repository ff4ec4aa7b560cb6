/** Decides whether the clone may be released: it must be a commit with a complete verdict (docs/internals/releasing.md). */
import path from "node:path";
import { run } from "@quorate/common";
import { versionVariable } from "../postgres/release.ts";

export type Provenance = {
  readonly commit: string;
  /** The commit and all changes to it. It differs if somebody edits the clone while the release is made. */
  readonly state: string;
  /** Why it isn't verified; empty if it is. */
  readonly objections: readonly string[];
};

/** They make the programs other ones than those that the checks ran. */
const alteringVariables = [versionVariable, "QUORATE_EXTENSION_ASSERTS"];
const shownFiles = 5;

const git = async (root: string, ...args: string[]): Promise<string> =>
  (await run("git", args, { cwd: root, timeoutMs: 300_000 })).stdout.trimEnd();

const changesIn = (root: string) => git(root, "status", "--porcelain", "--untracked-files=all");

export const stateOf = async (root: string): Promise<string> =>
  [await git(root, "rev-parse", "HEAD"), await changesIn(root), await git(root, "diff", "HEAD")].join("\n");

async function verdictObjections(root: string): Promise<string[]> {
  const verdict = [path.join(root, "scripts/test.ts"), "--verdict"];
  const { code, stdout, stderr } = await run(process.execPath, verdict, {
    okCodes: [0, 1],
    timeoutMs: 600_000,
  });
  const summary = (stdout.trim() || stderr.trim()).split("\n").at(-1);
  return code === 0 ? [] : [`The test verdict is not complete: ${summary}.`];
}

export async function provenanceOf(root: string, env: NodeJS.ProcessEnv = process.env): Promise<Provenance> {
  const commit = await git(root, "rev-parse", "HEAD").catch((cause: unknown) => {
    throw new Error(`a release is made from a git clone, and git can't read ${root}`, { cause });
  });
  const state = await stateOf(root);
  const changed = (await changesIn(root)).split("\n").flatMap((line) => line.slice(3) || []);
  const more = changed.length > shownFiles ? `, and ${changed.length - shownFiles} more` : "";
  const objections = [
    ...(changed.length === 0
      ? []
      : [`There are uncommitted changes: ${changed.slice(0, shownFiles).join(", ")}${more}.`]),
    ...alteringVariables
      .filter((name) => env[name])
      .map((name) => `${name} is set, so the programs would not be those that were tested.`),
    ...(await verdictObjections(root)),
  ];
  return { commit, state, objections };
}

export function refusalOf({ objections }: Provenance): string {
  return [
    "these sources can't be released.",
    ...objections.map((each) => `  - ${each}`),
    '"npm test -- --verdict" names the checks that have not passed, and "npm test -- --everything" runs them.',
    "Commit tests/verdicts/ afterwards. For a trial, --unverified makes a release that is marked as untested.",
  ].join("\n");
}

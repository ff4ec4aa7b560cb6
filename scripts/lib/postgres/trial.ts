/** Tries the patches on the newest source of a major version, without compiling anything. */
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { applyChanges, patchOptions, unpackSource } from "@quorate/config/programs/postgres/build.ts";
import { hunkNames } from "@quorate/config/programs/postgres/hunks.ts";
import type { Offers } from "@quorate/config/programs/postgres/offers.ts";
import { type Changes, readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { ensureSource } from "@quorate/config/programs/postgres/source.ts";
import { silent } from "@quorate/config/programs/progress.ts";

const pinnedMajors = pinnedReleases.map(({ major }) => major);
export const nextMajor = Math.max(...pinnedMajors) + 1;
export const majorsToTry: readonly number[] = [...pinnedMajors, nextMajor];

export type Misfit = { readonly patch: string; readonly file: string; readonly hunk: string };

export type Trial = {
  readonly major: number;
  /** Undefined: no source was found. */
  readonly version: string | undefined;
  /** Newer versions that are listed, but couldn't be fetched. */
  readonly unserved: readonly string[];
  readonly misfits: readonly Misfit[];
};

/** Applies all that fits. What doesn't is left in the tree, in a file like 0008.rej. */
export async function tryChanges({ core, patches }: Changes, tree: string): Promise<Misfit[]> {
  await applyChanges({ core, patches: [] }, tree, path.join(tree, "trial.log"), silent);
  const misfits: Misfit[] = [];
  for (const { name, content } of patches) {
    await writeFile(path.join(tree, name), content);
    const args = [...patchOptions, "--force", `--reject-file=${name.slice(0, 4)}.rej`, "--input", name];
    const { stdout } = await run("patch", args, { cwd: tree, env: { LC_ALL: "C" }, okCodes: [0, 1] });
    const reports = stdout.split(/^patching file /m);
    for (const [file, hunks] of hunkNames({ name, text: Buffer.from(content).toString() })) {
      // A file that is gone has no report.
      const report = reports.find((each) => each.startsWith(`${file}\n`));
      const failed = hunks.filter((_, at) => report?.includes(`Hunk #${at + 1} FAILED`) ?? true);
      misfits.push(...failed.map((hunk) => ({ patch: name, file, hunk })));
    }
  }
  return misfits;
}

/** A major without a series gets that of the one before it. `tree` is an empty directory. */
export async function tryNewest(root: string, major: number, offers: Offers, tree: string): Promise<Trial> {
  const series = readChanges(root, major).patches.length > 0 ? major : major - 1;
  const unserved: string[] = [];
  for (const release of offers.releases.filter((each) => each.major === major)) {
    const tarball = await ensureSource(release, silent).catch(() => undefined);
    if (tarball !== undefined) {
      await unpackSource(tarball, tree, path.join(tree, "trial.log"));
      const changes = readChanges(root, series, release.version);
      return { major, version: release.version, unserved, misfits: await tryChanges(changes, tree) };
    }
    unserved.push(release.version);
  }
  return { major, version: undefined, unserved, misfits: [] };
}

export function trialText({ major, version, unserved, misfits }: Trial): string {
  const byPatch = Map.groupBy(misfits, ({ patch }) => patch);
  const verdict = byPatch.size === 0 ? "all patches apply" : `patches that don't apply: ${byPatch.size}`;
  return [
    version === undefined
      ? `PostgreSQL ${major}: not tried, no source was found`
      : `PostgreSQL ${version}: ${verdict}`,
    ...(unserved.length > 0
      ? [`  listed, but could not be fetched and verified: ${unserved.join(", ")}`]
      : []),
    ...[...byPatch].flatMap(([patch, own]) => [
      `  ${patch}`,
      ...own.map(({ file, hunk }) => `    ${hunk} ${file}`),
    ]),
  ].join("\n");
}

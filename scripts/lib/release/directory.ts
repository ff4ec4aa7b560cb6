/** The directory of a release, with its checksums and its list of contents. It appears whole or not at all. */
import { createHash } from "node:crypto";
import { createReadStream, existsSync, readdirSync, rmSync } from "node:fs";
import { chmod, mkdir, rename, rm, stat, writeFile } from "node:fs/promises";
import { constants } from "node:os";
import path from "node:path";
import { pipeline } from "node:stream/promises";
import { run } from "@quorate/common";
import { checksumsName } from "@quorate/config/programs/release/archive-source.ts";
import type { Artifact } from "./part.ts";
import { sbomName, sbomText } from "./sbom.ts";

export const contentsName = "CONTENTS.md";
const resultsName = "test-results.json";

export type Label = {
  readonly version: string;
  readonly commit: string;
  /** Why the release isn't verified; empty if it is. */
  readonly objections: readonly string[];
  /** Each check that no machine could run, with the reason. */
  readonly notRun: readonly string[];
  readonly results: Readonly<Record<string, unknown>>;
};

/** The mark is in each file's name, because files get copied without their list of contents. Pure. */
export const unverifiedName = (name: string): string => name.replace(/\.(tar\.gz|tgz|deb)$/, ".unverified$&");

const offerOfSource = [
  "## Source code",
  "",
  "Some of this software is under the GNU GPL or LGPL. The packages from Debian were compiled by Debian, and their complete source is at these addresses. For three years after you have received this release, its publisher will also give you or anybody else a copy of that source, for no more than the cost of doing so. Ask where you got the release.",
  "",
];

function contentsText(label: Label, files: readonly (Artifact & { readonly bytes: number })[]): string {
  const { version, commit, objections, notRun } = label;
  const size = (bytes: number) =>
    bytes < 1e6 ? `${Math.ceil(bytes / 1e3)} kB` : `${Math.round(bytes / 1e6)} MB`;
  const included = files.flatMap((each) => each.components ?? []);
  const warnings = new Set(included.flatMap((each) => each.warnings ?? []).map((text) => `- ${text}`));
  const components = new Set(
    included.map(({ name, version, license = "see its files" }) => `| ${name} | ${version} | ${license} |`),
  );
  const sources = new Set(included.flatMap(({ name, source }) => (source ? `- ${name}: <${source}>` : [])));
  const omissions = new Set(files.flatMap((each) => each.omissions ?? []).map((text) => `- ${text}`));
  const exception =
    notRun.length === 0 ? "" : ", except [those that couldn't be run](#checks-that-were-not-run)";
  const section = (title: string, lines: readonly string[]): string[] =>
    lines.length === 0 ? [] : ["", `## ${title}`, "", ...lines];
  const standing =
    objections.length === 0
      ? [
          `This release was made from commit ${commit}. Every check has passed${exception}. \`${resultsName}\` has each result, and shows which checks had failed on the same sources before they passed.`,
        ]
      : [
          `**Don't use this release in production.** It was made from commit ${commit} with \`--unverified\`.`,
          "",
        ];
  return [
    `# Quorate ${version}${objections.length === 0 ? "" : " (unverified)"}`,
    "",
    ...standing,
    ...objections.map((each) => `- ${each}`),
    "",
    `Check the files with \`sha256sum --check --ignore-missing ${checksumsName}\`. \`${sbomName}\` lists the included software for scanners.`,
    "",
    "| file | size | what it is |",
    "|---|--:|---|",
    ...files.map(
      ({ file, bytes, description }) => `| ${path.basename(file)} | ${size(bytes)} | ${description} |`,
    ),
    ...section(
      "Checks that were not run",
      notRun.map((each) => `- ${each}`),
    ),
    ...section("What is left out", [...omissions]),
    ...section("Known faults", [...warnings]),
    ...(components.size === 0
      ? []
      : ["", "## Included software", "", "| name | version | licence |", "|---|---|---|", ...components]),
    ...(sources.size === 0 ? [] : ["", ...offerOfSource, ...sources]),
    "",
  ].join("\n");
}

async function sha256Of(file: string): Promise<string> {
  const hash = createHash("sha256");
  await pipeline(createReadStream(file), hash);
  return hash.digest("hex");
}

async function describe(directory: string, label: Label, artifacts: readonly Artifact[]): Promise<void> {
  const files = [];
  for (const artifact of artifacts) {
    const file = label.objections.length === 0 ? artifact.file : unverifiedName(artifact.file);
    await rename(artifact.file, file);
    files.push({ ...artifact, file, bytes: (await stat(file)).size });
  }
  await writeFile(path.join(directory, contentsName), contentsText(label, files));
  await writeFile(path.join(directory, resultsName), `${JSON.stringify(label.results, null, 2)}\n`);
  const components = artifacts.flatMap((each) => each.components ?? []);
  await writeFile(path.join(directory, sbomName), sbomText(label.version, label.commit, components));
  const lines = [];
  for (const name of readdirSync(directory).sort()) {
    lines.push(`${await sha256Of(path.join(directory, name))}  ${name}\n`);
  }
  await writeFile(path.join(directory, checksumsName), lines.join(""));
  for (const name of readdirSync(directory)) {
    await chmod(path.join(directory, name), 0o644);
  }
}

export function checkIsFree(target: string): void {
  if (existsSync(target) && readdirSync(target).length > 0) {
    throw new Error(
      `${target} is not empty, and a release is never overwritten. Remove it, or choose another --out.`,
    );
  }
}

/** `make` gets an empty directory for the release's files, and one for its own use. */
export async function writeRelease(
  target: string,
  label: Label,
  make: (out: string, work: string) => Promise<readonly Artifact[]>,
): Promise<void> {
  checkIsFree(target);
  // It is beside the target, because a rename doesn't cross file systems.
  const draft = path.join(path.dirname(target), `.${path.basename(target)}.unfinished-${process.pid}`);
  const [out, work] = [path.join(draft, "out"), path.join(draft, "work")];
  const signals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
  const onSignal = (signal: NodeJS.Signals) => {
    rmSync(draft, { recursive: true, force: true, maxRetries: 10 });
    process.exit(128 + constants.signals[signal]);
  };
  for (const signal of signals) {
    process.on(signal, onSignal);
  }
  try {
    await mkdir(out, { recursive: true });
    await mkdir(work);
    // If the target is inside the clone, the draft would otherwise count as a change of the sources.
    await writeFile(path.join(draft, ".gitignore"), "*\n");
    await describe(out, label, await make(out, work));
    await chmod(out, 0o755);
    await run("sync", ["--file-system", out], { timeoutMs: 600_000 });
    await rename(out, target);
  } finally {
    await rm(draft, { recursive: true, force: true, maxRetries: 10 });
    for (const signal of signals) {
      process.off(signal, onSignal);
    }
  }
}

/** `npm run release`: makes all files of a release, with their checksums and a list of contents (docs/internals/releasing.md). */
import { mkdir, rm } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { ownVersion } from "@quorate/config/programs/release/manifest.ts";
import { Command, InvalidArgumentError, Option } from "commander";
import { makeArchive } from "./lib/release/archive.ts";
import { checkChartVersion, makeChart } from "./lib/release/chart.ts";
import { makeDebianPackage } from "./lib/release/debian-package.ts";
import { checkIsFree, writeRelease } from "./lib/release/directory.ts";
import { type Engine, engines, findEngine, makeImage } from "./lib/release/image.ts";
import type { Edition } from "./lib/release/installation.ts";
import { makeNpmPackages } from "./lib/release/npm-packages.ts";
import { type Artifact, checkPackagingTools, type Workplace } from "./lib/release/part.ts";
import { provenanceOf, refusalOf, stateOf } from "./lib/release/provenance.ts";
import { repoRoot } from "./lib/repo.ts";

/** In the order in which they are made: the quick ones first, so that their failures cost little. */
const parts = ["chart", "npm", "archive", "deb", "image"] as const;
type Part = (typeof parts)[number];

type Options = {
  readonly out?: string;
  readonly only?: readonly Part[];
  readonly unverified?: boolean;
  readonly fast?: boolean;
  readonly engine?: Engine;
  readonly baseImage?: string;
};

function parseParts(text: string): Part[] {
  const names = text.split(",");
  const unknown = names.find((name) => !parts.some((part) => part === name));
  if (unknown !== undefined) {
    throw new InvalidArgumentError(`There is no part "${unknown}". Choose from: ${parts.join(", ")}.`);
  }
  return parts.filter((part) => names.includes(part));
}

/** Checks what the chosen parts need before anything is built. Returns the function that makes them. */
async function planParts(edition: Edition, options: Options) {
  const wants = (part: Part): boolean => (options.only ?? parts).includes(part);
  if (wants("chart")) {
    await checkChartVersion(edition.version);
  }
  if (wants("archive") || wants("deb") || wants("image")) {
    await checkPackagingTools();
  }
  const engine = wants("image") ? await findEngine(options.engine) : undefined;
  return async (out: string, scratch: string): Promise<Artifact[]> => {
    async function make<Made>(part: Part, maker: (place: Workplace) => Promise<Made>): Promise<Made> {
      const work = path.join(scratch, part);
      await mkdir(work);
      // The image needs the package even if the release is not to have it.
      const made = await maker({ out: wants(part) ? out : scratch, work, progress: terminalProgress(part) });
      await rm(work, { recursive: true });
      return made;
    }
    const artifacts = [
      ...(wants("chart") ? [await make("chart", (place) => makeChart(edition.version, place))] : []),
      ...(wants("npm") ? await make("npm", makeNpmPackages) : []),
      ...(wants("archive") ? [await make("archive", (place) => makeArchive(edition, place))] : []),
    ];
    if (!wants("deb") && engine === undefined) {
      return artifacts;
    }
    const deb = await make("deb", (place) => makeDebianPackage(edition, place));
    artifacts.push(...(wants("deb") ? [deb] : []));
    if (engine !== undefined) {
      const image = { engine, deb: deb.file, base: options.baseImage };
      artifacts.push({ ...deb, ...(await make("image", (place) => makeImage(edition, image, place))) });
    }
    return artifacts;
  };
}

async function release(options: Options): Promise<string> {
  const version = ownVersion();
  const verified = options.unverified !== true;
  const name = verified ? version : `${version}-unverified`;
  const target = path.resolve(options.out ?? path.join(repoRoot, "build/release", name));
  checkIsFree(target);
  const provenance = await provenanceOf(repoRoot);
  if (verified && provenance.objections.length > 0) {
    throw new Error(refusalOf(provenance));
  }
  const { commit } = provenance;
  const asked = verified || provenance.objections.length > 0 ? [] : ["Its maker asked for this mark."];
  const label = {
    version,
    commit,
    objections: [...provenance.objections, ...asked],
    notRun: provenance.notRun,
    results: provenance.results,
  };
  const edition = { version, commit, verified, fast: options.fast === true, extensions: true };
  const makeParts = await planParts(edition, options);
  await writeRelease(target, label, async (out, work) => {
    const artifacts = await makeParts(out, work);
    if (verified && (await stateOf(repoRoot)) !== provenance.state) {
      throw new Error("the clone was changed while the release was made, so the release was discarded");
    }
    return artifacts;
  });
  return target;
}

async function main(): Promise<void> {
  const command = new Command("release")
    .description(
      "make the files of a release from a commit that has passed all checks, and print their directory",
    )
    .option("--out <directory>", "a new or empty directory (default: build/release/VERSION)")
    .option("--only <parts>", `make only some of these, separated by commas: ${parts.join(", ")}`, parseParts)
    .option("--unverified", "accept uncommitted changes and checks that have not passed, and mark every file")
    .option("--fast", "compress quickly; the files are larger")
    .addOption(
      new Option("--engine <program>", "what builds the image (default: the first that works)").choices(
        engines,
      ),
    )
    .option("--base-image <name>", "an image of this machine's distribution (default: its official one)")
    .parse();
  console.log(await release(command.opts<Options>()));
}

await main().catch((error: unknown) => {
  console.error(`release: ${messageOf(error)}`);
  process.exitCode = 1;
});

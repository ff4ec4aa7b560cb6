/** Builds patched PostgreSQL with the extension into the cache, and prints where it is. Tests import the same from here. */
import path from "node:path";
import { messageOf } from "@quorate/common";
import { cacheRoot, noBuildVariable } from "@quorate/config/programs/cache.ts";
import { pruneBuilds } from "@quorate/config/programs/postgres/build.ts";
import { ensurePostgres, type Flavour } from "@quorate/config/programs/postgres/ensure.ts";
import type { Variant } from "@quorate/config/programs/postgres/plan.ts";
import { chosenMajor, pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { archivedPostgres } from "@quorate/config/programs/release/archive-cache.ts";
import { Command, Option } from "commander";

export * from "@quorate/config/programs/postgres/ensure.ts";

async function main(): Promise<void> {
  const variant = new Option("--variant <name>", "release, or assert: with assertions and injection points");
  const majors = pinnedReleases.map(({ major }) => String(major));
  const command = new Command("build-postgres")
    .description("build patched PostgreSQL and the extension into the cache, and print the directory")
    .addOption(new Option("--major <number>", "of PostgreSQL").choices(majors))
    .addOption(variant.choices(["release", "assert"]).default("release"))
    .addOption(
      new Option("--flavour <name>", "what").choices(["quorate", "patched", "stock"]).default("quorate"),
    )
    .option("--prune", "then remove the other builds from the cache, except those in use")
    .option("--json", "print all paths as JSON")
    .parse();
  const options = command.opts<{
    major?: string;
    variant: Variant;
    flavour: Flavour;
    json?: boolean;
    prune?: boolean;
  }>();
  const major = options.major === undefined ? chosenMajor() : Number(options.major);
  // This is how a running node, also one of an earlier release, asks for the programs of the installed release.
  const isLookUp = process.env[noBuildVariable] === "all" && options.json !== true;
  const archived = isLookUp ? archivedPostgres(major) : undefined;
  if (archived !== undefined) {
    return console.log(archived);
  }
  const build = await ensurePostgres({ major, variant: options.variant, flavour: options.flavour });
  if (options.prune === true) {
    const locks = path.join(cacheRoot(), "locks");
    const removed = await pruneBuilds(path.dirname(build.sourceTree), locks);
    for (const directory of removed) {
      console.error(`removed ${directory}`);
    }
  }
  console.log(options.json === true ? JSON.stringify(build, null, 2) : build.prefix);
}

if (import.meta.main) {
  await main().catch((error: unknown) => {
    console.error(`build-postgres: ${messageOf(error)}`);
    process.exitCode = 1;
  });
}

/** Builds bundles of extensions as NAME.tar.gz. The package, the image and the archive ship those of the small ones. */
import { chmod, copyFile, mkdir } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { type Bundle, type BundleOptions, makeBundle } from "@quorate/config/programs/bundles/make.ts";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { Command } from "commander";
import { ensurePostgres } from "./build-postgres.ts";

export const smallExtensions: readonly string[] = catalogue
  .filter(({ small }) => small)
  .map(({ name }) => name);

/** Each of `sources` is a name of the catalogue or a path. None means the catalogue's small extensions. */
export async function buildBundles(
  sources: readonly string[],
  out: string,
  options: BundleOptions,
): Promise<Bundle[]> {
  await mkdir(out, { recursive: true });
  const bundles: Bundle[] = [];
  for (const source of sources.length === 0 ? smallExtensions : sources) {
    const bundle = await makeBundle(source, options);
    const file = path.resolve(out, `${bundle.manifest.name}.tar.gz`);
    await copyFile(bundle.file, file);
    await chmod(file, 0o644);
    bundles.push({ ...bundle, file });
  }
  return bundles;
}

async function main(): Promise<void> {
  const command = new Command("build-bundles")
    .description("build bundles of extensions, and print their checksums and files")
    .argument(
      "[sources...]",
      "names of the catalogue, .deb files or source directories (default: the small ones)",
    )
    .option("--prefix <directory>", "the installation of PostgreSQL (default: that of this clone)")
    .requiredOption("--out <directory>", "where the bundles go")
    .parse();
  const options = command.opts<{ prefix?: string; out: string }>();
  const prefix = options.prefix ?? (await ensurePostgres()).prefix;
  const bundles = await buildBundles(command.args, options.out, {
    prefix,
    progress: terminalProgress("extensions"),
  });
  for (const { sha256, file, manifest } of bundles) {
    console.log(`${sha256}  ${file}`);
    for (const warning of manifest.warnings) {
      console.error(`warning: ${warning}`);
    }
  }
}

if (import.meta.main) {
  await main().catch((error: unknown) => {
    console.error(`build-bundles: ${messageOf(error)}`);
    process.exitCode = 1;
  });
}

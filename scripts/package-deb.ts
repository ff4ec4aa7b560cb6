/** `npm run package:deb`: makes only the Debian package, from whatever the clone contains (docs/install.md). */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { terminalProgress } from "@quorate/config/programs/progress.ts";
import { ownVersion } from "@quorate/config/programs/release/manifest.ts";
import { Command } from "commander";
import { makeDebianPackage } from "./lib/release/debian-package.ts";
import { checkPackagingTools } from "./lib/release/part.ts";
import { repoRoot } from "./lib/repo.ts";

type Options = {
  readonly out: string;
  readonly stamp?: string;
  readonly fast?: boolean;
  readonly extensions: boolean;
};

async function main(): Promise<void> {
  const command = new Command("package-deb")
    .description("make quorate_<version>_<architecture>.deb, and print its path")
    .option("--out <directory>", "where to put it", path.join(repoRoot, "build"))
    .option("--stamp <version>", "another version than that of package.json; the programs report it, too")
    .option("--fast", "compress quickly; the file is larger")
    .option("--no-extensions", "leave out the catalogue's extensions, whose sources have to be downloaded")
    .parse();
  const { out, stamp = ownVersion(), fast = false, extensions } = command.opts<Options>();
  await checkPackagingTools();
  const work = await mkdtemp(path.join(tmpdir(), "quorate-deb-"));
  try {
    const edition = { version: stamp, commit: null, verified: false, fast, extensions };
    const { file } = await makeDebianPackage(edition, { out, work, progress: terminalProgress("package") });
    console.log(file);
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

await main().catch((error: unknown) => {
  console.error(`package-deb: ${messageOf(error)}`);
  process.exitCode = 1;
});

/** `npm run try:postgres`: do the patches apply to the newest minor of each major version, and to the next major? */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { findOffers } from "@quorate/config/programs/postgres/offers.ts";
import { Command, Option } from "commander";
import { majorsToTry, nextMajor, trialText, tryNewest } from "./lib/postgres/trial.ts";
import { repoRoot } from "./lib/repo.ts";

async function main(): Promise<void> {
  const options = new Command("try-postgres")
    .description("try the patches on the newest sources of PostgreSQL, and name the hunks that don't apply")
    .addOption(new Option("--major <number>", "only this one").choices(majorsToTry.map(String)))
    .option("--keep", "keep the patched trees, with the rejected hunks in *.rej")
    .parse()
    .opts<{ major?: string; keep?: boolean }>();
  const majors = options.major === undefined ? majorsToTry : [Number(options.major)];
  const offers = await findOffers(majors);
  for (const failure of offers.failures) {
    console.error(`no answer from ${failure}`);
  }
  for (const major of majors) {
    const tree = await mkdtemp(path.join(tmpdir(), `quorate-postgres-${major}-`));
    let keeps = false;
    try {
      const trial = await tryNewest(repoRoot, major, offers, tree);
      keeps = options.keep === true && trial.version !== undefined;
      console.log(trialText(trial) + (keeps ? `\n  kept in ${tree}` : ""));
      const mustFit = major !== nextMajor || options.major !== undefined;
      if (mustFit && (trial.version === undefined || trial.misfits.length > 0)) {
        process.exitCode = 1;
      }
    } finally {
      if (!keeps) {
        await rm(tree, { recursive: true, force: true });
      }
    }
  }
}

await main().catch((error: unknown) => {
  console.error(`try-postgres: ${messageOf(error)}`);
  process.exitCode = 1;
});

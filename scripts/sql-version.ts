/** Begins the next version of the extensions' SQL, writes its updates, or freezes it at a release (sql/README.md). */
import { messageOf } from "@quorate/common";
import { Command } from "commander";
import { repoRoot } from "./lib/repo.ts";
import { outdatedUpdates, writeUpdates } from "./lib/sql-functions.ts";
import { beginSqlVersion, freezeSqlVersion } from "./lib/sql-releases.ts";

const command = new Command("sql-version").description("the versions of the extensions' SQL");
command
  .command("begin")
  .description("raise the version, and make an update script for each extension")
  .action(async () => {
    console.log(beginSqlVersion(repoRoot).join("\n"));
    await writeUpdates(repoRoot);
  });
command
  .command("update")
  .description("copy new and changed functions from the topic files into the newest update scripts")
  .action(async () => console.log((await writeUpdates(repoRoot)).join("\n") || "no script has changed"));
command
  .command("freeze")
  .description("record the hashes of the current version's scripts, which may never change afterwards")
  .action(async () => {
    if ((await outdatedUpdates(repoRoot)).size > 0) {
      throw new Error('the update scripts lack changes of functions: run "npm run sql-version update" first');
    }
    console.log(`version ${freezeSqlVersion(repoRoot)} is in sql/released.json`);
  });

try {
  await command.parseAsync();
} catch (error) {
  console.error(`sql-version: ${messageOf(error)}`);
  process.exitCode = 1;
}

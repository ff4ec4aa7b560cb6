/** Writes the references that follow from the code; `--check` only compares. */
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { Command } from "commander";
import { loadTables, renderErrorsPage } from "../../scripts/docs-errors.ts";
import { repoRoot } from "../../scripts/lib/repo.ts";
import { withCapabilities } from "./capabilities.ts";
import { withCommands } from "./commands.ts";
import { withSidecarSettings } from "./sidecar-settings.ts";

const { check } = new Command("docs")
  .description("write the references of commands, settings and errors from the code")
  .option("--check", "change nothing, fail if a page is not up to date")
  .parse()
  .opts<{ check?: boolean }>();

const tables = await loadTables();
const references: Readonly<Record<string, (current: string) => string>> = {
  "docs/cli.md": (page) => withCapabilities(withCommands(page)),
  "docs/settings.md": withSidecarSettings,
  "docs/errors.md": () => renderErrorsPage(tables),
};

for (const [name, render] of Object.entries(references)) {
  const current = readFileSync(path.join(repoRoot, name), "utf8");
  const page = render(current);
  if (page !== current && check === true) {
    console.error(`${name} is not up to date: run npm run docs`);
    process.exitCode = 1;
  } else if (page !== current) {
    writeFileSync(path.join(repoRoot, name), page);
    console.log(`${name} written`);
  }
}

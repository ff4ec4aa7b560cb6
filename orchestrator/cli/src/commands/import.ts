/** The verbs that bring a database from another PostgreSQL. */

import type { Command } from "commander";
import { jsonOption, throttleOption, verb } from "./parts.ts";
import { run, runs } from "./run.ts";

const pattern = '; repeat it, or write "*" for any text';
const collect = (name: string, earlier: string[] = []): string[] => [...earlier, name];

function aboutOldServer(command: Command): Command {
  return command
    .argument("<url>", "the old database, like postgresql://USER@HOST:5432/DATABASE?sslmode=require")
    .option("--password-file <file>", 'its password; "-" is the input (default: in the URL, or $PGPASSWORD)')
    .option("--database <name>", "its name here (default: the same)")
    .option("--one-way", "don't keep the old server up to date after the switch")
    .option("--exclude-schema <name>", `leave it on the old server${pattern}`, collect)
    .option("--exclude-table <name>", `or a view or sequence, as SCHEMA.NAME${pattern}`, collect)
    .option("--exclude-extension <name>", `don't make it here${pattern}`, collect)
    .addOption(jsonOption())
    .hook("preAction", () => {
      process.title = "quorate import"; // as in bin/quorate.js, which may be another process
    });
}

export function addImport(program: Command, exit: (code: number) => void): void {
  const url = "postgresql://admin@old.example.com/shop";
  const start = aboutOldServer(
    verb(
      program,
      "import",
      "copy a database from any PostgreSQL while it is used, and follow it",
      `quorate import ${url}`,
    ),
  )
    .option("--name <workflow>", "the name of the workflow (default: import-DATABASE)")
    .option("--dry-run", "only check, and show the steps")
    .addOption(throttleOption())
    .option("--no-wait", "end when the workflow has started")
    .action(runs("import", "url"));
  aboutOldServer(
    verb(
      start,
      "check",
      "say what won't work, and change nothing; exits with 1 if anything blocks",
      `quorate import check ${url}`,
    ),
  ).action(async (url: string, options) => exit((await run("import check", { ...options, url })).ok ? 0 : 1));
}

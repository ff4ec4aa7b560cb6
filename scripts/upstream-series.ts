/** The changes to PostgreSQL as one series for `git am`: first the new files, then the edits. Or only the fixes. */
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { newestRelease } from "@quorate/config/programs/postgres/release.ts";
import { Command, Option } from "commander";
import { newFile, readFixes } from "./lib/postgres/fixes.ts";
import { repoRoot } from "./lib/repo.ts";

const header = [
  "From 0000000000000000000000000000000000000000 Mon Sep 17 00:00:00 2001",
  "From: Quorate engineers <engineers@quorate.invalid>",
  "Date: Thu, 1 Jan 2026 00:00:00 +0000",
  "Subject: [PATCH] Add the parts that a quorum commit needs",
  "",
  "New files only.  What follows calls them, and adds them to the build.",
  "---",
  "",
].join("\n");

function main(): void {
  const command = new Command("upstream-series")
    .description("write the changes to PostgreSQL as patches for `git am` into an empty directory")
    .argument("<directory>")
    .option("--major <number>", "of PostgreSQL", String(newestRelease.major))
    .addOption(
      new Option("--fixes", "only the fixes of PostgreSQL's own faults, which each apply alone").conflicts(
        "major",
      ),
    )
    .parse();
  const [target = ""] = command.args;
  const { major, fixes } = command.opts<{ major: string; fixes?: boolean }>();
  const { core, patches } = readChanges(repoRoot, Number(major));
  if (patches.length === 0) {
    throw new Error(`there is no series for PostgreSQL ${major}`);
  }
  mkdirSync(target, { recursive: true });
  if (readdirSync(target).length > 0) {
    throw new Error(`${target} isn't empty: name another directory`);
  }
  const newFiles = core.map(({ directory, name, content }) => newFile(`${directory}/${name}`, content));
  const series = fixes
    ? readFixes(repoRoot)
    : [{ name: "0000-new-files.patch", content: header + newFiles.join("") }, ...patches];
  for (const { name, content } of series) {
    writeFileSync(path.join(target, name), content);
  }
  console.log(`${series.length} patches in ${target}: git am ${path.join(target, "*.patch")}`);
}

try {
  main();
} catch (error) {
  console.error(`upstream-series: ${messageOf(error)}`);
  process.exitCode = 1;
}

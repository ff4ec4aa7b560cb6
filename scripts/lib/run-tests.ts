/**
 * `npm test`: every check in turn, from fast to slow. A failed one doesn't keep the rest from running.
 * The last line is `N passed, N failed`.
 */

import { spawn } from "node:child_process";
import { appendFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { Command } from "commander";
import { ensurePostgres } from "../build-postgres.ts";
import { shareTemplates } from "./postgres/new-data.ts";
import { chosenMajor, pinnedReleases, versionVariable } from "./postgres/release.ts";
import { runSuite } from "./postgres/suites.ts";
import { repoRoot } from "./repo.ts";
import {
  allTestFiles,
  digestOf,
  type FileResult,
  filesForOtherMajors,
  longTestFiles,
  runTestFiles,
  shortTestFiles,
} from "./test-files.ts";
import { add, judged, nothing, type Outcome, plainTotals, type Totals } from "./totals.ts";

type Stage = {
  readonly name: string;
  readonly what: string;
  readonly run: () => Promise<Totals>;
};

/** Runs a program in the clone; shows and returns its output. */
function execute(command: string, args: readonly string[]): Promise<Outcome> {
  return new Promise((resolve, reject) => {
    const child = spawn(command, args, { cwd: repoRoot, stdio: ["ignore", "pipe", "pipe"] });
    let output = "";
    const listen = (chunk: Buffer) => {
      output += chunk.toString("utf8");
      process.stdout.write(chunk);
    };
    child.stdout.on("data", listen);
    child.stderr.on("data", listen);
    child.on("error", reject);
    child.on("close", (code) => resolve({ code: code ?? 1, output }));
  });
}

/** A program that counts nothing is one test. */
async function check(command: string, args: readonly string[]): Promise<Totals> {
  const { code } = await execute(command, args);
  return code === 0 ? { passed: 1, failed: 0 } : { passed: 0, failed: 1 };
}

/**
 * tap comes with a plugin for TypeScript. .taprc removes it, because Node runs our sources directly. A new
 * installation has the plugin built in and must be built again; otherwise every test file fails to load.
 */
async function buildTapWithoutTypeScript(): Promise<number> {
  const built = path.join(repoRoot, "node_modules/@tapjs/test/test-built/dist/esm/index.js");
  if (existsSync(built) && !readFileSync(built, "utf8").includes("@tapjs/typescript")) {
    return 0;
  }
  const outcome = await execute("tap", ["build"]);
  return outcome.code;
}

async function tap(files: readonly string[], otherMajor?: number): Promise<Totals> {
  if ((await buildTapWithoutTypeScript()) !== 0) {
    return { passed: 0, failed: 1 };
  }
  const log = path.join(
    repoRoot,
    `build/test-results${otherMajor === undefined ? "" : `-${otherMajor}`}.tap`,
  );
  mkdirSync(path.dirname(log), { recursive: true });
  writeFileSync(log, "");
  await shareTemplates();
  const ended = (result: FileResult) => {
    console.log(digestOf(result));
    appendFileSync(log, `# ${result.file}\n${result.output}`);
  };
  return runTestFiles(files, ended, {
    env: otherMajor === undefined ? {} : { [versionVariable]: String(otherMajor) },
  });
}

async function otherMajors(): Promise<Totals> {
  let totals = nothing;
  for (const { major } of pinnedReleases.filter((release) => release.major !== chosenMajor())) {
    console.log(`PostgreSQL ${(await ensurePostgres({ major })).version}`);
    totals = add(totals, await tap(filesForOtherMajors, major));
  }
  return totals;
}

async function unitTestsInC(): Promise<Totals> {
  const outcome = await execute("make", ["--no-print-directory", "-C", "extension", "unit"]);
  return judged(outcome, plainTotals(outcome.output) ?? { passed: 1, failed: 0 });
}

async function coreSuite(): Promise<Totals> {
  const build = await ensurePostgres({ flavour: "patched" });
  const result = await runSuite("core", { build });
  if (!result.ok) {
    console.log(`see ${result.logDirectory}`);
  }
  return result.totals;
}

function stages(files: readonly string[]): Stage[] {
  const list: Stage[] = [
    { name: "types", what: "type check", run: () => check("tsc", ["-p", "tsconfig.json"]) },
    {
      name: "page",
      what: "type check of the web page",
      run: () => check("tsc", ["-p", "web/tsconfig.json"]),
    },
    {
      name: "lint",
      what: "lint and format",
      run: () => check("biome", ["check", "--error-on-warnings", "."]),
    },
  ];
  const makefile = path.join(repoRoot, "extension/Makefile");
  if (existsSync(makefile) && /^unit\b.*:/m.test(readFileSync(makefile, "utf8"))) {
    list.push({ name: "c", what: "unit tests in C", run: unitTestsInC });
  }
  list.push(
    { name: "postgres", what: "PostgreSQL's own core regression tests", run: coreSuite },
    { name: "tap", what: "unit, scenario and cluster tests", run: () => tap(files) },
    { name: "majors", what: "a few of them on the other major versions", run: otherMajors },
  );
  return list;
}

export async function runTests(argv: readonly string[]): Promise<number> {
  const command = new Command("npm test --")
    .description("run the tests, or only some stages, or only some test files")
    .option("--all", "also the longest scenarios of whole clusters, as CI does")
    .option("--long", "only those")
    .option("--only <stages>", "comma-separated: types, lint, c, postgres, tap, majors")
    .argument("[files...]", "test files for the stage tap")
    .exitOverride()
    .parse(argv, { from: "user" });
  const options = command.opts<{ only?: string; all?: boolean; long?: boolean }>();
  const { only } = options;
  const named = options.long ? [...longTestFiles(), ...command.args] : command.args;
  const usual = options.all ? allTestFiles() : shortTestFiles();
  const all = stages(named.length > 0 ? named : usual);
  const names = all.map(({ name }) => name);
  const wanted = only?.split(",") ?? (named.length > 0 ? ["tap"] : names);
  const unknown = wanted.filter((name) => !names.includes(name));
  if (unknown.length > 0) {
    throw new Error(`no stage ${unknown.join(", ")}; there are ${names.join(", ")}`);
  }

  await ensurePostgres();
  let totals = nothing;
  const summary: string[] = [];
  for (const stage of all.filter(({ name }) => wanted.includes(name))) {
    console.log(`\n=== ${stage.what}`);
    const startMs = performance.now();
    const result = await stage.run().catch((error: unknown): Totals => {
      console.error(messageOf(error));
      return { passed: 0, failed: 1 };
    });
    const seconds = Math.round((performance.now() - startMs) / 1000);
    summary.push(`${stage.what}: ${result.passed} passed, ${result.failed} failed (${seconds} s)`);
    totals = add(totals, result);
  }
  if (named.length === 0 && !options.all && wanted.includes("tap")) {
    summary.push(`not run: ${longTestFiles().length} files of long scenarios (npm test -- --long)`);
  }
  console.log(`\n${summary.join("\n")}\n${totals.passed} passed, ${totals.failed} failed`);
  return totals.failed === 0 && totals.passed > 0 ? 0 : 1;
}

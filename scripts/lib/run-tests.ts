/**
 * `npm test`: every check in turn, from fast to slow. A failed one doesn't keep the rest from running.
 * The last line is `N passed, N failed`.
 */

import { spawn } from "node:child_process";
import { appendFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { ensurePostgres } from "../build-postgres.ts";
import { runInForeground } from "./foreground.ts";
import { buildNeeds } from "./needs.ts";
import { shareTemplates } from "./postgres/new-data.ts";
import { runSuite } from "./postgres/suites.ts";
import { repoRoot } from "./repo.ts";
import { digestOf, type FileResult, runTestFiles, type TestFile } from "./test-files.ts";
import { type Check, checks, planTests } from "./test-plan.ts";
import { add, judged, nothing, type Outcome, plainTotals, skipReasons, type Totals } from "./totals.ts";

type Stage = { readonly what: string; readonly run: () => Promise<Totals> };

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

/** `skipped` gets a reason for each test that didn't run. */
async function tap(files: readonly TestFile[], form: "pooled" | "long", skipped: string[]): Promise<Totals> {
  if ((await buildTapWithoutTypeScript()) !== 0) {
    return { passed: 0, failed: 1 };
  }
  const log = path.join(repoRoot, `build/test-results${form === "long" ? "-long" : ""}.tap`);
  mkdirSync(path.dirname(log), { recursive: true });
  writeFileSync(log, "");
  await shareTemplates();
  const ended = (result: FileResult) => {
    console.log(digestOf(form === "long" ? { ...result, output: "" } : result));
    appendFileSync(log, `# ${result.file}\n${result.output}`);
    skipped.push(...skipReasons(result.output));
  };
  const live = { jobs: 1, spareJobs: 0, onOutput: (text: string) => process.stdout.write(text) };
  return runTestFiles(files, ended, form === "long" ? live : {});
}

async function unitTestsInC(): Promise<Totals> {
  const outcome = await execute("make", ["--no-print-directory", "-C", "extension", "unit"]);
  return judged(outcome, plainTotals(outcome.output));
}

async function coreSuite(): Promise<Totals> {
  const build = await ensurePostgres({ flavour: "patched" });
  const result = await runSuite("core", { build });
  if (!result.ok) {
    console.log(`see ${result.logDirectory}`);
  }
  return result.totals;
}

const runners: Readonly<Record<Check, () => Promise<Totals>>> = {
  types: () => check("tsc", ["-p", "tsconfig.json"]),
  page: () => check("tsc", ["-p", "web/tsconfig.json"]),
  lint: () => check("biome", ["check", "--error-on-warnings", "."]),
  c: unitTestsInC,
  postgres: coreSuite,
};

export async function runTests(argv: readonly string[]): Promise<number> {
  const plan = planTests(argv);
  if (plan.kind === "program") {
    return runInForeground(plan.args);
  }
  const skipped: string[] = [];
  const stages: Stage[] = plan.checks.map((name) => ({ what: checks[name], run: runners[name] }));
  if (plan.files.length > 0) {
    stages.push({ what: "unit, scenario and cluster tests", run: () => tap(plan.files, "pooled", skipped) });
  }
  if (plan.longFiles.length > 0) {
    stages.push({ what: "long suites", run: () => tap(plan.longFiles, "long", skipped) });
  }

  await buildNeeds(plan.needs);
  let totals = nothing;
  const summary: string[] = [];
  for (const stage of stages) {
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
  for (const reason of new Set(skipped)) {
    summary.push(`${skipped.filter((each) => each === reason).length} skipped: ${reason}`);
  }
  if (plan.leftOut > 0) {
    summary.push(`not run: ${plan.leftOut} more files (npm test -- --all)`);
  }
  console.log(`\n${summary.join("\n")}\n${totals.passed} passed, ${totals.failed} failed`);
  return totals.failed === 0 && totals.passed > 0 ? 0 : 1;
}

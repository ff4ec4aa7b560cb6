/** `npm test`: connects the table of checks, the ledger and the machine. docs/testing.md describes its use. */
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { type Check, tableOfChecks } from "./checks.ts";
import { runInForeground } from "./foreground.ts";
import { entryAfter, type Ledger, ledgerPath, readLedger, writeLedger } from "./ledger.ts";
import { buildNeed, whyNot } from "./needs.ts";
import type { JobResult } from "./pool.ts";
import { shareTemplates } from "./postgres/new-data.ts";
import { repoRoot } from "./repo.ts";
import { runStages, type Surroundings } from "./run-stages.ts";
import { sourceHashes } from "./source-hash.ts";
import { planTests, programOf } from "./test-plan.ts";
import { costsOf, verdictOn } from "./verdict.ts";

/** A repository with its checks, and the machine that runs them. The runner's own tests make one up. */
export interface Site extends Omit<Surroundings, "ledger" | "ended"> {
  readonly root: string;
  readonly env: NodeJS.ProcessEnv;
  checks(ledger: Ledger): Check[];
  /** Called once before any check starts. */
  prepare(): Promise<void>;
}

/** Variables that say where things are, or that the runner sets. Any other one may change what a check tests. */
const harmlessVariables = /^QUORATE_(SOURCE_DIR|CACHE_DIR|DIR|CHROMIUM|SETUP_MS|NODE_(MEMORY|CORES|DISK))$/;

function refuseToRecordAltered(env: NodeJS.ProcessEnv): void {
  const altering = Object.keys(env).filter(
    (name) => /^(QUORATE|TAP)_/.test(name) && !harmlessVariables.test(name),
  );
  if (altering.length > 0) {
    throw new Error(
      `${altering.join(", ")} may change what a check tests, so its result can't go into the ledger. ` +
        "Unset it, or choose the checks with --tier or --suite and without --everything and --record",
    );
  }
}

/** Returns the exit code. */
export async function runChecks(argv: readonly string[], site: Site): Promise<number> {
  const ledgerFile = path.join(site.root, ledgerPath);
  const ledger = readLedger(ledgerFile);
  const checks = site.checks(ledger);
  let hashes: Map<string, string> | undefined;
  const allHashes = () => {
    hashes ??= sourceHashes(site.root, checks);
    return hashes;
  };
  const treeOf = ({ name }: Check): string => allHashes().get(name) ?? "";
  const seed = () => execFileSync("git", ["rev-parse", "HEAD"], { cwd: site.root, encoding: "utf8" }).trim();
  const plan = planTests(argv, { checks, ledger, treeOf, seed });
  if (plan.kind === "list") {
    site.print(`${costsOf(plan.checks, ledger)}\n`);
    return 0;
  }
  if (plan.kind === "verdict") {
    const { text, isComplete } = verdictOn(plan.checks, ledger, plan.isCurrent);
    site.print(`${text}\n`);
    return isComplete ? 0 : 1;
  }
  if (plan.records) {
    refuseToRecordAltered(site.env);
    // Results belong to the sources as they are now. If somebody edits them during the run, the results are stale.
    allHashes();
  }
  const logs = path.join(site.root, "build/test-logs");
  mkdirSync(logs, { recursive: true });
  const logOf = (name: string): string => path.join(logs, `${name.replaceAll("/", "_")}.log`);
  const begun = new Set<string>();
  const printed = (name: string, text: string): void => {
    writeFileSync(logOf(name), text, { flag: begun.has(name) ? "a" : "w" });
    begun.add(name);
  };
  const ended = (check: Check, result: JobResult): void => {
    writeFileSync(logOf(check.name), result.output);
    if (plan.records) {
      const before = readLedger(ledgerFile);
      const after = {
        ...before,
        [check.name]: entryAfter(before[check.name], result, treeOf(check), new Date()),
      };
      writeLedger(
        ledgerFile,
        Object.fromEntries(Object.entries(after).filter(([name]) => allHashes().has(name))),
      );
    }
  };
  await site.prepare();
  const { totals, isInterrupted } = await runStages(plan, { ...site, ledger, printed, ended });
  // A run that resumes may find nothing left to do. Any other run that has tested nothing is a failure.
  const hasTested = totals.passed > 0 || argv.includes("--everything");
  return totals.failed === 0 && hasTested && !isInterrupted ? 0 : 1;
}

/**
 * tap comes with a plugin for TypeScript. .taprc removes it, because Node runs our sources directly. A new
 * installation has the plugin built in and must be built again; otherwise every test file fails to load.
 */
async function buildTapWithoutTypeScript(): Promise<void> {
  const built = path.join(repoRoot, "node_modules/@tapjs/test/test-built/dist/esm/index.js");
  if (!existsSync(built) || readFileSync(built, "utf8").includes("@tapjs/typescript")) {
    await run("tap", ["build"], { cwd: repoRoot, timeoutMs: 1_200_000 });
  }
}

export function runTests(argv: readonly string[]): Promise<number> {
  const program = programOf(argv);
  if (program !== undefined) {
    return runInForeground(program);
  }
  return runChecks(argv, {
    root: repoRoot,
    env: process.env,
    checks: tableOfChecks,
    // What scripts/bootstrap.js has spent on installing counts, too.
    elapsedMs: () => Number(process.env["QUORATE_SETUP_MS"] ?? 0) + performance.now(),
    build: buildNeed,
    whyNot,
    print: (text) => void process.stdout.write(text),
    async prepare() {
      // A check's command names "node", and must get the Node that runs this.
      process.env["PATH"] = `${path.dirname(process.execPath)}:${process.env["PATH"]}`;
      await buildTapWithoutTypeScript();
      await shareTemplates();
    },
  });
}

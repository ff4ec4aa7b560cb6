/** `npm test`: connects the table of checks, the ledgers and the machine. docs/testing.md describes its use. */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { changeIn } from "./change.ts";
import { admittedPath, type Check, tableOfChecks, textHash } from "./checks.ts";
import { type Cost, costsAfter, costsPath, listOf } from "./costs.ts";
import { runInForeground } from "./foreground.ts";
import { type Entry, entryAfter, readTable, resultsPath, verdictsPath, writeTable } from "./ledger.ts";
import { buildNeed, whyNot } from "./needs.ts";
import type { JobResult } from "./pool.ts";
import { shareTemplates } from "./postgres/new-data.ts";
import { repoRoot } from "./repo.ts";
import { runStages, type Surroundings } from "./run-stages.ts";
import { type SourceHashes, sourceHashes } from "./source-hash.ts";
import { planTests, programOf, runsInARow, type Stage } from "./test-plan.ts";
import { verdictCodes } from "./verdict.ts";

/** A repository with its checks, and the machine that runs them. The runner's own tests make one up. */
export interface Site extends Omit<Surroundings, "costs" | "ended"> {
  readonly root: string;
  readonly env: NodeJS.ProcessEnv;
  checks(): Check[];
  /** Called once before any check starts. */
  prepare(): Promise<void>;
}

/** Variables that say where things are, or that the runner sets. Any other one may change what a check tests. */
const harmlessVariables = /^QUORATE_(SOURCE_DIR|CACHE_DIR|DIR|CHROMIUM|SETUP_MS|NODE_(MEMORY|CORES|DISK))$/;

const alteringVariables = (env: NodeJS.ProcessEnv): string[] =>
  Object.keys(env).filter((name) => /^(QUORATE|TAP)_/.test(name) && !harmlessVariables.test(name));

/** Returns the exit code. */
export async function runChecks(argv: readonly string[], site: Site): Promise<number> {
  const at = (file: string): string => path.join(site.root, file);
  const { version } = JSON.parse(readFileSync(at("package.json"), "utf8"));
  const verdictFile = at(`${verdictsPath}/${version}.json`);
  const checks = site.checks();
  const costs = readTable<Cost>(at(costsPath));
  let known: SourceHashes | undefined;
  const hashes = (): SourceHashes => {
    known ??= sourceHashes(site.root, checks);
    return known;
  };
  const plan = planTests(argv, {
    checks,
    costs,
    hasCandidate: existsSync(verdictFile),
    results: (ofCandidate) => ({
      ledger: readTable(ofCandidate ? verdictFile : at(resultsPath)),
      isCurrent: (check, { sources }) =>
        sources === (ofCandidate ? hashes().inVerdict(check) : hashes().whole),
    }),
    change: () => changeIn(site.root),
    hasFile: (file) => existsSync(at(file)),
  });
  if (plan.kind === "costs") {
    writeTable(at(costsPath), costsAfter(checks, costs, readTable(at(resultsPath))));
    site.print(`${costsPath} has the costs of the checks that have passed in this clone\n`);
    return 0;
  }
  if (plan.kind === "list") {
    site.print(`${[listOf(plan.checks, costs), ...plan.notes].join("\n")}\n`);
    return 0;
  }
  if (plan.kind === "verdict") {
    const file = plan.ofCandidate ? path.relative(site.root, verdictFile) : resultsPath;
    site.print(`According to ${file}:\n${plan.verdict.text}\n`);
    return verdictCodes[plan.verdict.state];
  }
  const altering = alteringVariables(site.env);
  if (plan.mustRecord && altering.length > 0) {
    throw new Error(
      `${altering.join(", ")} may change what a check tests, so its result can't be recorded. ` +
        "Unset it, or choose the checks with --tier or --suite and without --everything, --record and --ten-runs",
    );
  }
  // Results belong to the sources as they are now. If somebody edits them during the run, the results are stale.
  const sources = altering.length === 0 && existsSync(at(".git")) ? hashes() : undefined;
  const texts = new Map(
    checks.flatMap(({ name, file, owesTenRuns }) =>
      owesTenRuns && file ? [[name, textHash(file, site.root)]] : [],
    ),
  );
  mkdirSync(at("build/test-logs"), { recursive: true });
  const logOf = (name: string): string => at(`build/test-logs/${name.replaceAll("/", "_")}.log`);
  const begun = new Set<string>();
  const printed = (name: string, text: string): void => {
    writeFileSync(logOf(name), text, { flag: begun.has(name) ? "a" : "w" });
    begun.add(name);
  };
  /** Sets one line of a table, and drops those of checks that no longer exist. */
  function update<Value>(file: string, name: string, next: (previous: Value | undefined) => Value): void {
    const before = readTable<Value>(file);
    const after = { ...before, [name]: next(before[name]) };
    const kept = checks.flatMap((check) => (check.name in after ? [[check.name, after[check.name]]] : []));
    writeTable(file, Object.fromEntries(kept));
  }
  const passes = new Map<string, number>();
  const ended = (check: Check, result: JobResult, { isBusy }: Stage): void => {
    const { name, seconds, processorSeconds } = result;
    writeFileSync(logOf(name), result.output);
    if (sources === undefined || result.result === "unfinished") {
      return;
    }
    const cost = isBusy ? {} : { seconds, processorSeconds };
    update<Entry>(at(resultsPath), name, (last) => ({ ...entryAfter(last, result, sources.whole), ...cost }));
    if (plan.ofCandidate) {
      update<Entry>(verdictFile, name, (last) => entryAfter(last, result, sources.inVerdict(check)));
    }
    passes.set(name, result.result === "passed" ? (passes.get(name) ?? 0) + 1 : 0);
    if (passes.get(name) === runsInARow && texts.has(name)) {
      update(at(admittedPath), name, () => texts.get(name));
      site.print(`  ${name} has passed ten times in a row; commit ${admittedPath}\n`);
    }
  };
  await site.prepare();
  const { totals, isInterrupted, hasGaps } = await runStages(plan, { ...site, costs, printed, ended });
  if (plan.repeats && plan.stages[0]?.checks.some(({ name }) => passes.get(name) !== runsInARow)) {
    return 1;
  }
  // Unless it resumes earlier work, a run that has tested nothing is a failure.
  if (totals.failed > 0 || (totals.passed === 0 && !plan.resumes) || isInterrupted) {
    return 1;
  }
  return hasGaps ? verdictCodes.onlySkipped : 0;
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

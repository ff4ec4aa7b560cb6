/** `npm test`: connects the checks, their earlier results and the machine. CONTRIBUTING.md describes its use. */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { type Check, findChecks, guessedSeconds } from "./checks.ts";
import { isPartlyIdle } from "./idle.ts";
import { buildNeed, whyNot } from "./needs.ts";
import type { Job, JobResult } from "./pool.ts";
import { shareTemplates } from "./postgres/new-data.ts";
import { repoRoot } from "./repo.ts";
import { hashSources, readResult, writeResult } from "./results.ts";
import { exitCodes, type Machine, runChecks } from "./run-checks.ts";
import { choose, parseArguments } from "./test-plan.ts";

/** A repository with its checks, and the machine that runs them. The runner's own tests make one up. */
export interface Site extends Machine {
  readonly env: NodeJS.ProcessEnv;
  checks(): Check[];
  /** Called once before any check starts. */
  prepare(): Promise<void>;
}

/** Variables that say where things are, or that the runner sets. Any other one may change what a check tests. */
const harmlessVariables = /^QUORATE_(SOURCE_DIR|CACHE_DIR|DIR|CHROMIUM|SETUP_MS|NODE_(MEMORY|CORES|DISK))$/;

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

const thisSite: Site = {
  root: repoRoot,
  env: process.env,
  checks: findChecks,
  build: buildNeed,
  whyNot,
  print: (text) => void process.stdout.write(text),
  async prepare() {
    // A check's command names "node", and must get the Node that runs this.
    process.env["PATH"] = `${path.dirname(process.execPath)}:${process.env["PATH"]}`;
    await buildTapWithoutTypeScript();
    await shareTemplates();
  },
};

/** Returns the exit code. */
export async function runTests(argv: readonly string[], site = thisSite): Promise<number> {
  const { root } = site;
  const options = parseArguments(argv);
  const chosen = choose(options, site.checks(), root);
  const altering = Object.keys(site.env).filter(
    (name) => /^(QUORATE|TAP)_/.test(name) && !harmlessVariables.test(name),
  );
  // Results belong to the sources as they are now. If somebody edits them during the run, the results are outdated.
  const sourcesOf =
    altering.length === 0 && existsSync(path.join(root, ".git")) ? hashSources(root) : undefined;
  if (options.resume && sourcesOf === undefined) {
    throw new Error(
      altering.length > 0
        ? `${altering.join(", ")} may change what a check tests, so results aren't recorded. Unset it to use --resume`
        : "--resume works only in a git clone",
    );
  }
  const earlier = new Map(chosen.map(({ name }) => [name, readResult(root, name)]));
  const isDone = (check: Check): boolean => {
    const last = earlier.get(check.name);
    return last?.result === "passed" && (options.anySources || last.sources === sourcesOf?.(check));
  };
  const secondsOf = (check: Check): number => {
    const last = earlier.get(check.name);
    return last?.result === "passed" ? last.seconds : guessedSeconds(check);
  };
  // The longest begin first, so that none of them is left over in the end.
  const checks = chosen
    .filter((check) => !(options.resume && isDone(check)))
    .sort((a, b) => secondsOf(b) - secondsOf(a));
  if (options.list) {
    site.print(checks.map(({ name }) => `${name}\n`).join(""));
    return exitCodes.passed;
  }
  if (options.resume) {
    site.print(`${chosen.length - checks.length} of ${chosen.length} checks had passed before\n`);
  }
  await site.prepare();
  const ended = (check: Check, result: JobResult): void => {
    if (sourcesOf !== undefined && result.result !== "unfinished") {
      writeResult(root, result, sourcesOf(check));
    }
  };
  const hasRoom = (job: Job) => isPartlyIdle(1000 * secondsOf(job as Check));
  return runChecks(
    { checks, repeat: options.repeat ?? 1, resumes: options.resume === true, ended },
    { ...site, pool: { hasRoom, ...site.pool } },
  );
}

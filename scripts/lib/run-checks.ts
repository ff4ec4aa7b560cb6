/** Builds what the chosen checks need, runs them, and sums up. */
import { appendFileSync, mkdirSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import path from "node:path";
import { Worker } from "node:worker_threads";
import { messageOf } from "@quorate/common";
import type { Check } from "./checks.ts";
import { gapsOf } from "./gaps.ts";
import { concurrentNeeds, type Need, type Requirement } from "./needs.ts";
import { digestOf, type JobResult, type PoolOptions, runJobs } from "./pool.ts";
import { logOf } from "./results.ts";
import { add, failureLines, nothing } from "./totals.ts";

export interface Machine {
  readonly root: string;
  readonly pool?: Partial<PoolOptions>;
  build(need: Need): Promise<void>;
  whyNot(requirement: Requirement): Promise<string | undefined>;
  print(text: string): void;
}

export interface Run {
  readonly checks: readonly Check[];
  readonly repeat: number;
  /** It goes on with earlier work, so it may find nothing left that this machine can run. */
  readonly resumes: boolean;
  ended(check: Check, result: JobResult): void;
}

/** `incomplete`: nothing has failed, but the host's kernel or a shallow clone has kept a harm's check from running. */
export const exitCodes = { passed: 0, failed: 1, incomplete: 3 } as const;

const stopSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** Builds what the checks need. Returns the results that this decides: the machine lacks something, or a build fails. */
async function prepare(checks: readonly Check[], machine: Machine): Promise<JobResult[]> {
  const builds = new Map<Need, Promise<void>>();
  const reasons = new Map<Requirement, Promise<string | undefined>>();
  const build = (need: Need) => builds.getOrInsertComputed(need, () => machine.build(need));
  const certain = checks.flatMap(({ needs, requires }) => (requires.length === 0 ? needs : []));
  // If a build fails, that is reported below, for each check that needs it.
  await Promise.allSettled(concurrentNeeds.filter((need) => certain.includes(need)).map(build));
  async function decide({ name, needs, requires }: Check): Promise<JobResult[]> {
    const unstarted = { name, output: "", totals: nothing, skipped: [], seconds: 0, processorSeconds: 0 };
    try {
      for (const requirement of requires) {
        const reason = await reasons.getOrInsertComputed(requirement, () => machine.whyNot(requirement));
        if (reason !== undefined) {
          return [{ ...unstarted, result: "skipped", skipped: [reason] }];
        }
      }
      for (const need of needs) {
        await build(need);
      }
      return [];
    } catch (error) {
      const output = `what it needs could not be prepared: ${messageOf(error)}`;
      return [{ ...unstarted, result: "failed", output, totals: { passed: 0, failed: 1 } }];
    }
  }
  const decided: JobResult[] = [];
  for (const check of checks) {
    decided.push(...(await decide(check)));
  }
  return decided;
}

/** Threads that never rest compete with the checks for every processor. */
function keepBusy(): AsyncDisposableStack {
  const threads = new AsyncDisposableStack();
  for (let count = 0; count < availableParallelism(); count++) {
    threads.use(new Worker("for (;;);", { eval: true, execArgv: [] }));
  }
  return threads;
}

/** The last lines name the failures. The very last is `N passed, N failed`, which counts assertions and gaps. */
function sumUp(run: Run, results: readonly JobResult[], isStopped: boolean, machine: Machine): number {
  const ran = new Set(results.flatMap(({ name, result }) => (result === "unfinished" ? [] : name)));
  const processorSeconds = Math.round(results.reduce((sum, each) => sum + each.processorSeconds, 0));
  const skips = Map.groupBy(
    results.flatMap(({ skipped }) => skipped),
    (reason) => reason,
  );
  const gaps = gapsOf(run.checks, results, isStopped);
  const totals = results
    .map((result) => result.totals)
    .reduce(add, { passed: 0, failed: gaps.filter(({ isFailure }) => isFailure).length });
  const lines = [
    `${ran.size} of ${run.checks.length} checks ran (${Math.round(process.uptime())} s, ${processorSeconds} s of CPU)`,
    ...[...skips].map(([reason, { length }]) => `${length} skipped: ${reason}`),
    ...results
      .filter(({ result }) => result === "failed")
      .flatMap(({ name, output }) => [
        `failed: ${name}`,
        ...failureLines(output).map((line) => `    ${line}`),
      ]),
    ...gaps.flatMap((gap) => gap.lines),
    `${totals.passed} passed, ${totals.failed} failed`,
  ];
  machine.print(`\n${lines.join("\n")}\n`);
  const isFailure = totals.failed > 0 || (totals.passed === 0 && !run.resumes);
  return isFailure ? exitCodes.failed : gaps.length > 0 ? exitCodes.incomplete : exitCodes.passed;
}

/** A failed check doesn't keep the rest from running, and never runs again. Returns the exit code. */
export async function runChecks(run: Run, machine: Machine): Promise<number> {
  const byName = new Map(run.checks.map((check) => [check.name, check]));
  const log = (name: string): string => logOf(machine.root, name);
  mkdirSync(path.dirname(log("any")), { recursive: true });
  // A single check shows its output as it comes.
  const isLive = run.checks.length === 1 && run.repeat === 1;
  const results: JobResult[] = [];
  const ended = (result: JobResult): void => {
    writeFileSync(log(result.name), result.output);
    const digest = digestOf(isLive && result.seconds > 0 ? { ...result, output: "" } : result);
    machine.print(`${digest}\n${result.result === "failed" ? `    Its log is ${log(result.name)}\n` : ""}`);
    results.push(result);
    run.ended(byName.get(result.name) as Check, result);
  };
  (await prepare(run.checks, machine)).forEach(ended);

  const stop = new AbortController();
  using listeners = new DisposableStack();
  for (const signal of stopSignals) {
    const interrupt = (): void => stop.abort();
    process.on(signal, interrupt);
    listeners.defer(() => void process.off(signal, interrupt));
  }
  for (let round = 1; round <= run.repeat && !stop.signal.aborted; round++) {
    const out = new Set(results.flatMap(({ name, result }) => (result === "passed" ? [] : name)));
    const left = run.checks.filter(({ name }) => !out.has(name));
    const isBusy = round % 3 === 2;
    if (run.repeat > 1 && left.length > 0) {
      machine.print(`=== run ${round}${isBusy ? ", on a busy machine" : ""}\n`);
    }
    await using _busy = isBusy && left.length > 0 ? keepBusy() : undefined;
    await runJobs(left, ended, {
      ...machine.pool,
      stop: stop.signal,
      onStart: ({ name }) => writeFileSync(log(name), ""),
      onOutput(text, { name }) {
        appendFileSync(log(name), text);
        if (isLive) {
          machine.print(text);
        }
      },
    });
  }
  return sumUp(run, results, stop.signal.aborted, machine);
}

/** Carries out a plan of `npm test`: builds what its checks need, runs them within their time, and sums up. */
import { availableParallelism } from "node:os";
import { Worker } from "node:worker_threads";
import { messageOf } from "@quorate/common";
import type { Check } from "./checks.ts";
import { type Costs, costOf } from "./costs.ts";
import { gapsOf } from "./gaps.ts";
import { isPartlyIdle } from "./idle.ts";
import { concurrentNeeds, type Need, type Requirement } from "./needs.ts";
import { digestOf, type Job, type JobResult, type PoolOptions, runJobs } from "./pool.ts";
import type { RunPlan, Stage } from "./test-plan.ts";
import { add, failureLines, nothing, type Totals } from "./totals.ts";

export interface Surroundings {
  readonly costs: Costs;
  readonly pool?: Partial<PoolOptions>;
  /** Since the start of the whole run. */
  elapsedMs(): number;
  build(need: Need): Promise<void>;
  whyNot(requirement: Requirement): Promise<string | undefined>;
  /** A running check has printed this. */
  printed?(name: string, text: string): void;
  ended(check: Check, result: JobResult, stage: Stage): void;
  print(text: string): void;
}

export type Summary = {
  readonly totals: Totals;
  readonly isInterrupted: boolean;
  /** The run lacks something that gaps.ts names. */
  readonly hasGaps: boolean;
};

const stopSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** Builds what a check needs. Returns its result if that already decides it: the machine lacks something, or a build fails. */
function preparer(around: Surroundings): (check: Check) => Promise<JobResult | undefined> {
  const builds = new Map<Need, Promise<void>>();
  const reasons = new Map<Requirement, Promise<string | undefined>>();
  return async ({ name, needs, requires }) => {
    const unstarted = { name, output: "", totals: nothing, skipped: [], seconds: 0, processorSeconds: 0 };
    try {
      for (const requirement of requires) {
        reasons.set(requirement, reasons.get(requirement) ?? around.whyNot(requirement));
        const reason = await reasons.get(requirement);
        if (reason !== undefined) {
          return { ...unstarted, result: "skipped", skipped: [reason] };
        }
      }
      for (const need of needs) {
        builds.set(need, builds.get(need) ?? around.build(need));
        await builds.get(need);
      }
      return undefined;
    } catch (error) {
      const output = `what it needs could not be prepared: ${messageOf(error)}`;
      return { ...unstarted, result: "failed", output, totals: { passed: 0, failed: 1 } };
    }
  };
}

/** Returns whether a signal has interrupted it. */
async function runStage(
  stage: Stage,
  around: Surroundings,
  prepare: ReturnType<typeof preparer>,
  results: JobResult[],
): Promise<boolean> {
  const endMs = stage.untilMs ?? Infinity;
  const leftMs = (): number => endMs - around.elapsedMs();
  const fits = ({ name }: { name: string }): boolean => (around.costs[name]?.[0] ?? 0) * 1000 < leftMs();
  const byName = new Map(stage.checks.map((check) => [check.name, check]));
  const ended = (result: JobResult): void => {
    const wasShown = stage.isLive && result.seconds > 0;
    around.print(`${digestOf(wasShown ? { ...result, output: "" } : result)}\n`);
    results.push(result);
    around.ended(byName.get(result.name) as Check, result, stage);
  };
  const fitting = stage.checks.filter(fits);
  // If a build fails, the loop below reports that for each check that needs it.
  await Promise.all(
    concurrentNeeds.flatMap((need) => {
      const check = fitting.find(({ needs, requires }) => needs.includes(need) && requires.length === 0);
      return check === undefined ? [] : prepare({ ...check, needs: [need] });
    }),
  );
  const ready: Check[] = [];
  for (const check of fitting) {
    const decided = await prepare(check);
    if (decided === undefined) {
      // The caller's own variables win over a suite's, but the check's name says which major version it runs on.
      const env = Object.entries(check.env ?? {}).filter(
        ([name]) => process.env[name] === undefined || check.suites.includes("majors"),
      );
      ready.push({ ...check, env: Object.fromEntries(env) });
    } else {
      ended(decided);
    }
  }

  const stop = new AbortController();
  let isInterrupted = false;
  const interrupt = (): void => {
    isInterrupted = true;
    stop.abort();
  };
  const timer = endMs === Infinity ? undefined : setTimeout(() => stop.abort(), Math.max(0, leftMs()));
  for (const signal of stopSignals) {
    process.on(signal, interrupt);
  }
  const spinners = Array.from(
    { length: stage.isBusy ? availableParallelism() : 0 },
    () => new Worker("for (;;);", { eval: true, execArgv: [] }),
  );
  try {
    const live = stage.isLive ? { jobs: 1, spareJobs: 0 } : {};
    const onOutput = (text: string, { name }: Job): void => {
      around.printed?.(name, text);
      if (stage.isLive) {
        around.print(text);
      }
    };
    const hasRoom = ({ name }: Job) =>
      isPartlyIdle(1000 * costOf(byName.get(name) as Check, around.costs)[0]);
    await runJobs(ready, ended, {
      hasRoom,
      onOutput,
      ...around.pool,
      ...live,
      stop: stop.signal,
      mayStart: fits,
    });
  } finally {
    clearTimeout(timer);
    await Promise.all(spinners.map((spinner) => spinner.terminate()));
    for (const signal of stopSignals) {
      process.off(signal, interrupt);
    }
  }
  return isInterrupted;
}

const totalsOf = (results: readonly JobResult[]): Totals =>
  results.map(({ totals }) => totals).reduce(add, nothing);

/**
 * A failed check doesn't keep the rest from running, and never runs again. The last lines name the failures, and the very
 * last is `N passed, N failed`, which counts assertions, and the gaps that are failures.
 */
export async function runStages(plan: RunPlan, around: Surroundings): Promise<Summary> {
  const prepare = preparer(around);
  const all: JobResult[] = [];
  const summary: string[] = [];
  let isInterrupted = false;
  let undone = 0;
  for (const planned of plan.stages) {
    const isOut = ({ name }: Check) => all.some((each) => each.name === name && each.result !== "passed");
    const stage = { ...planned, checks: planned.checks.filter((check) => !isOut(check)) };
    if (stage.checks.length === 0) {
      continue;
    }
    const startMs = around.elapsedMs();
    const results: JobResult[] = [];
    if (!isInterrupted) {
      around.print(`\n=== ${stage.what} (${stage.checks.length})\n`);
      isInterrupted = await runStage(stage, around, prepare, results);
    }
    const done = results.filter(({ result }) => result !== "unfinished").length;
    const seconds = Math.round((around.elapsedMs() - startMs) / 1000);
    const processorSeconds = Math.round(results.reduce((sum, each) => sum + each.processorSeconds, 0));
    const why = isInterrupted ? "; the run was interrupted" : "; there was no time for the others";
    const rest = done < stage.checks.length ? why : "";
    summary.push(
      `${stage.what}: ${done} of ${stage.checks.length} ran (${seconds} s, ${processorSeconds} s of CPU)${rest}`,
    );
    all.push(...results);
    undone += stage.checks.length - done;
  }
  for (const [reason, each] of Map.groupBy(
    all.flatMap(({ skipped }) => skipped),
    (reason) => reason,
  )) {
    summary.push(`${each.length} skipped: ${reason}`);
  }
  summary.push(...plan.notes);
  for (const { name, output } of all.filter(({ result }) => result === "failed")) {
    summary.push(`failed: ${name}`, ...failureLines(output).map((line) => `    ${line}`));
  }
  const chosen = plan.stages.flatMap(({ checks }) => checks);
  const gaps = gapsOf(chosen, all, undone);
  summary.push(...gaps.flatMap(({ lines }) => lines));
  const totals = add(totalsOf(all), { passed: 0, failed: gaps.filter(({ isFailure }) => isFailure).length });
  around.print(`\n${[...summary, `${totals.passed} passed, ${totals.failed} failed`].join("\n")}\n`);
  return { totals, isInterrupted, hasGaps: gaps.length > 0 };
}

/**
 * Runs checks, several at a time. A test file gets a plain Node process: `tap run` would put its module loader into
 * every program that a test starts. These would no longer run as they do for users, and each start would cost 0.3 s more.
 */
import "./small-nodes.ts";
import { noBuildVariable } from "@quorate/config/programs/cache.ts";
import { isPartlyIdle } from "./idle.ts";
import { ensureReaper, runMeasured } from "./reaper.ts";
import {
  judged,
  nodeTapTotals,
  nothing,
  type Outcome,
  plainTotals,
  skipReasons,
  type Totals,
} from "./totals.ts";

export type Job = {
  readonly name: string;
  readonly command: readonly string[];
  /** How the command reports: by TAP (the default), by a line `N passed, N failed`, or only by its exit code. */
  readonly format?: "tap" | "totals" | "exit-code";
  readonly env?: NodeJS.ProcessEnv;
  readonly timeoutMs?: number;
  /** It runs before the others, and nothing runs beside it. */
  readonly isAlone?: boolean;
};

export type JobResult = {
  readonly name: string;
  /** `skipped`: nothing failed, but at least one test didn't run. `unfinished`: the run ended before the job did. */
  readonly result: "passed" | "failed" | "skipped" | "unfinished";
  readonly output: string;
  readonly totals: Totals;
  /** One reason for each test that this machine couldn't run. */
  readonly skipped: readonly string[];
  readonly seconds: number;
  readonly processorSeconds: number;
};

export type PoolOptions = {
  /** So many jobs always run at once. */
  readonly jobs: number;
  /** Up to so many more are started, each when `hasRoom` says so for it. */
  readonly spareJobs: number;
  readonly hasRoom: (job: Job) => Promise<boolean>;
  readonly timeoutMs: number;
  /** Ends the run: running jobs are stopped, and no more are started. */
  readonly stop: AbortSignal;
  readonly onStart?: (job: Job) => void;
  readonly onOutput?: (text: string, job: Job) => void;
};

/**
 * Tests of servers often wait, so several run at once. But a cluster and its load use processor time for as long as they
 * exist, so a third job on two busy cores only makes the run longer. The timeout is for what hangs: on a busy machine a
 * file of two minutes can take ten.
 */
const defaults: PoolOptions = {
  jobs: 2,
  spareJobs: 3,
  hasRoom: () => isPartlyIdle(0),
  timeoutMs: 1_200_000,
  stop: new AbortController().signal,
};

/** A case that is skipped with this reason belongs to a larger size of its file, which is a check of its own. */
export const inOtherCheck = /^(only )?in \S+\.test\.ts/;

function totalsOf({ format = "tap" }: Job, outcome: Outcome): Totals {
  if (format === "exit-code") {
    return judged(outcome, { passed: outcome.code === 0 ? 1 : 0, failed: 0 });
  }
  if (format === "totals") {
    return judged(outcome, plainTotals(outcome.output));
  }
  // A file whose tests all need root counts nothing for other users.
  const isAllSkipped = /^# \{ total: (\d+), (pass: 0, )?skip: \1 \}/m.test(outcome.output);
  return outcome.code === 0 && isAllSkipped ? nothing : judged(outcome, nodeTapTotals(outcome.output));
}

async function runJob(job: Job, options: PoolOptions): Promise<JobResult> {
  const startMs = performance.now();
  const { name, timeoutMs = options.timeoutMs } = job;
  const late = AbortSignal.timeout(timeoutMs);
  const stop = AbortSignal.any([late, options.stop]);
  const { processorSeconds, ending, ...ran } = await runMeasured(job.command, {
    env: { ...process.env, ...job.env, [noBuildVariable]: "1", TAP_TIMEOUT: String(timeoutMs / 1000) },
    stop,
    onOutput: (text) => options.onOutput?.(text, job),
  });
  const output = `${ran.output}# ${late.aborted ? `not done after ${timeoutMs} ms` : ending}\n`;
  const measured = { name, output, seconds: (performance.now() - startMs) / 1000, processorSeconds };
  if (stop.aborted && !late.aborted) {
    return { ...measured, result: "unfinished", totals: nothing, skipped: [] };
  }
  const totals = totalsOf(job, { code: late.aborted ? 1 : ran.code, output });
  const skipped = skipReasons(output).filter((reason) => totals.passed === 0 || !inOtherCheck.test(reason));
  const isWhole = totals.passed > 0 && skipped.length === 0;
  return {
    ...measured,
    totals,
    skipped,
    result: totals.failed > 0 ? "failed" : isWhole ? "passed" : "skipped",
  };
}

export async function runJobs(
  jobs: readonly Job[],
  ended: (result: JobResult) => void,
  options: Partial<PoolOptions> = {},
): Promise<void> {
  const chosen = { ...defaults, ...options };
  await ensureReaper();
  const run = async (job: Job): Promise<void> => {
    if (!chosen.stop.aborted) {
      chosen.onStart?.(job);
      ended(await runJob(job, chosen));
    }
  };
  for (const job of jobs.filter(({ isAlone }) => isAlone)) {
    await run(job);
  }
  const waiting = jobs.filter(({ isAlone }) => !isAlone);
  const running = new Set<Promise<void>>();
  const start = (job: Job): void => {
    const started: Promise<void> = run(job).then(() => void running.delete(started));
    running.add(started);
  };
  while (waiting.length > 0) {
    if (running.size < chosen.jobs) {
      start(waiting.shift() as Job);
    } else if (running.size >= chosen.jobs + chosen.spareJobs) {
      await Promise.race(running);
    } else if (await Promise.race([chosen.hasRoom(waiting.at(-1) as Job), ...running])) {
      // Spare jobs come from the end, where the jobs are short, so the others soon get the processors back.
      start(waiting.pop() as Job);
    }
  }
  await Promise.all(running);
}

const labels = { passed: "ok     ", skipped: "skipped", unfinished: "stopped", failed: "FAILED " } as const;

/** One line for a job. For one that failed, also all its output but the points that passed. */
export function digestOf({ name, result, output, seconds, processorSeconds }: JobResult): string {
  const title = `  ${labels[result]} ${name} (${seconds.toFixed(1)} s, ${processorSeconds.toFixed(1)} s of CPU)`;
  const lines = result === "failed" ? output.split("\n").filter((line) => !/^\s*(ok \d+|$)/.test(line)) : [];
  return [title, ...lines].join("\n    ");
}

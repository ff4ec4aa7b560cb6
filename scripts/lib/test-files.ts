/**
 * Runs test files, each in a plain Node process. `tap run` would put its module loader into every program that a test
 * starts. These would no longer run as they do for users, and each start would cost 0.3 s more.
 */
import { spawn } from "node:child_process";
import { globSync } from "node:fs";
import { cpus } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { repoRoot } from "./repo.ts";
import { add, judged, nodeTapTotals, nothing, type Outcome, type Totals } from "./totals.ts";

export type FileResult = Outcome & {
  readonly file: string;
  readonly totals: Totals;
  readonly durationMs: number;
};

type Limits = {
  /** So many files always run. */
  readonly jobs: number;
  /** Up to so many run while processors are idle. */
  readonly mostJobs: number;
  readonly timeoutMs: number;
};

/**
 * Tests of servers often wait, and then there is room for more. Too many at once is slower: each cluster has its heartbeats
 * for as long as it lives. The timeout is for what hangs: on a busy machine a file of two minutes can take ten.
 */
const defaultLimits: Limits = { jobs: 3, mostJobs: 5, timeoutMs: 1_200_000 };
const lookEveryMs = 1000;
/** In processors. */
const idleEnough = 0.4;

const idleMs = (): number => cpus().reduce((sum, { times }) => sum + times.idle, 0);
/** After the timeout, tap has this long to say what hangs, and to stop what the test has started. */
const graceMs = 30_000;

/** Whole clusters come first: they take longest, so no processor is idle in the end. */
export function allTestFiles(): string[] {
  return ["tests/*.test.ts", "{*,orchestrator/cli}/test/*.test.ts"].flatMap((pattern) =>
    globSync(pattern, { cwd: repoRoot }).sort(),
  );
}

function runFile(file: string, timeoutMs: number): Promise<FileResult> {
  const startMs = performance.now();
  const child = spawn(process.execPath, [file], {
    cwd: repoRoot,
    env: { ...process.env, TAP_TIMEOUT: String(timeoutMs / 1000) },
    stdio: ["ignore", "pipe", "pipe"],
    timeout: timeoutMs,
    killSignal: "SIGALRM",
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => {
      output += text;
    });
  }
  const lastResort = setTimeout(() => {
    child.kill("SIGKILL");
    // A process that it has left behind may hold them open.
    child.stdout.destroy();
    child.stderr.destroy();
  }, timeoutMs + graceMs).unref();
  return new Promise((resolve, reject) => {
    child.on("error", reject);
    child.on("close", (code, signal) => {
      clearTimeout(lastResort);
      const durationMs = performance.now() - startMs;
      const late = child.killed || durationMs >= timeoutMs;
      output += `# ${late ? `not done after ${timeoutMs} ms` : (signal ?? `exit code ${code}`)}\n`;
      const outcome = { code: late ? 1 : (code ?? 1), output };
      // A file whose tests all need root counts nothing for other users.
      const skipped = outcome.code === 0 && /^# \{ total: (\d+), (pass: 0, )?skip: \1 \}/m.test(output);
      const totals = skipped ? nothing : judged(outcome, nodeTapTotals(output));
      resolve({ ...outcome, file, totals, durationMs });
    });
  });
}

export async function runTestFiles(
  files: readonly string[],
  ended: (result: FileResult) => void,
  { jobs, mostJobs, timeoutMs }: Limits = defaultLimits,
  idleSoFarMs: () => number = idleMs,
): Promise<Totals> {
  const waiting = [...files];
  const running = new Set<Promise<void>>();
  let totals = nothing;
  const startNext = (): void => {
    const file = waiting.shift();
    if (file !== undefined) {
      const run = runFile(file, timeoutMs).then((result) => {
        running.delete(run);
        totals = add(totals, result.totals);
        ended(result);
      });
      running.add(run);
    }
  };
  while (waiting.length + running.size > 0) {
    while (waiting.length > 0 && running.size < jobs) {
      startNext();
    }
    const before = idleSoFarMs();
    const looked = await Promise.race([...running, sleep(lookEveryMs, true, { ref: false })]);
    if (looked === true && running.size < mostJobs && idleSoFarMs() - before >= idleEnough * lookEveryMs) {
      startNext();
    }
  }
  return totals;
}

/** One line for a file that passes. For any other file, everything but its passed points. */
export function digestOf({ file, output, totals, durationMs }: FileResult): string {
  const title = `${file} (${(durationMs / 1000).toFixed(1)} s)`;
  if (totals.failed === 0) {
    return `  ${totals.passed === 0 ? "skipped" : "ok     "} ${title}`;
  }
  const lines = output.split("\n").filter((line) => !/^\s*(ok \d+|$)/.test(line));
  return [`  FAILED  ${title}`, ...lines].join("\n    ");
}

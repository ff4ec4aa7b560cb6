/**
 * Runs test files, each in a plain Node process. `tap run` would put its module loader into every program that a test
 * starts. These would no longer run as they do for users, and each start would cost 0.3 s more.
 */
import "./small-nodes.ts";
import { spawn } from "node:child_process";
import { noBuildVariable } from "./cache.ts";
import { isPartlyIdle } from "./idle.ts";
import { repoRoot } from "./repo.ts";
import { add, judged, nodeTapTotals, nothing, type Outcome, type Totals } from "./totals.ts";

export type TestFile = {
  readonly file: string;
  /** Default: the file. */
  readonly title?: string;
  readonly env?: NodeJS.ProcessEnv;
  readonly timeoutMs?: number;
  /** A command that starts Node. */
  readonly under?: readonly string[];
  /** It runs before the others, and nothing runs beside it. */
  readonly isAlone?: boolean;
};

export type FileResult = Outcome & {
  readonly file: string;
  readonly totals: Totals;
  readonly durationMs: number;
};

type Limits = {
  /** So many files always run at once. */
  readonly jobs: number;
  /** Up to so many more are started, each when `hasRoom` says so. */
  readonly spareJobs: number;
  readonly hasRoom: () => Promise<boolean>;
  readonly timeoutMs: number;
};

/** Tests of servers often wait. The timeout is for what hangs: on a busy machine a file of two minutes can take ten. */
const defaultLimits: Limits = { jobs: 3, spareJobs: 2, hasRoom: isPartlyIdle, timeoutMs: 1_200_000 };
/** After the timeout, tap has this long to say what hangs, and to stop what the test has started. */
const graceMs = 30_000;

type Options = Limits & {
  readonly onOutput?: (text: string) => void;
};

function runFile(test: TestFile, options: Options): Promise<FileResult> {
  const startMs = performance.now();
  const { file, title = file, timeoutMs = options.timeoutMs, under = [] } = test;
  const [command = process.execPath, ...args] = [...under, process.execPath, file];
  const child = spawn(command, args, {
    cwd: repoRoot,
    env: { ...process.env, ...test.env, [noBuildVariable]: "1", TAP_TIMEOUT: String(timeoutMs / 1000) },
    stdio: ["ignore", "pipe", "pipe"],
    timeout: timeoutMs,
    killSignal: "SIGALRM",
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => {
      output += text;
      options.onOutput?.(text);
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
      resolve({ ...outcome, file: title, totals, durationMs });
    });
  });
}

export async function runTestFiles(
  files: readonly TestFile[],
  ended: (result: FileResult) => void,
  options: Partial<Options> = {},
): Promise<Totals> {
  const chosen = { ...defaultLimits, ...options };
  let totals = nothing;
  const run = async (file: TestFile): Promise<void> => {
    const result = await runFile(file, chosen);
    totals = add(totals, result.totals);
    ended(result);
  };
  const work = async (waiting: TestFile[]): Promise<void> => {
    for (let file = waiting.shift(); file !== undefined; file = waiting.shift()) {
      await run(file);
    }
  };
  // These come from the end, where the files are short: when the others need the processors again, they soon have them.
  const fillGaps = async (waiting: TestFile[]): Promise<void> => {
    const running = new Set<Promise<unknown>>();
    while (waiting.length > 0 && chosen.spareJobs > 0) {
      const file = (await chosen.hasRoom()) ? waiting.pop() : undefined;
      if (file !== undefined) {
        const job: Promise<unknown> = run(file).then(() => running.delete(job));
        running.add(job);
      }
      if (running.size >= chosen.spareJobs) {
        await Promise.race(running);
      }
    }
    await Promise.all(running);
  };
  await work(files.filter(({ isAlone }) => isAlone));
  const pooled = files.filter(({ isAlone }) => !isAlone);
  await Promise.all([...Array.from({ length: chosen.jobs }, () => work(pooled)), fillGaps(pooled)]);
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

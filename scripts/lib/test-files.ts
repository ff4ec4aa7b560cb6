/**
 * Runs test files, each in a plain Node process. `tap run` would put its module loader into every program that a test
 * starts. These would no longer run as they do for users, and each start would cost 0.3 s more.
 */
import { spawn } from "node:child_process";
import { globSync } from "node:fs";
import { repoRoot } from "./repo.ts";
import { add, judged, nodeTapTotals, nothing, type Outcome, type Totals } from "./totals.ts";

export type FileResult = Outcome & {
  readonly file: string;
  readonly totals: Totals;
  readonly durationMs: number;
};

type Limits = { readonly jobs: number; readonly timeoutMs: number };

/** Tests of servers often wait. The timeout is for what hangs: on a busy machine a file of two minutes can take ten. */
const defaultLimits: Limits = { jobs: 4, timeoutMs: 1_200_000 };
/** After the timeout, tap has this long to say what hangs, and to stop what the test has started. */
const graceMs = 30_000;

const filesLike = (pattern: string): string[] => globSync(pattern, { cwd: repoRoot }).sort();

/** What `npm run shards` runs, without the one that takes too long for CI. */
const ofShards = ["tests/shards/*.ts", "gateway/test/shard-*.ts"]
  .flatMap(filesLike)
  .filter((file) => file !== "tests/shards/machines.ts");

/** Whole clusters come first: they take longest, so no processor is idle in the end. */
export function allTestFiles(): string[] {
  return [...filesLike("tests/*.test.ts"), ...ofShards, ...filesLike("{*,orchestrator/cli}/test/*.test.ts")];
}

/**
 * The longest scenarios of whole clusters, by the file that is their short form. `npm test` runs only the short forms.
 * `npm test -- --all` and CI run both.
 */
export const longForms: Readonly<Record<string, readonly string[]>> = {
  "gateway/test/imports.test.ts": ["tests/import-gateway.test.ts"],
  "gateway/test/tracing.test.ts": ["tests/tracing.test.ts"],
  "gateway/test/rest.test.ts": ["tests/rest-cluster.test.ts"],
  "gateway/test/shards.test.ts": ofShards,
  "materializer/test/shard-mover.test.ts": [
    "materializer/test/alter.test.ts",
    "materializer/test/moving.test.ts",
    "materializer/test/shard-mover-corners.test.ts",
  ],
  "materializer/test/materialize.test.ts": [
    "materializer/test/materialize-shards.test.ts",
    "materializer/test/materialize-wrong.test.ts",
  ],
  "materializer/test/import-workflow.test.ts": ["tests/import.test.ts"],
  "tests/as-machines.test.ts": ["tests/machines.test.ts"],
  "tests/backup.test.ts": [
    "tests/backup-hosts.test.ts",
    "tests/backup-s3.test.ts",
    "tests/backup-takeover.test.ts",
  ],
  "tests/interrupted.test.ts": ["tests/operations.test.ts"],
  "tests/lost-disk.test.ts": ["tests/away.test.ts", "tests/missing-volumes.test.ts"],
};

export const longTestFiles = (): string[] => Object.values(longForms).flat();

export function shortTestFiles(): string[] {
  const long = longTestFiles();
  return allTestFiles().filter((file) => !long.includes(file));
}

/** What `npm test` repeats on the other major versions of PostgreSQL: a failover, and where the versions differ. */
export const filesForOtherMajors: readonly string[] = [
  "gateway/test/gathering.test.ts",
  "materializer/test/materialize.test.ts",
  "regress/test/failover.test.ts",
  "regress/test/sql.test.ts",
  "sharding/test/copy.test.ts",
  "sharding/test/keys.test.ts",
];

function runFile(file: string, timeoutMs: number, env: NodeJS.ProcessEnv): Promise<FileResult> {
  const startMs = performance.now();
  const child = spawn(process.execPath, [file], {
    cwd: repoRoot,
    env: { ...process.env, ...env, TAP_TIMEOUT: String(timeoutMs / 1000) },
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
  options: Partial<Limits> & { readonly env?: NodeJS.ProcessEnv } = {},
): Promise<Totals> {
  const { jobs, timeoutMs, env = {} } = { ...defaultLimits, ...options };
  const waiting = files.values();
  let totals = nothing;
  const work = async (): Promise<void> => {
    for (const file of waiting) {
      const result = await runFile(file, timeoutMs, env);
      totals = add(totals, result.totals);
      ended(result);
    }
  };
  await Promise.all(Array.from({ length: jobs }, work));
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

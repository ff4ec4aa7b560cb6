/** Commands that are killed or frozen at a step, and the jobs that they leave behind. */
import { execFile } from "node:child_process";
import { descendants, poll, processFacts, sendSignal } from "@quorate/common";
import type { JobStatus } from "@quorate/control/jobs/view.ts";
import { quorate, quorateBin } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";

export type Ended = { readonly code: number | string; readonly output: string };
export type Begun = {
  readonly ended: Promise<Ended>;
  /** The process, once it is frozen. Undefined: the command has fewer steps. */
  frozen(): Promise<number | undefined>;
};

const limits = { timeoutMs: 300_000, intervalMs: 1_000 };

export function beginAt(
  test: Test,
  step: number,
  how: "kill" | "freeze",
  args: readonly string[],
  leaseMs = 6_000,
): Begun {
  const env = {
    ...process.env,
    QUORATE_TEST_END_AT_STEP: String(step),
    QUORATE_TEST_LEASE_MS: String(leaseMs),
    ...(how === "freeze" && { QUORATE_TEST_FREEZE: "1" }),
  };
  const { promise: ended, resolve } = Promise.withResolvers<Ended>();
  let isOver = false;
  const { pid = 0 } = execFile(process.execPath, [quorateBin, ...args], { env }, (error, stdout, stderr) => {
    isOver = true;
    // quorate.js hands on how its child ended.
    resolve({
      code: error?.signal ?? (error?.code === 137 ? "SIGKILL" : (error?.code ?? 0)),
      output: stdout + stderr,
    });
  });
  const processes = () => (isOver ? [] : [processFacts(pid) ?? [], descendants(pid)].flat());
  const stopped = () => processes().find(({ state }) => state === "T")?.pid;
  test.teardown(() => {
    for (const each of processes()) {
      sendSignal(each.pid, "SIGKILL");
    }
  });
  return {
    ended,
    frozen: () =>
      poll(() => isOver || stopped(), { ...limits, intervalMs: 100, what: `step ${step}` }).then(stopped),
  };
}

export async function jobsAt(where: readonly string[]): Promise<JobStatus[]> {
  const { code, stdout, stderr } = await quorate("job", "list", "--json", ...where);
  if (code !== 0) {
    throw new Error(`quorate job list: ${stderr}`);
  }
  return JSON.parse(stdout).jobs;
}

/** The newest one, once it is over. */
export function endOfJob(where: readonly string[]): Promise<JobStatus> {
  let job: JobStatus | undefined;
  const isOver = async () => {
    [job] = await jobsAt(where).catch(() => []);
    return job !== undefined && job.state !== "running" && job.state !== "interrupted" && job;
  };
  return poll(isOver, { ...limits, what: "the job to end", seen: () => JSON.stringify(job) });
}

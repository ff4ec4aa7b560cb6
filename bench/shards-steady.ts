/** A pgbench that runs until it is stopped, so that a measurement can leave out its logins and its first statements. */
import { execFile } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import type { Teardown } from "@quorate/lab/told.ts";
import type { Target } from "./shards-site.ts";

/** The times are those of `Date.now()`. With `--rate`, a transaction begins when it was planned to, however late it is sent. */
export type Transaction = { readonly beganMs: number; readonly endedMs: number };

export type SteadyLoad = {
  readonly pid: number;
  /** Throws if a transaction has failed. */
  stop(): Promise<Transaction[]>;
};

const maxSeconds = 3_600;

function transactionsIn(directory: string): Transaction[] {
  return readdirSync(directory)
    .flatMap((name) => readFileSync(path.join(directory, name), "utf8").split("\n").slice(0, -1))
    .map((line) => {
      const [, , latencyUs, , seconds, microseconds] = line.split(" ");
      const endedMs = Number(seconds) * 1_000 + Number(microseconds) / 1_000;
      return { beganMs: endedMs - Number(latencyUs) / 1_000, endedMs };
    });
}

export function startLoad(
  test: Teardown,
  { bin, url }: Pick<Target, "bin" | "url">,
  args: readonly string[],
  clients: number,
): SteadyLoad {
  const logs = mkdtempSync(path.join(tmpdir(), "quorate-latencies-"));
  // Each client has a thread, for the reason that `pgbench` in shards-site.ts gives.
  const own = ["-n", "-c", `${clients}`, "-j", `${clients}`, "-T", `${maxSeconds}`];
  const logging = ["-l", "--log-prefix", path.join(logs, "log")];
  const running = promisify(execFile)(path.join(bin, "pgbench"), [...own, ...logging, ...args, url]);
  running.catch(() => undefined); // `stop` reports it
  test.teardown(() => {
    running.child.kill();
    rmSync(logs, { recursive: true, force: true });
  });
  return {
    pid: running.child.pid as number,
    async stop() {
      // For pgbench, this signal means that its time is over.
      running.child.kill("SIGALRM");
      const { stdout } = await running;
      if (/failed transactions: [1-9]/.test(stdout)) {
        throw new Error(`transactions have failed: ${stdout}`);
      }
      return transactionsIn(logs);
    },
  };
}

/** Measuring for bench/gateway.ts: CPU time and memory as the operating system counts them, transactions by pgbench. */
import { type ChildProcess, spawn } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { run } from "@quorate/common";
import { percentile } from "@quorate/lab/statistics.ts";
import { repoRoot } from "../scripts/lib/repo.ts";
import type { BenchServer } from "./gateway-server.ts";
import type { Target } from "./gateway-targets.ts";

export type Case = {
  readonly title: string;
  /** pgbench's options but for the number of clients and transactions. */
  readonly args: readonly string[];
  readonly clients: number;
  readonly transactions: number;
  readonly tls: boolean;
  /** The options of another pgbench that runs at the same time, through the same target; then p99 is measured. */
  readonly beside?: readonly string[];
};

export type Result = {
  readonly tps: number;
  /** µs of the proxy's CPU per transaction. */
  readonly cpu: number | undefined;
  /** ms; only where something runs beside it. */
  readonly p99: number | undefined;
};

/** CPU time of all threads of a process. */
export function cpuMicroseconds(pid: number): number {
  let nanoseconds = 0;
  for (const task of readdirSync(`/proc/${pid}/task`)) {
    nanoseconds += Number(readFileSync(`/proc/${pid}/task/${task}/schedstat`, "utf8").split(" ")[0]);
  }
  return nanoseconds / 1000;
}

export function privateKb(pid: number): number {
  const text = readFileSync(`/proc/${pid}/smaps_rollup`, "utf8");
  return [...text.matchAll(/^Private_(?:Clean|Dirty):\s+(\d+) kB/gm)].reduce(
    (sum, found) => sum + Number(found[1]),
    0,
  );
}

/**
 * Undefined when pgbench fails: the target can't do this. What logins with TLS cost is measured first, and taken
 * off: 64 handshakes can cost as much as thousands of transactions, so the figure would depend on a round's length.
 */
export async function measure(
  target: Target,
  postgres: BenchServer,
  each: Case,
): Promise<Result | undefined> {
  const perClient = Math.round(each.transactions / each.clients);
  if (!each.tls || each.args.includes("-C") || perClient < 2) {
    return measureWithLogins(target, postgres, each);
  }
  const logins = await measureWithLogins(target, postgres, { ...each, transactions: each.clients });
  const all = await measureWithLogins(target, postgres, each);
  if (all?.cpu === undefined || logins?.cpu === undefined) {
    return all;
  }
  return { ...all, cpu: (all.cpu * perClient - logins.cpu) / (perClient - 1) };
}

async function measureWithLogins(
  target: Target,
  postgres: BenchServer,
  each: Case,
): Promise<Result | undefined> {
  const perClient = Math.max(1, Math.round(each.transactions / each.clients));
  const before = target.pid === undefined ? 0 : cpuMicroseconds(target.pid);
  const where = `host=127.0.0.1 port=${target.port} user=postgres dbname=postgres sslmode=${each.tls ? "require" : "disable"}`;
  const pgbench = path.join(postgres.build.bin, "pgbench");
  const logs = each.beside && (await mkdtemp(path.join(tmpdir(), "bench-latency-")));
  const other =
    each.beside && spawn(pgbench, ["-n", "-T", "600", ...each.beside, where], { stdio: "ignore" });
  const logging = logs === undefined ? [] : ["--log", `--log-prefix=${path.join(logs, "log")}`];
  const options = [...each.args, ...logging, "-c", String(each.clients), "-j", "1", "-t", String(perClient)];
  const result = await run(pgbench, ["-n", ...options, where], { timeoutMs: 600_000, okCodes: [0, 1, 2] });
  other?.kill("SIGKILL");
  const p99 = logs === undefined ? undefined : percentile(latencies(logs), 0.99);
  if (logs !== undefined) {
    await rm(logs, { recursive: true });
  }
  const tps = Number(/tps = ([\d.]+) \((?:without|including|excluding)?/.exec(result.stdout)?.[1]);
  if (result.code !== 0 || !(tps > 0)) {
    return undefined;
  }
  if (target.pid === undefined) {
    return { tps, cpu: undefined, p99 };
  }
  return { tps, cpu: (cpuMicroseconds(target.pid) - before) / (perClient * each.clients), p99 };
}

/** In ms, in order. pgbench logs: client, transaction, microseconds … */
function latencies(directory: string): number[] {
  return readdirSync(directory)
    .flatMap((file) => readFileSync(path.join(directory, file), "utf8").trim().split("\n"))
    .map((line) => Number(line.split(" ")[2]) / 1000)
    .sort((one, other) => one - other);
}

const perHolder = 5_000;
/** A heap that has grown while clients came is swept when nothing happens any more; that is soon enough. */
const calmMs = 20_000;

export type IdleMemory = {
  /** Bytes of private memory per client, right after the last has come … */
  readonly atOnce: number;
  /** … and when nothing has happened for a while. */
  readonly later: number;
};

/** What so many idle clients cost each target, all at the same time. The clients are in processes of their own. */
export async function idleMemory(
  targets: readonly Target[],
  count: number,
  tls: boolean,
): Promise<IdleMemory[]> {
  const pids = targets.map(({ pid }) => pid ?? 0);
  const holders: ChildProcess[] = [];
  const bytesEach = (before: readonly number[]): number[] =>
    pids.map((pid, at) => ((privateKb(pid) - (before[at] ?? 0)) * 1024) / count);
  let address = 0;
  try {
    // One of them first: what is made once is not a client's.
    for (const { port } of targets) {
      holders.push(await hold(port, 1, address++, tls));
    }
    await sleep(calmMs); // what the start has left behind would be reused, or given back, and hide their cost
    const before = pids.map(privateKb);
    for (const { port } of targets) {
      for (let held = 0; held < count; held += perHolder) {
        holders.push(await hold(port, Math.min(perHolder, count - held), address++, tls));
      }
    }
    const atOnce = bytesEach(before);
    await sleep(calmMs);
    return bytesEach(before).map((later, at) => ({ atOnce: atOnce[at] as number, later }));
  } finally {
    await Promise.all(
      holders.map((each) => {
        const ended = new Promise((resolve) => each.once("exit", resolve));
        each.kill("SIGKILL");
        return ended;
      }),
    );
  }
}

/** Resolves when all of its clients are logged in. */
function hold(port: number, count: number, number: number, tls: boolean): Promise<ChildProcess> {
  const args = ["bench/gateway-holder.ts", String(port), String(count), `127.0.0.${number + 2}`, String(tls)];
  const child = spawn(process.execPath, args, { cwd: repoRoot, stdio: ["ignore", "pipe", "inherit"] });
  return new Promise((resolve, reject) => {
    child.stdout?.once("data", () => resolve(child));
    child.once("exit", (code) =>
      reject(new Error(`${count} idle clients could not be held: exit code ${code}`)),
    );
  });
}

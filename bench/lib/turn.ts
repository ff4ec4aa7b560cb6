/** One run of pgbench that is measured. Its logins and its first second are left out of all figures. */
import { execFile } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";
import { percentile } from "@quorate/lab/statistics.ts";

export type TurnOptions<Cpu> = {
  readonly pgbench: string;
  readonly url: string;
  /** Starts to count CPU time, and returns the function that stops. */
  readonly countCpu: () => () => Cpu;
  readonly args: readonly string[];
  readonly clients: number;
  readonly seconds: number;
};

export type Turn<Cpu> = {
  readonly fromMs: number;
  readonly transactions: number;
  readonly seconds: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly cpu: Cpu;
};

/** Logins of many clients may take this long. */
const maxLoginSeconds = 60;

type Span<Cpu> = { readonly fromMs: number; readonly toMs: number; readonly cpu: Cpu };

export async function takeTurn<Cpu>(options: TurnOptions<Cpu>): Promise<Turn<Cpu>> {
  const [turn] = await takeTurns(options, (measure) => measure(options.seconds));
  if (turn === undefined || turn.transactions === 0) {
    throw new Error(`pgbench ${options.args.join(" ")} finished no transaction in ${options.seconds} s`);
  }
  return turn;
}

/** pgbench runs until `lead` returns, which must be within `seconds`. Each call of `measure` is one turn. */
export async function takeTurns<Cpu>(
  options: TurnOptions<Cpu>,
  lead: (measure: (seconds: number) => Promise<void>) => Promise<void>,
): Promise<Turn<Cpu>[]> {
  const { pgbench, url, countCpu, args, clients, seconds } = options;
  const logs = await mkdtemp(path.join(tmpdir(), "quorate-latencies-"));
  try {
    const running = promisify(execFile)(
      pgbench,
      [
        // With fewer threads than clients, pgbench can block itself when it prepares statements through a small pool.
        ...[
          "--no-vacuum",
          ...args,
          `--client=${clients}`,
          `--jobs=${clients}`,
          `--time=${seconds + maxLoginSeconds}`,
        ],
        ...["--progress=1", "--log", `--log-prefix=${path.join(logs, "log")}`, url],
      ],
      { timeout: (seconds + 2 * maxLoginSeconds) * 1_000 },
    );
    const firstReport = new Promise<void>((resolve) =>
      running.child.stderr?.on("data", (text) => String(text).includes("progress:") && resolve()),
    );
    await Promise.race([firstReport, running]);
    const spans: Span<Cpu>[] = [];
    try {
      await lead(async (turnSeconds) => {
        const [stop, fromMs] = [countCpu(), Date.now()];
        await Promise.race([delay(turnSeconds * 1_000), running]);
        spans.push({ fromMs, cpu: stop(), toMs: Date.now() });
      });
    } finally {
      // This is how pgbench learns that its time is over. It finishes its transactions and writes its logs.
      running.child.kill("SIGALRM");
      await running;
    }
    const latencies = latenciesIn(logs, spans);
    return spans.map(({ fromMs, toMs, cpu }, at) => {
      const sorted = (latencies[at] ?? []).sort((one, other) => one - other);
      return {
        fromMs,
        transactions: sorted.length,
        seconds: (toMs - fromMs) / 1_000,
        p50Ms: percentile(sorted, 0.5),
        p99Ms: percentile(sorted, 0.99),
        cpu,
      };
    });
  } finally {
    await rm(logs, { recursive: true });
  }
}

/**
 * In ms, for each span. A line of pgbench's log has: client, number, latency in µs, script, and the end in s and µs.
 * Each client has its own file, so the lines of a file are in the order of their ends.
 */
function latenciesIn(directory: string, spans: readonly Span<unknown>[]): number[][] {
  const latencies = spans.map((): number[] => []);
  for (const file of readdirSync(directory)) {
    let at = 0;
    for (const line of readFileSync(path.join(directory, file), "utf8").split("\n")) {
      const [, , latency = 0, , seconds = 0, microseconds = 0] = line.split(" ").map(Number);
      const endMs = seconds * 1_000 + microseconds / 1_000;
      while (endMs >= (spans[at]?.toMs ?? Infinity)) {
        at++;
      }
      if (endMs >= (spans[at]?.fromMs ?? Infinity)) {
        latencies[at]?.push(latency / 1_000);
      }
    }
  }
  return latencies;
}

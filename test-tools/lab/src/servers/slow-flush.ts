/** Servers whose flushes of WAL are slow, or held back (slow-flush.c). */
import { chmod } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";

export type SlowFlush = {
  readonly leastMs: number;
  readonly mostMs: number;
  /** The wait is the whole flush. For benchmarks: servers on one disk would otherwise wait for each other. */
  readonly pretended?: boolean;
};

/** "1ms", "0.5ms" or a range, "0-30ms". */
export function parseFlush(text: string): SlowFlush {
  const [, least, most = least] = /^([\d.]+)(?:-([\d.]+))?ms$/.exec(text) ?? [];
  if (!(Number(least) <= Number(most))) {
    throw new Error(`--flush ${text}: give a time such as 1ms, or a range such as 0-30ms`);
  }
  return { leastMs: Number(least), mostMs: Number(most) };
}

/** Builds the library in this directory, and returns the environment that a server needs for it. */
export async function slowFlushEnvironment(directory: string, flush: SlowFlush): Promise<NodeJS.ProcessEnv> {
  const library = path.join(directory, "slow-flush.so");
  await run("cc", ["-O2", "-shared", "-fPIC", "-o", library, path.join(import.meta.dirname, "slow-flush.c")]);
  await chmod(library, 0o755);
  const microseconds = [flush.leastMs, flush.mostMs].map((ms) => Math.round(ms * 1_000));
  return {
    LD_PRELOAD: library,
    QUORATE_FLUSH: [...microseconds, flush.pretended === true ? 0 : 1].join(","),
  };
}

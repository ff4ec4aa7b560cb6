/** Nodes whose PostgreSQL, or whose whole machine, has a wrong clock (wrong-clocks.c). */
import { closeSync, existsSync, openSync, renameSync, writeFileSync, writeSync } from "node:fs";
import { chmod } from "node:fs/promises";
import path from "node:path";
import { run, sleep } from "@quorate/common";

/** Builds the library in this directory, and returns the environment in which a cluster must start. */
export async function wrongClocksEnvironment(directory: string): Promise<NodeJS.ProcessEnv> {
  const library = path.join(directory, "wrong-clocks.so");
  await run("cc", [
    "-O2",
    "-shared",
    "-fPIC",
    "-o",
    library,
    path.join(import.meta.dirname, "wrong-clocks.c"),
  ]);
  await chmod(library, 0o755);
  return { LD_PRELOAD: library };
}

/** `node`: its directory. Servers have mapped the file, so it is never empty, and never replaced. */
export function setClock(node: string, aheadMs: number): void {
  const file = path.join(node, "clock");
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64LE(BigInt(Math.round(aheadMs * 1_000)));
  if (existsSync(file)) {
    writeFileSync(file, bytes, { flag: "r+" });
  } else {
    writeFileSync(`${file}.new`, bytes, { mode: 0o644 });
    renameSync(`${file}.new`, file);
  }
}

/** The beginning of a command line whose program, with all that it starts, has the clock in the directory `node`. */
export function machineClock(library: string, node: string): string[] {
  return ["env", `LD_PRELOAD=${library}`, `LAB_CLOCK=${path.join(node, "clock")}`];
}

/** As DRIFT_NANOS in wrong-clocks.c. */
const driftMs = 1_500;

/**
 * All clocks of a machine, the monotonic ones too, run faster by `share` (or slower, if it is negative). Then they run
 * as much slower, until they are right again, which is when the promise resolves. Don't call it again before that.
 */
export function driftClock(node: string, share: number): Promise<void> {
  // It begins in the future, so that a process that reads only half of the new values sees no drift yet.
  const leadMs = 20;
  const bytes = Buffer.alloc(16);
  bytes.writeBigInt64LE(process.hrtime.bigint() + BigInt(leadMs * 1e6), 0);
  bytes.writeBigInt64LE(BigInt(Math.round(share * 1_000)), 8);
  const file = openSync(path.join(node, "clock"), "r+");
  writeSync(file, bytes, 0, bytes.length, 8);
  closeSync(file);
  return sleep(2 * (leadMs + driftMs));
}

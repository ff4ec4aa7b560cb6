/** Holds a process of a server at a function, so that a test can decide what happens meanwhile. It needs gdb. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { poll } from "@quorate/common";

export type Hold = {
  /** Until the process is at the last of the functions. */
  readonly reached: () => Promise<unknown>;
  readonly release: () => Promise<void>;
  /** The process ends where it is. */
  readonly kill: () => Promise<void>;
};

const timeoutMs = 120_000;

/** The process runs on until it has called these functions, one after the other. */
export async function holdAt(pid: number, ...functions: readonly string[]): Promise<Hold> {
  const gdb = spawn("gdb", ["--nx", "--quiet", "-iex", "set debuginfod enabled off", "--pid", String(pid)]);
  await once(gdb, "spawn");
  const closed = once(gdb, "close");
  let output = "";
  for (const stream of [gdb.stdout, gdb.stderr]) {
    stream.on("data", (chunk: Buffer) => {
      output += String(chunk);
    });
  }
  const until = (pattern: RegExp) =>
    poll(() => pattern.test(output), { what: `gdb to say ${pattern}`, timeoutMs }).catch((cause: unknown) => {
      gdb.kill("SIGKILL");
      throw new Error(output, { cause });
    });
  const end = async (command: string): Promise<void> => {
    gdb.stdin.end(`${command}\nquit\n`);
    await closed;
  };
  const steps = functions.flatMap((name) => [`tbreak ${name}`, "continue"]);
  // "all" leaves out SIGINT, by which PostgreSQL 17 asks for a checkpoint.
  const signals = ["all", "SIGINT"].map((which) => `handle ${which} nostop noprint pass`);
  gdb.stdin.write(["set confirm off", ...signals, ...steps, ""].join("\n"));
  await until(/Continuing/);
  return {
    reached: () => until(new RegExp(`Temporary breakpoint ${functions.length}(\\.\\d+)?, `)),
    release: () => end("detach"),
    kill: () => end("kill"),
  };
}

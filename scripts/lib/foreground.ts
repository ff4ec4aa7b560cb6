/** Runs another program of ours on our terminal, as if this process had become it. */
import { spawn } from "node:child_process";
import { constants } from "node:os";

/** Returns the exit code. */
export function runInForeground(args: readonly string[]): Promise<number> {
  const child = spawn(process.execPath, args, { stdio: "inherit" });
  // A terminal sends Ctrl-C to all processes in the foreground. A program that runs us signals only us.
  process.on("SIGINT", () => {
    if (!process.stdin.isTTY) {
      child.kill("SIGINT");
    }
  });
  for (const signal of ["SIGTERM", "SIGHUP", "SIGQUIT"] as const) {
    process.on(signal, () => child.kill(signal));
  }
  return new Promise((resolve, reject) => {
    child.on("error", reject);
    child.on("exit", (code, signal) =>
      resolve(signal === null ? (code ?? 1) : 128 + constants.signals[signal]),
    );
  });
}

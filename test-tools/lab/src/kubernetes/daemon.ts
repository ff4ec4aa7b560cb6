/** A program of Kubernetes that logs into a file, and ends with the process that started it. */
import { spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { searchPath } from "./programs.ts";

export const flags = (values: Readonly<Record<string, string | number | boolean>>): string[] =>
  Object.entries(values).map(([name, value]) => `--${name}=${value}`);

export function startDaemon(log: string, command: readonly string[]) {
  const output = openSync(log, "a");
  // Go collects its garbage less often: processor time is scarcer than memory.
  const env = { PATH: searchPath(), GOGC: "300" };
  const child = spawn("setpriv", ["--pdeathsig=KILL", ...command], {
    env,
    stdio: ["ignore", output, output],
  });
  closeSync(output);
  const ended = new Promise((resolve) => child.once("close", resolve));
  const seen = () => readFileSync(log, "utf8").slice(-2_000);
  const runs = () => child.exitCode === null && child.signalCode === null;
  return {
    pid: child.pid ?? Number.NaN,
    ended,
    runs,
    async kill(): Promise<void> {
      child.kill("SIGKILL");
      await ended;
    },
    /** A probe that throws is repeated. */
    async until(what: string, probe: () => Promise<unknown>): Promise<void> {
      const look = () =>
        runs()
          ? probe().catch(() => false)
          : Promise.reject(new Error(`waiting for ${what}, but it has ended: ${seen()}`));
      await poll(look, { what, timeoutMs: 300_000, seen });
    },
  };
}

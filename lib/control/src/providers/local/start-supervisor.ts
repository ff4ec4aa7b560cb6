/** Starts the supervisor of a directory, which starts all other processes. */
import { spawn } from "node:child_process";
import { openSync } from "node:fs";
import { poll } from "@quorate/common";
import { paths } from "./files.ts";
import { livePid } from "./processes.ts";
import { supervisorMain } from "./programs.ts";

export const supervisorStartTimeoutMs = 60_000;

/** With a lifeline the supervisor stops the cluster when this process ends, however it ends. */
export async function startSupervisor(dir: string, lifeline: boolean): Promise<number> {
  const output = openSync(paths.supervisorLog(dir), "a");
  const args = [supervisorMain, "--dir", dir, ...(lifeline ? ["--lifeline"] : [])];
  const child = spawn(process.execPath, args, {
    detached: true,
    stdio: [lifeline ? "pipe" : "ignore", output, output],
    cwd: "/",
  });
  let problem: string | undefined;
  child.once("error", (error) => {
    problem = error.message;
  });
  child.once("exit", (code) => {
    problem = `exit code ${code}, see ${paths.supervisorLog(dir)}`;
  });
  await poll(
    () => {
      if (problem !== undefined) {
        throw new Error(`the supervisor could not start: ${problem}`);
      }
      return livePid(paths.supervisorPid(dir), dir) === child.pid;
    },
    { what: "the supervisor to start", timeoutMs: supervisorStartTimeoutMs },
  );
  child.unref();
  if (child.pid === undefined) {
    throw new Error("the supervisor has no process id");
  }
  return child.pid;
}

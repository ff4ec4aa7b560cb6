/** A command that is killed between two of its steps (lib/control/src/interrupt.ts). */
import { execFile } from "node:child_process";
import { quorateBin } from "@quorate/lab/clusters/cluster.ts";

/** The exit code, or the signal that ended it. */
export function endedAt(step: number, args: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    // No controller may be quicker than the test's next command, however busy the machine is.
    const env = { ...process.env, QUORATE_TEST_END_AT_STEP: String(step), QUORATE_TEST_LEASE_MS: "600000" };
    const child = execFile(process.execPath, [quorateBin, ...args], { env });
    // quorate.js hands on how its child ended.
    child.once("exit", (code, signal) => resolve(signal ?? (code === 137 ? "SIGKILL" : String(code))));
  });
}

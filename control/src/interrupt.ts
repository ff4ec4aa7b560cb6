/**
 * The places between two steps of a planned change. A test ends the process at one of them, as a power cut would. The
 * cluster must still work then, and the same command must continue from there.
 */
import { sendSignal } from "@quorate/common";

const variable = "QUORATE_TEST_END_AT_STEP";
let passed = 0;

export function betweenSteps(): void {
  passed += 1;
  if (process.env[variable] === String(passed)) {
    sendSignal(process.pid, "SIGKILL");
  }
}

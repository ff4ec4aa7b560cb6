/**
 * The places between two steps of a planned change. A job that was cancelled or taken over ends at one of them. A test
 * ends the process there, as a power cut would, or freezes it. The cluster must still work then, and the same command
 * must continue from there.
 */
import { sendSignal } from "@quorate/common";
import { checkJob } from "./jobs/steps.ts";

let passed = 0;

export function betweenSteps(): void {
  passed += 1;
  if (process.env["QUORATE_TEST_END_AT_STEP"] === String(passed)) {
    sendSignal(process.pid, process.env["QUORATE_TEST_FREEZE"] === undefined ? "SIGKILL" : "SIGSTOP");
  }
  checkJob();
}

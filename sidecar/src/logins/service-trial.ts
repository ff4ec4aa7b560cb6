/** Whether a gateway on this machine could use a directory or an issuer. */
import { fileURLToPath } from "node:url";
import { run } from "@quorate/common";
import {
  type LoginTrial,
  type TrialResult,
  trialResultSchema,
  trialTimeoutMs,
} from "@quorate/config/logins-config.ts";

/** The trial runs in a process of its own, so that nothing that the service answers can harm the sidecar. */
export async function tryLoginService(trial: LoginTrial, signal: AbortSignal): Promise<TrialResult> {
  const main = fileURLToPath(import.meta.resolve("@quorate/gateway/logins/trial-main.ts"));
  const { code, stdout, stderr } = await run(process.execPath, [main], {
    cwd: "/",
    input: JSON.stringify(trial),
    timeoutMs: trialTimeoutMs,
    okCodes: [0, 1],
    signal,
  });
  return code === 0
    ? trialResultSchema.parse(JSON.parse(stdout))
    : { problem: `the trial has crashed: ${stderr.trim().slice(0, 1_000)}`, warnings: [] };
}

/**
 * The controller: continues one job whose runner is gone, and ends. The leader's sidecar starts it, or the supervisor of
 * a local cluster. What the job says may have a token, so it goes only to commands that attach, not into the log.
 */
import { quickly } from "@quorate/common/quick-imports.ts";
import type { ControllerRequest } from "@quorate/config/jobs.ts";

const { continueJob } = await quickly(() => import("../operations/index.ts"));
const { createLogger, messageOf } = await import("@quorate/common");

// A supervisor may have it from the command that started it.
delete process.env["QUORATE_TEST_END_AT_STEP"];
// The process that started this one may end, and its log with it.
process.stdout.on("error", () => undefined);

const { target, ...job }: ControllerRequest = JSON.parse(process.argv[2] ?? "");
const log = createLogger({ name: "controller" });
const code = await continueJob(job, target, { event: () => undefined }).then(
  () => 0,
  (error: unknown) => {
    log.warn({ job: job.id }, `"${job.name}" did not finish: ${messageOf(error)}`);
    return 1;
  },
);
process.exit(code);

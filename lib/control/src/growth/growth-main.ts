/**
 * The growth controller's process. While automatic growth isn't off, the sidecar of home's leader runs it, or the
 * supervisor of a local cluster. It ends with its parent, and keeps no state that matters.
 */
import { quickly } from "@quorate/common/quick-imports.ts";

const { GrowthController, quickIntervalMs } = await quickly(() => import("./controller.ts"));
const { createLogger, messageOf, sleep } = await import("@quorate/common");

/** A round that hangs ends the process, and the parent starts another one. Adding a shard is a job, and continues. */
const maxRoundMs = 10 * 60_000;

// A supervisor may have it from the command that started it.
delete process.env["QUORATE_TEST_END_AT_STEP"];
process.on("disconnect", () => process.exit(0));

const [dir = "", runBy = ""] = process.argv.slice(2);
const log = createLogger({ name: "growth" });
const controller = new GrowthController({ dir }, runBy, log);
const watchdog = setTimeout(() => {
  log.warn("a round of automatic growth takes too long, so its controller starts again");
  process.exit(1);
}, maxRoundMs);

for (let logged: string | undefined; ; watchdog.refresh()) {
  try {
    await sleep(await controller.poll());
    logged = undefined;
  } catch (error) {
    if (logged !== messageOf(error)) {
      logged = messageOf(error);
      log.warn({ problem: logged }, "automatic growth tries again");
    }
    await sleep(quickIntervalMs);
  }
}

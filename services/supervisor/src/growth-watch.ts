/** Keeps the growth controller running while this directory permits it. Otherwise it only looks for one file. */
import { fileURLToPath } from "node:url";
import { ChildRunner, type Logger, sleep } from "@quorate/common";
import { isGrowthPermitted } from "@quorate/control/growth/permit.ts";

const lookMs = 3_000;

export async function watchGrowth(dir: string, log: Logger, signal: AbortSignal): Promise<void> {
  const main = fileURLToPath(import.meta.resolve("@quorate/control/growth/growth-main.ts"));
  // The process ends when its channel does, so it also ends if the supervisor is killed.
  const spec = { name: "the growth controller", args: [main, dir, "directory"], heard: () => undefined };
  const controller = new ChildRunner(spec, { log, isOnDemand: true });
  while (!signal.aborted) {
    if (!isGrowthPermitted(dir)) {
      controller.kill();
    } else if (controller.pid === undefined) {
      controller.start();
    }
    await sleep(lookMs, signal).catch(() => undefined);
  }
  controller.kill();
}

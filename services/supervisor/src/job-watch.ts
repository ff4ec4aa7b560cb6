/** Starts a controller for a job of this directory whose runner is gone. Without jobs it only reads one directory. */
import { fileURLToPath } from "node:url";
import { ChildRunner, type Logger, sleep } from "@quorate/common";
import { type ControllerRequest, maxSilenceMs } from "@quorate/config/jobs.ts";
import { orphanOf, readRequests } from "@quorate/control/jobs/requests.ts";
import { homeDirOf, openCluster } from "@quorate/control/providers/local/files.ts";

const lookMs = 3_000;

export async function watchJobs(dir: string, log: Logger, signal: AbortSignal): Promise<void> {
  const controller = new ChildRunner({ name: "the controller", args: [] }, { log, isOnDemand: true });
  signal.addEventListener("abort", () => controller.kill());
  const look = async (): Promise<void> => {
    for (const request of readRequests(dir)) {
      const cluster = openCluster(dir);
      const job = await orphanOf(dir, cluster, request);
      if (job !== undefined && !signal.aborted) {
        const { id, name, input, shard } = request;
        const target = { dir: homeDirOf(cluster), ...(shard !== undefined && { shard }) };
        const main = fileURLToPath(import.meta.resolve("@quorate/control/jobs/controller-main.ts"));
        const asked: ControllerRequest = { id, name, input, target };
        controller.demand([main, JSON.stringify(asked)], maxSilenceMs(job));
      }
    }
  };
  while (!signal.aborted) {
    await look().catch((error: unknown) => log.warn({ err: error }, "could not look for unfinished jobs"));
    await sleep(lookMs, signal).catch(() => undefined);
  }
}

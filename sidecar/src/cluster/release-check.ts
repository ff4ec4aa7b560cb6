/** Before a sidecar restarts: the release that is now installed must load, and accept the configuration. */
import { QuorateError, run } from "@quorate/common";
import { refuse } from "./record-store.ts";

/** The caller of the operation waits for a minute. */
const timeoutMs = 50_000;

export async function checkInstalledRelease(node: string): Promise<void> {
  await run(process.execPath, [...process.argv.slice(1), "--check"], { timeoutMs }).catch(
    (error: unknown) => {
      throw error instanceof QuorateError && error.details["timedOutMs"] !== undefined
        ? refuse(
            `the installed release of Quorate didn't load within ${timeoutMs / 1_000} s on ${node}, probably because that machine's processors or disks are overloaded. Its sidecar was not restarted. Run the command again when the load has fallen`,
          )
        : error;
    },
  );
}

/**
 * A node that has moved starts a new gateway, and its clients have only `drainMs` to pass over between two transactions.
 * The next move can hold their commits for longer, above all while a machine is lost, so it has to wait.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { messageOf } from "@quorate/common";
import { poolerDrainMs } from "@quorate/config/pooler-settings.ts";
import { warn } from "../../report.ts";
import { persist } from "./clusters.ts";

type GatewayFacts = {
  readonly ports: { readonly pooler?: number | undefined };
  readonly versions: { readonly gateway: string | null };
};

export async function awaitTakeover(
  node: string,
  describe: () => Promise<GatewayFacts>,
  timeoutMs = 60_000,
): Promise<void> {
  const hasTakenOver = async (): Promise<true> => {
    const { ports, versions } = await describe();
    if (ports.pooler !== undefined) {
      if (versions.gateway === null) {
        throw new Error("it doesn't listen yet");
      }
      // The ports pass over first, and the clients after them.
      await sleep(poolerDrainMs);
    }
    return true;
  };
  // The old cluster is gone, so a broken gateway must not leave the other nodes at their temporary ports.
  await persist(`the new gateway of ${node}`, hasTakenOver, { timeoutMs }).catch((error: unknown) =>
    warn(`${messageOf(error)}. The upgrade continues; see the log of ${node}.`),
  );
}

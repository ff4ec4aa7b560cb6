/**
 * The order of a suspension (docs/internals/decisions.md#0064-shards-sleep-and-lend). The leader of each shard is a party, and a cluster without shards has
 * only one. No party takes a step before all have taken the previous one, so none stops while another may still refuse.
 */
import { messageOf } from "@quorate/common";
import type { SleepStep } from "@quorate/proto/shards.ts";

export interface Party {
  /** Returns why the cluster must stay awake. */
  take(step: SleepStep): Promise<readonly string[]>;
}

/** The first restore point is made while clients still work, so that the second one is rarely needed. */
const order: readonly SleepStep[] = ["check", "point", "drain", "point", "hold", "confirm", "stop"];

/** Returns why the cluster stays awake. If only some parties have stopped, the others wake them. */
export async function suspendTogether(parties: readonly Party[]): Promise<string[]> {
  const takeAll = async (step: SleepStep): Promise<string[]> => {
    const taken = parties.map((party) => party.take(step).catch((error: unknown) => [messageOf(error)]));
    return (await Promise.all(taken)).flat();
  };
  for (const step of order) {
    const obstacles = await takeAll(step);
    if (obstacles.length > 0) {
      await takeAll("release");
      return obstacles;
    }
  }
  return [];
}

export const pointIsOutdated = "a shard has committed since the last restore point";

const maxAttempts = 3;
/** An attempt may take 80 s, and the caller waits for 120 s. */
const lastAttemptMs = 35_000;

/** Autovacuum or a job may commit between the last restore point and the hold. That is no reason to refuse an operator. */
export async function repeatWhilePointIsOutdated(
  attempt: () => Promise<string[]>,
  clock = (): number => performance.now(),
): Promise<string[]> {
  const endMs = clock() + lastAttemptMs;
  for (let count = 1; ; count++) {
    const obstacles = await attempt();
    if (!obstacles.includes(pointIsOutdated) || count === maxAttempts || clock() >= endMs) {
      return obstacles;
    }
  }
}

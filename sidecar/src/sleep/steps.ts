/**
 * The order of a suspension (docs/decisions/0064). The leader of each shard is a party, and a cluster without shards has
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

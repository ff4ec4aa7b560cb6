/** A change of the cohort doesn't wait for hours for a node that has no room for its data. */
import { commonErrors } from "@quorate/common";
import type { Shard } from "../deployment/deployment.ts";
import { describeAll } from "../deployment/observe.ts";

/** The node tries again meanwhile, so space that was just freed counts. */
const lookEveryMs = 15_000;

export class RoomWatch {
  readonly #cluster: Shard;
  #lookedMs = performance.now();

  constructor(cluster: Shard) {
    this.#cluster = cluster;
  }

  /** Throws if a node that `reason` names has no room. */
  async check(reason: string): Promise<void> {
    if (performance.now() - this.#lookedMs < lookEveryMs) {
      return;
    }
    this.#lookedMs = performance.now();
    for (const { node, lackOfRoom } of await describeAll(this.#cluster)) {
      if (lackOfRoom && reason.split(/[\s,:;()']+/).includes(node)) {
        throw commonErrors.error("no_room", `${node} has ${lackOfRoom}. Then run the same command again`);
      }
    }
  }
}

/** What the policy standby-region needs of a cluster. */

import { parsePolicy } from "@quorate/config/policy-text.ts";
import { formatStandby, type Standby, standbyIn } from "@quorate/consensus";
import type { Shard } from "../deployment/deployment.ts";
import { takePicture } from "../deployment/observe.ts";
import { bad } from "../error-codes.ts";

/** Undefined: it is another policy. */
export function standbyInText(text: string): Standby | undefined {
  const { policy, options } = parsePolicy(text);
  return standbyIn(policy.name, options);
}

/** Shards lag differently, so a promotion with a loss would tear their common transactions. */
export function needSync(standby: Standby | undefined): void {
  if (standby?.sync === false) {
    throw bad(
      `shards need a synchronous standby region: use the policy ${formatStandby({ ...standby, sync: true })}`,
    );
  }
}

export function checkShardsAreSync({ file }: Shard, standby: Standby | undefined): void {
  needSync(file.shards === undefined ? undefined : standby);
}

/** Before a shard is added. */
export async function needSyncInForce(home: Shard): Promise<void> {
  needSync((await takePicture(home)).standby);
}

/** What the policy standby-region needs of a cluster. */
import { formatStandby, type Standby, standbyIn, standbyPolicy } from "@quorate/consensus";
import { parsePolicy } from "@quorate/orchestrator/policy-text.ts";
import type { Shard } from "../deployment/deployment.ts";
import { describeAll, takePicture } from "../deployment/observe.ts";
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

/** Before `policy set`. A node of an older release would not be fenced by a promotion. */
export async function checkStandbyPolicy(shard: Shard, text: string): Promise<void> {
  const standby = standbyInText(text);
  checkShardsAreSync(shard, standby);
  const described = standby === undefined ? [] : await describeAll(shard);
  const old = described.filter(({ policies }) => !policies.includes(standbyPolicy)).map(({ node }) => node);
  if (old.length > 0) {
    throw bad(`the release of ${old.join(", ")} doesn't know the policy ${standbyPolicy}: upgrade first`);
  }
}

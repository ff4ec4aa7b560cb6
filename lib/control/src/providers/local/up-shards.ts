/** What `quorate up` does besides, if the cluster has shards. Other clusters never load it. */

import type { LocalShard } from "../../deployment/deployment.ts";
import { betweenSteps } from "../../interrupt.ts";
import { type BroughtUp, bringUp } from "../../nodes/bring-up.ts";
import { joinShards } from "../../shards/accounts.ts";
import { shardsOf } from "./files.ts";
import { deployLocally } from "./provider.ts";

export { watchShards } from "../../shards/status.ts";
export { planShards } from "./plan-shards.ts";
export { introduce, writeShards } from "./shard-files.ts";

/** Returns home's leader. */
export async function bringUpShards(home: LocalShard, progress: (line: string) => void): Promise<BroughtUp> {
  const each = (shard: LocalShard) => bringUp(shard, (line) => progress(`${shard.file.cluster} ${line}`));
  const [brought] = await Promise.all([each(home), ...shardsOf(home).slice(1).map(each)]);
  betweenSteps();
  await joinShards(deployLocally(home));
  return brought;
}

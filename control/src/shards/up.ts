/** What `quorate up` does besides, if the cluster has shards. Other clusters never load it. */

import { betweenSteps } from "../interrupt.ts";
import { type BroughtUp, bringUp } from "../nodes/bring-up.ts";
import { type OpenCluster, shardsOf } from "../providers/local/files.ts";
import { deployLocally } from "../providers/local/provider.ts";
import { joinShards } from "./accounts.ts";

export { introduce, writeShards } from "./files.ts";
export { planShards } from "./plan.ts";
export { watchShards } from "./status.ts";

/** Returns home's leader. */
export async function bringUpShards(home: OpenCluster, progress: (line: string) => void): Promise<BroughtUp> {
  const each = (shard: OpenCluster) => bringUp(shard, (line) => progress(`${shard.file.cluster} ${line}`));
  const [brought] = await Promise.all([each(home), ...shardsOf(home).slice(1).map(each)]);
  betweenSteps();
  await joinShards(deployLocally(home));
  return brought;
}

/** quorate cluster restart: a rolling restart of each shard that has one of the named nodes. */
import { type Deployment, findNode } from "../deployment/deployment.ts";
import { onEachShard } from "../deployment/each-shard.ts";
import type { Target } from "../deployment/target.ts";
import type { ChangeOptions } from "./cohort.ts";
import { type RestartOptions, type RestartPlan, rollingRestart } from "./rolling.ts";

/** Without `names`, all nodes. */
export function restartShards(
  cluster: Deployment,
  target: Target,
  names: readonly string[],
  options: RestartOptions,
): Promise<RestartPlan | undefined> {
  const namesIn = ({ file }: Deployment): string[] =>
    names.filter((name) => file.nodes.some(({ id }) => id === name));
  const select = (shards: Deployment[]): Deployment[] => {
    const nodes = shards.flatMap(({ file }) => file.nodes);
    for (const name of names) {
      findNode({ file: { ...cluster.file, nodes } }, name);
    }
    return shards.filter((shard) => names.length === 0 || namesIn(shard).length > 0);
  };
  const restart = (shard: Deployment, how: ChangeOptions) =>
    rollingRestart(shard, namesIn(shard), { ...options, ...how });
  return onEachShard(cluster, target, options, restart, select);
}

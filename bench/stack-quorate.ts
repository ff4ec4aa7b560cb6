/** Our side of bench/stack.ts. */
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import { Cgroup } from "./lib/cgroup.ts";
import { gatewayUrlOf, startProduction } from "./lib/production.ts";
import type { Side } from "./stack-side.ts";

export async function startQuorate(
  test: Teardown,
  env: NodeJS.ProcessEnv = {},
): Promise<Side & { readonly cluster: TestCluster }> {
  const cgroup = new Cgroup("quorate");
  test.teardown(() => cgroup.remove());
  const cluster = await startProduction(test, { env, onSpawn: (pid) => cgroup.add(pid) });
  test.teardown(() => cgroup.thaw());
  const leader = await cluster.leader();
  const follower = cluster.ids.find((id) => id !== leader) ?? "";
  return {
    name: "Quorate",
    cluster,
    cgroup,
    urls: { leader: gatewayUrlOf(cluster, leader), follower: gatewayUrlOf(cluster, follower) },
    superuser: cluster.superuser(leader),
    async leadership() {
      const picture = await cluster.waitUntilWhole();
      return `${picture.leader} in term ${picture.term}`;
    },
  };
}

/** --tenant: a fleet's cluster, as the commands for a single cluster know one. */
import { guardedGet, messageOf } from "@quorate/common";
import { hostPorts, keeperCluster } from "@quorate/config/host-config.ts";
import type { OpenCluster } from "@quorate/control/providers/local/files.ts";
import { watchersOf } from "@quorate/orchestrator/fleet/rendezvous.ts";
import { clusterIn, type FleetOption, keeperOf, openFleet, operatorTls } from "./fleet-file.ts";
import { withRegister } from "./register.ts";

/** The fleet's own cluster is found without its leader. */
export async function findTenant(name: string, options: FleetOption): Promise<OpenCluster> {
  const fleet = openFleet(options);
  const cluster = clusterIn(
    fleet,
    name === keeperCluster
      ? keeperOf(fleet)
      : await withRegister(
          fleet,
          async (register) => (await register.ofCluster(name)) ?? register.ready(name),
        ),
  );
  return { ...cluster, askOrchestrators: () => tenantOpinions(cluster) };
}

/** For `quorate explain`. */
function tenantOpinions({ dir, file: { cluster } }: OpenCluster) {
  const fleet = openFleet({ dir });
  const watchers = watchersOf(cluster, fleet.hosts).map(({ id }) => id);
  const asked = fleet.hosts
    .filter(({ id }) => watchers.includes(id))
    .map(async (host) => {
      const who = { orchestrator: host.id, zone: host.zone };
      const at = { host: host.address, port: hostPorts(host).orchestratorHttp, path: "/status" };
      try {
        const { body } = await guardedGet({ ...at, tls: operatorTls(fleet), timeoutMs: 5_000 });
        return { ...who, answers: true, decisions: JSON.parse(body).decisions[cluster] ?? [] };
      } catch (error) {
        return { ...who, answers: false, problem: messageOf(error), decisions: [] };
      }
    });
  return Promise.all(asked);
}

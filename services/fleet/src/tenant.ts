/** --tenant: a fleet's cluster, as the commands for a single cluster know one. */
import { registerClusterName } from "@quorate/config/host-config.ts";
import type { Deployment } from "@quorate/control/deployment/deployment.ts";
import { clusterIn, type FleetOption, openFleet, registerClusterOf } from "./fleet-file.ts";
import { fleetProvider } from "./provider.ts";
import { withRegister } from "./register.ts";

/** The fleet's own cluster is found without its leader. */
export async function findTenant(name: string, options: FleetOption): Promise<Deployment> {
  const fleet = openFleet(options);
  const cluster = clusterIn(
    fleet,
    name === registerClusterName
      ? registerClusterOf(fleet)
      : await withRegister(
          fleet,
          async (register) => (await register.ofCluster(name)) ?? register.ready(name),
        ),
  );
  return { ...cluster, provider: fleetProvider(fleet) };
}

/** The provider of a fleet's databases: a node is a seat in the register, and its host's agent makes it. */
import { guardedGet, messageOf } from "@quorate/common";
import { hostPorts } from "@quorate/config/host-config.ts";
import type { Provider } from "@quorate/control/deployment/provider.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { machinesProvider } from "@quorate/control/providers/machines/provider.ts";
import { watchersOf } from "@quorate/orchestrator/fleet/rendezvous.ts";
import { clusterIn, type Fleet, openFleet, operatorTls } from "./fleet-file.ts";
import { checkImportSource } from "./import-sources.ts";
import { withRegister } from "./register.ts";

export const fleetProvider = (fleet: Fleet): Provider => ({
  ...machinesProvider,
  kind: "fleet",
  createsNodes: true,
  sharesHosts: true,
  commands: { url: "fleet url", upgradeGroup: "fleet" },
  jobsDir: () => fleet.dir,
  changeNodes: ({ file: { cluster } }, work) =>
    withRegister(fleet, async (register) => {
      const entry = await register.hold(cluster);
      if (entry?.stage !== "ready") {
        throw cliErrors.error(
          "no_cluster",
          `${cluster} is no database that is ready: see "quorate fleet list"`,
        );
      }
      const [{ whileAwake }, { tenantSupply }] = await Promise.all([
        import("./clusters.ts"),
        import("./supply.ts"),
      ]);
      return whileAwake(clusterIn(fleet, entry), () => work(tenantSupply(register, entry)));
    }),
  askOrchestrators: ({ file }) => opinionsOn(openFleet(fleet), file.cluster),
  checkImportSource: (source) => checkImportSource(fleet, source),
  checkRotation(name) {
    if (name === "gateway" || name === "monitoring") {
      throw bad(
        `in a fleet, the secret ${name} is derived from the fleet's own secret, which can't be changed`,
      );
    }
  },
});

function opinionsOn(fleet: Fleet, cluster: string) {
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

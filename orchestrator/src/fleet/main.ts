/** The orchestrators of a fleet's machine in one process: node orchestrator/src/fleet/main.ts DIRECTORY */
import { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { createLogger, guardedGet, hostPort, takePidFile, usePeerAddresses } from "@quorate/common";
import { monitoringToken } from "@quorate/config/fleet-map.ts";
import {
  hostNamed,
  hostPaths,
  hostPorts,
  loadHostConfig,
  nodesAt,
  registerClusterName,
} from "@quorate/config/host-config.ts";
import { clientCredentials, connectSidecar } from "@quorate/proto";
import { CohortWatcher } from "@quorate/proto/coordination/cohort-watcher.ts";
import { MapFollower } from "@quorate/proto/tables/fleet-follower.ts";
import { Gauge, Registry } from "prom-client";
import { healthOf, startHttp } from "../http.ts";
import { mapSource } from "./map-source.ts";
import { Share } from "./share.ts";
import { troublesOf } from "./troubles.ts";

const oldMapMs = 30_000;

const dir = process.argv[2] ?? ".";
const paths = hostPaths(dir);
const { id, hosts, keeper } = loadHostConfig(dir);
const log = createLogger({ name: "orchestrator", fields: { orchestrator: id } });
if (takePidFile(paths.pidFile("orchestrators")) === undefined) {
  log.fatal("another process runs the orchestrators of this host: stop it first");
  process.exit(2);
}
usePeerAddresses(paths.addresses("orchestrators"), "write");
const credentials = clientCredentials(paths.tls);
const connect = (cluster: string, address: string) => connectSidecar(address, { credentials, cluster });
const share = new Share({ id, peers: hosts, log, connect });
process.on("uncaughtException", (error) => {
  if (!share.blame(error)) {
    log.fatal({ err: error }, "the orchestrators end");
    process.exit(1);
  }
});

const keepers = nodesAt(hosts, keeper).map(({ host, ports }) => hostPort(host, ports.grpc));
const watcher = new CohortWatcher({
  watcher: id,
  idleMs: 3_000,
  nowMs: () => performance.now(),
  onEvent: () => undefined,
  connect: (address) => connect(registerClusterName, address),
});
for (const address of keepers) {
  watcher.add(address);
}
// The addresses of the map's own cluster don't come from the map, because that cluster must get a leader while nobody
// can read the map.
share.put(registerClusterName, keepers);

function leader() {
  const [newest] = watcher
    .views()
    .flatMap(({ reachable, status }) => (reachable && status?.state === "leader" ? [status] : []))
    .sort((a, b) => b.term - a.term);
  return newest && { host: newest.host, port: newest.pgPort };
}

const follower: MapFollower = new MapFollower({
  ask: mapSource(leader, paths.tls.ca, paths.mapPassword),
  file: paths.map,
  changed: (names) =>
    share.follow(
      follower.map,
      names.filter((name) => name !== registerClusterName),
    ),
  log,
});
await follower.start();

const troubled = () =>
  [...share.watched]
    .map(([cluster, { orchestrator }]) => ({
      cluster,
      ...healthOf(orchestrator.observation, orchestrator.decisions),
    }))
    .filter(({ ok }) => !ok);

const decisions = () =>
  Object.fromEntries(
    [...share.watched].map(([cluster, { orchestrator }]) => [
      cluster,
      orchestrator.decisions.map(({ kind, row, reason }) => ({ kind, row, reason })),
    ]),
  );

const registry = new Registry();
for (const [name, help, value] of [
  ["quorate_fleet_watched_clusters", "Clusters that this process watches", () => share.watched.size],
  [
    "quorate_fleet_troubled_clusters",
    "Those that it can't hear, or that can't write",
    () => troubled().length,
  ],
  [
    "quorate_fleet_certificate_expiry_timestamp_seconds",
    "When this host's certificate expires",
    () => new X509Certificate(readFileSync(paths.tls.cert)).validToDate.getTime() / 1_000,
  ],
  [
    "quorate_fleet_tended_timestamp_seconds",
    "When fleet tend last left no work; 0: never",
    () => (statSync(paths.tended, { throwIfNoEntry: false })?.mtimeMs ?? 0) / 1_000,
  ],
] as const) {
  const gauge: Gauge = new Gauge({ name, help, registers: [registry], collect: () => gauge.set(value()) });
}

const trouble = new Gauge({
  name: "quorate_fleet_trouble",
  help: "1 for each trouble of a database. One that is well has no series",
  labelNames: ["database", "kind"],
  registers: [registry],
});
const own = hostNamed(hosts, id);

async function metrics(): Promise<string> {
  const at = { host: own.address, port: hostPorts(own).gatewayHttp, path: "/metrics" };
  const gateway = await guardedGet({ ...at, tls: paths.tls, timeoutMs: 3_000 }).catch(() => undefined);
  trouble.reset();
  for (const [cluster, { addresses, orchestrator }] of share.watched) {
    const database = follower.map.tenants.get(cluster)?.databases[0]?.name ?? cluster;
    const isHealthy = healthOf(orchestrator.observation, orchestrator.decisions).ok;
    for (const kind of troublesOf(
      { nodes: addresses.length, statuses: orchestrator.statuses, isHealthy },
      Date.now(),
    )) {
      trouble.set({ database, kind }, 1);
    }
  }
  return (await registry.metrics()) + (gateway?.code === 200 ? gateway.body : "");
}

const token = () => monitoringToken(readFileSync(paths.fleetKey, "utf8"));
await startHttp(
  { host: own.address, port: hostPorts(own).orchestratorHttp, tls: paths.tls, token },
  {
    health: () => ({
      ok: follower.ageMs < oldMapMs,
      reason: `read the map ${Math.round(follower.ageMs)} ms ago`,
    }),
    status: () => ({
      orchestrator: id,
      watched: [...share.watched.keys()],
      troubled: troubled(),
      decisions: decisions(),
    }),
    metrics,
  },
);

for (const signal of ["SIGTERM", "SIGINT", "SIGHUP"] as const) {
  process.once(signal, () => void follower.close().finally(() => process.exit(0)));
}

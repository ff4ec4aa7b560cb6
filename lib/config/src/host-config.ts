/** host.json: what the shared processes of a fleet's machine read, and where its files are (docs/fleet.md). */

import path from "node:path";
import { formats, parseStored, postgresUser } from "@quorate/common";
import { foreignOwner, handOver, restartAs } from "@quorate/common/drop-root.ts";
import { z } from "zod";
import { hostSchema, labelSchema, nodeIdSchema, parseConfigFile, portSchema } from "./config-file.ts";
export const fleetHostSchema = z.strictObject({
  id: nodeIdSchema,
  zone: labelSchema,
  address: hostSchema,
  /** The first of its ports. */
  port: portSchema,
  /** How many nodes it takes. */
  slots: z.int().min(1).max(10_000),
});

export type FleetHost = z.infer<typeof fleetHostSchema>;

/** Where a node of a cluster is. The node has the name of its host. */
export const seatSchema = z.strictObject({ host: nodeIdSchema, slot: z.int().min(0) });

export type Seat = z.infer<typeof seatSchema>;

export const hostConfigSchema = z.strictObject({
  id: nodeIdSchema,
  /** Rises with each change of fleet.json. A host refuses a lower one. */
  version: z.int().default(0),
  /** With this one. */
  hosts: z.array(fleetHostSchema).min(1),
  /** Of the cluster that keeps the map. */
  keeper: z.array(seatSchema).min(1),
  /** Where its backups are. A restore gives it another place. */
  keeperRepository: labelSchema.default("fleet"),
  /** The major version of PostgreSQL for new clusters. Fleets of earlier releases have none, and use the hosts' default. */
  major: z.int().optional(),
  /** As `fleet.domain` of its gateway. */
  domain: z.string().optional(),
  /** The section of sidecar.json, without program and key. Its paths are relative to the host's directory. */
  backup: z.record(z.string(), z.unknown()).optional(),
  /** Those that "quorate fleet backup" has replaced, the last one first. Restores still read them. */
  formerBackups: z.array(z.record(z.string(), z.unknown())).optional(),
});

export type HostConfig = z.infer<typeof hostConfigSchema>;

/** In an order, which may have the fields of a newer release. */
export const sentHostConfigSchema = z.unknown().transform((sent): HostConfig => {
  const parsed = parseStored(formats.host, hostConfigSchema, sent, "the host's new configuration");
  if (!parsed.success) {
    throw parsed.error;
  }
  return parsed.data;
});

/** What host.json gets. Its fields that this release doesn't know stay. */
export function nextHostConfig(before: HostConfig, next: HostConfig): HostConfig {
  const unknown = Object.entries(before).filter(([key]) => !Object.hasOwn(hostConfigSchema.shape, key));
  return { ...Object.fromEntries(unknown), ...next };
}

/** The name of the cluster that keeps the map. */
export const registerClusterName = "fleet";

export function hostPorts({ port }: FleetHost) {
  return {
    clients: port,
    readers: port + 1,
    gatewayHttp: port + 2,
    agent: port + 3,
    orchestratorHttp: port + 4,
  };
}

export function slotPorts({ port }: FleetHost, slot: number) {
  const first = port + 10 + 3 * slot;
  return { postgres: first, grpc: first + 1, http: first + 2 };
}

/** The slot that has this port. */
export const slotAt = (host: FleetHost, port: number): number =>
  Math.floor((port - slotPorts(host, 0).postgres) / 3);

export function hostNamed(hosts: readonly FleetHost[], name: string): FleetHost {
  const host = hosts.find(({ id }) => id === name);
  if (host === undefined) {
    throw new RangeError(`the fleet has no host ${name}`);
  }
  return host;
}

export function nodesAt(hosts: readonly FleetHost[], seats: readonly Seat[]) {
  return seats.map((seat) => {
    const host = hostNamed(hosts, seat.host);
    return {
      id: host.id,
      zone: host.zone,
      region: "local",
      host: host.address,
      ports: slotPorts(host, seat.slot),
    };
  });
}

export function hostPaths(dir: string) {
  const at = (...names: string[]): string => path.join(dir, ...names);
  return {
    config: at("host.json"),
    tls: { ca: at("tls/ca.pem"), cert: at("tls/cert.pem"), key: at("tls/key.pem") },
    fleetKey: at("tls/fleet.key"),
    mapPassword: at("tls/map.password"),
    /** An empty file for each cluster whose node is complete, and shall be served. */
    served: at("served"),
    node: (cluster: string) => at("nodes", cluster),
    nodeConfig: (cluster: string) => at("nodes", cluster, "sidecar.json"),
    pidFile: (program: "agent" | "sidecars" | "orchestrators") => at(`${program}.pid`),
    addresses: (program: "sidecars" | "orchestrators") => at(`${program}.addresses.json`),
    log: (program: string) => at("log", `${program}.log`),
    gateway: at("gateway"),
    /** Written whenever `fleet tend` has left no work. */
    tended: at("tended"),
    map: at("map.json"),
  };
}

export const loadHostConfig = (dir: string): HostConfig =>
  parseConfigFile(hostPaths(dir).config, hostConfigSchema, formats.host);

/** A program of the host that root has started gives the host's directory away, and starts again as that user. */
export function leaveRootOn(dir: string): void {
  const user = foreignOwner(dir) ?? postgresUser();
  if (user !== undefined) {
    handOver(dir, user);
    restartAs(user, [dir]);
  }
}

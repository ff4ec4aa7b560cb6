/** The operator's directory of a fleet. fleet.json has the hosts, the authority, and the secret behind all others. */

import { createHmac } from "node:crypto";
import { existsSync } from "node:fs";
import path from "node:path";
import { formats, poll, type TlsFiles, takePidFile, writeDurable } from "@quorate/common";
import { parseConfigFile } from "@quorate/config/config-file.ts";
import { tenantSecret } from "@quorate/config/fleet-map.ts";
import { hostConfigSchema, nodesAt, registerClusterName, type Seat } from "@quorate/config/host-config.ts";
import type { Shard } from "@quorate/control/deployment/deployment.ts";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { betweenSteps } from "@quorate/control/interrupt.ts";
import { resolveDir } from "@quorate/control/providers/local/files.ts";
import { say } from "@quorate/control/report.ts";
import { useClientAccess } from "@quorate/proto";
import { z } from "zod";
import { earlierSchema, nextVersion } from "./lineage.ts";

const fleetSchema = hostConfigSchema.omit({ id: true, domain: true }).extend({
  earlier: earlierSchema,
  authority: z.object({ cert: z.string(), key: z.string() }),
  /** No host gets it. */
  secret: z.string(),
  /** Of its own cluster, and of a database by default. */
  nodes: z.int().min(1).default(3),
  /** Its own cluster has been made. If that is ever empty, it needs a restore, not a second founding. */
  isFounded: z.boolean().default(false),
  /** Hosts that lose their nodes, and get no new ones. */
  draining: z.array(z.string()).default([]),
  /** Removed hosts. Their names aren't used again, because their disks may still have nodes. */
  former: z.array(z.string()).default([]),
  /** By which clients reach the gateways. */
  names: z.array(z.string()),
  /** The bucket's keys, by their paths in a host's directory. */
  files: z.record(z.string(), z.string()),
  /** The servers that its databases may be imported from (import-sources.ts). */
  importFrom: z.array(z.string()).optional(),
  /** Some clusters may still have former backup settings. */
  movesBackups: z.literal(true).optional(),
});

export type Fleet = z.infer<typeof fleetSchema> & { readonly dir: string };

export type FleetOption = { readonly dir?: string };

/** As in quorate-tend.service. Without it, `fleet up` in a new shell would make a second fleet. */
const machinesDir = "/etc/quorate/fleet";

const usualDir = (): string =>
  existsSync(fleetFile(machinesDir)) ? machinesDir : path.join(resolveDir(""), "../fleet");

export const fleetDir = ({ dir }: FleetOption): string =>
  path.resolve(dir || process.env["QUORATE_FLEET"] || usualDir());

export const fleetFile = (dir: string): string => path.join(dir, "fleet.json");
export const hostDir = ({ dir }: Fleet, id: string): string => path.join(dir, "hosts", id);
export const authorityFile = ({ dir }: Fleet): string => path.join(dir, "ca.pem");

export function operatorTls({ dir }: Fleet): TlsFiles {
  const file = path.join(dir, "operator.pem");
  return { ca: file, cert: file, key: file };
}

export function openFleet(options: FleetOption): Fleet {
  const dir = fleetDir(options);
  if (!existsSync(fleetFile(dir))) {
    throw cliErrors.error(
      "no_cluster",
      `there is no fleet in ${dir}: make one with "quorate fleet up", or name its directory with --dir or QUORATE_FLEET`,
    );
  }
  return { ...parseConfigFile(fleetFile(dir), fleetSchema, formats.fleet), dir };
}

export const saveFleet = ({ dir, ...file }: Fleet): Promise<void> =>
  writeDurable(fleetFile(dir), `${JSON.stringify(file, undefined, 2)}\n`);

/** Returns what unlocks it. */
export const lockFleetFile = (dir: string): Promise<() => void> =>
  poll(() => takePidFile(path.join(dir, "fleet.lock")), {
    what: "another command to finish with fleet.json",
    timeoutMs: 60_000,
  });

export async function changeFleet({ dir }: Fleet, change: (now: Fleet) => Partial<Fleet>): Promise<Fleet> {
  const unlock = await lockFleetFile(dir);
  try {
    const now = openFleet({ dir });
    const next = { ...now, ...nextVersion(now), ...change(now) };
    await saveFleet(next);
    betweenSteps();
    return next;
  } finally {
    unlock();
  }
}

/** Commands that move or restart the nodes of many clusters take turns. */
export async function alone<T>(options: FleetOption, work: (fleet: Fleet) => Promise<T>): Promise<T> {
  const take = () => takePidFile(path.join(openFleet(options).dir, "work.lock"));
  let unlock = take();
  if (unlock === undefined) {
    const what = "another tend, drain, remove, restore or upgrade to end";
    say(`waiting for ${what}`);
    unlock = await poll(take, { what, timeoutMs: 86_400_000, intervalMs: 1_000 });
  }
  return work(openFleet(options)).finally(unlock);
}

const derived = ({ secret }: Fleet, use: string): string =>
  createHmac("sha256", secret).update(use).digest("base64url");

/** What gateways derive their passwords from. */
export const gatewaysKey = (fleet: Fleet): string => derived(fleet, "gateways");

/** A cluster's name is random, and never used again. */
export function secretsOf(fleet: Fleet, cluster: string) {
  return {
    app: derived(fleet, `app ${cluster}`),
    replication: derived(fleet, `replication ${cluster}`),
    monitor: derived(fleet, `monitor ${cluster}`),
    cipherKey: derived(fleet, `repository ${cluster}`),
    gateway: tenantSecret(gatewaysKey(fleet), { id: cluster }, "gateway"),
  };
}

export type Seated = { readonly cluster: string; readonly seats: readonly Seat[] };

export const registerClusterOf = ({ keeper }: Fleet): Seated => ({
  cluster: registerClusterName,
  seats: keeper,
});

/** As the other commands know a cluster. */
export function clusterIn(fleet: Fleet, { cluster, seats }: Seated): Shard {
  const [nodes, tls] = [nodesAt(fleet.hosts, seats), operatorTls(fleet)];
  useClientAccess({ tls, cluster }, nodes.map(grpcAddress));
  const app = { user: "app", database: "app", passwordFile: "" };
  const unused = { host: "", binDir: "", orchestrators: [], gateways: [] };
  return {
    file: { version: 1, cluster, policy: "majority", nodes, tls, app, ...unused },
  };
}

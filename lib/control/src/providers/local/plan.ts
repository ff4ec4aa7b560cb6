/** Pure: the options of `quorate up` become the contents of cluster.json and of each sidecar.json. */

import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { maxShards } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { defaultNodes, defaultZones, portsFrom, zoneOfNode } from "../../deployment/places.ts";

export type UpOptions = {
  readonly nodes?: number;
  readonly shards?: number;
  readonly zones?: readonly string[];
  /** Each gets an equal share of the nodes, in this order. */
  readonly regions?: readonly string[];
  readonly policy?: string;
  readonly basePort?: number;
  /** False: without a gateway. */
  readonly gateway?: boolean;
  /** The nodes are made by init and join. */
  readonly asMachines?: boolean;
};

export type PlanInput = UpOptions & {
  readonly cluster: string;
  readonly binDir: string;
  readonly settings?: Readonly<Record<string, string | number | boolean>>;
};

export const defaultPolicy = "majority";
export const defaultBasePort = 5500;
export const maxNodes = 20;

const zonePattern = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/;
const host = "127.0.0.1";

export function parseNodeCount(text: string): number {
  const count = Number(text);
  if (!Number.isInteger(count) || count < 1 || count > maxNodes) {
    throw orchestratorErrors.error("bad_option", `--nodes ${text}: use a whole number from 1 to ${maxNodes}`);
  }
  return count;
}

export function parseShardCount(text: string): number {
  const count = Number(text);
  if (!Number.isInteger(count) || count < 2 || count > maxShards) {
    throw orchestratorErrors.error(
      "bad_option",
      `--shards ${text}: use a whole number from 2 to ${maxShards}`,
    );
  }
  return count;
}

export const parseZones = (text: string): string[] => parsePlaces("zone", text);
export const parseRegions = (text: string): string[] => parsePlaces("region", text);

function parsePlaces(kind: "zone" | "region", text: string): string[] {
  const zones = text.split(",").map((zone) => zone.trim());
  const bad = zones.find((zone) => !zonePattern.test(zone));
  if (bad !== undefined) {
    throw orchestratorErrors.error(
      "bad_option",
      `--${kind}s ${text}: ${bad === "" ? "an empty name" : `"${bad}"`} is not a ${kind} name; ` +
        `use names of letters, digits, _, . and -, separated by commas, like --${kind}s a,b,c`,
    );
  }
  if (new Set(zones).size !== zones.length) {
    throw orchestratorErrors.error(
      "bad_option",
      `--${kind}s ${text}: a ${kind} is listed twice; list each ${kind} once`,
    );
  }
  return zones;
}

export function parseBasePort(text: string): number {
  const port = Number(text);
  const highest = 65_535 - 6 * portStride(maxNodes);
  if (!Number.isInteger(port) || port < 1024 || port > highest) {
    throw orchestratorErrors.error(
      "bad_option",
      `--base-port ${text}: use a whole number from 1024 to ${highest}`,
    );
  }
  return port;
}

/** Distance between the port ranges of Postgres, gRPC, HTTP, the orchestrators, and the nodes' own gateways. */
export function portStride(nodes: number): number {
  return nodes < 10 ? 10 : 30;
}

/** Distance between the first ports of two shards. */
export const shardStride = (nodes: number): number => 6 * portStride(nodes);

export function planCluster(input: PlanInput): ClusterFile {
  const plan = planParts(input);
  if (input.asMachines !== true) {
    return plan;
  }
  const { tokenFile: _, ...rest } = plan;
  const nodes = plan.nodes.map((node, at) => ({
    ...node,
    ports: portsFrom((input.basePort ?? defaultBasePort) + 10 * at),
  }));
  return { ...rest, joined: true, nodes, orchestrators: [], gateways: [] };
}

export function basePortOf({ joined, nodes: [first] }: ClusterFile): number {
  return (joined && first?.ports.pooler) ?? (first?.ports.postgres ?? 1) - 1;
}

export const nodeCountOf = ({ nodes, regions }: UpOptions): number =>
  nodes ?? defaultNodes * (regions?.length ?? 1);

/** With regions, each has the zones under its own name, like eu-a. */
function placesOf(options: UpOptions): { zone: string; region: string }[] {
  const { regions, zones = defaultZones } = options;
  const count = nodeCountOf(options);
  if (regions !== undefined && (count < regions.length || count > maxNodes)) {
    throw orchestratorErrors.error(
      "bad_option",
      `each region needs a node, and a cluster has at most ${maxNodes}: change --nodes`,
    );
  }
  const names = Array.from(
    { length: count },
    (_, at) => regions?.[Math.floor((at * regions.length) / count)],
  );
  return names.map((region, at) => {
    const zone = zoneOfNode(at - names.indexOf(region) + 1, zones);
    return region === undefined ? { zone, region: "local" } : { zone: `${region}-${zone}`, region };
  });
}

function planParts(input: PlanInput): ClusterFile {
  const places = placesOf(input);
  const count = places.length;
  const base = input.basePort ?? defaultBasePort;
  const stride = portStride(count);
  const numbers = Array.from({ length: count }, (_, i) => i + 1);
  // With regions, one orchestrator in each is enough: all nodes are on this machine.
  const groups = Map.groupBy(places, ({ zone, region }) => (input.regions === undefined ? zone : region));
  const used = [...groups.values()].map(([first]) => first?.zone ?? "a");
  return {
    version: 1,
    cluster: input.cluster,
    host,
    policy: input.policy ?? defaultPolicy,
    binDir: input.binDir,
    app: { user: "app", database: "app", passwordFile: "secrets/app.password" },
    tokenFile: "secrets/api.token",
    nodes: numbers.map((i) => ({
      id: nodeId(`n${i}`),
      zone: places[i - 1]?.zone ?? "a",
      region: places[i - 1]?.region ?? "local",
      host,
      ports: {
        postgres: base + i,
        grpc: base + stride + i,
        http: base + 2 * stride + i,
        ...(input.gateway === false
          ? {}
          : { pooler: base + 4 * stride + i, poolerRead: base + 5 * stride + i }),
      },
    })),
    orchestrators: used.map((zone, index) => ({
      id: nodeId(`o${index + 1}`),
      zone,
      host,
      httpPort: base + 3 * stride + index + 1,
    })),
    gateways:
      input.gateway === false
        ? []
        : [
            {
              id: nodeId("g1"),
              zone: used[0] ?? "a",
              host,
              ports: { any: base, read: base + stride, http: base + 2 * stride },
            },
          ],
  };
}

export function sidecarConfigFor(
  cluster: ClusterFile,
  node: ClusterFile["nodes"][number],
  settings: Readonly<Record<string, string | number | boolean>> = {},
  backup?: SidecarConfigInput["backup"],
): SidecarConfigInput {
  return {
    ...(backup === undefined ? {} : { backup }),
    cluster: cluster.cluster,
    node: { id: node.id, zone: node.zone, region: node.region },
    dir: ".",
    host: node.host,
    ports: node.ports,
    postgres: { binDir: cluster.binDir, settings: { ...settings } },
    ...(cluster.tokenFile === undefined ? {} : { tokenFile: `../../${cluster.tokenFile}` }),
    replication: { passwordFile: "../../secrets/replication.password" },
    monitor: { passwordFile: "../../secrets/monitor.password" },
    app: {
      user: cluster.app.user,
      database: cluster.app.database,
      passwordFile: `../../${cluster.app.passwordFile}`,
    },
    ...(cluster.gateways.length === 0 && cluster.shards === undefined
      ? {}
      : { gateway: { passwordFile: "../../secrets/gateway.password" } }),
  };
}

export function allPorts(cluster: ClusterFile): { port: number; purpose: string }[] {
  return [
    ...cluster.nodes.flatMap(({ id, ports }) => [
      { port: ports.postgres, purpose: `Postgres of ${id}` },
      { port: ports.grpc, purpose: `gRPC of ${id}` },
      { port: ports.http, purpose: `HTTP of ${id}` },
      ...(ports.pooler === undefined ? [] : [{ port: ports.pooler, purpose: `clients of ${id}` }]),
      ...(ports.poolerRead === undefined
        ? []
        : [{ port: ports.poolerRead, purpose: `reading clients of ${id}` }]),
    ]),
    ...cluster.orchestrators.map(({ id, httpPort }) => ({ port: httpPort, purpose: `HTTP of ${id}` })),
    ...cluster.gateways.flatMap(({ id, ports }) => [
      { port: ports.any, purpose: `clients of the gateway ${id}` },
      { port: ports.read, purpose: `reading clients of ${id}` },
      { port: ports.http, purpose: `HTTP of ${id}` },
    ]),
  ];
}

/** What the options ask for that the existing cluster is not; undefined when they agree. */
export function contradiction(existing: ClusterFile, options: UpOptions): string | undefined {
  const { nodes, shards } = existing;
  if (options.shards !== undefined && options.shards !== shards?.length) {
    return `it has ${shards?.length ?? "no"} shards, but --shards says ${options.shards}`;
  }
  if (options.nodes !== undefined && options.nodes !== nodes.length) {
    return `it has ${nodes.length} nodes, but --nodes says ${options.nodes}`;
  }
  const zones = [...new Set(nodes.map(({ zone }) => zone))];
  const regions = [...new Set(nodes.map(({ region }) => region))];
  if (options.regions !== undefined && options.regions.join(",") !== regions.join(",")) {
    return `its regions are ${regions.join(",")}, but --regions says ${options.regions.join(",")}`;
  }
  const asked = options.zones && [
    ...new Set(placesOf({ ...options, nodes: nodes.length }).map(({ zone }) => zone)),
  ];
  if (asked !== undefined && asked.join(",") !== zones.join(",")) {
    return `its zones are ${zones.join(",")}, but --zones says ${options.zones?.join(",")}`;
  }
  if (options.policy !== undefined && options.policy !== existing.policy) {
    return `its policy is ${existing.policy}, but --policy says ${options.policy}`;
  }
  const base = basePortOf(existing);
  if (options.basePort !== undefined && options.basePort !== base) {
    return `its base port is ${base}, but --base-port says ${options.basePort}`;
  }
  return undefined;
}

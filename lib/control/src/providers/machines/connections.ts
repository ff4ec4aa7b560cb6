/** How clients connect to nodes that are found at an address. The password and the authority are fetched from a node. */
import { hash } from "node:crypto";
import { mkdirSync } from "node:fs";
import path from "node:path";
import { hostPort, writeDurable } from "@quorate/common";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { manage } from "@quorate/proto/management.ts";
import { clientAddresses, type Shard } from "../../deployment/deployment.ts";
import { anyNode, grpcAddress } from "../../deployment/observe.ts";
import { configHome } from "../../deployment/places.ts";
import type { ClientConnections } from "../../deployment/provider.ts";

async function appLogin(shard: Shard): Promise<{ password: string; ca: string }> {
  const address = grpcAddress(await anyNode(shard));
  const authority = await manage(address, "secret", { name: "authority" });
  const ca = path.join(configHome(), `${shard.file.cluster}-${hash("sha256", authority).slice(0, 8)}-ca.pem`);
  mkdirSync(configHome(), { recursive: true, mode: 0o700 });
  await writeDurable(ca, `${authority}\n`, { mode: 0o644 });
  return { password: await manage(address, "secret", { name: "app" }), ca };
}

/** If the nodes run no gateways, they don't know where the operator runs one. */
function namedGateway({ file }: Shard): string {
  const address = process.env["QUORATE_GATEWAY"] ?? "";
  if (!/^([\w.-]+|\[[\da-f:.]+\]):\d+$/i.test(address)) {
    const direct =
      file.shards === undefined ? "--role leader" : `--shard with one of ${file.shards.join(", ")}`;
    throw orchestratorErrors.error(
      "bad_option",
      `the nodes don't know the address of your gateway: set QUORATE_GATEWAY=host:port, or add ${direct}`,
    );
  }
  return address;
}

/** The URL lists all gateways, because each leads to the leader and a client takes the first one that answers. */
function gatewayHosts(shard: Shard): string {
  const isNamed = shard.file.shards !== undefined && process.env["QUORATE_GATEWAY"];
  return (isNamed ? undefined : clientAddresses(shard)) ?? namedGateway(shard);
}

async function urlOf(shard: Shard, hosts: string): Promise<string> {
  const { app } = shard.file;
  const { password, ca } = await appLogin(shard);
  const query = `sslmode=verify-full&sslrootcert=${encodeURIComponent(ca).replaceAll("%2F", "/")}&connect_timeout=5`;
  return `postgresql://${app.user}:${encodeURIComponent(password)}@${hosts}/${app.database}?${query}`;
}

export const remoteConnections = (shard: Shard): ClientConnections => ({
  appLogin: () => appLogin(shard),
  gatewayUrl: async () => urlOf(shard, gatewayHosts(shard)),
  nodeUrl: (node) => urlOf(shard, hostPort(node.host, node.ports.postgres)),
  allNodesUrl: () => undefined,
});

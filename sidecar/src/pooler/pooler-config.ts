/** The configuration of a node's own gateway. Pure. */

import { splitHostPort } from "@quorate/common";
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import type { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { type PoolerSettings, poolerDrainMs } from "@quorate/config/pooler-settings.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { clientsNeedTls } from "@quorate/config/stock-hba.ts";
import type { z } from "zod";
import { peerAddresses } from "../backup/peers.ts";
import { controlUser } from "../settings.ts";
import { poolerFiles } from "./pooler-files.ts";

export type GatewayConfigInput = z.input<typeof gatewayConfigSchema>;
export type SidecarAddress = { readonly host: string; readonly grpcPort: number };

/** Lists this node first, and then all others from the applied ruleset and from the cluster's record. */
export function sidecarsOf(
  config: SidecarConfig,
  rulesetText: string | undefined,
  recorded: readonly RecordedNode[] = [],
): SidecarAddress[] {
  const own = { host: config.host, grpcPort: config.ports.grpc };
  const byId = new Map([
    ...peerAddresses(rulesetText).map(({ id, grpc }) => [id, addressOf(grpc)] as const),
    ...recorded.map(({ id, host, ports }) => [id, { host, grpcPort: ports.grpc }] as const),
  ]);
  const others = [...byId].filter(([id]) => id !== config.node.id).map(([, address]) => address);
  return [own, ...others.sort((a, b) => (`${a.host}:${a.grpcPort}` < `${b.host}:${b.grpcPort}` ? -1 : 1))];
}

/** The section `shards` of a gateway's configuration. */
export const gatewayShardsOf = (others: readonly ShardPlace[]): GatewayConfigInput["shards"] =>
  others
    .filter(({ sidecars }) => sidecars.length > 0)
    .map(({ name, sidecars }) => ({
      name,
      sidecars: sidecars.map(({ host, grpcPort }) => ({ host, grpcPort })),
    }));

function addressOf(text: string): SidecarAddress {
  const { host, port } = splitHostPort(text);
  return { host, grpcPort: port };
}

/** Clients of other machines need TLS where Postgres would want it of them. */
function tlsOf(config: SidecarConfig): GatewayConfigInput["tls"] {
  if (config.tls === undefined) {
    return undefined;
  }
  return {
    certFile: poolerFiles.cert,
    keyFile: poolerFiles.key,
    required: clientsNeedTls(config),
  };
}

/** Paths are relative to the gateway's configuration file. */
export function poolerConfig(
  config: SidecarConfig,
  sidecars: readonly SidecarAddress[],
  settings: PoolerSettings = {},
): GatewayConfigInput {
  const { ports, gateway, tls, tokenFile, node, host, app, replication } = config;
  const { token, password, ca, cert, key } = poolerFiles;
  const clientTls = tlsOf(config);
  return {
    admin: { users: [], viewers: [app.user] },
    drainMs: poolerDrainMs,
    ...(clientTls === undefined ? {} : { tls: clientTls }),
    ...settings,
    home: node.id,
    localServer: { host, port: ports.postgres, socketDirectory: nodePaths(config.dir).own },
    zone: node.zone,
    listen: {
      host: config.listen ?? host,
      ...(ports.pooler === undefined ? {} : { port: ports.pooler }),
      ...(ports.poolerRead === undefined ? {} : { readPort: ports.poolerRead }),
    },
    authentication: {
      ...(gateway === undefined ? {} : { user: gateway.user, passwordFile: password }),
      refuse: [controlUser, replication.user, ...(gateway === undefined ? [] : [gateway.user])],
    },
    ...(tls === undefined ? {} : { sidecarTls: { ca, cert, key } }),
    ...(tokenFile === undefined ? {} : { sidecarTokenFile: token }),
    sidecars: [...sidecars],
  };
}

/** quorate url --haproxy: a whole configuration of HAProxy 2.4 or newer in front of the nodes' gateways. */
import { hostPort } from "@quorate/common";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress } from "../deployment/observe.ts";
import { defaultPort, portsFrom } from "../deployment/places.ts";
import { bad } from "../error-codes.ts";

export function haproxyText(
  { cluster, nodes }: Pick<Shard["file"], "cluster" | "nodes">,
  proxyFrom: readonly string[],
): string {
  // HAProxy 2.6 accepts tcp-ut in a line "default-server", but ignores it there.
  const servers = (port: "pooler" | "poolerRead", health: (node: (typeof nodes)[number]) => string): string =>
    nodes
      .filter(({ ports }) => ports[port] !== undefined)
      .map(
        (node) =>
          `    server ${node.id} ${hostPort(node.host, node.ports[port] ?? 0)} tcp-ut 10s ${health(node)}`,
      )
      .join("\n");
  const { pooler, poolerRead } = portsFrom(defaultPort);
  const proxy =
    proxyFrom.length === 0
      ? "# The gateways' access rules see this machine's address for all clients, because proxyFrom is empty."
      : `# This machine must be in the gateways' proxyFrom: ${proxyFrom.join(", ")}\n    default-server send-proxy-v2`;
  return `# From "quorate url --haproxy". Print it again, and reload HAProxy, when the nodes or proxyFrom change.
# Save the output of "quorate secret authority" beside this file, as ${cluster}-ca.pem.
global
    default-path config
    user haproxy
    group haproxy

defaults
    mode tcp
    balance leastconn
    timeout connect 2s
    retries 3
    option redispatch 1
    # Idle sessions and slow statements may last. Keepalives and tcp-ut find a dead machine in about 10 s.
    timeout client 24d
    timeout server 24d
    option clitcpka
    clitcpka-idle 30s
    clitcpka-intvl 10s
    clitcpka-cnt 3
    option srvtcpka
    srvtcpka-idle 5s
    srvtcpka-intvl 2s
    srvtcpka-cnt 3
    default-server init-addr libc,none
    ${proxy}

# Don't add "on-marked-down shutdown-sessions": a node that stops fails its check while transactions finish.
listen ${cluster}
    bind :${pooler}
    option httpchk GET /gateway
    timeout check 5s
    default-server inter 1s fall 2 rise 2 check-ssl verify required ca-file ${cluster}-ca.pem
${servers("pooler", ({ ports }) => `check port ${ports.http}`)}

listen ${cluster}-reads
    bind :${poolerRead}
${servers("poolerRead", ({ id }) => `track ${cluster}/${id}`)}`;
}

/** With shards, `home` has the gateways that clients use. */
export async function haproxyOf(home: Shard): Promise<string> {
  if (home.file.nodes.every(({ ports }) => ports.pooler === undefined)) {
    throw bad('these nodes run no gateways of their own: connect to the address that "quorate url" prints');
  }
  const { proxyFrom } = await manage(grpcAddress(await anyNode(home)), "describe", {});
  if (proxyFrom === undefined) {
    throw bad('a node runs an earlier release: finish "quorate cluster upgrade" first');
  }
  return haproxyText(home.file, proxyFrom);
}

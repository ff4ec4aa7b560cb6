/** The superuser logs in only at a node's local socket. An operator gets there through the node's sidecar. */
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { hostPort } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { tunnel } from "@quorate/proto/management.ts";
import { Tunnels } from "@quorate/proto/tunnels.ts";
import { localServer } from "../providers/local/files.ts";
import { warn } from "../report.ts";
import { type ClusterNode, isLocal, type Shard } from "./deployment.ts";
import { grpcAddress } from "./observe.ts";

/** While `work` runs, a socket in a private directory of this machine leads there. */
export async function withSocketOf<T>(
  node: { readonly host: string; readonly ports: Pick<ClusterNode["ports"], "grpc" | "postgres"> },
  work: (server: LocalServer) => Promise<T>,
): Promise<T> {
  const socketDirectory = mkdtempSync(path.join(tmpdir(), "quorate-"));
  const port = node.ports.postgres;
  const server = createServer((socket) => {
    socket.on("error", (error) => warn(`quorate: ${error.message}`));
    tunnel(hostPort(node.host, node.ports.grpc), socket);
  });
  try {
    await once(server.listen(path.join(socketDirectory, `.s.PGSQL.${port}`)), "listening");
    return await work({ socketDirectory, port });
  } finally {
    server.close();
    rmSync(socketDirectory, { recursive: true, force: true });
  }
}

/** Returns undefined if the node's socket is not on this machine. */
function ownSocketOf(shard: Shard, { id }: ClusterNode): LocalServer | undefined {
  const server = isLocal(shard) ? localServer(shard, id) : undefined;
  return server !== undefined && existsSync(server.socketDirectory) ? server : undefined;
}

/** A local cluster's node needs no tunnel, and so no sidecar that has one. */
export function withSocketIn<T>(
  shard: Shard,
  node: ClusterNode,
  work: (server: LocalServer) => Promise<T>,
): Promise<T> {
  const own = ownSocketOf(shard, node);
  return own === undefined ? withSocketOf(node, work) : work(own);
}

let tunnels: Tunnels | undefined;

/** The same until this process ends, for commands that work on many nodes at once. */
export function lastingSocketOf(cluster: string, node: ClusterNode): Promise<LocalServer> {
  if (tunnels === undefined) {
    const directory = mkdtempSync(path.join(tmpdir(), "quorate-"));
    process.once("exit", () => rmSync(directory, { recursive: true, force: true }));
    tunnels = new Tunnels(directory, (error) => warn(`quorate: ${error.message}`));
  }
  return tunnels.to(cluster, grpcAddress(node));
}

export async function lastingSocketIn(shard: Shard, node: ClusterNode): Promise<LocalServer> {
  return ownSocketOf(shard, node) ?? lastingSocketOf(shard.file.cluster, node);
}

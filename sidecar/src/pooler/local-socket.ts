/** Tells `quorate status` when the node's own gateway can't use its socket to Postgres. */
import { existsSync } from "node:fs";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { maxSocketPathBytes, type SidecarConfig } from "@quorate/config/sidecar-config.ts";

/** Call this only for a node whose Postgres runs. */
export function socketWarnings({ dir, node, ports }: SidecarConfig): string[] {
  const socket = `${nodePaths(dir).own}/.s.PGSQL.${ports.postgres}`;
  if (existsSync(socket)) {
    return [];
  }
  const reason =
    Buffer.byteLength(socket) > maxSocketPathBytes
      ? `the path ${socket} is too long for a socket. Move the node to a directory with a shorter path`
      : `Postgres has no socket for it. It gets one when "quorate cluster upgrade" or "quorate cluster restart ${node.id}" starts it with this release`;
  return [`its gateway reaches its Postgres by TCP, which is slower, because ${reason}`];
}

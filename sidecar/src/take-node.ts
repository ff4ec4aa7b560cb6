/**
 * Makes sure, before a sidecar writes anything, that it can read all files of its node, and that it has the node's
 * ports and its lock.
 */
import { mkdirSync } from "node:fs";
import { createServer } from "node:net";
import {
  codeOf,
  hostPort,
  livePid,
  messageOf,
  peerNames,
  SecretFile,
  takePidFile,
  usePeerAddresses,
} from "@quorate/common";
import { ConfigError } from "@quorate/config/config-file.ts";
import { checkNodeFormats } from "@quorate/config/node-formats.ts";
import { type NodePaths, nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { releaseIfFull } from "./disk/reserve.ts";
import type { ProcessHost } from "./process-host.ts";

export type TakenNode = {
  readonly unlock: () => void;
  /** Call these right before the real server listens. */
  readonly freeGrpcPort: () => void;
  readonly freeHttpPort: () => void;
};

/** Without TLS, HTTP is served only to this machine. */
export const httpHostOf = ({ tls, listen, host }: SidecarConfig): string =>
  tls === undefined ? "127.0.0.1" : (listen ?? host);

const listenFixes: Readonly<Record<string, string>> = {
  EADDRINUSE: "; free the port or choose another",
  EACCES: "; choose a port above 1023",
  EADDRNOTAVAIL: '; this machine doesn\'t have that address, so correct "listen" or "host" in sidecar.json',
};

export async function listening<T>(what: string, start: () => Promise<T>): Promise<T> {
  try {
    return await start();
  } catch (error) {
    throw new ConfigError(
      `can't listen on ${what}: ${messageOf(error)}${listenFixes[codeOf(error) ?? ""] ?? ""}`,
    );
  }
}

/** The token is read now, so that a file that can't be used stops the start. */
export function tokenOf({ tokenFile }: SidecarConfig): (() => string[]) | undefined {
  if (tokenFile === undefined) {
    return undefined;
  }
  const secret = new SecretFile(tokenFile);
  try {
    void secret.value;
  } catch (error) {
    throw new ConfigError(`can't use the file in tokenFile: ${messageOf(error)}`);
  }
  return () => secret.accepted;
}

/** Occupies a port, and turns callers away. Returns a function that frees the port. */
function hold(host: string, port: number): Promise<() => void> {
  const server = createServer((socket) => socket.resetAndDestroy()).unref();
  return new Promise((resolve, reject) => {
    server
      .on("error", reject)
      .listen({ host, port, exclusive: true }, () => resolve(() => void server.close()));
  });
}

/**
 * The machine may have got another address while it was off. This waits even for a slow resolver, because otherwise
 * no start would ever learn the new address.
 */
async function holdAtPresentAddress(host: string, port: number): Promise<() => void> {
  try {
    return await hold(host, port);
  } catch (error) {
    if (codeOf(error) !== "EADDRNOTAVAIL") {
      throw error;
    }
    await peerNames.renew(host);
    return await hold(host, port);
  }
}

const servedByAnother = ({ pidFile }: NodePaths): Error =>
  new ConfigError(`another sidecar serves this node, and has locked ${pidFile}: stop it first`);

function lock(paths: NodePaths): () => void {
  let unlock: (() => void) | undefined;
  try {
    mkdirSync(paths.root, { recursive: true });
    unlock = takePidFile(paths.pidFile);
  } catch (error) {
    throw new ConfigError(`can't prepare ${paths.root}: ${messageOf(error)}`);
  }
  if (unlock === undefined) {
    throw servedByAnother(paths);
  }
  return unlock;
}

/** The ports are taken before the lock, because they also reveal a running sidecar whose pid file is gone. */
export async function takeNode(config: SidecarConfig, processHost: ProcessHost): Promise<TakenNode> {
  const paths = nodePaths(config.dir);
  checkNodeFormats(config.dir);
  await releaseIfFull(config);
  if (!processHost.isShared) {
    // The remembered addresses are needed this early, because the node may have to listen on a host name.
    usePeerAddresses(paths.addresses, "write");
  }
  const held: (() => void)[] = [];
  const freeAll = (): void => {
    for (const free of held) {
      free();
    }
  };
  const take = async (host: string, name: "grpc" | "http"): Promise<() => void> => {
    const port = config.ports[name];
    const free = await listening(`${hostPort(host, port)} (ports.${name})`, () =>
      holdAtPresentAddress(host, port),
    );
    held.push(free);
    return free;
  };
  try {
    const freeGrpcPort = await take(config.listen ?? config.host, "grpc");
    const freeHttpPort = await take(httpHostOf(config), "http");
    const unlock = lock(paths);
    processHost.atEnd(unlock);
    processHost.atEnd(freeAll);
    return { unlock, freeGrpcPort, freeHttpPort };
  } catch (error) {
    freeAll();
    throw livePid(paths.pidFile) === undefined ? error : servedByAnother(paths);
  }
}

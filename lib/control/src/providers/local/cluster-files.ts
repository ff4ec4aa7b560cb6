/** What operations read and write in a local cluster's directory, beside what they ask of its nodes. */

import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { formats, hostPort, readPasswordFile, readToEdit, writeDurable } from "@quorate/common";
import { cachedBuild } from "@quorate/config/builds.ts";
import {
  fileOfSecret,
  type Rotatable,
  type SecretState,
  writeSecretState,
} from "@quorate/config/secret-rotation.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessOf, type LocalShard } from "../../deployment/deployment.ts";
import type {
  ClientConnections,
  ClusterFiles,
  NodeLog,
  PostgresPrograms,
  ProcessLog,
  StandaloneProcesses,
} from "../../deployment/provider.ts";
import { cliErrors } from "../../error-codes.ts";
import { postgresPrograms } from "../../upgrades/installation.ts";
import {
  appUrl,
  gatewayUrl,
  homeDirOf,
  makeRepositoryAt,
  nodeGatewaysUrl,
  openCluster,
  paths,
  writeClusterFile,
  writeJson,
} from "./files.ts";
import { firstWithGateway } from "./gateway-ports.ts";
import { needSupervisor, tellSupervisor, unsetInFiles } from "./membership.ts";
import { livePid } from "./processes.ts";
import { adoptBinDir } from "./root.ts";

const certs = () => import("./certs.ts");

const appPasswordFile = ({ dir, file }: LocalShard): string => path.resolve(dir, file.app.passwordFile);

function tellGatewaysOfUpgrade({ dir, file }: LocalShard, upgrade: object | undefined): number {
  let changed = 0;
  for (const { id } of file.gateways) {
    const before = readToEdit<{ upgrade?: object }>(formats.gatewayConfig, paths.gatewayConfig(dir, id));
    if (!isDeepStrictEqual(before.upgrade, upgrade)) {
      writeJson(paths.gatewayConfig(dir, id), { ...before, upgrade });
      changed++;
    }
  }
  if (file.gateways.length > 0) {
    tellSupervisor(dir);
  }
  return changed;
}

function restartOrchestrators({ dir, file }: LocalShard): () => boolean {
  const pids = () => file.orchestrators.map(({ id }) => livePid(paths.orchestratorPid(dir, id)));
  const before = pids();
  if (before.length > 0) {
    tellSupervisor(dir);
  }
  return () => pids().every((pid) => pid !== undefined && !before.includes(pid));
}

export const localProcesses = (shard: LocalShard): StandaloneProcesses => ({
  needSupervisor: () => needSupervisor(shard),
  gateways: () =>
    shard.file.gateways.map(({ id }) => ({
      config: paths.gatewayConfig(shard.dir, id),
      pid: paths.gatewayPid(shard.dir, id),
    })),
  tellGatewaysOfUpgrade: (upgrade) => tellGatewaysOfUpgrade(shard, upgrade),
  restartOrchestrators: () => restartOrchestrators(shard),
});

export function localPrograms({ dir, file }: LocalShard): PostgresPrograms {
  // The file is read again, because during a major upgrade `file` lists the nodes of the record.
  const adopt = (binDir: string): void => void adoptBinDir(openCluster(dir), binDir);
  return {
    binDirFor: (major) => postgresPrograms(major),
    cachedBuild: () => cachedBuild(file.binDir),
    useBinDir: (binDir) => writeClusterFile(dir, { ...file, binDir }),
    adoptBinDir: adopt,
    adoptBinDirOf: (id) => adopt(loadSidecarConfig(paths.sidecarConfig(dir, id)).postgres.binDir),
  };
}

/** Clients that use libpq try each node of this URL until they find the one that accepts writes. */
function allNodesUrl(shard: LocalShard): string {
  const first = shard.file.nodes[0];
  if (first === undefined) {
    throw cliErrors.error("no_cluster", "the cluster has no nodes");
  }
  const hosts = shard.file.nodes.map((node) => hostPort(node.host, node.ports.postgres)).join(",");
  const single = hostPort(first.host, first.ports.postgres);
  const one = appUrl(shard, first).replace(`@${single}/`, `@${hosts}/`);
  return `${one}${one.includes("?") ? "&" : "?"}target_session_attrs=read-write`;
}

export const localConnections = (shard: LocalShard): ClientConnections => ({
  appLogin: async () => ({ password: readPasswordFile(appPasswordFile(shard)), ca: accessOf(shard).tls?.ca }),
  // It has one host by default, because programs pass it to drivers that accept no more, such as node-postgres.
  gatewayUrl: async (listsAll = false) =>
    nodeGatewaysUrl(shard, listsAll ? shard.file.nodes : await firstWithGateway(shard)) ?? gatewayUrl(shard),
  nodeUrl: async (node) => appUrl(shard, node),
  allNodesUrl: () => allNodesUrl(shard),
});

export const localLog = ({ dir }: LocalShard, part: NodeLog | ProcessLog, id: string): string =>
  part === "supervisor" ? paths.supervisorLog(dir) : paths[`${part}Log`](dir, id);

const common = (shard: LocalShard) =>
  ({
    homeDir: homeDirOf(shard),
    holdsPolicy: true,
    holdsSettings: true,
    unsetSettings: (names) => unsetInFiles(shard, names),
    makeRepository: makeRepositoryAt,
  }) satisfies Partial<ClusterFiles>;

/** The nodes share these files, and may not write them. */
async function storeSharedSecret(shard: LocalShard, name: Rotatable, state: SecretState): Promise<void> {
  const app = { ...shard.file.app, passwordFile: appPasswordFile(shard) };
  const own = (user: string) => ({
    user,
    passwordFile: path.join(paths.secrets(shard.dir), `${user}.password`),
  });
  const [monitor, replication, gateway] = [own("monitor"), own("replication"), own("gateway")];
  const target = fileOfSecret(
    { app, monitor, replication, gateway, tokenFile: accessOf(shard).tokenFile },
    name,
  );
  await (target && writeSecretState(target, state));
}

export const sharedFiles = (shard: LocalShard): ClusterFiles => ({
  ...common(shard),
  listsMembers: true,
  storeSecret: (name, state) => storeSharedSecret(shard, name, state),
  authority: {
    renew: async (options) => (await certs()).certsRenew(shard.dir, options),
    rotate: async (retire) => (await certs()).certsRotate(shard.dir, retire),
    revoke: async (name) => (await certs()).certsRevoke(shard, name),
  },
});

/** Nodes that have joined keep their own secrets. The directory has copies for the command line and for clients. */
export const joinedFiles = (shard: LocalShard): ClusterFiles => ({
  ...common(shard),
  listsMembers: false,
  storeSecret: async (name, { value }) =>
    name === "app" ? writeDurable(appPasswordFile(shard), `${value}\n`) : undefined,
  async storeCredential(roots, credential) {
    const { tls } = accessOf(shard);
    if (tls !== undefined) {
      await writeDurable(tls.ca, roots, { mode: 0o644 });
      await writeDurable(tls.cert, credential);
    }
  },
});

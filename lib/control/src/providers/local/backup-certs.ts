/**
 * Certificates for pgBackRest's own TLS. With it, nodes on different machines read each other's data, and a
 * repository on one of them. All nodes share one common name, because pgBackRest admits clients by name, and a new
 * node is on no list yet.
 */

import path from "node:path";
import { formats, readToEdit } from "@quorate/common";
import { defaultTlsPort } from "@quorate/config/backup-config.ts";
import { backupClient } from "@quorate/config/machine-files.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import type { ClusterNode, LocalShard } from "../../deployment/deployment.ts";
import { paths, writeJson } from "./files.ts";

export type BackupHolder = {
  readonly name: string;
  readonly node: string;
  readonly host: string;
  readonly dir: string;
};

function configOf(dir: string, id: string): SidecarConfigInput {
  return readToEdit<SidecarConfigInput>(formats.sidecarConfig, paths.sidecarConfig(dir, id));
}

/** Nodes with backups in a cluster of more than one machine; on one machine everything is in reach anyway. */
function nodesWithTransfer({ dir, file }: LocalShard): ClusterNode[] {
  if (new Set(file.nodes.map(({ host }) => host)).size < 2) {
    return [];
  }
  return file.nodes.filter(({ id }) => configOf(dir, id).backup !== undefined);
}

export function backupHolders(cluster: LocalShard): BackupHolder[] {
  return nodesWithTransfer(cluster).map(({ id, host }) => ({
    name: backupClient,
    node: id,
    host,
    dir: path.join(paths.node(cluster.dir, id), "tls", "backup"),
  }));
}

/** Into each sidecar.json, keeping a port that is there. Nodes on one machine get ports in a row. */
export function useBackupCertificates(cluster: LocalShard): void {
  const nodes = nodesWithTransfer(cluster);
  for (const { id, host } of nodes) {
    const config = configOf(cluster.dir, id);
    if (config.backup === undefined) {
      continue;
    }
    const beside = nodes.filter((node) => node.host === host).findIndex((node) => node.id === id);
    const tls = {
      port: config.backup.tls?.port ?? defaultTlsPort + beside,
      certFile: "tls/backup/cert.pem",
      keyFile: "tls/backup/key.pem",
      caFile: "tls/backup/ca.pem",
      clients: [backupClient],
    };
    writeJson(paths.sidecarConfig(cluster.dir, id), { ...config, backup: { ...config.backup, tls } });
  }
}

/** The repositories that a node's sidecar has prepared, for whoever runs pgBackRest beside its backups. */
import { postgresUser } from "@quorate/common";
import { type RepositoryChoice, secondOf } from "@quorate/config/backup-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Archive } from "./backup-environment.ts";
import { Pgbackrest } from "./pgbackrest.ts";
import { backupPaths } from "./pgbackrest-conf.ts";

export type NodeRepository = Archive & { readonly pgbackrest: Pgbackrest };

/** Undefined: the node has no such one. */
export function nodeRepository(
  { backup, cluster, dir, host, postgres }: SidecarConfig,
  choice: RepositoryChoice,
  signal: AbortSignal,
): NodeRepository | undefined {
  const config = choice === "first" ? backup : backup && secondOf(backup);
  if (config === undefined) {
    return undefined;
  }
  const archive = { config, stanza: config.stanza ?? cluster, paths: backupPaths(dir, config, host, choice) };
  return {
    ...archive,
    pgbackrest: new Pgbackrest({ ...archive, host, owner: postgresUser(postgres.osUser), signal }),
  };
}

/** Keeps a sidecar from starting beside nodes, or over a Postgres, of a release that is too old (docs/upgrade.md). */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { oldestPeer, waysOfCluster, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import { ConfigError } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  hasChecked,
  isSqlTooOld,
  nodesKnownTo,
  postgresRunsIn,
  releasesOf,
  whyNotRunningPostgres,
} from "@quorate/proto/peer-releases.ts";

function installedSqlVersion(binDir: string): string | undefined {
  const cwd = path.dirname(binDir);
  const [control] = globSync("share/{,postgresql/}extension/quorate.control", { cwd });
  return (
    control && /default_version = '([\d.]{1,9})'/.exec(readFileSync(path.join(cwd, control), "utf8"))?.[1]
  );
}

/** Looks at the Postgres that runs, or else at the one that would be started. */
export async function whyNotPostgres(config: SidecarConfig): Promise<string | undefined> {
  const { binDir } = config.postgres;
  if (postgresRunsIn(config.dir)) {
    return whyNotRunningPostgres(config);
  }
  return isSqlTooOld(installedSqlVersion(binDir))
    ? `${binDir} has the PostgreSQL of a release before ${oldestPeer.release}: set postgres.binDir in sidecar.json to the directory that "quorate prepare" prints`
    : undefined;
}

/** Throws if this release must not serve the node now. */
export async function checkUpgradeWindow(file: string, config: SidecarConfig): Promise<void> {
  const [peers, ofPostgres] = await Promise.all([
    releasesOf(nodesKnownTo(file, config)),
    whyNotPostgres(config),
  ]);
  // An old node that has started after the upgrade must not keep the upgraded nodes from restarting.
  const isUpgraded = peers.some(({ release }) => hasChecked(release));
  const refusal = (isUpgraded ? undefined : whyNotBeside(peers, waysOfCluster)) ?? ofPostgres;
  if (refusal !== undefined) {
    throw new ConfigError(refusal);
  }
}

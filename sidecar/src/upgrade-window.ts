/** Keeps a sidecar from starting beside nodes, or over a Postgres, of a release that is too old (docs/upgrade.md). */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { livePid } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/internal/local-sql.ts";
import {
  oldestPeer,
  tooLargeStep,
  waysOfCluster,
  whyNotBeside,
} from "@quorate/common/internal/upgrade-window.ts";
import { ConfigError } from "@quorate/config/config-file.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { compareSqlVersions } from "@quorate/config/sql-versions.ts";
import { nodesKnownTo, releasesOf } from "@quorate/proto/internal/peer-releases.ts";

/** A Postgres that hangs must get its sidecar back soon. */
const askPostgresMs = 1_000;

/** The version of the SQL that the running library brings. The library of release 0.1 doesn't have the setting. */
async function runningSqlVersion({ dir, ports }: SidecarConfig): Promise<string | undefined> {
  const asked = localQuery(
    { socketDirectory: nodePaths(dir).run, port: ports.postgres },
    "select coalesce(current_setting('quorate.sql_version', true), '1.0') as version",
    { applicationName: "quorate sidecar", options: ownSession },
  ).catch(() => []);
  const late = new Promise<[]>((resolve) => setTimeout(resolve, askPostgresMs, []).unref());
  return (await Promise.race([asked, late]))[0]?.["version"] as string | undefined;
}

function installedSqlVersion(binDir: string): string | undefined {
  const cwd = path.dirname(binDir);
  const [control] = globSync("share/{,postgresql/}extension/quorate.control", { cwd });
  return (
    control && /default_version = '([\d.]{1,9})'/.exec(readFileSync(path.join(cwd, control), "utf8"))?.[1]
  );
}

/** Looks at the Postgres that runs, or else at the one that would be started. */
export async function whyNotPostgres(config: SidecarConfig): Promise<string | undefined> {
  const isOld = (version: string | undefined): boolean =>
    version !== undefined && compareSqlVersions(version, oldestPeer.sqlVersion) < 0;
  const { binDir } = config.postgres;
  if (livePid(path.join(nodePaths(config.dir).data, "postmaster.pid")) !== undefined) {
    return isOld(await runningSqlVersion(config))
      ? tooLargeStep(
          `the PostgreSQL of a release before ${oldestPeer.release} runs on ${config.node.id}`,
          waysOfCluster,
        )
      : undefined;
  }
  return isOld(installedSqlVersion(binDir))
    ? `${binDir} has the PostgreSQL of a release before ${oldestPeer.release}: set postgres.binDir in sidecar.json to the directory that "quorate prepare" prints`
    : undefined;
}

/** Throws if this release must not serve the node now. */
export async function checkUpgradeWindow(file: string, config: SidecarConfig): Promise<void> {
  const [peers, ofPostgres] = await Promise.all([
    releasesOf(nodesKnownTo(file, config)),
    whyNotPostgres(config),
  ]);
  const refusal = whyNotBeside(peers, waysOfCluster) ?? ofPostgres;
  if (refusal !== undefined) {
    throw new ConfigError(refusal);
  }
}

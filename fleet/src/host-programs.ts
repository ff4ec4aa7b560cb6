/** A package replaces PostgreSQL in its place. In a clone, each build has a directory of its own. */
import path from "node:path";
import { formats, type Logger, readToEdit, run, writeDurable } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { type Host, servedOn } from "./host-nodes.ts";

/**
 * Each node uses the host's PostgreSQL from its next start on, unless its data is of another major version.
 * Returns the clusters for which that failed.
 */
export async function givePrograms(host: Host, log: Logger): Promise<string[]> {
  const failed: string[] = [];
  const { binDir } = host;
  const { node, nodeConfig } = hostPaths(host.dir);
  let version: string | undefined;
  for (const cluster of servedOn(host)) {
    try {
      const written = readToEdit<{ postgres: { binDir: string } }>(
        formats.sidecarConfig,
        nodeConfig(cluster),
      );
      if (written.postgres.binDir === binDir) {
        continue;
      }
      version ??= (await run(path.join(binDir, "postgres"), ["--version"])).stdout;
      const major = majorOfNode(node(cluster));
      if (major === undefined || version.includes(`(PostgreSQL) ${major}`)) {
        const next = { ...written, postgres: { ...written.postgres, binDir } };
        await writeDurable(nodeConfig(cluster), JSON.stringify(next, undefined, 2));
      }
    } catch (error) {
      log.error({ err: error, cluster }, "this node keeps its old PostgreSQL");
      failed.push(cluster);
    }
  }
  return failed;
}

/** A package replaces PostgreSQL in its place. In a clone, each build has a directory of its own. */
import { formats, type Logger, readToEdit, writeDurable } from "@quorate/common";
import { cachedBuild } from "@quorate/config/builds.ts";
import { hostPaths } from "@quorate/config/host-config.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { type Host, hostWith, servedOn } from "./host-nodes.ts";

/** Each node uses the host's PostgreSQL of its major version from its next start on. Returns the clusters for which that failed. */
export async function givePrograms(host: Host, log: Logger): Promise<string[]> {
  const failed: string[] = [];
  const { node, nodeConfig } = hostPaths(host.dir);
  const byMajor = new Map<number, Promise<Host>>();
  for (const cluster of servedOn(host)) {
    try {
      const written = readToEdit<{ postgres: { binDir: string } }>(
        formats.sidecarConfig,
        nodeConfig(cluster),
      );
      // A node that has no data yet was given the programs for the data that it will copy.
      const major = majorOfNode(node(cluster)) ?? cachedBuild(written.postgres.binDir)?.major;
      if (major === undefined) {
        continue;
      }
      const programs = byMajor.get(major) ?? hostWith(host, major);
      byMajor.set(major, programs);
      const { binDir } = await programs;
      if (written.postgres.binDir !== binDir) {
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

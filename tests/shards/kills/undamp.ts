/** For tests that kill many leaders. */
import { readFileSync } from "node:fs";
import { sendSignal } from "@quorate/common";
import { paths, writeJson } from "@quorate/control/providers/local/files.ts";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";

/** Else each change of a leader would wait longer than the one before. */
export function undamp(cluster: ShardedCluster): void {
  for (const { dir, open } of cluster.names.map((name) => cluster.shard(name))) {
    for (const { id } of open.file.orchestrators) {
      const file = paths.orchestratorConfig(dir, id);
      writeJson(file, { ...JSON.parse(readFileSync(file, "utf8")), dampFree: 1_000_000 });
      sendSignal(livePid(paths.orchestratorPid(dir, id)) as number, "SIGTERM");
    }
  }
}

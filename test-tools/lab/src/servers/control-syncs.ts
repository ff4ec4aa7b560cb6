/** Counts how often a server syncs pg_control, without slowing it: it does so after each write of that file. */
import { watch } from "node:fs";
import path from "node:path";
import type { Server } from "./cluster.ts";

/** By all its processes, while `work` runs. */
export async function countControlSyncs(server: Server, work: () => Promise<unknown>): Promise<number> {
  const file = path.join(server.data, "global", "pg_control");
  let count = 0;
  // inotify merges equal events in a row. Those of the second watch keep them apart.
  const watchers = [watch(file, () => count++), watch(path.dirname(file))];
  try {
    await work();
    return count;
  } finally {
    for (const watcher of watchers) {
      watcher.close();
    }
  }
}

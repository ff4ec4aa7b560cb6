/** On a host: the nodes of dropped databases. Nothing serves them, and a restore only reads them. */
import { existsSync, readdirSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import path from "node:path";
import { codeOf, makeDirectoryDurable, syncDirectory } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";

const droppedPath = (dir: string, cluster: string): string => path.join(dir, "dropped", cluster);

export async function putNodeAside(dir: string, cluster: string): Promise<void> {
  const root = hostPaths(dir).node(cluster);
  await rename(root, `${root}.aside-${Date.now()}`);
  await syncDirectory(path.dirname(root));
}

/** If the nodes have a disk of their own, it stays beside them. */
export async function keepNode(dir: string, cluster: string): Promise<void> {
  const [root, kept] = [hostPaths(dir).node(cluster), droppedPath(dir, cluster)];
  await makeDirectoryDurable(path.dirname(kept), 0o755);
  try {
    await rename(root, kept);
  } catch (error) {
    if (codeOf(error) !== "EXDEV" && codeOf(error) !== "ENOTEMPTY") {
      throw error;
    }
    return putNodeAside(dir, cluster);
  }
  await Promise.all([kept, root].map((each) => syncDirectory(path.dirname(each))));
}

function keptDirectories(dir: string, cluster: string): string[] {
  const { node } = hostPaths(dir);
  const aside = readdirSync(node("")).filter((name) => name.startsWith(`${cluster}.aside-`));
  return [droppedPath(dir, cluster), ...aside.sort().map(node)].filter((each) => existsSync(each));
}

export const keptData = (dir: string, cluster: string): string | undefined =>
  keptDirectories(dir, cluster)
    .map((root) => nodePaths(root).data)
    .findLast((data) => existsSync(path.join(data, "PG_VERSION")));

/** What an interruption leaves must not pass for a copy. */
export async function purgeKept(dir: string, cluster: string): Promise<void> {
  for (const root of keptDirectories(dir, cluster)) {
    await rm(path.join(nodePaths(root).data, "PG_VERSION"), { force: true });
    await rm(root, { recursive: true, force: true, maxRetries: 5 });
  }
}

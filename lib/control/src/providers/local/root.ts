/** Root trusts cluster.json, and a sidecar.json of its own. So what comes from a node must not get there unchecked. */
import { lstatSync, readdirSync, realpathSync } from "node:fs";
import path from "node:path";
import { closedTo, foreignOwner, type OsUser } from "@quorate/common";
import { handOver, letRead } from "@quorate/common/drop-root.ts";
import type { LocalShard } from "../../deployment/deployment.ts";
import { warn } from "../../report.ts";
import { paths, writeClusterFile } from "./files.ts";

/** Whether `user` can add to the directory, or put another one in its place. */
function isChangeableBy(user: OsUser, directory: string): boolean {
  const isOpen = (name: string, isParent: boolean): boolean => {
    const stats = lstatSync(name);
    const isWritable = (stats.mode & (stats.gid === user.gid ? 0o022 : 0o002)) !== 0;
    const isSticky = (stats.mode & 0o1000) !== 0;
    return (
      stats.uid === user.uid ||
      (stats.isDirectory() && isWritable && !(isParent && isSticky)) ||
      (name !== path.dirname(name) && isOpen(path.dirname(name), true))
    );
  };
  try {
    return [directory, realpathSync(directory)].some((name) => isOpen(name, false));
  } catch {
    return true; // it may be made later
  }
}

/** The nodes say that they run these programs now. The command line takes psql and pg_dump from there. */
export function adoptBinDir({ dir, file }: LocalShard, said: string): void {
  const binDir = path.resolve(said);
  const user = foreignOwner(...file.nodes.map(({ id }) => paths.node(dir, id)));
  if (user !== undefined && isChangeableBy(user, binDir)) {
    warn(
      `Root's commands keep using the programs in ${file.binDir}, because the user ${user.name} can change ${binDir}.`,
    );
  } else {
    writeClusterFile(dir, { ...file, binDir });
  }
}

/**
 * For new nodes of the cluster in `dir` whose sidecar.json is made from that of the node in `modelDir`. They get that
 * node's user at once, and the secrets that it may read.
 */
export function handOverLike(modelDir: string, dir: string, ids: readonly string[]): void {
  const user = foreignOwner(modelDir);
  if (user === undefined) {
    return;
  }
  const modelSecrets = paths.secrets(path.resolve(modelDir, "../.."));
  const secrets = readdirSync(paths.secrets(dir))
    .filter((name) => closedTo(user, [path.join(modelSecrets, name)]).length === 0)
    .map((name) => path.join(paths.secrets(dir), name));
  letRead(secrets, user);
  for (const id of ids) {
    handOver(paths.node(dir, id), user);
  }
}

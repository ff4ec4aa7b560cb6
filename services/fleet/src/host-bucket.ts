/** On a host: the keys of the backups' bucket. A wrong key or bucket shows now, and not as an alarm tonight. */
import { existsSync, readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { makeDirectoryDurable, writeDurable } from "@quorate/common";
import { secondOf } from "@quorate/config/backup-config.ts";
import { hostPaths, loadHostConfig, registerClusterName } from "@quorate/config/host-config.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withRepository } from "@quorate/control/backups/backup-source.ts";
import { tryBucket } from "@quorate/control/backups/try-bucket.ts";
import { configOf, type Host } from "./host-nodes.ts";
import type { Order } from "./orders.ts";

async function writeAll(dir: string, files: Record<string, string>): Promise<void> {
  for (const [name, text] of Object.entries(files)) {
    const file = path.resolve(dir, name);
    await makeDirectoryDurable(path.dirname(file));
    await writeDurable(file, text, { mode: name.endsWith("ca.pem") ? 0o644 : 0o600 });
  }
}

/** In a copy of the host's directory, so that no node reads a key that doesn't work. */
async function tryKeys(host: Host, { files, cipherKey, backup: next }: Order<"bucket">): Promise<void> {
  const config = { ...loadHostConfig(host.dir), ...(next && { backup: next }) };
  const dir = path.join(host.dir, "trial");
  const paths = hostPaths(dir);
  const file = paths.nodeConfig(registerClusterName);
  try {
    await makeDirectoryDurable(dir, 0o755);
    await writeAll(dir, {
      ...files,
      [paths.config]: JSON.stringify(config),
      [path.join(paths.node(registerClusterName), secretFiles.cipherKey)]: cipherKey,
    });
    const node = { cluster: registerClusterName, slot: 0, settings: {}, repository: config.keeperRepository };
    await writeDurable(file, JSON.stringify(configOf({ ...host, dir }, node)));
    const { backup, ...rest } = loadSidecarConfig(file);
    const present = loadHostConfig(host.dir).backup ?? {};
    for (const [field, section] of [
      ["repository", backup],
      ["second", backup && secondOf(backup)],
    ] as const) {
      // One that stays as it is may be down.
      const isTried =
        next === undefined
          ? section?.repository.type !== "posix"
          : !isDeepStrictEqual(next[field], present[field]);
      if (section !== undefined && isTried) {
        await withRepository({ ...rest, backup: section }, ({ pgbackrest }) => pgbackrest.info());
        await tryBucket({ ...rest, backup: section });
      }
    }
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
}

/** True: they are new, and the sidecars must read them. */
export async function takeKeys(host: Host, order: Order<"bucket">): Promise<boolean> {
  const areNew = Object.entries(order.files).some(([name, text]) => {
    const file = path.join(host.dir, name);
    return !existsSync(file) || readFileSync(file, "utf8") !== text;
  });
  if (areNew || !order.isFounded || order.backup !== undefined) {
    await tryKeys(host, order);
  }
  if (areNew) {
    await writeAll(host.dir, order.files);
  }
  return areNew && order.backup === undefined; // no node uses those of a new place yet
}

/**
 * The directory in which a table or a database is restored before it goes into the cluster. If the command is killed, a
 * watching process removes it. After a power cut, the next such command does.
 */
import { spawn } from "node:child_process";
import { chmodSync, lstatSync, mkdtempSync, readdirSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { removeScratch } from "@quorate/backup/restore-test.ts";
import { commandLine, killTree, lockDirectory, messageOf } from "@quorate/common";
import { stopServer } from "../../adopt/private-server.ts";
import type { Target } from "../../deployment/target.ts";
import { bad } from "../../error-codes.ts";

const prefix = "quorate-scratch-";
const sweepMain = fileURLToPath(new URL("./sweep-main.ts", import.meta.url));
export const otherDisk = "Free some space, or set TMPDIR to a directory on a larger disk";

/** Ends the programs that work in the directory, and removes it. */
export async function sweep(dir: string): Promise<void> {
  await stopServer(path.join(dir, "data"), "SIGQUIT");
  for (const pid of readdirSync("/proc").map(Number).filter(Boolean)) {
    const line = commandLine(pid);
    if (line.includes(`${dir}/`) && /\/(postgres|pgbackrest|pg_dump) /.test(line)) {
      killTree(pid);
    }
  }
  await removeScratch(dir);
}

async function sweepAbandoned(parent: string): Promise<void> {
  for (const name of readdirSync(parent).filter((each) => each.startsWith(prefix))) {
    const dir = path.join(parent, name);
    const stats = lstatSync(dir, { throwIfNoEntry: false });
    using lock = stats?.isDirectory() && stats.uid === process.getuid?.() ? lockDirectory(dir) : undefined;
    if (lock !== undefined) {
      await sweep(dir);
    }
  }
}

/** While `work` runs, all temporary files of this process are in the directory, because some have the backups' keys. */
export async function withScratch<T>(
  { at, cert, dir: ofCluster }: Target,
  work: (dir: string) => Promise<T>,
): Promise<T> {
  const given = process.env["TMPDIR"];
  // Not /tmp, which is often in memory.
  const parent = path.resolve(given || "/var/tmp");
  const dir = await sweepAbandoned(parent)
    .then(() => mkdtempSync(path.join(parent, prefix)))
    .catch((error: unknown) =>
      Promise.reject(bad(`can't work in ${parent} (${messageOf(error)}): set TMPDIR to another directory`)),
    );
  using _lock = lockDirectory(dir);
  const sweeper = [process.execPath, sweepMain, dir, JSON.stringify({ at, cert, dir: ofCluster })];
  // Its input ends when this process does.
  const watcher = spawn("sh", ["-c", 'read _; exec "$@"', "sh", ...sweeper], {
    stdio: ["pipe", "ignore", "ignore"],
    detached: true,
  });
  try {
    chmodSync(dir, 0o711);
    process.env["TMPDIR"] = dir;
    return await work(dir);
  } finally {
    if (given === undefined) {
      delete process.env["TMPDIR"];
    } else {
      process.env["TMPDIR"] = given;
    }
    await sweep(dir).finally(() => watcher.kill("SIGKILL"));
  }
}

/** The directory of a socket may have a comma in its name. PostgreSQL and libpq both read that as a list. */
import { chmodSync, mkdtempSync, openSync, rmSync, statSync, symlinkSync } from "node:fs";
import path from "node:path";

/** The value of unix_socket_directories. */
export function socketDirectorySetting(directory: string): string {
  return /,|\s$/.test(directory) ? `"${directory.replaceAll('"', '""')}"` : directory;
}

const aliases = new Map<string, string>();

/** Only this user's programs can enter /proc/PID. So root, whose children are another user's, makes a link. */
function aliasOf(directory: string): string {
  if (process.getuid?.() !== 0) {
    return `/proc/${process.pid}/fd/${openSync(directory, "r")}`;
  }
  const parent = mkdtempSync("/tmp/quorate-");
  process.once("exit", () => rmSync(parent, { recursive: true, force: true }));
  chmodSync(parent, 0o711);
  symlinkSync(directory, path.join(parent, "run"));
  return path.join(parent, "run");
}

/** What libpq takes as `host` for this directory. It has no way to quote a comma, so that needs another path, which holds while this process runs. */
export function libpqHost(directory: string): string {
  const stats = directory.includes(",") ? statSync(directory, { throwIfNoEntry: false }) : undefined;
  if (stats === undefined) {
    return directory;
  }
  const key = `${stats.ino} ${directory}`;
  const alias = aliases.get(key) ?? aliasOf(directory);
  aliases.set(key, alias);
  return alias;
}

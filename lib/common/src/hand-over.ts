/** Root gives a directory to the user who will work in it. */
import * as fs from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import { canRead, closedTo } from "./as-user.ts";
import { commonErrors } from "./error-codes.ts";
import { codeOf } from "./errors.ts";
import type { OsUser } from "./os-user.ts";

/** Linux's flag for a descriptor that only names a file. It works for sockets, and Node has no name for it. */
const O_PATH = 0o10000000;
/** Deeper down, a directory that is the user's already has nothing of root's. */
const searchedDepth = 1;

/** Works on descriptors: the user may exchange any name for a link meanwhile. */
function give(name: string, user: OsUser, depth: number): void {
  let fd: number;
  try {
    fd = fs.openSync(name, O_PATH | fs.constants.O_NOFOLLOW);
  } catch (error) {
    if (codeOf(error) === "ENOENT") {
      return;
    }
    throw error;
  }
  try {
    const [stats, opened] = [fs.fstatSync(fd), `/proc/self/fd/${fd}`];
    // A file with a second name may be anything of root's.
    const isOwn = stats.isDirectory() || ((stats.isFile() || stats.isSocket()) && stats.nlink === 1);
    if (stats.uid === 0 && isOwn) {
      fs.chownSync(opened, user.uid, user.gid);
    }
    if (stats.isDirectory() && (stats.uid === 0 || depth <= searchedDepth)) {
      for (const entry of fs.readdirSync(opened).filter((each) => each !== "lost+found")) {
        give(`${opened}/${entry}`, user, depth + 1);
      }
    }
  } catch (error) {
    // A file that is mounted read-only stays as it is.
    if (codeOf(error) !== "EROFS") {
      throw error;
    }
  } finally {
    fs.closeSync(fd);
  }
}

function isShared(directory: string): boolean {
  const isSticky = (fs.statSync(directory).mode & 0o1000) !== 0;
  return (
    isSticky || directory === homedir() || ["/", "/etc", "/opt", "/srv", "/usr", "/var"].includes(directory)
  );
}

/** Gives `user` the directory, and what root has put there. Follows no link below it. Can be repeated. */
export function handOver(directory: string, user: OsUser): void {
  const real = fs.realpathSync(directory);
  if (fs.statSync(real).uid === 0 && isShared(real)) {
    throw commonErrors.error(
      "no_rights",
      `${directory} would be given to the user ${user.name}, but it isn't Quorate's alone: use a directory of its own`,
    );
  }
  give(real, user, 0);
}

function openToGroup(name: string, user: OsUser, bit: number): void {
  const { uid, gid, mode } = fs.statSync(name);
  if (uid === 0 && (gid === 0 || gid === user.gid)) {
    fs.chownSync(name, 0, user.gid);
    // The group had other members before: their rights don't pass on.
    fs.chmodSync(name, (mode & 0o7707) | (gid === 0 ? 0 : mode & 0o070) | bit);
  }
}

/**
 * Lets the user's group read those of root's files that it can't, and enter the directory that they are in. Only for
 * files that root itself has named. Returns those that stay closed.
 */
export function letRead(files: readonly string[], user: OsUser): string[] {
  return closedTo(user, files).filter((file) => {
    const directory = path.dirname(fs.realpathSync(file));
    if (isShared(directory) && (fs.statSync(directory).mode & 0o001) === 0) {
      return true;
    }
    if ((fs.statSync(directory).mode & 0o001) === 0) {
      openToGroup(directory, user, 0o010);
    }
    if (!canRead(user, file)) {
      openToGroup(file, user, 0o040);
    }
    return !canRead(user, file);
  });
}

/**
 * Root at work in another user's directory. That user may have put links there, so root must use no more rights than
 * the user has.
 */
import {
  accessSync,
  closeSync,
  constants,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import { findOsUser, type OsUser } from "./os-user.ts";

/** For root: the owner of the first of these files that isn't root's. Undefined for other users. */
export function foreignOwner(...files: readonly string[]): OsUser | undefined {
  if (process.geteuid?.() !== 0) {
    return undefined;
  }
  const stats = files.map((file) => statSync(file, { throwIfNoEntry: false })).find((each) => each?.uid);
  if (stats === undefined) {
    return undefined;
  }
  const { uid, gid } = stats;
  const passwd = readFileSync("/etc/passwd", "utf8");
  const [name = ""] =
    passwd
      .split("\n")
      .map((line) => line.split(":"))
      .find((row) => row[2] === `${uid}`) ?? [];
  return findOsUser(name, passwd) ?? { name: String(uid), uid, gid, home: "/" };
}

/**
 * Runs `work` with the rights of `user`. It must be synchronous and start no program: all threads lose their rights
 * meanwhile, and a child could take them back.
 */
export function asUser<T>(user: OsUser | undefined, work: () => T): T {
  if (user === undefined || process.geteuid?.() !== 0) {
    return work();
  }
  const [groups, gid] = [process.getgroups?.() ?? [], process.getegid?.() ?? 0];
  try {
    if (findOsUser(user.name) === undefined) {
      process.setgroups?.([user.gid]);
    } else {
      (process as { initgroups?: (user: string, gid: number) => void }).initgroups?.(user.name, user.gid);
    }
    process.setegid?.(user.gid);
    process.seteuid?.(user.uid);
    return work();
  } finally {
    process.seteuid?.(0);
    process.setegid?.(gid);
    process.setgroups?.(groups);
  }
}

/** Root runs `work` as the owner of `directory`. The limits of `asUser` hold. */
export function asOwnerOf<T>(directory: string, work: () => T): T {
  return asUser(foreignOwner(directory), work);
}

/** Replaces a file at or below `directory` durably, as the directory's owner. */
export function writeAsOwnerOf(directory: string, file: string, text: string, mode = 0o644): void {
  asOwnerOf(directory, () => {
    mkdirSync(path.dirname(file), { recursive: true, mode: 0o700 });
    rmSync(`${file}.new`, { force: true });
    writeFileSync(`${file}.new`, text, { mode, flag: "wx", flush: true });
    renameSync(`${file}.new`, file);
    const parent = openSync(path.dirname(file), "r");
    try {
      fsyncSync(parent);
    } finally {
      closeSync(parent);
    }
  });
}

/** Also for a directory. access() can't tell, because it checks the real user. */
export function canRead(user: OsUser, file: string): boolean {
  try {
    asUser(user, () => closeSync(openSync(file, constants.O_RDONLY | constants.O_NONBLOCK)));
    return true;
  } catch {
    return false;
  }
}

/** The files that exist, but are closed to `user`. */
export function closedTo(user: OsUser, files: readonly string[]): string[] {
  return files.filter((file) => {
    try {
      accessSync(file);
    } catch {
      return false;
    }
    return !canRead(user, file);
  });
}

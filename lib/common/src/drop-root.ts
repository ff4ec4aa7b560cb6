/**
 * How a program that root has started becomes another user. It is started again as that user, so nothing that it has
 * opened as root stays open, and the user's other programs can see it in /proc.
 */
import { chownSync, mkdirSync } from "node:fs";
import path from "node:path";
import { canRead } from "./as-user.ts";
import { cacheRoot } from "./cache-root.ts";
import { findOsUser, type OsUser } from "./os-user.ts";
import { readableProgram } from "./program-copy.ts";

export { buildAddon } from "./addon.ts";
export { foreignOwner } from "./as-user.ts";
export { handOver, letRead } from "./hand-over.ts";
export { type OsUser, readableProgram };

/** Root never loads what is in there. Undefined: the cache is read-only, or closed to the user. */
function compileCacheOf(user: OsUser): string | undefined {
  const directory = path.join(cacheRoot(), "compiled", String(user.uid));
  const umask = process.umask(0o022);
  try {
    mkdirSync(directory, { recursive: true });
    chownSync(directory, user.uid, user.gid);
    return canRead(user, directory) ? directory : undefined;
  } catch {
    return undefined;
  } finally {
    process.umask(umask);
  }
}

/** Replaces this process. The command begins with an absolute path. */
export function exec(command: readonly string[], env: NodeJS.ProcessEnv = process.env): never {
  const defined = Object.entries(env).filter(([, value]) => value !== undefined);
  process.removeAllListeners("warning"); // Node calls execve experimental
  process.execve?.(command[0] ?? "", [...command], Object.fromEntries(defined));
  throw new Error(`could not start ${command[0]}`);
}

export type Launch = { readonly command: readonly string[]; readonly env: NodeJS.ProcessEnv };

/** How root has `user` run a command of the installation. Paths in it must be absolute. */
export function launchAs(user: OsUser, command: readonly string[]): Launch {
  const groups = findOsUser(user.name) === undefined ? "--clear-groups" : "--init-groups";
  // The kernel forgets the signal for the parent's death when the user changes.
  const setpriv = [
    "/usr/bin/setpriv",
    "--pdeathsig=keep",
    `--reuid=${user.uid}`,
    `--regid=${user.gid}`,
    groups,
  ];
  const env = {
    ...process.env,
    HOME: user.home,
    USER: user.name,
    LOGNAME: user.name,
    // It finds there what root has built.
    QUORATE_CACHE_DIR: cacheRoot(),
    NODE_COMPILE_CACHE: compileCacheOf(user),
    TMPDIR: canRead(user, process.env["TMPDIR"] ?? "") ? process.env["TMPDIR"] : undefined,
  };
  return { command: [...setpriv, ...command.map(readableProgram(user))], env };
}

/** Root replaces this process by such a command. */
export function execAs(user: OsUser, command: readonly string[]): never {
  const launch = launchAs(user, command);
  process.chdir("/");
  return exec(launch.command, launch.env);
}

/** This program again, as `user` and with these arguments. */
export function restartAs(user: OsUser, args: readonly string[]): never {
  return execAs(user, [process.execPath, ...process.execArgv, process.argv[1] ?? "", ...args]);
}

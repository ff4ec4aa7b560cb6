/**
 * Giving up root. A gateway talks to everybody who can reach its port, and needs none of root's rights after it has
 * read its files. It gives them up before it listens (listeners that share a port must belong to the same user) and
 * before it has threads.
 */

import { findOsUser, giveUpRoot } from "@quorate/common";
import { exec, readableProgram } from "@quorate/common/drop-root.ts";
import { ConfigError } from "./config/config.ts";

/**
 * It opens files of its program later (threads, the parser). If the user can't read those, it starts again from a copy.
 * Call it before anything is opened.
 */
export function startFromReadableCopy(name: string): void {
  const user = process.getuid?.() === 0 ? findOsUser(name) : undefined;
  const command = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  const relocated = user === undefined ? command : command.map(readableProgram(user));
  if (relocated.some((word, at) => word !== command[at])) {
    exec(relocated);
  }
}

/** Does nothing if this isn't root. Throws ConfigError if there is no such user, or it is root as well. */
export function becomeUser(name: string): void {
  if (process.getuid?.() !== 0) {
    return;
  }
  const user = findOsUser(name);
  if (user === undefined || user.uid === 0) {
    throw new ConfigError(`runAs: the user "${name}" ${user === undefined ? "does not exist" : "is root"}`);
  }
  giveUpRoot(user);
}

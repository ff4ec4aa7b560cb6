/**
 * Giving up root. A gateway talks to everybody who can reach its port, and needs none of root's rights after it has
 * read its files. It gives them up before it listens (listeners that share a port must belong to the same user) and
 * before it has threads.
 */
import { closeSync, openSync } from "node:fs";
import { findOsUser, giveUpRoot, type Logger, messageOf } from "@quorate/common";
import { ConfigError } from "./config.ts";

/** Files that it opens later (threads, the parser): their names as of any module's `import.meta`. */
const needed = ["./workers/thread.ts", "libpg-query"];

function readable(resolve: (name: string) => string): string | undefined {
  for (const name of needed) {
    try {
      closeSync(openSync(new URL(resolve(name)), "r"));
    } catch (error) {
      return messageOf(error);
    }
  }
  return undefined;
}

/** Does nothing if this isn't root. Throws ConfigError if there is no such user, or it is root as well. */
export function becomeUser(name: string, log: Logger, resolve = import.meta.resolve): void {
  if (process.getuid?.() !== 0) {
    return;
  }
  const user = findOsUser(name);
  if (user === undefined || user.uid === 0) {
    throw new ConfigError(`runAs: the user "${name}" ${user === undefined ? "does not exist" : "is root"}`);
  }
  process.setegid?.(user.gid);
  process.seteuid?.(user.uid);
  const problem = readable(resolve);
  process.seteuid?.(0);
  process.setegid?.(0);
  if (problem !== undefined) {
    log.warn(
      { user: name, problem },
      "continuing as root, because the user in runAs can't read Quorate's program files: install them where others can read them (chmod -R o+rX)",
    );
    return;
  }
  giveUpRoot(user);
}

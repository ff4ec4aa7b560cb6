/** Whom a node that root starts runs as (docs/security.md). Loaded before each such start, so it imports little. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, statSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { foreignOwner, handOver, letRead, type OsUser } from "@quorate/common/drop-root.ts";

const repositoryWaitMs = 2_000;

/** Only root may be able to make it. A child does that, because the place may hang. Its parents are mounts. */
async function makeRepository(directories: readonly string[], { uid, gid }: OsUser): Promise<void> {
  const script = 'for each; do mkdir -m 700 -- "$each" && chown -h "$0" -- "$each"; done';
  const child = spawn("/bin/sh", ["-c", script, `${uid}:${gid}`, ...directories], { stdio: "ignore" });
  child.unref();
  await Promise.race([once(child, "exit"), sleep(repositoryWaitMs)]);
}

/** The user must be able to enter every directory on the way. */
function checkReachable(directory: string, user: OsUser): void {
  for (let at = directory; at !== path.dirname(at); at = path.dirname(at)) {
    const stats = statSync(at, { throwIfNoEntry: false });
    const bit = stats?.uid === user.uid ? 0o100 : stats?.gid === user.gid ? 0o010 : 0o001;
    if (stats !== undefined && (stats.mode & bit) === 0) {
      throw new Error(
        `the user ${user.name}, who runs Postgres, can't enter ${at}: chmod o+x it or choose another directory`,
      );
    }
  }
}

/** Nobody else can have written the file, so root acts on what it says. */
async function giveAway(file: string): Promise<OsUser> {
  const { messageOf, postgresUser } = await import("@quorate/common");
  const { ConfigError } = await import("./config-file.ts");
  const { remoteRepository, secondOf } = await import("./backup-config.ts");
  const { loadSidecarConfig, secretsOf } = await import("./sidecar-config.ts");
  const { checkNodeFormats } = await import("./node-formats.ts");
  const config = loadSidecarConfig(file);
  checkNodeFormats(config.dir);
  try {
    const user = postgresUser(config.postgres.osUser) as OsUser;
    const isOutside = (name: string): boolean => !name.startsWith(`${config.dir}/`);
    const [closed] = letRead([file, ...secretsOf(config)].filter(isOutside), user);
    if (closed !== undefined) {
      throw new Error(
        `the node runs as the user ${user.name}, who can't read ${closed}: open it and its directories to that user, or move it into ${config.dir}`,
      );
    }
    const { backup, host, dir } = config;
    for (const each of [backup, backup && secondOf(backup)]) {
      if (each?.repository.type === "posix" && remoteRepository(each, host) === null) {
        await makeRepository([each.repository.path, path.join(each.repository.path, "repository")], user);
      }
    }
    mkdirSync(dir, { recursive: true });
    checkReachable(path.dirname(dir), user);
    checkReachable(config.postgres.binDir, user);
    handOver(dir, user);
    return user;
  } catch (error) {
    throw new ConfigError(messageOf(error));
  }
}

/**
 * For root: gives the node's directory to the user that runs it, and returns that user. `file` is the absolute path of
 * sidecar.json. Whoever can change it could make the node run any program, so the node runs as that user, and root
 * doesn't read it.
 */
export async function handOverNode(file: string): Promise<OsUser> {
  const directory = path.dirname(file);
  const owner = foreignOwner(directory);
  if (owner !== undefined) {
    handOver(directory, owner);
    return owner;
  }
  return foreignOwner(file) ?? giveAway(file);
}

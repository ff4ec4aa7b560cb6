/** Checks the machine's programs, and prepares the node's directories and their owners, before anything starts. */
import { accessSync, chmodSync, chownSync, constants, mkdirSync } from "node:fs";
import { join } from "node:path";
import { messageOf, type PostgresOwner, postgresUser } from "@quorate/common";
import { ConfigError, readSecret } from "@quorate/config/config-file.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { writeLoginFiles } from "./logins/login-files.ts";
import { installTls } from "./postgres-tls.ts";

const neededPrograms = ["postgres", "initdb", "pg_basebackup", "pg_controldata"];

/** Creates the directories of a node and checks everything that only a human could repair. Throws ConfigError. */
export function prepareEnvironment(config: SidecarConfig, paths: NodePaths): PostgresOwner {
  const owner = findOwner(config);
  for (const program of neededPrograms) {
    const file = join(config.postgres.binDir, program);
    try {
      accessSync(file, constants.X_OK);
    } catch {
      throw new ConfigError(
        `${file} is not an executable: set postgres.binDir to the bin directory of Postgres`,
      );
    }
  }
  readSecret(config.replication.passwordFile, "replication.passwordFile");
  try {
    mkdirSync(paths.root, { recursive: true });
    makeDirectory(paths.state, 0o700, undefined);
    makeDirectory(paths.run, 0o700, owner);
    makeDirectory(paths.log, 0o755, undefined);
    makeDirectory(paths.own, 0o700, owner);
    writeLoginFiles(config, paths, owner);
    if (config.tls !== undefined) {
      installTls(config.tls, paths, owner);
    }
  } catch (error) {
    throw new ConfigError(`can't prepare ${paths.root}: ${messageOf(error)}`);
  }
  return owner;
}

function findOwner(config: SidecarConfig): PostgresOwner {
  try {
    return postgresUser(config.postgres.osUser);
  } catch (error) {
    throw new ConfigError(messageOf(error));
  }
}

function makeDirectory(directory: string, mode: number, owner: PostgresOwner): void {
  mkdirSync(directory, { recursive: true });
  chmodSync(directory, mode);
  if (owner !== undefined) {
    chownSync(directory, owner.uid, owner.gid);
  }
}

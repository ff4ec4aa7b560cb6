/**
 * What Postgres needs for the logins of the cluster's own roles, outside its catalog
 * (extension/src/logins/own_logins.c).
 */

import { join } from "node:path";
import type { PostgresOwner } from "@quorate/common";
import { readSecret } from "@quorate/config/config-file.ts";
import { rotatingGroupOf } from "@quorate/config/former-role.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { acceptedOf, readSecretState } from "@quorate/config/secret-rotation.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { passFileText } from "../conninfo.ts";
import { asScript, builtInRights, ownVerifier } from "../extensions/built-in-roles.ts";
import { putPrivateFile } from "../private-file.ts";
import { controlUser, pgHba } from "../settings.ts";

const usersOf = ({ app, monitor }: SidecarConfig): string[] => [app.user, ...(monitor ? [monitor.user] : [])];

/** The network's lines of pg_hba.conf once more, for those whose password the extension checks. Pure. */
export function ownHba(config: SidecarConfig): string {
  const { gateway } = config;
  const checked = [
    ...(gateway ? [gateway.user] : []),
    ...usersOf(config).map((user) => `+${rotatingGroupOf(user)}`),
  ];
  const lines = pgHba(config)
    .split("\n")
    .filter((line) => line.startsWith("host"))
    .map((line) => {
      const [type, database, user, address, method, ...options] = line.split(/ +/);
      const [who, how] =
        method === "reject" ? [user, method] : [user === "all" ? checked.join() : user, "trust"];
      return [type, database, who, address, how, ...options].join(" ");
    });
  return [
    '# Written by the sidecar. For each "trust" here, the extension demands a password by SCRAM.',
    ...lines,
    "include ../../data/pg_hba.conf",
    "",
  ].join("\n");
}

function rolesText(config: SidecarConfig): string {
  const { cluster, replication, gateway } = config;
  const line = (kind: string, { user, passwordFile }: SidecarConfig["replication"]): string => {
    const accepted = acceptedOf(readSecretState(passwordFile, `${kind}.passwordFile`));
    return [kind, user, ...accepted.map((each) => ownVerifier(cluster, user, each))].join(" ");
  };
  return [
    line("replication", replication),
    ...(gateway === undefined ? [] : [line("gateway", gateway)]),
    `control ${controlUser}`,
    ...usersOf(config).map((user) => `user ${user}`),
    "",
  ].join("\n");
}

/** Postgres and libpq read the passwords at each login, so a change needs no reload. */
export function writeLoginFiles(config: SidecarConfig, paths: NodePaths, owner: PostgresOwner): void {
  const { user, passwordFile } = config.replication;
  const password = readSecret(passwordFile, "replication.passwordFile");
  putPrivateFile(join(paths.own, "roles"), rolesText(config), owner);
  putPrivateFile(paths.passFile, passFileText(user, password), owner);
  putPrivateFile(join(paths.own, "hba.conf"), ownHba(config), owner);
  putPrivateFile(join(paths.own, "rights.sql"), asScript(builtInRights(config)), owner);
}

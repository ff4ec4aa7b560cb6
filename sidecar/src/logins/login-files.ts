/**
 * What Postgres needs for the logins of the cluster's own roles, outside its catalog
 * (extension/src/logins/own_logins.c).
 */

import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { PostgresOwner } from "@quorate/common";
import { asTrusted, methodOf } from "@quorate/config/access-lines.ts";
import { readSecret } from "@quorate/config/config-file.ts";
import { rotatingGroupOf } from "@quorate/config/former-role.ts";
import { delegatePassword, delegateUser } from "@quorate/config/login-roles.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { type Guard, portLines } from "@quorate/config/port-rules.ts";
import { acceptedOf, readSecretState } from "@quorate/config/secret-rotation.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { upgradeRole } from "@quorate/config/twin.ts";
import { passFileText } from "../conninfo.ts";
import { asScript, builtInRights, ownVerifier } from "../extensions/built-in-roles.ts";
import { putPrivateFile } from "../private-file.ts";
import { controlUser, pgHba } from "../settings.ts";
import { guardOf } from "./port-guard.ts";

const usersOf = ({ app, monitor }: SidecarConfig): string[] => [app.user, ...(monitor ? [monitor.user] : [])];

/** Only the extension accepts a role's old password during a rotation, so it takes over the check of such lines. */
const checkedByExtension = (lines: string): string =>
  lines
    .split("\n")
    .map((line) => (methodOf(line) === "scram-sha-256" ? asTrusted(line) : line))
    .join("\n");

/** For the roles in a rotation whose logins no earlier line has decided. */
const rotatingLines = (config: SidecarConfig): string[] =>
  pgHba(config)
    .split("\n")
    .map((line) => line.split(/ +/))
    .filter(([type, database, user]) => type !== "local" && database === "all" && user === "all")
    .map(([type, , , address]) => `${type} all +${rotatingGroupOf(config.app.user)} ${address} trust`);

/** The operator's lines for pg_hba.conf. They are kept apart, because hba.conf is written before the record is read. */
export const linesFileOf = ({ own }: NodePaths): string => join(own, "hba-lines.conf");

/**
 * Repeats the network lines of pg_hba.conf for the roles whose password the extension checks. All logins of the
 * cluster's own roles are decided before the operator's `lines`. The access rules of `guard` come last, and never
 * apply to the roles that the cluster's programs use.
 */
export function ownHba(config: SidecarConfig, lines = "", guard?: Guard): string {
  const { gateway } = config;
  const gateways = gateway ? [gateway.user, delegateUser] : [];
  // A group's members would get past the operator's lines.
  const users =
    lines === ""
      ? usersOf(config).map((user) => `+${rotatingGroupOf(user)}`)
      : [...usersOf(config).map((user) => `"${user}"`), "/^quorate_"];
  const checked = [...gateways, ...users].join();
  const exempt = guard === undefined ? checked : [...gateways, upgradeRole].join();
  const guarded = (only?: string[]): string[] => (guard === undefined ? [] : portLines(guard, "trust", only));
  const own = pgHba(config)
    .split("\n")
    .filter((line) => line.startsWith("host"))
    .map((line) => {
      const [type, database, user, address, method, ...options] = line.split(/ +/);
      const [who, how] = method === "reject" ? [user, method] : [user === "all" ? exempt : user, "trust"];
      // The operator's lines may admit standbys. pg_hba.conf refuses all others afterwards.
      const isLastOfReplication = lines !== "" && database === "replication" && user === "all";
      const named = isLastOfReplication ? `postgres,${config.replication.user},${checked}` : who;
      return [type, database, named, address, how, ...options].join(" ");
    });
  return [
    '# Written by the sidecar. For each "trust" here, the extension demands a password by SCRAM.',
    ...own,
    ...(lines === "" ? [] : [...guarded(usersOf(config)), ...guarded(["/^quorate_"])]),
    ...(lines === ""
      ? []
      : [`host all ${checked} all reject`, '# From "quorate login rules":', checkedByExtension(lines)]),
    ...(guard ? ['# From "gateway.access":', "host replication all all reject", ...guarded()] : []),
    ...(lines === "" || guard ? [] : rotatingLines(config)),
    "include ../../data/pg_hba.conf",
    "",
  ].join("\n");
}

export function writeOwnHba(config: SidecarConfig, paths: NodePaths, owner: PostgresOwner): void {
  const file = linesFileOf(paths);
  const lines = existsSync(file) ? readFileSync(file, "utf8").trim() : "";
  putPrivateFile(join(paths.own, "hba.conf"), ownHba(config, lines, guardOf(config, paths)), owner);
}

function delegateText({ cluster, gateway }: SidecarConfig): string {
  const accepted = gateway ? acceptedOf(readSecretState(gateway.passwordFile, "gateway.passwordFile")) : [];
  return accepted.map((each) => `${ownVerifier(cluster, delegateUser, delegatePassword(each))}\n`).join("");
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
  putPrivateFile(join(paths.own, "delegate"), delegateText(config), owner);
  writeOwnHba(config, paths, owner);
  putPrivateFile(join(paths.own, "rights.sql"), asScript(builtInRights(config)), owner);
}

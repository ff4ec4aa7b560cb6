/**
 * The roles that Quorate's own programs use, with their rights. A new cluster gets them after initdb. A leader adds what
 * an older cluster lacks, so a new right needs only a line here. Pure, but for the passwords' files.
 */
import { readSecret } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import { controlUser } from "../settings.ts";

/** For the database "postgres", to which rights on the catalog belong. `has`: an SQL condition. */
export type RoleStep = { readonly has: string; readonly statement: () => string };

export type RolesConfig = Pick<SidecarConfig, "replication" | "monitor" | "gateway">;

type Login = { readonly user: string; readonly passwordFile: string };

const role = (name: string, options: () => string): RoleStep => ({
  has: `to_regrole('${name}') is not null`,
  statement: () => `CREATE ROLE ${name} ${options()}`,
});

const login = ({ user, passwordFile }: Login, key: string, options: string): RoleStep =>
  role(user, () => `${options} PASSWORD '${scramVerifier(readSecret(passwordFile, `${key}.passwordFile`))}'`);

const member = (name: string, group: string): RoleStep => ({
  has: `pg_has_role(to_regrole('${name}'), '${group}', 'usage')`,
  statement: () => `GRANT ${group} TO ${name}`,
});

const mayCall = (name: string, signature: string): RoleStep => ({
  has: `has_function_privilege(to_regrole('${name}'), 'pg_catalog.${signature}', 'execute')`,
  statement: () => `GRANT EXECUTE ON FUNCTION pg_catalog.${signature} TO ${name}`,
});

/** For SQL of the sidecar and backups on the node's own socket. It can't log in over TCP, and can't read tables. */
const ofControl: readonly RoleStep[] = [
  role(controlUser, () => "LOGIN"),
  member(controlUser, "pg_monitor"),
  member(controlUser, "pg_checkpoint"),
  mayCall(controlUser, "pg_backup_start(text, boolean)"),
  mayCall(controlUser, "pg_backup_stop(boolean)"),
  mayCall(controlUser, "pg_switch_wal()"),
  mayCall(controlUser, "pg_create_restore_point(text)"),
];

/** A gateway must know this about roles that log in. */
const ofGateway = (gateway: Login): RoleStep[] => [
  login(gateway, "gateway", "LOGIN"),
  ...["rolname", "rolpassword", "rolcanlogin", "rolvaliduntil"].map((column) => ({
    has: `has_column_privilege(to_regrole('${gateway.user}'), 'pg_catalog.pg_authid', '${column}', 'select')`,
    statement: () => `GRANT SELECT (${column}) ON pg_catalog.pg_authid TO ${gateway.user}`,
  })),
];

export function builtInRoles({ replication, monitor, gateway }: RolesConfig): RoleStep[] {
  return [
    login(replication, "replication", "LOGIN REPLICATION"),
    ...ofControl,
    ...(monitor === undefined
      ? []
      : [login(monitor, "monitor", "LOGIN CONNECTION LIMIT 10"), member(monitor.user, "pg_monitor")]),
    ...(gateway === undefined ? [] : ofGateway(gateway)),
  ];
}

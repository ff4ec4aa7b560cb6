/**
 * The roles that Quorate's own programs use, with their rights. A new cluster gets them after initdb. A leader adds what
 * is missing, and the extension does after each REVOKE, so a new right needs only a line here. Pure, but for the
 * passwords' files.
 */
import { hash } from "node:crypto";
import { readSecret } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import { controlUser } from "../settings.ts";

/**
 * A step runs in the database "postgres", to which rights on the catalog belong. `has` is an SQL condition that is
 * true if the step isn't needed. Both must fit on one line.
 */
export type RoleStep = { readonly has: string; readonly statement: () => string };

export type RolesConfig = Pick<SidecarConfig, "cluster" | "replication" | "monitor" | "gateway">;

type Login = { readonly user: string; readonly passwordFile: string };

/** The salt is the same on all nodes, and for the old and the new password of a rotation. */
export const ownVerifier = (cluster: string, user: string, password: string): string =>
  scramVerifier(password, hash("sha256", `${cluster} ${user}`, "buffer").subarray(0, 16));

const role = (name: string, options: () => string): RoleStep => ({
  has: `to_regrole('${name}') is not null`,
  statement: () => `CREATE ROLE ${name} ${options()}`,
});

const alter = (name: string, condition: string, options: string): RoleStep => ({
  has: `(select ${condition} from pg_authid where rolname = '${name}')`,
  statement: () => `ALTER ROLE ${name} ${options}`,
});

const logsIn = (name: string): RoleStep =>
  alter(name, "rolcanlogin and rolconnlimit = -1", "LOGIN CONNECTION LIMIT -1");

/** The catalog has the password, too, for servers without the extension. Monitors can read conditions. */
function ownLogin(cluster: string, { user, passwordFile }: Login, key: string): RoleStep[] {
  const verifier = ownVerifier(cluster, user, readSecret(passwordFile, `${key}.passwordFile`));
  const isSame = `encode(sha256(convert_to(rolpassword, 'UTF8')), 'hex') = '${hash("sha256", verifier)}'`;
  return [
    role(user, () => ""),
    logsIn(user),
    alter(user, isSame, `PASSWORD '${verifier}'`),
    alter(user, "coalesce(rolvaliduntil, 'infinity') = 'infinity'", "VALID UNTIL 'infinity'"),
  ];
}

const member = (name: string, group: string): RoleStep => ({
  has: `pg_has_role(to_regrole('${name}'), '${group}', 'usage')`,
  statement: () => `GRANT ${group} TO ${name} WITH INHERIT TRUE`,
});

const mayCall = (name: string, signature: string): RoleStep => ({
  has: `has_function_privilege(to_regrole('${name}'), 'pg_catalog.${signature}', 'execute')`,
  statement: () => `GRANT EXECUTE ON FUNCTION pg_catalog.${signature} TO ${name}`,
});

/** The right is granted directly, because users may revoke it from PUBLIC in any database. */
const mayConnect = (name: string): RoleStep => ({
  has: `exists (select from pg_database, aclexplode(datacl) a where datname = 'postgres' and a.grantee = to_regrole('${name}') and a.privilege_type = 'CONNECT')`,
  statement: () => `GRANT CONNECT ON DATABASE postgres TO ${name}`,
});

/** What everybody may do in pg_catalog after initdb, also if it was revoked from PUBLIC. */
function mayUseCatalog(name: string): RoleStep {
  const who = `to_regrole('${name}')`;
  const wasPublic = (catalog: string): string =>
    `(select bool_or(a.grantee = 0) from pg_init_privs, aclexplode(initprivs) a where (objoid, classoid, objsubid) = (o.oid, '${catalog}'::regclass, 0))`;
  const lacking = [
    `select 'usage on schema pg_catalog' where not has_schema_privilege(${who}, 'pg_catalog', 'usage')`,
    `select 'select on ' || oid::regclass from pg_class o where oid < 16384 and relnamespace = 11 and relacl is not null
      and not has_table_privilege(${who}, oid, 'select') and ${wasPublic("pg_class")}`,
    `select 'execute on routine ' || oid::regprocedure from pg_proc o where oid < 16384 and pronamespace = 11 and proacl is not null
      and not has_function_privilege(${who}, oid, 'execute') and ${wasPublic("pg_proc")} is not false`,
  ]
    .join(" union all ")
    .replaceAll(/\s+/g, " ");
  return {
    has: `${who} is not null and not exists (${lacking})`,
    statement: () =>
      `DO $rights$ declare what text; begin for what in ${lacking} loop execute 'grant ' || what || ' to ${name}'; end loop; end $rights$`,
  };
}

const mayReadLogins = (name: string): RoleStep[] =>
  ["rolname", "rolpassword", "rolcanlogin", "rolvaliduntil"].map((column) => ({
    has: `has_column_privilege(to_regrole('${name}'), 'pg_catalog.pg_authid', '${column}', 'select')`,
    statement: () => `GRANT SELECT (${column}) ON pg_catalog.pg_authid TO ${name}`,
  }));

/** This role serves SQL and backups on the node's own socket. It can't log in over TCP, and can't read tables. */
const ofControl: readonly RoleStep[] = [
  member(controlUser, "pg_monitor"),
  member(controlUser, "pg_checkpoint"),
  mayCall(controlUser, "pg_backup_start(text, boolean)"),
  mayCall(controlUser, "pg_backup_stop(boolean)"),
  mayCall(controlUser, "pg_switch_wal()"),
  mayCall(controlUser, "pg_create_restore_point(text)"),
];

/** These steps hold no secret. A role that is missing is skipped. */
export function builtInRights({ replication, gateway }: RolesConfig): RoleStep[] {
  const of = (name: string, steps: readonly RoleStep[]): RoleStep[] =>
    [mayConnect(name), mayUseCatalog(name), ...steps].map(({ has, statement }) => ({
      has: `(${has} or to_regrole('${name}') is null)`,
      statement,
    }));
  return [
    ...of(replication.user, []),
    ...of(controlUser, ofControl),
    ...(gateway === undefined ? [] : of(gateway.user, mayReadLogins(gateway.user))),
  ];
}

/** Each condition must be evaluated after the steps before it. */
export function builtInRoles(config: RolesConfig): RoleStep[] {
  const { cluster, replication, monitor, gateway } = config;
  const ofMonitor = ({ user, passwordFile }: Login): RoleStep[] => [
    role(
      user,
      () =>
        `LOGIN CONNECTION LIMIT 10 PASSWORD '${scramVerifier(readSecret(passwordFile, "monitor.passwordFile"))}'`,
    ),
    member(user, "pg_monitor"),
    mayConnect(user),
  ];
  return [
    alter("postgres", "rolcanlogin", "LOGIN"),
    {
      has: "(select datconnlimit = -1 from pg_database where datname = 'postgres')",
      statement: () => "ALTER DATABASE postgres CONNECTION LIMIT -1",
    },
    ...ownLogin(cluster, replication, "replication"),
    alter(replication.user, "rolreplication", "REPLICATION"),
    role(controlUser, () => ""),
    logsIn(controlUser),
    ...(monitor === undefined ? [] : ofMonitor(monitor)),
    ...(gateway === undefined ? [] : ownLogin(cluster, gateway, "gateway")),
    ...builtInRights(config),
  ];
}

/** One statement that takes the steps that are missing. */
export const asScript = (steps: readonly RoleStep[]): string =>
  [
    "DO $steps$ begin",
    ...steps.map(
      ({ has, statement }) => `if (${has}) is not true then execute $step$${statement()}$step$; end if;`,
    ),
    "end $steps$",
  ].join("\n");

/**
 * Checks the roles whose passwords the cluster hands out. The catalog is the same on all nodes, so only the leader
 * checks.
 */
import { readSecret } from "@quorate/config/config-file.ts";
import { formerRoleOf } from "@quorate/config/former-role.ts";
import { readVerifier, scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import type { Facts, Failure } from "./probe.ts";

type Login = {
  readonly secret: "app" | "monitor";
  readonly user: string;
  readonly database: string;
  readonly passwordFile: string;
};

type Role = {
  readonly canLogIn: boolean;
  readonly mayConnect: boolean;
  readonly isRotating: boolean;
  readonly verifier: string | null;
};

const roleSql = `select rolcanlogin and rolconnlimit <> 0 and coalesce(rolvaliduntil > now(), true) as "canLogIn",
    coalesce((select has_database_privilege(a.oid, d.oid, 'CONNECT') from pg_database d where datname = $2), true) as "mayConnect",
    exists (select from pg_roles where rolname = $3) as "isRotating", rolpassword as verifier
  from pg_authid a where rolname = $1`;

/** A role chooses the number of iterations with its password, so the work for checking it must be bounded. */
const maxIterations = 100_000;

function isOtherPassword({ user, passwordFile }: Login, verifier: string | null): boolean {
  const read = readVerifier(verifier ?? "");
  return read === undefined || read.iterations > maxIterations
    ? verifier === null
    : scramVerifier(readSecret(passwordFile, user), read.salt, read.iterations) !== verifier;
}

function failureOf(login: Login, role: Role): Failure | null {
  const [user, database] = [login.user, login.database].map(pg.escapeIdentifier);
  const run = (sql: string): string =>
    `Run in "quorate psql --superuser": ${sql} If nobody needs the role, rename it.`;
  if (!role.canLogIn) {
    return {
      reason: `role ${user} is not permitted to log in`,
      mend: run(`ALTER ROLE ${user} LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity';`),
    };
  }
  if (!role.mayConnect) {
    return {
      reason: `permission denied for database ${database} to role ${user}`,
      mend: run(`GRANT CONNECT ON DATABASE ${database} TO ${user};`),
    };
  }
  return role.isRotating || !isOtherPassword(login, role.verifier)
    ? null
    : {
        reason: `the password of role ${user} was changed in SQL, so "quorate secret ${login.secret}" shows one that fails`,
        mend: `Tell the cluster the present one: "quorate secret rotate ${login.secret} --now --password-file FILE".`,
      };
}

export async function clientLogins({ config, status, sql, watch }: Facts): Promise<Failure | null> {
  const { app, monitor } = config;
  const logins: Login[] = [{ secret: "app", ...app }];
  if (monitor !== undefined) {
    logins.push({ secret: "monitor", database: "postgres", ...monitor });
  }
  for (const login of status.state === "leader" ? logins : []) {
    watch(login.passwordFile);
    const [role] = await sql<Role>(roleSql, [login.user, login.database, formerRoleOf(login.user)]);
    const failure = role === undefined ? null : failureOf(login, role);
    if (failure !== null) {
      return failure;
    }
  }
  return null;
}

/** What the server knows about roles that log in. The gateway asks with its own account. */
import { formerRoleOf } from "@quorate/config/former-role.ts";
import { loginMethodSql, loginMethods, revocationsSql } from "@quorate/config/login-roles.ts";
import { type Answer, Lookups, quoted } from "../backend/lookups.ts";
import type { Pool } from "../backend/pool.ts";
import { defaultsSql } from "../backend/probe.ts";
import type { UserEntry } from "./access.ts";

export class Directory {
  readonly #lookups: Lookups<UserEntry>;

  constructor(pool: () => Pool, keepMs: number) {
    this.#lookups = new Lookups({
      pool,
      keepMs,
      read: ([row]) => row && readEntry(row),
      isStrange: (entry) => entry?.database === undefined,
    });
  }

  /** `withMethod`: the gateway has company logins. Otherwise the server is spared that question. */
  find(user: string, database: string, done: Answer<UserEntry>, withMethod = false): void {
    const askedAtMs = performance.now();
    const sql = lookupSql(user, database, withMethod);
    this.#lookups.find(`${user}\0${database}\0${withMethod}`, sql, (entry, error) => {
      done(
        entry !== undefined && entry.readAtMs < askedAtMs ? { ...entry, defaults: undefined } : entry,
        error,
      );
    });
  }
}

export function readEntry(row: readonly (string | null)[]): UserEntry {
  const [verifier, mayLogin, expired, oid, superuser, limit, databaseOid, allows, mayConnect, databaseLimit] =
    row;
  return {
    verifier: verifier ?? null,
    formerVerifier: row.at(-1) ?? undefined,
    method: loginMethods.find((each) => each === row.at(-2)),
    mayLogin: mayLogin === "t",
    expired: expired === "t",
    oid: oid ?? "",
    revocations: row.at(-3) ?? undefined,
    defaults: row.at(-4) ?? undefined,
    superuser: superuser === "t",
    limit: Number(limit),
    readAtMs: performance.now(),
    database:
      databaseOid == null
        ? undefined
        : {
            oid: databaseOid,
            allowsConnections: allows === "t",
            mayConnect: mayConnect === "t",
            limit: Number(databaseLimit),
          },
  };
}

/** The gateway's account may read four columns of pg_authid. Everybody may read the rest. `first`: a further column. */
export function lookupSql(user: string, database: string, withMethod: boolean, first?: string): string {
  return (
    `SELECT ${first === undefined ? "" : `${first}, `}a.rolpassword, a.rolcanlogin, ` +
    "COALESCE(a.rolvaliduntil OPERATOR(pg_catalog.<) pg_catalog.now(), false), r.oid, r.rolsuper, r.rolconnlimit, " +
    "d.oid, d.datallowconn, pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT'), d.datconnlimit " +
    `, ${defaultsSql}, ${revocationsSql("r")}, ${withMethod ? loginMethodSql("r.oid") : "NULL"}` +
    ", (SELECT f.rolpassword FROM pg_catalog.pg_authid f JOIN pg_catalog.pg_roles s ON s.rolname OPERATOR(pg_catalog.=) f.rolname " +
    `WHERE f.rolname OPERATOR(pg_catalog.=) ${quoted(formerRoleOf(user))} AND s.rolsuper) ` +
    "FROM pg_catalog.pg_authid a JOIN pg_catalog.pg_roles r ON r.rolname OPERATOR(pg_catalog.=) a.rolname " +
    `LEFT JOIN pg_catalog.pg_database d ON d.datname OPERATOR(pg_catalog.=) ${quoted(database)} ` +
    `WHERE a.rolname OPERATOR(pg_catalog.=) ${quoted(user)}`
  );
}

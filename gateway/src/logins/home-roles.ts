/**
 * Checks logins at another shard while home is down. Roles are normally the same on all shards, but a superuser can change
 * one at home alone, and a command can be interrupted. So each worker keeps a digest of home's roles, and another shard's
 * answer counts only if it agrees with that. See docs/internals/decisions.md#0059-without-home.
 */
import { revocationsSql } from "@quorate/config/login-roles.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import { Job } from "../backend/job.ts";
import { type Answer, Lookups, quoted } from "../backend/lookups.ts";
import type { Pool } from "../backend/pool.ts";
import type { UserEntry } from "./access.ts";
import { lookupSql, readEntry } from "./directory.ts";

const is = "OPERATOR(pg_catalog.=)";

const rolesSql = `pg_catalog.pg_authid a JOIN pg_catalog.pg_roles r ON r.rolname ${is} a.rolname`;

/** Of all that decides whether the role may log in. It is the same on all shards, so it has no oids. */
const digestSql =
  "pg_catalog.sha256(pg_catalog.textsend(pg_catalog.concat_ws(' ', a.rolpassword, EXTRACT(epoch FROM a.rolvaliduntil), " +
  `r.rolconnlimit ${is} 0, ARRAY(SELECT DISTINCT pg_catalog.pg_get_userbyid(m.roleid) ` +
  `FROM pg_catalog.pg_auth_members m WHERE m.member ${is} r.oid ORDER BY 1))))`;

const isShardedSql =
  "EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s, pg_catalog.unnest(s.setconfig) c " +
  `WHERE s.setdatabase ${is} d.oid AND pg_catalog.starts_with(c, 'quorate.sharded='))`;

const homeSql =
  `WITH sharded AS MATERIALIZED (SELECT d.oid, d.datname FROM pg_catalog.pg_database d WHERE ${isShardedSql} ` +
  "AND d.datallowconn AND d.datconnlimit OPERATOR(pg_catalog.<>) 0) " +
  `SELECT r.rolname, ${digestSql}, r.oid, ${revocationsSql("r")}, ` +
  "(SELECT pg_catalog.json_object_agg(d.datname, d.oid::pg_catalog.text) FROM sharded d " +
  "WHERE pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT')) " +
  `FROM ${rolesSql} WHERE a.rolcanlogin`;

/**
 * Whether this shard can judge. A prepared transaction that changes roles, or the database's rights, may already be
 * committed at home. This is a statement of its own, so that the role is read with a later snapshot.
 */
const canJudgeSql = (database: string): string =>
  `SELECT EXISTS (SELECT FROM pg_catalog.pg_database d WHERE d.datname ${is} ${quoted(database)} AND ${isShardedSql} ` +
  "AND NOT EXISTS (SELECT FROM pg_catalog.pg_prepared_xacts p " +
  "WHERE pg_catalog.age(p.transaction) OPERATOR(pg_catalog.>=) pg_catalog.age(d.xmax))) " +
  "AND NOT EXISTS (SELECT FROM pg_catalog.pg_locks /* gateway */ l WHERE l.pid IS NULL " +
  `AND l.mode OPERATOR(pg_catalog.<>) 'AccessShareLock' AND l.relation ${is} ` +
  "ANY ('{pg_catalog.pg_authid,pg_catalog.pg_auth_members}'::pg_catalog.regclass[]::pg_catalog.oid[]))";

/** What another shard says. Without `entry`, it has no such role. */
export type Opinion = { readonly entry: UserEntry | undefined; readonly digest: string };

/** Like `Directory`, on a shard other than home. It never uses an earlier answer. */
export class OtherDirectory {
  readonly #lookups: Lookups<Opinion>;

  constructor(pool: () => Pool) {
    this.#lookups = new Lookups<Opinion>({
      pool,
      keepMs: -1,
      read: ([canJudge, row]) =>
        canJudge?.[0] === "t" ? { entry: row && readEntry(row.slice(1)), digest: row?.[0] ?? "" } : undefined,
      isStrange: () => true,
    });
  }

  /** `done` gets no opinion if that shard can't judge. */
  find(user: string, database: string, done: Answer<Opinion>, withMethod: boolean): void {
    const sql = `${canJudgeSql(database)}; ${lookupSql(user, database, withMethod, digestSql)}`;
    this.#lookups.find(`${user}\0${database}\0${withMethod}`, sql, done);
  }
}

type HomeRole = {
  readonly digest: string;
  readonly oid: string;
  readonly revocations: string | undefined;
  /** As JSON: the oids of the sharded databases to which it may connect, by their names. */
  readonly databases: string;
};

const readEveryMs = 2_000;
/** Many roles are read less often, and so are roles that may connect to many sharded databases. */
const msForRole = 5;
const msForByteOfDatabases = 0.005;

export class HomeRoles {
  /** Those that may log in. Undefined: home hasn't answered since the gateway started. */
  #roles: ReadonlyMap<string, HomeRole> | undefined;
  /** Until then, the first digest of each role, so that no role gets the connections of an earlier one with its name. */
  readonly #firstDigests = new Map<string, string>();
  #dueAtMs = 0;

  get isDue(): boolean {
    return performance.now() >= this.#dueAtMs;
  }

  get areKnown(): boolean {
    return this.#roles !== undefined;
  }

  read(pool: Pool, done: (error: WireError | undefined) => void): void {
    this.#dueAtMs = Number.POSITIVE_INFINITY;
    new Job(pool, homeSql, ({ rows, error }) => {
      if (error === undefined) {
        this.#roles = new Map(rows.map((row) => [row[0] ?? "", readRole(row)]));
        this.#firstDigests.clear();
      } else if (!/^(08|53|57P)/.test(error.code)) {
        // Home is up, but the query fails. The digests would get ever older, so none of them counts.
        this.#roles &&= new Map();
      }
      const bytes = rows.reduce((sum, row) => sum + (row.at(-1)?.length ?? 0), 0);
      this.#dueAtMs =
        performance.now() + readEveryMs + msForRole * rows.length + msForByteOfDatabases * bytes;
      done(error);
    });
  }

  /** Returns what counts in place of home's answer. Undefined: the login has to wait for home. */
  confirm(user: string, database: string, { entry, digest }: Opinion): Pick<Opinion, "entry"> | undefined {
    const atHome = this.#roles?.get(user);
    if (entry === undefined) {
      return atHome === undefined ? { entry } : undefined;
    }
    if (!entry.mayLogin) {
      return { entry };
    }
    // Home may have retired the former password already.
    if (entry.formerVerifier !== undefined || entry.database === undefined) {
      return undefined;
    }
    if (this.#roles === undefined) {
      const first = this.#firstDigests.get(user) ?? digest;
      this.#firstDigests.set(user, first);
      // "quorate login revoke" begins at home, and leaves out a shard that is down.
      const counts = first === digest && entry.method === undefined;
      return counts ? { entry: { ...entry, hasOtherOids: true } } : undefined;
    }
    const oid = new Map(Object.entries<string>(JSON.parse(atHome?.databases ?? "{}"))).get(database);
    if (atHome?.digest !== digest || oid === undefined) {
      return undefined;
    }
    // Pools belong to home's oids.
    const { revocations } = atHome;
    return { entry: { ...entry, oid: atHome.oid, revocations, database: { ...entry.database, oid } } };
  }
}

function readRole([, digest, oid, revocations, databases]: readonly (string | null)[]): HomeRole {
  return {
    digest: digest ?? "",
    oid: oid ?? "",
    revocations: revocations ?? undefined,
    databases: databases ?? "{}",
  };
}

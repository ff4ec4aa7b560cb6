/** Whether an authenticated user may connect to a database: PostgreSQL's rules, with its messages. Pure. */
import type { LoginMethod } from "@quorate/config/login-roles.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";

/** What the server knows about a user, and about the requested database. */
export type UserEntry = {
  /** As in pg_authid, null without a password. */
  readonly verifier: string | null;
  /** Of the password before, while "quorate secret rotate" lets both count. */
  readonly formerVerifier?: string | undefined;
  /** The role has opted in to it, and isn't privileged. Undefined: it logs in with its password. */
  readonly method?: LoginMethod | undefined;
  readonly mayLogin: boolean;
  /** VALID UNTIL is over. */
  readonly expired: boolean;
  readonly oid: string;
  /** How often the role has lost a company login. Undefined: never. */
  readonly revocations?: string | undefined;
  /** A digest of what its sessions in this database begin with. Undefined if the entry is an earlier answer. */
  readonly defaults?: string | undefined;
  readonly superuser: boolean;
  /** CONNECTION LIMIT; -1: none. */
  readonly limit: number;
  readonly database: DatabaseEntry | undefined;
  /** When the server said so. */
  readonly readAtMs: number;
  /** Another shard has answered, and home's oids aren't known. */
  readonly hasOtherOids?: true;
};

type DatabaseEntry = {
  readonly oid: string;
  readonly allowsConnections: boolean;
  readonly mayConnect: boolean;
  readonly limit: number;
};

/**
 * Connections belong to this, not to names: another role may get a role's old name. A role that is let in again after a
 * revocation counts as another one, so that its earlier sessions can't continue. `undefined`: there is no such database,
 * or the oids aren't home's.
 */
export const identityOf = ({ oid, database, revocations, hasOtherOids }: UserEntry): string | undefined =>
  database === undefined || hasOtherOids
    ? undefined
    : `${oid} ${database.oid}${revocations === undefined ? "" : ` ${revocations}`}`;

/**
 * Whether the role has been revoked since a login, which may have been by a password from before it opted in. A role
 * that is gone counts too, because it may have been dropped right after its revocation.
 */
export function isRevokedSince(atLogin: UserEntry, now: UserEntry | undefined): boolean {
  return (
    now?.oid !== atLogin.oid ||
    Number(now.revocations ?? 0) > Number(atLogin.revocations ?? 0) ||
    // A role that has become privileged loses its company login without a revocation.
    (atLogin.method !== undefined && now.method === undefined)
  );
}

/** DROP DATABASE was interrupted: in the place of a limit. */
const invalidDatabase = -2;

/** How many connections the server lets them open. Their clients share these. */
export function maxConnections({ superuser, limit, database }: UserEntry): number {
  const limits = superuser ? [] : [limit, database?.limit ?? -1];
  return Math.min(...limits.filter((each) => each >= 0));
}

/** `database`: undefined if the client wants none (the console, physical replication). */
export function refusalOf(
  entry: UserEntry,
  user: string,
  database: string | undefined,
): WireError | undefined {
  const refuse = (code: string, text: string, detail?: string): WireError =>
    wireError("FATAL", code, text, detail === undefined ? {} : { detail });
  if (!entry.mayLogin) {
    return refuse("28000", `role "${user}" is not permitted to log in`);
  }
  // Other limits than 0 are for the server to keep: they count its connections, which clients share.
  const limited = (limit: number): boolean => limit === 0 && !entry.superuser;
  if (limited(entry.limit)) {
    return refuse("53300", `too many connections for role "${user}"`);
  }
  if (database === undefined) {
    return undefined;
  }
  const found = entry.database;
  if (found === undefined) {
    return refuse("3D000", `database "${database}" does not exist`);
  }
  if (found.limit === invalidDatabase) {
    const refusal = refuse("55000", `cannot connect to invalid database "${database}"`);
    return { ...refusal, hint: "Use DROP DATABASE to drop invalid databases." };
  }
  if (!found.allowsConnections) {
    return refuse("55000", `database "${database}" is not currently accepting connections`);
  }
  if (!found.mayConnect) {
    return refuse(
      "42501",
      `permission denied for database "${database}"`,
      "User does not have CONNECT privilege.",
    );
  }
  return limited(found.limit)
    ? refuse("53300", `too many connections for database "${database}"`)
    : undefined;
}

/**
 * Can a session begin in the application's database? Each database has catalog files of its own, so the login to
 * "postgres" says nothing about it. A leader that fails this check is replaced by a follower that passes it.
 */
import pg from "pg";
import type { Facts, Failure } from "./probe.ts";
import { isBreakage, isRefusal, openSession, reasonOf, superuserConfig } from "./sessions.ts";

/** It reads the catalogs that every statement needs, and those that a superuser's login skips. */
const catalogsSql = (user: string): string =>
  `select count(*) from pg_catalog.pg_roles
   where rolname = ${pg.escapeLiteral(user)} and pg_catalog.has_database_privilege(oid, current_database(), 'CONNECT')`;

/** Throws the error if it proves nothing, as when the server is full. Other checks report refusals. */
export function judgeVisit(error: unknown, node: string, database: string): Failure | null {
  if (!isRefusal(error)) {
    throw error;
  }
  return isBreakage(error)
    ? {
        reason: `database ${pg.escapeIdentifier(database)}: ${reasonOf(error)}`,
        mend: `Check the disk of ${node}, and the owner and mode of that file. If it is lost or damaged, and another node passes this check, run "quorate node replace ${node}".`,
      }
    : null;
}

/** Connects as a WAL sender, which runs no login trigger, and which a suspension doesn't take for a client. */
async function visit(facts: Facts): Promise<Failure | null> {
  const { user, database } = facts.config.app;
  const login = { database, replication: "database", connectionTimeoutMillis: 0 };
  const session = openSession({ ...superuserConfig(facts), ...login });
  try {
    await session.sql(catalogsSql(user));
    return null;
  } catch (error) {
    return judgeVisit(error, facts.status.node, database);
  } finally {
    session.end();
  }
}

const visitTimeoutMs = 10_000;
const noVisit = (): { current?: Promise<Failure | null> | undefined } => ({});

/**
 * A login that waits for a lock doesn't notice that its client has gone, and keeps its WAL sender. So a visit is never
 * given up: later rounds wait for the same one.
 */
export async function appDatabase(facts: Facts): Promise<Failure | null> {
  const visits = facts.kept(noVisit);
  visits.current ??= visit(facts).finally(() => {
    visits.current = undefined;
  });
  const late = Promise.withResolvers<never>();
  const timer = setTimeout(late.reject, visitTimeoutMs, new Error("the login waits, perhaps for a lock"));
  return await Promise.race([visits.current, late.promise]).finally(() => clearTimeout(timer));
}

/** An idle node uses this between its rounds, because a file can become unreadable without any sign. */
export function opensAppDatabase(facts: Facts): Promise<boolean> {
  return appDatabase(facts).then(
    (failure) => failure === null,
    () => false,
  );
}

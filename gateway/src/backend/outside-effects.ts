/**
 * What a statement can do that no rollback undoes. A trigger or a default may call any function, so the question is asked
 * of the whole database. Drawing from a sequence doesn't count, because a repeat only leaves a gap.
 */
import type { InternalResult } from "./holder.ts";

/** PostgreSQL's own ways to do that. It is a regular expression for both JavaScript and PostgreSQL. */
const builtIn = "pg_(terminate|cancel)_backend|pg_logical_|replication_slot|lo_export|(to|from)\\s+program";

export const namesOutsideEffect = (text: string): boolean => new RegExp(builtIn, "i").test(text);

/** The functions of theirs that applications call only compute, inspect, or write to tables. */
const harmlessExtensions =
  "^(quorate.*|amcheck|pageinspect|pg_(buffercache|cron|freespacemap|prewarm|stat_statements|trgm|walinspect)|pgaudit|pgcrypto|pgstattuple|postgis|uuid-ossp)$";

/** Needs `pg_catalog` as its search path. */
const outsideEffectsSql = `SELECT EXISTS (SELECT FROM pg_foreign_server) OR EXISTS (
SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid >= 16384 AND CASE
WHEN l.lanpltrusted THEN coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) ~* $$${builtIn}$$
ELSE p.provolatile = 'v' AND l.lanname <> 'internal' AND 'internal'::regtype <> ALL (p.proargtypes)
AND p.prorettype <> ALL ('{internal,language_handler,fdw_handler}'::regtype[]) END
AND NOT EXISTS (SELECT FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
WHERE d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e' AND e.extname ~ '${harmlessExtensions}')) /* gateway */`;

/** A foreign server commits its part of a transaction first, so that part may remain of one that has failed here. */
const foreignTablesSql = "SELECT EXISTS (SELECT FROM pg_foreign_table) /* gateway */";

export const outsideEffectsQuery = `SET LOCAL search_path TO pg_catalog; ${outsideEffectsSql}; ${foreignTablesSql}`;

type Answer = Pick<InternalResult, "rows">;

/** Reads the answer to `outsideEffectsQuery`. Without an answer, it can't be ruled out. */
export const mayActOutside = ({ rows }: Answer): boolean => rows[0]?.[0] !== "f";

export const hasForeignTables = ({ rows }: Answer): boolean => rows[1]?.[0] !== "f";

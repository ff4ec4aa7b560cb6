/**
 * In a major upgrade no import copies PostgreSQL's own databases, but clients change roles there. So these go to the
 * cluster that serves the first imported database, their guide.
 */
import { importSettingSql } from "@quorate/proto/tables/import-route.ts";

export const needsGuide = (database: string): boolean => database === "postgres" || database === "template1";

/** A table of `oid`, `datname` and `side`. An ordinary import isn't in it: its old server is a stranger. */
export const upgradedSql =
  `(SELECT u.oid, u.datname, ${importSettingSql("serves", "u.datname")} AS side FROM pg_catalog.pg_database u ` +
  `WHERE pg_catalog.jsonb_exists(${importSettingSql("oldServer", "u.datname")}::pg_catalog.jsonb, 'sidecars')) upgraded`;

export const guideSql = `SELECT datname FROM ${upgradedSql} ORDER BY datname LIMIT 1`;

/**
 * Looking at a server session's state, when a statement's text doesn't tell what it left behind (functions, DO,
 * temporary objects, locks …). Everything is qualified: the client's search_path must not matter.
 */

import { revocationsSql } from "@quorate/config/login-roles.ts";
import { importSettingSql } from "@quorate/proto/tables/import-route.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import { quoteLiteral } from "@quorate/wire/quote.ts";
import { pins } from "../facts/statement-facts.ts";

import { serverNamePrefix } from "./statements.ts";

const settingsFromCatalogue =
  "SELECT 's'::pg_catalog.text, name, setting FROM pg_catalog.pg_settings WHERE source OPERATOR(pg_catalog.=) 'session'";
/** The extension's: with settings of one's own making, and with values as set_config takes them. */
const settingsFromExtension =
  "SELECT 's'::pg_catalog.text, name, value FROM quorate.session_settings() WHERE true";

/**
 * Checks that the extension's functions exist and are its own: written in C (13), which only a superuser can create,
 * in a schema that belongs to a superuser. Without the extension, the owner of a database could put his own functions
 * in their place, and they would run with the rights of every client. (Found by name, because to_regprocedure fails
 * for roles that may not use the schema.)
 */
const extensionSql =
  "SELECT 1 FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) p.pronamespace " +
  "JOIN pg_catalog.pg_roles o ON o.oid OPERATOR(pg_catalog.=) n.nspowner " +
  "WHERE p.proname OPERATOR(pg_catalog.=) 'session_settings' AND n.nspname OPERATOR(pg_catalog.=) 'quorate' " +
  "AND p.prolang OPERATOR(pg_catalog.=) 13::pg_catalog.oid AND o.rolsuper";

/**
 * A digest of what the sessions of the role `r` in the database `d` begin with: login triggers, settings, and the roles
 * and privileged settings that startup parameters may choose. It needs PostgreSQL 15.
 */
export const defaultsSql =
  "pg_catalog.concat(pg_catalog.to_jsonb(d) OPERATOR(pg_catalog.->>) 'dathasloginevt', " +
  "(SELECT pg_catalog.sum(pg_catalog.hashtextextended(s::pg_catalog.text, 0)) FROM pg_catalog.pg_db_role_setting s " +
  "WHERE s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid]) AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid])), r.rolsuper, " +
  "(SELECT pg_catalog.sum(pg_catalog.hashtextextended(m::pg_catalog.text, 0)) FROM pg_catalog.pg_auth_members m " +
  "WHERE NOT r.rolsuper AND pg_catalog.pg_has_role(r.oid, m.member, 'MEMBER')), " +
  "(SELECT pg_catalog.sum(pg_catalog.hashtextextended(g::pg_catalog.text, 0)) FROM pg_catalog.pg_parameter_acl g WHERE NOT r.rolsuper))";

/** The same for the session that asks. */
export const ownDefaultsSql = `SELECT ${defaultsSql} FROM pg_catalog.pg_roles r, pg_catalog.pg_database d WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER AND d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()`;

/**
 * Whether the extension is there, whether login event triggers are (from PostgreSQL 17 on), whose connection it is
 * (as `identityOf` writes it), which side serves, if the database is an import, whether the server takes startup
 * parameters later, and what its sessions begin with, unless it is the old server of an import.
 */
export const aboutDatabaseSql = (isOurs: boolean): string =>
  `SELECT EXISTS (${extensionSql}), pg_catalog.to_jsonb(d) OPERATOR(pg_catalog.->>) 'dathasloginevt', (SELECT pg_catalog.concat_ws(' ', r.oid, d.oid, ${revocationsSql("r")}) FROM pg_catalog.pg_roles r WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER), ${importSettingSql("serves", "d.datname")}, pg_catalog.current_setting('quorate_own.startup', true), (${isOurs ? ownDefaultsSql : "NULL"}) FROM pg_catalog.pg_database d WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()`;

/**
 * A shard of this release answers every query of another release's gateway with 57P03, and so it does before its update.
 * PEER(0.4): It admits every gateway, so we look at its version ourselves. The answer is a row if the database is sharded.
 */
export const earlierShardSql =
  `SELECT NULL, 'earlier' WHERE EXISTS (${isShardedSql}) ` +
  "AND pg_catalog.current_setting('quorate.sql_version', true) OPERATOR(pg_catalog.=) '1.3'";

/** The comment keeps a shard from asking for the other shards' locks, which nobody would answer during this query. */
const probeBase = ` AND name OPERATOR(pg_catalog.<>) ALL ('{transaction_isolation,transaction_read_only,transaction_deferrable,seed}'::pg_catalog.text[])
UNION ALL SELECT 'r', pg_catalog.current_setting('role'), SESSION_USER::pg_catalog.text
UNION ALL (SELECT 'T', '', '' WHERE pg_catalog.pg_my_temp_schema() OPERATOR(pg_catalog.<>) 0::pg_catalog.oid)
UNION ALL (SELECT 't', '', '' FROM pg_catalog.pg_depend d WHERE pg_catalog.pg_my_temp_schema() OPERATOR(pg_catalog.<>) 0::pg_catalog.oid AND d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema() LIMIT 1)
UNION ALL (SELECT 'a', '', '' FROM pg_catalog.pg_locks /* gateway */ WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() LIMIT 1)
UNION ALL (SELECT 'l', '', '' FROM pg_catalog.pg_listening_channels() LIMIT 1)
UNION ALL (SELECT 'p', pg_catalog.bool_or(pg_catalog.left(p.name, ${serverNamePrefix.length}) OPERATOR(pg_catalog.<>) '${serverNamePrefix}')::pg_catalog.text, '' FROM pg_catalog.pg_prepared_statement() p)
UNION ALL (SELECT 'h', '', '' FROM pg_catalog.pg_cursor() c WHERE c.is_holdable LIMIT 1)`;

/**
 * Settings of one's own making ("app.user") are in no catalogue: they can only be asked for by name. Names come from
 * texts that clients sent and from the bodies of functions.
 */
export function probeSql(
  customNames: ReadonlySet<string>,
  readFunctions: boolean,
  listsSettings: boolean,
): string {
  if (listsSettings) {
    return settingsFromExtension + probeBase;
  }
  let sql = settingsFromCatalogue + probeBase;
  if (customNames.size > 0) {
    const list = [...customNames].map((name) => quoteLiteral(name)).join(",");
    sql += `\nUNION ALL SELECT 's', n, pg_catalog.current_setting(n, true) FROM pg_catalog.unnest(ARRAY[${list}]::pg_catalog.text[]) n WHERE pg_catalog.current_setting(n, true) OPERATOR(pg_catalog.<>) ''`;
  }
  if (readFunctions) {
    sql += `\nUNION ALL ${functionBodiesSql}`;
  }
  return sql;
}

/** Functions that might change settings, with their bodies. */
const functionBodiesSql =
  "(SELECT 'f', p.proname::pg_catalog.text, p.prosrc FROM pg_catalog.pg_proc p WHERE p.pronamespace OPERATOR(pg_catalog.<>) 'pg_catalog'::pg_catalog.regnamespace AND p.prosrc OPERATOR(pg_catalog.~*) 'set_config|set[[:space:]]' LIMIT 10000)";

export type ProbeResult = {
  readonly pins: number;
  /** Role and session user, if they pin the session. Otherwise empty. */
  readonly identity: string;
  /** The value of the setting. */
  readonly role: string;
  /** It has no prepared statement at all. */
  readonly lacksStatements: boolean;
  /** Has had temporary objects, though there may be none now. */
  readonly usedTemp: boolean;
  readonly settings: ReadonlyMap<string, string>;
  /** Name and body of functions that may change settings, if asked for. */
  readonly functions: readonly (readonly [string, string])[];
};

export function readProbe(rows: readonly (readonly (string | null)[])[], user: string): ProbeResult {
  let bits = 0;
  let identity = "";
  let usedTemp = false;
  let lacksStatements = false;
  let role = "none";
  const functions: [string, string][] = [];
  const settings = new Map<string, string>();
  for (const [kind, name, value] of rows) {
    switch (kind) {
      case "s":
        settings.set((name ?? "").toLowerCase(), value ?? "");
        break;
      case "r":
        role = name ?? role;
        if (name !== "none" || value !== user) {
          bits |= pins.role;
          identity = JSON.stringify([name, value]);
        }
        break;
      case "f":
        functions.push([name ?? "", value ?? ""]);
        break;
      case "T":
        usedTemp = true;
        break;
      case "t":
        bits |= pins.temp;
        break;
      case "a":
        bits |= pins.advisoryLock;
        break;
      case "l":
        bits |= pins.listen;
        break;
      case "p":
        bits |= name === "true" ? pins.prepared : 0;
        lacksStatements = name === null;
        break;
      case "h":
        bits |= pins.holdCursor;
        break;
      default:
        break;
    }
  }
  return { pins: bits, identity, role, usedTemp, lacksStatements, settings, functions };
}

/**
 * Names that a text may use and thereby write, though it seems to only read: each function that isn't PostgreSQL's own
 * and may write (it is volatile, or calls one that is), and all that leads to it. These are operators, casts, domains,
 * aggregates, views, tables with row security, and what uses those. An empty name: no text can be trusted, because a cast
 * between PostgreSQL's own types calls such a function. What only writing uses (defaults, triggers) doesn't count.
 */
export const writersSql = `SET LOCAL search_path TO pg_catalog; WITH RECURSIVE said AS (
SELECT p.oid, w.word FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang, LATERAL regexp_split_to_table(lower(p.prosrc), '[^[:alnum:]_]+') w(word)
WHERE p.oid >= 16384 AND p.provolatile <> 'v' AND l.lanname <> ALL ('{c,internal}'::name[])
), leads(from_class, from_oid, class, oid) AS MATERIALIZED (
SELECT d.refclassid, d.refobjid, d.classid, d.objid FROM pg_depend d
WHERE d.refobjid >= 16384 AND d.classid <> ALL ('{pg_attrdef,pg_trigger,pg_event_trigger,pg_language,pg_am}'::regclass[])
UNION ALL SELECT 'pg_rewrite'::regclass, w.oid, 'pg_class'::regclass, w.ev_class FROM pg_rewrite w
UNION ALL SELECT 'pg_policy'::regclass, q.oid, 'pg_class'::regclass, q.polrelid FROM pg_policy q
UNION ALL SELECT 'pg_constraint'::regclass, c.oid, 'pg_type'::regclass, c.contypid FROM pg_constraint c WHERE c.contypid <> 0
UNION ALL SELECT 'pg_cast'::regclass, c.oid, 'pg_type'::regclass, t.oid FROM pg_cast c JOIN pg_type t ON t.oid IN (c.castsource, c.casttarget) WHERE t.oid >= 16384
UNION ALL SELECT 'pg_proc'::regclass, p.oid, 'pg_proc'::regclass, s.oid FROM pg_proc p JOIN said s ON s.word = lower(p.proname) WHERE p.oid >= 16384
), r(class, oid) AS (
SELECT 'pg_proc'::regclass::oid, p.oid FROM pg_proc p
WHERE p.oid >= 16384 AND p.provolatile = 'v' AND p.prorettype <> ALL ('{trigger,event_trigger}'::regtype[])
UNION SELECT l.class, l.oid FROM r JOIN leads l ON l.from_class = r.class AND l.from_oid = r.oid
) SELECT c.relname::text FROM r JOIN pg_class c ON c.oid = r.oid WHERE r.class = 'pg_class'::regclass
UNION SELECT t.typname::text FROM r JOIN pg_type t ON t.oid = r.oid WHERE r.class = 'pg_type'::regclass
UNION SELECT p.proname::text FROM r JOIN pg_proc p ON p.oid = r.oid WHERE r.class = 'pg_proc'::regclass
UNION SELECT o.oprname::text FROM r JOIN pg_operator o ON o.oid = r.oid WHERE r.class = 'pg_operator'::regclass
UNION SELECT '' FROM r JOIN pg_cast c ON c.oid = r.oid WHERE r.class = 'pg_cast'::regclass AND c.castsource < 16384 AND c.casttarget < 16384`;

/** Names that the lexer may trust: only a superuser can add functions to pg_catalog. */
export const functionNamesSql =
  "SELECT DISTINCT proname FROM pg_catalog.pg_proc WHERE pronamespace OPERATOR(pg_catalog.=) 'pg_catalog'::pg_catalog.regnamespace";

/** What the check of an import needs to know about the old server and about this cluster. It only reads. */

import { messageOf } from "@quorate/common";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import { connect, type Server, scoped, withSession } from "../server.ts";
import { applyingSql } from "../stream/plan.ts";
import {
  column,
  hasDatabase,
  isCopied,
  isIdentityIndex,
  isLeftOutExtension,
  isNotOfExtension,
  isUserSchema,
  lacksIdentity,
  leftOutRelations,
  onlyRow,
  ownPrefix,
  relations,
} from "./catalog.ts";
import { danglingKeysSql, dependantsSql, leftOutSql, lonePartitionsSql, readUnmatched } from "./left-out.ts";
import { type LeftSettings, leftBehind, type OtherSettings, readOtherSettings } from "./other-settings.ts";
import type { Membership, OldRoles, OurRoles, Owner, Role, Setting } from "./role-plan.ts";
import {
  maySet,
  planSettings,
  type ResultSettings,
  readResultSettings,
  type SettingsPlan,
} from "./settings.ts";

const here = "(select oid from pg_database where datname = current_database())";
const tablesWhere = (condition: string): string => `select c.name from ${relations} c where ${condition}`;
/** Whether an owner has given up one of these rights. Also a superuser, who is none here. */
const lacks = (owner: string, acl: string, rights: string): string =>
  `(${acl} is not null and not array(select privilege_type from aclexplode(${acl}) where grantee = ${owner}) @> '{${rights}}')`;

/** Those in which an extension keeps its users' rows, with the WHERE clause that finds these rows. */
export const extensionTables = `(select c.oid::regclass::text as name, condition, c.oid
  from pg_extension, unnest(extconfig, extcondition) config (id, condition) join pg_class c on c.oid = id
  where extname !~ '^quorate' and not ${isLeftOutExtension} and relkind in ('r', 'p') and id not in ${leftOutRelations})`;

/** Each gives names, or the start of a command, as SQL needs them. */
const listSql = {
  tables: tablesWhere(isCopied),
  foreignOwners: `select distinct relowner::regrole::text from ${relations} c
    where relkind in ('r', 'p', 'S') and not pg_has_role(relowner, 'usage')`,
  closedSchemas: `select distinct relnamespace::regnamespace::text from ${relations} c
    where relkind not in ('i', 'I') and not has_schema_privilege(relnamespace, 'usage')`,
  revoked: `select format('ALL ON %s TO %s', name, relowner::regrole) from ${relations} c
      where relkind in ('r', 'p') and ${lacks("relowner", "relacl", "SELECT,INSERT,UPDATE,DELETE,TRUNCATE,REFERENCES,TRIGGER")}
      or relkind = 'S' and ${lacks("relowner", "relacl", "SELECT,UPDATE")}
    union select format('ALL ON SCHEMA %I TO %s', nspname, nspowner::regrole) from pg_namespace n
      where ${isUserSchema("n.oid")} and ${lacks("nspowner", "nspacl", "USAGE,CREATE")}
    union select format('USAGE ON SCHEMA %s TO %s', relnamespace::regnamespace, relowner::regrole) from ${relations} c
      where ${isCopied} and not has_schema_privilege(relowner, relnamespace, 'usage')`,
  keyless: tablesWhere(`${isCopied} and ${lacksIdentity}`),
  generatedKeys: tablesWhere(`${isCopied} and exists (select from pg_attribute a
    where attrelid = c.oid and attgenerated <> '' and not attisdropped and (attgenerated = 'v' and relreplident = 'f'
      or exists (select from pg_index i where ${isIdentityIndex} and attnum = any (indkey))))`),
  forcedRowSecurity: tablesWhere(
    `${isCopied} and row_security_active(c.oid) and pg_has_role(relowner, 'usage')`,
  ),
  unlogged: tablesWhere("relkind = 'r' and relpersistence = 'u'"),
  foreignTables: tablesWhere("relkind = 'f'"),
  materializedViews: tablesWhere("relkind = 'm'"),
  inTablespaces: tablesWhere("reltablespace <> 0"),
  firingOnReplicas: `select format('%s ENABLE TRIGGER %I', name, tgname) from ${relations} c
    join pg_trigger on tgrelid = c.oid where tgenabled in ('A', 'R') and not tgisinternal and tgname !~ '^${ownPrefix}'
    union all select format('%s ENABLE RULE %I', name, rulename) from ${relations} c
    join pg_rewrite on ev_class = c.oid where ev_enabled in ('A', 'R')`,
  inOurSchema: `select c.oid::regclass::text from pg_class c
    where relnamespace = to_regnamespace('quorate') and relkind in ('r', 'p', 'S') and ${isNotOfExtension("pg_class", "c.oid")}`,
  cFunctions: `select p.oid::regprocedure::text from pg_proc p join pg_language l on l.oid = prolang
    where lanname = 'c' and ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}`,
  codeOwners: `select pg_get_userbyid(proowner) from pg_proc p
      where ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}
    union select pg_get_userbyid(typowner) from pg_type t
      where typtype = 'd' and ${isUserSchema("typnamespace")} and ${isNotOfExtension("pg_type", "t.oid")}`,
  extensions: `select extname from pg_extension where extname !~ '^quorate' and not ${isLeftOutExtension}
    and not (extname = 'pg_stat_statements' and oid < 16384)`,
  extensionTables: `select name from ${extensionTables} t`,
  leftOut: leftOutSql,
  lonePartitions: lonePartitionsSql,
  dependants: dependantsSql,
  danglingKeys: danglingKeysSql,
  securityLabels: `select distinct provider from pg_seclabel l, pg_identify_object(classoid, objoid, 0) o
    where case when classoid = 'pg_class'::regclass then objoid in (select oid from ${relations} c)
      when classoid = 'pg_namespace'::regclass then ${isUserSchema("objoid")}
      else o.schema is null or ${isUserSchema("to_regnamespace(o.schema)")} end
    and not exists (select from pg_depend where (classid, objid, deptype) = (l.classoid, l.objoid, 'e'))`,
  catalogRights: `select p.oid::regprocedure::text from pg_proc p
      left join pg_init_privs on (classoid, objoid, objsubid) = (p.tableoid, p.oid, 0)
      where pronamespace = 'pg_catalog'::regnamespace and not proacl @> coalesce(initprivs, acldefault('f', proowner))
    union all select c.oid::regclass::text from pg_class c
      join pg_init_privs on (classoid, objoid, objsubid) = (c.tableoid, c.oid, 0)
      where relnamespace = 'pg_catalog'::regnamespace and not relacl @> initprivs`,
  collations: `select distinct collname from pg_depend join pg_collation o on o.oid = refobjid
    where refclassid = 'pg_collation'::regclass and collnamespace = 'pg_catalog'::regnamespace`,
  collationLocales: `select distinct unnest(array[collcollate, collctype]::text[]) from pg_collation
    where collprovider = 'c' and ${isUserSchema("collnamespace")}`,
  eventTriggers: `select quote_ident(evtname) from pg_event_trigger t where ${isNotOfExtension("pg_event_trigger", "t.oid")}`,
  publications: `select quote_ident(pubname) from pg_publication where pubname !~ '^${ownPrefix}'`,
  publicationsOfAll: "select quote_ident(pubname) from pg_publication where puballtables",
  subscriptions: `select quote_ident(subname) from pg_subscription where subenabled and subdbid = ${here}`,
  largeObjects: "select oid::text from pg_largeobject_metadata limit 1",
  prepared: "select quote_literal(gid) from pg_prepared_xacts where prepared < now() - interval '1 min'",
  imports: `select nspname from pg_namespace where nspname ~ '^${ownPrefix}'`,
} as const;

export type ListName = keyof typeof listSql;

export const readList = (session: pg.Client, name: ListName): Promise<string[]> =>
  column(session, `select name from (${listSql[name]}) list (name) order by name collate "C"`);

export type Locale = {
  readonly encoding: string;
  readonly collate: string;
  readonly ctype: string;
  readonly provider: "libc" | "icu" | "builtin";
  /** Of a provider other than libc. */
  readonly locale: string | null;
  readonly icuRules: string | null;
};

const localeSql = `select pg_encoding_to_char(encoding) as encoding, datcollate as collate, datctype as ctype,
    case j ->> 'datlocprovider' when 'i' then 'icu' when 'b' then 'builtin' else 'libc' end as provider,
    coalesce(j ->> 'datlocale', j ->> 'daticulocale') as locale, j ->> 'daticurules' as "icuRules"
  from pg_database d, to_jsonb(d) j where datname = current_database()`;

export const readLocale = (session: pg.Client): Promise<Locale> => onlyRow(session, localeSql);

export type Version = { readonly major: number; readonly text: string };

export const readVersion = (session: pg.Client): Promise<Version> =>
  onlyRow(
    session,
    `select current_setting('server_version_num')::int / 10000 as major,
       split_part(current_setting('server_version'), ' ', 1) as text`,
  );

type OldServer = {
  readonly size: string;
  readonly isStandby: boolean;
  readonly walLevel: string;
  readonly slots: number;
  readonly freeSlots: number;
  readonly senders: number;
  readonly freeSenders: number;
  /** -1: no limit. */
  readonly slotKeepMb: number;
  readonly mayCreate: boolean;
  /** A provider's administrator may not. */
  readonly mayAlterSystem: boolean;
  /** Functions that the import calls there, and that its role may not. */
  readonly deniedFunctions: readonly string[];
};

type DatabaseRights = {
  readonly owner: string;
  readonly grants: readonly {
    readonly role: string | null;
    readonly right: string;
    readonly mayGrant: boolean;
  }[];
};

const serverSql = `select pg_size_pretty(pg_database_size(oid)) as size, pg_is_in_recovery() as "isStandby",
    current_setting('wal_level') as "walLevel", slots, senders,
    slots - (select count(*)::int from pg_replication_slots) as "freeSlots",
    senders - (select count(*)::int from pg_stat_replication) as "freeSenders",
    (select setting::int from pg_settings where name = 'max_slot_wal_keep_size') as "slotKeepMb",
    has_database_privilege(oid, 'create') as "mayCreate",
    is_superuser and current_setting('allow_alter_system', true) is distinct from 'off' as "mayAlterSystem",
    array(select p.oid::regprocedure::text from pg_proc p where pronamespace = 'pg_catalog'::regnamespace
      and proname ~ '^pg_(logical_emit_message|(create_logical|drop)_replication_slot|export_snapshot|current_wal_flush_lsn|sequence_last_value)$'
      and not has_function_privilege(p.oid, 'execute') order by 1) as "deniedFunctions"
  from pg_database, cast(current_setting('max_replication_slots') as int) slots,
    cast(current_setting('max_wal_senders') as int) senders, cast(current_setting('is_superuser') as boolean) is_superuser
  where datname = current_database()`;

export const readDatabaseRights = (session: pg.Client): Promise<DatabaseRights> =>
  onlyRow(
    session,
    `select pg_get_userbyid(datdba) as owner,
       (select coalesce(json_agg(json_build_object('role', pg_get_userbyid(nullif(grantee, 0)), 'right', privilege_type,
         'mayGrant', is_grantable)), '[]') from aclexplode(coalesce(datacl, acldefault('d', datdba)))) as grants
     from pg_database where datname = current_database()`,
  );

export type OldFacts = OldServer &
  DatabaseRights &
  OldRoles & {
    readonly version: Version;
    readonly locale: Locale;
    readonly lists: Readonly<Record<ListName, readonly string[]>>;
    readonly resultSettings: ResultSettings;
    readonly otherSettings: OtherSettings;
    readonly maySetReplicaRole: boolean;
    /** Options that leave out nothing. */
    readonly unmatched: readonly string[];
    /** Why a replication connection fails. */
    readonly replicationProblem: string | null;
  };

export type OurFacts = {
  readonly version: Version;
  readonly isSharded: boolean;
  readonly roles: OurRoles;
  readonly settings: SettingsPlan;
  readonly leftSettings: LeftSettings;
  readonly extensions: readonly string[];
  readonly collations: readonly string[];
  /** Of those that the old server needs. */
  readonly missingLocales: readonly string[];
  /** Null: there is no such database yet. */
  readonly target: {
    readonly objects: readonly string[];
    readonly isShard: boolean;
    readonly catalogRights: readonly string[];
    readonly locale: Locale;
  } | null;
};

export async function readOwners(session: pg.Client): Promise<Owner[]> {
  const { rows } = await session.query<Owner>(
    `select pg_get_userbyid(owner) as name, bool_or(is_active) as "isActive" from (
       select datdba, true from pg_database where datname = current_database()
       union select relowner, true from ${relations} c
       union select proowner, true from pg_proc p
         where ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}
       union select typowner, false from pg_type t
         where typelem = 0 and typrelid = 0 and ${isUserSchema("typnamespace")} and ${isNotOfExtension("pg_type", "t.oid")}
       union select nspowner, false from pg_namespace n
         where ${isUserSchema("n.oid")} and ${isNotOfExtension("pg_namespace", "n.oid")}
       union select srvowner, false from pg_foreign_server) owners (owner, is_active) group by 1 order by 1`,
  );
  return rows;
}

/** `session` is on any of our databases. */
export const readMightyRoles = (session: pg.Client): Promise<string[]> =>
  column(
    session,
    `select rolname from pg_roles r where rolreplication or rolname ~ '^(pg|quorate)_' or exists (select from pg_roles g
       where (g.rolsuper or g.rolname ~ '^pg_.*_server_') and pg_has_role(r.oid, g.oid, 'member'))`,
  );

export async function readRoles(session: pg.Client): Promise<OldRoles> {
  const { readable } = await onlyRow<{ readable: boolean }>(
    session,
    "select has_table_privilege('pg_authid', 'select') as readable",
  );
  const roles = await session.query<Role>(
    `select rolname as name, rolsuper as "isSuperuser", rolreplication as replicates, rolcanlogin as "logsIn",
       concat_ws(' ', case when not rolinherit then 'NOINHERIT' end, case when rolcreatedb then 'CREATEDB' end,
         case when rolcreaterole then 'CREATEROLE' end, case when rolbypassrls or rolsuper then 'BYPASSRLS' end,
         'CONNECTION LIMIT ' || rolconnlimit, 'VALID UNTIL ' || quote_literal(rolvaliduntil)) as attributes
       ${readable ? ", rolpassword as verifier from pg_authid" : "from pg_roles"} where rolname !~ '^pg_' order by 1`,
  );
  const memberships = await session.query<Membership>(
    `select r.rolname as member, pg_get_userbyid(roleid) as group,
       format('ADMIN %s, INHERIT %s, SET %s', bool_or(admin_option)::text,
         bool_or(coalesce((j ->> 'inherit_option')::boolean, rolinherit))::text,
         bool_or(coalesce((j ->> 'set_option')::boolean, true))::text) as options
     from pg_auth_members m join pg_roles r on r.oid = m.member, to_jsonb(m) j group by 1, 2 order by 1, 2`,
  );
  const settings = await session.query<Setting>(
    `select pg_get_userbyid(nullif(setrole, 0)) as role, setdatabase <> 0 or setrole = 0 as "inDatabase",
       split_part(each, '=', 1) as name, substr(each, strpos(each, '=') + 1) as value
     from pg_db_role_setting, unnest(setconfig) each where setdatabase in (0, ${here}) order by setdatabase, 1, 3`,
  );
  const owners = await readOwners(session);
  return { owners, roles: roles.rows, memberships: memberships.rows, settings: settings.rows };
}

/** What a server is, and which history it has. A failover changes the timeline. */
export type Lineage = { readonly systemid: string; readonly timeline: string };

export function readLineage(server: Server, outer: AbortSignal): Promise<Lineage> {
  return scoped(outer, async (signal) => {
    const session = await connect(server, signal, "replication");
    const [row] = (await session.query<Lineage>("IDENTIFY_SYSTEM")).rows;
    await session.end();
    return { systemid: String(row?.systemid), timeline: String(row?.timeline) };
  });
}

export async function readOldFacts(
  session: pg.Client,
  server: Server,
  spec: ImportSpec,
  signal: AbortSignal,
): Promise<OldFacts> {
  const lists = {} as Record<ListName, string[]>;
  for (const name of Object.keys(listSql) as ListName[]) {
    lists[name] = await readList(session, name);
  }
  const resultSettings = await readResultSettings(session);
  const known = [...Object.keys(resultSettings.values), ...resultSettings.hidden];
  return {
    ...(await onlyRow<OldServer>(session, serverSql)),
    ...(await readDatabaseRights(session)),
    ...(await readRoles(session)),
    unmatched: await readUnmatched(session, spec),
    version: await readVersion(session),
    locale: await readLocale(session),
    maySetReplicaRole: await maySet(session, applyingSql),
    resultSettings,
    otherSettings: await readOtherSettings(session, known),
    replicationProblem: await readLineage(server, signal).then(
      () => null,
      (error: Error) => messageOf(error.cause ?? error),
    ),
    lists,
  };
}

/** All that an empty database lacks. */
const objectsSql = `${tablesWhere("relkind not in ('i', 'I')")}
  union all select p.oid::regprocedure::text from pg_proc p
    where ${isUserSchema("pronamespace")} and ${isNotOfExtension("pg_proc", "p.oid")}
  union all select format_type(t.oid, null) from pg_type t
    where typtype in ('d', 'e', 'r') and ${isUserSchema("typnamespace")} and ${isNotOfExtension("pg_type", "t.oid")}
  union all select 'schema ' || quote_ident(nspname) from pg_namespace n where nspname ~ '^${ownPrefix}'
    or nspname <> 'public' and ${isUserSchema("n.oid")} and ${isNotOfExtension("pg_namespace", "n.oid")}`;

/** `session` is on any of our databases. */
export async function readOurFacts(
  session: pg.Client,
  target: { readonly name: string; readonly server: Server },
  { locale, lists, resultSettings, otherSettings }: OldFacts,
  signal: AbortSignal,
): Promise<OurFacts> {
  const missingLocales: string[] = [];
  for (const name of new Set([locale.collate, locale.ctype, ...lists.collationLocales])) {
    if (!(await maySet(session, `set lc_time = ${pg.escapeLiteral(name)}`))) {
      missingLocales.push(name);
    }
  }
  const settable = `select lower(name) from pg_settings where name !~ 'tablespace'
    and (context = 'user' or context = 'superuser' and name ~ '^(log_|track_|deadlock_|temp_file_)')`;
  const readTarget = async (inTarget: pg.Client) => ({
    objects: await column(inTarget, objectsSql),
    isShard: (await column(inTarget, isShardedSql)).length > 0,
    catalogRights: await readList(inTarget, "catalogRights"),
    locale: await readLocale(inTarget),
  });
  const exists = await hasDatabase(session, target.name);
  const plan = (ours: pg.Client): Promise<SettingsPlan> => planSettings(ours, target.name, resultSettings);
  return {
    version: await readVersion(session),
    settings: await (exists ? withSession(target.server, signal, plan) : plan(session)),
    leftSettings: await leftBehind(session, otherSettings),
    isSharded:
      (await column(session, "select where current_setting('quorate.gateway_key_hash', true) <> ''")).length >
      0,
    roles: {
      names: await column(session, "select rolname from pg_roles"),
      mighty: await readMightyRoles(session),
      settable: await column(session, settable),
      settings: (await readRoles(session)).settings.filter(({ inDatabase }) => !inDatabase),
    },
    extensions: await column(session, "select name from pg_available_extensions"),
    collations: await column(session, "select collname from pg_collation"),
    missingLocales,
    target: exists ? await withSession(target.server, signal, readTarget) : null,
  };
}

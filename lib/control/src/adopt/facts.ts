/** Reads what decides whether a server can be adopted, and what the new cluster takes from it. It changes nothing. */
import { messageOf } from "@quorate/common";
import { closedSchema, closedSchemaSql } from "@quorate/config/cluster-record.ts";
import { libraryNames } from "@quorate/config/paused-libraries.ts";
import { type HbaLine, quotesKeyword } from "./access-rules.ts";
import { settingsInArguments } from "./carried-settings.ts";
import { blocked, namePrefix } from "./primary.ts";
import { bytesOf, type Sql } from "./sql.ts";

/** What a build of PostgreSQL and initdb have fixed. */
export type Build = {
  readonly version: string;
  readonly number: number;
  readonly architecture: string;
  /** Of pages, of a table's files and of the WAL's pages. */
  readonly sizes: string;
  readonly walSegment: string;
  readonly hasChecksums: boolean;
};

export type Collation = {
  readonly name: string;
  readonly provider: string;
  readonly locale: string;
  /** The locales of the C library that it needs, whatever its provider is. */
  readonly systemLocales: readonly string[];
  /** That which its indexes were built with, and that which the server's library has now. */
  readonly versions: readonly (string | null)[];
};

export type Database = {
  readonly name: string;
  readonly collations: readonly Collation[];
  readonly extensions: readonly { readonly name: string; readonly version: string }[];
  /** Of functions in C that belong to no extension. */
  readonly libraries: readonly string[];
  readonly extensionLibraries: readonly string[];
  /** Tables and sequences that have been used. */
  readonly unlogged: readonly string[];
  readonly ownSchemas: readonly string[];
  readonly hasTables: boolean;
};

export type Role = {
  readonly name: string;
  readonly isSuperuser: boolean;
  readonly isFirst: boolean;
  /** Null: it can't log in. */
  readonly password: "scram" | "md5" | "none" | null;
};

export type Client = {
  readonly user: string;
  readonly database: string;
  readonly isSuperuser: boolean;
  readonly overNetwork: boolean;
  readonly usesTls: boolean;
};

export type Facts = {
  readonly build: Build;
  readonly bytes: number;
  readonly names: readonly string[];
  /** Those that accept connections. */
  readonly databases: readonly Database[];
  readonly isPostgresLimited: boolean;
  /** By a takeover. */
  readonly isClosed: boolean;
  readonly roles: readonly Role[];
  readonly clients: readonly Client[];
  readonly logicalSlots: readonly {
    readonly name: string;
    readonly plugin: string;
    readonly isRead?: boolean;
  }[];
  /** Those that settings of roles and databases load. */
  readonly sessionLibraries: readonly string[];
  readonly subscriptions: readonly string[];
  readonly settings: Readonly<Record<string, string>>;
  readonly configErrors: readonly string[];
  readonly hba: readonly HbaLine[];
};

export const buildSql = `select split_part(current_setting('server_version'), ' ', 1) as version,
  current_setting('server_version_num')::int as number, substring(version() from ' on ([^-,]+)') as architecture,
  concat_ws(', ', current_setting('block_size'), current_setting('segment_size'), current_setting('wal_block_size')) as sizes,
  current_setting('wal_segment_size') as "walSegment", current_setting('data_checksums')::bool as "hasChecksums"`;

/** Built-in collations are missing from pg_depend, so columns and indexes are searched, too. */
const collationsSql = `
  select 'the default collation' as name, datlocprovider as provider, coalesce(datlocale, datcollate) as locale,
    array[datcollate, datctype] as "systemLocales", array[datcollversion, pg_database_collation_actual_version(oid)] as versions
  from pg_database where datname = current_database()
  union all
  select 'the collation ' || quote_ident(collname), collprovider, coalesce(colllocale, collcollate),
    array_remove(array[collcollate, collctype], null), array[collversion, pg_collation_actual_version(oid)]
  from pg_collation where collprovider <> 'd' and collname not in ('C', 'POSIX') and oid in (
    select refobjid from pg_depend where refclassid = 'pg_collation'::regclass
    union select attcollation from pg_attribute union select unnest(indcollation) from pg_index)`;

const librariesSql = (
  ofExtensions: boolean,
): string => `select distinct probin from pg_proc p where oid >= 16384 and probin is not null
  and ${ofExtensions} = exists (select from pg_depend where classid = 'pg_proc'::regclass and objid = p.oid and deptype = 'e')`;

const unloggedSql = `select oid::regclass::text from pg_class where relpersistence = 'u'
  and case relkind when 'r' then pg_relation_size(oid) > 0 when 'S' then pg_sequence_last_value(oid) is not null end order by 1`;

const rolesSql = `select rolname as name, rolsuper as "isSuperuser", oid = 10 as "isFirst",
  case when not rolcanlogin then null when rolpassword like 'SCRAM%' then 'scram'
    when rolpassword is null then 'none' else 'md5' end as password
  from pg_authid order by 1`;

/** Patroni's own sessions, and those of a person, are no application's. */
const clientsSql = `select distinct usename as user, datname as database, rolsuper as "isSuperuser",
    client_addr is not null as "overNetwork", coalesce(ssl, false) as "usesTls"
  from pg_stat_activity a join pg_roles r on r.oid = usesysid left join pg_stat_ssl using (pid)
  where backend_type = 'client backend' and pid <> pg_backend_pid() and application_name !~ '^(Patroni|psql$|${namePrefix})'`;

/** Later rows win. Short options of the command line, such as -N, show only in pg_settings. */
const settingsSql = (withArguments: boolean): string => `select lower(name) as name, value from (
    select name, setting as value, seqno from pg_file_settings where name is not null
    union all select name, current_setting(name), null from pg_settings where source = 'command line' and ${withArguments}
  ) given order by seqno nulls last`;

const configErrorsSql = `select concat(sourcefile, ':', sourceline, ': ', error) from pg_file_settings
  where name is null and error !~ 'without restarting'`;

const hbaSql = `select concat(file_name, ':', line_number) as place, file_name as file, line_number as number, type, database as databases, user_name as users,
  address, netmask, auth_method as method, coalesce(options::text ~ 'clientcert=', false) as "needsCertificate"
  from pg_hba_file_rules() with ordinality order by ordinality`;

async function readDatabase(server: Sql, name: string): Promise<Database> {
  using sql = server.with({ database: name });
  return {
    name,
    collations: await sql.query(collationsSql),
    extensions: await sql.query("select extname as name, extversion as version from pg_extension order by 1"),
    libraries: await sql.list(librariesSql(false)),
    extensionLibraries: await sql.list(librariesSql(true)),
    unlogged: await sql.list(unloggedSql),
    ownSchemas: await sql.list("select nspname from pg_namespace where nspname = any ($1)", [
      ["quorate", "quorate_cluster", closedSchema],
    ]),
    hasTables:
      (await sql.list("select 1 from pg_class where oid >= 16384 and relkind = 'r' limit 1")).length > 0,
  };
}

/** pg_settings lacks custom settings, and the server's value of those that this session overrides. */
async function readArguments(sql: Sql): Promise<Record<string, string>> {
  const [options = ""] = await sql.list("select coalesce(pg_read_binary_file('postmaster.opts', true), '')");
  return settingsInArguments(options);
}

/** The view shows no quotes, so the files are read, too. */
async function readHba(sql: Sql): Promise<HbaLine[]> {
  const rows = await sql.query<HbaLine & { file: string; number: number }>(hbaSql);
  const texts = new Map<string, string[]>();
  for (const file of new Set(rows.map((row) => row.file))) {
    texts.set(file, (await sql.list("select pg_read_binary_file($1)", [file])).join().split("\n"));
  }
  return rows.map(({ file, number, ...line }) => ({
    ...line,
    hasQuotedKeyword: quotesKeyword(
      texts
        .get(file)
        ?.slice(number - 1)
        .join("\n") ?? "",
    ),
  }));
}

/** `given`: the settings on the command line of a server that no longer runs. */
export async function readFacts(sql: Sql, given?: Readonly<Record<string, string>>): Promise<Facts> {
  const all = await sql.query<{ name: Buffer; isOpen: boolean; limit: number; bytes: number }>(
    `select ${bytesOf("datname")} as name, datallowconn as "isOpen", datconnlimit as limit, pg_database_size(oid)::float8 as bytes
     from pg_database where datconnlimit <> -2 order by oid`,
  );
  const databases: Database[] = [];
  for (const name of all.filter(({ isOpen }) => isOpen).map((each) => String(each.name))) {
    const fail = (error: unknown): never => {
      const advice = name.includes("\ufffd")
        ? "Its name is not UTF-8, so rename it"
        : "The check must log in there";
      throw blocked(`can't read the database ${name}: ${messageOf(error)}. ${advice}`);
    };
    databases.push(await readDatabase(sql, name).catch(fail));
  }
  const settings = await sql.query<{ name: string; value: string }>(settingsSql(given === undefined));
  const loaded =
    await sql.list(`select substr(c, strpos(c, '=') + 1) from pg_db_role_setting, unnest(setconfig) c
    where c ~ '^(session|local)_preload_libraries='`);
  return {
    build: await sql.row(buildSql),
    bytes: all.reduce((sum, { bytes }) => sum + bytes, 0),
    names: all.map(({ name }) => String(name)),
    databases,
    isPostgresLimited: all.some(({ name, limit }) => String(name) === "postgres" && limit !== -1),
    isClosed: (await sql.list(closedSchemaSql)).length > 0,
    roles: await sql.query(rolesSql),
    clients: given === undefined ? await sql.query(clientsSql) : [],
    logicalSlots: await sql.query(
      `select slot_name as name, plugin, active as "isRead" from pg_replication_slots
       where plugin is not null and not temporary order by 1`,
    ),
    sessionLibraries: loaded.flatMap(libraryNames).filter((name) => name !== ""),
    subscriptions: await sql.list("select subname from pg_subscription where subenabled order by 1"),
    settings: {
      ...Object.fromEntries(settings.map(({ name, value }) => [name, value])),
      ...(given ?? (await readArguments(sql))),
    },
    configErrors: await sql.list(configErrorsSql),
    hba: await readHba(sql),
  };
}

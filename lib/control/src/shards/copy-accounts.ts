/** Gives a new shard what home has outside of its databases: roles, the databases themselves, and their settings. */
import path from "node:path";
import { run } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { revokedGroup } from "@quorate/config/login-roles.ts";
import pg from "pg";
import { checkJob } from "../jobs/steps.ts";
import { column, plainSession } from "./sessions.ts";

/** PostgreSQL's programs, home's leader, and that of the new shard. */
export type Way = { readonly binDir: string; readonly from: LocalServer; readonly to: LocalServer };

/** Sessions in one database of each. */
export type Both = { readonly home: pg.Client; readonly added: pg.Client };

type ProgramOptions = { readonly database?: string; readonly input?: string; readonly options?: string };

const programTimeoutMs = 600_000;

/** Runs one of PostgreSQL's programs as the superuser. Statements may hold verifiers. */
export async function program(
  { binDir }: Way,
  { socketDirectory, port }: LocalServer,
  [name = "", ...args]: readonly string[],
  { database = "postgres", input = "", options = "" }: ProgramOptions = {},
): Promise<string> {
  const env = {
    PGHOST: socketDirectory,
    PGHOSTADDR: undefined,
    PGSERVICE: undefined,
    PGPORT: String(port),
    PGUSER: "postgres",
    PGDATABASE: database,
    PGCLIENTENCODING: "UTF8",
    PGOPTIONS: `${plainSession} -c log_min_error_statement=panic -c log_statement=none ${options}`,
  };
  const limits = { idleTimeoutMs: programTimeoutMs };
  return (await run(path.join(binDir, name), args, { env, input, ...limits })).stdout;
}

export const psql = [
  "psql",
  "--no-psqlrc",
  "--quiet",
  "--set=ON_ERROR_STOP=on",
  "--output=/dev/null",
  "--file=-",
];

const rolesSql = "select rolname from pg_roles where rolname !~ '^pg_'";
const revokesSql = `select format('revoke %s from %s granted by %s cascade;', roleid::regrole, member::regrole, grantor::regrole)
  from pg_auth_members where member::regrole::text !~ '^pg_'
  union all select format('revoke all on parameter %I from %s cascade;', parname, coalesce(nullif(grantee, 0)::regrole::text, 'public'))
  from pg_parameter_acl, aclexplode(paracl) where grantee <> grantor`;

/** In one transaction, which also takes back what an earlier attempt has copied. */
export async function copyRoles(way: Way, { home, added }: Both): Promise<void> {
  const [wanted, present] = [await column(home, rolesSql), await column(added, rolesSql)];
  const before = await column(added, revokesSql);
  let script = await program(way, way.from, ["pg_dumpall", "--roles-only", "--quote-all-identifiers"]);
  // Revoking a company login may just have made this group. The script makes it again if home has it.
  before.push(`drop role if exists ${revokedGroup};`);
  for (const role of present.filter((each) => each !== revokedGroup)) {
    const name = pg.escapeIdentifier(role);
    before.push(
      wanted.includes(role)
        ? `alter role ${name} password null;`
        : `drop owned by ${name}; drop role ${name};`,
    );
    script = script.replace(`\nCREATE ROLE ${name};\n`, "\n");
  }
  await program(way, way.to, [...psql, "--single-transaction"], { input: [...before, script].join("\n") });
}

const databasesSql = "select datname from pg_database where datconnlimit <> -2";
const createSql = `select format('create database %I template template0 owner %s encoding %L lc_collate %L lc_ctype %L ',
      datname, datdba::regrole, pg_encoding_to_char(encoding), datcollate, datctype) ||
    case datlocprovider when 'c' then 'locale_provider libc'
      when 'b' then format('locale_provider builtin builtin_locale %L', datlocale)
      else format('locale_provider icu icu_locale %L', datlocale) || coalesce(' icu_rules ' || quote_literal(daticurules), '') end ||
    format(' is_template %s allow_connections %s connection limit %s', datistemplate::text, datallowconn::text, datconnlimit)
  from pg_database where datname = $1`;
export const rightsSql = `select format('revoke all on database %I from public, %s', datname, datdba::regrole) from pg_database
    where datname = $1 and datacl is not null
  union all select format('set role %s; grant %s on database %I to %s %s; set role none', grantor::regrole, privilege_type, datname,
    case grantee when 0 then 'public' else grantee::regrole::text end, case when is_grantable then 'with grant option' end)
  from pg_database, aclexplode(datacl) where datname = $1`;

/** But those that `stays` names. PostgreSQL's own always do. */
export async function dropDatabases(added: pg.Client, stays: (name: string) => boolean): Promise<void> {
  const all = await column(
    added,
    "select datname from pg_database where datname not in ('postgres', 'template0', 'template1')",
  );
  for (const name of all.filter((each) => !stays(each)).map(pg.escapeIdentifier)) {
    await added.query(`alter database ${name} is_template false`).catch(() => undefined); // a half dropped one refuses
    checkJob(); // a runner that has taken over may have put the shard to work
    await added.query(`drop database ${name} with (force)`);
  }
}

const ownLocalesSql = `select json_agg(d)::text from (
  select datname, encoding, datlocprovider, datcollate, datctype, datlocale, daticurules from pg_database
  where datname in ('postgres', 'template0', 'template1')) d`;

/**
 * CREATE DATABASE must give the same locale everywhere, whichever release or option has made home. Like pg_upgrade, this
 * changes the catalog: new templates have no index that depends on it. The database postgres has, so it keeps its order.
 */
async function copyTemplateLocales({ home, added }: Both): Promise<void> {
  // set_config() fails if this machine lacks the locale.
  const changed = await column(
    added,
    `update pg_database d set (datlocprovider, datcollate, datctype, datlocale, daticurules, datcollversion) =
       (h.datlocprovider, h.datcollate, h.datctype, h.datlocale, h.daticurules, null)
     from json_populate_recordset(null::pg_database, $1) h
     where (d.datname, d.encoding) = (h.datname, h.encoding)
       and (d.datlocprovider, d.datcollate, d.datctype, d.datlocale, d.daticurules)
         is distinct from (h.datlocprovider, h.datcollate, h.datctype, h.datlocale, h.daticurules)
       and (d.datname <> 'postgres' or d.datlocprovider = 'b' and h.datlocprovider = 'b')
       and set_config('lc_time', h.datcollate, true) || set_config('lc_time', h.datctype, true) is not null
     returning d.datname`,
    await column(home, ownLocalesSql),
  );
  if (changed.includes("template1") || changed.includes("postgres")) {
    await added.query(`update pg_database set datcollversion = pg_database_collation_actual_version(oid)
      where datname in ('postgres', 'template1') and datcollversion is null`);
  }
}

/** Empty ones, where they are missing. Also those without shards: a gateway alters and drops them on all shards. */
export async function createDatabases({ home, added }: Both): Promise<void> {
  await copyTemplateLocales({ home, added });
  const present = await column(added, databasesSql);
  for (const name of (await column(home, databasesSql)).filter((each) => !present.includes(each))) {
    await added.query((await column(home, createSql, [name])).join());
    await added.query((await column(home, rightsSql, [name])).join(";"));
  }
}

const settingsSql = (condition: string): string =>
  `select coalesce(json_agg(json_build_object('database', datname, 'role', rolname, 'line', line)), '[]')::text
    from pg_db_role_setting left join pg_database d on d.oid = setdatabase left join pg_roles r on r.oid = setrole,
      unnest(setconfig) line where ${condition}`;
/** The route of an import belongs to its own cluster. */
const isRoute = "line ^@ 'quorate_import.'";

/** ALTER DATABASE … SET and ALTER ROLE … SET, as they are stored. No statement could set each value again. */
export async function copySettings({ home, added }: Both): Promise<void> {
  const [settings] = await column(home, settingsSql(`not ${isRoute}`));
  await added.query("begin; lock pg_db_role_setting in share row exclusive mode");
  const [routes] = await column(added, settingsSql(isRoute));
  await added.query("delete from pg_db_role_setting");
  await added.query(
    `insert into pg_db_role_setting select coalesce(d.oid, 0), coalesce(r.oid, 0), array_agg(line order by ordinality)
      from rows from (jsonb_to_recordset($1::jsonb || $2::jsonb) as (database name, role name, line text)) with ordinality s
      left join pg_database d on datname = s.database left join pg_roles r on rolname = s.role
      where (d.oid is null, r.oid is null) = (s.database is null, s.role is null) group by 1, 2`,
    [settings, routes],
  );
  await added.query("commit");
}

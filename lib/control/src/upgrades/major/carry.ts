/** What no import carries from one cluster of an upgrade to the other: rights outside of its dump. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { type Both, rightsSql } from "../../shards/copy-accounts.ts";
import { column } from "../../shards/sessions.ts";

const objectsSql = `
  with objects (catalog, id, part, schema, target, acl, usual) as (
    select tableoid, oid, 0, pronamespace, 'on routine ' || oid::regprocedure, proacl, acldefault('f', proowner) from pg_proc
    union all select tableoid, oid, 0, oid, format('on schema %I', nspname), nspacl, acldefault('n', nspowner) from pg_namespace
    union all select tableoid, oid, 0, relnamespace, 'on table ' || oid::regclass, relacl,
      acldefault(case relkind when 'S' then 's' else 'r' end::"char", relowner) from pg_class
    union all select c.tableoid, c.oid, attnum, relnamespace, format('(%I) on table %s', attname, c.oid::regclass), attacl, null
      from pg_class c join pg_attribute on attrelid = c.oid where not attisdropped)`;

type Change = { readonly target: string; readonly sql: string; readonly undoSql: string };

/** How they differ from those after initdb or CREATE EXTENSION. `$1`: also in the schemas that a dump would bring. */
const changedRightsSql = `${objectsSql}
  select target, format(command, variadic words) as sql, format(undo, variadic words) as "undoSql"
  from objects join pg_namespace n on n.oid = schema
  left join pg_init_privs on (classoid, objoid, objsubid) = (catalog, id, part),
  lateral (values ('revoke %s %s from %s', 'grant %s %s to %s %s', coalesce(initprivs, usual), acl),
    ('grant %s %s to %s %s', 'revoke %s %s from %s cascade', acl, coalesce(initprivs, usual))) ways (command, undo, these, but),
  lateral (select grantee, privilege_type, is_grantable from unnest(these) item, aclexplode(array[item])
    except select grantee, privilege_type, is_grantable from unnest(but) item, aclexplode(array[item])) changes,
  lateral (select array[privilege_type, target, coalesce(nullif(grantee, 0)::regrole::text, 'public'),
    case when is_grantable then 'with grant option' end]) spelled (words)
  where acl is not null and (nspname in ('pg_catalog', 'quorate') or $1 and nspname !~ '^(pg_|information_schema$)')
  order by command desc`;

/** On the objects of PostgreSQL and Quorate. Returns the statements whose object the new cluster lacks. */
export async function copySystemRights({ home, added }: Both, isOwnDatabase: boolean): Promise<string[]> {
  const changesOf = async (session: pg.Client) =>
    (await session.query<Change>(changedRightsSql, [isOwnDatabase])).rows;
  const wanted = (await changesOf(home)).map(({ sql }) => sql);
  const outdated = (await changesOf(added)).filter(({ sql }) => !wanted.includes(sql)).reverse();
  // The source says nothing about an object that only the other version has.
  const knownSql = `${objectsSql} select target from objects where target = any($1)`;
  const known =
    outdated.length === 0 ? [] : await column(home, knownSql, [outdated.map(({ target }) => target)]);
  const undoing = outdated.filter(({ target }) => known.includes(target)).map(({ undoSql }) => undoSql);
  const left: string[] = [];
  for (const sql of [...undoing, ...wanted]) {
    await added
      .query(sql)
      .catch((error: unknown) =>
        /^(3F000|42(883|P01|703|704))$/.test(codeOf(error) ?? "") ? left.push(sql) : Promise.reject(error),
      );
  }
  return left;
}

const accessSql = `select format('alter database %1$I owner to %2$s; alter database %1$I connection limit %3$s; comment on database %1$I is %4$L',
    datname, datdba::regrole, datconnlimit, shobj_description(oid, 'pg_database'))
  from pg_database where datname = $1`;

/** The owner, the limit and the rights of each database that both have. */
export async function copyDatabaseRights({ home, added }: Both): Promise<void> {
  const namesSql = "select datname from pg_database where datconnlimit <> -2";
  const revokesSql = `select distinct format('revoke all on database %I from %s cascade', datname,
      coalesce(nullif(grantee, 0)::regrole::text, 'public'))
    from pg_database, aclexplode(datacl) where datname = $1`;
  const present = await column(added, namesSql);
  for (const name of (await column(home, namesSql)).filter((each) => present.includes(each))) {
    const rights = await column(home, rightsSql, [name]);
    const revokes = rights.length === 0 ? [] : await column(added, revokesSql, [name]);
    await added.query([...revokes, ...(await column(home, accessSql, [name])), ...rights].join(";"));
  }
}

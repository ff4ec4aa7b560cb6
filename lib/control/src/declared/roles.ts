/** Reads and changes the attributes and memberships of roles, and the owners of databases. */
import pg from "pg";
import { onLeader, quoted } from "../access/accounts.ts";
import type { Shard } from "../deployment/deployment.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { waitsForShards } from "../shards/accounts.ts";
import type { Attributes, Role } from "./schema.ts";

const flags = [
  "login",
  "superuser",
  "createdb",
  "createrole",
  "replication",
  "bypassrls",
  "inherit",
] as const;

/** The groups of company logins belong to `logins`. The creator of a role only administers it, and is no member. */
const membershipsOf = (oid: string): string => `from pg_auth_members m join pg_roles g on g.oid = m.roleid
  where m.member = ${oid} and (m.inherit_option or m.set_option) and g.rolname !~ '^quorate_login_'`;

export type FoundRole = Attributes & { readonly name: string; readonly verifier: string | null };

export async function readRoles(shard: Shard): Promise<FoundRole[]> {
  const sql = `select rolname as name, rolpassword as verifier, rolcanlogin as login, rolsuper as superuser,
    rolcreatedb as createdb, rolcreaterole as createrole, rolreplication as replication, rolbypassrls as bypassrls,
    rolinherit as inherit, rolconnlimit as "connectionLimit",
    array(select distinct g.rolname::text ${membershipsOf("r.oid")}) as "memberOf" from pg_authid r order by 1`;
  return (await onLeader(shard, sql)) as FoundRole[];
}

export type FoundDatabase = { readonly name: string; readonly owner: string; readonly locale: string };

/** A database that isn't complete on all shards is left out, so that `apply` finishes it. */
export async function readDatabases(home: Shard): Promise<FoundDatabase[]> {
  const sql = `select datname as name, pg_get_userbyid(datdba) as owner,
    case datlocprovider when 'i' then 'icu:' || datlocale when 'b' then datlocale else datcollate end as locale,
    datconnlimit = 0 as "isClosed"
    from pg_database where not datistemplate order by 1`;
  const found: FoundDatabase[] = [];
  for (const { isClosed, ...database } of (await onLeader(home, sql)) as (FoundDatabase & {
    isClosed: boolean;
  })[]) {
    if (!isClosed || home.file.shards === undefined || !(await waitsForShards(home, database.name))) {
      found.push(database);
    }
  }
  return found;
}

function attributeSteps(role: Role): string[] {
  const { name, connectionLimit } = role;
  const words = [
    ...flags.flatMap((flag) => (role[flag] === undefined ? [] : `${role[flag] ? "" : "no"}${flag}`)),
    ...(connectionLimit === undefined ? [] : [`connection limit ${connectionLimit}`]),
  ];
  return [
    `if not exists (select from pg_roles where rolname = ${pg.escapeLiteral(name)}) then create role ${quoted(name)} login; end if;`,
    `alter role ${quoted(name)} ${words.join(" ")};`,
  ];
}

const heldBy = (name: string): string =>
  membershipsOf(`(select oid from pg_roles where rolname = ${pg.escapeLiteral(name)})`);

const revocation = (name: string, kept: readonly string[]): string =>
  `for held in select g.rolname, m.grantor::regrole as grantor ${heldBy(name)}
     and g.rolname <> all (array[${kept.map(pg.escapeLiteral)}]::text[]) loop
     execute format('revoke %I from %I granted by %s', held.rolname, ${pg.escapeLiteral(name)}, held.grantor); end loop;`;

const grant = (name: string, group: string): string =>
  `if not exists (select ${heldBy(name)} and g.rolname = ${pg.escapeLiteral(group)})
   then grant ${quoted(group)} to ${quoted(name)} with set true; end if;`;

/** `steps` are statements of PL/pgSQL. Home comes last, so the same call can finish an interrupted one. */
async function onEveryShard(home: Shard, steps: readonly string[]): Promise<void> {
  const sql = `do ${pg.escapeLiteral(`declare held record; begin ${steps.join("\n")} end`)}`;
  for (const shard of (await everyShard(home)).toReversed()) {
    await onLeader(shard, sql);
  }
}

/** Makes the missing roles, and sets the attributes that are named. On each shard, that is one transaction. */
export function putRoles(home: Shard, roles: readonly Role[]): Promise<void> {
  const steps = [
    ...roles.flatMap(attributeSteps),
    ...roles.flatMap(({ name, memberOf }) => (memberOf === undefined ? [] : revocation(name, memberOf))),
    ...roles.flatMap(({ name, memberOf = [] }) => memberOf.map((group) => grant(name, group))),
  ];
  return onEveryShard(home, steps);
}

/** A database that isn't sharded exists only at home. */
export function putOwner(home: Shard, database: string, owner: string): Promise<void> {
  const step = `if exists (select from pg_database where datname = ${pg.escapeLiteral(database)})
    then alter database ${quoted(database)} owner to ${quoted(owner)}; end if;`;
  return onEveryShard(home, [step]);
}

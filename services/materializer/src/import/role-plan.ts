/** Which roles and settings are imported, and as what. Pure. Roles reach all databases here, so none gains by moving. */
import { isDeepStrictEqual } from "node:util";
import pg from "pg";

export type Role = {
  readonly name: string;
  readonly isSuperuser: boolean;
  readonly replicates: boolean;
  readonly logsIn: boolean;
  /** For CREATE ROLE, like "INHERIT CREATEDB CONNECTION LIMIT -1". */
  readonly attributes: string;
  /** Null: it has none. Missing: we may not read it. */
  readonly verifier?: string | null;
};

export type Membership = {
  readonly member: string;
  readonly group: string;
  /** Like "ADMIN false, INHERIT true, SET true". */
  readonly options: string;
};

/** Of ALTER ROLE and ALTER DATABASE. Without a role it is the database's. */
export type Setting = {
  readonly role: string | null;
  readonly inDatabase: boolean;
  readonly name: string;
  readonly value: string;
};

/** `isActive`: it owns the database, or a relation or function. Otherwise it has only schemas and the like. */
export type Owner = { readonly name: string; readonly isActive: boolean };

export type OldRoles = {
  readonly owners: readonly Owner[];
  readonly roles: readonly Role[];
  readonly memberships: readonly Membership[];
  readonly settings: readonly Setting[];
};

export type OurRoles = {
  readonly names: readonly string[];
  /** Their rights reach the cluster's files, or its passwords. */
  readonly mighty: readonly string[];
  /** In lower case: what a role may be given. */
  readonly settable: readonly string[];
  /** Those that roles have in all databases. */
  readonly settings: readonly Setting[];
};

export type RolePlan = {
  /** With their names here. */
  readonly made: readonly Role[];
  /** They exist here, and stay as they are. */
  readonly existing: readonly string[];
  readonly memberships: readonly Membership[];
  readonly withheldMemberships: readonly Membership[];
  readonly settings: readonly Setting[];
  readonly withheldSettings: readonly Setting[];
};

/** Our own `postgres` is a superuser who can't log in over the network. So the old one gets another name. */
export function heirOfPostgres(database: string): string {
  const letters = [...database];
  while (Buffer.byteLength(letters.join("")) > 57) {
    letters.pop();
  }
  return `${letters.join("")}_owner`;
}

export const nameHere = (role: string, database: string): string =>
  role === "postgres" ? heirOfPostgres(database) : role;

/** Dumps may name them, so they are made. But nobody logs in as one. */
const isReserved = (name: string): boolean =>
  /^(rds(_|admin$|repladmin$|topmgr$)|cloudsql|alloydb|azure(_|su$)|quorate_)/.test(name);
const harmlessGroups = ["pg_monitor", "pg_read_all_stats", "pg_stat_scan_tables"];

function isCarried({ name, role }: Setting, { settable }: OurRoles): boolean {
  const isCustom = name.includes(".") && !/^quorate/i.test(name);
  return isCustom || settable.includes(name.toLowerCase()) || (name === "role" && role !== null);
}

/** Otherwise nobody needs to log in as the heir of postgres. */
export const postgresOwns = ({ owners }: OldRoles): boolean =>
  owners.some(({ name, isActive }) => name === "postgres" && isActive);

/** Whether somebody logs in who gets the server's value of this setting, which is in lower case. */
export const isUsedFromServer = ({ roles, settings }: OldRoles, setting: string): boolean =>
  roles.some(
    ({ name, logsIn, isSuperuser }) =>
      logsIn &&
      !isSuperuser &&
      !isReserved(name) &&
      !settings.some((each) => each.role === name && each.name.toLowerCase() === setting),
  );

/** By their names here. The database's owner stands for pg_database_owner. */
export const ownersHere = (owners: readonly Owner[], database: string): string[] => [
  ...new Set(owners.flatMap(({ name }) => (name === "pg_database_owner" ? [] : nameHere(name, database)))),
];

/** A superuser's views, functions and foreign keys use what others own. Here that takes a membership. */
function withOwnersOfSuperusers({ owners, roles, memberships }: OldRoles): Membership[] {
  const all = [...memberships];
  const isIn = (role: string, wanted: string): boolean => {
    const groups = new Set([role]);
    for (const each of groups) {
      all.filter(({ member }) => member === each).forEach(({ group }) => void groups.add(group));
    }
    return groups.has(wanted);
  };
  const ordinary = owners.filter(({ name }) => !name.startsWith("pg_") && !isReserved(name));
  const isSuperuser = (name: string): boolean => roles.some((role) => role.name === name && role.isSuperuser);
  for (const { name: member } of ordinary.filter(({ name, isActive }) => isActive && isSuperuser(name))) {
    for (const { name: group } of ordinary) {
      if (!isIn(member, group) && !isIn(group, member)) {
        all.push({ member, group, options: "ADMIN false, INHERIT true, SET true" });
      }
    }
  }
  return all;
}

export function planRoles(old: OldRoles, ours: OurRoles, database: string): RolePlan {
  const here = (name: string): string => nameHere(name, database);
  const hasHeir = old.roles.some(({ name }) => name === heirOfPostgres(database));
  const logsIn = ({ name, logsIn }: Role): boolean =>
    logsIn && !isReserved(name) && (name !== "postgres" || postgresOwns(old));
  const roles = old.roles
    .filter(({ name }) => !(hasHeir && name === "postgres"))
    .map((role) => ({ ...role, name: here(role.name), logsIn: logsIn(role) }));
  const made = roles.filter(({ name }) => !ours.names.includes(name));
  const isMade = (name: string): boolean => made.some((role) => role.name === name);
  const memberships = withOwnersOfSuperusers(old)
    .map((each) => ({ ...each, member: here(each.member), group: here(each.group) }))
    .filter(({ member, group }) => member !== group && (isMade(member) || isMade(group)));
  const isGranted = ({ member, group }: Membership): boolean =>
    isMade(member) && (isMade(group) || harmlessGroups.includes(group));
  const settings = old.settings
    .map((each) => ({ ...each, role: each.role === null ? null : here(each.role) }))
    .filter((each) => !ours.settings.some((has) => isDeepStrictEqual(has, each)))
    // A role that exists here gets its settings in this database only. Those that it had in the database come later, and win.
    .map((each) => ({ ...each, inDatabase: each.inDatabase || each.role === null || !isMade(each.role) }))
    .filter(({ role }) => role === null || !isReserved(role));
  return {
    made,
    existing: roles.map(({ name }) => name).filter((name) => !isMade(name) && !isReserved(name)),
    memberships: memberships.filter(isGranted),
    withheldMemberships: memberships.filter((each) => !isGranted(each) && !isReserved(each.member)),
    settings: settings.filter((each) => isCarried(each, ours)),
    withheldSettings: settings.filter((each) => !isCarried(each, ours)),
  };
}

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

/** An md5 verifier contains the role's name, and the cluster accepts only SCRAM. */
export const hasScram = ({ verifier }: Role): boolean => verifier?.startsWith("SCRAM-SHA-256$") === true;

export const roleSql = (role: Role): string =>
  `CREATE ROLE ${quoted(role.name)} ${role.logsIn ? "LOGIN" : "NOLOGIN"} ${role.attributes}` +
  (role.logsIn && hasScram(role) ? ` PASSWORD ${literal(role.verifier ?? "")}` : "");

export const membershipSql = ({ member, group, options }: Membership): string =>
  `GRANT ${quoted(group)} TO ${quoted(member)} WITH ${options}`;

/** What follows SET. */
export function assignmentSql(name: string, value: string): string {
  const elements = [...value.matchAll(/"((?:[^"]|"")*)"|[^,\s]+/g)].map(
    ([plain, inQuotes]) =>
      inQuotes?.replaceAll('""', '"') ?? plain.replace(/[A-Z]/g, (each) => each.toLowerCase()),
  );
  const values = name === "search_path" && elements.length > 0 ? elements : [value];
  return `${quoted(name)} = ${values.map(literal).join(", ")}`;
}

export function settingSql({ role, inDatabase, name, value }: Setting, database: string): string {
  const whose =
    role === null
      ? `DATABASE ${quoted(database)}`
      : `ROLE ${quoted(role)}${inDatabase ? ` IN DATABASE ${quoted(database)}` : ""}`;
  return `ALTER ${whose} SET ${assignmentSql(name, value)}`;
}

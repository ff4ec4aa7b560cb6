/**
 * The roles and the database that an import makes here. They are listed in the database postgres, by the transactions that
 * make them (M5). So a cancellation removes nothing else.
 */
import { codeOf } from "@quorate/common";
import pg from "pg";
import { changing, ownersOnlySql, revocationsSql } from "../grants.ts";
import { column, hasDatabase, hasSchema, listed, ownPrefix } from "./catalog.ts";
import type { Locale, OldFacts, OurFacts } from "./facts.ts";
import { membershipSql, nameHere, planRoles, roleSql, settingSql } from "./role-plan.ts";
import type { Import } from "./sides.ts";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

/** Not the name of the schema on each side: the old database may be this cluster's postgres. */
const listOf = ({ schema }: Import): string => `${schema}_made`;

export function localeSql({ encoding, collate, ctype, provider, locale, icuRules }: Locale): string {
  const options = {
    encoding,
    lc_collate: collate,
    lc_ctype: ctype,
    locale_provider: provider,
    [`${provider}_locale`]: locale,
    icu_rules: icuRules,
  };
  return Object.entries(options)
    .flatMap(([name, value]) => (value === null ? [] : `${name} ${literal(value)}`))
    .join(" ");
}

function databaseSql({ owner, grants }: OldFacts, database: string): string[] {
  const role = (name: string | null): string => (name === null ? "public" : quoted(nameHere(name, database)));
  return [
    `alter database ${quoted(database)} owner to ${role(owner)}`,
    `revoke all on database ${quoted(database)} from public`,
    ...grants.map(
      (each) =>
        `grant ${each.right} on database ${quoted(database)} to ${role(each.role)} ${each.mayGrant ? "with grant option" : ""}`,
    ),
  ];
}

/** `session` is on the database postgres, here and below. */
export const hasAccounts = (it: Import, session: pg.Client): Promise<boolean> =>
  hasSchema(session, listOf(it));

/** CREATE DATABASE is in no transaction. So the database has the import's name until all else commits. */
export async function makeAccounts(
  it: Import,
  session: pg.Client,
  old: OldFacts,
  ours: OurFacts,
): Promise<void> {
  const { database, upgradeOf } = it.spec;
  const listSql = `create schema ${listOf(it)} create table list (kind text, name text, object oid)`;
  if (upgradeOf !== undefined) {
    await session.query(listSql);
    return;
  }
  const plan = planRoles(old, ours.roles, database);
  const isNew = ours.target === null;
  if (isNew && !(await hasDatabase(session, it.schema))) {
    await session.query(`create database ${it.schema} template template0 ${localeSql(old.locale)}`);
  }
  const made = [
    ...plan.made.map(({ name }) => `('role', ${literal(name)}, to_regrole(${literal(quoted(name))}))`),
    ...(isNew
      ? [
          `('database', ${literal(database)}, (select oid from pg_database where datname = ${literal(database)}))`,
        ]
      : []),
  ];
  // The statements have verifiers.
  await session.query(
    "set log_min_error_statement = panic; set log_statement = none; set log_min_duration_statement = -1",
  );
  const statements = [
    ...(isNew ? [`alter database ${it.schema} rename to ${quoted(database)}`] : []),
    ...plan.made.map(roleSql),
    ...plan.memberships.map(membershipSql),
    ...databaseSql(old, database),
    ...[
      ...plan.settings.filter(
        ({ role, name }) =>
          role !== null || !ours.settings.refused.some((each) => each.name === name.toLowerCase()),
      ),
      ...ours.settings.carried.map((each) => ({ ...each, role: null, inDatabase: true })),
    ].map((each) => settingSql(each, database)),
    listSql,
    ...made.map((row) => `insert into ${listOf(it)}.list values ${row}`),
    ownersOnlySql(listOf(it), [`${listOf(it)}.list`]),
  ];
  await session.query(`begin; ${statements.join(";\n")}`);
  await session.query(`${await revocationsSql(session, changing, [`${listOf(it)}.list`])}; commit`);
}

/** What has been dropped and made again since is somebody else's. */
async function madeBy(it: Import, session: pg.Client, kind: "role" | "database"): Promise<string[]> {
  const existing =
    kind === "role" ? "select rolname, oid from pg_roles" : "select datname, oid from pg_database";
  const sql = `select name from ${listOf(it)}.list where kind = $1 and (name, object) in (${existing}) order by 1`;
  return (await hasAccounts(it, session)) ? column(session, sql, [kind]) : [];
}

export const madeDatabase = async (it: Import, session: pg.Client): Promise<boolean> =>
  (await madeBy(it, session, "database")).length > 0;

/** All or none: a role that owns nothing may be a member of one that does. Returns what a person should know. */
export async function dropRoles(it: Import, session: pg.Client): Promise<string[]> {
  const roles = await madeBy(it, session, "role");
  if (roles.length === 0) {
    return [];
  }
  const kept = [
    `These imported roles stay, because a database or another import may use them: ${listed(roles)}.`,
  ];
  const others = `select from pg_namespace where nspname ~ '^${ownPrefix}' and nspname <> $1`;
  if ((await column(session, others, [listOf(it)])).length > 0) {
    return kept;
  }
  try {
    await session.query(`drop role ${roles.map(quoted).join(", ")}`);
    return [];
  } catch (error) {
    if (codeOf(error) !== "2BP01") {
      throw error;
    }
    return kept;
  }
}

export async function forgetAccounts(it: Import, session: pg.Client): Promise<void> {
  await session.query(`drop database if exists ${it.schema} with (force)`);
  await session.query(`drop schema if exists ${listOf(it)} cascade`);
}

/** Begins and ends the second password that a role has during a rotation. */
import { formerRoleOf, rotatingGroupOf } from "@quorate/config/former-role.ts";
import pg from "pg";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

/**
 * Rotations share a group, so they take turns. This lock holds in all databases and stops neither logins nor GRANT, and
 * only a superuser can take it.
 */
const block = (body: string): string =>
  `do ${literal(`declare member name; begin lock pg_auth_members in share update exclusive mode; ${body} end`)}`;
const isRole = (name: string): string => `exists (select from pg_roles where rolname = ${literal(name)})`;
const prefix = literal(formerRoleOf(""));
/** The extension ignores the others, which anybody with CREATEROLE could make in an earlier release. */
const formerRoles = `select rolname from pg_roles where rolsuper and starts_with(rolname, ${prefix})`;

/**
 * All roles join the group of `appUser`, which the nodes of every release name in their hba.conf. It is made anew,
 * because one from an earlier release may have an administrator who is no superuser.
 */
export function keepFormerSql(role: string, appUser: string, verifier: string): string {
  const group = rotatingGroupOf(appUser);
  // The verifier stays outside the block, whose statements an error would quote in the log.
  const former = `create role ${quoted(formerRoleOf(role))} superuser nologin password ${literal(verifier)} valid until '-infinity'`;
  const regroup = block(`drop role if exists ${quoted(group)};
    create role ${quoted(group)};
    for member in select rolname from pg_roles where (${prefix} || rolname)::name in (${formerRoles}) loop
      execute format('grant %I to %I with inherit false, set false', ${literal(group)}, member);
    end loop;`);
  return `${former}; ${regroup}`;
}

/** The role may have been dropped meanwhile. Release 0.4 gave the monitor's role a group of its own. */
export function dropFormerSql(role: string, appUser: string): string {
  const group = rotatingGroupOf(appUser);
  const own = role === appUser ? [] : [rotatingGroupOf(role)];
  return block(`drop role if exists ${[formerRoleOf(role), ...own].map(quoted).join()};
    if not exists (${formerRoles}) then
      drop role if exists ${quoted(group)};
    elsif ${isRole(group)} and ${isRole(role)} then
      revoke ${quoted(group)} from ${quoted(role)};
    end if;`);
}

/** A gateway opens server connections with what its clients have proved at their login. */
export const oldSessionsFail =
  "Restart clients that are still connected with the old password. They may seem to work, but can fail at any time, such as at the next leader change.";

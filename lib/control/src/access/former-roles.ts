/** Begins and ends the second password that a role has during a rotation. */
import { formerRoleOf, rotatingGroupOf } from "@quorate/config/former-role.ts";
import pg from "pg";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

const block = (body: string): string => `do ${literal(`begin ${body} end`)}`;
const isRole = (name: string): string => `exists (select from pg_roles where rolname = ${literal(name)})`;

/** All roles join the group of `appUser`, which the nodes of every release name in their hba.conf. */
export function keepFormerSql(role: string, appUser: string, verifier: string): string {
  const group = rotatingGroupOf(appUser);
  return `create role ${quoted(formerRoleOf(role))} superuser nologin password ${literal(verifier)} valid until '-infinity';
    ${block(`if not ${isRole(group)} then create role ${quoted(group)}; end if;`)};
    grant ${quoted(group)} to ${quoted(role)} with inherit false, set false`;
}

/** The role may have been dropped meanwhile. Release 0.4 gave the monitor's role a group of its own. */
export function dropFormerSql(role: string, appUser: string): string {
  const group = rotatingGroupOf(appUser);
  const own = role === appUser ? [] : [rotatingGroupOf(role)];
  return block(`drop role if exists ${[formerRoleOf(role), ...own].map(quoted).join()};
    if not exists (select from pg_roles where starts_with(rolname, ${literal(formerRoleOf(""))})) then
      drop role if exists ${quoted(group)};
    elsif ${isRole(group)} and ${isRole(role)} then
      revoke ${quoted(group)} from ${quoted(role)};
    end if;`);
}

/** A gateway opens server connections with what its clients have proved at their login. */
export const oldSessionsFail =
  "Restart clients that are still connected with the old password. They may seem to work, but can fail at any time, such as at the next leader change.";

/**
 * quorate login allow, quorate login revoke. Repeating a command finishes one that was interrupted. The server itself
 * ends the access of a role that leaves its group, and restores it (extension/src/logins/opting_out.c).
 */

import { messageOf } from "@quorate/common";
import {
  isPrivilegedSql,
  type LoginMethod,
  loginGroupOf,
  loginMethods,
  optInSql,
  sectionOf,
} from "@quorate/config/login-roles.ts";
import pg from "pg";
import type { Shard } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { say, warn } from "../report.ts";
import { onLeader, quoted } from "./accounts.ts";

type OptedIn = { readonly name: string; readonly method: LoginMethod; readonly isPrivileged: boolean };

export async function optedInRoles(shard: Shard): Promise<OptedIn[]> {
  const rows = await onLeader(
    shard,
    `select r.rolname as name, ${optInSql("r.oid")} as method, ${isPrivilegedSql("r.oid")} as "isPrivileged"
     from pg_roles r where ${optInSql("r.oid")} is not null order by 1`,
  );
  return rows as OptedIn[];
}

/** Undefined: there is no such role. */
async function factsOf(shard: Shard, name: string) {
  const [row] = await onLeader(
    shard,
    `select ${optInSql("r.oid")} as method, ${isPrivilegedSql("r.oid")} as "isPrivileged", r.rolcanlogin as "mayLogin"
     from pg_roles r where r.rolname = ${pg.escapeLiteral(name)}`,
  );
  return row as { method: string | null; isPrivileged: boolean; mayLogin: boolean } | undefined;
}

/** Statements of PL/pgSQL. */
const leaveGroups = (role: string, kept?: LoginMethod): string[] =>
  loginMethods
    .filter((method) => method !== kept)
    .map(loginGroupOf)
    .map((group) => `if to_regrole('${group}') is not null then revoke ${group} from ${role}; end if;`);

const atOnce = (steps: readonly string[]): string => `do ${pg.escapeLiteral(`begin ${steps.join(" ")} end`)}`;

export async function allow(home: Shard, name: string, method: LoginMethod) {
  const [role, group] = [quoted(name), loginGroupOf(method)];
  if (/^(postgres$|quorate_|pg_)/.test(name) || name === home.file.app.user) {
    throw bad(`${name} is one of the cluster's own roles: choose another one, and GRANT it what it needs`);
  }
  const shards = await everyShard(home);
  const [logins] = await Promise.all(shards.map((shard) => askLeader(shard, "logins", {})));
  const facts = await Promise.all(shards.map((shard) => factsOf(shard, name)));
  if (facts.some((each) => each?.isPrivileged)) {
    throw cliErrors.error(
      "refused",
      `${name} is a superuser or could become one, so it keeps its password: choose another role. Nothing was changed`,
    );
  }
  for (const [at, shard] of [...shards.entries()].reverse()) {
    const steps = [
      `if to_regrole('${group}') is null then create role ${group}; end if;`,
      ...(facts[at] === undefined ? [`create role ${role} login;`] : []),
      // A gateway without the settings would still take it.
      `alter role ${role} password null;`,
      `grant ${group} to ${role} with admin false, inherit false, set false;`,
      // Only now, so that the role always has a company login, and keeps its sessions.
      ...leaveGroups(role, method),
    ];
    await onLeader(shard, atOnce(steps));
    betweenSteps();
  }
  const isNew = facts[0] === undefined;
  say(`${isNew ? `Made the role ${name}. It` : name} logs in by ${method}, and not with a password.`);
  const section = sectionOf(method);
  if (logins?.settings[section] === undefined) {
    warn(`It can't log in until you run "quorate login ${section}".`);
  }
  if ((await factsOf(home, name))?.mayLogin === false) {
    warn(`It can't log in until you run ALTER ROLE ${role} LOGIN.`);
  }
  return { role: name, method, isNew };
}

/** False: the role has no company login on this shard. */
async function revokeOn(shard: Shard, name: string): Promise<boolean> {
  const role = quoted(name);
  const facts = await factsOf(shard, name);
  if (!facts?.method) {
    return false;
  }
  if (facts.isPrivileged || name === shard.file.app.user) {
    await onLeader(shard, atOnce(leaveGroups(role)));
    return true;
  }
  const literal = pg.escapeLiteral(name);
  const endSessions = `perform pg_terminate_backend(pid) from pg_stat_activity where usename = ${literal};`;
  // An open transaction of the role could hold a lock on the role's row.
  // The extension then locks the role (extension/src/logins/opting_out.c).
  await onLeader(shard, atOnce([endSessions, ...leaveGroups(role)]));
  return true;
}

/** What the role's user may still have access by. Only an administrator can tell whether others need these roles. */
async function warnOfOtherWays(home: Shard, name: string): Promise<void> {
  if ((await factsOf(home, name))?.mayLogin === true) {
    warn(
      `${name} can still log in if it has a password. To prevent that, run ALTER ROLE ${quoted(name)} NOLOGIN.`,
    );
  }
  const rows = await onLeader(
    home,
    `select distinct r.rolname as name from pg_auth_members m
     join pg_roles r on r.oid = m.roleid join pg_roles own on own.oid = m.member
     where own.rolname = ${pg.escapeLiteral(name)} and m.admin_option and r.rolcanlogin order by 1`,
  );
  if (rows.length > 0) {
    warn(
      `${name} has created or administers roles that can still log in, and may know their passwords: ${rows.map((row) => row["name"]).join(", ")}.`,
    );
  }
}

/** Home comes first, because gateways check logins there. A shard that is down doesn't hold up the others. */
export async function revoke(home: Shard, name: string) {
  quoted(name); // refuses what can't be a name
  let hadOptedIn = false;
  const failures: { readonly shard: string; readonly error: unknown }[] = [];
  const shards = await everyShard(home);
  for (const shard of shards) {
    try {
      hadOptedIn = (await revokeOn(shard, name)) || hadOptedIn;
    } catch (error) {
      failures.push({ shard: shard.file.cluster, error });
    }
    betweenSteps();
  }
  if (failures.length === shards.length) {
    throw failures[0]?.error;
  }
  if (failures.length > 0) {
    const where = failures.map(({ shard, error }) => `${shard} (${messageOf(error)})`).join(", ");
    throw cliErrors.error(
      "node_unreachable",
      `${name} is revoked on the other shards, but not yet on ${where}. Repeat the command when that is fixed`,
    );
  }
  const facts = await factsOf(home, name);
  // This is no failure, because a script may revoke a role that has been dropped.
  if (facts === undefined && !hadOptedIn) {
    warn(`There is no role ${name}, so nothing was revoked. "quorate login show" lists the roles.`);
    return { role: name, hadOptedIn };
  }
  const isLocked = facts?.mayLogin === false;
  say(
    hadOptedIn && isLocked
      ? `${name} can't log in any more, and its sessions have ended. To let it in again, use "quorate login allow" or "quorate role password".`
      : `${name} has no company login${hadOptedIn ? " any more" : ""}.`,
  );
  await warnOfOtherWays(home, name);
  return { role: name, hadOptedIn };
}

/** quorate login allow, quorate login revoke. Home comes last, so the same command can finish an interrupted one. */
import { ownSession } from "@quorate/backup/local-sql.ts";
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

const run = (shard: Shard, sql: string) => onLeader(shard, sql, "postgres", ownSession);

type OptedIn = { readonly name: string; readonly method: LoginMethod; readonly isPrivileged: boolean };

export async function optedInRoles(shard: Shard): Promise<OptedIn[]> {
  const rows = await run(
    shard,
    `select r.rolname as name, ${optInSql("r.oid")} as method, ${isPrivilegedSql("r.oid")} as "isPrivileged"
     from pg_roles r where ${optInSql("r.oid")} is not null order by 1`,
  );
  return rows as OptedIn[];
}

/** Undefined: there is no such role. */
async function factsOf(shard: Shard, name: string) {
  const [row] = await run(
    shard,
    `select ${optInSql("r.oid")} as method, ${isPrivilegedSql("r.oid")} as "isPrivileged", r.rolcanlogin as "mayLogin"
     from pg_roles r where r.rolname = ${pg.escapeLiteral(name)}`,
  );
  return row as { method: string | null; isPrivileged: boolean; mayLogin: boolean } | undefined;
}

/** Statements of PL/pgSQL. */
const leaveGroups = (role: string): string[] =>
  loginMethods
    .map(loginGroupOf)
    .map((group) => `if to_regrole('${group}') is not null then revoke ${group} from ${role}; end if;`);

const atOnce = (steps: readonly string[]): string => `do ${pg.escapeLiteral(`begin ${steps.join(" ")} end`)}`;

export async function allow(home: Shard, name: string, method: LoginMethod) {
  const [role, group] = [quoted(name), loginGroupOf(method)];
  if (/^(postgres$|quorate_|pg_)/.test(name) || name === home.file.app.user) {
    throw bad(`${name} is one of the cluster's own roles: choose another one, and GRANT it what it needs`);
  }
  const shards = await everyShard(home);
  // A leader of an earlier release refuses this.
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
      ...(facts[at] === undefined ? [`create role ${role} login;`] : leaveGroups(role)),
      // A gateway without the settings would still take it.
      `alter role ${role} password null;`,
      `grant ${group} to ${role} with admin false, inherit false, set false;`,
    ];
    await run(shard, atOnce(steps));
    betweenSteps();
  }
  const isNew = facts[0] === undefined;
  say(`${isNew ? `Made the role ${name}. It` : name} logs in by ${method}, and not with a password.`);
  const section = sectionOf(method);
  if (logins?.settings[section] === undefined) {
    warn(`It can't log in until you run "quorate login ${section}".`);
  }
  if (facts[0]?.mayLogin === false) {
    warn(`It can't log in until you run ALTER ROLE ${role} LOGIN.`);
  }
  return { role: name, method, isNew };
}

/** The role loses its password, too: its user may have set one. */
export async function revoke(home: Shard, name: string) {
  const role = quoted(name);
  let hadOptedIn = false;
  for (const shard of (await everyShard(home)).toReversed()) {
    const facts = await factsOf(shard, name);
    if (facts?.method) {
      const keepsPassword = facts.isPrivileged || name === home.file.app.user;
      await run(
        shard,
        atOnce([...leaveGroups(role), keepsPassword ? "" : `alter role ${role} password null;`]),
      );
      hadOptedIn = true;
      betweenSteps();
    }
  }
  say(
    hadOptedIn
      ? `${name} has no company login any more. Open sessions stay. "quorate role password" gives it a password.`
      : `${name} has no company login.`,
  );
  return { role: name, hadOptedIn };
}

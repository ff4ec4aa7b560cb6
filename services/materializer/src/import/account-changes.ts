/** Roles and settings are in no dump. Both sides may have their own, so only what the serving side has changed counts. */
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { type Definitions, hashOf } from "./definitions.ts";
import { readDatabaseRights, readRoles } from "./facts.ts";
import { nameHere } from "./role-plan.ts";
import { plainValue, readResultSettings } from "./settings.ts";
import type { Import } from "./sides.ts";

/** By names for people. `roles`: it counts only if both sides have them. */
export type Accounts = ReadonlyMap<string, { readonly hash: string; readonly roles: readonly string[] }>;

/** No transaction may be open. An upgrade copies the roles and their rights itself, before each switch. */
export async function readAccounts({ spec }: Import, side: Side, session: pg.Client): Promise<Accounts> {
  const accounts = new Map<string, { hash: string; roles: string[] }>();
  const here = (role: string): string => (side === "old" ? nameHere(role, spec.database) : role);
  const isOwn = (role: string): boolean =>
    spec.upgradeOf !== undefined ||
    role === nameHere(spec.source.user, spec.database) ||
    /^quorate_/.test(role);
  const add = (name: string, value: string, ...roles: string[]): void => {
    accounts.set(name, { hash: hashOf(value), roles: roles.filter((role) => !role.startsWith("pg_")) });
  };
  const { roles, memberships, settings } = await readRoles(session);
  for (const { name, logsIn, attributes, verifier } of roles) {
    add(`role ${here(name)}`, isOwn(here(name)) ? "" : `${logsIn} ${attributes}`, here(name));
    if (side === "new" || verifier !== undefined) {
      // Frozen text: it is a key, which is stored and matched (docs/internals/formats.md#errors-in-code).
      add(`password of ${here(name)}`, isOwn(here(name)) ? "" : String(verifier), here(name));
    }
  }
  for (const { member, group, options } of memberships) {
    // Whoever makes a role may administer it.
    if (!isOwn(here(member)) && /(INHERIT|SET) true/.test(options)) {
      add(`membership of ${here(member)} in ${here(group)}`, options, here(member), here(group));
    }
  }
  const ofServer = Object.entries((await readResultSettings(session)).values);
  for (const { role, name: spelled, value } of [
    ...settings,
    ...ofServer.map(([name, value]) => ({ role: null, name, value })),
  ]) {
    const name = spelled.toLowerCase();
    if (role === null && !name.startsWith("quorate")) {
      // Frozen text: it is a key, which is stored and matched (docs/internals/formats.md#errors-in-code).
      add(`setting ${name} of the database`, plainValue(name, value));
    } else if (role !== null && spec.upgradeOf === undefined && !name.startsWith("quorate")) {
      add(`setting ${name} of ${here(role)}`, plainValue(name, value), here(role));
    }
  }
  if (spec.upgradeOf === undefined) {
    const { owner, grants } = await readDatabaseRights(session);
    const rights = grants
      .filter(({ role }) => role === null || !isOwn(here(role)))
      .map(({ role, right, mayGrant }) => `${role && here(role)} ${right} ${mayGrant}`);
    // Frozen text: it is a key, which is stored and matched (docs/internals/formats.md#errors-in-code).
    add("rights on the database", [here(owner), ...rights.sort()].join());
  }
  return accounts;
}

export const hashesOf = (accounts: Accounts): Definitions =>
  Object.fromEntries([...accounts].map(([name, { hash }]) => [name, hash]));

/** Pure. `agreed` is undefined if an earlier release has begun the import: then only the database's settings count. */
export function changedAccounts(
  agreed: Readonly<Record<Side, Definitions>> | undefined,
  now: Readonly<Record<Side, Accounts>>,
  from: Side,
): string[] {
  const hasChanged = (side: Side, name: string): boolean =>
    agreed === undefined
      ? /^setting .* of the database$/s.test(name) && now[side].has(name)
      : now[side].get(name)?.hash !== agreed[side][name];
  const isOnBoth = (role: string): boolean => now.old.has(`role ${role}`) && now.new.has(`role ${role}`);
  // Equal passwords have different salts, and one that was hidden isn't known to have changed.
  const isSettled = (name: string): boolean =>
    name.startsWith("password of ") &&
    (!now.old.has(name) || agreed?.old[name] === undefined || hasChanged(otherSide(from), name));
  return [...new Map([...now.old, ...now.new])]
    .filter(
      ([name, { roles }]) => roles.every(isOnBoth) && now.old.get(name)?.hash !== now.new.get(name)?.hash,
    )
    .map(([name]) => name)
    .filter((name) => hasChanged(from, name) && !isSettled(name))
    .sort();
}

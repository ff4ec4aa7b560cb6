/**
 * The steps for the sections that a Cluster shares with the file of `quorate apply`, from the same planner. The leaders
 * tell their settings and extensions. For the rest, the roster has a print of what was last put in place. The operator
 * removes only what has come from a spec, so it leaves alone what a command has added.
 */
import {
  type Change,
  extensionCall,
  extensionItems,
  type Item,
  type Kind,
  keyOf,
  listedItems,
  loginCall,
  planChanges,
  settingItems,
  settingsCall,
} from "@quorate/control/declared/plan.ts";
import { defaultAttributes, role } from "@quorate/control/declared/schema.ts";
import { type Roster, type Shard, withDone, withoutDone } from "../roster.ts";
import { settingsOf } from "./accept.ts";
import type { Facts, LeaderFacts, Step, Steps } from "./facts.ts";

/** While the print of a section isn't known, because the gateways lack its secrets, the section stays as it is. */
function wantedItems({ roster: { spec, done }, passwords, restPrint, loginsPrint }: Facts): Item[] {
  const roles = spec.roles.flatMap(({ name, passwordSecret: _, ...attributes }): Item[] => {
    const more = Object.keys(attributes).length === 0 ? "" : JSON.stringify(attributes);
    return passwords.has(name) ? [{ kind: "role", name, value: passwords.get(name) + more }] : [];
  });
  const section = (kind: "rest" | "logins", print: string | undefined): Item[] =>
    spec[kind] === undefined ? [] : [{ kind, name: "", value: print ?? (done[kind] || undefined) }];
  return [
    ...listedItems({ ...spec, postgres: { ...spec.postgres, settings: settingsOf(spec) } }),
    ...roles,
    ...spec.databases.map(({ name, owner }): Item => ({ kind: "database", name, value: owner })),
    ...section("rest", restPrint),
    ...section("logins", loginsPrint),
  ];
}

function presentItems({ spec, done, settingNames }: Roster, leader: LeaderFacts): Item[] {
  const { settings, major, isSettingUnfinished } = leader;
  const added = extensionItems(settings, major).map(keyOf);
  const noted = Object.entries(done).map(([key, print]): Item => {
    const [kind, name = ""] = key.split(/ (.*)/s) as [Kind, string?];
    const isThere = added.includes(key);
    return kind === "extension"
      ? { kind, name, value: isThere || undefined, isUnfinished: !isThere }
      : { kind, name, value: name === "" ? print || undefined : print };
  });
  const own = [...settingNames, ...Object.keys(settingsOf(spec))];
  const stored = settingItems(settings, Object.fromEntries(own.map((name) => [name, ""])))
    .filter(({ name }) => own.includes(name))
    .map((item) => ({ ...item, isUnfinished: isSettingUnfinished }));
  return [...noted, ...stored];
}

function stepFor({ roster: { spec } }: Facts, change: Change, leaders: readonly LeaderFacts[]): Step {
  const { kind, name, from, to } = change;
  const key = keyOf(change);
  const note = (roster: Roster): Roster =>
    to === undefined ? withoutDone(roster, key) : withDone(roster, key, to === true ? "listed" : String(to));
  switch (kind) {
    case "role": {
      const wanted = role.parse(spec.roles.find((each) => each.name === name));
      // An attribute that has left the spec gets its default.
      const former = JSON.parse(/\{.*/s.exec(String(from))?.[0] ?? "{}");
      const resets = Object.entries(defaultAttributes).filter(
        ([each]) => each in former && !(each in wanted),
      );
      const more = resets.length === 0 ? "" : `, and resetting ${resets.map(([each]) => each).join(", ")}`;
      const action = { kind, role: { ...Object.fromEntries(resets), ...wanted } };
      return { reason: "Role", text: `Giving the role ${name} its password${more}`, action, note };
    }
    case "database": {
      const { locale } = spec.databases.find((each) => each.name === name) ?? {};
      const action = { kind, name, owner: String(to), ...(locale && { locale }) };
      return { reason: "Database", text: `Making the database ${name}`, action, note };
    }
    case "rest": {
      const text = to === undefined ? "Switching REST off" : "Making the roles of REST, and switching it on";
      return { reason: "Rest", text, action: { kind }, note };
    }
    case "logins":
      return {
        reason: "Logins",
        text: to === undefined ? "Switching company logins off" : "Storing the settings of company logins",
        action: { kind },
        note: (roster) =>
          note(spec.logins?.ldapPasswordSecret ? withDone(roster, "ldap password", "given") : roster),
      };
    case "login":
      return {
        reason: "Logins",
        text: to === undefined ? `Revoking the company login of ${name}` : `Letting ${name} log in by ${to}`,
        action: { kind: "operation", ...loginCall(change) },
        // Either removes the role's password, so `roles` must set one again.
        note: (roster) => note(withoutDone(roster, `role ${name}`)),
      };
    default: {
      const isThere = leaders.some(({ settings, major }) =>
        extensionItems(settings, major).map(keyOf).includes(key),
      );
      // The operator compiles nothing. Adding one that is there finishes a rollout that an earlier operator has left.
      const action = { kind: "operation", ...extensionCall(change, { prebuilt: true }) } as const;
      const text = `${to === undefined ? "Removing" : "Adding"} the extension ${name}`;
      return { reason: "Extensions", text, ...((to !== undefined || isThere) && { action }), note };
    }
  }
}

function* settingsStep({ roster }: Facts, changes: readonly Change[]): Steps {
  const settingNames = Object.keys(settingsOf(roster.spec)).sort();
  const told = changes.map(({ name, to }) => `${name} to ${to ?? "its default"}`);
  if (changes.length > 0 || settingNames.join() !== roster.settingNames.join()) {
    yield {
      reason: "Settings",
      text: changes.length > 0 ? `Setting ${told.join(", ")}` : "The settings are in force",
      ...(changes.length > 0 && { action: { kind: "operation", ...settingsCall(changes) } }),
      note: (before) => ({ ...before, settingNames }),
    };
  }
}

export function* declaredSteps(facts: Facts, shards: readonly Shard[], kinds: readonly Kind[]): Steps {
  const { roster, loginsPrint } = facts;
  const leaders = shards.flatMap(({ name }) => facts.leaders.get(name) ?? []);
  const isAsked = ({ kind }: Item): boolean => kinds.includes(kind);
  const changes = planChanges(
    wantedItems(facts).filter(isAsked),
    leaders.map((leader) => presentItems(roster, leader).filter(isAsked)),
    ({ kind }) => kind !== "role" && kind !== "database",
  );
  // The operator passes over a step that has failed, and no role may opt in to a method that doesn't work yet.
  const isStored = loginsPrint !== undefined && loginsPrint === roster.done["logins"];
  const due = changes.filter(({ kind, to }) => kind !== "login" || to === undefined || isStored);
  const isLast = ({ kind, to }: Change): boolean => kind === "extension" && to === undefined;
  const stepOf = (change: Change): Step => stepFor(facts, change, leaders);
  yield* due.filter((each) => each.kind !== "setting" && !isLast(each)).map(stepOf);
  if (kinds.includes("setting")) {
    yield* settingsStep(
      facts,
      due.filter(({ kind }) => kind === "setting"),
    );
  }
  yield* due.filter(isLast).map(stepOf);
}

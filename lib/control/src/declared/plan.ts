/**
 * The planner of `quorate apply`, of `quorate cluster set` and of the Kubernetes operator. It compares what is wanted with
 * what each shard has, and returns the changes in an order in which they work. Pure.
 */
import { isDeepStrictEqual } from "node:util";
import { isJsonObject } from "@quorate/common";
import { bundlesIn, bundlesSetting, forMajor } from "@quorate/config/bundles/list.ts";
import type { LoginMethod } from "@quorate/config/login-roles.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { findInCatalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import type { Ruleset } from "@quorate/consensus";
import type { Declaration } from "./schema.ts";

/**
 * A revocation comes first, because it must wait for nothing, and it removes the role's password. The settings of logins
 * come before the roles that use them. A setting may name a library, so extensions are added before it and removed after it.
 */
const order = [
  "remove login",
  "role",
  "password",
  "database",
  "rest",
  "logins",
  "login",
  "gateway",
  "tls",
  "tracing",
  "policy",
  "backup",
  "extension",
  "setting",
  "remove extension",
] as const;

export type Kind = Exclude<(typeof order)[number], `remove ${string}`>;

/** One thing that a cluster has or should have. Its name is empty if there is only one of its kind. */
export type Item = {
  readonly kind: Kind;
  readonly name: string;
  /** It is JSON, and may be shown. Undefined: the thing is absent, but its removal may be unfinished. */
  readonly value: unknown;
  /** It is compared only if the wanted item has one, and is never shown. */
  readonly secret?: unknown;
  /** It is shown in place of a value that has many defaults, if the thing is new or is removed. */
  readonly summary?: unknown;
  /** The value is stored, but not all nodes run with it yet. */
  readonly isUnfinished?: boolean | undefined;
};

/** Without `from` the thing is new, and without `to` it is removed. */
export type Change = {
  readonly kind: Kind;
  readonly name: string;
  readonly from: unknown;
  readonly to: unknown;
  readonly hasNewSecret: boolean;
  readonly summary: unknown;
};

export const keyOf = ({ kind, name }: Pick<Item, "kind" | "name">): string => `${kind} ${name}`.trim();

function rankOf({ kind, to }: Change): number {
  const ranks: readonly string[] = order;
  return ranks.indexOf(to === undefined && ranks.includes(`remove ${kind}`) ? `remove ${kind}` : kind);
}

/** `shards` has the items of each shard. One that isn't wanted stays, unless `mayRemove` allows its removal. */
export function planChanges(
  wanted: readonly Item[],
  shards: readonly (readonly Item[])[],
  mayRemove: (item: Item) => boolean,
): Change[] {
  const byKey = (items: readonly Item[]) => new Map(items.map((item) => [keyOf(item), item]));
  const goals = byKey(wanted);
  for (const item of shards.flat().filter((each) => !goals.has(keyOf(each)))) {
    if (mayRemove(item) || item.isUnfinished) {
      goals.set(keyOf(item), { ...item, secret: undefined, value: mayRemove(item) ? undefined : item.value });
    }
  }
  const present = shards.map(byKey);
  const changes = [...goals].flatMap(([key, { kind, name, value: to, secret, summary }]) => {
    const found = present.map((items) => items.get(key));
    const hasNewSecret =
      secret !== undefined && found.some((each) => !isDeepStrictEqual(each?.secret, secret));
    const other = found.findIndex((each) => !isDeepStrictEqual(each?.value, to));
    const isNeeded = other >= 0 || hasNewSecret || found.some((each) => each?.isUnfinished);
    return isNeeded
      ? [{ kind, name, from: found[Math.max(other, 0)]?.value, to, hasNewSecret, summary }]
      : [];
  });
  return changes.sort((a, b) => rankOf(a) - rankOf(b));
}

/** Divides the changes into those that can be made while no node may restart, and those that wait for a restart. */
export function withoutRestarts(
  planned: readonly Change[],
  restarting: ReadonlySet<Change>,
): { due: Change[]; waiting: Change[] } {
  const staysOpen = [...restarting].some(({ kind }) => kind === "setting");
  // A change of the extensions would also finish the rollout of the settings, with its restart.
  const waiting = planned.filter((each) => restarting.has(each) || (staysOpen && each.kind === "extension"));
  // A new value of a setting is stored at once, and only once. Anything else that needs a restart waits as a whole.
  const due = planned.filter((each) =>
    each.kind === "setting" ? each.from !== each.to || !staysOpen : !waiting.includes(each),
  );
  return { due, waiting };
}

/** Returns the text that `--policy` would take for this ruleset. */
export function policyText({ name, options = {} }: Pick<Ruleset, "name" | "options">): string {
  const entries = Object.entries(options).sort(([a], [b]) => (a < b ? -1 : 1));
  const isPlain = entries.every(([, value]) =>
    typeof value === "string" ? /^[a-z][\w.-]*$/i.test(value) : /^\d+$/.test(JSON.stringify(value)),
  );
  const text = isPlain
    ? entries.map((entry) => entry.join("=")).join()
    : JSON.stringify(Object.fromEntries(entries));
  return text === "" ? name : `${name}:${text}`;
}

/** `previous`: the settings from before a rollout that hasn't ended. */
export function settingItems(settings: Settings, previous: Settings | null = null): Item[] {
  return Object.keys({ ...previous, ...settings })
    .filter((name) => name !== bundlesSetting)
    .map((name) => ({
      kind: "setting",
      name,
      value: settings[name]?.toString(),
      isUnfinished: previous !== null && previous[name] !== settings[name],
    }));
}

export function extensionItems(settings: Settings, major: number, previous: Settings | null = null): Item[] {
  const namesIn = (each: Settings) => forMajor(bundlesIn(each), major).map(({ name }) => name);
  const [now, before] = [namesIn(settings), namesIn(previous ?? settings)];
  return [...new Set([...now, ...before])].map((name) => ({
    kind: "extension",
    name,
    value: now.includes(name) || undefined,
    isUnfinished: now.includes(name) !== before.includes(name),
  }));
}

/** The items of a declaration that depend neither on secrets nor on the cluster. */
export const listedItems = ({ postgres, logins }: Pick<Declaration, "postgres" | "logins">): Item[] => [
  ...settingItems(postgres.settings as Settings),
  // The catalogue has other names, too, such as "vector" for pgvector.
  ...(postgres.extensions ?? []).map(
    (name): Item => ({ kind: "extension", name: findInCatalogue(name)?.name ?? name, value: true }),
  ),
  ...(logins?.roles ?? []).map(({ name, method }): Item => ({ kind: "login", name, value: method })),
];

/** All settings change in one rollout, so that each node restarts at most once. */
export function settingsCall(changes: readonly Change[]) {
  const set = changes.filter(({ to }) => to !== undefined).map(({ name, to }) => [name, String(to)] as const);
  const unset = changes.filter(({ to }) => to === undefined).map(({ name }) => name);
  return { name: "cluster set", input: { value: Object.fromEntries(set), unset } } as const;
}

export const extensionCall = ({ name, to }: Change, options: { readonly prebuilt?: true } = {}) =>
  to === undefined
    ? ({ name: "extension remove", input: { name } } as const)
    : ({ name: "extension add", input: { source: name, ...options } } as const);

export const loginCall = ({ name, to }: Change) =>
  to === undefined
    ? ({ name: "login revoke", input: { name } } as const)
    : ({ name: "login allow", input: { name, method: to as LoginMethod } } as const);

/** One value that changes, as people and scripts see it. Null stands for an absent value. */
export type Difference = {
  readonly what: string;
  readonly from: unknown;
  readonly to: unknown;
  readonly restarts: boolean;
};

function fieldsOf(from: unknown, to: unknown, path: readonly string[]): [string, unknown, unknown][] {
  if (isJsonObject(from) && isJsonObject(to)) {
    return Object.keys({ ...from, ...to }).flatMap((key) => fieldsOf(from[key], to[key], [...path, key]));
  }
  return isDeepStrictEqual(from, to) ? [] : [[path.join("."), from, to]];
}

export function differencesOf(change: Change, restarts = false): Difference[] {
  const { hasNewSecret, summary } = change;
  const isWhole = change.from === undefined || change.to === undefined;
  const [from, to] = [change.from, change.to].map((value) =>
    isWhole && value !== undefined ? (summary ?? value) : value,
  );
  const fields = fieldsOf(from, to, []);
  if (hasNewSecret && from !== undefined) {
    fields.push(["", "the old secret", "a new secret"]);
  }
  return (fields.length > 0 ? fields : [["", from, to]]).map(([field, old = null, next = null]) => ({
    what: `${keyOf(change)} ${field}`.trim(),
    from: old,
    to: next,
    restarts,
  }));
}

export function lineOf({ what, from, to, restarts }: Difference): string {
  const absent = what.startsWith("setting ") ? "(default)" : "(none)";
  const text = (value: unknown): string =>
    value === null ? absent : typeof value === "string" && /^.+$/.test(value) ? value : JSON.stringify(value);
  const values = isDeepStrictEqual(from, to)
    ? `${text(to)} is stored, but not yet in force`
    : `${text(from)} -> ${text(to)}`;
  return `${what}: ${values}${restarts ? " (restarts the nodes)" : ""}`;
}

/** Turns a file, and a cluster's state, into the items that the planner compares. It asks no node. */
import { isDeepStrictEqual } from "node:util";
import { messageOf } from "@quorate/common";
import { shownLine } from "@quorate/config/access-lines.ts";
import {
  type BackupAccess,
  type BackupSection,
  repositoryName,
  sectionOf,
} from "@quorate/config/cluster-backup.ts";
import { loginsConfigSchema, type OpenLogins } from "@quorate/config/logins-config.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { shardSettings } from "@quorate/config/postgres-settings.ts";
import { checkedCertificate, summaryOf } from "@quorate/config/public-certificate.ts";
import { jwksUrlOf, jwtKeysOf } from "@quorate/config/rest-config.ts";
import { readVerifier, scramVerifier } from "@quorate/wire/scram.ts";
import {
  type BackupChange,
  noChange,
  planBackups,
  readChange,
  readSecondChange,
} from "../backups/backup-change.ts";
import type { DeclaredFile, FileInput } from "./file.ts";
import { checkMemberships } from "./memberships.ts";
import type { ClusterState } from "./observe.ts";
import {
  type Change,
  extensionItems,
  type Item,
  type Kind,
  listedItems,
  policyText,
  settingItems,
} from "./plan.ts";
import {
  type Attributes,
  backupSettings,
  defaultAttributes,
  mistakeIn,
  type Path,
  type Role,
  recordedLogins,
  restSettings,
} from "./schema.ts";

/** Values are compared as JSON, which has no undefined fields. */
function item(kind: Kind, name: string, value: unknown, more: Pick<Item, "secret" | "summary"> = {}): Item[] {
  return value === undefined || value === null
    ? []
    : [{ kind, name, value: JSON.parse(JSON.stringify(value)), ...more }];
}

/** Leaves out the fields that are empty, or that have their defaults. Returns undefined if none is left. */
export function short<T extends object>(
  section: T,
  defaults: Partial<Record<string, unknown>> = {},
): T | undefined {
  const isEmpty = (value: unknown): boolean => value === undefined || isDeepStrictEqual(value, []);
  const entries = Object.entries(section).filter(([name, value]) =>
    Object.hasOwn(defaults, name) ? !isDeepStrictEqual(value, defaults[name]) : !isEmpty(value),
  );
  return entries.length === 0 ? undefined : (Object.fromEntries(entries) as T);
}

function urlOf(section: BackupSection): string {
  const { region } = Object(section["repository"]);
  return `${repositoryName(section)}${region === undefined ? "" : `?region=${region}`}`;
}

function backupOf(section: BackupSection): FileInput["backup"] {
  const second = sectionOf(section, "second");
  const settings = Object.fromEntries(Object.keys(backupSettings.shape).map((name) => [name, section[name]]));
  return {
    url: urlOf(section),
    second: second && { url: urlOf(second), retention: Object(section["second"]).retention },
    settings: short(settings, backupSettings.parse({})),
  };
}

const sorted = (names: readonly string[]): string[] => [...new Set(names)].sort();

/** Returns the attributes that don't have their defaults. */
export function unusualAttributes(role: Partial<Attributes>): Partial<Attributes> {
  const all: Record<string, unknown> = { ...role, memberOf: sorted(role.memberOf ?? []) };
  return Object.fromEntries(
    Object.entries(defaultAttributes).flatMap(([name, usual]) =>
      isDeepStrictEqual(all[name] ?? usual, usual) ? [] : [[name, all[name]]],
    ),
  );
}

const roleItem = (name: string, role: Partial<Attributes>): Item[] =>
  item(
    "role",
    name,
    { ...defaultAttributes, ...unusualAttributes(role) },
    { summary: { login: true, ...unusualAttributes(role) } },
  );

/** The others may be stale, because a revocation earlier in the same run takes LOGIN away. */
export const changedAttributes = ({ name, from, to }: Change): Role => ({
  name,
  ...Object.fromEntries(
    Object.entries(to as Attributes).filter(([key, value]) => !isDeepStrictEqual(value, Object(from)[key])),
  ),
});

/** A role that was locked out isn't let in again unless the file says so. */
export function staysLocked({ declared }: DeclaredFile, state: ClusterState, name: string): boolean {
  const loginIn = (roles: readonly Role[]) => roles.find((each) => each.name === name)?.login;
  return (loginIn(declared.roles) ?? loginIn(state.roles)) === false;
}

function loginsItems({ settings, bindPassword, lines }: OpenLogins): Item[] {
  const filled = loginsConfigSchema.safeParse(settings).data ?? settings;
  const passwords = lines.hba.filter((line) => shownLine(line) !== line);
  return [
    ...Object.entries(filled).flatMap(([name, section]) =>
      item("logins", name, section, name === "ldap" ? { secret: bindPassword } : {}),
    ),
    ...item("logins", "hba", lines.hba.length > 0 ? lines.hba.map(shownLine) : null, {
      secret: passwords.join("\n") || undefined,
    }),
    ...item("logins", "ident", lines.ident.length > 0 ? lines.ident : null),
  ];
}

const gatewayItems = (settings: object = {}, names: readonly string[] = [], chain?: string): Item[] => [
  ...Object.entries(settings).flatMap(([name, value]) => item("gateway", name, value)),
  ...item("tls", "names", names.length === 0 ? null : sorted(names)),
  ...item("tls", "certificate", chain && summaryOf(chain)),
];

/** Returns the chain as the cluster stores it. The cluster's present certificate needs no key. */
function chainOf(
  { declared, secrets: { key }, refusal }: DeclaredFile,
  { section }: ClusterState,
): string | undefined {
  const cert = declared.tls?.certificate;
  if (key === undefined && (cert === undefined || cert.trim() === section.certificate?.trim())) {
    return cert && section.certificate;
  }
  const checked = checkedCertificate({ cert: cert ?? "", key: key ?? cert ?? "" }, Date.now());
  if (typeof checked === "string") {
    throw refusal({ path: ["tls"], message: checked });
  }
  return checked.cert;
}

export type RestValue = { readonly settings: Record<string, unknown>; readonly roles: readonly string[] };

/** The stored form of a URL of keys has a random part. */
function restItem({ settings, roles }: RestValue, jwtSecret: string | undefined): Item[] {
  const { passwordFile: _, jwtSecretFile: __, ...own } = settings;
  const filled = restSettings.parse(own);
  const all = sorted([roles, filled.anonRole ?? []].flat());
  return item(
    "rest",
    "",
    { settings: filled, roles: all },
    {
      secret: jwtSecret && (jwksUrlOf(jwtSecret)?.href ?? jwtSecret),
      summary: {
        roles: all,
        settings: short(filled, { ...restSettings.parse({ database: "any" }), database: undefined }),
      },
    },
  );
}

/** A default may admit more requests than the present value, so only `prune` goes back to it. */
export const restSettingsOf = (
  { declared }: DeclaredFile,
  state: ClusterState,
  prune: boolean,
): RestValue["settings"] => ({
  database: state.app.database,
  ...(!prune && state.gateways?.rest.settings),
  ...declared.rest?.settings,
});

function presentRest({ gateways, roles: all }: ClusterState): Item[] {
  const { settings, secrets } = gateways?.rest ?? {};
  const user = restSettings.shape.user.parse(settings?.["user"]);
  const roles = all.find(({ name }) => name === user)?.memberOf ?? [];
  return settings ? restItem({ settings, roles }, secrets?.jwtSecret) : [];
}

/** The planned settings have all defaults, so the present ones go through the same planning. */
function backupItem({ backups }: ClusterState, change: BackupChange): Item[] {
  const { settings, secrets } = planBackups("the cluster", backups, change).access;
  return item("backup", "", settings, {
    secret: { ...secrets, cipherKey: undefined },
    summary: backupOf(settings),
  });
}

/** Returns the items of each shard. */
export function presentItems(state: ClusterState): Item[][] {
  const ofCluster = [
    ...state.roles.flatMap((role) => [
      ...roleItem(role.name, role),
      ...item("password", role.name, role.verifier && "a secret", { secret: role.verifier }),
    ]),
    ...state.databases.flatMap(({ name, owner, locale }) => item("database", name, { owner, locale })),
    ...loginsItems(state.logins),
    ...gatewayItems(state.section.gateway, state.section.names, state.section.certificate),
    ...presentRest(state),
    ...item("tracing", "", state.gateways?.tracing),
  ];
  const backups = state.backups.present === null ? [] : backupItem(state, noChange);
  return state.shards.map((shard) => [
    ...ofCluster,
    ...backups.map((each) => ({ ...each, isUnfinished: shard.hasUnfinishedBackups })),
    ...item("policy", "", policyText(shard.ruleset)),
    ...settingItems(shard.settings, shard.previousSettings),
    ...extensionItems(shard.settings, shard.major, shard.previousSettings),
    ...shard.loginRoles.flatMap(({ name, method }) => item("login", name, method)),
  ]);
}

/** Runs `work`, and blames this part of the file if it fails. */
function at<T>({ refusal }: DeclaredFile, path: Path, work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw refusal({ path, message: messageOf(error) });
  }
}

/** A repository that stays where it is keeps the keys and options that the file doesn't name. */
function repositoryChange(
  choice: "first" | "second",
  place: string,
  variables: NodeJS.ProcessEnv | undefined,
  before: BackupSection | undefined,
): BackupChange {
  const read = choice === "first" ? readChange : readSecondChange;
  const repositoryIn = ({ settings }: BackupChange) => Object(sectionOf(settings, choice)?.["repository"]);
  if (before === undefined) {
    return read(place, { ...variables });
  }
  const old = Object(before["repository"]);
  const changeTo = (repository: object, secrets: BackupChange["secrets"]): BackupChange => {
    // The change goes to all shards, and each of a local cluster has its own directory.
    const first = isDeepStrictEqual(repository, old) ? {} : { repository };
    return { settings: choice === "first" ? first : { second: { repository } }, secrets };
  };
  const [bare = ""] = place.split("?");
  const isNamed = [bare, bare.replace(/(?<=.)\/$/, "")].includes(repositoryName(before));
  if (isNamed && (old.type === "posix" || (variables === undefined && place === urlOf(before)))) {
    return changeTo(old, {});
  }
  const region = { AWS_DEFAULT_REGION: old.region };
  const plain = repositoryIn(read(bare, region));
  if (!isNamed && repositoryName({ repository: plain }) !== repositoryName(before)) {
    return read(place, { ...variables });
  }
  const given = read(place, { ...region, ...variables });
  const asked = repositoryIn(given);
  // An endpoint that the file names comes with a port. Otherwise it follows from the region, but only at AWS.
  const keepsEndpoint = asked.port === undefined && !String(old.endpoint).includes(".amazonaws.com");
  const named = Object.entries(asked).filter(
    ([name, value]) => value !== plain[name] && !(name === "endpoint" && keepsEndpoint),
  );
  return changeTo({ ...old, ...Object.fromEntries(named) }, given.secrets);
}

export function backupChangeOf(
  file: DeclaredFile,
  present: BackupAccess | null,
  prune: boolean,
): BackupChange {
  const { url, second, settings } = file.declared.backup ?? {};
  const repositoryAt = (choice: "first" | "second", place: string | undefined): BackupChange => {
    const before = present === null ? undefined : sectionOf(present.settings, choice);
    const path = choice === "first" ? ["backup", "url"] : ["backup", "second", "url"];
    return place === undefined
      ? noChange
      : at(file, path, () => repositoryChange(choice, place, file.secrets.buckets[choice], before));
  };
  const [first, other] = [repositoryAt("first", url), repositoryAt("second", second?.url)];
  const retention = second?.retention && { retention: second.retention };
  const hasSecond = Boolean(present?.settings["second"]);
  return {
    settings: {
      ...settings,
      ...first.settings,
      ...(second
        ? { second: { ...Object(other.settings["second"]), ...retention } }
        : prune && hasSecond && file.declared.backup && { second: null }),
    },
    secrets: { ...first.secrets, ...other.secrets },
  };
}

function accountItems(file: DeclaredFile, state: ClusterState, prune: boolean): Item[] {
  const { declared, secrets, refusal } = file;
  const known = new Set([...state.roles, ...declared.roles].map(({ name }) => name));
  const needRole = (name: string, path: Path): void => {
    if (!known.has(name)) {
      throw refusal({ path, message: `there is no role ${name}. Add it to roles` });
    }
  };
  const wanted = declared.roles.map((role) => ({
    ...(!prune && state.roles.find(({ name }) => name === role.name)),
    ...role,
    login: !staysLocked(file, state, role.name),
  }));
  checkMemberships(file, state, wanted);
  const passwords = declared.roles.flatMap((role, index) => {
    for (const [place, group] of (role.memberOf ?? []).entries()) {
      needRole(group, ["roles", index, "memberOf", place]);
    }
    const found = state.roles.find(({ name }) => name === role.name);
    const password = secrets.passwords.get(role.name);
    const { salt, iterations } = readVerifier(found?.verifier ?? "") ?? {};
    return password
      ? item("password", role.name, "a secret", { secret: scramVerifier(password, salt, iterations) })
      : [];
  });
  const plain = (locale: string): string => locale.toLowerCase().replaceAll("-", "");
  const databases = declared.databases.flatMap((database, index) => {
    const found = state.databases.find(({ name }) => name === database.name);
    const { name, owner = found?.owner ?? state.app.user, locale } = database;
    needRole(owner, ["databases", index, "owner"]);
    if (found !== undefined && locale !== undefined && plain(locale) !== plain(found.locale)) {
      const message = `${name} has the locale ${found.locale}, which can't be changed. Import it into a new database`;
      throw refusal({ path: ["databases", index, "locale"], message });
    }
    return item("database", name, { owner, locale: found?.locale ?? locale });
  });
  return [...wanted.flatMap((role) => roleItem(role.name, role)), ...passwords, ...databases];
}

/** A password for LDAP that the file doesn't name stays as it is. */
export const loginsOf = ({ declared, secrets }: DeclaredFile, state: ClusterState): OpenLogins =>
  recordedLogins(declared.logins, secrets.ldapPassword ?? state.logins.bindPassword);

/** Throws at a mistake in the file. With `prune`, the attributes that a role's entry leaves out get their defaults. */
export function wantedItems(file: DeclaredFile, state: ClusterState, prune: boolean): Item[] {
  const { declared, secrets, refusal } = file;
  const { policy, backup, rest, tracing } = declared;
  const logins = loginsOf(file, state);
  const mistake = mistakeIn(declared, {
    appUser: state.app.user,
    rolesWithPassword: [...secrets.passwords.keys()],
    hasLdapPassword: (secrets.ldapPassword ?? logins.bindPassword) !== undefined,
  });
  if (mistake !== undefined) {
    throw refusal(mistake);
  }
  if (state.gateways === undefined && (rest ?? tracing) !== undefined) {
    const message = "this cluster runs no gateway itself, so put that into your gateway's own file";
    throw refusal({ path: [rest ? "rest" : "tracing"], message });
  }
  const { jwtSecret } = secrets;
  at(file, ["rest"], () => jwtSecret && jwtKeysOf(jwtSecret));
  const { cohort } = state.shards[0].ruleset;
  const change = backup && backupChangeOf(file, state.backups.present, prune);
  return [
    ...listedItems(declared),
    ...accountItems(file, state, prune),
    ...loginsItems(logins),
    ...gatewayItems(declared.gateways?.settings, declared.tls?.names, chainOf(file, state)),
    ...(rest ? restItem({ ...rest, settings: restSettingsOf(file, state, prune) }, jwtSecret) : []),
    ...item("tracing", "", tracing),
    ...item("policy", "", policy && at(file, ["policy"], () => policyText(rulesetFor(policy, cohort, 1)))),
    ...(change ? at(file, ["backup"], () => backupItem(state, change)) : []),
  ];
}

/** Even `--prune` keeps the others, because they have data, or because the cluster can't be without them. */
export const isRemovable = ({ kind, name }: Item, { isSharded }: ClusterState): boolean =>
  !["role", "password", "database", "policy", "backup"].includes(kind) &&
  !(isSharded && kind === "setting" && name in shardSettings({}));

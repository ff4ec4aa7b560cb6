/** quorate export: a file whose `apply` changes nothing. It has no secrets, so those stay as they are. */
import { isDeepStrictEqual } from "node:util";
import { shownLine } from "@quorate/config/access-lines.ts";
import { type BackupSection, repositoryName, sectionOf } from "@quorate/config/cluster-backup.ts";
import { localeSchema } from "@quorate/config/locale.ts";
import { findPolicy } from "@quorate/consensus";
import { stringify } from "yaml";
import type { Deployment } from "../deployment/deployment.ts";
import { warn } from "../report.ts";
import type { FileInput } from "./file.ts";
import { presentItems, type RestValue, unusualAttributes } from "./items.ts";
import { type ClusterState, observeCluster } from "./observe.ts";
import { type Kind, policyText } from "./plan.ts";
import { backupSettings, ownRoles, restSettings } from "./schema.ts";

/** Leaves out the fields that are empty, or that have their defaults. Returns undefined if none is left. */
function short<T extends object>(section: T, defaults: Partial<Record<string, unknown>> = {}): T | undefined {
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

export function declarationOf(state: ClusterState): FileInput {
  const [home] = state.shards;
  const [items = []] = presentItems(state);
  const all = (kind: Kind) => items.filter((each) => each.kind === kind && each.value !== undefined);
  const only = <T>(kind: Kind) => all(kind)[0]?.value as T | undefined;
  const [rest, backup] = [only<RestValue>("rest"), only<BackupSection>("backup")];
  const { settings, lines } = state.logins;
  const hasPassword = lines.hba.some((line) => shownLine(line) !== line);
  if (hasPassword) {
    warn(
      "The lines for pg_hba.conf are left out, because they have a password. Name them with logins.hbaFile.",
    );
  }
  const text = (each: readonly string[]) => (each.length === 0 ? undefined : `${each.join("\n")}\n`);
  const isOwn = (name: string): boolean =>
    ownRoles.test(name) || name === state.app.user || name === rest?.settings["user"];
  const hasOnePolicy = state.shards.every(({ ruleset }) => policyText(ruleset) === policyText(home.ruleset));
  const usualLocale = state.databases.find(({ name }) => name === "postgres")?.locale;
  return {
    policy: hasOnePolicy ? findPolicy(home.ruleset.name) && policyText(home.ruleset) : undefined,
    postgres: short({
      settings: short(Object.fromEntries(all("setting").map(({ name }) => [name, home.settings[name]]))),
      extensions: all("extension").map(({ name }) => name),
    }),
    backup: backup && backupOf(backup),
    roles: state.roles
      .filter(({ name }) => !isOwn(name))
      .map((role) => ({ name: role.name, ...unusualAttributes(role) })),
    databases: state.databases
      .filter(({ name }) => name !== "postgres")
      .map(({ name, owner, locale }) => ({
        name,
        owner,
        locale: locale === usualLocale ? undefined : localeSchema.safeParse(locale).data,
      })),
    logins: short({
      ...settings,
      roles: home.loginRoles.filter(({ name }) => !isOwn(name)).map(({ name, method }) => ({ name, method })),
      hba: hasPassword ? undefined : text(lines.hba),
      ident: text(lines.ident),
    }),
    rest: rest && {
      roles: [...rest.roles],
      settings: short(rest.settings, restSettings.parse({ database: state.app.database })),
    },
    tracing: only("tracing"),
  };
}

export const yamlOf = (declaration: FileInput): string =>
  stringify(short(declaration) ?? {}, { lineWidth: 0, aliasDuplicateObjects: false });

export const exportCluster = async (home: Deployment): Promise<FileInput> =>
  declarationOf(await observeCluster(home));

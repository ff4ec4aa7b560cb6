/** quorate export: a file whose `apply` changes nothing. It has no secrets, so those stay as they are. */
import { shownLine } from "@quorate/config/access-lines.ts";
import { localeSchema } from "@quorate/config/locale.ts";
import { findPolicy } from "@quorate/consensus";
import { stringify } from "yaml";
import type { Deployment } from "../deployment/deployment.ts";
import { warn } from "../report.ts";
import type { FileInput } from "./file.ts";
import { presentItems, type RestValue, short, unusualAttributes } from "./items.ts";
import { type ClusterState, observeCluster } from "./observe.ts";
import { type Kind, policyText } from "./plan.ts";
import { ownRoles } from "./schema.ts";

export function declarationOf(state: ClusterState): FileInput {
  const [home] = state.shards;
  const [items = []] = presentItems(state);
  const all = (kind: Kind) => items.filter((each) => each.kind === kind && each.value !== undefined);
  const only = <T>(kind: Kind) => all(kind).map(({ summary, value }) => (summary ?? value) as T)[0];
  const restUser = (all("rest")[0]?.value as RestValue | undefined)?.settings["user"];
  const { settings, lines } = state.logins;
  const hasPassword = lines.hba.some((line) => shownLine(line) !== line);
  if (hasPassword) {
    warn(
      "The lines for pg_hba.conf are left out, because they have a password. Name them with logins.hbaFile.",
    );
  }
  const text = (each: readonly string[]) => (each.length === 0 ? undefined : `${each.join("\n")}\n`);
  const isOwn = (name: string): boolean =>
    ownRoles.test(name) || name === state.app.user || name === restUser;
  const hasOnePolicy = state.shards.every(({ ruleset }) => policyText(ruleset) === policyText(home.ruleset));
  const usualLocale = state.databases.find(({ name }) => name === "postgres")?.locale;
  return {
    policy: hasOnePolicy ? findPolicy(home.ruleset.name) && policyText(home.ruleset) : undefined,
    postgres: short({
      settings: short(Object.fromEntries(all("setting").map(({ name }) => [name, home.settings[name]]))),
      extensions: all("extension").map(({ name }) => name),
    }),
    backup: only("backup"),
    gateways: all("gateway").length === 0 ? undefined : { settings: state.section.gateway },
    tls: short({ names: [...state.section.names], certificate: state.section.certificate }),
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
    rest: only("rest"),
    tracing: only("tracing"),
  };
}

export const yamlOf = (declaration: FileInput): string =>
  stringify(short(declaration) ?? {}, { lineWidth: 0, aliasDuplicateObjects: false });

export const exportCluster = async (home: Deployment): Promise<FileInput> =>
  declarationOf(await observeCluster(home));

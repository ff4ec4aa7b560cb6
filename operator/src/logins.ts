/** `spec.logins`: what the gateways and the cluster's record get of it. Pure. */
import { linesOfFile, whyNotLines } from "@quorate/config/access-lines.ts";
import { sectionOf } from "@quorate/config/login-roles.ts";
import {
  bindPasswordFile,
  gatewayLogins,
  type LoginSettings,
  loginSections,
  type OpenLogins,
  whyNotNewSettings,
} from "@quorate/config/logins-config.ts";
import { mounts } from "./names.ts";
import type { Roster } from "./roster.ts";
import type { ClusterSpec } from "./spec.ts";

type Logins = ClusterSpec["logins"];

const settingsOf = (logins: Logins): LoginSettings =>
  Object.fromEntries(loginSections.flatMap((name) => (logins?.[name] ? [[name, logins[name]]] : [])));

export const recordedLogins = (logins: Logins, bindPassword?: string): OpenLogins => ({
  settings: settingsOf(logins),
  bindPassword: logins?.ldapPasswordSecret === undefined ? undefined : bindPassword,
  lines: { hba: linesOfFile(logins?.hba ?? ""), ident: linesOfFile(logins?.ident ?? "") },
});

export function whyNotLogins({ logins, roles }: ClusterSpec): string | undefined {
  if (logins === undefined) {
    return undefined;
  }
  const { settings, lines } = recordedLogins(logins);
  const { ldap, ldapPasswordSecret } = logins;
  if (
    ldap?.["passwordFile"] !== undefined ||
    (ldap?.["bindDn"] === undefined) !== (ldapPasswordSecret === undefined)
  ) {
    return "logins: ldap.bindDn and ldapPasswordSecret go together, without ldap.passwordFile";
  }
  for (const { name, method } of logins.roles) {
    const section = sectionOf(method);
    if (logins[section] === undefined) {
      return `logins.roles: ${name} logs in by ${method}, so add logins.${section}`;
    }
    if (roles.some((each) => each.name === name)) {
      return `logins.roles: ${name} is in roles, too, but would have no password. Remove it there`;
    }
  }
  const why = whyNotNewSettings(settings) ?? whyNotLines(lines, "app");
  return why && `logins: ${why}`;
}

/**
 * For gateway.json. It waits until the nodes have taken the settings, because only that step notes that the gateways' secret
 * has the password's file, which the section names.
 */
export const loginsSection = ({ spec, done }: Roster): object | undefined =>
  done["logins"]
    ? gatewayLogins(
        settingsOf(spec.logins),
        done["ldap password"] ? `${mounts.keys}/${bindPasswordFile}` : undefined,
      )
    : undefined;

/** quorate login: how a company's people prove who they are, and an operator's lines for pg_hba.conf. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { decodeText, readPasswordFile, readTextFile } from "@quorate/common";
import { linesOfFile, mayStopGateways, shownLine, whyNotLines } from "@quorate/config/access-lines.ts";
import { type LoginMethod, sectionOf } from "@quorate/config/login-roles.ts";
import {
  type LoginSection,
  type LoginsChange,
  type OpenLogins,
  whyNotNewSettings,
} from "@quorate/config/logins-config.ts";
import { type Deployment, processesOf } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { counted, note, say, warn } from "../report.ts";
import { putLoginsInFile } from "../settings/gateway-settings.ts";
import { optedInRoles } from "./login-roles.ts";
import { store } from "./spread-logins.ts";
import { trySettings } from "./try-logins.ts";

/** Without the passwords. */
const shown = ({ settings, lines }: OpenLogins) => ({
  settings,
  hba: lines.hba.map(shownLine),
  ident: lines.ident,
});

/** Returns what the cluster has then. The gateways in its directory get that, too. */
export async function storeLogins(
  home: Deployment,
  shards: readonly Deployment[],
  change: LoginsChange,
): Promise<OpenLogins> {
  await store(shards, change);
  const logins = await askLeader(home, "logins", {});
  for (const { config } of processesOf(home).gateways()) {
    putLoginsInFile(config, logins);
  }
  return logins;
}

type PutOptions = { readonly bindPassword?: string | undefined; readonly force?: boolean | undefined };

/** `section`: null switches it off. */
async function putSection(
  home: Deployment,
  name: LoginSection,
  section: object | null,
  { bindPassword, force = false }: PutOptions = {},
) {
  const given =
    section && Object.fromEntries(Object.entries(section).filter(([, value]) => value !== undefined));
  const why = given && whyNotNewSettings({ [name]: given });
  if (why) {
    throw bad(`${why}. Nothing was changed`);
  }
  const shards = await everyShard(home);
  if (given !== null && name !== "certificate" && !force) {
    await trySettings(home, shards, name, { settings: { [name]: given }, bindPassword });
  }
  const logins = await storeLogins(home, shards, { settings: { [name]: given }, bindPassword });
  const method = name === "oauth" ? "oauth (or token)" : name;
  say(
    given === null
      ? `Logins by ${method} are off. Roles that have opted in to them can't log in. Open sessions stay.`
      : `The cluster's gateways apply the settings within seconds. Let a role in with "quorate login allow ROLE ${name}".`,
  );
  note('If you run gateways yourself, run "quorate login copy gateway.json" for each.');
  return shown(logins);
}

/** As PEM. Windows exports a certificate as DER, which begins with the tag of a sequence and a long length. */
function authoritiesFrom(file: string | undefined): string | undefined {
  if (file === undefined) {
    return undefined;
  }
  const bytes = readFileSync(file);
  if (bytes[0] !== 0x30 || (bytes[1] ?? 0) < 0x80) {
    return decodeText(bytes, file);
  }
  try {
    return new X509Certificate(bytes).toString();
  } catch {
    throw bad(
      `${file} is binary, but not a single certificate in DER: export the authorities as PEM (Base-64)`,
    );
  }
}

export function useCertificates(home: Deployment, { caFile }: { readonly caFile: string }) {
  if (home.file.tls === undefined) {
    warn('Certificates need TLS, which this cluster lacks: see "quorate certs init".');
  }
  return putSection(home, "certificate", { ca: authoritiesFrom(caFile) });
}

type ServiceOptions = { readonly caFile?: string; readonly force?: boolean };
type LdapOptions = ServiceOptions & { readonly bindDn?: string; readonly passwordFile?: string };

export function useLdap(home: Deployment, { passwordFile, caFile, force, ...settings }: LdapOptions) {
  const bindPassword = passwordFile === undefined ? undefined : readPasswordFile(passwordFile);
  if ((settings.bindDn === undefined) !== (bindPassword === undefined) || bindPassword === "") {
    throw bad("--bind-dn and --password-file go together, and the password must not be empty");
  }
  return putSection(home, "ldap", { ...settings, ca: authoritiesFrom(caFile) }, { bindPassword, force });
}

export async function useOauth(
  home: Deployment,
  { caFile, force, ...settings }: ServiceOptions & { readonly issuer: string },
) {
  const result = await putSection(home, "oauth", { ...settings, ca: authoritiesFrom(caFile) }, { force });
  if (settings.issuer.endsWith("/")) {
    warn(
      `The issuer ends with "/", so libpq looks for its discovery document at a URL with "//", which it may not serve. In that case, use the method "token" instead of "oauth".`,
    );
  }
  return result;
}

export const switchOff = (home: Deployment, name: LoginSection) => putSection(home, name, null);

type RuleOptions = { readonly hba?: string; readonly ident?: string; readonly none?: boolean };

export async function putRules(home: Deployment, { hba, ident, none = false }: RuleOptions) {
  if (none === ((hba ?? ident) !== undefined)) {
    throw bad("give your lines with --hba and --ident, or remove them all with --none");
  }
  const before = none || (hba && ident) ? undefined : (await askLeader(home, "logins", {})).lines;
  const lines = {
    hba: hba === undefined ? (before?.hba ?? []) : linesOfFile(readTextFile(hba)),
    ident: ident === undefined ? (before?.ident ?? []) : linesOfFile(readTextFile(ident)),
  };
  const why = whyNotLines(lines, home.file.app.user);
  if (why !== undefined) {
    throw bad(`${why}. Nothing was changed`);
  }
  await store(await everyShard(home), { lines });
  say(
    `pg_hba.conf has ${counted(lines.hba.length, "line")} of yours, and pg_ident.conf ${lines.ident.length}.`,
  );
  for (const line of lines.hba.filter(mayStopGateways)) {
    warn(
      `If "${shownLine(line)}" matches a gateway's address, your roles can't use their passwords at that gateway.`,
    );
  }
  return shown(await askLeader(home, "logins", {}));
}

export async function copyToGateway(home: Deployment, config: string) {
  const isTold = putLoginsInFile(config, await askLeader(home, "logins", {}));
  say(
    `${config} has the cluster's settings. ${isTold ? "Its gateway reads it now." : "Start or reload its gateway."}`,
  );
  return { config, isTold };
}

export async function show(home: Deployment) {
  const logins = shown(await askLeader(home, "logins", {}));
  const roles = await optedInRoles(home);
  const lack = (method: LoginMethod): string =>
    logins.settings[sectionOf(method)] === undefined
      ? `, but it can't log in until you run "quorate login ${sectionOf(method)}"`
      : "";
  const lines = [
    ...Object.entries(logins.settings).flatMap(([section, settings]) =>
      Object.entries(settings).map(
        ([name, value]) => `${section}.${name} = ${name === "ca" ? "(PEM)" : value}`,
      ),
    ),
    ...roles.map(
      ({ name, method, isPrivileged }) =>
        `role ${name}: ${method}${isPrivileged ? ", which doesn't count: it is a superuser, or could become one" : lack(method)}`,
    ),
    ...logins.hba.map((line) => `pg_hba.conf: ${line}`),
    ...logins.ident.map((line) => `pg_ident.conf: ${line}`),
  ];
  say(lines.join("\n") || 'All roles log in with passwords. See "quorate login --help".');
  return { ...logins, roles };
}

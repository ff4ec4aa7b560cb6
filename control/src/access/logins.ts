/** quorate login: how a company's people prove who they are, and an operator's lines for pg_hba.conf. */
import { readPasswordFile, readTextFile } from "@quorate/common";
import { linesOfFile, mayStopGateways, shownLine, whyNotLines } from "@quorate/config/access-lines.ts";
import { type LoginMethod, sectionOf } from "@quorate/config/login-roles.ts";
import { type LoginSection, type OpenLogins, whyNotSettings } from "@quorate/config/logins-config.ts";
import { type Deployment, filesOf } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { everyShard } from "../deployment/shard-set.ts";
import { bad } from "../error-codes.ts";
import { counted, note, say, warn } from "../report.ts";
import { putLoginsInFile } from "../settings/gateway-settings.ts";
import { optedInRoles } from "./login-roles.ts";
import { store } from "./spread-logins.ts";

/** Without the passwords. */
const shown = ({ settings, lines }: OpenLogins) => ({
  settings,
  hba: lines.hba.map(shownLine),
  ident: lines.ident,
});

/** `section`: null switches it off. */
async function putSection(
  home: Deployment,
  name: LoginSection,
  section: object | null,
  bindPassword?: string,
) {
  const given =
    section && Object.fromEntries(Object.entries(section).filter(([, value]) => value !== undefined));
  const why = given && whyNotSettings({ [name]: given });
  if (why) {
    throw bad(`${why}. Nothing was changed`);
  }
  await store(await everyShard(home), { settings: { [name]: given }, bindPassword });
  const logins = await askLeader(home, "logins", {});
  for (const { config } of filesOf(home)?.gateways() ?? []) {
    putLoginsInFile(config, logins);
  }
  const method = name === "oauth" ? "oauth (or token)" : name;
  say(
    given === null
      ? `Logins by ${method} are off. Roles that have opted in to them can't log in. Open sessions stay.`
      : `The cluster's gateways take the settings within seconds. Let a role in with "quorate login allow ROLE ${name}".`,
  );
  note('If you run gateways yourself, run "quorate login copy gateway.json" for each.');
  return shown(logins);
}

const textOf = (file: string | undefined): string | undefined =>
  file === undefined ? file : readTextFile(file);

export function useCertificates(home: Deployment, { caFile }: { readonly caFile: string }) {
  if (home.file.tls === undefined) {
    warn('Certificates need TLS, which this cluster lacks: see "quorate certs init".');
  }
  return putSection(home, "certificate", { ca: textOf(caFile) });
}

type LdapOptions = { readonly bindDn?: string; readonly passwordFile?: string; readonly caFile?: string };

export function useLdap(home: Deployment, { passwordFile, caFile, ...settings }: LdapOptions) {
  const password = passwordFile === undefined ? undefined : readPasswordFile(passwordFile);
  if ((settings.bindDn === undefined) !== (password === undefined) || password === "") {
    throw bad("--bind-dn and --password-file go together, and the password must not be empty");
  }
  return putSection(home, "ldap", { ...settings, ca: textOf(caFile) }, password);
}

export const useOauth = (
  home: Deployment,
  { caFile, ...settings }: { readonly issuer: string; readonly caFile?: string },
) => putSection(home, "oauth", { ...settings, ca: textOf(caFile) });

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
      `If "${shownLine(line)}" fits a gateway's address, your roles can't use their passwords at that gateway.`,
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

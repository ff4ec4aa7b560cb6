/** The configuration files of the stock server, made from those of a node. Pure. */
import type { Limits } from "@quorate/backup/control-file.ts";
import { loginGroupOf, loginMethods } from "@quorate/config/login-roles.ts";
import { libraryNames, moduleName } from "@quorate/config/paused-libraries.ts";
import { defaultSettings, type Settings } from "@quorate/config/postgres-settings.ts";
import { quoteConfigValue } from "@quorate/wire/quote.ts";

/** These name the node's own files, addresses, archive or leader, or only make sense in a cluster. The sidecar has overridden most of them anyway. */
const ofNode =
  /^(quorate\w*\.|ssl$|ssl_(ca|cert|key|crl)_|archive_|primary_|restore_command$|recovery_(target|min|end)|(hba|ident|external_pid)_file$|(allow_alter_system|data_directory|listen_addresses|port|unix_socket_\w+|shared_preload_libraries|synchronous_standby_names|restart_after_crash|sync_replication_slots|fsync|full_page_writes)$)/;

/** Our defaults for these would disconnect slow clients, which only the extension prevents. */
const needExtension = ["wal_sender_timeout", "tcp_user_timeout"];

const nameOf = (line: string): string => /^\s*([\w.]+)/.exec(line)?.[1]?.toLowerCase() ?? "";
const lineOf = (name: string, value: unknown): string => `${name} = ${quoteConfigValue(String(value))}`;
const includesOurs = (line: string): boolean =>
  /^\s*include(_if_exists)?[\s=]+'quorate[\w-]*\.conf'/.test(line);

/** Of quorate.conf, in which the sidecar quotes every value. */
function valueIn(quorateConf: string, name: string): string {
  const line = quorateConf.split("\n").findLast((each) => nameOf(each) === name) ?? "";
  return line.slice(line.indexOf("'") + 1, line.lastIndexOf("'")).replace(/(['\\])\1/g, "$1");
}

export const otherLibraries = (quorateConf: string): string[] =>
  libraryNames(valueIn(quorateConf, "shared_preload_libraries")).filter(
    (name) => moduleName(name) !== "quorate",
  );

/** For postgresql.conf and postgresql.auto.conf. The settings in `kept` stay. */
export const withoutNodeSettings = (text: string, kept: readonly string[] = []): string =>
  text
    .split("\n")
    .filter((line) => !includesOurs(line) && (!ofNode.test(nameOf(line)) || kept.includes(nameOf(line))))
    .join("\n");

/** The libraries stay as they are, because the record lacks those of added extensions. */
export function withSettings(
  quorateConf: string,
  { shared_preload_libraries: _, ...settings }: Settings,
): string {
  const kept = quorateConf
    .split("\n")
    .filter((line) => line !== "" && !Object.hasOwn(settings, nameOf(line)));
  return [...kept, ...Object.entries(settings).map(([name, value]) => lineOf(name, value)), ""].join("\n");
}

export type SettingsInput = {
  readonly postgresqlConf: string;
  readonly quorateConf: string;
  /** No standby starts with less than its primary had. */
  readonly limits: Limits;
  readonly hasCertificate: boolean;
};

export function stockPostgresqlConf({
  postgresqlConf,
  quorateConf,
  limits,
  hasCertificate,
}: SettingsInput): string {
  const raised = Object.entries(limits).filter(([name, value]) => value > Number(valueIn(quorateConf, name)));
  const left = [
    ...raised.map(([name]) => name),
    ...needExtension.filter((name) => valueIn(quorateConf, name) === defaultSettings[name]),
  ];
  const carried = withoutNodeSettings(quorateConf)
    .split("\n")
    .filter((line) => nameOf(line) !== "" && !left.includes(nameOf(line)));
  const isLocal = /^(127\.[\d.]+|::1|localhost)$/.test(valueIn(quorateConf, "listen_addresses"));
  return [
    withoutNodeSettings(postgresqlConf).trimEnd(),
    "",
    "# The settings that the cluster had. Its memory settings were sized for the node's machine.",
    ...carried,
    ...raised.map(([name, value]) => lineOf(name, value)),
    lineOf("shared_preload_libraries", otherLibraries(quorateConf).join()),
    lineOf("listen_addresses", isLocal ? "localhost" : "*"),
    "# TLS needs server.crt and server.key in this directory.",
    lineOf("ssl", hasCertificate ? "on" : "off"),
    "# pg_hba.conf admits the superuser on the socket without a password, so only the server's user may connect to it.",
    lineOf("unix_socket_permissions", "0700"),
    "",
  ].join("\n");
}

/** A standby can't change its roles, so it still has passwords that the cluster refuses. */
const standbyLines = [
  "# Until the takeover: the passwords of the cluster's own roles, and of roles with a company login, don't count.",
  "host all quorate_control,quorate_gateway,quorate_replication,quorate_upgrade,/^quorate_former_ all reject",
  `host all ${loginMethods.map((method) => `+${loginGroupOf(method)}`)} all reject`,
];

export const withoutStandbyLines = (hba: string): string =>
  hba
    .split("\n")
    .filter((line) => !standbyLines.includes(line))
    .join("\n");

/** `own` has the lines of `quorate login rules`, and `gateway` the gateway's access rules. */
export function stockHba(own: readonly string[], gateway: readonly string[], isStandby: boolean): string {
  return [
    "# The socket is closed to other users (unix_socket_permissions). The superuser can log in only there.",
    "local all all trust",
    "local replication all trust",
    "host all postgres all reject",
    ...(isStandby ? standbyLines : []),
    ...(own.length === 0 ? [] : ["", "# The lines that were added to the nodes' pg_hba.conf.", ...own]),
    "",
    "# The access rules of the gateway.",
    ...gateway,
    "",
  ].join("\n");
}

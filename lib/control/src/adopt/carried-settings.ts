/** Which of a server's settings become those of the new cluster. Pure. */
import { settingsSchema } from "@quorate/config/cluster-record.ts";
import { libraryNames, moduleName } from "@quorate/config/paused-libraries.ts";
import { defaultSettings, whyNotForAll } from "@quorate/config/postgres-settings.ts";
import type { Facts } from "./facts.ts";

/** These describe the old machine, its log files or its replication, or would stop or endanger every leader. */
const ofOldServer = new RegExp(
  `^(${[
    ...[
      "bonjour",
      "cluster_name$",
      "config_file$",
      "event_source$",
      "extension_control_path$",
      "external_pid_file$",
    ],
    ...["krb_", "oauth_", "unix_socket_", "lc_messages$", "log_(file_mode|rotation_|truncate_)", "syslog_"],
    ...[
      "(dynamic_)?shared_memory_type$",
      "effective_cache_size$",
      "huge_page",
      "io_method$",
      "min_wal_size$",
    ],
    ...[
      "max_standby_",
      "recovery_",
      "synchronized_standby_slots$",
      "synchronous_commit$",
      "wal_(buffers|sync_method)$",
    ],
    ...["data_sync_retry$", "default_transaction_read_only$", "ignore_", "zero_damaged_pages$", "quorate"],
    // Without these workers a job logs in over TCP, where a node asks for a password.
    "cron\\.use_background_workers$",
  ].join("|")})`,
);

/** Only a higher value is taken, because the cluster's own programs need these. */
const least: Readonly<Record<string, unknown>> = {
  max_connections: defaultSettings["max_connections"],
  max_replication_slots: defaultSettings["max_replication_slots"],
  max_wal_senders: defaultSettings["max_wal_senders"],
  max_worker_processes: 8,
};

/** The nodes have defaults for these, but the server's own value matters to its clients and to its slots' consumers. */
const ofApplication = ["timezone", "max_slot_wal_keep_size"];

async function isCarried(name: string, value: string): Promise<boolean> {
  if (Object.hasOwn(least, name)) {
    return Number(value) > Number(least[name]);
  }
  const isNodesChoice = Object.hasOwn(defaultSettings, name) && !ofApplication.includes(name);
  return (
    !isNodesChoice &&
    !ofOldServer.test(name) &&
    settingsSchema.safeParse({ [name]: value }).success &&
    (await whyNotForAll(name, async () => value)) === undefined
  );
}

export async function carriedSettings(
  all: Readonly<Record<string, string>>,
): Promise<Record<string, string>> {
  const carried: Record<string, string> = {};
  for (const name of Object.keys(all).sort()) {
    if (await isCarried(name, all[name] as string)) {
      carried[name] = all[name] as string;
    }
  }
  return carried;
}

/**
 * The catalogue replaces these defaults of extensions with values that suit a new cluster. An adopted server has been
 * running with the extensions' own. A stopped server can't be asked for them.
 */
export function defaultsInForce({
  settings,
  databases,
}: Pick<Facts, "settings" | "databases">): Record<string, string> {
  const preloaded = libraryNames(settings["shared_preload_libraries"]).map(moduleName);
  const isBefore55 = databases
    .flatMap(({ extensions }) => extensions)
    .some(({ name, version }) => name === "pg_partman" && /^(4|5\.[0-4])\./.test(version));
  return {
    ...(preloaded.includes("pg_cron") && { "cron.database_name": "postgres" }),
    ...(preloaded.includes("pgaudit") && { "pgaudit.log": "none" }),
    ...(preloaded.includes("pg_partman_bgw") && {
      "pg_partman_bgw.dbname": "",
      "pg_partman_bgw.role": isBefore55 ? "postgres" : "partman_maintainer",
    }),
  };
}

/** The settings in postmaster.opts, which has the arguments of a server's last start, each in double quotes. */
export function settingsInArguments(options: string): Record<string, string> {
  const args = options.slice(options.indexOf(' "') + 2, options.lastIndexOf('"')).split('" "');
  const pairs = args.flatMap((arg, at) => {
    const [, name, value = ""] =
      /^(?:--|-c)([^=]+)=(.*)$/s.exec(args[at - 1] === "-c" ? `-c${arg}` : arg) ?? [];
    return name === undefined ? [] : [[name.replaceAll("-", "_").toLowerCase(), value]];
  });
  const directory = args.find((_, at) => args[at - 1] === "-D");
  return { ...(directory && { config_file: `${directory}/postgresql.conf` }), ...Object.fromEntries(pairs) };
}

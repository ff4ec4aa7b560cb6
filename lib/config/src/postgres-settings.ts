/** Settings of PostgreSQL: the defaults of a node, and those that can't be changed. */

export type Setting = string | number | boolean;
export type Settings = Readonly<Record<string, Setting>>;

/** Those of a small machine (sizing.ts); operators may change them. */
export const defaultSettings: Settings = {
  shared_buffers: "64MB",
  max_connections: 100,
  max_wal_senders: 20,
  max_replication_slots: 20,
  wal_keep_size: "1GB",
  max_slot_wal_keep_size: "4GB",
  max_wal_size: "1GB",
  // A lost peer's locks go within 30 s. The extension spares slow readers (extension/src/clients/lost_peers.c).
  tcp_keepalives_idle: 10,
  tcp_keepalives_interval: 2,
  tcp_keepalives_count: 5,
  tcp_user_timeout: "20s",
  client_connection_check_interval: "2s",
  wal_sender_timeout: "5s",
  wal_receiver_timeout: "5s",
  wal_retrieve_retry_interval: "100ms",
  wal_receiver_status_interval: "1s",
  // Logical slots are copied to the followers (slots/slot-sync.ts), which asks for feedback.
  sync_replication_slots: true,
  hot_standby_feedback: true,
  // Each turn of VACUUM's ring of buffers waits for the quorum and syncs pg_control. At most an eighth of all is taken.
  vacuum_buffer_usage_limit: "16MB",
  // After a crash: one call instead of one per file. A rejoin may not take seconds for that.
  recovery_init_sync_method: "syncfs",
  // It would change one node only, and the next failover would undo that.
  allow_alter_system: false,
  password_encryption: "scram-sha-256",
  logging_collector: false,
  log_destination: "stderr",
  log_line_prefix: "%m [%p] %q%u@%d ",
  log_checkpoints: true,
  log_min_messages: "warning",
  timezone: "UTC",
  log_timezone: "UTC",
};

/** Settings that sidecar.json must not override. */
export const protectedSettings: ReadonlySet<string> = new Set([
  "data_directory",
  "fsync",
  "full_page_writes",
  "hot_standby",
  "listen_addresses",
  "port",
  "primary_conninfo",
  "primary_slot_name",
  "quorate.control_socket",
  "quorate.lease",
  "quorate.node_id",
  "recovery_target_timeline",
  "restart_after_crash",
  "ssl",
  "ssl_ca_file",
  "ssl_cert_file",
  "ssl_key_file",
  "ssl_min_protocol_version",
  "synchronous_standby_names",
  "unix_socket_directories",
  "wal_level",
]);

/**
 * Settings that only a node's own file may have. A wrong value would stop replication or archiving on all nodes at
 * once, or show only at their next start or election. Then no leader could take it back.
 */
const forOneNodeOnly =
  /^(ssl_|archive_|restore_command$|recovery_(target|min|end)|wal_(sender|receiver|retrieve)_|(hba|ident)_file$|dynamic_library_path$|log_(directory|filename)$|quorate\.(debug_|restoring))/;

/** Two segments. */
const minWalMB = 32;

/** For these, PostgreSQL reloads values with which it doesn't start. Each gets what `postgres -C` prints. */
const refusedAtStart: Readonly<Record<string, (shown: string) => string | false>> = {
  min_wal_size: (shown) => Number(shown) < minWalMB && `at least ${minWalMB}MB`,
  max_wal_size: (shown) => Number(shown) < minWalMB && `at least ${minWalMB}MB`,
  log_min_messages: (shown) => ["log", "fatal", "panic"].includes(shown) && "error or a lower level",
};

/** Why all nodes can't get this setting at once. `show` asks PostgreSQL for the value in its own spelling. */
export async function whyNotForAll(
  name: string,
  show: () => Promise<string>,
  alsoProtected: readonly string[] = [],
): Promise<string | undefined> {
  if (protectedSettings.has(name) || alsoProtected.includes(name)) {
    return `${name} can't be changed, because the cluster's safety depends on it`;
  }
  if (name === "quorate.resource_manager_id") {
    return `${name} can't be changed: --resource-manager-id chooses it when a cluster is made`;
  }
  if (forOneNodeOnly.test(name)) {
    return `a wrong ${name} could stop all nodes: change it in postgres.settings of one sidecar.json after the other, and restart that node`;
  }
  const wanted = Object.hasOwn(refusedAtStart, name) && refusedAtStart[name]?.(await show());
  return wanted ? `${name} must be ${wanted}, or PostgreSQL fails at its next start` : undefined;
}

/** A prepared transaction may outlast its connection, and that connection's successor may prepare another one. */
export function shardSettings(given: Settings): Settings {
  const connections = Number(given["max_connections"] ?? defaultSettings["max_connections"]);
  return { max_prepared_transactions: 2 * connections, ...given };
}

/** The usual value of `connections.reserved` in sidecar.json. */
export const defaultReservedConnections = 10;
/** A new cluster has one node, but it must be able to grow to this size. */
const usualNodes = 3;

/** Returns how many connections PostgreSQL and the sidecar keep from the gateways. */
export const reservedConnectionsIn = (settings: Settings, ofSidecar: number): number =>
  Number(settings["superuser_reserved_connections"] ?? 3) +
  Number(settings["reserved_connections"] ?? 0) +
  ofSidecar;

/** Returns the lowest values with which a cluster works, each with its reason. */
export function minimumLimits(
  nodes: number,
  reservedConnections: number,
): Record<string, readonly [number, string]> {
  return {
    max_connections: [
      reservedConnections + 2,
      `${reservedConnections} are reserved, and gateways need the rest`,
    ],
    max_wal_senders: [Math.max(4, 2 * nodes), "followers and new copies need them"],
    max_worker_processes: [4, "Quorate's own workers need them"],
  };
}

/** A cluster starts with these, unless its settings have other values that are usable. */
const limitsOfInitdb: Readonly<Record<string, number>> = {
  max_connections: 100,
  max_wal_senders: 10,
  max_worker_processes: 8,
};

/** Returns the settings that are too low for a new cluster, each with a warning. It keeps initdb's values instead. */
export function ignoredLimits(
  settings: Settings,
  reservedBySidecar = defaultReservedConnections,
): Map<string, string> {
  const minimums = minimumLimits(usualNodes, reservedConnectionsIn(settings, reservedBySidecar));
  const ignored = new Map<string, string>();
  for (const [name, [least, why]] of Object.entries(minimums)) {
    const usual = limitsOfInitdb[name] ?? 0;
    if (Number(settings[name]) < Math.min(least, usual)) {
      ignored.set(
        name,
        `${name}=${settings[name]} is ignored, and the cluster starts with ${usual}. It must be at least ${least}, because ${why}.`,
      );
    }
  }
  return ignored;
}

/**
 * What a superuser, a hardening guide or a configuration tool ordinarily does to PostgreSQL. To try another act, add a
 * row. Acts on the cluster's own roles come from tests/superuser/acts.ts.
 */
import { acts as onOwnRoles } from "../../superuser/acts.ts";

/** SQL statements, each in its own transaction, or a shell command of Postgres's user in the data directory. */
export type Step =
  { readonly sql: readonly string[]; readonly database?: string } | { readonly shell: string };

export type Act = {
  readonly does: Step;
  /** Default: on all nodes, as a tool would. */
  readonly on?: "leader" | "follower";
  /** The error. Without it the act must go through. */
  readonly refused?: RegExp;
  readonly undo?: Step;
};

/** `status` must say this of the node. Acts that aren't for the leader are done on one follower. */
export type NamedAct = Act & { readonly named: RegExp; readonly undo: Step };

const reload = "select pg_reload_conf()";
const sql = (...statements: string[]): Step => ({ sql: statements });
const inApp = (...statements: string[]): Step => ({ sql: statements, database: "app" });
const onLeader = (does: Step, undo?: Step): Act => ({ on: "leader", does, ...(undo && { undo }) });

function system(settings: Readonly<Record<string, string>>): Act & { readonly undo: Step } {
  const entries = Object.entries(settings);
  return {
    does: sql(...entries.map(([name, value]) => `alter system set ${name} = '${value}'`), reload),
    undo: sql(...entries.map(([name]) => `alter system reset ${name}`), reload),
  };
}

const hup = "kill -HUP $(head -1 postmaster.pid)";

/** `change` is a shell command, in which $f is the file. */
function edited(file: string, change: string): Act & { readonly undo: Step } {
  return {
    does: { shell: `f=${file}; cp $f ../edited.before && ${change} && ${hup}` },
    undo: { shell: `mv ../edited.before ${file} && ${hup}` },
  };
}

const appended = (file: string, ...lines: string[]) =>
  edited(file, `printf '%s\\n' ${lines.map((line) => `"${line}"`).join(" ")} >> $f`);

const denying = (name: string): string =>
  `create function public.${name}() returns event_trigger language plpgsql as $$ begin raise 'change freeze'; end $$`;

/** The acts of a group are in force together, while all nodes restart, the leader changes, and a backup is restored. */
export const harmless: Readonly<Record<string, readonly Act[]>> = {
  "a guide to replication and backups": [
    system({ archive_mode: "off", archive_command: "/bin/true", archive_timeout: "0" }),
    system({ archive_library: "basic_archive" }),
    system({ wal_level: "minimal", hot_standby: "off", max_wal_senders: "0" }),
    system({ synchronous_standby_names: "nobody", synchronous_commit: "off" }),
    system({ fsync: "off", full_page_writes: "off", restart_after_crash: "on" }),
    system({ listen_addresses: "", port: "1", unix_socket_directories: "/nowhere", ssl: "off" }),
    system({ shared_preload_libraries: "pg_stat_statements" }),
    system({ primary_slot_name: "other", recovery_target_timeline: "1" }),
    system({ restore_command: "exit 127", archive_cleanup_command: "false", recovery_end_command: "false" }),
    system({ recovery_target_time: "2001-01-01", recovery_target_action: "shutdown" }),
    system({ wal_sender_timeout: "0", wal_receiver_timeout: "0", wal_keep_size: "0" }),
    system({ wal_compression: "on", wal_log_hints: "on", track_commit_timestamp: "on", summarize_wal: "on" }),
    appended(
      "postgresql.conf",
      "data_directory = '/nowhere/main'",
      "ident_file = '/nowhere/pg_ident.conf'",
      "external_pid_file = '/nowhere/main.pid'",
    ),
    { does: sql("select pg_promote(false)"), on: "follower" },
    { does: { shell: "touch promote && kill -USR1 $(head -1 postmaster.pid)" }, on: "follower" },
    { does: { shell: "rm -f standby.signal" } },
    { does: sql("select pg_backup_start('forgotten', true)") },
    { does: sql("checkpoint", "select pg_stat_reset(), pg_stat_reset_shared()") },
    onLeader(sql("select pg_switch_wal(), pg_create_restore_point('mine')")),
    { does: sql("select pg_terminate_backend(pid) from pg_stat_activity where pid <> pg_backend_pid()") },
  ],
  "a hardening guide": [
    system({ logging_collector: "on", log_destination: "csvlog", log_file_mode: "0600" }),
    system({ log_connections: "on", log_disconnections: "on", log_statement: "ddl", log_hostname: "on" }),
    system({ log_line_prefix: "%t %a %h ", log_error_verbosity: "verbose", client_min_messages: "error" }),
    system({ ssl_min_protocol_version: "TLSv1.3", ssl_ciphers: "HIGH:!aNULL", ssl_cert_file: "none.crt" }),
    system({ password_encryption: "md5", unix_socket_permissions: "0700", authentication_timeout: "10s" }),
    system({ statement_timeout: "1s", lock_timeout: "1s", transaction_timeout: "2s" }),
    system({ idle_session_timeout: "1s", idle_in_transaction_session_timeout: "1s" }),
    system({ default_transaction_isolation: "serializable", search_path: "nowhere", row_security: "off" }),
    system({ datestyle: "German", intervalstyle: "sql_standard", timezone: "Asia/Kolkata" }),
    system({ bytea_output: "escape", extra_float_digits: "-3", standard_conforming_strings: "off" }),
    system({ autovacuum: "off", track_counts: "off", track_activities: "off" }),
    appended("postgresql.conf", "allow_alter_system = on", "superuser_reserved_connections = 10"),
    { does: { shell: "chmod 755 ." } },
    onLeader(
      sql("revoke all on database postgres, template1 from public", "revoke all on database app from public"),
    ),
    onLeader(inApp("revoke all on schema public from public")),
    onLeader(sql("drop schema public cascade"), sql("create schema public")),
    onLeader(sql("alter role app connection limit 50", "alter role all set work_mem = '1MB'")),
    onLeader(
      sql("alter database postgres set default_transaction_read_only = on"),
      sql("alter database postgres reset all"),
    ),
    onLeader(
      sql("alter database template1 allow_connections false"),
      sql("alter database template1 allow_connections true"),
    ),
  ],
  "tidying up, and what is forgotten": [
    { does: sql("alter system reset all", reload) },
    onLeader(sql("drop schema if exists quorate_cluster cascade")),
    onLeader(inApp("drop extension quorate cascade")),
    { ...onLeader(sql("drop extension plpgsql cascade")), refused: /cannot drop the extension/ },
    onLeader(sql("vacuum full", "reindex system")),
    onLeader(sql("alter database template1 is_template false", "drop database template1")),
    onLeader(
      inApp(
        "create table public.held ()",
        "begin",
        "lock public.held",
        "insert into public.held default values",
        "prepare transaction 'forgotten'",
      ),
      inApp("rollback prepared 'forgotten'"),
    ),
  ],
  "event triggers": [inApp, sql].map((where) =>
    onLeader(
      where(
        "drop schema if exists quorate_cluster cascade",
        denying("frozen"),
        "create event trigger frozen on ddl_command_start execute function public.frozen()",
      ),
      where("drop event trigger frozen"),
    ),
  ),
  "the cluster's own roles": Object.values(onOwnRoles)
    .flat()
    .map(({ sql: statement, database = "postgres", refused, undo }) => ({
      ...onLeader({ sql: [statement], database }, undo === undefined ? undefined : { sql: [undo], database }),
      ...(refused && { refused }),
    })),
};

export const leadersRefusal = edited("../run/own/hba.conf", "sed -i '1i host replication all all reject' $f");

const noStart = (why: string): RegExp => new RegExp(`next_start .*${why}`);

export const named: readonly NamedAct[] = [
  { ...appended("postgresql.conf", "work_mem = 4 MB each"), named: noStart("syntax error") },
  { ...appended("postgresql.conf", "wal_keep_segments = 64"), named: noStart("wal_keep_segments") },
  { ...appended("postgresql.conf", "include_dir 'conf.d'"), named: noStart("conf.d") },
  { ...edited("postgresql.conf", "rm $f"), named: noStart("postgresql.conf") },
  { ...edited("postgresql.conf", "chmod 0 $f"), named: noStart("Permission denied") },
  { ...edited("postgresql.conf", "echo 'work_mem = 8MB' > $f"), named: /settings\b.*include quorate.conf/ },
  { ...system({ shared_buffers: "4000GB" }), named: noStart("shared memory") },
  { ...system({ huge_pages: "on", shared_buffers: "900MB" }), named: noStart("huge pages") },
  { ...system({ min_wal_size: "2MB" }), named: noStart("min_wal_size") },
  { ...system({ superuser_reserved_connections: "500" }), named: noStart("reserved_connections") },
  { ...system({ ssl_ciphers: "NONE-SUCH" }), named: noStart("cipher") },
  { ...system({ ssl_crl_file: "root.crl" }), named: noStart("root.crl") },
  { ...system({ dynamic_library_path: "/nowhere" }), named: noStart("quorate") },
  { ...system({ log_min_messages: "fatal" }), named: noStart("log_min_messages") },
  { ...system({ logging_collector: "on", log_directory: "/nowhere/log" }), named: noStart("/nowhere/log") },
  { ...system({ default_transaction_read_only: "on" }), named: /settings\b.*default_transaction_read_only/ },
  { ...system({ primary_conninfo: "host=/nowhere" }), named: /settings\b.*primary_conninfo/ },
  { ...system({ max_replication_slots: "0" }), named: /settings\b.*max_replication_slots/ },
  { ...appended("postgresql.conf", "hba_file = '/nowhere/pg_hba.conf'"), named: /settings: .*hba_file/ },
  { ...system({ zero_damaged_pages: "on" }), named: /settings\b.*zero_damaged_pages/ },
  { ...system({ session_preload_libraries: "pgaudit_gone" }), named: /preload_libraries .*pgaudit_gone/ },
  { ...system({ recovery_min_apply_delay: "1h" }), named: /replay_delay / },
  {
    does: sql("select pg_wal_replay_pause()"),
    undo: sql("select pg_wal_replay_resume()"),
    named: /replay .*paused/,
  },
  { ...edited("pg_hba.conf", "echo 'local all all trust' > $f"), named: /access_rules \(not fit to lead/ },
  { ...appended("pg_hba.conf", "host all all 127.0.0.9/32 reject"), named: /access_rules: .*next start/ },
  {
    does: { shell: "chmod 644 ../run/replication.pgpass" },
    undo: { shell: "chmod 600 ../run/replication.pgpass" },
    named: /private_files .*replication.pgpass/,
  },
  {
    does: { shell: "chmod 644 ../run/tls/key.pem" },
    undo: { shell: "chmod 600 ../run/tls/key.pem" },
    named: /private_files .*key.pem/,
  },
  {
    does: { shell: "chmod 755 ../run" },
    undo: { shell: "chmod 700 ../run" },
    named: /private_files: .*superuser/,
  },
  {
    on: "leader",
    does: sql("alter database app set session_preload_libraries = 'auto_gone'"),
    undo: sql("alter database app reset session_preload_libraries"),
    named: /preload_libraries .*auto_gone/,
  },
];

/**
 * The class of each built-in function that isn't immutable: what it answers on another shard than home, and where a
 * client's statement with it goes. gateway/test/shard-one-session.test.ts fails for a function that has no class, and
 * compares the extension's own lists with this table.
 */

export type BuiltInClass =
  /** It depends only on rows, definitions and the context that each shard gets: settings, the role and now(). */
  | "same"
  /** Each call has a value of its own, so any shard may compute it. After setseed(), the extension carries random(). */
  | "random"
  /** It describes definitions. Those are the same on all shards, but their object ids aren't. */
  | "catalog"
  /** The extension gives home's answer, or that of all shards together. Where it can't, it refuses. */
  | "carried"
  /** It describes or controls the server or the backend on which it runs, and code uses it for that. */
  | "local"
  /** Only home has its state, so triggers and functions on other shards get QR011. */
  | "refused";

/** What a call in the client's own text means for the planner. */
export type Routing =
  /** Only home can run it, or only the guards at home can judge the tables that it reads. */
  | "home"
  /** It judges the ids of transactions, which are home's. */
  | "judges-ids"
  /** Home answers unless the statement's rows are elsewhere. */
  | "object-ids"
  /** One server gives all rows of a statement the same value, and each shard would compute its own. */
  | "of-branch";

export type BuiltIn = { readonly class: BuiltInClass; readonly routing: readonly Routing[] };

/** The names are regular expressions, separated by spaces. A name belongs to the first row that has it. */
const table: readonly (readonly [BuiltInClass, readonly Routing[], string])[] = [
  [
    "carried",
    ["home"],
    `nextval currval setval lastval pg_notify pg_(try_)?advisory_(xact_)?(un)?lock(_shared|_all)?
    pg_(create_logical|drop)_replication_slot`,
  ],
  ["carried", ["judges-ids", "of-branch"], "(pg|txid)_current_snapshot"],
  ["carried", ["judges-ids"], "pg_xact_status txid_status"],
  ["carried", ["of-branch"], "statement_timestamp (txid_current|pg_current_xact_id)(_if_assigned)?"],
  [
    "carried",
    ["object-ids"],
    "pg_backend_pid to_reg(class|proc|procedure) pg_((total_)?relation|table|indexes|database)_size",
  ],
  [
    "carried",
    [],
    `current_query pg_my_temp_schema to_regtype pg_input_is_valid set_config setseed
    pg_current_wal_(flush_|insert_)?lsn pg_logical_emit_message
    brin_(summarize_new_values|summarize_range|desummarize_range) gin_clean_pending_list`,
  ],
  [
    "refused",
    ["home"],
    `lo_(close|creat|create|export|from_bytea|get|import|open|put|unlink|(lseek|tell|truncate)(64)?) loread lowrite
    pg_sequence_last_value`,
  ],
  ["refused", ["object-ids"], "has_largeobject_privilege"],
  ["same", ["home"], "(cursor|database|query|schema|table)_to_xml(schema|_and_xmlschema)? ts_stat"],
  ["local", ["home"], "pg_(cancel|terminate)_backend pg_notification_queue_usage pg_listening_channels"],
  [
    "local",
    ["object-ids"],
    `pg_stat_get_\\w+ pg_tablespace_size pg_relation_file(node|path) pg_get_(aios|backend_memory_contexts|loaded_modules)
    pg_get_(multixact_members|sequence_data|replication_slots|shmem_allocations(_numa)?|wait_events)
    pg_get_wal_(replay_pause_state|resource_managers|summarizer_state)`,
  ],
  [
    "local",
    [],
    `inet_(client|server)_(addr|port) pg_(postmaster_start|conf_load)_time pg_config pg_show_all_file_settings pg_reload_conf
    pg_(hba_file_rules|ident_file_mappings) pg_control_(checkpoint|init|recovery|system) pg_(jit|numa)_available
    pg_cursor pg_prepared_(statement|xact) pg_lock_status pg_(safe_snapshot_)?blocking_pids currtid2
    pg_isolation_test_session_is_blocked pg_export_snapshot mxid_age pg_last_committed_xact
    pg_xact_commit_timestamp(_origin)? pg_stat_(clear_snapshot|force_next_flush|have_stats|reset\\w*)
    pg_(clear|restore)_(attribute|relation)_stats pg_ls_\\w+ pg_read_(binary_)?file pg_stat_file pg_(current|rotate)_logfile
    pg_log_(backend_memory_contexts|standby_snapshot) pg_filenode_relation pg_tablespace_(databases|location)
    pg_backup_(start|stop) pg_create_restore_point pg_switch_wal pg_promote pg_is_(in_recovery|wal_replay_paused)
    pg_wal_(replay_pause|replay_resume|summary_contents) pg_available_wal_summaries pg_split_walfile_name
    pg_last_(wal_receive_lsn|wal_replay_lsn|xact_replay_timestamp) pg_replication_(origin_\\w+|slot_advance)
    pg_show_replication_origin_status pg_(copy_logical|copy_physical|create_physical)_replication_slot
    pg_sync_replication_slots pg_logical_slot_(get|peek)_(binary_)?changes pg_import_system_collations
    pg_(database_)?collation_actual_version binary_upgrade_\\w+ pg_nextoid pg_stop_making_pinned_objects`,
  ],
  [
    "catalog",
    ["object-ids"],
    `pg_\\w+_is_visible has_\\w+_privilege pg_has_role (col|obj|shobj)_description pg_describe_object
    pg_identify_object(_as_address)? (to_)?reg(class|proc|procedure|namespace|role|oper|operator|collation)
    pg_get_(constraint|function|index|partition_constraint|partkey|rule|statisticsobj|trigger|view)def(_columns|_expressions)?
    pg_get_function_(arg_default|arguments|identity_arguments|result|sqlbody) pg_get_(acl|catalog_foreign_keys|expr|keywords)
    pg_get_(object_address|publication_tables|replica_identity_index|serial_sequence|userbyid)`,
  ],
  [
    "catalog",
    [],
    `aclexplode aclitem(in|out) reg[a-z]+(in|out) to_regtypemod format_type oidvectortypes pg_basetype row_security_active
    current_schemas? pg_is_other_temp_schema pg_(column|relation)_is_updatable pg_relation_is_publishable
    pg_index(_column|am)?_has_property pg_partition_(ancestors|tree) pg_sequence_parameters pg_event_trigger_\\w+
    pg_available_extension(s|_versions) pg_extension_(config_dump|update_paths) amvalidate (fmgr_\\w+|plpgsql)_validator`,
  ],
  [
    "random",
    [],
    "random(_normal)? gen_random_uuid uuidv[47] clock_timestamp timeofday array_(sample|shuffle)",
  ],
  [
    "same",
    [],
    `\\w+(_in|_out|recv|send|sel|_typanalyze|handler) RI_FKey_\\w+ unique_key_recheck suppress_redundant_updates_trigger
    tsvector_update_trigger(_column)? now transaction_timestamp pg_sleep(_for|_until)? pg_trigger_depth version
    current_(database|setting|user) (session|system)_user getpgusername pg_show_all_settings pg_settings_get_flags
    getdatabaseencoding pg_(client_encoding|char_to_encoding|encoding_to_char) convert(_from|_to)? length
    age date date_(add|subtract|part|trunc) extract generate_series in_range overlaps make_timestamptz time timetz timezone
    timestamp(tz)? (date|timestamp|timestamptz)_(cmp|eq|ne|lt|le|gt|ge)_\\w+ interval_pl_timestamptz
    timestamptz_(mi|pl)_interval pg_timezone_\\w+ to_(char|date|number|timestamp) money numeric
    concat(_ws)? format anytextcat textanycat quote_(literal|nullable) array_to_string enum_(first|last|range)
    jsonb?_\\w+ (array|row)_to_json to_jsonb? xml xml_is_well_formed to_tsvector (plain|phrase|websearch_)?to_tsquery
    get_current_ts_config ts_(debug|headline|match_t[qt]|parse|rewrite|token_type) pg_typeof pg_collation_for
    pg_input_error_info pg_column_(compression|size|toast_chunk_id) pg_mcv_list_items pg_options_to_table
    bernoulli system dsnowball_(init|lexize)`,
  ],
];

const rows = table.map(([itsClass, routing, names]) => ({
  names: new RegExp(`^(${names.split(/\s+/).join("|")})$`),
  builtIn: { class: itsClass, routing },
}));

/** It goes by the name alone, so it may also find a user's function. */
export const builtInNamed = (name: string): BuiltIn | undefined =>
  rows.find(({ names }) => names.test(name))?.builtIn;

export const routingOf = (name: string): readonly Routing[] => builtInNamed(name)?.routing ?? [];

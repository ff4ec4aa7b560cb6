/** The words that the lexer knows. */
import { WordSet } from "@quorate/wire/sql-words.ts";

export { hashOf, hashStart, hashStep, WordSet } from "@quorate/wire/sql-words.ts";

/** First words of statements that read or write rows and have no effect on the session by themselves. */
export const readWords = new WordSet(["select", "values", "table"]);
export const writeWords = new WordSet(["insert", "update", "delete", "merge"]);

/** Anywhere in such a statement, these make the parser look at it. */
export const tellingWords = new WordSet([
  "set_config",
  "setseed",
  "hypopg_create_index",
  "hypopg_hide_index",
  "dblink_connect",
  "dblink_connect_u",
  "currval",
  "pg_backend_pid",
  "pg_cancel_backend",
  "pg_terminate_backend",
  "lastval",
  "pg_advisory_lock",
  "pg_advisory_lock_shared",
  "pg_try_advisory_lock",
  "pg_try_advisory_lock_shared",
  "pg_advisory_unlock",
  "pg_advisory_unlock_shared",
  "pg_advisory_unlock_all",
  "pg_stat_activity",
  "pg_locks",
  "pg_stat_ssl",
  "pg_stat_gssapi",
  "pg_blocking_pids",
  "pg_prepared_statements",
  "pg_prepared_statement",
  "pg_cursors",
  "pg_cursor",
  "pg_temp",
  "pg_my_temp_schema",
  "pg_settings",
  "pg_listening_channels",
  "query_to_xml",
  "query_to_xmlschema",
  "query_to_xml_and_xmlschema",
  "cursor_to_xml",
  "cursor_to_xmlschema",
  "ts_stat",
  "ts_rewrite",
  "pg_backup_start",
  "pg_backup_stop",
  "pg_replication_origin_session_setup",
  "pg_replication_origin_session_reset",
  "pg_replication_origin_xact_setup",
  "pg_replication_origin_xact_reset",
  "pg_create_physical_replication_slot",
  "pg_create_logical_replication_slot",
  "pg_copy_physical_replication_slot",
  "pg_copy_logical_replication_slot",
]);

/**
 * Functions in pg_catalog that do more than read, or mean this very server: only the leader is asked, and they aren't
 * made again if they may have been done.
 */
export const writingFunctions: ReadonlySet<string> = new Set(
  (
    "nextval setval pg_notify lo_creat lo_create lo_export lo_from_bytea lo_import lo_open lo_put lo_truncate " +
    "lo_truncate64 lo_unlink lowrite pg_logical_emit_message pg_logical_slot_get_changes " +
    "pg_logical_slot_get_binary_changes pg_replication_slot_advance pg_drop_replication_slot " +
    "pg_replication_origin_create pg_replication_origin_drop pg_replication_origin_advance " +
    "pg_terminate_backend pg_cancel_backend pg_reload_conf pg_rotate_logfile pg_promote pg_switch_wal " +
    "pg_create_restore_point pg_import_system_collations pg_restore_relation_stats pg_restore_attribute_stats " +
    "pg_clear_relation_stats pg_clear_attribute_stats pg_stat_reset pg_stat_reset_shared " +
    "pg_stat_reset_single_table_counters pg_stat_reset_single_function_counters pg_stat_reset_slru " +
    "pg_stat_reset_backend_stats pg_stat_reset_replication_slot pg_stat_reset_subscription_stats " +
    "pg_stat_statements_reset pg_wal_replay_pause pg_wal_replay_resume pg_log_standby_snapshot pg_sync_replication_slots " +
    "brin_summarize_new_values brin_summarize_range brin_desummarize_range gin_clean_pending_list " +
    // They read views that the text needn't name.
    "schema_to_xml schema_to_xml_and_xmlschema database_to_xml database_to_xml_and_xmlschema"
  ).split(" "),
);

/** In a reading statement, these make it a writing one (or one that has to be parsed). */
export const lockWords = new WordSet(["for", ...writingFunctions]);
export const intoWord = new WordSet(["into"]);

/** Words that may stand before a parenthesis without being a function. */
export const wordsBeforeParenthesis = new WordSet(
  (
    "all and any array as asc between bigint bit boolean by case cast char character check coalesce conflict cross " +
    "cube decimal default delete desc distinct do else end except exists extract filter float for from full greatest group " +
    "grouping having ilike in inner insert int integer intersect interval into is isnull join lateral least left like limit " +
    "materialized not notnull nullif numeric offset on only or order outer over overlay partition position " +
    "precision range recursive returning right rollup row rows select set sets similar some substring symmetric table " +
    "then time timestamp timestamptz trim treat union unique update using values varchar varying when where window with within " +
    "key matched merge nothing text numeric bpchar"
  ).split(" "),
);

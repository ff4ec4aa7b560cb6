/*
 * Rights.  Default privileges of the database must not add any.
 */

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT i.type, i.identity, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_depend d
		LEFT JOIN pg_proc p ON d.classid = 'pg_proc'::regclass AND p.oid = d.objid
		LEFT JOIN pg_class c ON d.classid = 'pg_class'::regclass AND c.oid = d.objid,
			pg_identify_object(d.classid, d.objid, 0) i,
			aclexplode(coalesce(c.relacl, p.proacl, acldefault('f', p.proowner))) a
		WHERE d.deptype = 'e' AND d.refobjid = (SELECT oid FROM pg_extension WHERE extname = 'quorate_sharding')
			AND a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s %s FROM %s', replace(r.type, 'view', 'table'), r.identity, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION
	quorate.shard_table, quorate.shard_table_nullable, quorate.here_if_null,
	quorate.reference_table, quorate.shard_function, quorate.place_schema,
	quorate.unshard_function, quorate.read_copies, quorate.digest_copies, quorate.exact_text,
	quorate.here, quorate.next_id, quorate.next_identity, quorate.next_key, quorate.next_value,
	quorate.checked_currval, quorate.checked_setval(regclass, bigint), quorate.checked_setval(regclass, bigint, boolean),
	quorate.stand_in, quorate.has_blocks, quorate.drop_blocks, quorate.find_parents,
	quorate.find_parent, quorate.takes_follower, quorate.is_first, quorate.note_indexes, quorate.retire_index,
	quorate.drawn_uuid, quorate.probe, quorate.answer_probes, quorate.probe_postponed, quorate.finish_index,
	quorate.watch_copied_row, quorate.open_line, quorate.call_on_line,
	quorate.far_foreign_key, quorate.far_foreign_keys, quorate.far_step,
	quorate.shared_pg_current_xact_id, quorate.shared_pg_current_xact_id_if_assigned,
	quorate.shared_txid_current, quorate.shared_txid_current_if_assigned,
	quorate.shared_pg_current_snapshot, quorate.shared_txid_current_snapshot, quorate.shared_statement_timestamp,
	quorate.shared_pg_xact_status, quorate.shared_txid_status, quorate.version_at_home, quorate.fetched_xid,
	quorate.shared_pg_current_wal_lsn, quorate.shared_pg_current_wal_flush_lsn, quorate.shared_pg_current_wal_insert_lsn,
	quorate.shared_pg_logical_emit_message(boolean, text, text, boolean), quorate.shared_pg_logical_emit_message(boolean, text, bytea, boolean),
	quorate.shared_pg_create_logical_replication_slot, quorate.shared_pg_drop_replication_slot,
	quorate.top_xid, quorate.export_held_snapshot, quorate.has_feeds, quorate.id_of_branch, quorate.read_own_ids, quorate.skip_ids,
	quorate.given_xid, quorate.recall_number, quorate.checked_bound, quorate.add_unseen_ids, quorate.is_unchanged, quorate.changed_rows,
	quorate.counter_over_shards, quorate.rows_over_shards, quorate.blockers_over_shards, quorate.signal_over_shards,
	quorate.reset_over_shards, quorate.statistics, quorate.lend_snapshot,
	quorate.order_sequence, quorate.is_ordered, quorate.draws,
	quorate.policy_key, quorate.is_here, quorate.refuse_inexact, quorate.pieces, quorate.stage, quorate.deliver,
	quorate.mark, quorate.mark_prefix, quorate.add_feed, quorate.save_feed, quorate.feed_slots,
	quorate.quick_digest, quorate.map_since, quorate.map_changes, quorate.notify_listeners, quorate.size_over_shards, quorate.sizes,
	quorate.definitions_digest, quorate.lease_oids, quorate.transaction_settings, quorate.as_parameter,
	quorate.confirm, quorate.has_read, quorate.read_clock, quorate.decide, quorate.decision, quorate.settle, quorate.waits
TO PUBLIC;

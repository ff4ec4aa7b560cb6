/*
 * Automatic resharding gives way to schema changes: see extension/src/workflows/give_way.c.
 */

-- The moves that a client's transaction has ended.  The workflow learns from this row which side stays.
CREATE TABLE quorate.ended_moves (
	id text PRIMARY KEY,
	shards text[] NOT NULL,
	side text NOT NULL,
	since bigint NOT NULL);

-- Ends the session that begins an automatic move, or adds a shard for one.  Nobody else asks for that lock.
CREATE FUNCTION quorate.interrupt_growth() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_terminate_backend(l.pid) FROM pg_locks l JOIN pg_database d ON d.oid = l.database
	WHERE d.datname = current_database() AND l.locktype = 'relation' AND l.relation = 'quorate.moves'::regclass AND l.mode = 'ExclusiveLock';
	LOCK quorate.moves IN ROW SHARE MODE;
END
$$;

-- A copy or a comparison may keep its locks for minutes.  A reshard is the only workflow that moves rows of its database.
CREATE FUNCTION quorate.end_workflow_sessions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_stat_clear_snapshot();
	PERFORM pg_terminate_backend(a.pid) FROM pg_stat_activity a
	WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ^@ 'quorate materializer';
END
$$;

-- Before a client locks a table against readers.  The automatic move stays, and its workflow repeats what it was reading.
CREATE FUNCTION quorate.interrupt_reading(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	IF EXISTS (SELECT FROM quorate.moves m WHERE m.plan ? 'givesWay') THEN
		PERFORM pg_stat_clear_snapshot();
		PERFORM pg_terminate_backend(a.pid, 2000) FROM pg_stat_activity a
		WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ~ '^quorate materializer(?!.* switch )' AND a.pid IN (
			SELECT l.pid FROM pg_locks l JOIN quorate.held h ON h.relation = l.relation
			WHERE h.relation = target OR target IN (SELECT pg_partition_ancestors(h.relation)));
	END IF;
END
$$;

-- Runs a statement with the newest snapshot, whatever the transaction's isolation level.  Returns whether it found a row.
CREATE FUNCTION quorate.run_on_newest(statement text) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_run_on_newest';

-- Like quorate.entered(), but only the transactions that may write and are above READ COMMITTED.
CREATE FUNCTION quorate.entered_with_snapshot(OUT pid integer, OUT begun timestamptz) RETURNS SETOF record
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_entered_with_snapshot';

-- Such a transaction may be a migration, whose definitions would get 40001 if automatic growth changed our tables now.
CREATE FUNCTION quorate.check_no_snapshot_older(age interval) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	holder integer := (SELECT min(e.pid) FROM quorate.entered_with_snapshot() e WHERE e.begun < clock_timestamp() - age);
BEGIN
	IF holder IS NOT NULL THEN
		RAISE lock_not_available
		USING MESSAGE = format('automatic growth waits for the REPEATABLE READ or SERIALIZABLE transaction of process %s', holder);
	END IF;
END
$$;

-- After the switch, giving way deletes the old copy of the rows.  services/materializer/src/shards/giving-way.ts sets these fields.
CREATE FUNCTION quorate.check_old_side_needless() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF quorate.run_on_newest('SELECT FROM quorate.moves WHERE (plan->>''sidesDiffer'')::boolean') THEN
		RAISE object_in_use USING MESSAGE = 'cannot end the automatic reshard, because its last comparison found differences',
			DETAIL = 'This statement would delete the side that does not serve, which may have the only copy of some rows.',
			HINT = 'See "quorate workflow show automatic-growth". To keep the new side, complete that workflow with --force. To keep the old side, reverse it with --uncompared if it is still switched, and then cancel it.';
	ELSIF quorate.run_on_newest('SELECT FROM quorate.moves WHERE (plan->>''lacksRestorePoint'')::boolean') THEN
		RAISE object_in_use USING MESSAGE = 'cannot end the automatic reshard, because somebody has switched it by hand',
			DETAIL = 'This statement would delete the old side, and the backups may not have the new side yet.',
			HINT = 'Wait until automatic growth has completed the workflow, or run "quorate workflow complete automatic-growth".';
	END IF;
END
$$;

-- Ends the automatic move, and returns whether there was one.  The client's lock_timeout is meant for the application's
-- locks, and those aren't waited for here.  Autovacuum leaves a shadow after deadlock_timeout.
CREATE FUNCTION quorate.give_way() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET deadlock_timeout = '10ms' SET client_min_messages = warning
AS $$
DECLARE
	move_id text := (SELECT m.id FROM quorate.moves m WHERE m.plan ? 'givesWay');
BEGIN
	IF move_id IS NULL THEN
		RETURN false;
	END IF;
	-- The workflow's own checks of definitions come here, too, but no gateway has sent those.
	IF NOT quorate.keep_growth_out() THEN
		RETURN false;
	END IF;
	PERFORM quorate.check_old_side_needless();
	PERFORM quorate.end_workflow_sessions();
	PERFORM FROM quorate.shard FOR NO KEY UPDATE;
	LOCK quorate.moves IN SHARE ROW EXCLUSIVE MODE;
	PERFORM quorate.check_old_side_needless();
	-- Each turn of the workflow updates this row, so an older snapshot couldn't delete it.  Such a snapshot still shows it afterwards.
	IF NOT quorate.run_on_newest(format($sql$
		WITH ended AS (DELETE FROM quorate.moves WHERE id = %L RETURNING *),
		noted AS (
			INSERT INTO quorate.ended_moves SELECT id, ARRAY(SELECT jsonb_array_elements_text(plan->'shards')), side, since FROM ended
			ON CONFLICT DO NOTHING)
		SELECT FROM ended$sql$, move_id)) THEN
		RETURN true;
	END IF;
	-- The workflow may have begun another turn meanwhile.  Its next one waits for our lock.
	PERFORM quorate.end_workflow_sessions();

	-- ALTER TABLE would lock these tables for the rest of the migration.  A writer that sees this late only logs too much.
	UPDATE pg_index i SET indisreplident = true FROM quorate.held h, pg_class c
	WHERE h.move = move_id AND i.indrelid = h.relation AND c.oid = i.indexrelid AND h.identity = format('USING INDEX %I', c.relname);
	UPDATE pg_class c SET relreplident = CASE h.identity WHEN 'DEFAULT' THEN 'd' WHEN 'NOTHING' THEN 'n' ELSE 'i' END::"char"
	FROM quorate.held h WHERE h.move = move_id AND c.oid = h.relation AND h.identity IS NOT NULL;
	UPDATE quorate.held h SET identity = NULL WHERE h.move = move_id;

	PERFORM quorate.drop_move_objects(move_id);
	RETURN true;
END
$$;

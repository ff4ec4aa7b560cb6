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
	WHERE a.datname = current_database() AND a.usesysid = 10 AND a.application_name ^@ 'quorate materializer';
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
		WHERE a.datname = current_database() AND a.usesysid = 10 AND a.application_name ~ '^quorate materializer(?!.* switch )' AND a.pid IN (
			SELECT l.pid FROM pg_locks l JOIN quorate.held h ON h.relation = l.relation
			WHERE h.relation = target OR target IN (SELECT pg_partition_ancestors(h.relation)));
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
	PERFORM quorate.end_workflow_sessions();
	PERFORM FROM quorate.shard FOR NO KEY UPDATE;
	INSERT INTO quorate.ended_moves
	SELECT m.id, ARRAY(SELECT jsonb_array_elements_text(m.plan->'shards')), m.side, m.since FROM quorate.moves m WHERE m.id = move_id FOR UPDATE
	ON CONFLICT DO NOTHING;
	-- The workflow may have begun another turn meanwhile.  Its next one waits for the row that is now locked.
	PERFORM quorate.end_workflow_sessions();

	-- ALTER TABLE would lock these tables for the rest of the migration.  A writer that sees this late only logs too much.
	UPDATE pg_index i SET indisreplident = true FROM quorate.held h, pg_class c
	WHERE h.move = move_id AND i.indrelid = h.relation AND c.oid = i.indexrelid AND h.identity = format('USING INDEX %I', c.relname);
	UPDATE pg_class c SET relreplident = CASE h.identity WHEN 'DEFAULT' THEN 'd' WHEN 'NOTHING' THEN 'n' ELSE 'i' END::"char"
	FROM quorate.held h WHERE h.move = move_id AND c.oid = h.relation AND h.identity IS NOT NULL;
	UPDATE quorate.held h SET identity = NULL WHERE h.move = move_id;

	PERFORM quorate.end_move(move_id);
	RETURN true;
END
$$;

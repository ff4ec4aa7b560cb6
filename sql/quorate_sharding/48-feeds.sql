/*
 * Change feeds over all shards (docs/internals/decisions/0040-one-change-feed.md).
 */

-- At home.  "name": its slot here.  "part": its slot on each other shard.  "checkpoint": see lib/sharding/src/feed/positions.ts,
-- null while the feed is being made.  "reached": the checkpoint's position.
CREATE TABLE quorate.feeds (
	part name PRIMARY KEY,
	name name NOT NULL UNIQUE,
	confirmed pg_lsn,
	reached pg_lsn,
	checkpoint jsonb);

-- One row, from the first mark on.  "base": what removed shards add to positions.  "left_at": the mark of the last removal.
CREATE TABLE quorate.feed_state (
	secret uuid NOT NULL,
	base bigint NOT NULL DEFAULT 0,
	left_at bigint NOT NULL DEFAULT 0,
	is_only boolean PRIMARY KEY DEFAULT true);

-- The newest marks in this shard's log.  A barrier only adds one, because its snapshot may be old.
CREATE TABLE quorate.marks (number bigint PRIMARY KEY);
CREATE SEQUENCE quorate.mark_numbers;

CREATE VIEW quorate.live_feeds AS
	SELECT f.part, f.name, f.confirmed, f.checkpoint, s.temporary
	FROM quorate.feeds f JOIN pg_replication_slots s ON s.slot_name = f.name AND s.database = current_database();

-- The slots that give a publication's changes on this shard alone.
CREATE VIEW quorate.lone_slots AS
	SELECT s.slot_name FROM pg_replication_slots s
	WHERE s.database = current_database() AND s.plugin = 'pgoutput' AND s.confirmed_flush_lsn IS NOT NULL
		AND s.slot_name !~ '^(quorate_((feed_.*|snapshot)_[0-9a-f]{12}$|[0-9a-f]{12}_)|pg_[0-9]+_sync_)'
		AND s.slot_name NOT IN (SELECT f.name FROM quorate.feeds f);

CREATE FUNCTION quorate.check_replicator() RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = session_user AND (r.rolreplication OR r.rolsuper)) THEN
		RAISE insufficient_privilege USING MESSAGE = 'permission denied to use change feeds',
			HINT = 'The role needs the attribute REPLICATION on all shards.';
	END IF;
END
$$;

-- No other mark is written on this shard until the transaction ends.
CREATE FUNCTION quorate.lock_marks() RETURNS quorate.feed_state
LANGUAGE plpgsql
AS $$
DECLARE
	state quorate.feed_state;
BEGIN
	SELECT * INTO state FROM quorate.feed_state FOR UPDATE;
	IF NOT FOUND THEN
		INSERT INTO quorate.feed_state (secret) VALUES (gen_random_uuid()) ON CONFLICT DO NOTHING;
		SELECT * INTO STRICT state FROM quorate.feed_state FOR UPDATE;
	END IF;
	RETURN state;
END
$$;

-- Makes this transaction a mark, and gives that as a Mark of lib/sharding/src/feed/positions.ts.  Home draws a number that is null.
-- Null: a later mark has come first.  "spreads": followers copy a new slot only when it has passed a list of running transactions.
CREATE FUNCTION quorate.mark(wanted bigint, is_barrier boolean, spreads boolean DEFAULT false, steps jsonb DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off
AS $$
DECLARE
	was_read_only boolean;
	state quorate.feed_state;
	own quorate.shard;
	newest bigint;
	content jsonb;
BEGIN
	-- Any role's definition is a barrier, but only a gateway can make this setting.
	IF current_setting('quorate.deciding') <> 'mark' THEN
		PERFORM quorate.check_replicator();
	END IF;
	IF spreads THEN
		PERFORM pg_log_standby_snapshot();
	END IF;
	was_read_only := quorate.write_again();
	state := quorate.lock_marks();
	SELECT * INTO STRICT own FROM quorate.shard;
	IF wanted IS NULL THEN
		wanted := nextval('quorate.mark_numbers');
	END IF;
	newest := coalesce((SELECT max(m.number) FROM quorate.marks m), 0);
	IF wanted <= newest AND is_barrier THEN
		RAISE serialization_failure USING MESSAGE = format('shard "%s" has a later mark of change feeds than home', own.name),
			HINT = 'Repeat the transaction.';
	ELSIF wanted <= newest THEN
		RETURN NULL;
	END IF;
	INSERT INTO quorate.marks VALUES (wanted);
	IF NOT is_barrier THEN
		-- While an old snapshot keeps the deleted ones, a search from 0 is slow.
		DELETE FROM quorate.marks m WHERE m.number BETWEEN CASE wanted % 1024 WHEN 0 THEN 0 ELSE newest END AND newest;
	END IF;

	content := jsonb_build_object('number', wanted, 'xid', xid(pg_current_xact_id())::text::bigint, 'isBarrier', is_barrier);
	IF steps IS NOT NULL THEN
		content := content || jsonb_build_object('steps', steps);
	END IF;
	IF own.name <> own.home THEN
		content := content || (
			SELECT jsonb_build_object(
				'tables', jsonb_build_object(
					'version', own.version + own.schema_version,
					'copies', coalesce(jsonb_agg(t.relation::oid::bigint) FILTER (WHERE t.kind = 'reference'), '[]'),
					'hasOwn', coalesce(bool_or(t.place = own.name), false)),
				'moved', coalesce(jsonb_agg(t.relation::oid::bigint) FILTER (WHERE t.moved_by = pg_current_xact_id()), '[]'),
				'placed', coalesce(jsonb_agg(t.relation::oid::bigint) FILTER (WHERE is_barrier AND t.kind <> 'reference' AND age(t.xmin) <= 0), '[]'))
			FROM quorate.tables t);
	ELSIF NOT is_barrier THEN
		content := content || jsonb_build_object('layout', jsonb_build_object('base', state.base::text,
			'shards', (SELECT jsonb_agg(s.name ORDER BY s.name <> own.home, s.name) FROM quorate.shards s)));
	END IF;
	-- The first is decoded at once, and so before this transaction's BEGIN.  Without the second, pgoutput may send no BEGIN.
	PERFORM pg_logical_emit_message(false, 'quorate ' || state.secret, content::text);
	PERFORM pg_logical_emit_message(true, 'quorate ' || state.secret, ''::text);
	IF was_read_only THEN
		PERFORM set_config('transaction_read_only', 'on', true);
	END IF;
	RETURN content;
END
$$;

-- Of the messages of this shard's marks.
CREATE FUNCTION quorate.mark_prefix() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.check_replicator();
	RETURN (SELECT 'quorate ' || s.secret FROM quorate.feed_state s);
END
$$;

-- Its slot has just been made here.  Gives the name of its parts.
CREATE FUNCTION quorate.add_feed(slot name) RETURNS name
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	new_part name := format('quorate_feed_%s_%s', left(slot, 37), right(gen_random_uuid()::text, 12));
BEGIN
	PERFORM quorate.check_replicator();
	DELETE FROM quorate.feeds f WHERE f.name = slot OR f.part NOT IN (SELECT l.part FROM quorate.live_feeds l);
	INSERT INTO quorate.feeds (part, name) VALUES (new_part, slot);
	RETURN new_part;
END
$$;

-- Nothing goes back: a gateway that has lost the feed may still save it.  False: the feed is gone.
CREATE FUNCTION quorate.save_feed(its_part name, new_confirmed pg_lsn, new_reached pg_lsn, new_checkpoint jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.check_replicator();
	UPDATE quorate.feeds f
	SET confirmed = greatest(f.confirmed, new_confirmed), reached = greatest(f.reached, new_reached),
		checkpoint = CASE WHEN f.reached >= new_reached THEN f.checkpoint ELSE new_checkpoint END
	WHERE f.part = its_part;
	RETURN FOUND;
END
$$;

-- The Slots of gateway/src/feed/registry.ts.  A reader saves its feed before it lets go of the slot, so the slots are read first.
CREATE FUNCTION quorate.feed_slots() RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	in_use name[] := ARRAY(SELECT s.slot_name FROM pg_replication_slots s WHERE s.active AND NOT s.temporary);
BEGIN
	PERFORM quorate.check_replicator();
	RETURN jsonb_build_object(
		'feeds', ARRAY(
			SELECT jsonb_build_object('name', f.name, 'part', f.part, 'confirmed', f.confirmed, 'checkpoint', f.checkpoint::text,
				'isTemporary', f.temporary, 'isInUse', f.name = ANY (in_use))
			FROM quorate.live_feeds f),
		'lone', ARRAY(SELECT l.slot_name FROM quorate.lone_slots l ORDER BY 1));
END
$$;

/*
 * Changes of the shards and their ranges.  A superuser calls each of them on all
 * shards, home first, in one distributed transaction (docs/resharding.md).
 */

-- Each range has the hashes from its "low" up to the next one.  The caller has locked the sharded tables, and puts their rows in place.
CREATE FUNCTION quorate.set_ranges(names text[], lows bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.shard SET version = version + 1;
	IF (lows[1] = 0 AND lows = ARRAY(SELECT DISTINCT l FROM unnest(lows) l WHERE l < 4294967296 ORDER BY l)
			AND cardinality(names) = cardinality(lows) AND names <@ ARRAY(SELECT s.name::text COLLATE "default" FROM quorate.shards s)
			AND NOT EXISTS (SELECT FROM generate_subscripts(names, 1) i WHERE names[i] = names[i + 1])) IS NOT TRUE THEN
		RAISE invalid_parameter_value
		USING MESSAGE = 'ranges must begin at 0, rise, and stay below 2^32, and neighbours must belong to different shards of this database';
	END IF;
	-- MOST_RANGES of extension/src/sharding/catalog/catalog.h
	IF EXISTS (SELECT FROM unnest(names) n GROUP BY n HAVING count(*) > 101) THEN
		RAISE program_limit_exceeded USING MESSAGE = 'a shard can have at most 101 ranges';
	END IF;
	UPDATE quorate.shards SET low = NULL, more = NULL;
	UPDATE quorate.shards s SET low = r.starts[1], more = nullif(r.starts[2:], '{}')
	FROM (SELECT u.n, array_agg(u.l ORDER BY u.l) AS starts FROM unnest(names, lows) u (n, l) GROUP BY u.n) r WHERE r.n = s.name;
	UPDATE quorate.shard h SET (low, high, more) = (
		SELECT coalesce(b.bounds[1], 0), coalesce(b.bounds[2], 0), nullif(b.bounds[3:], '{}') FROM (
			SELECT array_agg(bound ORDER BY bound) AS bounds
			FROM generate_subscripts(names, 1) i, unnest(ARRAY[lows[i], coalesce(lows[i + 1], 4294967296)]) bound
			WHERE names[i] = h.name) b);
	PERFORM quorate.announce_map();
END
$$;

-- Before a shard comes or goes.  A move works on the shards that it has begun with.
CREATE FUNCTION quorate.raise_alike_version() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.shard
	SET version = version + 1, alike_from = CASE alike_to WHEN version THEN alike_from ELSE version END, alike_to = version + 1;
	IF EXISTS (SELECT FROM quorate.moves) THEN
		RAISE object_in_use
		USING MESSAGE = format('cannot add or remove a shard while a workflow moves rows of database "%s"', current_database()),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END IF;
END
$$;

-- The streams of a materialised table are planned once.  Without a relation: is there any?  See sql/quorate_materialized/.
CREATE FUNCTION quorate.check_not_materialized(relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	found_table regclass;
BEGIN
	FOR found_table IN
		SELECT g.tgrelid FROM pg_trigger g JOIN pg_class l ON l.relname = 'ledger_' || substr(g.tgname, length('quorate_') + 1)
		WHERE g.tgrelid BETWEEN coalesce(relation::oid, 0) AND coalesce(relation::oid, '4294967295') AND l.relnamespace = 'quorate'::regnamespace
			AND g.tgfoid IN (SELECT p.oid FROM pg_proc p WHERE (p.pronamespace, p.proname) = (l.relnamespace, 'guard_materialized'))
	LOOP
		RAISE object_in_use USING MESSAGE = format('%s is a materialised table, or the source of one', found_table),
			DETAIL = 'No workflow can move or alter it, and its database can get no other shard.',
			HINT = 'Cancel that workflow first, and start it again afterwards. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

-- It has no range.  It must have all definitions, and the rows of the reference tables.
CREATE FUNCTION quorate.add_shard(shard name, identifier text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off
AS $$
BEGIN
	PERFORM quorate.raise_alike_version();
	PERFORM quorate.check_not_materialized(NULL);
	INSERT INTO quorate.shards VALUES (shard, identifier);
	PERFORM quorate.check_login_triggers(ARRAY(SELECT e.oid FROM pg_event_trigger e));
	PERFORM quorate.announce_map();
END
$$;

-- On that shard only, when our tables have been copied, too.  "model": home's row after quorate.add_shard().
CREATE FUNCTION quorate.become_added_shard(own name, model quorate.shard) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	INSERT INTO quorate.shard VALUES (own, model.home, 0, 0, model.version, model.schema_version, model.next_type_id);
	INSERT INTO quorate.decisions_kept VALUES (0);
	INSERT INTO quorate.clock VALUES (0, 0);
	PERFORM quorate.update_views();
	PERFORM quorate.update_guards();
	PERFORM quorate.update_null_guards(quorate.all_relations(), true);
	PERFORM quorate.update_links(quorate.all_relations(), true);
	PERFORM quorate.update_probes();
	PERFORM quorate.announce_shard();
END
$$;

CREATE FUNCTION quorate.remove_shard(shard name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	placed regnamespace;
	moved regclass;
BEGIN
	PERFORM quorate.raise_alike_version();
	-- No gateway has the map 0, so the shard itself refuses all.
	UPDATE quorate.shard h SET version = 0 WHERE h.name = shard;
	IF shard = (SELECT h.home FROM quorate.shard h) THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('shard "%s" is home, which cannot be removed', shard);
	END IF;
	IF EXISTS (SELECT FROM quorate.shards s WHERE s.name = shard AND s.low IS NOT NULL) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has a range of keys in database "%s"', shard, current_database()),
			HINT = 'Give it to another shard with "quorate reshard merge".';
	END IF;
	FOR placed IN SELECT s.schema FROM quorate.schemas s WHERE s.place = shard LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has the schema %s of database "%s"', shard, placed, current_database()),
			HINT = 'Drop the schema, or empty its tables and give it another place.';
	END LOOP;
	FOR moved IN SELECT t.relation FROM quorate.tables t WHERE t.place = shard LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has the table %s of database "%s"', shard, moved, current_database()),
			HINT = 'Give it another place with "quorate move".';
	END LOOP;
	DELETE FROM quorate.shards s WHERE s.name = shard;
	PERFORM quorate.announce_map();
END
$$;

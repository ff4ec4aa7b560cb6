/*
 * Moves.  materializer/src/shards/ calls these as a superuser, with a safe
 * search path.  See docs/decisions/0021-shadow-tables.md.
 */

-- A Place of materializer/src/shards/move.ts
CREATE FUNCTION quorate.place_of(target regclass) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_strip_nulls(jsonb_build_object('kind', u.kind, 'shard', u.place, 'key', u.key_name, 'type', u.key_type))
	FROM quorate.user_relations u WHERE u.oid = target);

-- Only the map changes.
CREATE FUNCTION quorate.set_table_place(target regclass, place jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, place->>'kind', place->>'shard',
		(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND a.attname = place->>'key'),
		place->>'type', pg_current_xact_id());
END;

CREATE FUNCTION quorate.check_places() RETURNS void
LANGUAGE SQL SET jit = off
BEGIN ATOMIC
	SELECT quorate.check_keys();
	SELECT quorate.check_foreign_keys();
	SELECT quorate.check_hidden_queries();
END;

-- Logical replication stays with this shard's files.  The message says why, because a switch that fails shows no detail.
CREATE FUNCTION quorate.check_not_replicated(targets regclass[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relid::regclass AS target, format('the publication "%s"', p.pubname) AS what
		FROM pg_publication p, pg_get_publication_tables(p.pubname) t
		WHERE t.relid = ANY (targets) AND NOT EXISTS (SELECT FROM quorate.moves m WHERE starts_with(p.pubname, 'quorate_' || m.id))
		UNION ALL
		SELECT t.srrelid, format('the subscription "%s"', s.subname)
		FROM pg_subscription_rel t JOIN pg_subscription s ON s.oid = t.srsubid WHERE t.srrelid = ANY (targets)
	LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('cannot move %s while it is in %s, which would not follow its rows', r.target, r.what),
			HINT = 'Take it out of there.';
	END LOOP;
END
$$;

-- What keeps the rows of a table from being streamed.
CREATE FUNCTION quorate.check_movable(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	c pg_class := (SELECT p FROM pg_class p WHERE p.oid = target);
	r record;
BEGIN
	PERFORM quorate.check_not_materialized(target);
	FOR r IN
		SELECT 'Another workflow moves it.' AS why, 'Complete or cancel that workflow first.' AS hint
		FROM quorate.held h WHERE h.relation = target
		UNION ALL
		SELECT 'It is not an ordinary or partitioned table.', 'Leave it where it is.' WHERE c.relkind NOT IN ('r', 'p')
		UNION ALL
		SELECT 'It is unlogged, so its changes cannot be followed.', 'Use ALTER TABLE ... SET LOGGED.' WHERE c.relpersistence <> 'p'
		UNION ALL
		SELECT format('Its index %s is invalid.', i.indexrelid::regclass), 'Drop that index, or wait until it is built.'
		FROM pg_index i WHERE i.indrelid = target AND NOT i.indisvalid AND c.relkind = 'r'
		UNION ALL
		SELECT 'Its replica identity has a generated column.', 'Use ALTER TABLE ... REPLICA IDENTITY FULL.'
		FROM pg_index i JOIN pg_attribute a ON a.attrelid = target AND a.attnum = ANY (i.indkey)
		WHERE i.indexrelid = pg_get_replica_identity_index(target) AND a.attgenerated <> ''
		UNION ALL
		SELECT 'Its replica identity is a key WITHOUT OVERLAPS.', 'Use ALTER TABLE ... REPLICA IDENTITY FULL.'
		FROM pg_index i WHERE i.indexrelid = pg_get_replica_identity_index(target) AND i.indisexclusion
		UNION ALL
		SELECT 'It has a virtual column and no primary key, so PostgreSQL cannot publish its changes.', 'Add a primary key.'
		FROM pg_attribute a
		WHERE a.attrelid = target AND a.attgenerated = 'v' AND c.relkind = 'r' AND pg_get_replica_identity_index(target) IS NULL
	LOOP
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot move %s', target), DETAIL = r.why, HINT = r.hint;
	END LOOP;
	PERFORM quorate.check_not_replicated(ARRAY[target]);
END
$$;

-- "tables": MovedTable[].  It gives them their places of that side, checks the map, and takes that back.
CREATE FUNCTION quorate.try_places(tables jsonb, side text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.set_table_place(format('%I.%I', t->>'schema', t->>'name')::regclass, t->side) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.check_places();
	RAISE assert_failure;
EXCEPTION WHEN assert_failure THEN
	RETURN;
END
$$;

-- "wish": {"key": COLUMN}, {"to": SHARD} or {"reference": true}
CREATE FUNCTION quorate.wished_place(target regclass, wish jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	k pg_attribute := (SELECT a FROM pg_attribute a WHERE a.attrelid = target AND a.attname = wish->>'key' AND a.attnum > 0);
BEGIN
	IF wish = '{"reference": true}' THEN
		RETURN '{"kind": "reference"}';
	ELSIF wish = jsonb_build_object('to', wish->>'to') THEN
		IF NOT EXISTS (SELECT FROM quorate.shards s WHERE s.name = wish->>'to') THEN
			RAISE undefined_object USING MESSAGE = format('there is no shard "%s"', wish->>'to'),
				HINT = (SELECT format('The shards are %s.', string_agg(s.name, ', ' ORDER BY s.name)) FROM quorate.shards s);
		END IF;
		RETURN jsonb_build_object('kind', 'single', 'shard', wish->>'to');
	ELSIF wish <> jsonb_build_object('key', wish->>'key') THEN
		RAISE invalid_parameter_value USING MESSAGE = format('%s is no place for %s', wish, target),
			HINT = 'Give {"key": COLUMN}, {"to": SHARD} or {"reference": true}.';
	ELSIF k.attnum IS NULL THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, wish->>'key');
	ELSIF NOT k.attnotnull OR EXISTS (
		SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'n' AND c.conkey[1] = k.attnum AND NOT c.convalidated) THEN
		RAISE invalid_table_definition USING MESSAGE = format('the key "%s" of %s may be null', k.attname, target),
			HINT = format('First run ALTER TABLE %s ALTER %I SET NOT NULL.', target, k.attname);
	END IF;
	RETURN jsonb_build_object('kind', 'sharded', 'key', k.attname, 'type', quorate.key_type(k.atttypid, k.attcollation));
END
$$;

CREATE FUNCTION quorate.table_named(name text) RETURNS regclass
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	target regclass := to_regclass(CASE cardinality(parse_ident(name)) WHEN 1 THEN 'public.' ELSE '' END || name);
BEGIN
	IF quorate.place_of(target) IS NULL THEN
		RAISE undefined_table USING MESSAGE = format('database "%s" has no table %s', current_database(), name),
			HINT = 'Name its schema, unless that is "public".';
	END IF;
	RETURN target;
END
$$;

-- A table with its partitions and children.  "moved": a MovedTable without its places.
CREATE FUNCTION quorate.family_of(target regclass) RETURNS TABLE (member regclass, moved jsonb)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE family (id) AS (
		SELECT target::oid UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.id)
	SELECT u.oid::regclass, jsonb_build_object('schema', u.nspname, 'name', u.relname, 'isLeaf', u.relkind = 'r')
	FROM family f JOIN quorate.user_relations u ON u.oid = f.id ORDER BY u.nspname, u.relname;
END;

-- "wishes": for each table's name, where it is to go.  Gives MovedTable[], with partitions and children, and changes nothing.
CREATE FUNCTION quorate.plan_move(wishes jsonb) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	tables jsonb := '[]';
	r record;
	target regclass;
BEGIN
	FOR r IN SELECT w.key AS name, w.value AS wish FROM jsonb_each(wishes) w LOOP
		target := quorate.table_named(r.name);
		IF quorate.place_of(target) = quorate.wished_place(target, r.wish) THEN
			RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s has this place already', target), HINT = 'Leave it out.';
		END IF;
		SELECT tables || jsonb_agg(f.moved || jsonb_build_object('old', quorate.place_of(f.member), 'new', quorate.wished_place(f.member, r.wish)))
		INTO tables FROM quorate.family_of(target) f;
	END LOOP;
	IF (SELECT count(*) = 0 OR count(*) > count(DISTINCT (t->'schema', t->'name')) FROM jsonb_array_elements(tables) t) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'a move needs at least one table, and each only once',
			HINT = 'Partitions follow their table.';
	END IF;
	PERFORM quorate.check_movable(format('%I.%I', t->>'schema', t->>'name')::regclass) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.try_places(tables, 'new');
	RETURN tables;
END
$$;

/*
 * Moves.  services/materializer/src/shards/ calls these as a superuser, with a safe
 * search path.  See docs/internals/decisions/0021-shadow-tables.md.
 */

-- A Place of services/materializer/src/shards/move.ts
CREATE FUNCTION quorate.place_of(target regclass) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_strip_nulls(jsonb_build_object('kind', u.kind, 'shard', u.place, 'key', u.key_name, 'type', u.key_type, 'follows', (
		SELECT jsonb_build_object('column', a.attname, 'schema', n.nspname, 'table', p.relname, 'references', r.attname,
			'mayBeNull', nullif(NOT quorate.is_never_null(target, a.attnum), false), 'hasNullKey', quorate.null_key_column(target) = a.attnum)
		FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
		JOIN pg_class p ON p.oid = t.parent JOIN pg_namespace n ON n.oid = p.relnamespace
		JOIN pg_attribute r ON r.attrelid = t.parent AND r.attnum = t.referenced
		WHERE t.relation = target)))
	FROM quorate.user_relations u WHERE u.oid = target);

-- Only the map changes.
CREATE FUNCTION quorate.set_table_place(target regclass, place jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, place->>'kind', place->>'shard',
		quorate.column_number(target, (place->>'key')::name), place->>'type', pg_current_xact_id(),
		quorate.column_number(target, (place #>> '{follows,column}')::name), quorate.parent_in(place),
		quorate.column_number(quorate.parent_in(place), (place #>> '{follows,references}')::name));
END;

CREATE FUNCTION quorate.check_places() RETURNS void
LANGUAGE SQL SET jit = off
BEGIN ATOMIC
	SELECT quorate.check_keys();
	SELECT quorate.check_foreign_keys();
	SELECT quorate.check_hidden_queries();
END;

-- Logical replication stays with this shard's files.  Only a change feed follows rows, if the move "keeps_values".
-- The message says why, because a switch that fails shows no detail.
CREATE FUNCTION quorate.replication_obstacles(targets regclass[], keeps_values boolean DEFAULT false) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT '55000', format('cannot move %s while it is in %s would not follow its rows', r.target, r.what), NULL, r.hint
	FROM (
		SELECT t.relid::regclass AS target,
			format('the publication "%s", ', p.pubname) || CASE WHEN keeps_values THEN format('and the slot "%s" of one shard', l.slot) ELSE 'which' END AS what,
			CASE WHEN keeps_values THEN 'Drop that slot, and make it through a gateway: it then covers all shards.' ELSE 'Take it out of there.' END AS hint
		FROM (SELECT min(s.slot_name::text) FROM quorate.lone_slots s) l (slot), pg_publication p, pg_get_publication_tables(p.pubname) t
		WHERE t.relid = ANY (targets) AND (l.slot IS NOT NULL OR NOT keeps_values)
			AND NOT EXISTS (SELECT FROM quorate.moves m WHERE starts_with(p.pubname, 'quorate_' || m.id))
		UNION ALL
		SELECT t.srrelid, format('the subscription "%s", which', s.subname), 'Take it out of there.'
		FROM pg_subscription_rel t JOIN pg_subscription s ON s.oid = t.srsubid WHERE t.srrelid = ANY (targets)) r;
END;

CREATE FUNCTION quorate.check_not_replicated(targets regclass[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.replication_obstacles(targets) o));
END
$$;

-- What keeps the rows of a table from being streamed.
CREATE FUNCTION quorate.table_obstacles(target regclass) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	c pg_class := (SELECT p FROM pg_class p WHERE p.oid = target);
	r record;
	o quorate.obstacle;
BEGIN
	BEGIN
		PERFORM quorate.check_not_materialized(target);
	EXCEPTION WHEN object_in_use THEN
		GET STACKED DIAGNOSTICS o.code = RETURNED_SQLSTATE, o.message = MESSAGE_TEXT, o.detail = PG_EXCEPTION_DETAIL, o.hint = PG_EXCEPTION_HINT;
		RETURN NEXT o;
	END;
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
		RETURN NEXT ROW('55000', format('cannot move %s', target), r.why, r.hint)::quorate.obstacle;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_movable(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(
		SELECT o FROM quorate.table_obstacles(target) o UNION ALL SELECT o FROM quorate.replication_obstacles(ARRAY[target]) o));
END
$$;

-- With or without the types of its arguments.  Null: there is none, or more than one.
CREATE FUNCTION quorate.function_named(name text) RETURNS regprocedure
LANGUAGE SQL STABLE SET search_path = pg_catalog, public, pg_temp
RETURN CASE WHEN strpos(name, '(') > 0 THEN to_regprocedure(name)::oid ELSE to_regproc(name)::oid END;

-- "declarations": for each function its argument, null if it has none, or false if it is not declared.
CREATE FUNCTION quorate.set_declarations(declarations jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.functions f USING jsonb_object_keys(declarations) name WHERE f.function = to_regprocedure(name);
	SELECT quorate.set_argument(to_regprocedure(d.key), d.value #>> '{}') FROM jsonb_each(declarations) d
	WHERE d.value <> 'false' AND to_regprocedure(d.key) IS NOT NULL;
END;

-- The shard that has all keys, if there is one.
CREATE FUNCTION quorate.keys_at() RETURNS name
LANGUAGE SQL STABLE
RETURN (SELECT min(s.name::text) FROM quorate.shards s WHERE s.low IS NOT NULL HAVING count(*) = 1);

-- Code that fails with the present map is no reason against a change.  Nor is a cost, which becomes a notice.
CREATE FUNCTION quorate.new_code_obstacles(afterwards quorate.obstacle[]) RETURNS quorate.obstacle[]
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	o quorate.obstacle;
	obstacles quorate.obstacle[];
BEGIN
	IF cardinality(afterwards) > 0 THEN
		FOR o IN
			SELECT a.* FROM unnest(afterwards) a
			WHERE a.message NOT IN (SELECT b.message FROM quorate.code_obstacles(quorate.keys_at(), '{}', '{}', '{}') b)
		LOOP
			IF o.code = '01Q01' THEN
				RAISE NOTICE USING ERRCODE = o.code, MESSAGE = o.message, HINT = o.hint;
			ELSE
				obstacles := obstacles || o;
			END IF;
		END LOOP;
	END IF;
	RETURN obstacles;
END
$$;

-- "tables": MovedTable[].  It gives them their places of that side, and checks the map.  The caller takes that back.
CREATE FUNCTION quorate.take_side(tables jsonb, side text) RETURNS quorate.obstacle[]
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.set_table_place(format('%I.%I', t->>'schema', t->>'name')::regclass, t->side) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.mark_far(quorate.foreign_keys_named(tables #> '{0,far}'));
	PERFORM quorate.set_declarations(tables->0->side->'declarations');
	RETURN ARRAY(
		SELECT o FROM quorate.key_obstacles() o
		UNION ALL SELECT o FROM quorate.foreign_key_obstacles() o
		UNION ALL SELECT o FROM quorate.null_key_obstacles(tables) o
		UNION ALL SELECT o FROM quorate.hidden_query_obstacles() o);
END
$$;

-- What "reverse" would be refused for.  It changes nothing.
CREATE FUNCTION quorate.reverse_obstacles(tables jsonb) RETURNS quorate.obstacle[]
LANGUAGE plpgsql
AS $$
DECLARE
	obstacles quorate.obstacle[];
BEGIN
	obstacles := quorate.take_side(tables, 'old');
	RAISE assert_failure;
EXCEPTION WHEN assert_failure THEN
	RETURN obstacles;
END
$$;

-- What stands in the way of that side.  The new side must leave the way back open, also for the moves that have switched
-- before.  No trigger or function closes it.
CREATE FUNCTION quorate.place_obstacles(tables jsonb, side text) RETURNS quorate.obstacle[]
LANGUAGE plpgsql SET jit = off
AS $$
DECLARE
	of_map quorate.obstacle[];
	of_reverse quorate.obstacle[];
	of_code quorate.obstacle[];
BEGIN
	of_map := quorate.take_side(tables, side);
	IF side = 'new' AND EXISTS (SELECT FROM jsonb_array_elements(tables) t WHERE t->'old' <> t->'new' AND NOT t->'new' ? 'alter') THEN
		of_reverse := ARRAY(
			SELECT ROW(o.code, format('the way back%s would be closed: %s', w.whose, o.message), o.detail, coalesce(w.hint, o.hint))::quorate.obstacle
			FROM (
				-- What is no table is refused anyway, and has no place to go back to.
				SELECT tables, NULL, NULL WHERE NOT EXISTS (
					SELECT FROM jsonb_array_elements(tables) t JOIN pg_class c ON c.oid = format('%I.%I', t->>'schema', t->>'name')::regclass
					WHERE c.relkind NOT IN ('r', 'p'))
				UNION ALL
				SELECT m.plan->'tables', format(' of the move of %I.%I', m.plan #>> '{tables,0,schema}', m.plan #>> '{tables,0,name}'),
					'Complete that workflow first. "quorate workflow list" shows it.'
				FROM quorate.moves m
				WHERE m.side = 'new' AND EXISTS (
					SELECT FROM jsonb_array_elements(m.plan->'tables') t WHERE t->'old' <> t->'new' AND NOT t->'new' ? 'alter')) w (moved, whose, hint),
				unnest(quorate.reverse_obstacles(w.moved)) o
			WHERE o.message NOT IN (SELECT x.message FROM unnest(of_map) x));
		of_code := ARRAY(SELECT o FROM quorate.code_obstacles(quorate.keys_at(),
			ARRAY(SELECT format('%I.%I', t->>'schema', t->>'name')::regclass::oid FROM jsonb_array_elements(tables) t
				WHERE t->'old'->'key' <> t->'new'->'key'),
			ARRAY(SELECT to_regprocedure(name)::oid FROM jsonb_object_keys(tables->0->'new'->'declarations') name),
			ARRAY(SELECT f FROM jsonb_array_elements_text(tables->0->'despite') name, to_regprocedure(name) f WHERE f IS NOT NULL)::oid[]) o);
	END IF;
	RAISE assert_failure;
EXCEPTION WHEN assert_failure THEN
	RETURN of_map || of_reverse || quorate.new_code_obstacles(of_code);
END
$$;

CREATE FUNCTION quorate.try_places(tables jsonb, side text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(quorate.place_obstacles(tables, side));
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

-- "wishes": for each table's name, where it is to go.  Any of them may also have "declare", with the argument of each
-- function that the switch is to declare, and "despite", a list of functions that are not to be checked.
-- "far" lists foreign keys: see quorate.plan_far_keys().
-- Gives MovedTable[], with partitions and children, and changes nothing.
CREATE FUNCTION quorate.plan_move(wishes jsonb) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	tables jsonb := '[]';
	r record;
	target regclass;
	named regclass[] := '{}';
	targets regclass[];
	o quorate.obstacle;
	obstacles quorate.obstacle[] := '{}';
	before jsonb := '{}';
	afterwards jsonb := '{}';
	despite jsonb := '[]';
BEGIN
	FOR r IN SELECT w.key AS name, CASE jsonb_typeof(w.value) WHEN 'object' THEN w.value - '{declare,despite,far}'::text[] ELSE w.value END AS wish
		FROM jsonb_each(wishes) w
	LOOP
		BEGIN
			target := quorate.table_named(r.name);
			SELECT tables || jsonb_agg(f.moved || jsonb_build_object('old', quorate.place_of(f.member), 'new', quorate.wished_place(f.member, r.wish)))
			INTO tables FROM quorate.family_of(target) f;
			named := named || target;
		EXCEPTION WHEN undefined_table OR undefined_column OR undefined_object OR invalid_parameter_value THEN
			GET STACKED DIAGNOSTICS o.code = RETURNED_SQLSTATE, o.message = MESSAGE_TEXT, o.hint = PG_EXCEPTION_HINT;
			obstacles := obstacles || ROW(o.code, o.message, NULL, nullif(o.hint, ''))::quorate.obstacle;
		END;
	END LOOP;
	IF (SELECT count(*) + cardinality(obstacles) = 0 OR count(*) > count(DISTINCT (t->'schema', t->'name')) FROM jsonb_array_elements(tables) t) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'a move needs at least one table, and each only once',
			HINT = 'Partitions follow their table.';
	END IF;
	tables := quorate.plan_far_keys(quorate.plan_followers(tables), jsonb_path_query_array(wishes, '$.*.far[*]'));
	targets := ARRAY(SELECT format('%I.%I', t->>'schema', t->>'name')::regclass FROM jsonb_array_elements(tables) t);
	obstacles := obstacles || ARRAY(
		SELECT ROW('55000', format('%s has this place already', n), NULL, 'Leave it out.')::quorate.obstacle FROM unnest(named) n WHERE n <> ALL (targets));

	FOR r IN
		SELECT n.*, quorate.function_named(n.name) AS function FROM jsonb_each(wishes) w, LATERAL (
			SELECT d.key, d.value FROM jsonb_each(w.value->'declare') d
			UNION ALL SELECT d, NULL FROM jsonb_array_elements_text(w.value->'despite') d) n (name, argument)
	LOOP
		IF r.function IS NULL THEN
			obstacles := obstacles || ROW('42883', format('there is no function %s, or more than one', r.name), NULL,
				'Name its schema, unless that is "public", and the types of its arguments.')::quorate.obstacle;
		ELSIF r.argument IS NULL THEN
			despite := despite || to_jsonb(r.function::text);
		ELSE
			afterwards := afterwards || jsonb_build_object(r.function::text, r.argument);
			before := before || jsonb_build_object(r.function::text, coalesce(
				(SELECT coalesce(to_jsonb('$' || f.position + 1), 'null') FROM quorate.functions f WHERE f.function = r.function), 'false'));
		END IF;
	END LOOP;
	IF afterwards <> '{}' THEN
		tables := jsonb_set(jsonb_set(tables, '{0,old,declarations}', before), '{0,new,declarations}', afterwards);
	END IF;
	IF despite <> '[]' THEN
		tables := jsonb_set(tables, '{0,despite}', despite);
	END IF;

	PERFORM quorate.refuse(obstacles || ARRAY(
		SELECT ROW('55000', 'ranges can''t change while another workflow moves rows', NULL, 'Complete or cancel the reshard first.')::quorate.obstacle
		FROM quorate.moves m WHERE m.plan->'ranges'->'old' <> m.plan->'ranges'->'new'
		UNION ALL SELECT x FROM unnest(targets) t, quorate.table_obstacles(t) x
		UNION ALL SELECT x FROM quorate.replication_obstacles(targets, true) x
		UNION ALL SELECT x FROM quorate.following_obstacles(tables) x
		UNION ALL SELECT x FROM jsonb_array_elements(tables) t, quorate.identity_obstacles(format('%I.%I', t->>'schema', t->>'name')::regclass, t) x
		UNION ALL SELECT x FROM unnest(quorate.place_obstacles(tables, 'new')) x
		UNION ALL SELECT x FROM quorate.crossing_obstacles(tables) x WHERE NOT quorate.plans_far_keys()));
	RETURN tables;
END
$$;

-- "keys_at": the shard that will have all keys, if there is one.  "despite": names of functions that are not to be checked.
CREATE FUNCTION quorate.check_reshard(keys_at name, despite text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	targets regclass[] := ARRAY(SELECT t.relation FROM quorate.tables t WHERE t.kind = 'sharded' ORDER BY t.relation::text);
	of_code quorate.obstacle[];
BEGIN
	IF keys_at IS DISTINCT FROM quorate.keys_at() THEN
		of_code := ARRAY(SELECT o FROM quorate.code_obstacles(keys_at, '{}', '{}',
			ARRAY(SELECT f FROM unnest(despite) name, quorate.function_named(name) f WHERE f IS NOT NULL)::oid[]) o);
	END IF;
	PERFORM quorate.refuse(ARRAY(
		SELECT o FROM unnest(targets) t, quorate.table_obstacles(t) o UNION ALL SELECT o FROM quorate.replication_obstacles(targets, true) o
		UNION ALL SELECT o FROM unnest(targets) t, quorate.place_of(t) p, quorate.identity_obstacles(t, jsonb_build_object('old', p, 'new', p)) o
		UNION ALL SELECT o FROM quorate.following_obstacles((
			SELECT jsonb_agg(jsonb_build_object('schema', u.nspname, 'name', u.relname, 'old', p, 'new', p))
			FROM unnest(targets) t, quorate.user_relation(t) u, quorate.place_of(t) p)) o)
		|| quorate.new_code_obstacles(of_code));
END
$$;

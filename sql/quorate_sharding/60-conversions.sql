-- As a definition or a cast writes it.
CREATE FUNCTION quorate.declared(type oid, modifier integer, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN (
	SELECT format_type(t.oid, modifier) || coalesce(' COLLATE ' || nullif("collation", t.typcollation)::regcollation::text, '')
	FROM pg_type t WHERE t.oid = type);

-- What a shadow cannot check for converted values, and what a stream cannot do with them.  "stays_distinct": values that
-- differ on one side differ on the other.
CREATE FUNCTION quorate.check_convertible(target regclass, name text, new_type oid, stays_integer boolean, stays_distinct boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	a pg_attribute := (SELECT p FROM pg_attribute p WHERE p.attrelid = target AND p.attname = name);
	only_integers text := 'Such a column can only go from one integer type to another, without USING.';
	r record;
BEGIN
	FOR r IN
		SELECT 'It is generated.' AS why, 'Use ALTER TABLE.' AS hint WHERE a.attgenerated <> ''
		UNION ALL
		SELECT 'It is the key by which the table is sharded.', only_integers
		WHERE quorate.place_of(target)->>'key' = name AND NOT stays_integer
		UNION ALL
		SELECT format('The constraint "%s" would not be checked for its new values.', c.conname), only_integers || ' Or drop the constraint first.'
		FROM pg_depend d JOIN pg_constraint c
			ON d.classid = 'pg_constraint'::regclass AND d.objid = c.oid OR d.classid = 'pg_class'::regclass AND d.objid = c.conindid AND c.contype <> 'f'
		WHERE (d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, target, a.attnum) AND NOT stays_integer
			AND (c.contype IN ('f', 'x') OR to_jsonb(c) @> '{"conperiod": true}' OR c.condeferrable AND c.contype <> 't')
		UNION ALL
		SELECT format('New values could be equal on two shards, and the unique index %s lacks the key.', i.indexrelid::regclass),
			'Leave out --back and --one-way, and convert between integers, text, uuid, dates and timestamps. Or use ALTER TABLE.'
		FROM pg_index i, quorate.place_of(target) place
		WHERE i.indrelid = target AND i.indisunique AND place->>'kind' = 'sharded' AND NOT stays_integer
			AND NOT (stays_distinct AND i.indexprs IS NULL AND i.indpred IS NULL AND NOT EXISTS (
				SELECT FROM generate_series(0, i.indnkeyatts - 1) n JOIN pg_opclass o ON o.oid = i.indclass[n]
				WHERE i.indkey[n] = a.attnum AND (o.opcnamespace <> 'pg_catalog'::regnamespace OR o.opcintype = 'bpchar'::regtype
					OR quorate.key_type('text'::regtype, i.indcollation[n]) IS NULL)))
			AND (NOT place ? 'key' OR NOT quorate.index_has_keys(i.indexrelid, jsonb_build_object('old', place)))
			AND (a.attnum = ANY (i.indkey) OR EXISTS (
				SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, i.indexrelid, target, a.attnum)))
		UNION ALL
		SELECT format('It identifies rows, and a stream cannot look for a value of the type %s.', t.oid::regtype),
			'Such a column can have PostgreSQL''s own types, and enums.'
		FROM pg_index i, pg_type t
		WHERE i.indrelid = target AND (i.indisprimary OR i.indisreplident) AND a.attnum = ANY (i.indkey)
			AND t.oid IN (a.atttypid, new_type) AND t.typnamespace <> 'pg_catalog'::regnamespace AND t.typtype <> 'e'
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('a workflow cannot convert the column "%s" of %s', name, target),
			DETAIL = r.why, HINT = r.hint;
	END LOOP;
END
$$;

-- Streams call it for a value that the way back would change.  It is stable, so that they can use indexes.
CREATE FUNCTION quorate.refuse_inexact(name text, value text, returned text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE data_exception USING MESSAGE = format(
		'the value %s of "%s" would come back as %s. Change that row, or do without an exact way back: '
		'complete the workflow if it is switched, or else start it again with --back or --one-way', left(value, 80), name, left(returned, 80));
END
$$;

-- A Conversion of services/materializer/src/stream/conversion.ts.  With "back" it fails unless that gives the value again.
-- It compares literals, because a cast to text may drop spaces, or be a user's function.
CREATE FUNCTION quorate.conversion(name text, from_type text, to_type text, value text, back text) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN jsonb_build_object('from', from_type, 'to', to_type, 'value', CASE WHEN back IS NULL THEN value ELSE format(
	'(SELECT %2$s WHERE %3$s COLLATE "C" = %4$s COLLATE "C" OR quorate.refuse_inexact(%1$L, %3$s, %4$s))',
	name, value, format('format(''%%L'', %I)', name),
	format('(SELECT format(''%%L'', %s::%s) FROM (SELECT %s::%s AS %I) there)', back, from_type, value, to_type, name)) END);

-- The tables are empty when it runs, so it converts nothing.
CREATE FUNCTION quorate.retyping(name text, type text, sets_default boolean, "default" text) RETURNS text
LANGUAGE SQL STABLE
RETURN concat_ws(', ',
	CASE WHEN sets_default THEN format('ALTER %I DROP DEFAULT', name) END,
	format('ALTER %I TYPE %s USING NULL', name, type),
	CASE WHEN sets_default THEN format('ALTER %I SET DEFAULT ', name) || "default" END);

-- How a column gets its old type again, unless the user says it.
CREATE FUNCTION quorate.cast_back(target regclass, name text, type text, changes text[]) RETURNS text
LANGUAGE plpgsql
AS $$
DECLARE
	why text;
BEGIN
	RETURN (SELECT b.value FROM quorate.read_changes(target, ARRAY[format('ALTER %1$I TYPE %2$s USING %1$I::%2$s', name, type)], changes) b);
EXCEPTION WHEN feature_not_supported OR cannot_coerce THEN
	GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
	RAISE feature_not_supported USING MESSAGE = format('there is no way back for the column "%s"', name), DETAIL = coalesce(nullif(why, ''), SQLERRM || '.'),
		HINT = format('Add --back ''ALTER COLUMN %I TYPE %s USING ...'', or --one-way.', name, type);
END
$$;

-- For each side, what a Layout of services/materializer/src/shards/move.ts has besides its place.
CREATE FUNCTION quorate.column_sides(target regclass, changes text[], back text[], one_way boolean, OUT old jsonb, OUT new jsonb)
LANGUAGE plpgsql
AS $$
DECLARE
	integers regtype[] := '{smallint, integer, bigint}';
	changed text[] := ARRAY(SELECT c.name FROM quorate.read_changes(target, changes, '{}') c WHERE c.type IS NOT NULL);
	r record;
	way_back text;
	is_checked boolean;
BEGIN
	IF changed = '{}' OR EXISTS (
		SELECT FROM quorate.read_changes(target, changes, '{}') c GROUP BY c.name HAVING count(c.type) <> 1 OR count(c.value) > 2) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'each column that a workflow changes needs one new type, and at most one new default',
			HINT = 'Write for instance "ALTER COLUMN id TYPE bigint". ALTER TABLE changes a default alone at once.';
	END IF;
	IF EXISTS (
		SELECT FROM quorate.read_changes(target, back, changes) b JOIN pg_attribute a ON a.attrelid = target AND a.attname = b.name
		GROUP BY b.name
		HAVING one_way OR b.name <> ALL (changed) OR count(*) > 1
			OR bool_or((b.type, b.modifier, b.collation) IS DISTINCT FROM (a.atttypid, a.atttypmod, a.attcollation))) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'the way back does not fit the change',
			HINT = 'It can name each changed column once, with the type and the collation that it has now. With --one-way there is none.';
	END IF;
	old := jsonb_build_object('conversions', '{}'::jsonb, 'types', '[]'::jsonb, 'names', '[]'::jsonb, 'filling', CASE WHEN one_way THEN 'never' WHEN back <> '{}' THEN 'anew' END);
	new := jsonb_build_object('conversions', '{}'::jsonb, 'types', '[]'::jsonb, 'names', '[]'::jsonb, 'filling', CASE WHEN back <> '{}' THEN 'anew' END);
	FOR r IN
		SELECT c.name, c.type, c.value, b.value AS given_back, c.types, c.names, coalesce(b.types, '{}') AS back_types, coalesce(b.names, '{}') AS back_names,
			quorate.declared(a.atttypid, a.atttypmod, a.attcollation) AS old_type, quorate.declared(c.type, c.modifier, c.collation) AS new_type,
			c.is_cast AND b.is_cast IS NOT false AND ARRAY[a.atttypid, c.type]::regtype[] <@ integers AS stays_integer,
			-- Equal values of these types have equal texts, which are what the way back is checked by.
			quorate.key_type(a.atttypid, a.attcollation) IS NOT NULL AND quorate.key_type(c.type, c.collation) IS NOT NULL AS has_plain_types,
			d.sets_default, d.value AS new_default, (SELECT pg_get_expr(e.adbin, target) FROM pg_attrdef e WHERE (e.adrelid, e.adnum) = (target, a.attnum)) AS old_default
		FROM quorate.read_changes(target, changes, '{}') c
		JOIN pg_attribute a ON a.attrelid = target AND a.attname = c.name
		LEFT JOIN quorate.read_changes(target, back, changes) b ON b.name = c.name,
		LATERAL (SELECT count(*) > 0 AS sets_default, max(e.value) AS value
			FROM quorate.read_changes(target, changes, '{}') e WHERE e.name = c.name AND e.type IS NULL) d
		WHERE c.type IS NOT NULL ORDER BY a.attnum
	LOOP
		is_checked := NOT one_way AND r.given_back IS NULL AND NOT r.stays_integer;
		PERFORM quorate.check_convertible(f.member, r.name, r.type, r.stays_integer, is_checked AND r.has_plain_types) FROM quorate.family_of(target) f;
		way_back := CASE WHEN NOT one_way THEN coalesce(r.given_back, quorate.cast_back(target, r.name, r.old_type, changes)) END;
		old := jsonb_set(old, ARRAY['conversions', r.name], quorate.conversion(r.name, r.new_type, r.old_type, way_back, CASE WHEN is_checked THEN r.value END))
			|| jsonb_build_object('types', old->'types' || to_jsonb(r.back_types), 'names', old->'names' || to_jsonb(r.back_names),
				'alter', concat_ws(', ', old->>'alter', quorate.retyping(r.name, r.old_type, r.sets_default, r.old_default)));
		new := jsonb_set(new, ARRAY['conversions', r.name], quorate.conversion(r.name, r.old_type, r.new_type, r.value, CASE WHEN is_checked THEN way_back END))
			|| jsonb_build_object('types', new->'types' || to_jsonb(r.types), 'names', new->'names' || to_jsonb(r.names),
				'alter', concat_ws(', ', new->>'alter', quorate.retyping(r.name, r.new_type, r.sets_default, r.new_default)));
	END LOOP;
END
$$;

-- Gives MovedTable[].  It tries the switches with empty shadows, and takes that back.  Clients queue behind its locks.
-- Constants are read in the caller's time zone and order of dates, and written so that any session reads them alike.
CREATE FUNCTION quorate.plan_alter("table" text, changes text[], back text[], one_way boolean) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' SET deadlock_timeout = '10ms'
SET DateStyle = ISO SET IntervalStyle = postgres
AS $$
DECLARE
	target regclass := quorate.table_named("table");
	sides record := quorate.column_sides(target, changes, back, one_way);
	tables jsonb := (
		SELECT jsonb_strip_nulls(jsonb_agg(f.moved || jsonb_build_object(
			'old', quorate.place_of(f.member) || sides.old, 'new', quorate.place_of(f.member) || sides.new)))
		FROM quorate.family_of(target) f);
	stranger regclass;
	why text;
BEGIN
	PERFORM quorate.check_movable(f.member) FROM quorate.family_of(target) f;
	-- Its constraints would run as the parent's owner.
	FOR stranger IN
		SELECT f.member FROM quorate.family_of(target) f JOIN pg_class c ON c.oid = f.member JOIN pg_class p ON p.oid = target
		WHERE c.relowner <> p.relowner
	LOOP
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s has another owner than %s', stranger, target),
			HINT = 'Give them the same owner.';
	END LOOP;
	FOR tries IN 1..20 LOOP
		BEGIN
			PERFORM FROM quorate.shard FOR UPDATE;
			PERFORM quorate.hold_table('trial', format('%I.%I', t->>'schema', t->>'name')::regclass, t,
				'shadow_new_' || leaf, 'shadow_old_' || leaf, false)
			FROM jsonb_array_elements(tables) WITH ORDINALITY e (t, n), nullif(n * (t->'isLeaf')::boolean::integer, 0) leaf;
			PERFORM quorate.switch_tables('trial', 'new');
			BEGIN
				PERFORM quorate.switch_tables('trial', 'old') WHERE NOT one_way;
			EXCEPTION WHEN object_not_in_prerequisite_state OR syntax_error_or_access_rule_violation THEN
				GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
				RAISE feature_not_supported USING MESSAGE = format('ALTER TABLE would not give %s its old definition back', target),
					DETAIL = coalesce(nullif(why, ''), SQLERRM || '.'), HINT = 'Drop what is in the way, or add --one-way.';
			END;
			RAISE assert_failure;
		EXCEPTION
			WHEN assert_failure THEN RETURN tables;
			WHEN lock_not_available OR deadlock_detected THEN PERFORM pg_sleep(0.5);
		END;
	END LOOP;
	RAISE lock_not_available USING MESSAGE = format('open transactions keep %s locked', target), HINT = 'Try again when they have ended.';
END
$$;

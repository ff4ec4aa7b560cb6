/*
 * Which foreign keys become far (16-far-map.sql), and their triggers.  See
 * extension/src/sharding/far/.
 */

CREATE FUNCTION quorate.far_foreign_key("table" regclass, "constraint" text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_far_foreign_key';

-- Only for gateways.
CREATE FUNCTION quorate.far_step(step text, subject text, "rows" text) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_far_step';

CREATE FUNCTION quorate.check_far() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_far';

CREATE FUNCTION quorate.may_become_far() RETURNS boolean
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_may_become_far';

CREATE FUNCTION quorate.far_foreign_keys() RETURNS TABLE ("table" regclass, name name, parent regclass)
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT k.relation, c.conname, k.parent FROM quorate.far_keys k
	JOIN pg_constraint c ON c.conrelid = k.relation AND c.confrelid = k.parent AND c.conkey = k.columns AND c.conparentid = 0
	ORDER BY k.relation::text, c.conname;
END;

-- For another shard or another major version.  quorate.foreign_keys_named() reads it.
CREATE FUNCTION quorate.export_far_keys() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN (SELECT coalesce(jsonb_agg(k), '[]') FROM quorate.far_foreign_keys() k);

-- Only the map changes.  It gives the tables and partitions that have these keys.
CREATE FUNCTION quorate.mark_far(keys oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	family pg_constraint[] := ARRAY(SELECT f FROM unnest(keys) k, quorate.constraint_family(k) f);
BEGIN
	PERFORM quorate.refuse(ARRAY(
		SELECT ROW('0A000', format('foreign key "%s" of %s has a PERIOD, so it cannot be far', f.conname, f.conrelid::regclass), NULL,
			'Add the keys of both tables to it.')::quorate.obstacle
		FROM unnest(family) f WHERE to_jsonb(f) @> '{"conperiod": true}'));
	INSERT INTO quorate.far_keys SELECT f.conrelid, f.confrelid, f.conkey FROM unnest(family) f ON CONFLICT DO NOTHING;
	IF FOUND THEN
		PERFORM quorate.announce_map();
	END IF;
	RETURN ARRAY(SELECT DISTINCT f.conrelid FROM unnest(family) f);
END
$$;

CREATE FUNCTION quorate.set_far(target regclass, name text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	own pg_constraint := (SELECT c FROM pg_constraint c WHERE c.conrelid = target AND c.conname = name AND c.contype = 'f' AND c.conparentid = 0);
	tables oid[];
BEGIN
	IF own.oid IS NULL OR quorate.place_of(target) IS NULL THEN
		RAISE undefined_object USING MESSAGE = format('%s has no foreign key "%s" that all shards have', target, name),
			HINT = 'For a partition, name the table that has declared the foreign key.';
	ELSIF quorate.is_far(own) THEN
		RETURN;
	ELSIF EXISTS (SELECT FROM quorate.keys_of(target) k WHERE quorate.is_first_step(own, k.path)) THEN
		RAISE invalid_table_definition USING MESSAGE = format('%s follows its parent by foreign key "%s", so that key cannot be far', target, name),
			HINT = 'Its rows can already refer to any parent.';
	END IF;
	PERFORM quorate.interrupt_reading(target), quorate.interrupt_reading(own.confrelid);
	-- Running statements have been planned for rows that are with their parents.
	EXECUTE format('LOCK %s, %s IN ACCESS EXCLUSIVE MODE', target, own.confrelid::regclass);
	tables := quorate.mark_far(ARRAY[own.oid]);
	PERFORM quorate.check_keys(tables);
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.policy_obstacles(ARRAY(SELECT p.polrelid FROM pg_policy p)) o));
END
$$;

-- The same because of a row.  Others queue behind its locks, so it gives up before they would look for a deadlock.
CREATE FUNCTION quorate.set_far_for_row(target regclass, name text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = '900ms'
AS $$
BEGIN
	-- The definition that has found the row may have let the table follow by this key.
	PERFORM quorate.set_far(target, name) FROM pg_constraint c
	WHERE c.conrelid = target AND c.conname = name AND quorate.is_first_step(c, quorate.key_path(target)) IS NOT TRUE;
EXCEPTION
	WHEN lock_not_available OR deadlock_detected THEN
		RAISE serialization_failure
		USING MESSAGE = format('foreign key "%s" of %s must become far for this row, but other transactions are using its tables', name, target),
			HINT = format('Repeat the transaction. Or first run SELECT quorate.far_foreign_key(%L, %L), which waits for them.', target, name);
	WHEN feature_not_supported OR invalid_table_definition THEN
		RAISE foreign_key_violation
		USING MESSAGE = format('insert or update on table "%s" violates foreign key constraint "%s"', (parse_ident(target::text))[2], name),
			DETAIL = format('The row and its parent have different keys. If that were allowed, this would fail: %s.', SQLERRM),
			SCHEMA = (parse_ident(target::text))[1], TABLE = (parse_ident(target::text))[2], CONSTRAINT = name;
END
$$;

-- After each definition, when the tables have their places.  It gives the tables that must be described with these.
CREATE FUNCTION quorate.update_far_keys(scope oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	keys oid[] := ARRAY(
		SELECT c.oid FROM pg_constraint c JOIN quorate.tables t ON t.relation = c.confrelid AND t.kind = 'sharded'
		LEFT JOIN quorate.tables f ON f.relation = c.conrelid
		-- With this one column the table takes its place from the parent, which only shards without rows may have done.
		WHERE c.conrelid = ANY (scope) AND c.conparentid = 0 AND c.conkey <> ARRAY[coalesce(f.key, f.follows, 0::smallint)]
			AND (f.key_type = t.key_type AND (array_position(c.conkey, f.key) = array_position(c.confkey, t.key)
				-- A row that lacks the parent which it would follow is expected to have another.
				OR quorate.is_link(c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))
					AND (f.follows IS NULL OR c.confrelid = c.conrelid OR quorate.is_never_null(c.conrelid, f.follows)))) IS NOT TRUE);
BEGIN
	IF NOT quorate.may_become_far() THEN
		keys := '{}';
	END IF;
	IF keys = '{}' AND NOT EXISTS (SELECT FROM quorate.far_keys) THEN
		RETURN '{}';
	END IF;
	DELETE FROM quorate.far_keys k WHERE (k.relation = ANY (scope) OR k.parent = ANY (scope))
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = k.relation AND c.confrelid = k.parent AND c.conkey = k.columns);
	-- Either table may have a new partition, or may have become one.
	RETURN quorate.mark_far(keys || ARRAY(
		SELECT DISTINCT coalesce(nullif(c.conparentid, 0), c.oid)
		FROM quorate.far_keys k JOIN pg_constraint c ON c.conrelid = k.relation AND c.confrelid = k.parent AND c.conkey = k.columns
		WHERE ARRAY[c.conrelid, c.confrelid] && (scope || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = ANY (scope)))));
END
$$;

-- One trigger before each of PostgreSQL's own, on these tables and their parents.  They have the arguments of a link's.
CREATE FUNCTION quorate.update_far_triggers(scope oid[]) RETURNS void
LANGUAGE plpgsql SET jit = off
AS $$
DECLARE
	tables oid[] := ARRAY(
		SELECT unnest(ARRAY[k.relation::oid, k.parent]) FROM quorate.far_keys k WHERE k.relation = ANY (scope) OR k.parent = ANY (scope)
		UNION SELECT g.tgrelid FROM pg_trigger g WHERE g.tgrelid = ANY (scope) AND g.tgfoid = 'quorate.check_far()'::regprocedure);
	command text;
BEGIN
	IF tables = '{}' THEN
		RETURN;
	END IF;
	FOR command IN
		WITH wanted AS MATERIALIZED (
			SELECT g.tgrelid, g.tgconstraint, g.tgdeferrable, g.tginitdeferred, e.*,
				concat_ws(' ', e.event, e.is_child, g.tgconstraint, g.tgdeferrable, g.tginitdeferred) AS premises,
				CASE WHEN e.is_child THEN c.conkey ELSE c.confkey END AS columns
			FROM pg_trigger g JOIN pg_constraint c ON c.oid = g.tgconstraint JOIN pg_class t ON t.oid = g.tgrelid, LATERAL (
				SELECT g.tgfoid IN ('"RI_FKey_check_ins"'::regproc, '"RI_FKey_check_upd"'::regproc),
					CASE g.tgtype & 28 WHEN 4 THEN 'INSERT' WHEN 8 THEN 'DELETE' ELSE 'UPDATE' END) e (is_child, event)
			WHERE g.tgrelid = ANY (tables) AND g.tgfoid < 10000 AND t.relkind = 'r' AND quorate.is_far(c)),
		present AS MATERIALIZED (
			SELECT g.tgrelid, g.tgname, split_part(encode(g.tgargs, 'escape'), E'\\000', 4) AS premises FROM pg_trigger g
			WHERE g.tgrelid = ANY (tables) AND g.tgfoid = 'quorate.check_far()'::regprocedure)
		SELECT format('DROP TRIGGER %I ON %s', p.tgname, p.tgrelid::regclass) FROM present p WHERE p.premises NOT IN (SELECT w.premises FROM wanted w)
		UNION ALL
		SELECT format('SELECT quorate.add_link_trigger(%L, %s, %L, %L)',
			format('CREATE TRIGGER "Quorate_Link_ConstraintTrigger" AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION quorate.check_far(%L, 0, 0, %L, checked)',
				w.event, w.tgrelid::regclass,
				CASE w.event WHEN 'UPDATE' THEN format('WHEN (%s)', quorate.update_condition(w.tgrelid, w.columns, w.is_child, w.is_child)) END,
				CASE WHEN w.is_child THEN 'far child' ELSE 'far parent' END, w.premises),
			w.tgconstraint, w.tgdeferrable, w.tginitdeferred)
		FROM wanted w WHERE w.premises NOT IN (SELECT p.premises FROM present p)
	LOOP
		PERFORM quorate.unguarded(command);
	END LOOP;
END
$$;

-- Whether a move makes foreign keys far by itself.
CREATE FUNCTION quorate.plans_far_keys() RETURNS boolean
LANGUAGE SQL STABLE
RETURN (current_setting('quorate.auto_far_keys', true) = 'on' AND current_setting('quorate.calls', true) = 'on') IS TRUE;

-- "tables": MovedTable[].  The first gets "far", the foreign keys that the switch will make far: those that are "wished"
-- as TABLE.CONSTRAINT, those from a reference table to a sharded one, and those that this shard's rows cross.
CREATE FUNCTION quorate.plan_far_keys(tables jsonb, wished jsonb) RETURNS jsonb
LANGUAGE plpgsql
AS $$
DECLARE
	keys oid[] := '{}';
	parts text[];
BEGIN
	FOR parts IN SELECT parse_ident(w) FROM jsonb_array_elements_text(wished) w LOOP
		parts := CASE cardinality(parts) WHEN 2 THEN ARRAY['public'] END || parts;
		SELECT keys || c.oid INTO keys FROM pg_constraint c JOIN quorate.user_relations u ON u.oid = c.conrelid
		WHERE ARRAY[u.nspname, u.relname, c.conname]::text[] = parts AND c.contype = 'f';
		IF NOT FOUND THEN
			RAISE undefined_object USING MESSAGE = format('there is no foreign key %s', array_to_string(parts, '.')),
				HINT = 'Name it as TABLE.CONSTRAINT or SCHEMA.TABLE.CONSTRAINT, with double quotes around names that have capitals.';
		END IF;
	END LOOP;
	IF quorate.plans_far_keys() THEN
		keys := keys || ARRAY(
			WITH moved AS MATERIALIZED (
				SELECT format('%I.%I', t->>'schema', t->>'name')::regclass::oid AS id, t->'new' AS place FROM jsonb_array_elements(tables) t)
			SELECT c.oid FROM pg_constraint c LEFT JOIN moved m ON m.id = c.conrelid LEFT JOIN moved n ON n.id = c.confrelid
			WHERE c.contype = 'f' AND c.conparentid = 0 AND coalesce(m.id, n.id) IS NOT NULL
				AND coalesce(m.place, quorate.place_of(c.conrelid))->>'kind' = 'reference'
				AND coalesce(n.place, quorate.place_of(c.confrelid))->>'kind' = 'sharded'
			UNION SELECT x.foreign_key FROM quorate.crossed_keys(tables) x);
	END IF;
	RETURN coalesce(jsonb_set(tables, '{0,far}', (
		SELECT jsonb_agg(jsonb_build_object('table', c.conrelid::regclass, 'name', c.conname) ORDER BY c.conrelid::regclass::text, c.conname)
		FROM pg_constraint c WHERE c.oid = ANY (keys) AND NOT quorate.is_far(c))), tables);
END
$$;

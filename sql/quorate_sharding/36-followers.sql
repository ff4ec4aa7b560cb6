/*
 * A sharded table without a key follows a parent: each row is on the shard of the
 * row that its foreign key names.  Whoever gives it its place names only a column,
 * and its foreign keys decide whether that is a key.  See also
 * extension/src/sharding/links/followers.c.
 */

CREATE FUNCTION quorate.find_parents("table" regclass, "values" text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_find_parents';

-- These three are for extension/src/sharding/planner/rounds.c.
CREATE FUNCTION quorate.find_parent("table" regclass, value anyelement) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_find_parent';

CREATE FUNCTION quorate.takes_follower(value anyelement, parents text[]) RETURNS boolean
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_takes_follower';

CREATE FUNCTION quorate.is_first(VARIADIC "any") RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_is_first';

CREATE FUNCTION quorate.check_follower() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_follower';

CREATE FUNCTION quorate.check_followed() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_followed';

CREATE FUNCTION quorate.postpone_foreign_keys() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_postpone_foreign_keys';

-- Whether each row of a following table has its parent on this shard, or is about to move to it.
CREATE FUNCTION quorate.is_with_parents("table" regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_with_parents';

-- Of a Place: its key, or the column that follows.
CREATE FUNCTION quorate.placing_column(place jsonb) RETURNS name
LANGUAGE SQL IMMUTABLE
RETURN coalesce(place->>'key', place #>> '{follows,column}');

CREATE FUNCTION quorate.parent_in(place jsonb) RETURNS regclass
LANGUAGE SQL STABLE
RETURN to_regclass(quote_ident(place #>> '{follows,schema}') || '.' || quote_ident(place #>> '{follows,table}'));

CREATE FUNCTION quorate.column_number(target oid, name name) RETURNS smallint
LANGUAGE SQL STABLE
RETURN (SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND a.attname = name AND a.attnum > 0);

CREATE FUNCTION quorate.is_never_null(target oid, number smallint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN (SELECT a.attnotnull FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = number)
	AND NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'n' AND c.conkey[1] = number AND NOT c.convalidated);

-- The way from a row to its key: "column parent referenced" for each step, and then the key.  Null: there is none.
-- With a side, the places of "tables" (MovedTable[]) count, or else those of a move that has begun.
CREATE FUNCTION quorate.key_path(target oid, side text DEFAULT NULL, tables jsonb DEFAULT '[]') RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	path text := '';
	place jsonb;
	listed quorate.tables;
BEGIN
	-- MAX_KEY_STEPS in extension/src/sharding/guards/guards.h
	FOR step IN 0..16 LOOP
		place := NULL;
		IF tables <> '[]' THEN
			SELECT t->side INTO place FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, jsonb_array_elements(tables) t
			WHERE c.oid = target AND (t->>'schema', t->>'name') = (n.nspname::text, c.relname::text);
		END IF;
		IF place IS NULL AND side IS NOT NULL THEN
			SELECT h.places->side INTO place FROM quorate.held h WHERE h.relation = target;
		END IF;
		-- The map already has the numbers, and quorate.place_of() would take most of the pause of a switch.
		IF place IS NULL THEN
			SELECT t.* INTO listed FROM quorate.tables t
			JOIN pg_attribute a ON a.attrelid = target AND a.attnum = coalesce(t.key, t.follows) AND NOT a.attisdropped WHERE t.relation = target;
			IF listed.follows IS NULL THEN
				RETURN path || listed.key;
			END IF;
			target := listed.parent;
			path := path || listed.follows || ' ' || target || ' ' || listed.referenced || ' ';
			CONTINUE;
		END IF;
		path := path || quorate.column_number(target, quorate.placing_column(place));
		IF path IS NULL OR place ? 'key' THEN
			RETURN path;
		END IF;
		target := quorate.parent_in(place);
		path := path || ' ' || target || ' ' || quorate.column_number(target, (place #>> '{follows,references}')::name) || ' ';
	END LOOP;
	RETURN NULL;
END
$$;

-- Whether a path begins with this foreign key.
CREATE FUNCTION quorate.is_first_step(c pg_constraint, path text) RETURNS boolean
LANGUAGE SQL IMMUTABLE
RETURN cardinality(c.conkey) = 1 AND starts_with(path, c.conkey[1]::text || ' ' || c.confrelid::text || ' ' || c.confkey[1]::text || ' ');

-- The enforced foreign keys from one column to sharded tables.  Those that PostgreSQL derives for a parent's partitions are left out.
CREATE FUNCTION quorate.parents_by(target oid, number smallint)
RETURNS TABLE (name name, parent regclass, referenced smallint, is_key boolean, is_whole boolean, is_valid boolean, key_type text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.conname, p.relation, r.number, r.number IS NOT DISTINCT FROM p.key, cardinality(c.conkey) = 1, c.convalidated, p.key_type
	FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded',
		LATERAL (SELECT c.confkey[array_position(c.conkey, parents_by.number)]) r (number)
	WHERE c.conrelid = target AND c.contype = 'f' AND r.number IS NOT NULL AND NOT to_jsonb(c) @> '{"conenforced": false}'
		AND c.confrelid <> coalesce(pg_partition_root(target)::oid, target) AND NOT quorate.is_far(c)
		AND NOT EXISTS (SELECT FROM pg_constraint d WHERE d.oid = c.conparentid AND d.conrelid = target);
END;

-- If this column followed, the other foreign keys between the table and sharded ones.
CREATE FUNCTION quorate.other_links(target oid, number smallint) RETURNS SETOF name
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.conname FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded'
	WHERE c.conrelid = target AND NOT EXISTS (SELECT FROM pg_constraint d WHERE d.oid = c.conparentid AND d.conrelid = target)
		AND NOT (c.conkey = ARRAY[number] AND (SELECT count(DISTINCT (b.parent, b.referenced)) = 1 FROM quorate.parents_by(target, number) b))
	UNION
	SELECT c.conname FROM pg_depend d JOIN pg_constraint c ON c.oid = d.objid
	WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, target, 'pg_constraint'::regclass) AND c.confrelid = target;
END;

-- These tables, their partitions, and all that follow them.  Parents come before their followers.
CREATE FUNCTION quorate.tables_below(tables oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE below (id) AS (
		SELECT unnest(tables)
		UNION
		SELECT n.id FROM below b, LATERAL (
			-- The map still has the tables that this statement has dropped.
			SELECT c.oid FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation WHERE t.parent = b.id
			UNION ALL SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = b.id) n (id))
	SELECT b.id FROM below b);

-- These tables are about to get other places, and the rows that follow theirs must go along.  False: some rows can't move.
CREATE FUNCTION quorate.take_along(tables oid[]) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	id oid;
	is_claimed boolean;
BEGIN
	FOREACH id IN ARRAY quorate.tables_below(tables) LOOP
		PERFORM quorate.check_not_materialized(id);
		is_claimed := quorate.claim_table(id);
		IF NOT quorate.deal_again(id) AND NOT is_claimed THEN
			RETURN false;
		END IF;
	END LOOP;
	RETURN true;
END
$$;

-- The functions that are declared for a key, and may rely on the keys of these tables.
CREATE FUNCTION quorate.declared_for(tables oid[]) RETURNS SETOF regprocedure
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	-- Code reads a partition or a child table by the name of any table above it.
	tables := ARRAY(
		WITH RECURSIVE above (id) AS (SELECT unnest(tables) UNION SELECT i.inhparent FROM above JOIN pg_inherits i ON i.inhrelid = above.id) TABLE above);
	RETURN QUERY
	WITH RECURSIVE uses (function, act, relation, callee) AS (
		SELECT f.function, 'call', NULL::oid, f.function::oid FROM quorate.functions f
		WHERE f.position IS NOT NULL OR EXISTS (SELECT FROM pg_trigger g JOIN quorate.tables t ON t.relation = g.tgrelid WHERE g.tgfoid = f.function AND t.kind = 'sharded')
		UNION
		SELECT c.function, u.* FROM uses c, LATERAL (
			SELECT x.act, x.relation, x.callee FROM quorate.uses_of(c.callee) x
			UNION ALL
			SELECT 'read', r, NULL FROM pg_rewrite w, quorate.ids_in(w.ev_action::text, 'relid') r WHERE w.ev_class = c.relation
			UNION ALL
			SELECT 'call', NULL, p FROM pg_rewrite w, quorate.ids_in(w.ev_action::text, 'funcid') p WHERE w.ev_class = c.relation AND p >= 16384) u)
	SELECT DISTINCT u.function FROM uses u
	WHERE u.relation = ANY (tables) OR u.act = 'unknown' OR EXISTS (
		SELECT FROM pg_trigger g, uses o WHERE g.tgrelid = ANY (tables) AND g.tgfoid = u.function AND o.function = u.function AND o.relation IS NOT NULL);
END
$$;

-- A column that refers to a sharded table, but to no key, follows.  Only the map changes.  True: it has.
CREATE FUNCTION quorate.place_by_parent(target regclass, must_be_empty boolean) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	was quorate.tables := (SELECT t FROM quorate.tables t WHERE t.relation = target);
	now quorate.tables := was;
	number smallint := coalesce(was.key, was.follows);
	p record;
	is_claimed boolean;
BEGIN
	SELECT * INTO p FROM quorate.parents_by(target, number) b WHERE b.is_key OR b.is_whole
	ORDER BY b.is_key DESC, b.parent IS DISTINCT FROM was.parent, b.name LIMIT 1;
	IF NOT p.is_key THEN
		SELECT NULL, number, p.parent, p.referenced, p.key_type INTO now.key, now.follows, now.parent, now.referenced, now.key_type;
	ELSIF was.follows IS NULL THEN
		RETURN false;
	ELSIF p.is_key THEN
		SELECT number, NULL, NULL, NULL, p.key_type INTO now.key, now.follows, now.parent, now.referenced, now.key_type;
	ELSIF NOT EXISTS (SELECT FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation WHERE t.relation = was.parent AND t.kind = 'sharded') THEN
		now := NULL;
	END IF;
	IF now IS NOT DISTINCT FROM was THEN
		RETURN false;
	END IF;
	is_claimed := NOT must_be_empty OR quorate.claim_table(target);
	IF must_be_empty AND now.relation IS NOT NULL AND (NOT is_claimed OR EXISTS (SELECT FROM quorate.tables t WHERE t.parent = target)) THEN
		IF NOT is_claimed THEN
			PERFORM quorate.refuse(ARRAY(
				SELECT ROW('42P16', format('the rows of %s would get the keys of %s, but %s is declared for their present key', target, p.parent, f), NULL,
					format('First run SELECT quorate.unshard_function(%L).', f))::quorate.obstacle
				FROM quorate.declared_for(quorate.tables_below(ARRAY[target::oid])) f
				-- A table that only goes along with its parent has been looked at with that.
				WHERE (now.parent, now.referenced) IS DISTINCT FROM (was.parent, was.referenced)));
		END IF;
		is_claimed := quorate.take_along(ARRAY[target::oid]) OR is_claimed;
	END IF;
	IF NOT is_claimed AND was.follows IS NULL THEN
		-- It keeps its key, so its foreign key will be refused.
		RETURN false;
	ELSIF NOT is_claimed AND now IS NULL THEN
		RAISE dependent_objects_still_exist USING MESSAGE = format('%s follows this table, and has rows', target),
			HINT = 'Drop or empty it first. Or give it another place with "quorate move".';
	ELSIF NOT is_claimed THEN
		PERFORM quorate.require_empty(target);
	ELSIF must_be_empty THEN
		PERFORM quorate.check_not_materialized(target);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables SELECT now.* WHERE now.relation IS NOT NULL;
	RETURN true;
END
$$;

-- For a single table that refers to sharded ones: a column that refers to a key, or else one that has the name of a
-- parent's key, or else one that can follow, at last one that may be null.  Only a new table gets the null key in this
-- way, because in an older one such a column seldom says whose the row is.  Null: there is none.
CREATE FUNCTION quorate.column_to_place_by(target oid) RETURNS name
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE above (relation, key, parent) AS (
		SELECT p.relation, p.key, p.parent FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid WHERE c.conrelid = target AND NOT quorate.is_far(c)
		UNION
		SELECT p.relation, p.key, p.parent FROM above b JOIN quorate.tables p ON p.relation = b.parent),
	-- Each table has an "id" of its own.
	keys (name, type) AS (
		SELECT k.attname, quorate.key_type(k.atttypid, k.attcollation)
		FROM above b JOIN pg_attribute k ON k.attrelid = b.relation AND k.attnum = b.key
		WHERE NOT EXISTS (SELECT FROM pg_constraint u WHERE u.conrelid = b.relation AND u.contype IN ('p', 'u') AND u.conkey = ARRAY[b.key])
			AND lower(k.attname) <> 'id')
	SELECT a.attname FROM pg_attribute a, quorate.key_type(a.atttypid, a.attcollation) own_type, LATERAL (
		SELECT CASE
			WHEN EXISTS (SELECT FROM quorate.parents_by(target, a.attnum) b WHERE b.is_key) THEN CASE WHEN a.attnotnull THEN 1 WHEN quorate.is_new(target) THEN 5 END
			WHEN a.attnotnull AND (a.attname, own_type) IN (SELECT * FROM keys) THEN 2
			WHEN own_type IN ('integer', 'text', 'uuid') AND EXISTS (
				SELECT FROM quorate.parents_by(target, a.attnum) b JOIN pg_class c ON c.oid = b.parent WHERE b.is_whole AND c.relkind = 'r')
				THEN CASE WHEN a.attnotnull THEN 3 WHEN NOT EXISTS (SELECT FROM quorate.other_links(target, a.attnum)) THEN 4
					WHEN quorate.is_new(target) THEN 6 END END
		OFFSET 0) r (rank)
	WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND r.rank IS NOT NULL
	ORDER BY r.rank, NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.conkey = ARRAY[a.attnum] AND c.confdeltype = 'c'), a.attnum
	LIMIT 1;
END;

-- A transaction may drop the foreign key of a following table, and add it again.
CREATE FUNCTION quorate.without_parent(scope oid[]) RETURNS SETOF quorate.tables
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT t.* FROM quorate.tables t
	WHERE t.relation = ANY (scope) AND t.follows IS NOT NULL AND NOT EXISTS (
		SELECT FROM quorate.parents_by(t.relation, t.follows) b WHERE b.is_whole AND (b.parent, b.referenced) = (t.parent, t.referenced));
END;

-- After each definition.  An empty table that refers to a sharded one is placed beside it.  True: a later statement of
-- the transaction may still mend a foreign key, so those are checked when it ends.  "may_undo": see quorate.place_new_tables().
CREATE FUNCTION quorate.update_followers(scope oid[], may_undo boolean) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	has_changed boolean;
	is_unplaced boolean;
BEGIN
	-- Only tables that refer to each other in a circle would go on for ever.
	FOR round IN 1..40 LOOP
		has_changed := false;
		is_unplaced := false;
		FOR r IN
			SELECT s.id, t.kind, t.follows FROM (SELECT DISTINCT unnest(scope)) s (id) LEFT JOIN quorate.tables t ON t.relation = s.id
			WHERE t.follows IS NOT NULL OR t.kind IS DISTINCT FROM 'reference' AND EXISTS (
				SELECT FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded' AND NOT quorate.is_far(c)
				WHERE c.conrelid = s.id AND (t.key IS NULL OR c.conkey = ARRAY[t.key] AND (c.confkey[1] IS DISTINCT FROM p.key OR NOT quorate.is_never_null(s.id, t.key))))
			ORDER BY s.id::regclass::text
		LOOP
			-- Without its triggers it had no foreign key a moment ago, and its rows may have got parents on other shards.
			-- A null wouldn't end the AND, and so a table that follows nothing would be claimed too.
			IF (SELECT bool_or(b.is_valid) FROM quorate.parents_by(r.id, r.follows) b) IS FALSE
				AND NOT EXISTS (SELECT FROM quorate.link_triggers(r.id) g WHERE g.arguments[1] = 'follower')
				AND (SELECT c.relkind = 'r' AND NOT quorate.claim_table(r.id) FROM pg_class c WHERE c.oid = r.id) THEN
				-- The rows may be about to go to another parent.
				has_changed := quorate.place_by_parent(r.id, true) OR has_changed;
				-- The search for the parents relies on the types of the columns.
				PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.follower_obstacles(ARRAY[r.id]) o));
				IF NOT quorate.is_with_parents(r.id) THEN
					RAISE invalid_table_definition USING MESSAGE = format('%s follows a parent, but some of its rows have none on their shard', r.id::regclass),
						HINT = 'Commit after you have dropped the old foreign key, and add the new one afterwards.';
				END IF;
			-- Migrations add foreign keys one by one, and the first may have been one that may be null.
			ELSIF r.kind = 'sharded' AND quorate.null_key_column(r.id) IS NOT NULL
				AND (may_undo AND quorate.is_new(r.id) OR EXISTS (SELECT FROM quorate.wrong_null_guards(ARRAY[r.id]) w WHERE w.follows)
					AND NOT EXISTS (SELECT FROM quorate.link_triggers(r.id) g WHERE g.arguments[1] <> 'follower'))
				AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.id)
				AND quorate.is_never_null(r.id, quorate.column_number(r.id, quorate.column_to_place_by(r.id))) THEN
				PERFORM quorate.deal_again(r.id) WHERE NOT quorate.is_new(r.id) AND NOT quorate.claim_table(r.id);
				PERFORM quorate.set_kind(r.id, 'sharded', quorate.column_to_place_by(r.id));
				has_changed := true;
			ELSIF r.kind = 'sharded' THEN
				has_changed := quorate.place_by_parent(r.id, true) OR has_changed;
			ELSIF EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.id)
				OR NOT EXISTS (SELECT FROM quorate.user_relation(r.id) u WHERE u.schema NOT IN (SELECT s.schema FROM quorate.schemas s)) THEN
				CONTINUE;
			ELSIF quorate.column_to_place_by(r.id) IS NULL THEN
				is_unplaced := is_unplaced OR quorate.claim_table(r.id);
			ELSIF quorate.claim_table(r.id) THEN
				PERFORM quorate.set_kind(r.id, 'sharded', quorate.column_to_place_by(r.id), true);
				has_changed := true;
			ELSE
				-- Now, because the shards that lack its rows would place it.
				PERFORM quorate.check_foreign_keys(ARRAY[r.id]);
			END IF;
		END LOOP;
		EXIT WHEN NOT has_changed;
		PERFORM quorate.update_guards(scope);
	END LOOP;
	PERFORM quorate.update_null_guards(scope, false);
	RETURN is_unplaced OR EXISTS (SELECT FROM quorate.without_parent(scope));
END
$$;

-- These tables, those that follow them, and those that refer to a follower.  The ways to their keys may have changed.
CREATE FUNCTION quorate.with_followers(scope oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN scope || ARRAY(
	WITH RECURSIVE followers (id) AS (
		SELECT t.relation::oid FROM quorate.tables t WHERE t.parent = ANY (scope)
		UNION
		SELECT t.relation::oid FROM quorate.tables t WHERE t.relation = ANY (scope) AND t.follows IS NOT NULL
		UNION
		SELECT t.relation::oid FROM followers f, LATERAL (SELECT t.relation FROM quorate.tables t WHERE t.parent = f.id OFFSET 0) t)
	SELECT f.id FROM followers f
	UNION
	SELECT c.conrelid FROM followers f, LATERAL (
		SELECT c.conrelid FROM pg_depend d JOIN pg_constraint c ON c.oid = d.objid
		WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, f.id, 'pg_constraint'::regclass) AND c.confrelid = f.id OFFSET 0) c);

CREATE FUNCTION quorate.follower_obstacles(scope oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT '42P16', format(w.message, t.relation, t.parent), NULL, w.hint
	FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
	JOIN pg_attribute r ON r.attrelid = t.parent AND r.attnum = t.referenced, LATERAL (
		SELECT 'the sharded table %s would have no valid key',
			'It follows a parent. The column for that is not generated. Like the one that it refers to, it has an integer type, uuid, '
				'or text or varchar with a deterministic collation. To change that, first drop the foreign key and commit.'
		WHERE (NOT a.attisdropped AND a.attgenerated = '' AND r.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = quorate.key_type(r.atttypid, r.attcollation)
			AND quorate.key_type(a.atttypid, a.attcollation) IN ('integer', 'text', 'uuid')) IS NOT TRUE
		UNION ALL
		SELECT '%s cannot follow the partitioned table %s', 'Give it a column with the key of that table.'
		FROM pg_class c WHERE c.oid = t.parent AND c.relkind <> 'r'
		UNION ALL
		SELECT '%s follows %s, and its parents lead to no key', 'One of the first 16 must be sharded by a column that follows no other table.'
		WHERE NOT a.attisdropped AND NOT r.attisdropped AND quorate.key_path(t.relation) IS NULL) w (message, hint)
	WHERE t.relation = ANY (scope);
END;

-- A row with another key has taken the place of a parent.
CREATE FUNCTION quorate.check_not_followed(target oid, number smallint, value text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	is_followed boolean;
BEGIN
	FOR r IN
		SELECT c.conname, c.conrelid::regclass AS child, f.relname AS child_name, f.relkind, f.relnamespace::regnamespace AS schema,
			p.relname AS parent_name, a.attname, quorate.key_type(a.atttypid, a.attcollation) AS type
		FROM pg_constraint c JOIN pg_class f ON f.oid = c.conrelid JOIN pg_class p ON p.oid = target
		JOIN pg_attribute a ON a.attrelid = c.conrelid AND a.attnum = c.conkey[1]
		WHERE c.confrelid = target AND c.confkey = ARRAY[number] AND f.relkind = 'r'
			AND EXISTS (SELECT FROM quorate.keys_of(c.conrelid) k WHERE quorate.is_first_step(c, k.path))
	LOOP
		EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s WHERE %I = %L::%s)', r.child, r.attname, value, replace(r.type, 'integer', 'int8'))
		INTO is_followed;
		IF is_followed THEN
			RAISE foreign_key_violation
			USING MESSAGE = format('update or delete on table "%s" violates foreign key constraint "%s" on table "%s"', r.parent_name, r.conname, r.child_name),
				DETAIL = format('Key is still referenced from table "%s".', r.child_name),
				HINT = 'In a sharded database, no row with another key can take the place of a row that others follow.',
				SCHEMA = r.schema, TABLE = r.child_name, CONSTRAINT = r.conname;
		END IF;
	END LOOP;
END
$$;

/*
 * Moves
 */

-- "tables": MovedTable[], whose new places have keys.  It finds those that follow instead, and adds the tables that follow
-- them now: those go where their parents go.  A table whose rows stay where they are is left out.  It changes nothing.
CREATE FUNCTION quorate.plan_followers(tables jsonb) RETURNS jsonb
LANGUAGE plpgsql SET jit = off
AS $$
DECLARE
	ids oid[] := ARRAY(SELECT format('%I.%I', t->>'schema', t->>'name')::regclass::oid FROM jsonb_array_elements(tables) t);
	r record;
	done integer := 0;
BEGIN
	WHILE done < cardinality(ids) LOOP
		FOR r IN
			SELECT u.oid, u.nspname, u.relname, u.relkind, quorate.place_of(u.oid) AS place
			FROM quorate.tables t, quorate.user_relation(t.relation) u WHERE t.parent = ids[done + 1] AND t.relation <> ALL (ids) ORDER BY 2, 3
		LOOP
			ids := ids || r.oid;
			tables := tables || jsonb_build_object('schema', r.nspname, 'name', r.relname, 'isLeaf', r.relkind = 'r', 'old', r.place, 'new',
				CASE WHEN tables->done->'new' ? 'key'
					THEN quorate.wished_place(r.oid, jsonb_build_object('key', quorate.placing_column(r.place))) ELSE tables->done->'new' END);
		END LOOP;
		done := done + 1;
	END LOOP;
	PERFORM quorate.set_table_place(id, tables->(n::integer - 1)->'new') FROM unnest(ids) WITH ORDINALITY u (id, n);
	FOR round IN 1..40 LOOP
		EXIT WHEN (SELECT bool_or(quorate.place_by_parent(t.relation, false)) FROM quorate.tables t WHERE t.relation = ANY (ids) AND t.kind = 'sharded') IS NOT TRUE;
	END LOOP;
	WITH RECURSIVE planned AS MATERIALIZED (
		SELECT u.n, u.id, CASE WHEN p ? 'follows' THEN t || jsonb_build_object('new', p) ELSE t END AS moved, quorate.parent_in(p)::oid AS parent
		FROM unnest(ids) WITH ORDINALITY u (id, n), quorate.place_of(u.id) p, LATERAL (SELECT tables->(u.n::integer - 1)) e (t)),
	changed (id) AS (
		SELECT p.id FROM planned p WHERE p.moved->'old' <> p.moved->'new'
		UNION
		SELECT p.id FROM changed c JOIN planned p ON p.parent = c.id)
	SELECT coalesce(jsonb_agg(p.moved ORDER BY p.n), '[]') INTO tables FROM planned p WHERE p.id IN (SELECT c.id FROM changed c);
	RAISE assert_failure;
EXCEPTION WHEN assert_failure THEN
	RETURN tables;
END
$$;

-- "tables": MovedTable[].  A stream reads a follower's parent, and keeps the rows whose parent it has brought to the target.
CREATE FUNCTION quorate.following_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH moved AS MATERIALIZED (SELECT format('%I.%I', t->>'schema', t->>'name')::regclass AS id, t AS places FROM jsonb_array_elements(tables) t)
	SELECT DISTINCT '55000', format('cannot move %s, which follows %s', m.id, s.parent), w.why, w.hint
	FROM moved m CROSS JOIN LATERAL (
		SELECT v.side, v.other, quorate.parent_in(m.places->v.side) FROM (VALUES ('old', 'new'), ('new', 'old')) v (side, other)
		WHERE m.places->v.side ? 'follows') s (side, other, parent)
	LEFT JOIN moved p ON p.id = s.parent, LATERAL (
		SELECT 'They have different owners.', 'Give them one owner until the workflow has ended.'
		FROM pg_class c, pg_class d WHERE (c.oid, d.oid) = (m.id, p.id) AND c.relowner <> d.relowner
		UNION ALL
		SELECT 'On one side that is a reference table, which is read at home, and this table has rows elsewhere.', 'Move this table home first.'
		FROM quorate.shard h
		WHERE p.places->s.other->>'kind' = 'reference' AND m.places->s.other->>'kind' <> 'reference' AND m.places->s.other->>'shard' IS DISTINCT FROM h.home
		UNION ALL
		SELECT 'Its foreign key is not valid, so a row may have no parent.', format('Run ALTER TABLE %s VALIDATE CONSTRAINT %I.', m.id, min(c.conname::text))
		FROM pg_constraint c
		WHERE (c.conrelid, c.confrelid) = (m.id, s.parent) AND c.conkey = ARRAY[quorate.column_number(m.id, quorate.placing_column(m.places->s.side))]
		HAVING NOT bool_or(c.convalidated)) w (why, hint);
END;

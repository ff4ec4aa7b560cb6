/*
 * The triggers of links (17-link-map.sql).  They demand that a row and its parent
 * have equal keys, and that no key changes: see extension/src/sharding/placement/links.c.
 * They are internal, so no dump has them.  While a move holds a table, it has
 * those of both sides.
 */

CREATE FUNCTION quorate.check_link() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_link';

CREATE FUNCTION quorate.keep_key() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_keep_key';

-- See extension/src/sharding/relays/written_rows.c.
CREATE FUNCTION quorate.watch_copied_row() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_watch_copied_row';

CREATE FUNCTION quorate.add_link_trigger(statement text, foreign_key oid, is_deferrable boolean, is_deferred boolean) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_link_trigger';

CREATE FUNCTION quorate.check_linked_rows(foreign_key oid, child_path text, parent_path text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_check_linked_rows';

-- The key of a table, and those that a move gives it.  That of a table that follows is 0.  "path": see quorate.key_path().
CREATE FUNCTION quorate.keys_of(target oid) RETURNS TABLE (move text, side text, key smallint, key_type text, path text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH moved AS (
		SELECT h.move, s.side, coalesce(k.attnum, 0::smallint), h.places->s.side->>'type', coalesce(k.attnum::text, quorate.key_path(target, s.side)) AS path
		FROM quorate.held h, (VALUES ('old'), ('new')) s (side), quorate.column_number(target, (h.places->s.side->>'key')::name) k (attnum)
		WHERE h.relation = target AND (k.attnum IS NOT NULL OR h.places->s.side ? 'follows'))
	SELECT * FROM moved m WHERE m.path IS NOT NULL
	UNION ALL
	SELECT NULL, NULL, coalesce(t.key, 0::smallint), t.key_type, o.path
	FROM quorate.tables t, LATERAL (SELECT coalesce(t.key::text, quorate.key_path(target)) WHERE t.kind = 'sharded' OFFSET 0) o (path)
	WHERE t.relation = target AND o.path IS NOT NULL AND NOT EXISTS (SELECT FROM moved m WHERE m.path = o.path);
END;

-- The condition of a trigger for updates.  As PostgreSQL's own, it leaves no pending event if there is nothing to check.
-- "with_own_rows": PostgreSQL also checks an unchanged value if this transaction has written the old row.
CREATE FUNCTION quorate.update_condition(target oid, columns smallint[], is_child boolean, with_own_rows boolean) RETURNS text
LANGUAGE SQL STABLE
RETURN (
	SELECT format('(pg_catalog.record_image_ne(ROW(%s), ROW(%s))%s)%s', a.old, a.new, CASE WHEN with_own_rows THEN ' OR pg_catalog.age(OLD.xmin) <= 0' END,
		CASE WHEN is_child THEN format(' AND pg_catalog.num_nulls(%s) = 0', a.new) END)
	FROM (
		SELECT string_agg(format('OLD.%I', p.attname), ', ' ORDER BY p.attnum), string_agg(format('NEW.%I', p.attname), ', ' ORDER BY p.attnum)
		FROM pg_attribute p WHERE p.attrelid = target AND p.attnum = ANY (columns)) a (old, new));

-- "arguments": all that the trigger depends on.  Names are not among them, so it outlives a renaming.
CREATE FUNCTION quorate.wanted_link_triggers(target oid)
RETURNS TABLE (arguments text[], event text, condition text, foreign_key oid, is_deferrable boolean, is_deferred boolean, is_valid boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	-- Thousands of tables may refer to its key.  Their foreign keys aren't read.
	WITH own AS MATERIALIZED (
		SELECT g.tgconstraint, g.tgfoid, g.tgdeferrable, g.tginitdeferred, e.is_child
		FROM pg_trigger g, LATERAL (SELECT g.tgfoid IN ('"RI_FKey_check_ins"'::regproc, '"RI_FKey_check_upd"'::regproc)) e (is_child)
		WHERE g.tgrelid = target AND g.tgfoid < 10000 AND (e.is_child OR g.tgconstrindid = ANY (ARRAY(
			SELECT i.indexrelid FROM pg_index i, quorate.keys_of(target) k WHERE i.indrelid = target AND k.key <> ALL (i.indkey[:i.indnkeyatts - 1]))))),
	ends AS (
		SELECT c.oid, c.convalidated, g.tgfoid, g.tgdeferrable, g.tginitdeferred, f.path AS child_key, t.path AS parent_key, g.is_child,
			quorate.is_first_step(c, f.path) AS is_followed, CASE WHEN g.is_child THEN f.key ELSE t.key END AS own_key,
			CASE WHEN g.is_child THEN c.conkey ELSE c.confkey END AS columns
		FROM own g JOIN pg_constraint c ON c.oid = g.tgconstraint, quorate.keys_of(c.conrelid) f, quorate.keys_of(c.confrelid) t
		WHERE f.key_type = t.key_type AND quorate.is_link(c, f.key, t.key) AND (f.move <> t.move OR f.side = t.side) IS NOT FALSE
			AND NOT quorate.is_far(c) AND NOT EXISTS (
				SELECT FROM quorate.moves m WHERE 'new' IN (f.side, t.side) AND quorate.is_named_in(c.oid, m.plan #> '{tables,0,far}'))),
	-- See extension/src/sharding/links/moved_rows.c.
	events (event, of_partition) AS (SELECT unnest('{INSERT,UPDATE,DELETE}'::text[]), c.relispartition FROM pg_class c WHERE c.oid = target),
	-- Beside each trigger of PostgreSQL after which a row may still refer to a parent.  A change of partition deletes the row.
	wanted (role, event, columns, child_key, parent_key, foreign_key, is_deferrable, is_deferred, is_valid) AS (
		SELECT CASE WHEN e.is_child THEN 'child' ELSE 'parent' END, m.event, e.columns, e.child_key, e.parent_key,
			e.oid, e.tgdeferrable, e.tginitdeferred, e.convalidated
		FROM ends e JOIN (VALUES
			('"RI_FKey_check_ins"'::regproc, 'INSERT', false), ('"RI_FKey_check_upd"', 'UPDATE', false),
			('"RI_FKey_noaction_del"', 'DELETE', false), ('"RI_FKey_noaction_upd"', 'UPDATE', false), ('"RI_FKey_noaction_upd"', 'DELETE', true),
			('"RI_FKey_setdefault_del"', 'DELETE', false), ('"RI_FKey_setdefault_upd"', 'UPDATE', false)) m (function, event, of_partition)
			ON m.function = e.tgfoid
		WHERE NOT e.is_followed AND (NOT m.of_partition OR (SELECT c.relispartition FROM pg_class c WHERE c.oid = target))
		UNION
		-- See extension/src/sharding/links/followers.c.  One pair on a parent serves all that follow one column.
		SELECT CASE WHEN e.is_child THEN 'follower' ELSE 'followed' END, m.event, e.columns,
			CASE WHEN e.is_child THEN e.child_key ELSE e.columns[1]::text END, e.parent_key, CASE WHEN e.is_child THEN e.oid ELSE 0::oid END, false, false, false
		FROM ends e, events m WHERE e.is_followed AND (m.event <> 'DELETE' OR e.is_child AND m.of_partition)
		UNION
		SELECT 'key', m.event, ARRAY[k.key], k.key::text, k.key::text, 0::oid, false, false, false FROM events m, (
			SELECT e.own_key FROM ends e WHERE e.own_key <> 0
			UNION SELECT t.key FROM quorate.tables t, quorate.global_uniques(target) WHERE t.relation = target AND t.key IS NOT NULL) k (key)
		WHERE m.event = 'UPDATE' OR m.of_partition)
	SELECT ARRAY[w.role, w.child_key, w.parent_key,
			concat_ws(' ', w.event, w.foreign_key, w.is_deferrable, w.is_deferred, w.columns, a.types)],
		w.event,
		CASE WHEN w.event = 'UPDATE' THEN quorate.update_condition(target, w.columns, w.role = 'child', w.role = 'child' AND w.is_deferrable) END,
		w.foreign_key, w.is_deferrable, w.is_deferred, w.is_valid
	FROM wanted w, LATERAL (
		SELECT array_agg(p.atttypid ORDER BY p.attnum) FROM pg_attribute p WHERE p.attrelid = target AND p.attnum = ANY (w.columns)) a (types)
	WHERE (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = target);
END;

-- Those that a table has.  The fifth argument says whether its older rows have been checked.
CREATE FUNCTION quorate.link_triggers(target oid) RETURNS TABLE (id oid, name name, foreign_key oid, arguments text[])
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT g.oid, g.tgname, g.tgconstraint, string_to_array(encode(g.tgargs, 'escape'), E'\\000') FROM pg_trigger g
	WHERE g.tgrelid = target AND g.tgisinternal AND g.tgfoid IN ('quorate.check_link()'::regprocedure, 'quorate.keep_key()'::regprocedure,
		'quorate.check_follower()'::regprocedure, 'quorate.check_followed()'::regprocedure);
END;

-- "is_trusted": the rows are known to fit.
CREATE FUNCTION quorate.update_links(scope oid[], is_trusted boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
	target regclass;
	r record;
BEGIN
	PERFORM quorate.update_far_triggers(scope);
	FOR target IN
		SELECT DISTINCT s FROM unnest(scope) s WHERE EXISTS (SELECT FROM quorate.keys_of(s) UNION ALL SELECT FROM quorate.link_triggers(s)) ORDER BY 1
	LOOP
		FOR r IN
			WITH wanted AS MATERIALIZED (SELECT * FROM quorate.wanted_link_triggers(target))
			SELECT w.*, NULL AS name FROM wanted w WHERE w.arguments NOT IN (SELECT g.arguments[:4] FROM quorate.link_triggers(target) g)
			UNION ALL
			SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, g.name FROM quorate.link_triggers(target) g
			WHERE g.arguments[:4] NOT IN (SELECT w.arguments FROM wanted w)
		LOOP
			-- Triggers fire in the order of their names: the key's is the first.  Those of foreign keys follow a child's, and precede a parent's.
			PERFORM quorate.unguarded(CASE WHEN r.name IS NOT NULL THEN format('DROP TRIGGER %I ON %s', r.name, target) ELSE
				format('SELECT quorate.add_link_trigger(%L, %s, %L, %L)',
					format('CREATE TRIGGER %I AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION quorate.%s(%s, %L)',
						CASE r.arguments[1] WHEN 'key' THEN 'Quorate_A_ConstraintTrigger_key' WHEN 'child' THEN 'Quorate_Link_ConstraintTrigger'
							WHEN 'follower' THEN 'Quorate_Follower_ConstraintTrigger' ELSE 'quorate_ConstraintTrigger_link' END,
						r.event, target, 'WHEN (' || r.condition || ')',
						CASE WHEN r.arguments[1] = 'key' THEN 'keep_key' WHEN r.arguments[1] LIKE 'follow%' THEN 'check_' || r.arguments[1] ELSE 'check_link' END,
						(SELECT string_agg(quote_literal(a), ', ' ORDER BY n) FROM unnest(r.arguments) WITH ORDINALITY u (a, n)),
						CASE WHEN (r.arguments[1], r.event) <> ('child', 'INSERT') OR (is_trusted AND r.is_valid) THEN 'checked' ELSE 'unchecked' END),
					r.foreign_key, r.is_deferrable, r.is_deferred) END);
		END LOOP;
	END LOOP;
END
$$;

-- Checks the rows that are older than the triggers.  Those of a foreign key that isn't valid count only "with_invalid",
-- and again when it is validated: a missing parent may have come with another key.
CREATE FUNCTION quorate.check_links(scope oid[], with_invalid boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT g.*, (SELECT c.convalidated FROM pg_constraint c WHERE c.oid = g.foreign_key) AS is_valid
		FROM (SELECT DISTINCT unnest(scope)) s (id), quorate.link_triggers(s.id) g WHERE g.arguments[5] = 'unchecked' ORDER BY g.foreign_key
	LOOP
		CONTINUE WHEN NOT (r.is_valid OR with_invalid);
		PERFORM quorate.check_linked_rows(r.foreign_key, r.arguments[2], r.arguments[3]);
		PERFORM quorate.unguarded(format('UPDATE pg_trigger SET tgargs = decode(%L, ''escape'') WHERE oid = %s',
			array_to_string(r.arguments[:4] || ARRAY['checked', ''], E'\\000'), r.id))
		WHERE r.is_valid;
	END LOOP;
END
$$;

-- This column has values that no trigger has seen.  If the way to a key leads through it, rows may have other keys now.
-- See extension/src/sharding/ddl/new_keys.c.
CREATE FUNCTION quorate.check_new_keys(target oid, number smallint) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	column_name name := (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = number);
	changed oid[] := ARRAY(
		WITH RECURSIVE family (id) AS (SELECT target UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.id)
		SELECT f.id FROM family f WHERE quorate.placing_column(quorate.place_of(f.id)) = column_name
		UNION
		SELECT t.relation::oid FROM family f JOIN quorate.tables t ON t.parent = f.id WHERE t.referenced = quorate.column_number(f.id, column_name));
BEGIN
	changed := quorate.with_followers(changed);
	PERFORM quorate.check_linked_rows(g.foreign_key, g.arguments[2], g.arguments[3])
	FROM unnest(quorate.with_referrers(changed)) s (id), quorate.link_triggers(s.id) g JOIN pg_constraint c ON c.oid = g.foreign_key
	WHERE g.arguments[1] = 'child' AND starts_with(g.arguments[4], 'INSERT') AND g.arguments[5] = 'checked' AND ARRAY[c.conrelid, c.confrelid] && changed;
END
$$;

-- These tables, and the parents of their links with the partitions of those.
CREATE FUNCTION quorate.with_parents(scope oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN scope || ARRAY(
	SELECT DISTINCT p.id FROM unnest(scope) s, LATERAL (
		SELECT c.confrelid FROM pg_constraint c, quorate.keys_of(s) f, quorate.keys_of(c.confrelid) t
		WHERE c.conrelid = s AND quorate.is_link(c, f.key, t.key) OFFSET 0) k (id),
		LATERAL (
			WITH RECURSIVE family (id) AS (SELECT k.id UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.id)
			SELECT * FROM family) p);

-- These tables, and all sharded ones that refer to them, also through others.  Their "ids" may depend on them.
CREATE FUNCTION quorate.with_referrers(scope oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE reached (id) AS (
		SELECT unnest(scope)
		UNION
		SELECT c.conrelid FROM reached r, LATERAL (
			SELECT c.conrelid FROM pg_depend d JOIN pg_constraint c ON c.oid = d.objid
			WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, r.id, 'pg_constraint'::regclass) AND c.confrelid = r.id OFFSET 0) c
		WHERE EXISTS (SELECT FROM quorate.keys_of(c.conrelid)))
	SELECT r.id FROM reached r);

/*
 * Moves
 */

-- The tables whose triggers or replica identity a move may change.
CREATE FUNCTION quorate.tables_around(id text) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH own AS (SELECT h.relation::oid FROM quorate.held h WHERE h.move = id)
	SELECT o.relation FROM own o
	UNION
	SELECT e.id FROM pg_constraint c, unnest(ARRAY[c.conrelid, c.confrelid]) e (id)
	WHERE c.contype = 'f' AND (c.conrelid IN (SELECT * FROM own) OR c.confrelid IN (SELECT * FROM own))
		AND EXISTS (SELECT FROM quorate.keys_of(e.id))
	ORDER BY 1);

-- Whether a table's index has the keys of both sides.  "places": as in quorate.held.
CREATE FUNCTION quorate.index_has_keys(index oid, places jsonb) RETURNS boolean
LANGUAGE SQL STABLE
RETURN NOT EXISTS (
	SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid
	WHERE i.indexrelid = index AND a.attname IN (quorate.placing_column(places->'old'), quorate.placing_column(places->'new'))
		AND a.attnum <> ALL (i.indkey[:i.indnkeyatts - 1]));

-- Before the streams begin.  It locks the table, so each has a transaction of its own.  A stream needs the key of a row
-- that is deleted.
CREATE FUNCTION quorate.watch_table(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.held h
	SET identity = CASE c.relreplident WHEN 'd' THEN 'DEFAULT' ELSE format('USING INDEX %I', i.relname) END
	FROM pg_class c JOIN pg_class i ON i.oid = pg_get_replica_identity_index(target)
	WHERE h.relation = target AND c.oid = target AND c.relkind = 'r' AND c.relreplident <> 'f' AND NOT quorate.index_has_keys(i.oid, h.places);
	IF FOUND THEN
		PERFORM quorate.unguarded(format('ALTER TABLE %s REPLICA IDENTITY FULL', target));
	END IF;
	PERFORM quorate.update_links(ARRAY[target::oid]);
END
$$;

-- Takes that back, before quorate.end_move().  From the first call on, only the keys of the side that serves count.
CREATE FUNCTION quorate.release_table(id text, target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.held h SET places = jsonb_build_object('old', (h.places->'old') - '{key,follows}'::text[], 'new', (h.places->'new') - '{key,follows}'::text[])
	WHERE h.move = id AND coalesce(quorate.placing_column(h.places->'old'), quorate.placing_column(h.places->'new')) IS NOT NULL;
	-- Without any identity it couldn't be updated while it is published, so such a table is left to quorate.end_move().
	PERFORM quorate.unguarded('ALTER TABLE ' || target || ' REPLICA IDENTITY ' || h.identity) FROM quorate.held h
	WHERE (h.relation, h.move) = (target, id) AND (h.identity LIKE 'USING %'
		OR h.identity = 'DEFAULT' AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND i.indisprimary AND i.indimmediate));
	IF FOUND THEN
		UPDATE quorate.held h SET identity = NULL WHERE (h.relation, h.move) = (target, id);
	END IF;
	PERFORM quorate.update_links(ARRAY[target::oid]);
END
$$;

-- "tables": MovedTable[].  The foreign keys that would become links, and that this shard's rows would break.
CREATE FUNCTION quorate.crossed_keys(tables jsonb) RETURNS TABLE (foreign_key oid, obstacle quorate.obstacle)
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	detail text;
BEGIN
	FOR r IN
		WITH moved AS MATERIALIZED (
			SELECT format('%I.%I', t->>'schema', t->>'name')::regclass::oid AS id, t->'new' AS place FROM jsonb_array_elements(tables) t)
		SELECT c.oid, c.conname, c.conrelid::regclass AS child, c.confrelid::regclass AS parent,
			f.path AS child_key, coalesce('"' || (p.child->>'key') || '"', 'key') AS child_name,
			t.path AS parent_key, coalesce('"' || (p.parent->>'key') || '"', 'key') AS parent_name
		FROM pg_constraint c LEFT JOIN moved m ON m.id = c.conrelid LEFT JOIN moved n ON n.id = c.confrelid,
			LATERAL (
				SELECT coalesce(m.place, quorate.place_of(c.conrelid)), coalesce(n.place, quorate.place_of(c.confrelid))
				WHERE c.contype = 'f' AND c.conparentid = 0 AND coalesce(m.id, n.id) IS NOT NULL OFFSET 0) p (child, parent),
			LATERAL (SELECT quorate.key_path(c.conrelid, 'new', tables) WHERE p.child ? 'type' OFFSET 0) f (path),
			LATERAL (SELECT quorate.key_path(c.confrelid, 'new', tables) WHERE p.parent ? 'type' OFFSET 0) t (path)
		WHERE p.child->>'type' = p.parent->>'type' AND NOT quorate.is_first_step(c, f.path) AND t.path IS NOT NULL
			AND quorate.is_link(c, CASE WHEN p.child ? 'key' THEN f.path ELSE '0' END::smallint, CASE WHEN p.parent ? 'key' THEN t.path ELSE '0' END::smallint)
			AND EXISTS (SELECT FROM pg_trigger g WHERE g.tgconstraint = c.oid)
			AND NOT quorate.is_far(c) AND quorate.is_named_in(c.oid, tables #> '{0,far}') IS NOT TRUE
		ORDER BY c.conrelid::regclass::text, c.conname
	LOOP
		BEGIN
			PERFORM quorate.check_linked_rows(r.oid, r.child_key, r.parent_key);
		EXCEPTION WHEN foreign_key_violation THEN
			GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
			foreign_key := r.oid;
			obstacle := ROW('23503', format('rows of %s refer by foreign key "%s" to rows of %s with another key', r.child, r.conname, r.parent), detail,
				format('Change those whose %s differs from their parent''s %s, or drop the foreign key.', r.child_name, r.parent_name))::quorate.obstacle;
			RETURN NEXT;
		END;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.crossing_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL
BEGIN ATOMIC
	SELECT (x.obstacle).* FROM quorate.crossed_keys(tables) x;
END;

-- With REPLICA IDENTITY FULL, PostgreSQL would refuse each change of such a table.
CREATE FUNCTION quorate.identity_obstacles(target regclass, places jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT '55000', format('cannot move %s', target), 'It has a virtual column, and its replica identity lacks the key.',
		'Create a unique index on its primary key and the key, and use ALTER TABLE ... REPLICA IDENTITY USING INDEX.'
	WHERE EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attgenerated = 'v')
		AND NOT quorate.index_has_keys(pg_get_replica_identity_index(target), places)
	UNION ALL
	-- It gets REPLICA IDENTITY FULL, and PostgreSQL would then refuse to update it.
	SELECT '55000', format('cannot move %s', target), format('The publication "%s" leaves out some of its columns, and its replica identity lacks the key.', p.pubname),
		'Publish all columns. Or create a unique index on its primary key and the key, and use ALTER TABLE ... REPLICA IDENTITY USING INDEX.'
	FROM pg_publication p
	WHERE (p.pubupdate OR p.pubdelete) AND p.pubname !~ '^quorate_' AND CASE
		WHEN quorate.index_has_keys(pg_get_replica_identity_index(target), places) THEN false
		WHEN EXISTS (
			SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid AND r.prattrs IS NOT NULL
				AND (r.prrelid = target OR r.prrelid IN (SELECT a.relid FROM pg_partition_ancestors(target) a))) THEN true
		WHEN to_jsonb(p)->>'pubgencols' = 'n' AND EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attgenerated = 's') THEN EXISTS (
			SELECT FROM pg_get_publication_tables(p.pubname) t
			WHERE t.relid = target OR t.relid IN (SELECT a.relid FROM pg_partition_ancestors(target) a)) END;
END;

-- Updates the extension quorate_sharding from 1.3 to 1.4.

-- What earlier releases have created follows the same rules as everything else.
DROP FUNCTION quorate.export_first_objects, quorate.import_first_objects;
DROP TABLE quorate.first_objects;

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text, nullable boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r quorate.user_relations;
	k pg_attribute;
BEGIN
	SELECT * INTO r FROM quorate.user_relations u WHERE u.oid = target AND u.relkind IN ('r', 'p');
	IF NOT FOUND THEN
		RAISE wrong_object_type USING MESSAGE = format('%s is not an ordinary or partitioned table that all shards have', target);
	END IF;
	IF (r.kind, quorate.placing_column(quorate.place_of(target))::text) IS NOT DISTINCT FROM (new_kind, key_name)
		AND (nullable OR r.key IS NULL OR quorate.is_never_null(target, r.key)) THEN
		RETURN;
	END IF;
	PERFORM quorate.require_empty(target);
	SELECT * INTO k FROM pg_attribute a WHERE a.attrelid = target AND a.attname = key_name AND a.attnum > 0;
	IF new_kind = 'sharded' AND NOT FOUND THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, key_name);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, new_kind, NULL, k.attnum, quorate.key_type(k.atttypid, k.attcollation));

	-- A column that follows may be null.
	IF NOT nullable AND NOT k.attnotnull AND (SELECT bool_or(b.is_whole) AND NOT bool_or(b.is_key) FROM quorate.parents_by(target, k.attnum) b) IS NOT TRUE THEN
		PERFORM quorate.run_as_owner(target, format('ALTER TABLE %s ALTER %I SET NOT NULL', target, key_name));
	END IF;
	PERFORM quorate.convert_table(target);
	PERFORM quorate.make_logged(target);
	-- Its valid foreign keys are validated again in a new place, and may be near there.
	DELETE FROM quorate.far_keys f WHERE target IN (f.relation, f.parent) AND r.key_name IS DISTINCT FROM coalesce(key_name, '')
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE (c.conrelid, c.confrelid, c.conkey) = (f.relation, f.parent, f.columns) AND NOT c.convalidated);
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name, nullable) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE OR REPLACE FUNCTION quorate.update_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT g.relation FROM quorate.guards g
		WHERE g.relation = ANY (scope) AND g.key IS DISTINCT FROM (SELECT w.key FROM quorate.wanted_guards w WHERE w.relation = g.relation)
	LOOP
		PERFORM quorate.drop_guards(ARRAY[r.relation]);
	END LOOP;
	FOR r IN
		SELECT w.relation::regclass, (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.relation AND a.attnum = w.key) AS key
		FROM quorate.wanted_guards w WHERE w.relation = ANY (scope) AND NOT quorate.has_guard(w.relation, w.key)
	LOOP
		PERFORM quorate.unguarded(format('CREATE TRIGGER "Quorate_ConstraintTrigger_here" AFTER INSERT OR UPDATE ON %s FOR EACH ROW '
			'WHEN (NOT quorate.here(NEW.tableoid, NEW.%I)) EXECUTE FUNCTION quorate.refuse_row()', r.relation, r.key));
		PERFORM quorate.hide_trigger(r.relation, 'Quorate_ConstraintTrigger_here');
	END LOOP;
	PERFORM quorate.unguarded(format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER %I', g.tgrelid::regclass, g.tgname))
	FROM pg_trigger g
	WHERE g.tgrelid = ANY (scope) AND g.tgisinternal AND g.tgenabled <> 'A' AND g.tgfoid >= 16384
		AND (SELECT p.pronamespace = 'quorate'::regnamespace FROM pg_proc p WHERE p.oid = g.tgfoid);
END
$$;

CREATE OR REPLACE FUNCTION quorate.convert_table(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	family oid[];
BEGIN
	IF EXISTS (SELECT FROM quorate.guard_constraints c WHERE c.relation = target AND NOT c.is_inherited) THEN
		PERFORM quorate.unguarded(format('LOCK %s', target));
		family := ARRAY(
			WITH RECURSIVE f (member) AS (SELECT target::oid UNION SELECT i.inhrelid FROM f JOIN pg_inherits i ON i.inhparent = f.member) TABLE f);
		PERFORM quorate.unguarded(format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS quorate_here', target));
		PERFORM quorate.update_guards(family);
	END IF;
	PERFORM quorate.update_defaults(ARRAY[target::oid]);
	PERFORM quorate.make_logged(target) WHERE NOT quorate.stays_unlogged(target);
END
$$;

CREATE OR REPLACE FUNCTION quorate.foreign_key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT c.conname, f.oid::regclass AS source, f.kind AS source_kind, t.oid::regclass AS target, t.kind AS target_kind
		FROM pg_constraint c, quorate.user_relation(c.conrelid) f, quorate.user_relation(c.confrelid) t
		WHERE c.conrelid = ANY (scope) AND c.contype = 'f' AND t.kind <> 'reference' AND NOT quorate.is_far(c)
			AND (f.place = t.place OR (f.key_type = t.key_type
				AND (array_position(c.conkey, f.key) = array_position(c.confkey, t.key)
					OR quorate.is_link(c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))))) IS NOT TRUE
		ORDER BY c.conparentid <> 0
	LOOP
		RETURN NEXT ROW('42P16', format('foreign key "%s" of %s could refer to a row on another shard', r.conname, r.source),
			format('%s is a %s table, and %s is a %s table.', r.source, r.source_kind, r.target, r.target_kind),
			CASE WHEN (r.source_kind, r.target_kind) = ('reference', 'sharded')
			THEN format('Every shard has all rows of %1$s, but only some of %2$s. Keep the column without a foreign key, '
				'or store the link in a table that is sharded like %2$s.', r.source, r.target)
			WHEN (r.source_kind, r.target_kind) = ('single', 'sharded')
			THEN format('If each row of %1$s belongs to one tenant, shard it like %2$s, or let it follow that table. '
				'Otherwise keep the column without a foreign key, or store the link in a table that is sharded like %2$s.', r.source, r.target)
			ELSE format('If %1$s is small and seldom written, make it a reference table first: "quorate move %1$s --reference". '
				'Otherwise shard both tables together, by keys that are equal in a row and its parent, or let one follow the other. '
				'A migration that makes a table should add the foreign keys before the rows.', r.target) END)::quorate.obstacle;
	END LOOP;

	RETURN QUERY
	SELECT '42P16', format('%s follows %s, and needs its foreign key to that table', t.relation, t.parent), NULL::text,
		'Drop it through a gateway. Or add it again in the same transaction, '
			'or first give the table another place with "quorate move".'
	FROM quorate.without_parent(scope) t;

	RETURN QUERY SELECT * FROM quorate.policy_obstacles(scope);
END
$$;

CREATE OR REPLACE FUNCTION quorate.hidden_query_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	-- A gateway plans the rules of a view that reads sharded tables, so those are allowed.
	FOR r IN
		SELECT w.rulename, w.ev_class::regclass AS owner, t.*
		FROM pg_rewrite w, quorate.user_relation(w.ev_class) u, LATERAL (
			SELECT x, 'sharded' FROM quorate.sharded_tables_in(concat(w.ev_qual, w.ev_action, ':relid ', w.ev_class)) x
			UNION ALL SELECT w.ev_class::regclass, u.kind WHERE u.kind = 'reference') t (relation, kind)
		WHERE w.ev_class = ANY (scope) AND w.ev_type <> '1'
			AND NOT (u.kind = 'view' AND EXISTS (SELECT FROM quorate.sharded_tables_in(':relid ' || w.ev_class)))
	LOOP
		RETURN NEXT ROW('0A000', format('rule "%s" on %s cannot use the %s table %s', r.rulename, r.owner, r.kind, r.relation),
			'It would see only what one shard has.', 'Use a trigger instead of the rule.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT g.tgname, u.oid::regclass AS relation, p.oid::regprocedure AS function
		FROM pg_trigger g CROSS JOIN quorate.user_relation(g.tgrelid) u JOIN pg_proc p ON p.oid = g.tgfoid
		LEFT JOIN quorate.functions f ON f.function = g.tgfoid
		WHERE g.tgrelid = ANY (scope) AND NOT g.tgisinternal AND u.kind = 'reference'
			AND p.provolatile <> 'i' AND f.function IS NULL AND NOT quorate.is_plain_trigger(p.oid)
			-- An AFTER trigger fires on only one shard.  Any other must use nothing but its row.
			AND g.tgtype & 2 <> 0 AND EXISTS (SELECT FROM quorate.uses_of(p.oid) x WHERE x.act NOT IN ('assign', 'role')
				AND (x.act, x.name) <> ('varies', 'clock_timestamp'))
	LOOP
		RETURN NEXT ROW('0A000', format('trigger "%s" could make the copies of the reference table %s differ', r.tgname, r.relation),
			NULL,
			format('Make it an AFTER trigger. Or, if its function does the same on all shards, run SELECT quorate.shard_function(%L, NULL).', r.function))::quorate.obstacle;
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.update_far_keys(scope oid[]) RETURNS oid[]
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

CREATE OR REPLACE FUNCTION quorate.update_null_guards(scope oid[], is_trusted boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN SELECT * FROM quorate.wrong_null_guards(scope) w ORDER BY w.relation::text COLLATE "C" LOOP
		IF NOT is_trusted AND EXISTS (SELECT FROM quorate.held h WHERE h.relation = r.relation) THEN
			CONTINUE WHEN r.wanted IS NULL;
			RAISE object_in_use USING MESSAGE = format('cannot change where the nulls of %s belong while a workflow moves its rows', r.relation),
				HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
		END IF;
		PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, r.relation)) FROM quorate.null_guards g WHERE g.relation = r.relation;
		CONTINUE WHEN r.wanted IS NULL;
		PERFORM quorate.unguarded(format('CREATE TRIGGER "Quorate_ConstraintTrigger_null" AFTER INSERT OR UPDATE ON %s FOR EACH ROW '
			'WHEN (NOT quorate.here_if_null(NEW.tableoid, NEW.%I)) EXECUTE FUNCTION quorate.refuse_null_row()', r.relation, a.attname))
		FROM pg_attribute a WHERE a.attrelid = r.relation AND a.attnum = r.wanted;
		PERFORM quorate.hide_trigger(r.relation, 'Quorate_ConstraintTrigger_null');
		CONTINUE WHEN is_trusted OR NOT r.follows OR NOT quorate.has_misplaced_nulls(r.relation, r.wanted);
		IF NOT quorate.deal_again(r.relation) THEN
			RAISE feature_not_supported USING MESSAGE = format('cannot move the rows of %s that have no parent to one shard', r.relation),
				DETAIL = 'They must be there once another foreign key links their table to a sharded one.',
				HINT = 'Add that foreign key in a statement of its own, through a gateway.';
		END IF;
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.place_again(lost oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	moving oid[] := quorate.tables_below(lost);
	singles oid[] := '{}';
	family oid[];
	was quorate.tables;
	choice record;
BEGIN
	IF NOT quorate.take_along(lost) THEN
		RAISE feature_not_supported USING MESSAGE = format('%s loses its parent, but this statement cannot move its rows', lost[1]::regclass),
			HINT = 'Use ALTER TABLE or DROP TABLE, through a gateway. Or first give it another place with "quorate move".';
	END IF;
	-- Each round places one table, and none needs a second.
	FOR round IN 1..cardinality(moving) LOOP
		SELECT t.* INTO was FROM (SELECT * FROM quorate.without_parent(moving) UNION ALL SELECT * FROM quorate.without_key(moving)) t
		ORDER BY EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = t.relation), t.relation::text COLLATE "C" LIMIT 1;
		EXIT WHEN NOT FOUND;
		SELECT * INTO choice FROM quorate.column_without_parent(was, moving);
		family := ARRAY(
			WITH RECURSIVE f (id) AS (SELECT was.relation::oid UNION SELECT i.inhrelid FROM f JOIN pg_inherits i ON i.inhparent = f.id) TABLE f);
		IF choice.name IS NULL THEN
			DELETE FROM quorate.tables t WHERE t.relation = ANY (family);
			singles := singles || family;
			CONTINUE;
		END IF;
		UPDATE quorate.tables t SET (key, key_type, follows, parent, referenced) = (a.attnum, quorate.key_type(a.atttypid, a.attcollation), NULL, NULL, NULL)
		FROM pg_attribute a WHERE t.relation = ANY (family) AND a.attrelid = t.relation AND a.attname = choice.name;
		-- Parents come before their followers, which take the type of the key from them.
		PERFORM quorate.place_by_parent(b.id, false) FROM unnest(quorate.tables_below(family)) b (id);
		PERFORM quorate.forget_keys(quorate.tables_below(family)) WHERE NOT choice.keeps_keys;
	END LOOP;
	-- Otherwise such a key would copy the single table to all shards.
	PERFORM quorate.mark_far(ARRAY(
		SELECT c.oid FROM pg_constraint c JOIN quorate.tables t ON t.relation IN (c.conrelid, c.confrelid) AND t.kind = 'sharded'
		WHERE c.contype = 'f' AND ARRAY[c.conrelid, c.confrelid] && singles)) WHERE singles <> '{}' AND quorate.may_become_far();
	RETURN quorate.with_parents(quorate.with_referrers(moving));
END
$$;

CREATE OR REPLACE FUNCTION quorate.place_parentless(scope oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	lost oid[] := ARRAY(
		SELECT t.relation FROM quorate.without_parent(scope || ARRAY(SELECT f.relation::oid FROM quorate.tables f WHERE f.parent = ANY (scope))) t
		JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
		WHERE a.attisdropped OR NOT EXISTS (SELECT FROM pg_attribute r WHERE r.attrelid = t.parent AND r.attnum = t.referenced AND NOT r.attisdropped)
			OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.relation AND i.indisexclusion)
		ORDER BY t.relation::text COLLATE "C");
BEGIN
	-- If no rows can move now, quorate.key_obstacles() refuses it.
	lost := lost || ARRAY(SELECT t.relation::oid FROM (SELECT * FROM quorate.without_key(scope) OFFSET 0) t WHERE quorate.deal_again(t.relation));
	RETURN CASE WHEN lost = '{}' THEN lost ELSE quorate.place_again(lost) END;
END
$$;

CREATE OR REPLACE FUNCTION quorate.definitions_of(scope oid[]) RETURNS TABLE (relation oid, line text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid, l.line FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace, LATERAL (
		SELECT (nspname, relname, relkind, kind, place, key)::text FROM quorate.user_relations u WHERE u.oid = c.oid
		UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
			FROM pg_type t WHERE t.oid = ANY (ARRAY[c.reltype, (SELECT e.typarray FROM pg_type e WHERE e.oid = c.reltype)])
		UNION ALL SELECT (c.reltype, a.attnum, a.attname, a.atttypid, a.atttypmod, a.attnotnull, a.atthasdef, a.attidentity)::text
			FROM pg_attribute a WHERE a.attrelid = c.oid AND c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
		-- Each shard drops "quorate_here" by itself, in quorate.convert_table().
		UNION ALL SELECT (k.conrelid::regclass, k.contypid, k.conname, k.contype, k.conkey)::text
			FROM pg_constraint k WHERE k.conrelid = c.oid AND k.conname <> 'quorate_here'
		UNION ALL SELECT ('far'::text, k.relation, k.columns)::text FROM quorate.far_keys k WHERE k.relation = c.oid
		OFFSET 0) l (line)
	WHERE c.oid = ANY (scope);
END;

CREATE OR REPLACE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.keep_growth_out();
	RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;
END
$$;

CREATE OR REPLACE FUNCTION quorate.replace_guards(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	tables oid[] := ARRAY(
		SELECT h.relation FROM quorate.held h WHERE h.move = id AND h.places->'old'->'key' IS DISTINCT FROM h.places->'new'->'key');
BEGIN
	LOOP
		PERFORM quorate.convert_table(c.relation) FROM quorate.guard_constraints c WHERE c.relation = ANY (tables) AND NOT c.is_inherited;
		EXIT WHEN NOT FOUND;
	END LOOP;
	PERFORM quorate.update_guards(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	PERFORM quorate.update_null_guards(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id), true);
END
$$;

CREATE OR REPLACE FUNCTION quorate.switch_tables(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	-- A reshard changes only ranges.
	changed oid[] := ARRAY(
		SELECT h.relation FROM quorate.held h WHERE h.move = id AND (h.places->'old') - 'rows' <> (h.places->'new') - 'rows');
	around oid[];
	-- Writing to the catalogs removes this row.
	sums quorate.described_sums := (SELECT s FROM quorate.described_sums s);
	-- These keep their files, because this transaction has moved their rows (services/materializer/src/shards/carry.ts).
	carried oid[] := nullif(current_setting('quorate_stream.carried', true), '');
BEGIN
	-- Otherwise the few rows of such a shadow would replace the whole table.  Only home's plan is kept up to date.
	IF carried IS NULL AND EXISTS (
		SELECT FROM quorate.moves m, quorate.shard h WHERE m.id = switch_tables.id AND m.plan->'carried' <> '[]' AND h.name = h.home) THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = 'the rows that change their shard have not been carried, so the reshard cannot switch';
	END IF;
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.replication_obstacles(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id),
		NOT EXISTS (SELECT FROM quorate.held h WHERE h.move = id AND h.places->'new' ? 'alter')) o));
	PERFORM quorate.drop_guards(changed);
	PERFORM quorate.alter_tables(id, side);
	UPDATE quorate.tables t SET moved_by = pg_current_xact_id() FROM quorate.held h WHERE h.move = id AND h.relation = t.relation;
	-- A database without shards has one place, without a name.
	PERFORM quorate.set_table_place(h.relation, CASE WHEN quorate.map_version() IS NULL THEN '{"kind": "single", "shard": ""}' ELSE h.places->side END)
	FROM quorate.held h WHERE h.relation = ANY (changed);
	FOR r IN
		SELECT h.relation, h.shadow, h.places->CASE side WHEN 'old' THEN 'new' ELSE 'old' END AS other
		FROM quorate.held h WHERE h.move = id AND h.shadow IS NOT NULL
	LOOP
		PERFORM quorate.exchange(r.relation, r.shadow) WHERE r.relation <> ALL (coalesce(carried, '{}'));
		PERFORM quorate.guard_shadow(r.shadow, r.other);
	END LOOP;
	UPDATE quorate.held h SET shadow = h.spare, spare = h.shadow WHERE h.move = id AND h.spare IS NOT NULL;
	PERFORM quorate.update_probes(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	UPDATE quorate.shard SET version = version + 1;
	PERFORM quorate.replace_guards(id, side);
	-- ALTER TABLE has made its foreign keys again.  Other links were checked when the move began, so this reads no rows.
	IF changed <> '{}' THEN
		changed := changed || quorate.mark_far(quorate.foreign_keys_named((SELECT m.plan #> '{tables,0,far}' FROM quorate.moves m WHERE m.id = switch_tables.id)));
		around := quorate.tables_around(id) || quorate.with_parents(changed);
		PERFORM quorate.update_links(around, EXISTS (SELECT FROM quorate.held h WHERE h.move = id AND h.places->side ? 'alter'));
		PERFORM quorate.check_links(around);
	END IF;
	IF sums IS NOT NULL THEN
		INSERT INTO quorate.described_sums SELECT sums.* ON CONFLICT DO NOTHING;
		PERFORM quorate.describe_relations(quorate.with_referrers(changed) ||
			quorate.users_of(array_fill('pg_class'::regclass::oid, ARRAY[cardinality(changed)]), changed, true));
	END IF;
	PERFORM quorate.announce_shard();
END
$$;

CREATE OR REPLACE FUNCTION quorate.decide(id text, begun_ms bigint, participants text[], proof text DEFAULT NULL) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_record_decision';

-- End of the copied functions.

DROP FUNCTION quorate.nullable_obstacles, quorate.record_decision;

-- The digest no longer has a line for each table's guard, so the stored hashes are outdated.  The next definition writes them again.
DROP TABLE quorate.copied_guards;
DELETE FROM quorate.described_sums;

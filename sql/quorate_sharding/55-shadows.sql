-- pg_dump leaves out what belongs to an extension.
CREATE FUNCTION quorate.hide(relation regclass) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded('ALTER EXTENSION quorate_sharding ADD TABLE ' || relation::text);

-- Anybody can make a view on it, or a column of its type.
CREATE FUNCTION quorate.drop_hidden(relation regclass) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded('ALTER EXTENSION quorate_sharding DROP TABLE ' || relation::text || '; DROP TABLE ' || relation::text || ' CASCADE');

-- A switch scans no rows.  It relies on this constraint, which each row of a shadow has passed.  A trial has no "rows".
CREATE FUNCTION quorate.guard_shadow(shadow regclass, place jsonb) RETURNS void
LANGUAGE SQL SET client_min_messages = warning
RETURN quorate.unguarded(format(
	'ALTER TABLE %s DROP CONSTRAINT IF EXISTS belongs_here, ADD CONSTRAINT belongs_here CHECK ((%s) IS TRUE) NOT VALID',
	shadow, coalesce(place->>'rows', 'false')));

-- Gives a shadow the copy of an index, unless it has it.
CREATE FUNCTION quorate.index_shadow(index regclass, shadow regclass, is_unique boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	name text := (SELECT c.relname || '_' || index::oid FROM pg_class c WHERE c.oid = shadow);
BEGIN
	IF to_regclass('quorate.' || name) IS NULL THEN
		PERFORM quorate.copy_index(index, shadow, name, is_unique);
	END IF;
END
$$;

-- A stream needs an index to find rows, also by their parents.  Converted values need all: two of them may have become equal.  Otherwise an index
-- without the keys isn't unique: one stream may bring a value before another has removed it.
CREATE FUNCTION quorate.add_shadow(target regclass, name name, with_all_indexes boolean, places jsonb DEFAULT '{}') RETURNS regclass
LANGUAGE plpgsql
AS $$
DECLARE
	shadow regclass := quorate.make_shadow(target, name);
BEGIN
	PERFORM quorate.hide(shadow);
	-- For pg_stats, which shows values.  A stream acts as the owner, and isn't forced.
	UPDATE pg_class s SET relrowsecurity = c.relrowsecurity, relforcerowsecurity = c.relforcerowsecurity
	FROM pg_class c WHERE c.oid = target AND s.oid = shadow;
	UPDATE pg_attribute s SET attstattarget = a.attstattarget, attoptions = a.attoptions
	FROM pg_attribute a WHERE a.attrelid = target AND s.attrelid = shadow AND s.attnum = a.attnum AND a.attnum > 0;
	PERFORM quorate.index_shadow(i.indexrelid, shadow,
		i.indisunique AND i.indimmediate AND NOT i.indisexclusion AND (with_all_indexes OR quorate.index_has_keys(i.indexrelid, places)))
	FROM pg_index i, pg_get_replica_identity_index(target) identifying
	WHERE i.indrelid = target AND (with_all_indexes OR i.indexrelid = identifying
		OR i.indkey[0] = quorate.column_number(target, (places #>> '{new,follows,column}')::name)
		OR (i.indisprimary AND (identifying IS NULL OR NOT quorate.index_has_keys(identifying, places))));
	-- A publication FOR ALL TABLES covers it, and then its rows can be changed only with a replica identity.
	IF NOT with_all_indexes THEN
		UPDATE pg_index SET indisreplident = true WHERE indexrelid = (
			SELECT min(i.indexrelid) FROM pg_index i WHERE i.indrelid = shadow AND i.indisunique AND i.indpred IS NULL AND i.indexprs IS NULL
				AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = ANY (i.indkey) AND (NOT a.attnotnull OR a.attgenerated <> '')));
		UPDATE pg_class SET relreplident = CASE WHEN FOUND THEN 'i' ELSE 'f' END::"char" WHERE oid = shadow;
	END IF;
	RETURN shadow;
END
$$;

-- It parses constraints and indexes again, which runs what their owner has put there.
CREATE FUNCTION quorate.alter_columns(target regclass, commands text) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded(format('SELECT quorate.run_as_owner(%L, %L)', target, format('ALTER TABLE %s %s', target, commands)));

-- "shadow_name" is null if this shard has the same rows on both sides.  "is_source": a stream reads the table here.
CREATE FUNCTION quorate.hold_table(id text, target regclass, places jsonb, shadow_name name, spare_name name, is_source boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	shadow regclass;
	spare regclass;
	identity text;
BEGIN
	-- An index may be being built CONCURRENTLY.
	EXECUTE format('LOCK ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', target);
	PERFORM quorate.refuse(ARRAY(
		SELECT o FROM quorate.table_obstacles(target) o
		UNION ALL SELECT o FROM quorate.replication_obstacles(ARRAY[target], (places->'new' ? 'alter') IS NOT TRUE) o));
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.identity_obstacles(target, places) o));
	IF shadow_name IS NOT NULL THEN
		shadow := quorate.add_shadow(target, shadow_name, spare_name IS NOT NULL, places);
		PERFORM quorate.guard_shadow(shadow, places->'new');
	END IF;
	-- Only ALTER TABLE knows what becomes of the indexes, so it must find them all.
	IF spare_name IS NOT NULL THEN
		spare := quorate.add_shadow(target, spare_name, true, places);
		-- ALTER TABLE would check the converted values, and the switch does not.
		PERFORM quorate.alter_columns(copy, format('ADD CONSTRAINT %I %s', c.conname, pg_get_constraintdef(c.oid)))
		FROM pg_constraint c, unnest(ARRAY[shadow, spare]) copy
		WHERE c.conrelid = target AND c.contype IN ('c', 'n') AND c.convalidated AND c.conname <> 'quorate_here'
			AND c.conkey && (0::smallint || ARRAY(
				SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND places->'new'->'conversions' ? a.attname));
		-- PostgreSQL 17 has no constraint for NOT NULL.
		PERFORM quorate.alter_columns(copy, format('ALTER %I SET NOT NULL', a.attname))
		FROM pg_attribute a, unnest(ARRAY[shadow, spare]) copy
		WHERE a.attrelid = target AND a.attnotnull AND places->'new'->'conversions' ? a.attname
			AND NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'n' AND c.conkey[1] = a.attnum);
		PERFORM quorate.alter_columns(shadow, places->'new'->>'alter');
	END IF;

	-- One whose index lacks a key is left to quorate.watch_table().
	SELECT CASE c.relreplident WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END INTO identity
	FROM pg_class c WHERE c.oid = target AND is_source AND c.relreplident <> 'f' AND pg_get_replica_identity_index(target) IS NULL;
	IF FOUND THEN
		PERFORM quorate.unguarded(format('ALTER TABLE %s REPLICA IDENTITY FULL', target));
	END IF;
	INSERT INTO quorate.held VALUES (target, id, places, shadow, spare, identity, quorate.premises_of(target, places));
END
$$;

-- Gives the tables the columns of that side.  That takes no time, because their spares have their rows meanwhile.
CREATE FUNCTION quorate.alter_tables(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	tables oid[] := ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id AND h.places->side ? 'alter');
	foreign_keys text[];
BEGIN
	-- They would be checked against the empty tables.  ALTER TABLE makes them again, so only their names last.
	WITH suspended AS (
		UPDATE pg_constraint c SET convalidated = false WHERE c.confrelid = ANY (tables) AND c.convalidated AND c.conparentid = 0 RETURNING c.*)
	SELECT array_agg((s.conrelid, s.conname)::text) INTO foreign_keys FROM suspended s;

	PERFORM quorate.exchange(h.relation, h.spare) FROM quorate.held h WHERE h.move = id AND h.spare IS NOT NULL;
	PERFORM quorate.alter_columns(h.relation, h.places->side->>'alter') FROM quorate.held h
	WHERE h.relation = ANY (tables) AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = h.relation AND i.inhparent = ANY (tables));

	WITH RECURSIVE keys (key) AS (
		SELECT c.oid FROM pg_constraint c WHERE c.confrelid = ANY (tables) AND (c.conrelid, c.conname)::text = ANY (foreign_keys)
		UNION SELECT c.oid FROM pg_constraint c JOIN keys k ON c.conparentid = k.key)
	UPDATE pg_constraint c SET convalidated = true FROM keys k WHERE c.oid = k.key;
END
$$;

-- The tables have the places of that side.  Those whose key has changed lose a constraint of version 1.0, too.
CREATE FUNCTION quorate.replace_guards(id text, side text) RETURNS void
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

CREATE FUNCTION quorate.carry_rows("table" regclass, shadow regclass, leaving tid[]) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_carry_rows';

-- This shard's part of a switch.  The shadows have the rows of that side, and get those of the other.
CREATE FUNCTION quorate.switch_tables(id text, side text) RETURNS void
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

-- Removes all that a move has made on this shard.  Its tables keep the side that serves.
CREATE FUNCTION quorate.drop_move_objects(id text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	r quorate.held;
	around oid[] := quorate.tables_around(id);
BEGIN
	PERFORM quorate.unguarded(format('DROP PUBLICATION quorate_%1$s_old, quorate_%1$s_new', id));
	PERFORM quorate.drop_hidden(('quorate.ledger_' || id)::regclass);
	-- What is null is left out.
	FOR r IN DELETE FROM quorate.held h WHERE h.move = id RETURNING h.* LOOP
		PERFORM quorate.drop_hidden(r.shadow), quorate.drop_hidden(r.spare);
		PERFORM quorate.unguarded('ALTER TABLE ' || r.relation || ' REPLICA IDENTITY ' || r.identity);
	END LOOP;
	PERFORM quorate.update_links(around);
END
$$;

CREATE FUNCTION quorate.end_move(id text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	DELETE FROM quorate.moves m WHERE m.id = end_move.id;
	IF FOUND THEN
		PERFORM quorate.drop_move_objects(id);
	END IF;
END
$$;

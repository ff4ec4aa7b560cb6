-- Updates the extension quorate_sharding from 1.1 to 1.2.

-- The planner puts these in the place of PostgreSQL's functions.  With "own", an id is the one that xmin has on this shard.
CREATE FUNCTION quorate.shared_pg_current_xact_id(own boolean) RETURNS xid8
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_xact_id_if_assigned(own boolean) RETURNS xid8
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current(own boolean) RETURNS bigint
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current_if_assigned(own boolean) RETURNS bigint
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_snapshot() RETURNS pg_snapshot
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current_snapshot() RETURNS txid_snapshot
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_xact_status(xid8) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_status(bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.version_at_home(own xid, relation oid, place tid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_version_at_home';
CREATE FUNCTION quorate.shared_pg_current_wal_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_wal_flush_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_wal_insert_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_logical_emit_message(transactional boolean, prefix text, message text, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_logical_emit_message(transactional boolean, prefix text, message bytea, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_create_logical_replication_slot(slot_name name, plugin name, temporary boolean DEFAULT false,
	twophase boolean DEFAULT false, failover boolean DEFAULT false, OUT slot_name name, OUT lsn pg_lsn) RETURNS record
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_drop_replication_slot(name) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';

CREATE FUNCTION quorate.fetched_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_fetched_xid';
CREATE FUNCTION quorate.top_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_top_xid';

CREATE FUNCTION quorate.export_held_snapshot() RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_export_held_snapshot';

-- At home.  Unlike quorate.feed_slots(), any role may ask.
CREATE FUNCTION quorate.has_feeds() RETURNS boolean
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN EXISTS (SELECT FROM quorate.live_feeds);

-- At home: the id of a gateway's transaction whose connection is busy.  Null if it has none yet.
CREATE FUNCTION quorate.id_of_branch(branch text) RETURNS bigint
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT n.next + (a.backend_xid::text::bigint - n.next % 4294967296 + 6442450944) % 4294967296 - 2147483648
	FROM pg_stat_activity a, (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint) n (next)
	WHERE a.backend_xid IS NOT NULL AND a.leader_pid IS NULL AND quorate.branch_of(a.pid) = branch LIMIT 1);

-- The values of an ordered sequence rise over all shards, because home draws each of them when it is needed.
CREATE FUNCTION quorate.order_sequence(sequence regclass, ordered boolean DEFAULT true) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_order_sequence';

CREATE FUNCTION quorate.is_ordered(sequence regclass) RETURNS boolean
LANGUAGE SQL STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN EXISTS (SELECT FROM quorate.tables t JOIN pg_sequence s ON s.seqrelid = t.relation WHERE t.relation = sequence);

-- An ordered sequence has a row in quorate.tables, which says what holds for every sequence: it is single, at home.
-- So the choice goes with the map to a new shard and through a major upgrade, and earlier releases can read that map.
CREATE FUNCTION quorate.set_ordered(target regclass, ordered boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.user_relations u WHERE u.oid = target AND u.relkind = 'S') THEN
		RAISE wrong_object_type USING MESSAGE = format('%s is not a sequence that all shards have', target),
			HINT = 'pg_get_serial_sequence(table, column) gives the sequence of a column.';
	END IF;
	IF ordered AND (SELECT s.seqcache > 1 FROM pg_sequence s WHERE s.seqrelid = target) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('%s cannot be ordered while each connection caches its values', target),
			HINT = format('First run ALTER SEQUENCE %s CACHE 1.', target);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables SELECT target, 'single', h.home FROM quorate.shard h WHERE ordered;
	PERFORM quorate.drop_blocks(target);
END
$$;

-- Only for gateways, at home.
CREATE FUNCTION quorate.draws(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_draws';

REVOKE ALL ON FUNCTION quorate.set_ordered FROM PUBLIC;

CREATE FUNCTION quorate.carry_rows("table" regclass, shadow regclass, leaving tid[]) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_carry_rows';
REVOKE ALL ON FUNCTION quorate.carry_rows FROM PUBLIC;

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
	-- An earlier release would take the few rows of such a shadow for the whole table.  Only home's plan is kept up to date.
	IF carried IS NULL AND EXISTS (
		SELECT FROM quorate.moves m, quorate.shard h WHERE m.id = switch_tables.id AND m.plan->'carried' <> '[]' AND h.name = h.home) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = 'a later release has begun this reshard, so this one cannot switch it: cancel or complete the workflow';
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
GRANT EXECUTE ON FUNCTION
	quorate.shared_pg_current_xact_id, quorate.shared_pg_current_xact_id_if_assigned,
	quorate.shared_txid_current, quorate.shared_txid_current_if_assigned,
	quorate.shared_pg_current_snapshot, quorate.shared_txid_current_snapshot,
	quorate.shared_pg_xact_status, quorate.shared_txid_status, quorate.version_at_home, quorate.fetched_xid,
	quorate.shared_pg_current_wal_lsn, quorate.shared_pg_current_wal_flush_lsn, quorate.shared_pg_current_wal_insert_lsn,
	quorate.shared_pg_logical_emit_message(boolean, text, text, boolean), quorate.shared_pg_logical_emit_message(boolean, text, bytea, boolean),
	quorate.shared_pg_create_logical_replication_slot, quorate.shared_pg_drop_replication_slot,
	quorate.top_xid, quorate.export_held_snapshot, quorate.has_feeds, quorate.id_of_branch,
	quorate.order_sequence, quorate.is_ordered, quorate.draws
TO PUBLIC;

-- This changes no right, but it makes all sessions plan their prepared statements again, now with the substitutes.
GRANT USAGE ON SCHEMA quorate TO CURRENT_USER;

/*
 * Far foreign keys, as the map sees them.  A row may refer by such a key to a row
 * on any shard.  39-far-keys.sql decides which keys are far.
 */

-- A key is known by its columns, so it stays far when it is renamed, or when a change of a type creates it anew.  Each
-- constraint that PostgreSQL derives for a partition has a row.  extension/src/sharding/far/far_keys.c reads it by column numbers.
CREATE TABLE quorate.far_keys (
	relation regclass,
	parent regclass,
	columns smallint[],
	PRIMARY KEY (relation, parent, columns));

CREATE FUNCTION quorate.is_far(c pg_constraint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM quorate.far_keys k WHERE k.relation = c.conrelid AND k.parent = c.confrelid AND k.columns = c.conkey);

-- The constraint as it was declared, and all that PostgreSQL derives from it for partitions.
CREATE FUNCTION quorate.constraint_family(member oid) RETURNS SETOF pg_constraint
LANGUAGE plpgsql STABLE ROWS 3 SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	above oid := member;
	level oid[];
BEGIN
	-- A recursive query takes many times as long, because the planner expects all constraints in each family.
	WHILE above <> 0 LOOP
		level := ARRAY[above];
		SELECT c.conparentid INTO above FROM pg_constraint c WHERE c.oid = level[1];
	END LOOP;
	WHILE level <> '{}' LOOP
		RETURN QUERY SELECT * FROM pg_constraint c WHERE c.oid = ANY (level);
		level := ARRAY(SELECT c.oid FROM pg_constraint c WHERE c.conparentid = ANY (level));
	END LOOP;
END
$$;

-- "names": a list of {"table", "name"}, as the plan of a move or another shard has it.
CREATE FUNCTION quorate.foreign_keys_named(names jsonb) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT f.oid FROM jsonb_array_elements(names) n
	JOIN pg_constraint c ON c.conrelid = to_regclass(n->>'table') AND c.conname = (n->>'name')::name AND c.contype = 'f',
		quorate.constraint_family(c.oid) f);

-- Whether that list has this foreign key.  It is asked for each key of each table during the pause of a switch, so it
-- looks up only this key's family.
CREATE FUNCTION quorate.is_named_in(foreign_key oid, names jsonb) RETURNS boolean
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
	RETURN EXISTS (
		SELECT FROM quorate.constraint_family(foreign_key) f, jsonb_array_elements(names) n
		WHERE CASE WHEN (n->>'name')::name = f.conname THEN to_regclass(n->>'table') = f.conrelid END);
END
$$;

CREATE OR REPLACE FUNCTION quorate.key_path(target oid, side text DEFAULT NULL, tables jsonb DEFAULT '[]') RETURNS text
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

CREATE FUNCTION quorate.update_condition(target oid, columns smallint[], is_child boolean, with_own_rows boolean) RETURNS text
LANGUAGE SQL STABLE
RETURN (
	SELECT format('(pg_catalog.record_image_ne(ROW(%s), ROW(%s))%s)%s', a.old, a.new, CASE WHEN with_own_rows THEN ' OR pg_catalog.age(OLD.xmin) <= 0' END,
		CASE WHEN is_child THEN format(' AND pg_catalog.num_nulls(%s) = 0', a.new) END)
	FROM (
		SELECT string_agg(format('OLD.%I', p.attname), ', ' ORDER BY p.attnum), string_agg(format('NEW.%I', p.attname), ', ' ORDER BY p.attnum)
		FROM pg_attribute p WHERE p.attrelid = target AND p.attnum = ANY (columns)) a (old, new));

-- Gateways learn of the triggers of all sharded tables.
CREATE FUNCTION quorate.describe_triggers(target oid) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	ordered_on text;
	needs_whole boolean;
BEGIN
	IF NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal) THEN
		RETURN '{}';
	END IF;
	WITH triggers AS MATERIALIZED (
		SELECT g.tgtype & 1 <> 0 AS is_for_row, g.tgtype & 2 = 0 AS is_after, g.tgtype & 4 <> 0 AS is_for_insert, g.tgnewtable,
			EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid) AS is_declared, l.lanname, quorate.words_of(p.prosrc) AS words
		FROM pg_trigger g JOIN pg_proc p ON p.oid = g.tgfoid JOIN pg_language l ON l.oid = p.prolang
		WHERE g.tgrelid = target AND NOT g.tgisinternal AND NOT g.tgdeferrable AND g.tgenabled <> 'D' AND g.tgtype & 20 <> 0
			AND NOT quorate.is_plain_trigger(p.oid) AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_')),
	own_uses AS MATERIALIZED (
		SELECT t.*, n.act, translate(split_part(n.name, '.', -1), '"', '')::name AS name FROM triggers t LEFT JOIN quorate.names_in(t.words) n ON true),
	uses AS MATERIALIZED (
		TABLE own_uses
		UNION ALL
		SELECT o.is_for_row, o.is_after, o.is_for_insert, o.tgnewtable, o.is_declared, o.lanname, o.words,
			n.act, translate(split_part(n.name, '.', -1), '"', '')::name
		FROM own_uses o JOIN pg_proc p ON p.proname = o.name AND p.oid >= 16384 AND p.pronamespace <> 'quorate'::regnamespace,
			quorate.names_in(quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc))) n
		WHERE o.act = 'call' AND n.act <> 'call')
	SELECT min(CASE WHEN u.is_for_insert THEN 'insert' ELSE 'update' END),
		EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.confrelid = target AND NOT c.condeferred)
		OR EXISTS (
			SELECT FROM uses o WHERE o.is_for_insert AND (o.tgnewtable IS NOT NULL OR o.is_declared AND NOT o.is_for_row
				OR o.is_after AND o.act <> 'insert' AND o.name = (SELECT c.relname FROM pg_class c WHERE c.oid = target)))
	INTO ordered_on, needs_whole FROM uses u
	WHERE u.is_for_row AND (u.lanname <> 'plpgsql' OR 'execute' = ANY (u.words) OR (u.act, u.name) = ('call', 'pg_notify')
			OR u.act = 'call' AND EXISTS (
				SELECT FROM pg_proc p WHERE p.proname = u.name AND p.oid >= 16384 AND p.provolatile = 'v'
					AND (SELECT l.lanname NOT IN ('c', 'internal') FROM pg_language l WHERE l.oid = p.prolang))
			-- A table that doesn't exist yet counts if it is written.
			OR u.act NOT IN ('call', 'set') AND NOT coalesce((
				SELECT bool_and(EXISTS (
					SELECT FROM quorate.tables t WHERE t.relation = c.oid
						AND (t.kind = 'sharded' AND u.is_declared OR t.kind = 'reference' AND u.act IN ('read', 'read here'))))
				FROM pg_class c WHERE c.relname = u.name AND c.oid >= 16384 AND c.relpersistence <> 't'), u.act LIKE 'read%'));
	RETURN jsonb_strip_nulls(jsonb_build_object(CASE WHEN needs_whole THEN 'sortedOn' ELSE 'orderedOn' END, ordered_on,
		'statementTriggers', nullif(EXISTS (
		SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal AND g.tgtype & 1 = 0 AND g.tgtype & 24 <> 0), false)));
END
$$;

CREATE FUNCTION quorate.is_checked(foreign_key oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN (
	WITH RECURSIVE derived (id) AS (
		SELECT foreign_key
		UNION ALL
		SELECT c.oid FROM derived d, LATERAL (SELECT c.oid FROM pg_constraint c WHERE c.conparentid = d.id OFFSET 0) c)
	SELECT NOT EXISTS (
		SELECT FROM derived d, LATERAL (SELECT FROM pg_trigger g WHERE g.tgconstraint = d.id AND g.tgenabled IN ('D', 'R') OFFSET 0) g));

CREATE OR REPLACE FUNCTION quorate.describe_ids(target oid) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	ids jsonb;
	keeps_key boolean := EXISTS (SELECT FROM quorate.global_uniques(target) UNION ALL SELECT FROM quorate.valid_links(target));
	indexed smallint[] := ARRAY(
		SELECT i.indkey[0] FROM pg_index i
		WHERE i.indrelid = target AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indnkeyatts = 1 AND i.indpred IS NULL
			AND i.indkey[0] NOT IN (0, (SELECT coalesce(t.key, 0) FROM quorate.tables t WHERE t.relation = target)));
BEGIN
	IF quorate.has_heirs(target) OR NOT (keeps_key OR indexed <> '{}') THEN
		RETURN quorate.describe_triggers(target);
	END IF;
	WITH RECURSIVE chain (start, relation, number, depth) AS (
		SELECT s.columns[1], target, s.columns[1], 0 FROM (
			SELECT u.columns FROM quorate.global_uniques(target) u WHERE u.is_certain
			UNION SELECT ARRAY[unnest(indexed)]
			UNION SELECT l.conkey FROM quorate.valid_links(target) l WHERE quorate.is_checked(l.oid)) s
		WHERE cardinality(s.columns) = 1
		UNION ALL
		SELECT c.start, l.confrelid, l.confkey[1], c.depth + 1 FROM chain c, LATERAL (
			SELECT v.confrelid, v.confkey FROM quorate.valid_links(c.relation) v
			WHERE v.conkey = ARRAY[c.number] AND quorate.is_checked(v.oid) ORDER BY v.conname LIMIT 1) l
		WHERE c.depth < 8)
	SELECT jsonb_object_agg(
		(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = e.start), format('%s.%s', e.relation::regclass, e.number))
	INTO ids FROM (SELECT DISTINCT ON (c.start) * FROM chain c ORDER BY c.start, c.depth DESC) e;
	RETURN jsonb_strip_nulls(jsonb_build_object('ids', ids, 'keepsKey', nullif(keeps_key, false))) || quorate.describe_triggers(target);
END
$$;

-- The stored descriptions lack that.  The next definition writes them again.
DELETE FROM quorate.described_sums;

-- Sharded tables are logged.  The sidecar converts those that exist.
CREATE VIEW quorate.unlogged_tables AS
	SELECT t.relation::oid FROM quorate.tables t
	WHERE t.kind = 'sharded' AND (SELECT c.relkind = 'r' AND c.relpersistence = 'u' FROM pg_class c WHERE c.oid = t.relation);

CREATE FUNCTION quorate.make_logged(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	hide text;
	restore text;
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.unlogged_tables u WHERE u.relation = target) THEN
		RETURN;
	END IF;
	PERFORM quorate.unguarded(format('LOCK ONLY %s', target));
	SELECT string_agg(format('UPDATE pg_constraint SET confrelid = conrelid WHERE oid = %s;', c.oid), ''),
		string_agg(format('UPDATE pg_constraint SET confrelid = %s WHERE oid = %s;', c.confrelid, c.oid), '')
	INTO hide, restore FROM pg_constraint c JOIN pg_class p ON p.oid = c.confrelid WHERE c.conrelid = target AND p.relpersistence = 'u';
	PERFORM quorate.unguarded(concat(hide, format('SELECT quorate.run_as_owner(%s, %L);', target::oid, format('ALTER TABLE ONLY %s SET LOGGED', target)), restore));
	RAISE NOTICE 'the sharded table % is now logged', target USING DETAIL = 'Otherwise a failover of one shard would remove a part of its rows.';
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
		INSERT INTO quorate.copied_guards
		SELECT c.relation, c.key FROM quorate.guard_constraints c
		WHERE c.relation = ANY (family) AND NOT EXISTS (SELECT FROM quorate.wanted_guards w WHERE w.relation = c.relation)
		ON CONFLICT DO NOTHING;
		PERFORM quorate.unguarded(format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS quorate_here', target));
		PERFORM quorate.update_guards(family);
	END IF;
	PERFORM quorate.update_defaults(ARRAY[target::oid]);
	PERFORM quorate.make_logged(target);
END
$$;

CREATE OR REPLACE FUNCTION quorate.unconverted_tables() RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid::regclass FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p') AND c.oid IN (
		SELECT g.relation FROM quorate.guard_constraints g WHERE NOT g.is_inherited UNION SELECT d.relation FROM quorate.changed_defaults d
		UNION SELECT u.relation FROM quorate.unlogged_tables u);
END;

-- False declarations of functions are refused, and those that exist no longer count.
CREATE FUNCTION quorate.compared_id(function oid, "position" integer) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET jit = off
AS $$
DECLARE
	words text[] := (
		SELECT quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)) FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
		WHERE p.oid = function AND l.lanname IN ('sql', 'plpgsql'));
	names text[] := ARRAY(SELECT translate(split_part(w, '.', -1), '"', '') FROM unnest(words) w);
	argument text := (SELECT a.name FROM quorate.arguments(function) a WHERE a.position = compared_id.position);
	openings constant text[] := '{where,on,and,or,(}';
	-- An id may be computed from the key, or the key from an id.
	computes constant text := '^[-+*/%|&#<>^([]$';
	compared text[] := '{}';
	used oid[];
	last integer;
	id text;
BEGIN
	IF words IS NULL OR 'execute' = ANY (words) THEN
		RETURN NULL;
	END IF;
	FOR i IN 1..cardinality(words) LOOP
		last := CASE WHEN names[i] = argument THEN i WHEN words[i] = '$' AND words[i + 1] = ("position" + 1)::text THEN i + 1 END;
		CONTINUE WHEN last IS NULL;
		IF words[i - 1] = '=' AND words[i - 3] = ANY (openings) AND coalesce(words[last + 1], ';') !~ computes THEN
			compared := compared || names[i - 2];
		ELSIF words[last + 1] = '=' AND words[i - 1] = ANY (openings) AND coalesce(words[last + 3], ';') !~ computes THEN
			compared := compared || names[last + 2];
		ELSE
			RETURN NULL;
		END IF;
	END LOOP;
	FOR name_at IN 1..cardinality(compared) LOOP
		-- A subquery may give the key that name.
		IF EXISTS (SELECT FROM unnest(array_positions(names, compared[name_at])) p WHERE words[p - 1] = 'as') THEN
			RETURN NULL;
		END IF;
		used := coalesce(used, ARRAY(SELECT u.relation FROM quorate.uses_of(function) u WHERE u.relation IS NOT NULL));
		-- The word may mean the column of any of the function's tables.
		SELECT CASE WHEN bool_and(t.relation IS NOT NULL AND a.attnum IS DISTINCT FROM t.key) THEN
			min(format('%s.%I', a.attrelid::regclass, a.attname)) FILTER (WHERE
				EXISTS (SELECT FROM pg_index x WHERE x.indrelid = a.attrelid AND x.indisunique AND a.attnum = ANY (x.indkey))
				OR EXISTS (
					SELECT FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded'
					WHERE c.conrelid = a.attrelid AND a.attnum = ANY (c.conkey))) END
		INTO id
		FROM pg_attribute a LEFT JOIN quorate.tables t ON t.relation = a.attrelid AND t.kind = 'sharded'
		WHERE a.attrelid = ANY (used) AND a.attname = compared[name_at];
		EXIT WHEN id IS NULL;
	END LOOP;
	RETURN id;
END
$$;

CREATE FUNCTION quorate.check_argument(target regprocedure) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	id text := (SELECT quorate.compared_id(f.function, f.position) FROM quorate.functions f WHERE f.function = target);
BEGIN
	IF id IS NOT NULL THEN
		RAISE invalid_parameter_value
		USING MESSAGE = format('%s cannot be declared for that argument: it compares it with %s, which is not the key', target, id),
			DETAIL = 'A call would go to the shard of the wrong key, and miss rows.',
			HINT = 'Leave the function undeclared: it then asks all shards, and declared code can still call it. Or give it an argument for the key.';
	END IF;
END
$$;

CREATE FUNCTION quorate.review_declarations(scope oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	UPDATE quorate.functions f SET compared_id = quorate.compared_id(f.function, f.position)
	WHERE f.function = ANY (scope) AND f.position IS NOT NULL;
END
$$;

-- A login trigger fires on each shard, and can't make calls.  If it needs another shard, nobody can log in here.  It is
-- refused only if its text leaves no doubt, and otherwise gets a warning.  "objects": the triggers and functions that have changed.
CREATE FUNCTION quorate.check_login_triggers(objects oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	login record;
	use record;
	problem text := 'login trigger "%s" uses "%s", so it %s keep sessions out of some shards';
	advice text := 'A login trigger may read reference tables. To record logins, use RAISE LOG.';
BEGIN
	FOR login IN
		SELECT e.oid, e.evtname, e.evtfoid FROM pg_event_trigger e
		WHERE e.evtevent = 'login' AND e.evtenabled IN ('O', 'A') AND objects <> '{}'
	LOOP
		WITH RECURSIVE uses (act, relation, callee, is_sure, is_changed, has_temporary) AS (
			SELECT 'call', NULL::oid, login.evtfoid, true, login.oid = ANY (objects), false
			UNION
			SELECT u.act, u.relation, u.callee,
				c.is_sure AND NOT words && '{if,case,loop,exit,exception,execute}'
					AND NOT (u.act = 'call' AND words && '{from,where,and,or,coalesce}')
					AND (p.oid = login.evtfoid OR NOT EXISTS (SELECT FROM pg_proc o WHERE o.proname = p.proname AND o.oid <> p.oid)),
				c.is_changed OR p.oid = ANY (objects), words::text ~ '\m(pg_)?temp(orary)?\M'
			FROM uses c JOIN pg_proc p ON p.oid = c.callee, quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)) words
			LEFT JOIN LATERAL quorate.uses_of(p.oid) u ON true)
		-- The name may mean a temporary table, or one in another schema.
		SELECT r.relname, u.is_sure AND NOT EXISTS (SELECT FROM uses o WHERE o.has_temporary)
			AND NOT EXISTS (SELECT FROM quorate.user_relations o WHERE o.relname = r.relname AND o.kind IS DISTINCT FROM r.kind) AS is_sure
		INTO use FROM uses u JOIN quorate.user_relations r ON r.oid = u.relation
		WHERE u.is_changed AND r.relkind IN ('r', 'p') AND (r.kind <> 'reference' OR u.act IN ('insert', 'change', 'truncate'))
		ORDER BY 2 DESC, 1 LIMIT 1;
		IF use.is_sure THEN
			RAISE feature_not_supported USING MESSAGE = format(problem, login.evtname, use.relname, 'would'), HINT = advice;
		ELSIF FOUND THEN
			RAISE WARNING USING MESSAGE = format(problem, login.evtname, use.relname, 'may'), HINT = advice;
		END IF;
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.add_shard(shard name, identifier text) RETURNS void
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

CREATE OR REPLACE FUNCTION quorate.check_changes(created oid[], touched oid[], catalogs oid[], objects oid[], with_foreign_keys boolean,
	may_place boolean) RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
DECLARE
	scope oid[] := '{}';
	pending oid[];
	placed oid[];
	must_wait boolean := false;
	r record;
BEGIN
	IF touched IS NULL OR NOT EXISTS (SELECT FROM quorate.described_sums) THEN
		PERFORM quorate.reset_described();
		pending := quorate.all_relations();
	ELSE
		pending := touched || quorate.users_of(catalogs, objects, true);
	END IF;
	LOOP
		PERFORM quorate.update_map(created, pending);
		-- Only tables that refer to each other in a circle would go on for ever.
		FOR round IN 1..40 LOOP
			must_wait := quorate.update_followers(pending, with_foreign_keys AND may_place) OR must_wait;
			EXIT WHEN NOT may_place;
			placed := quorate.place_new_tables(created, pending, with_foreign_keys);
			EXIT WHEN placed = '{}';
			created := '{}';
			pending := ARRAY(SELECT DISTINCT unnest(pending || placed));
		END LOOP;
		pending := ARRAY(SELECT DISTINCT unnest(pending || quorate.update_far_keys(pending)));
		PERFORM quorate.update_views(pending);
		r := quorate.describe_relations(pending);
		scope := scope || pending;
		EXIT WHEN r.changed IS NULL;
		created := '{}';
		pending := ARRAY(
			SELECT unnest(quorate.users_of(array_fill('pg_class'::regclass::oid, ARRAY[cardinality(r.changed)]), r.changed, r.moved))
			EXCEPT SELECT unnest(pending));
		EXIT WHEN pending = '{}';
	END LOOP;
	PERFORM quorate.review_declarations(objects);
	PERFORM quorate.check_login_triggers(objects) WHERE (SELECT count(*) FROM quorate.shards) > 1;
	PERFORM quorate.check_keys(scope);
	PERFORM quorate.update_probes(scope);
	PERFORM quorate.check_guards(scope);
	PERFORM quorate.check_hidden_queries(scope);
	PERFORM quorate.check_resharded_tables(scope);
	PERFORM quorate.check_premises();
	PERFORM quorate.update_links(quorate.with_parents(quorate.with_followers(scope)));
	PERFORM quorate.check_links(quorate.with_followers(scope));
	IF must_wait THEN
		PERFORM quorate.postpone_foreign_keys();
	ELSIF with_foreign_keys THEN
		PERFORM quorate.check_foreign_keys(scope);
	END IF;
END
$$;

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace
				AND p.proname IN ('describe_triggers', 'is_checked', 'make_logged', 'compared_id', 'check_argument', 'review_declarations', 'check_login_triggers')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c WHERE c.oid = 'quorate.unlogged_tables'::regclass) o (name, rights),
			aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;

-- Clients queue behind the lock of ALTER TABLE, so the functions are read before it.
DO $$
DECLARE
	ids jsonb := (
		SELECT jsonb_object_agg(f.function::oid, quorate.compared_id(f.function, f.position)) FROM quorate.functions f WHERE f.position IS NOT NULL);
BEGIN
	ALTER TABLE quorate.functions ADD compared_id text;
	UPDATE quorate.functions f SET compared_id = ids->>f.function::oid::text WHERE ids->>f.function::oid::text IS NOT NULL;
	PERFORM quorate.announce_map();
END
$$;

/*
 * Automatic resharding gives way to schema changes: see extension/src/workflows/give_way.c.
 */

-- The moves that a client's transaction has ended.  The workflow learns from this row which side stays.
CREATE TABLE quorate.ended_moves (
	id text PRIMARY KEY,
	shards text[] NOT NULL,
	side text NOT NULL,
	since bigint NOT NULL);

-- Ends the session that begins an automatic move, or adds a shard for one.  Nobody else asks for that lock.
CREATE FUNCTION quorate.interrupt_growth() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_terminate_backend(l.pid) FROM pg_locks l JOIN pg_database d ON d.oid = l.database
	WHERE d.datname = current_database() AND l.locktype = 'relation' AND l.relation = 'quorate.moves'::regclass AND l.mode = 'ExclusiveLock';
	LOCK quorate.moves IN ROW SHARE MODE;
END
$$;

-- A copy or a comparison may keep its locks for minutes.  A reshard is the only workflow that moves rows of its database.
CREATE FUNCTION quorate.end_workflow_sessions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_stat_clear_snapshot();
	PERFORM pg_terminate_backend(a.pid) FROM pg_stat_activity a
	WHERE a.datname = current_database() AND a.usesysid = 10 AND a.application_name ^@ 'quorate materializer';
END
$$;

-- Before a client locks a table against readers.  The automatic move stays, and its workflow repeats what it was reading.
CREATE FUNCTION quorate.interrupt_reading(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	IF EXISTS (SELECT FROM quorate.moves m WHERE m.plan ? 'givesWay') THEN
		PERFORM pg_stat_clear_snapshot();
		PERFORM pg_terminate_backend(a.pid, 2000) FROM pg_stat_activity a
		WHERE a.datname = current_database() AND a.usesysid = 10 AND a.application_name ~ '^quorate materializer(?!.* switch )' AND a.pid IN (
			SELECT l.pid FROM pg_locks l JOIN quorate.held h ON h.relation = l.relation
			WHERE h.relation = target OR target IN (SELECT pg_partition_ancestors(h.relation)));
	END IF;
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

CREATE OR REPLACE FUNCTION quorate.end_move(id text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	DELETE FROM quorate.moves m WHERE m.id = end_move.id;
	IF FOUND THEN
		PERFORM quorate.drop_move_objects(id);
	END IF;
END
$$;

-- Runs a statement with the newest snapshot, whatever the transaction's isolation level.  Returns whether it found a row.
CREATE FUNCTION quorate.run_on_newest(statement text) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_run_on_newest';

-- Like quorate.entered(), but only the transactions that may write and are above READ COMMITTED.
CREATE FUNCTION quorate.entered_with_snapshot(OUT pid integer, OUT begun timestamptz) RETURNS SETOF record
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_entered_with_snapshot';

-- Such a transaction may be a migration, whose definitions would get 40001 if automatic growth changed our tables now.
CREATE FUNCTION quorate.check_no_snapshot_older(age interval) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	holder integer := (SELECT min(e.pid) FROM quorate.entered_with_snapshot() e WHERE e.begun < clock_timestamp() - age);
BEGIN
	IF holder IS NOT NULL THEN
		RAISE lock_not_available
		USING MESSAGE = format('automatic growth waits for the REPEATABLE READ or SERIALIZABLE transaction of process %s', holder);
	END IF;
END
$$;

-- After the switch, giving way deletes the old copy of the rows.  services/materializer/src/shards/giving-way.ts sets these fields.
CREATE FUNCTION quorate.check_old_side_needless() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF quorate.run_on_newest('SELECT FROM quorate.moves WHERE (plan->>''sidesDiffer'')::boolean') THEN
		RAISE object_in_use USING MESSAGE = 'cannot end the automatic reshard, because its last comparison found differences',
			DETAIL = 'This statement would delete the side that does not serve, which may have the only copy of some rows.',
			HINT = 'See "quorate workflow show automatic-growth". To keep the new side, complete that workflow with --force. To keep the old side, reverse it with --uncompared if it is still switched, and then cancel it.';
	ELSIF quorate.run_on_newest('SELECT FROM quorate.moves WHERE (plan->>''lacksRestorePoint'')::boolean') THEN
		RAISE object_in_use USING MESSAGE = 'cannot end the automatic reshard, because somebody has switched it by hand',
			DETAIL = 'This statement would delete the old side, and the backups may not have the new side yet.',
			HINT = 'Wait until automatic growth has completed the workflow, or run "quorate workflow complete automatic-growth".';
	END IF;
END
$$;

-- Ends the automatic move, and returns whether there was one.  The client's lock_timeout is meant for the application's
-- locks, and those aren't waited for here.  Autovacuum leaves a shadow after deadlock_timeout.
CREATE FUNCTION quorate.give_way() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET deadlock_timeout = '10ms' SET client_min_messages = warning
AS $$
DECLARE
	move_id text := (SELECT m.id FROM quorate.moves m WHERE m.plan ? 'givesWay');
BEGIN
	IF move_id IS NULL THEN
		RETURN false;
	END IF;
	-- The workflow's own checks of definitions come here, too, but no gateway has sent those.
	IF NOT quorate.keep_growth_out() THEN
		RETURN false;
	END IF;
	PERFORM quorate.check_old_side_needless();
	PERFORM quorate.end_workflow_sessions();
	PERFORM FROM quorate.shard FOR NO KEY UPDATE;
	LOCK quorate.moves IN SHARE ROW EXCLUSIVE MODE;
	PERFORM quorate.check_old_side_needless();
	-- Each turn of the workflow updates this row, so an older snapshot couldn't delete it.  Such a snapshot still shows it afterwards.
	IF NOT quorate.run_on_newest(format($sql$
		WITH ended AS (DELETE FROM quorate.moves WHERE id = %L RETURNING *),
		noted AS (
			INSERT INTO quorate.ended_moves SELECT id, ARRAY(SELECT jsonb_array_elements_text(plan->'shards')), side, since FROM ended
			ON CONFLICT DO NOTHING)
		SELECT FROM ended$sql$, move_id)) THEN
		RETURN true;
	END IF;
	-- The workflow may have begun another turn meanwhile.  Its next one waits for our lock.
	PERFORM quorate.end_workflow_sessions();

	-- ALTER TABLE would lock these tables for the rest of the migration.  A writer that sees this late only logs too much.
	UPDATE pg_index i SET indisreplident = true FROM quorate.held h, pg_class c
	WHERE h.move = move_id AND i.indrelid = h.relation AND c.oid = i.indexrelid AND h.identity = format('USING INDEX %I', c.relname);
	UPDATE pg_class c SET relreplident = CASE h.identity WHEN 'DEFAULT' THEN 'd' WHEN 'NOTHING' THEN 'n' ELSE 'i' END::"char"
	FROM quorate.held h WHERE h.move = move_id AND c.oid = h.relation AND h.identity IS NOT NULL;
	UPDATE quorate.held h SET identity = NULL WHERE h.move = move_id;

	PERFORM quorate.drop_move_objects(move_id);
	RETURN true;
END
$$;

CREATE FUNCTION quorate.keep_growth_out() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_keep_growth_out';

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace
				AND p.proname IN ('drop_move_objects', 'run_on_newest', 'entered_with_snapshot', 'check_no_snapshot_older', 'check_old_side_needless',
					'interrupt_growth', 'interrupt_reading', 'end_workflow_sessions', 'give_way', 'keep_growth_out')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c WHERE c.oid = 'quorate.ended_moves'::regclass) o (name, rights),
			aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	-- After a return to an earlier release, the library lacks this function.
	IF current_setting('quorate.sql_version', true) NOT IN ('1.0', '1.1') THEN
		PERFORM quorate.keep_growth_out();
	END IF;
	RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;
END
$$;

CREATE OR REPLACE FUNCTION quorate.check_resharded_tables(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	stranger regclass;
BEGIN
	FOR stranger IN
		SELECT t.relation FROM quorate.moves m, quorate.tables t
		WHERE t.relation = ANY (scope) AND m.plan->'ranges'->'old' <> m.plan->'ranges'->'new' AND t.kind = 'sharded'
			AND NOT EXISTS (SELECT FROM quorate.held h WHERE h.relation = t.relation)
	LOOP
		EXIT WHEN quorate.give_way();
		RAISE object_in_use USING MESSAGE = format('cannot shard %s while a workflow changes the ranges of the shards', stranger),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.check_premises() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN SELECT h.relation, h.premises, quorate.premises_of(h.relation, h.places) AS now FROM quorate.held h LOOP
		IF NOT r.premises <@ r.now THEN
			EXIT WHEN quorate.give_way();
			RAISE object_in_use
			USING MESSAGE = format('cannot rename the schema of %s, or change the types that it uses, while a workflow moves its rows', r.relation),
				DETAIL = 'A workflow that converts columns also holds the functions, operators and collations that it needs.',
				HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
		END IF;
		UPDATE quorate.held h SET premises = r.now WHERE h.relation = r.relation AND NOT r.now <@ r.premises;
	END LOOP;
END
$$;

-- A move no longer reports the helpers and statement triggers that work on shards.
CREATE FUNCTION quorate.may_fire_on_each(g pg_trigger) RETURNS boolean
LANGUAGE SQL STABLE
RETURN g.tgtype & 1 = 0 AND EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = g.tgfoid AND l.lanname = 'plpgsql')
	AND NOT EXISTS (
		SELECT FROM quorate.uses_of(g.tgfoid) u
		WHERE u.act IN ('home', 'unknown') OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = u.callee AND p.provolatile = 'v'))
	AND NOT EXISTS (
		SELECT FROM string_to_table((
			SELECT string_agg(CASE WHEN u.word ~ '^[eE]?''' THEN '?' WHEN btrim(u.word, '"') IN (g.tgoldtable, g.tgnewtable) THEN '<rows>' ELSE u.word END, ' ' ORDER BY u.n)
			FROM pg_proc p, unnest(quorate.words_of(p.prosrc)) WITH ORDINALITY u (word, n) WHERE p.oid = g.tgfoid) COLLATE "C", ';') s (line)
		WHERE s.line ~ ' (<rows>|insert|update|delete|merge|truncate) ' AND NOT (
			s.line ~ ' insert into \S+ (\( [^()]+ \) )?select .*from <rows> (as )?(\S+ )?(where .*)?$'
			AND s.line !~ '<rows>.*<rows>| select .* select | (distinct|group|having|over|limit|offset|fetch|union|intersect|except|with|conflict|returning) '
			AND NOT EXISTS (SELECT FROM regexp_matches(s.line, '(\w+) \(', 'g') m JOIN pg_proc a ON a.proname = m[1]::name WHERE a.prokind = 'a')));

DO $$
DECLARE
	grantee text;
BEGIN
	FOR grantee IN
		SELECT DISTINCT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.oid = 'quorate.may_fire_on_each'::regproc AND a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION quorate.may_fire_on_each FROM %s', grantee);
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.code_obstacles(keys_at name, rekeyed oid[], redeclared oid[], despite oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE entries AS MATERIALIZED (
		SELECT row_number() OVER () AS id, e.*, EXISTS (SELECT FROM quorate.functions f WHERE f.function = e.function) AS is_declared,
			CASE e.kind WHEN 'sharded' THEN keys_at ELSE e.place END AS runs_at,
			-- Its notifications and its inserts into single tables reach their shard.
			(e.role = 'trigger' OR (e.role = 'function' AND e.kind <> 'reference'))
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgdeferrable) AS relays
		FROM (
			-- An undeclared AFTER trigger of a reference table fires on one shard, which needn't be home.
			SELECT c.what, c.role, c.function, c.relation, c.expression, c.source, c.owner,
				CASE WHEN o.fires_once THEN 'single' ELSE c.kind END, CASE WHEN NOT o.fires_once THEN c.place END, c.key_type, c.key_name
			FROM quorate.code_entries() c, LATERAL (
				SELECT (c.role, c.kind) = ('trigger', 'reference') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = c.function)
					AND (SELECT p.provolatile <> 'i' FROM pg_proc p WHERE p.oid = c.function)
					AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.owner AND g.tgfoid = c.function AND g.tgtype & 2 <> 0)) o (fires_once)
		) e (what, role, function, relation, expression, source, owner, kind, place, key_type, key_name)),
	-- A view uses what its query does, and so does the refresh of a materialized one.
	uses AS MATERIALIZED (
		SELECT f.function AS caller, u.* FROM (SELECT DISTINCT e.function FROM entries e) f, quorate.uses_of(f.function) u
		WHERE f.function <> ALL (despite)
		UNION
		SELECT e.expression, u.* FROM entries e, quorate.uses_in(e.source, true, '{}', 0) u
		WHERE e.source IS NOT NULL AND u.callee IS NULL AND (u.relation IS NULL OR u.act IN ('sequence', 'draw') OR e.role = 'rule')
		UNION
		SELECT e.owner, 'call', NULL, e.expression, NULL FROM entries e WHERE e.role = 'view'
		UNION
		-- A type calls what its constraints do.  A table's row has mostly passed them already.
		SELECT c.type, 'call', NULL, d.refobjid, NULL
		FROM quorate.domain_checks() c JOIN pg_type y ON y.oid = c.type
		JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_constraint'::regclass, c.id, 'pg_proc'::regclass)
		WHERE NOT EXISTS (SELECT FROM pg_class r WHERE r.oid = y.typrelid AND r.relkind <> 'c')
		UNION
		SELECT w.ev_class, CASE WHEN d.refclassid = 'pg_proc'::regclass THEN 'call' WHEN v.relkind = 'm' THEN 'read here' END,
			CASE d.refclassid WHEN 'pg_class'::regclass THEN d.refobjid END, CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid END, NULL
		FROM quorate.user_relations v JOIN pg_rewrite w ON w.ev_class = v.oid AND w.ev_type = '1'
		JOIN pg_depend d ON (d.classid, d.objid) = ('pg_rewrite'::regclass, w.oid)
		WHERE d.refclassid IN ('pg_proc'::regclass, 'pg_class'::regclass) AND d.refobjid <> v.oid),
	-- "is_local": it cannot ask other shards.  "holder": the function that has a scan.
	reached (id, act, relation, callee, name, is_local, holder) AS (
		SELECT e.id, CASE WHEN e.relation IS NULL THEN 'call' ELSE 'read' END COLLATE "C", e.relation, coalesce(e.function, e.expression),
			NULL::text COLLATE "C", e.role IN ('stored', 'event'), NULL::oid
		FROM entries e
		-- A function that only helps others runs where they do.
		WHERE e.role <> 'function' OR e.is_declared OR e.function NOT IN (SELECT u.callee FROM uses u WHERE u.callee <> u.caller AND u.caller IN (SELECT x.function FROM entries x))
		UNION
		SELECT r.id, coalesce(u.act, r.act) COLLATE "C", u.relation, u.callee, CASE WHEN r.act IN ('set', 'scan') THEN coalesce(u.name, r.name) ELSE u.name END COLLATE "C",
			r.is_local OR u.caller IN (SELECT x.caller FROM uses x WHERE x.act = 'role'),
			CASE WHEN u.act = 'scan' THEN u.caller WHEN u.act IS NULL THEN r.holder END
		FROM reached r JOIN uses u ON u.caller = coalesce(r.callee, r.relation)
		WHERE r.act = 'refresh' OR u.caller NOT IN (SELECT c.oid FROM pg_class c WHERE c.relkind = 'm')),
	-- The sequences of what is not single at home.  "is_drawn": other shards take blocks of it.
	sequences AS MATERIALIZED (
		SELECT c.oid::regclass AS sequence, c.relpersistence, bool_or(s.drawn_at IS DISTINCT FROM h.home) AS is_drawn
		FROM quorate.shard h, pg_class c JOIN (
			SELECT x.id, coalesce(t.place, keys_at) FROM quorate.shard h, quorate.tables t, LATERAL (
				SELECT d.objid FROM pg_depend d
				WHERE (d.classid, d.refclassid, d.refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, t.relation)
				UNION ALL
				SELECT d.refobjid FROM pg_attrdef a JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (a.tableoid, a.oid, 'pg_class'::regclass)
				WHERE a.adrelid = t.relation) x (id)
			WHERE t.kind = 'sharded' OR t.place <> h.home
			UNION ALL
			SELECT r.relation, e.runs_at FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id
			WHERE r.act = 'draw' AND e.kind <> 'reference' AND e.runs_at IS DISTINCT FROM h.home) s (id, drawn_at) ON s.id = c.oid
		WHERE c.relkind = 'S' GROUP BY c.oid, c.relpersistence),
	verdicts AS (
		SELECT e.what, e.function, coalesce(r.holder::regprocedure::text COLLATE "C", r.name) AS name, t.oid::regclass AS relation, t.place, CASE
			WHEN r.act = 'scan' THEN CASE WHEN e.is_declared AND (e.kind, t.kind) = ('sharded', 'sharded') AND keys_at IS NULL
				AND e.key_type = t.key_type AND strpos(' ' || r.name || ' ', ' ' || t.key_name || ' ') = 0 THEN CASE
					WHEN r.holder IS NULL OR r.holder NOT IN (SELECT f.function FROM quorate.functions f) THEN CASE WHEN NOT EXISTS (
						-- A helper may also look up an id.  See extension/src/sharding/guards/helpers.c.
						SELECT FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname::text = ANY (string_to_array(r.name, ' ')) AND (
							EXISTS (SELECT FROM pg_index x WHERE x.indrelid = t.oid AND x.indisunique AND a.attnum = ANY (x.indkey[:x.indnkeyatts - 1]))
							OR EXISTS (
								SELECT FROM pg_constraint c JOIN quorate.tables y ON y.relation = c.confrelid AND y.kind = 'sharded'
								WHERE c.conrelid = t.oid AND a.attnum = ANY (c.conkey)))) THEN 'no key in helper' END
					-- A trigger gets from its row to others by foreign keys, whose ends have equal keys.
					WHEN e.role <> 'trigger' OR NOT EXISTS (
						SELECT FROM pg_constraint c JOIN quorate.tables x ON x.relation = c.conrelid JOIN quorate.tables y ON y.relation = c.confrelid,
							LATERAL (VALUES (c.conrelid, c.conkey), (c.confrelid, c.confkey)) s (relation, columns)
						WHERE (x.kind, y.kind) = ('sharded', 'sharded') AND s.relation = t.oid AND s.columns <@ ARRAY(
							SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname::text = ANY (string_to_array(r.name, ' '))))
					THEN 'no key' END END
			WHEN r.act = 'unknown' THEN CASE WHEN e.role = 'trigger' AND e.runs_at IS DISTINCT FROM h.home THEN 'unknown' END
			WHEN e.relays AND ((r.act, r.name) = ('home', 'pg_notify') OR (r.act, t.kind) = ('insert', 'single')) THEN NULL
			WHEN r.act = 'awaits' AND t.kind <> 'single' THEN NULL
			WHEN r.act = 'home' THEN CASE WHEN e.runs_at IS DISTINCT FROM h.home AND (e.kind <> 'reference' OR r.name !~ 'advisory') THEN 'home' END
			WHEN (r.act, r.name, e.role) = ('varies', 'clock_timestamp', 'trigger') AND current_setting('quorate.calls', true) = 'on'
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgtype & 2 = 0) THEN NULL
			WHEN r.act = 'varies' THEN CASE WHEN e.kind = 'reference' AND e.role <> 'event' THEN 'varies' END
			WHEN r.act = 'set' THEN CASE WHEN keys_at IS NULL AND r.name IN (t.key_name, format('"%s"', t.key_name)) THEN 'set' END
			-- It must ask the gateway everywhere.  It is this change's obstacle in code that has to do with other shards.
			WHEN r.act = 'lastval' THEN CASE WHEN (e.kind, e.place) IS DISTINCT FROM ('single', h.home) OR e.id IN (
				SELECT x.id FROM quorate.shard s, reached x JOIN quorate.tables y ON y.relation = x.relation WHERE y.place IS DISTINCT FROM s.home) THEN 'lastval' END
			WHEN r.act = 'temporary' THEN CASE WHEN e.runs_at IS DISTINCT FROM h.home THEN 'temporary' END
			WHEN r.act = 'alone' THEN CASE WHEN (e.role, e.kind) = ('function', 'reference') THEN 'alone' END
			WHEN r.act = 'assign' THEN CASE WHEN e.role = 'trigger' AND r.name = e.key_name AND keys_at IS NULL THEN 'assign' END
			WHEN r.act IN ('sequence', 'draw') THEN NULL
			WHEN t.kind = 'single' THEN CASE WHEN t.place IS DISTINCT FROM e.runs_at THEN 'elsewhere' END
			WHEN t.kind = 'reference' THEN CASE
				WHEN r.act = 'truncate' THEN 'truncate'
				WHEN r.act = 'read locked' THEN CASE WHEN e.kind <> 'reference' AND e.runs_at IS DISTINCT FROM h.home THEN 'lock' END
				WHEN r.act NOT LIKE 'read%' AND (e.role, e.kind) <> ('function', 'reference') THEN 'copies' END
			WHEN t.kind IS DISTINCT FROM 'sharded' OR e.function IS NULL THEN NULL
			WHEN r.act = 'truncate' OR (e.role, e.kind) = ('function', 'reference') OR e.role = 'policy' THEN 'keyless'
			WHEN e.kind = 'sharded' AND keys_at IS NULL AND e.key_type <> t.key_type AND (e.is_declared OR r.act = 'insert') THEN 'other key'
			WHEN e.is_declared AND e.kind = 'sharded' THEN CASE
				WHEN rekeyed && ARRAY[t.oid, e.owner] AND e.function <> ALL (redeclared) THEN 'old key' END
			WHEN r.act = 'insert' AND e.runs_at = keys_at THEN NULL
			WHEN r.act = 'insert' AND e.kind = 'sharded' THEN CASE WHEN NOT EXISTS (
				SELECT FROM pg_proc p, unnest(quorate.words_of(p.prosrc)) w
				WHERE p.oid = e.function AND (lower(translate(w, '"', '')) IN ('new.' || lower(e.key_name), 'old.' || lower(e.key_name))
					OR translate(split_part(w, '.', -1), '"', '') IN (e.key_name, '*') AND EXISTS (
						SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND quorate.may_fire_on_each(g)))) THEN 'undeclared' END
			WHEN e.role = 'trigger' THEN CASE
				WHEN e.kind = 'single' OR r.act = 'insert' THEN 'keyless' WHEN NOT e.is_declared THEN 'undeclared' END
			WHEN r.act <> 'read' OR r.is_local THEN CASE WHEN e.role <> 'function' THEN 'keyless'
				WHEN (SELECT p.pronargs FROM pg_proc p WHERE p.oid = e.function) = 0 THEN 'no arguments' ELSE 'no argument' END END AS verdict
		FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id LEFT JOIN quorate.user_relations t ON t.oid = r.relation
		UNION ALL
		SELECT e.what, e.function, r.name, s.sequence, NULL, 'sequence'
		FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id JOIN sequences s ON s.sequence = coalesce(r.relation, s.sequence)
		WHERE r.act = 'sequence' AND e.runs_at = h.home AND (s.is_drawn OR r.name = 'currval')
		UNION ALL
		SELECT format('sequence %s', s.sequence), NULL, NULL, NULL, NULL, 'unlogged' FROM sequences s WHERE s.is_drawn AND s.relpersistence = 'u'
		UNION ALL
		SELECT e.what, e.function, a.attname, t.relation, NULL, 'default'
		FROM reached r JOIN entries e ON e.id = r.id JOIN quorate.tables t ON t.relation = r.relation JOIN pg_attribute a ON a.attrelid = t.relation
		WHERE (r.act, e.role, e.kind, t.kind) = ('insert', 'function', 'reference', 'reference') AND NOT a.attisdropped
			AND NOT string_to_array(r.name, ' ') && ARRAY[a.attname::text, format('"%s"', a.attname)]
			AND (a.attidentity <> '' OR EXISTS (
				SELECT FROM pg_attrdef d, quorate.ids_in(d.adbin::text, 'funcid') f JOIN pg_proc p ON p.oid = f
				WHERE (d.adrelid, d.adnum) = (a.attrelid, a.attnum) AND quorate.varies(p.provolatile, p.pronamespace, p.proname)))
		UNION ALL
		SELECT format('trigger "%s" on %s', g.tgname, t.relation), g.tgfoid, NULL, NULL, NULL, 'statement'
		FROM quorate.tables t JOIN pg_trigger g ON g.tgrelid = t.relation JOIN pg_proc p ON p.oid = g.tgfoid
		WHERE t.kind = 'sharded' AND keys_at IS NULL AND g.tgtype & 1 = 0 AND g.tgenabled IN ('O', 'A') AND p.oid <> ALL (despite)
			AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid)
			AND NOT quorate.may_fire_on_each(g))
	SELECT DISTINCT CASE WHEN c.is_cost THEN '01Q01' ELSE '0A000' END,
		v.what || ' ' || CASE WHEN NOT c.is_cost OR v.relation IS NULL THEN format(w.message, v.relation, v.place, v.name)
			ELSE format('may need other shards for %s', v.relation) END, NULL::text,
		CASE WHEN c.is_cost THEN 'Each statement that does takes a few round trips.' ELSE format(w.hint, v.function::regprocedure)
			|| CASE WHEN v.function IS NULL THEN '' ELSE format(' If it does no harm, add --skip-check %L.', v.function::regprocedure) END END
	FROM verdicts v CROSS JOIN LATERAL (
		SELECT coalesce(current_setting('quorate.calls', true) = 'on', false)
			AND (v.verdict IN ('unknown', 'lock', 'truncate', 'elsewhere', 'copies', 'keyless', 'other key', 'undeclared',
				'no key in helper', 'no arguments', 'no argument', 'lastval', 'set', 'assign')
				OR (v.verdict IN ('home', 'sequence') AND v.name ~ 'advisory|^(pg_notify|currval)$'))
			AND EXISTS (
				SELECT FROM entries e
				WHERE e.what = v.what AND e.role IN ('trigger', 'function') AND e.kind <> 'reference'
					AND NOT (e.is_declared AND e.kind = 'sharded' AND (v.verdict IN ('other key', 'unknown') OR e.role = 'trigger' AND NOT e.relays))
					-- No row can leave its shard in a deferred trigger.
					AND (v.verdict <> 'set' OR e.relays)
					AND NOT EXISTS (SELECT FROM reached r WHERE r.id = e.id AND r.act = 'refresh'))) c (is_cost)
	JOIN (VALUES
		('unknown', 'runs statements that cannot be checked', 'See that it uses only reference tables, and rows with the key of its own row.'),
		('home', 'would call %3$s away from home', 'Let the application do that in a statement of its own.'),
		('varies', 'would call %3$s, which gives each copy of a reference table another value', 'Use now(), or compute the value first.'),
		('lastval', 'would call lastval, whose value only the gateway knows', 'Use INSERT ... RETURNING.'),
		('sequence', 'would call %3$s for %1$s, which other shards draw from',
			'Use INSERT ... RETURNING instead of currval(). Instead of setval(), let the application run ALTER SEQUENCE ... RESTART WITH.'),
		('unlogged', 'is unlogged, so other shards could not draw from it', 'Use ALTER SEQUENCE ... SET LOGGED.'),
		('temporary', 'would make a temporary table or view away from home', 'Give a table ON COMMIT DROP.'),
		('alone', 'would use %3$s, but runs on all shards', 'Let the application do that in a statement of its own.'),
		('assign', 'would set the key "%3$s" after the shard of the row is chosen', 'Let the application or a default give the key.'),
		('set', 'would update the key %3$s of %1$s, but cannot move a row to another shard', 'Let the application update the key in a statement of its own.'),
		('statement', 'would fire once on each shard that a statement writes, but is not declared',
			'If it may run for the rows of each shard by themselves, add --declare %L.'),
		('lock', 'would lock rows of the reference table %1$s away from home', 'Use FOR SHARE, or lock them in a statement of its own.'),
		('truncate', 'would truncate the reference table %1$s', 'Use DELETE, or let the application do that in a statement of its own.'),
		('default', 'would leave it to each copy of %1$s to compute the default of "%3$s"', 'Compute the value first, and pass it as an argument.'),
		('elsewhere', 'would use %1$s, which is only on shard %2$s', 'Move that table, too: by the same key, or as a reference table if it is only read.'),
		('copies', 'would write the reference table %1$s on only one shard',
			'Write it in a statement of its own, or in a function that is declared to do the same on all shards.'),
		('keyless', 'would use the sharded table %1$s without a key', 'Shard both tables by the same key, or let the application do that.'),
		('other key', 'would use %1$s, which has another kind of key', 'Shard the tables by the same key.'),
		('old key', 'is declared for an old key, and could miss rows of %1$s', 'If it needs only rows with one value of the new key, say so with --declare.'),
		('undeclared', 'would use the sharded table %1$s, but is not declared', 'If it needs only rows with the key of its own row, add --declare %L.'),
		('no key', 'would see only one shard''s rows of %1$s: a statement in %3$s names no key', 'Compare the key with one value there.'),
		('no key in helper', 'would be refused the rows of %1$s: a statement in the undeclared function %3$s names no key',
			'Pass it the key, or let the application call it in a statement of its own.'),
		('no arguments', 'would use the sharded table %1$s, but has no argument for a key',
			'Give it one, and declare it for that. Or let the application run its statements.'),
		('no argument', 'would use the sharded table %1$s, but is not declared',
			'If it needs only rows with one key, name that argument: --declare ''%s=ARGUMENT''.')) w (verdict, message, hint) USING (verdict)
	ORDER BY 2;
END;

-- The parents that rows on this shard have been loaded before: see extension/src/sharding/unique/awaited_parents.c,
-- which reads this by column numbers.  "first" and "hash" stand for the value of the columns "referenced".
CREATE TABLE quorate.awaited_parents (
	parent oid NOT NULL,
	first bigint NOT NULL,
	hash bigint NOT NULL,
	referenced smallint[] NOT NULL,
	child oid NOT NULL,
	columns smallint[] NOT NULL,
	key_hash bigint NOT NULL);
CREATE INDEX awaited_parents_by_value ON quorate.awaited_parents (parent, first, hash);

-- These two carry the records to another shard or another major version, where tables and columns have other numbers.
CREATE FUNCTION quorate.export_awaited_parents() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT coalesce(jsonb_agg(r), '[]') FROM (
		SELECT DISTINCT w.parent::regclass::text AS parent, w.first, w.hash, w.child::regclass::text AS child, w.key_hash,
			ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.parent AND a.attnum = ANY (w.referenced)
				ORDER BY array_position(w.referenced, a.attnum)) AS referenced,
			ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.child AND a.attnum = ANY (w.columns)
				ORDER BY array_position(w.columns, a.attnum)) AS columns
		FROM quorate.awaited_parents w JOIN pg_class p ON p.oid = w.parent JOIN pg_class c ON c.oid = w.child) r);

CREATE FUNCTION quorate.import_awaited_parents(records jsonb) RETURNS void
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	INSERT INTO quorate.awaited_parents
	SELECT p.oid, r.first, r.hash,
		ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = p.oid AND a.attname = ANY (r.referenced)
			ORDER BY array_position(r.referenced, a.attname)),
		c.oid,
		ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attname = ANY (r.columns)
			ORDER BY array_position(r.columns, a.attname)),
		r.key_hash
	FROM jsonb_to_recordset(records) r (parent text, first bigint, hash bigint, referenced name[], child text, columns name[], key_hash bigint)
		JOIN pg_class p ON p.oid = to_regclass(r.parent) JOIN pg_class c ON c.oid = to_regclass(r.child)
	EXCEPT SELECT w.parent, w.first, w.hash, w.referenced, w.child, w.columns, w.key_hash FROM quorate.awaited_parents w;
END;

-- For commands that have rebuilt an index on each shard: what quorate.probe() must find free on the other shards.
CREATE FUNCTION quorate.index_questions(index regclass) RETURNS TABLE (question text, places tid[])
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_index_questions';

-- The functions and statement triggers that release 0.1 has created, see extension/src/sharding/catalog/first_version.c.
-- The object 1 stands for the shard itself, whose address that release has printed.
CREATE TABLE quorate.first_objects (object oid PRIMARY KEY);

-- These two carry the list to a new shard or another major version, where the objects have other ids.
CREATE FUNCTION quorate.export_first_objects() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN jsonb_build_object(
	'shard', EXISTS (SELECT FROM quorate.first_objects f WHERE f.object = 1),
	'functions', ARRAY(SELECT p.oid::regprocedure::text FROM quorate.first_objects f JOIN pg_proc p ON p.oid = f.object),
	'triggers', ARRAY(
		SELECT format('%I ON %s', g.tgname, g.tgrelid::regclass) FROM quorate.first_objects f JOIN pg_trigger g ON g.oid = f.object));

CREATE FUNCTION quorate.import_first_objects(objects jsonb) RETURNS void
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	INSERT INTO quorate.first_objects
	SELECT 1::oid WHERE objects->'shard' = 'true'
	UNION SELECT p.oid FROM pg_proc p WHERE p.oid::regprocedure::text IN (SELECT jsonb_array_elements_text(objects->'functions'))
	UNION SELECT g.oid FROM pg_trigger g
	WHERE format('%I ON %s', g.tgname, g.tgrelid::regclass) IN (SELECT jsonb_array_elements_text(objects->'triggers'))
	ON CONFLICT DO NOTHING;
END;

-- See extension/src/sharding/catalog/first_version.c.  The object 1 stands for the shard itself.
CREATE FUNCTION quorate.has_id_of_first_version(object oid) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_id_of_first_version';
INSERT INTO quorate.first_objects
SELECT o.id FROM (
	SELECT 1::oid
	UNION SELECT p.oid FROM pg_proc p WHERE p.pronamespace <> 'quorate'::regnamespace
	UNION SELECT g.oid FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid
	WHERE NOT g.tgisinternal AND g.tgtype & 1 = 0 AND c.relnamespace <> 'quorate'::regnamespace) o (id)
WHERE quorate.has_id_of_first_version(o.id);
DROP FUNCTION quorate.has_id_of_first_version;

-- See extension/src/sharding/guards/bounds.c.
CREATE FUNCTION quorate.given_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_given_xid';
CREATE FUNCTION quorate.recall_number(number bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_recall_number';
CREATE FUNCTION quorate.checked_bound(bound anyelement, is_lower boolean, needs_evidence boolean, relation oid, key "any") RETURNS anyelement
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_checked_bound';

-- For cursors that lock rows: see extension/src/sharding/executor/changed_rows.c.
CREATE FUNCTION quorate.is_unchanged(number text, has_limit boolean) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_unchanged';
CREATE FUNCTION quorate.changed_rows(first bigint, count integer) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_changed_rows';

-- On a leader, for its follower: see extension/src/sharding/executor/home_snapshots.c.
CREATE FUNCTION quorate.add_unseen_ids(own text, home text) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_unseen_ids';

-- On a leader, for its follower: see extension/src/sharding/transaction/borrowed.c.
CREATE FUNCTION quorate.lend_snapshot(stamp bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_lend_snapshot';

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace AND p.proname IN ('export_awaited_parents', 'import_awaited_parents', 'index_questions',
				'export_first_objects', 'import_first_objects', 'given_xid', 'recall_number', 'checked_bound', 'add_unseen_ids',
				'lend_snapshot', 'is_unchanged', 'changed_rows')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c
			WHERE c.oid IN ('quorate.awaited_parents'::regclass, 'quorate.first_objects'::regclass)) o (name, rights),
			aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.given_xid, quorate.recall_number, quorate.checked_bound, quorate.add_unseen_ids,
	quorate.lend_snapshot, quorate.is_unchanged, quorate.changed_rows TO PUBLIC;

-- Row-level security routes statements, policies may read rows of their own shard, and views can be written.
-- For gateways: to which key does row-level security confine this statement?  See docs/shard-protocol.md.
CREATE FUNCTION quorate.policy_key(statement text, types oid[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_policy_key';

CREATE FUNCTION quorate.is_local_policy(relation oid, condition pg_node_tree) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_local_policy';

-- What PostgreSQL adds to a statement about this relation.  "rowSecurity": its policies may confine a statement to one key.
-- "writes", of a view: the commands that have an INSTEAD OF trigger, its rules, and whether it has these two options.
CREATE FUNCTION quorate.describe_rewriting(target oid) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT CASE
		WHEN c.relkind = 'v' THEN jsonb_build_object('writes', jsonb_build_object(
			'triggers', ARRAY(
				SELECT e.command FROM (VALUES (4, 'insert'), (8, 'delete'), (16, 'update')) e (bit, command)
				WHERE EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = target AND g.tgtype & (64 + e.bit) = 64 + e.bit)),
			'rules', ARRAY(SELECT pg_get_ruledef(w.oid) FROM pg_rewrite w WHERE w.ev_class = target AND w.ev_type <> '1' ORDER BY w.rulename),
			'barrier', EXISTS (SELECT FROM unnest(c.reloptions) o WHERE starts_with(o, 'security_barrier=')),
			'checks', EXISTS (SELECT FROM unnest(c.reloptions) o WHERE starts_with(o, 'check_option='))))
		WHEN c.relrowsecurity THEN '{"rowSecurity": true}'
		ELSE '{}' END
	FROM pg_class c WHERE c.oid = target);

CREATE OR REPLACE VIEW quorate.map_entries AS
	SELECT r.oid, r.nspname, r.relname, jsonb_build_object('columns', quorate.describe_columns(r.oid, r.key)) ||
		CASE r.kind WHEN 'sharded' THEN quorate.describe_ids(r.oid) ELSE '{}' END || quorate.describe_rewriting(r.oid) ||
		jsonb_strip_nulls(jsonb_build_object(
			'schema', r.nspname, 'name', r.relname, 'kind', r.kind, 'place', r.place, 'group', r.key_type, 'key', r.key_name,
			'keyMayBeNull', (SELECT true FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum = r.key AND NOT a.attnotnull),
			'follows', (SELECT a.attname FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows WHERE t.relation = r.oid),
			'definition', CASE WHEN r.relkind IN ('v', 'm') THEN
				coalesce((SELECT v.definition FROM quorate.views v WHERE v.view = r.oid), pg_get_viewdef(r.oid), '') END)) AS entry
	FROM quorate.user_relations r;

-- The sharded tables that this stored expression or query reads, also through views.
CREATE FUNCTION quorate.sharded_tables_in(tree text) RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE uses (relation) AS (
		SELECT x FROM quorate.ids_in(tree, 'relid') x
		UNION
		SELECT x FROM uses u JOIN pg_rewrite w ON w.ev_class = u.relation AND w.ev_type = '1', quorate.ids_in(w.ev_action::text, 'relid') x
		WHERE (SELECT c.relkind = 'v' FROM pg_class c WHERE c.oid = u.relation))
	SELECT u.relation::regclass FROM uses u, quorate.user_relation(u.relation) t WHERE t.kind = 'sharded';
END;

-- A policy may read sharded tables if it needs only rows on the shard of its own row.  That may depend on foreign keys and
-- on the places of several tables, so it is checked together with the foreign keys.
CREATE FUNCTION quorate.policy_obstacles(scope oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT p.polname, p.polrelid::regclass AS owner, o.kind, p.polqual, p.polwithcheck, u.tables
		FROM pg_policy p, quorate.user_relation(p.polrelid) o,
			LATERAL (SELECT string_agg(t::text, ', ' ORDER BY t::text) FROM quorate.sharded_tables_in(concat(p.polqual, p.polwithcheck)) t) u (tables)
		WHERE p.polrelid = ANY (scope) AND u.tables IS NOT NULL
	LOOP
		IF r.kind <> 'sharded' THEN
			RETURN NEXT ROW('0A000', format('policy "%s" on %s cannot use the sharded table %s', r.polname, r.owner, r.tables),
				format('%s is a %s table, so the policy would see only what one shard has.', r.owner, r.kind),
				'Shard both tables by the same key, or let the policy read only the row, settings and reference tables.')::quorate.obstacle;
		ELSIF false IN (quorate.is_local_policy(r.owner, r.polqual), quorate.is_local_policy(r.owner, r.polwithcheck)) THEN
			RETURN NEXT ROW('0A000', format('policy "%s" on %s needs rows of %s that may be on another shard', r.polname, r.owner, r.tables),
				'Each shard evaluates a policy with its own rows.',
				'Join each subquery to the policy''s row by the key, or by a validated foreign key.')::quorate.obstacle;
		END IF;
	END LOOP;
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
		'Add it again in the transaction that drops it. Or give the table another place first, with "quorate move".'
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
	-- A gateway plans the rules of a view that reads sharded tables, and one of an earlier release refuses to write that view.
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

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.pronamespace = 'quorate'::regnamespace AND a.grantee <> a.grantor
			AND p.proname IN ('policy_key', 'is_local_policy', 'describe_rewriting', 'sharded_tables_in', 'policy_obstacles')
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.policy_key TO PUBLIC;

-- See extension/src/sharding/session/written_rows.c.
CREATE FUNCTION quorate.watch_copied_row() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_watch_copied_row';

DO $$
DECLARE
	grantee regrole;
BEGIN
	FOR grantee IN
		SELECT a.grantee FROM pg_proc p, aclexplode(p.proacl) a
		WHERE p.oid = 'quorate.watch_copied_row()'::regprocedure AND a.grantee NOT IN (0, a.grantor)
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION quorate.watch_copied_row FROM %s', grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.watch_copied_row TO PUBLIC;

CREATE FUNCTION quorate.has_read() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_has_read';
GRANT EXECUTE ON FUNCTION quorate.has_read TO PUBLIC;

-- Null keys
DROP FUNCTION quorate.set_kind, quorate.update_followers;

CREATE FUNCTION quorate.shard_table_nullable("table" regclass, key text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_shard_table_nullable';

CREATE FUNCTION quorate.here_if_null("table" oid, key anyelement) RETURNS boolean
LANGUAGE C STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_here_if_null';

CREATE FUNCTION quorate.has_misplaced_nulls("table" oid, "column" smallint) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_misplaced_nulls';

CREATE FUNCTION quorate.deal_again("table" oid) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_deal_again';

CREATE FUNCTION quorate.refuse_null_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE check_violation USING MESSAGE = format('new row for relation "%s" violates check constraint "quorate_here"', TG_TABLE_NAME),
		DETAIL = 'Rows without a key or a parent belong to another shard.', SCHEMA = TG_TABLE_SCHEMA, TABLE = TG_TABLE_NAME, CONSTRAINT = 'quorate_here';
END
$$;

CREATE FUNCTION quorate.null_key_column(target oid) RETURNS smallint
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	t quorate.tables := (SELECT x FROM quorate.tables x WHERE x.relation = target);
	number smallint := (SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = coalesce(t.key, t.follows) AND NOT a.attisdropped);
BEGIN
	IF number IS NULL OR quorate.is_never_null(target, number) THEN
		RETURN NULL;
	END IF;
	RETURN CASE WHEN t.key IS NOT NULL OR EXISTS (SELECT FROM quorate.other_links(target, number)) THEN number END;
END
$$;

CREATE VIEW quorate.null_guards AS
	SELECT g.tgrelid AS relation, g.tgname AS name, substring(g.tgqual::text FROM ':varattno ([0-9]+) ')::smallint AS key
	FROM pg_trigger g WHERE g.tgname = 'Quorate_ConstraintTrigger_null' AND g.tgisinternal;

CREATE FUNCTION quorate.wrong_null_guards(scope oid[]) RETURNS TABLE (relation regclass, wanted smallint, present smallint, follows boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT s.id::regclass, k.wanted, k.present, EXISTS (SELECT FROM quorate.tables t WHERE t.relation = s.id AND t.follows IS NOT NULL)
	FROM (SELECT DISTINCT unnest(scope)) s (id), LATERAL (
		SELECT quorate.null_key_column(s.id), (SELECT g.key FROM quorate.null_guards g WHERE g.relation = s.id)
		FROM pg_class c WHERE c.oid = s.id AND c.relkind = 'r' OFFSET 0) k (wanted, present)
	WHERE k.wanted IS DISTINCT FROM k.present;
END;

CREATE FUNCTION quorate.update_null_guards(scope oid[], is_trusted boolean) RETURNS void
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
				HINT = 'Add that foreign key in a statement of its own, through a gateway of this release.';
		END IF;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.null_key_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH moved AS MATERIALIZED (SELECT format('%I.%I', t->>'schema', t->>'name')::regclass AS id FROM jsonb_array_elements(tables) t)
	SELECT '55000', format('the rows of %s that have no parent would have to move to one shard, but %s does not move', t.relation, t.parent), NULL,
		format('Drop the other foreign keys between %s and sharded tables, and add them again after the move.', t.relation)
	FROM quorate.wrong_null_guards(ARRAY(SELECT f.relation::oid FROM quorate.tables f WHERE f.follows IS NOT NULL)) w
	JOIN quorate.tables t ON t.relation = w.relation
	WHERE w.wanted IS NOT NULL AND t.parent NOT IN (SELECT m.id FROM moved m);
END;

CREATE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text, nullable boolean DEFAULT false) RETURNS void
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
	DELETE FROM quorate.copied_guards g WHERE g.relation = target;
	-- Its valid foreign keys are validated again in a new place, and may be near there.
	DELETE FROM quorate.far_keys f WHERE target IN (f.relation, f.parent) AND r.key_name IS DISTINCT FROM coalesce(key_name, '')
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE (c.conrelid, c.confrelid, c.conkey) = (f.relation, f.parent, f.columns) AND NOT c.convalidated);
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name, nullable) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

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
				RAISE invalid_table_definition USING MESSAGE = format('%s follows a parent, and needs a valid foreign key to it', r.id::regclass),
					HINT = 'Leave out NOT VALID. Or add the new foreign key before you drop the old one.';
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

CREATE OR REPLACE FUNCTION quorate.update_map(created oid[], scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	DELETE FROM quorate.tables t WHERE t.relation = ANY (scope) AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.relation);
	DELETE FROM quorate.functions f WHERE NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = f.function);
	DELETE FROM quorate.schemas s WHERE NOT EXISTS (SELECT FROM pg_namespace n WHERE n.oid = s.schema);

	FOR r IN SELECT u.oid, u.schema FROM quorate.user_relations u WHERE u.oid = ANY (created) AND u.relkind IN ('r', 'p') LOOP
		IF EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, r.oid, 'e')) THEN
			-- An extension's script has given each shard the same rows.
			INSERT INTO quorate.tables SELECT r.oid, 'reference' WHERE NOT quorate.claim_table(r.oid) ON CONFLICT DO NOTHING;
		ELSIF NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.oid)
			AND NOT EXISTS (SELECT FROM quorate.schemas s WHERE s.schema = r.schema) THEN
			PERFORM quorate.set_kind(r.oid, 'sharded', a.attname)
			FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum > 0 AND a.attname = (SELECT quorate.shard_by());
		END IF;
	END LOOP;

	PERFORM quorate.set_kind(i.inhrelid, p.kind, quorate.placing_column(quorate.place_of(p.oid)), true)
	FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
	WHERE i.inhrelid = ANY (scope) AND p.kind <> 'single' AND c.kind = 'single';

	FOR r IN
		SELECT DISTINCT u.oid, coalesce(m.place, s.place, h.home) AS place, h.home, m.moved_by
		FROM quorate.shard h, unnest(scope) id CROSS JOIN quorate.user_relation(id) u LEFT JOIN quorate.schemas s ON s.schema = u.schema
		-- A new child follows a table that was moved.
		LEFT JOIN LATERAL (
			SELECT t.place, t.moved_by FROM quorate.tables t
			WHERE t.moved_by IS NOT NULL
				AND t.relation = ANY (u.oid || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = u.oid))
			ORDER BY t.relation <> u.oid LIMIT 1) m ON true
		WHERE u.kind = 'single' AND u.relkind NOT IN ('S', 'm') AND u.place <> coalesce(m.place, s.place, h.home)
	LOOP
		PERFORM quorate.require_empty(r.oid);
		DELETE FROM quorate.tables t WHERE t.relation = r.oid;
		INSERT INTO quorate.tables SELECT r.oid, 'single', r.place, NULL, NULL, r.moved_by
		WHERE r.place <> r.home OR r.moved_by IS NOT NULL;
	END LOOP;

	PERFORM quorate.update_guards(scope);
END
$$;

CREATE OR REPLACE FUNCTION quorate.drop_guards(scope oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, g.relation::regclass)) FROM quorate.guards g WHERE g.relation = ANY (scope);
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, g.relation::regclass)) FROM quorate.null_guards g WHERE g.relation = ANY (scope);
END
$$;

CREATE OR REPLACE FUNCTION quorate.key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key
		WHERE t.relation = ANY (scope) AND (NOT a.attisdropped AND a.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = t.key_type
			-- A gateway would hash the value before it is rounded.
			AND (t.key_type NOT LIKE 'timestamp%' OR greatest(a.atttypmod, (quorate.base_of(a.atttypid)).modifier) IN (-1, 6))) IS NOT TRUE
	LOOP
		RETURN NEXT ROW('42P16', format('the sharded table %s would have no valid key', r.relation),
			NULL,
			'A key is a column that is not generated. Its type is an integer, uuid, date, a timestamp '
				'with all six decimals, text or varchar with a deterministic collation, or a domain over one of these. It can change only within its kind.')::quorate.obstacle;
	END LOOP;

	RETURN QUERY SELECT * FROM quorate.follower_obstacles(scope);

	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
		WHERE t.relation = ANY (scope) AND t.kind = 'reference' AND c.relpersistence <> 'p'
	LOOP
		RETURN NEXT ROW('0A000', format('the reference table %s cannot be unlogged', r.relation),
			'A failover would empty the copy of one shard.',
			'Use ALTER TABLE ... SET LOGGED.')::quorate.obstacle;
	END LOOP;

	-- It could be chosen before PostgreSQL's own, and hold for keys with different hashes.
	-- varchar has none of its own, so beside a literal any operator for varchar wins.
	FOR r IN
		SELECT o.oid::regoperator AS operator FROM pg_operator o
		WHERE o.oprname = '=' AND o.oprnamespace <> 'pg_catalog'::regnamespace
			AND (quorate.key_type(o.oprleft, 0) IS NOT NULL AND quorate.key_type(o.oprright, 0) IS NOT NULL
				OR 'varchar'::regtype IN (o.oprleft, o.oprright))
	LOOP
		RETURN NEXT ROW('0A000', format('operator %s would change which keys are equal', r.operator),
			NULL,
			'Give it another name.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT i.indexrelid::regclass AS index, i.indrelid::regclass AS relation FROM pg_index i
		WHERE i.indrelid = ANY (scope) AND (i.indisexclusion OR i.indisunique AND (SELECT c.relam <> 403 FROM pg_class c WHERE c.oid = i.indexrelid))
			AND quorate.lacks_key(i.indexrelid)
	LOOP
		RETURN NEXT ROW('42P16', format('%s of the sharded table %s must contain its key', r.index, r.relation),
			'Other shards are asked only for equal values in a B-tree, not for overlapping ones.',
			'Leave the table single. Only if rows with different keys may overlap, add the key WITH = to the constraint.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT c.oid::regclass AS child, p.oid::regclass AS parent
		FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
		WHERE i.inhrelid = ANY (scope) AND (p.kind, p.place, p.key_name) IS DISTINCT FROM (c.kind, c.place, c.key_name)
	LOOP
		RETURN NEXT ROW('42P16', format('the rows of %s must be placed like those of %s', r.child, r.parent),
			NULL,
			'Declare the parent table. Its partitions follow it.')::quorate.obstacle;
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.column_to_place_by(target oid) RETURNS name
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

CREATE OR REPLACE FUNCTION quorate.place_of(target regclass) RETURNS jsonb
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

CREATE OR REPLACE FUNCTION quorate.take_side(tables jsonb, side text) RETURNS quorate.obstacle[]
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

CREATE OR REPLACE FUNCTION quorate.plan_move(wishes jsonb) RETURNS jsonb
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
	DELETE FROM quorate.copied_guards g WHERE g.relation = ANY (tables);
	PERFORM quorate.update_guards(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	PERFORM quorate.update_null_guards(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id), true);
END
$$;

CREATE OR REPLACE FUNCTION quorate.become_added_shard(own name, model quorate.shard) RETURNS void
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

REVOKE ALL ON FUNCTION quorate.refuse_null_row, quorate.has_misplaced_nulls, quorate.deal_again, quorate.null_key_column, quorate.wrong_null_guards,
	quorate.update_null_guards, quorate.null_key_obstacles, quorate.set_kind, quorate.update_followers FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorate.shard_table_nullable, quorate.here_if_null TO PUBLIC;

CREATE OR REPLACE FUNCTION quorate.new_code_obstacles(afterwards quorate.obstacle[]) RETURNS quorate.obstacle[]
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

-- In the place of the functions behind PostgreSQL's statistics views: see extension/src/sharding/executor/statistics.c.
CREATE FUNCTION quorate.counter_over_shards(function oid, subject oid, of_type anyelement) RETURNS anyelement
LANGUAGE C STABLE PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_counter_over_shards';
CREATE FUNCTION quorate.rows_over_shards(function oid, argument "any") RETURNS SETOF record
LANGUAGE C STABLE PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_rows_over_shards';
CREATE FUNCTION quorate.blockers_over_shards(pid integer) RETURNS integer[]
LANGUAGE C STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_blockers_over_shards';
CREATE FUNCTION quorate.signal_over_shards(function oid, pid integer, timeout bigint) RETURNS boolean
LANGUAGE C STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_signal_over_shards';
CREATE FUNCTION quorate.reset_over_shards(function oid, first oid, second oid, query bigint, only_extremes boolean) RETURNS timestamptz
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_reset_over_shards';

-- Only for gateways.
CREATE FUNCTION quorate.statistics(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_statistics';

-- These ask about this server's own processes.
ALTER FUNCTION quorate.waits SET quorate_sharding.own_statistics = on;
ALTER FUNCTION quorate.read_copies SET quorate_sharding.own_statistics = on;
ALTER FUNCTION quorate.id_of_branch SET quorate_sharding.own_statistics = on;

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT p.oid::regprocedure AS name, a.grantee::regrole FROM pg_proc p, aclexplode(p.proacl) a
		WHERE p.pronamespace = 'quorate'::regnamespace AND a.grantee NOT IN (0, a.grantor)
			AND p.proname IN ('counter_over_shards', 'rows_over_shards', 'blockers_over_shards', 'signal_over_shards', 'reset_over_shards', 'statistics')
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.counter_over_shards, quorate.rows_over_shards, quorate.blockers_over_shards, quorate.signal_over_shards,
	quorate.reset_over_shards, quorate.statistics TO PUBLIC;

CREATE OR REPLACE FUNCTION quorate.mark(wanted bigint, is_barrier boolean, spreads boolean DEFAULT false, steps jsonb DEFAULT NULL) RETURNS jsonb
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

CREATE OR REPLACE FUNCTION quorate.lacks_key(index oid) RETURNS boolean
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	RETURN EXISTS (
		SELECT FROM pg_index i JOIN quorate.tables u ON u.relation = i.indrelid
		WHERE i.indexrelid = index AND (i.indisunique OR i.indisexclusion) AND u.kind = 'sharded' AND NOT EXISTS (
			SELECT FROM generate_series(0, i.indnkeyatts - 1) n
			WHERE (i.indkey[n] = u.key
					OR NOT i.indisunique AND EXISTS (SELECT FROM quorate.valid_links(i.indrelid) l WHERE l.conkey = ARRAY[i.indkey[n]]))
				AND quorate.key_type('text'::regtype, i.indcollation[n]) IS NOT NULL
				AND CASE WHEN i.indisexclusion
					THEN (SELECT (o.oprname, o.oprnamespace) = ('=', 'pg_catalog'::regnamespace)
						FROM pg_constraint c JOIN pg_operator o ON o.oid = c.conexclop[n + 1]
						WHERE c.conrelid = i.indrelid AND c.conindid = i.indexrelid)
					ELSE (SELECT o.opcnamespace = 'pg_catalog'::regnamespace AND o.opcintype <> 'bpchar'::regtype FROM pg_opclass o WHERE o.oid = i.indclass[n]) END));
END
$$;

/*
 * Far foreign keys
 */

CREATE OR REPLACE FUNCTION quorate.valid_links(target oid) RETURNS SETOF pg_constraint
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT k.c FROM (SELECT c FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'f' AND c.convalidated OFFSET 0) k
	WHERE (
			SELECT f.key_type = t.key_type AND quorate.is_link(k.c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))
			FROM quorate.tables f, quorate.tables t WHERE f.relation = target AND t.relation = (k.c).confrelid)
		AND NOT EXISTS (SELECT FROM pg_constraint p WHERE p.oid = (k.c).conparentid AND p.conrelid = target)
		AND NOT quorate.has_heirs((k.c).confrelid) AND NOT quorate.is_far(k.c);
END;

CREATE FUNCTION quorate.describe_layout() RETURNS jsonb
LANGUAGE SQL STABLE SET enable_seqscan = on
RETURN (
	SELECT jsonb_build_object(
		'version', s.version,
		'schemaVersion', s.schema_version,
		'home', s.home,
		'shards', (SELECT jsonb_agg(jsonb_build_object('name', name, 'identifier', identifier) ORDER BY low, name) FROM quorate.shards),
		'groups', (
			WITH domains AS MATERIALIZED (
				SELECT t.oid FROM pg_type t JOIN quorate.user_schemas n ON n.oid = t.typnamespace WHERE t.typtype = 'd')
			SELECT jsonb_agg(jsonb_build_object('name', g.type, 'type', g.type, 'domains', (
				SELECT coalesce(jsonb_agg(jsonb_build_object('id', t.oid::bigint, 'base',
					(SELECT CASE b.modifier WHEN -1 THEN b.type::bigint ELSE 0 END FROM quorate.base_of(t.oid) b)) ORDER BY t.oid), '[]')
				FROM domains t WHERE quorate.key_type(t.oid, 0) = g.type), 'ranges',
				(SELECT jsonb_agg(jsonb_build_object('low', l, 'shard', name) ORDER BY l) FROM quorate.shards, unnest(low || more) l WHERE l IS NOT NULL)))
			FROM unnest(ARRAY['integer', 'text', 'uuid', 'date', 'timestamp', 'timestamptz']) g (type)),
		'defers', EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable),
		'schemas', (SELECT jsonb_agg(nspname ORDER BY nspname) FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'))
		|| CASE WHEN EXISTS (SELECT FROM quorate.far_keys) THEN '{"hasFarKeys": true}'::jsonb ELSE '{}' END
	FROM quorate.shard s);

CREATE OR REPLACE FUNCTION quorate.describe_database() RETURNS jsonb
LANGUAGE SQL STABLE SET enable_seqscan = on
RETURN quorate.describe_layout() || jsonb_build_object('routines', quorate.describe_routines());

-- It covers all that describe_routines() depends on, and is much cheaper.  After a restart, varies() may be another release's.
CREATE FUNCTION quorate.routines_hash() RETURNS text
LANGUAGE SQL STABLE SET enable_seqscan = on
RETURN encode(sha256(textsend(concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()),
	(SELECT bit_xor(hashnameextended(proname, hashoidextended(oid, pronamespace::bigint * 256 + provolatile::integer))) FROM pg_proc),
	(SELECT bit_xor(hashnameextended(nspname, oid::bigint)) FROM pg_namespace),
	(SELECT bit_xor(hashtextextended((p.oid, p.proargnames, f.position, f.key_type)::text, 0))
		FROM quorate.functions f JOIN pg_proc p ON p.oid = f.function)))), 'hex');

-- It lacks "routines" if the gateway has them: "known_routines" is the "routinesHash" of an earlier answer.
CREATE FUNCTION quorate.map_changes(since bigint, known_routines text) RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	routines text := quorate.routines_hash();
BEGIN
	RETURN coalesce((
		SELECT CASE routines WHEN known_routines THEN quorate.describe_layout() ELSE quorate.describe_database() END
			|| jsonb_build_object('routinesHash', routines, 'hash', s.entry_hash, 'changes', (
			SELECT coalesce(jsonb_agg(jsonb_build_object('id', d.relation::bigint, 'hash', d.entry_hash, 'relation', d.entry)), '[]')
			FROM quorate.described d WHERE d.written_in > since AND d.written_in <= (SELECT quorate.change_number())))
		FROM quorate.described_sums s), quorate.map());
END
$$;

CREATE OR REPLACE FUNCTION quorate.map_since(since bigint) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN quorate.map_changes(since, NULL);
REVOKE ALL ON FUNCTION quorate.describe_layout, quorate.routines_hash, quorate.map_changes FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorate.map_changes TO PUBLIC;

-- Each definition invalidates the plans that name quorate.shard.  This isn't inlined, so its callers keep theirs.
CREATE FUNCTION quorate.home_name() RETURNS name
LANGUAGE SQL STABLE
RETURN (SELECT home FROM quorate.shard);
REVOKE ALL ON FUNCTION quorate.home_name FROM PUBLIC;

CREATE OR REPLACE VIEW quorate.user_relations AS
	SELECT c.oid, n.oid AS schema, n.nspname, c.relname, c.relkind,
		CASE WHEN c.relkind = 'v' THEN 'view' ELSE coalesce(t.kind, 'single') END AS kind,
		CASE WHEN c.relkind <> 'v' AND t.kind IS NULL THEN (SELECT quorate.home_name()) ELSE t.place END AS place,
		t.key, k.attname AS key_name, t.key_type
	FROM pg_class c
	JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	LEFT JOIN quorate.tables t ON t.relation = c.oid
	LEFT JOIN pg_attribute k ON k.attrelid = c.oid AND k.attnum = t.key AND NOT k.attisdropped
	WHERE c.relkind IN ('r', 'p', 'f', 'm', 'v', 'S');

CREATE OR REPLACE FUNCTION quorate.parents_by(target oid, number smallint)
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

CREATE OR REPLACE FUNCTION quorate.wanted_link_triggers(target oid)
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
	-- See extension/src/sharding/guards/moved_rows.c.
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
		-- See extension/src/sharding/guards/followers.c.  One pair on a parent serves all that follow one column.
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

CREATE OR REPLACE FUNCTION quorate.update_links(scope oid[], is_trusted boolean DEFAULT false) RETURNS void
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

CREATE OR REPLACE FUNCTION quorate.crossing_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL
BEGIN ATOMIC
	SELECT (x.obstacle).* FROM quorate.crossed_keys(tables) x;
END;

CREATE OR REPLACE FUNCTION quorate.kinds_above(target oid) RETURNS text[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT u.kind FROM pg_constraint c, quorate.user_relation(c.confrelid) u WHERE c.conrelid = target AND c.confrelid <> target AND NOT quorate.is_far(c));

CREATE OR REPLACE FUNCTION quorate.place_new_tables(created oid[], scope oid[], may_undo boolean) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	placed oid[] := '{}';
	key name;
	r record;
BEGIN
	FOR r IN SELECT id FROM unnest(created) id WHERE quorate.may_be_placed(id) AND 'single' <> ALL (quorate.kinds_above(id)) LOOP
		key := quorate.tenant_column(r.id);
		CONTINUE WHEN key IS NULL OR quorate.shard_by() IS NOT NULL;
		PERFORM quorate.set_kind(r.id, 'sharded', key);
		placed := placed || r.id;
	END LOOP;

	FOR r IN
		SELECT c.conrelid AS child, c.confrelid AS parent, t.kind
		FROM pg_constraint c JOIN quorate.tables t ON t.relation = c.conrelid, quorate.user_relation(c.confrelid) p
		WHERE c.conrelid = ANY (scope) AND (t.kind, p.kind) IN (('sharded', 'single'), ('reference', 'single'), ('reference', 'sharded'))
			AND NOT quorate.is_far(c)
		ORDER BY c.conrelid::regclass::text COLLATE "C", c.conname
	LOOP
		IF may_undo AND quorate.is_placed_early(r.child, r.parent) THEN
			IF NOT quorate.claim_table(r.child) THEN
				PERFORM quorate.check_foreign_keys(ARRAY[r.child]);
			END IF;
			DELETE FROM quorate.tables t WHERE t.relation = r.child;
			PERFORM quorate.update_guards(ARRAY[r.child]);
			RETURN placed || r.child;
		ELSIF quorate.may_be_placed(r.parent) AND (SELECT count(DISTINCT c.relowner) = 1 FROM pg_class c WHERE c.oid IN (r.child, r.parent)) THEN
			IF NOT quorate.claim_table(r.parent) THEN
				PERFORM quorate.check_foreign_keys(ARRAY[r.child]);
			END IF;
			key := CASE r.kind WHEN 'sharded' THEN quorate.tenant_column(r.parent) END;
			PERFORM quorate.set_kind(r.parent, CASE WHEN key IS NULL THEN 'reference' ELSE 'sharded' END, key);
			placed := placed || r.parent;
		END IF;
	END LOOP;
	RETURN placed;
END
$$;

CREATE FUNCTION quorate.far_foreign_key("table" regclass, "constraint" text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_far_foreign_key';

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

CREATE FUNCTION quorate.export_far_keys() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN (SELECT coalesce(jsonb_agg(k), '[]') FROM quorate.far_foreign_keys() k);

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
	-- The previous release lacks the setting and the function, and must not even plan a call of it.
	IF keys = '{}' OR current_setting('quorate.auto_far_keys', true) IS NULL THEN
		keys := '{}';
	ELSIF NOT quorate.may_become_far() THEN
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

CREATE FUNCTION quorate.plans_far_keys() RETURNS boolean
LANGUAGE SQL STABLE
RETURN (current_setting('quorate.auto_far_keys', true) = 'on' AND current_setting('quorate.calls', true) = 'on') IS TRUE;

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

CREATE OR REPLACE FUNCTION quorate.definitions_of(scope oid[]) RETURNS TABLE (relation oid, line text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid, l.line FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace, LATERAL (
		SELECT (nspname, relname, relkind, kind, place, key)::text FROM quorate.user_relations u WHERE u.oid = c.oid
		UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
			FROM pg_type t WHERE t.oid = ANY (ARRAY[c.reltype, (SELECT e.typarray FROM pg_type e WHERE e.oid = c.reltype)])
		UNION ALL SELECT (c.reltype, a.attnum, a.attname, a.atttypid, a.atttypmod, a.attnotnull, a.atthasdef, a.attidentity)::text
			FROM pg_attribute a WHERE a.attrelid = c.oid AND c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
		UNION ALL SELECT (k.conrelid::regclass, k.contypid, k.conname, k.contype, k.conkey)::text
			FROM pg_constraint k WHERE k.conrelid = c.oid
		UNION ALL SELECT ('far'::text, k.relation, k.columns)::text FROM quorate.far_keys k WHERE k.relation = c.oid
		-- The constraint that the table would have in version 1.0.
		UNION ALL SELECT (c.oid::regclass, 0, 'quorate_here'::text, 'c'::text, ARRAY[-6, a.attnum])::text
			FROM pg_attribute a
			WHERE a.attrelid = c.oid AND NOT a.attisdropped AND a.attnum = coalesce(
					(SELECT w.key FROM quorate.wanted_guards w WHERE w.relation = c.oid),
					(SELECT g.key FROM quorate.copied_guards g WHERE g.relation = c.oid))
				AND NOT EXISTS (SELECT FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contypid = 0 AND k.conname = 'quorate_here')
		OFFSET 0) l (line)
	WHERE c.oid = ANY (scope);
END;

-- A child's trigger now fires before PostgreSQL's own.  A session that still has the old order only refuses a crossing row.
UPDATE pg_trigger SET tgname = 'Quorate_Link_ConstraintTrigger_' || oid
WHERE tgisinternal AND tgfoid = 'quorate.check_link()'::regprocedure AND starts_with(encode(tgargs, 'escape'), 'child');
SELECT quorate.announce_shard();

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC') AS grantee FROM (
			SELECT 'TABLE quorate.far_keys', c.relacl FROM pg_class c WHERE c.oid = 'quorate.far_keys'::regclass
			UNION ALL
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace AND p.proname IN (
				'is_far', 'constraint_family', 'foreign_keys_named', 'is_named_in', 'update_condition', 'crossed_keys', 'far_foreign_key', 'far_step',
				'check_far', 'may_become_far', 'far_foreign_keys', 'export_far_keys', 'mark_far', 'set_far', 'set_far_for_row',
				'update_far_keys', 'update_far_triggers', 'plans_far_keys', 'plan_far_keys')) o (name, rights), aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.far_foreign_key, quorate.far_foreign_keys, quorate.far_step TO PUBLIC;

-- The planner puts it in the place of some built-in functions.  SQL can't call it.
CREATE FUNCTION quorate.stand_in(internal, VARIADIC "any") RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_stand_in';
REVOKE ALL ON FUNCTION quorate.stand_in FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorate.stand_in TO PUBLIC;

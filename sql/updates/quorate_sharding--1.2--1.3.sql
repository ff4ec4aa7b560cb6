-- Updates the extension quorate_sharding from 1.2 to 1.3.

-- At most one row, see extension/src/sharding/executor/own_ids.c.  Before version 1.2, this shard gave clients its own
-- transaction ids, which are "below" this one.  "is_exact": the lower ids that it has given are all its own.
CREATE TABLE quorate.own_ids (below bigint NOT NULL, is_exact boolean NOT NULL);

-- The row of a table's type in pg_type is never changed, so its xmin tells which transaction has made the table.
-- Version 1.0 has "decisions", and version 1.2 has "first_objects".  The margins are for transactions that ran during an update.
INSERT INTO quorate.own_ids
SELECT least(n.now - (n.now - later.xmin::text::bigint) % 4294967296 + 100000, n.now) + 1000, later.xmin = pg_current_xact_id()::xid
FROM pg_type first, pg_type later,
	(SELECT greatest(pg_current_xact_id(), pg_snapshot_xmax(pg_current_snapshot()))::text::bigint) n (now)
WHERE first.oid = 'quorate.decisions'::regtype AND later.oid = 'quorate.first_objects'::regtype AND NOT first.xmin = later.xmin
	AND EXISTS (SELECT FROM quorate.shard);
INSERT INTO quorate.first_objects SELECT 2 FROM quorate.own_ids o WHERE o.is_exact ON CONFLICT DO NOTHING;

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
	DELETE FROM quorate.copied_guards g WHERE g.relation = target;
	-- Its valid foreign keys are validated again in a new place, and may be near there.
	DELETE FROM quorate.far_keys f WHERE target IN (f.relation, f.parent) AND r.key_name IS DISTINCT FROM coalesce(key_name, '')
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE (c.conrelid, c.confrelid, c.conkey) = (f.relation, f.parent, f.columns) AND NOT c.convalidated);
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name, nullable) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE OR REPLACE FUNCTION quorate.make_logged(target regclass) RETURNS void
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
	PERFORM quorate.unguarded(format('SELECT quorate.run_as_owner(%s, %L)', target::oid, format('ALTER TABLE ONLY %s REPLICA IDENTITY FULL', target)))
	FROM pg_class c WHERE c.oid = target AND c.relreplident = 'd' AND pg_get_replica_identity_index(target) IS NULL;
	RAISE NOTICE 'the sharded table % is now logged', target USING DETAIL = 'Otherwise a failover of one shard would remove a part of its rows.';
END
$$;

CREATE OR REPLACE FUNCTION quorate.stays_unlogged(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM pg_publication p WHERE p.puballtables) OR EXISTS (
	SELECT FROM pg_class c WHERE c.oid = ANY (target || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(target) a))
		AND (c.relnamespace IN (SELECT n.pnnspid FROM pg_publication_namespace n) OR c.oid IN (SELECT r.prrelid FROM pg_publication_rel r)));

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
	PERFORM quorate.make_logged(target) WHERE NOT quorate.stays_unlogged(target);
END
$$;

CREATE OR REPLACE FUNCTION quorate.unconverted_tables() RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid::regclass FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p') AND c.oid IN (
		SELECT g.relation FROM quorate.guard_constraints g WHERE NOT g.is_inherited UNION SELECT d.relation FROM quorate.changed_defaults d
		UNION SELECT u.relation FROM quorate.unlogged_tables u WHERE NOT quorate.stays_unlogged(u.relation));
END;

CREATE OR REPLACE FUNCTION quorate.differs_from_key(relation regclass, "column" name) RETURNS boolean
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_differs_from_key';

CREATE OR REPLACE FUNCTION quorate.check_argument(target regprocedure) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	id text := (SELECT quorate.compared_id(f.function, f.position) FROM quorate.functions f WHERE f.function = target);
BEGIN
	IF id IS NULL THEN
		RETURN;
	END IF;
	IF (SELECT quorate.differs_from_key(t.relation, a.attname) FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation
		WHERE format('%s.%I', t.relation, a.attname) = id) THEN
		RAISE invalid_parameter_value
		USING MESSAGE = format('%s cannot be declared for that argument: it compares it with %s, which is not the key', target, id),
			DETAIL = 'A call would go to the shard of the wrong key, and miss rows.',
			HINT = 'Leave the function undeclared: it then asks all shards, and declared code can still call it. Or give it an argument for the key.';
	END IF;
END
$$;

CREATE OR REPLACE FUNCTION quorate.export_first_objects() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN jsonb_build_object(
	'shard', EXISTS (SELECT FROM quorate.first_objects f WHERE f.object = 1),
	'defaults', EXISTS (SELECT FROM quorate.first_objects f WHERE f.object = 2),
	'functions', ARRAY(SELECT p.oid::regprocedure::text FROM quorate.first_objects f JOIN pg_proc p ON p.oid = f.object),
	'triggers', ARRAY(
		SELECT format('%I ON %s', g.tgname, g.tgrelid::regclass) FROM quorate.first_objects f JOIN pg_trigger g ON g.oid = f.object));

CREATE OR REPLACE FUNCTION quorate.import_first_objects(objects jsonb) RETURNS void
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	INSERT INTO quorate.first_objects
	SELECT 1::oid WHERE objects->'shard' = 'true'
	UNION SELECT 2::oid WHERE objects->'defaults' = 'true'
	UNION SELECT p.oid FROM pg_proc p WHERE p.oid::regprocedure::text IN (SELECT jsonb_array_elements_text(objects->'functions'))
	UNION SELECT g.oid FROM pg_trigger g
	WHERE format('%I ON %s', g.tgname, g.tgrelid::regclass) IN (SELECT jsonb_array_elements_text(objects->'triggers'))
	ON CONFLICT DO NOTHING;
END;

CREATE OR REPLACE FUNCTION quorate.end_workflow_sessions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_stat_clear_snapshot();
	PERFORM pg_terminate_backend(a.pid) FROM pg_stat_activity a
	WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ^@ 'quorate materializer';
END
$$;

CREATE OR REPLACE FUNCTION quorate.interrupt_reading(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	IF EXISTS (SELECT FROM quorate.moves m WHERE m.plan ? 'givesWay') THEN
		PERFORM pg_stat_clear_snapshot();
		PERFORM pg_terminate_backend(a.pid, 2000) FROM pg_stat_activity a
		WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ~ '^quorate materializer(?!.* switch )' AND a.pid IN (
			SELECT l.pid FROM pg_locks l JOIN quorate.held h ON h.relation = l.relation
			WHERE h.relation = target OR target IN (SELECT pg_partition_ancestors(h.relation)));
	END IF;
END
$$;

CREATE OR REPLACE FUNCTION quorate.plan_alter("table" text, changes text[], back text[], one_way boolean) RETURNS jsonb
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

CREATE OR REPLACE FUNCTION quorate.read_own_ids(OUT below bigint, OUT is_exact boolean)
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT o.below, o.is_exact FROM quorate.own_ids o;
END;

CREATE OR REPLACE FUNCTION quorate.skip_ids(up_to bigint) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_skip_ids';

-- End of the copied functions.

-- The database's default privileges must add no rights to these.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace AND p.proname IN ('read_own_ids', 'skip_ids', 'stays_unlogged', 'differs_from_key')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c WHERE c.oid = 'quorate.own_ids'::regclass) o (name, rights),
			aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.read_own_ids, quorate.skip_ids TO PUBLIC;

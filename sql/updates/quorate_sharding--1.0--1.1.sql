ALTER FUNCTION quorate.plan_alter RESET TimeZone SET DateStyle = ISO;

CREATE FUNCTION quorate.has_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_blocks';

CREATE FUNCTION quorate.drop_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_drop_blocks';

CREATE FUNCTION quorate.forget_draws() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_forget_draws';

-- Default privileges of the database must not add any rights.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.oid IN ('quorate.has_blocks'::regproc, 'quorate.drop_blocks'::regproc, 'quorate.forget_draws'::regproc)
			AND a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.function, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.has_blocks, quorate.drop_blocks TO PUBLIC;

CREATE OR REPLACE FUNCTION quorate.describe_columns(relation oid, key smallint) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT coalesce(jsonb_agg(jsonb_build_object('type', quorate.key_type(a.atttypid, a.attcollation)) ||
		jsonb_strip_nulls(jsonb_build_object(
			'name', a.attname,
			'default', CASE
				WHEN a.attgenerated <> '' THEN 'generated'
				WHEN a.attidentity <> '' OR EXISTS (
					SELECT FROM quorate.ids_in(coalesce(d.adbin, t.typdefaultbin)::text, '(?:op)?funcid') f
					WHERE (SELECT quorate.varies(p.provolatile, p.pronamespace, p.proname) FROM pg_proc p WHERE p.oid = f)) THEN 'volatile'
				WHEN coalesce(d.adbin, t.typdefaultbin) IS NOT NULL THEN 'fixed' END,
			'identity', CASE a.attidentity WHEN 'a' THEN 'always' WHEN 'd' THEN 'default' END,
			'sequence', CASE
				WHEN a.attidentity <> '' THEN (
					SELECT p.objid::regclass::text
					FROM pg_depend p JOIN pg_attribute o ON (o.attrelid, o.attnum) = (p.refobjid, p.refobjsubid)
					WHERE (p.classid, p.refclassid, p.deptype) = ('pg_class'::regclass, 'pg_class'::regclass, 'i')
						AND p.refobjid = coalesce(pg_partition_root(relation)::oid, relation) AND o.attname = a.attname
						AND EXISTS (SELECT FROM pg_sequence s WHERE s.seqrelid = p.objid))
				ELSE quorate.serial_sequence(d)::text END,
			'expression', CASE
				WHEN a.attnum = key AND a.attidentity <> '' THEN format('quorate.next_key(%L::regclass)', relation::regclass)
				WHEN a.attidentity <> '' THEN format('quorate.next_value(%L::regclass, %s)', relation::regclass, a.attnum)
				WHEN a.attnum = key AND quorate.serial_sequence(d) IS NOT NULL
					THEN format('quorate.next_id(%L::regclass)', quorate.serial_sequence(d))
				-- The text of a constant of money depends on the session that reads the map.
				WHEN coalesce(d.adbin, t.typdefaultbin)::text ~ ':consttype 79[01] ' THEN NULL
				WHEN a.attnum = key OR (d.adbin IS NOT NULL AND a.attgenerated = ''
					AND EXISTS (SELECT FROM quorate.tables r WHERE r.relation = a.attrelid AND r.kind = 'reference'))
					THEN pg_get_expr(coalesce(d.adbin, t.typdefaultbin), 0) END))
		ORDER BY a.attnum), '[]')
	FROM pg_attribute a
	JOIN pg_type t ON t.oid = a.atttypid
	LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
	WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped);

-- A definition is checked only for what it has changed.  None may be running while its functions are replaced.
SELECT FROM quorate.shard FOR UPDATE;
DROP FUNCTION quorate.check_definitions, quorate.check_places, quorate.update_defaults, quorate.update_map,
	quorate.update_views, quorate.check_keys, quorate.check_guards, quorate.check_foreign_keys,
	quorate.check_hidden_queries, quorate.check_resharded_tables;

ALTER TABLE quorate.tables ADD COLUMN follows smallint, ADD COLUMN parent regclass, ADD COLUMN referenced smallint,
	DROP CONSTRAINT tables_check1, ADD CONSTRAINT tables_check1 CHECK (num_nonnulls(key, follows) = (kind = 'sharded')::integer);
CREATE INDEX tables_by_parent ON quorate.tables (parent) WHERE parent IS NOT NULL;
CREATE INDEX reference_tables ON quorate.tables (relation) WHERE kind = 'reference';

ALTER TABLE quorate.shard ADD COLUMN more bigint[], ADD COLUMN switched bigint;
ALTER TABLE quorate.shards ADD COLUMN more bigint[];

CREATE OR REPLACE VIEW quorate.user_schemas AS
	SELECT oid, nspname FROM pg_namespace
	WHERE nspname !~ '^(pg_|quorate_import_[0-9a-f]{12}$)' AND nspname NOT IN ('information_schema', 'quorate');

CREATE OR REPLACE FUNCTION quorate.set_ranges(names text[], lows bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.shard SET version = version + 1;
	IF (lows[1] = 0 AND lows = ARRAY(SELECT DISTINCT l FROM unnest(lows) l WHERE l < 4294967296 ORDER BY l)
			AND cardinality(names) = cardinality(lows) AND names <@ ARRAY(SELECT s.name::text COLLATE "default" FROM quorate.shards s)
			AND NOT EXISTS (SELECT FROM generate_subscripts(names, 1) i WHERE names[i] = names[i + 1])) IS NOT TRUE THEN
		RAISE invalid_parameter_value
		USING MESSAGE = 'ranges must begin at 0, rise, and stay below 2^32, and neighbours must belong to different shards of this database';
	END IF;
	-- MOST_RANGES of extension/src/sharding/catalog/catalog.h
	IF EXISTS (SELECT FROM unnest(names) n GROUP BY n HAVING count(*) > 101) THEN
		RAISE program_limit_exceeded USING MESSAGE = 'a shard can have at most 101 ranges';
	END IF;
	UPDATE quorate.shards SET low = NULL, more = NULL;
	UPDATE quorate.shards s SET low = r.starts[1], more = nullif(r.starts[2:], '{}')
	FROM (SELECT u.n, array_agg(u.l ORDER BY u.l) AS starts FROM unnest(names, lows) u (n, l) GROUP BY u.n) r WHERE r.n = s.name;
	UPDATE quorate.shard h SET (low, high, more) = (
		SELECT coalesce(b.bounds[1], 0), coalesce(b.bounds[2], 0), nullif(b.bounds[3:], '{}') FROM (
			SELECT array_agg(bound ORDER BY bound) AS bounds
			FROM generate_subscripts(names, 1) i, unnest(ARRAY[lows[i], coalesce(lows[i + 1], 4294967296)]) bound
			WHERE names[i] = h.name) b);
	PERFORM quorate.announce_map();
END
$$;

CREATE TABLE quorate.described (
	relation oid PRIMARY KEY,
	written_in bigint NOT NULL,
	entry jsonb,
	entry_hash integer NOT NULL,
	lines_hash bit(256));
CREATE INDEX ON quorate.described (written_in);
CREATE INDEX described_dropped ON quorate.described (written_in) WHERE lines_hash IS NULL;
CREATE TABLE quorate.described_sums (entry_hash integer NOT NULL, lines_hash bit(256) NOT NULL, is_only boolean PRIMARY KEY DEFAULT true);

CREATE FUNCTION quorate.is_link(c pg_constraint, child_key smallint, parent_key smallint) RETURNS boolean
LANGUAGE SQL IMMUTABLE
RETURN c.contype = 'f' AND child_key <> ALL (c.conkey) AND parent_key <> ALL (c.confkey);

CREATE FUNCTION quorate.has_heirs(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN (SELECT c.relkind = 'r' AND c.relhassubclass FROM pg_class c WHERE c.oid = target);

CREATE FUNCTION quorate.valid_links(target oid) RETURNS SETOF pg_constraint
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT k.c FROM (SELECT c FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'f' AND c.convalidated OFFSET 0) k
	WHERE (
			SELECT f.key_type = t.key_type AND quorate.is_link(k.c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))
			FROM quorate.tables f, quorate.tables t WHERE f.relation = target AND t.relation = (k.c).confrelid)
		AND NOT EXISTS (SELECT FROM pg_constraint p WHERE p.oid = (k.c).conparentid AND p.conrelid = target)
		AND NOT quorate.has_heirs((k.c).confrelid);
END;

CREATE FUNCTION quorate.global_uniques(target oid) RETURNS TABLE (columns smallint[], is_certain boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.conkey, NOT c.condeferrable AND (SELECT i.indisvalid FROM pg_index i WHERE i.indexrelid = c.conindid)
	FROM pg_constraint c
	WHERE c.conrelid = target AND c.contype IN ('p', 'u')
		AND (SELECT t.kind = 'sharded' AND coalesce(t.key, 0) <> ALL (c.conkey) FROM quorate.tables t WHERE t.relation = target);
END;

CREATE FUNCTION quorate.describe_ids(target oid) RETURNS jsonb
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
		RETURN '{}';
	END IF;
	WITH RECURSIVE chain (start, relation, number, depth) AS (
		SELECT s.columns[1], target, s.columns[1], 0 FROM (
			SELECT u.columns FROM quorate.global_uniques(target) u WHERE u.is_certain
			UNION SELECT ARRAY[unnest(indexed)]
			UNION SELECT l.conkey FROM quorate.valid_links(target) l) s
		WHERE cardinality(s.columns) = 1
		UNION ALL
		SELECT c.start, l.confrelid, l.confkey[1], c.depth + 1 FROM chain c, LATERAL (
			SELECT v.confrelid, v.confkey FROM quorate.valid_links(c.relation) v WHERE v.conkey = ARRAY[c.number] ORDER BY v.conname LIMIT 1) l
		WHERE c.depth < 8)
	SELECT jsonb_object_agg(
		(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = e.start), format('%s.%s', e.relation::regclass, e.number))
	INTO ids FROM (SELECT DISTINCT ON (c.start) * FROM chain c ORDER BY c.start, c.depth DESC) e;
	RETURN jsonb_strip_nulls(jsonb_build_object('ids', ids, 'keepsKey', nullif(keeps_key, false), 'statementTriggers', nullif(EXISTS (
		SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal AND g.tgtype & 1 = 0 AND g.tgtype & 24 <> 0), false)));
END
$$;

CREATE VIEW quorate.map_entries AS
	SELECT r.oid, r.nspname, r.relname, jsonb_build_object('columns', quorate.describe_columns(r.oid, r.key)) ||
		CASE r.kind WHEN 'sharded' THEN quorate.describe_ids(r.oid) ELSE '{}' END ||
		jsonb_strip_nulls(jsonb_build_object(
			'schema', r.nspname, 'name', r.relname, 'kind', r.kind, 'place', r.place, 'group', r.key_type, 'key', r.key_name,
			'follows', (SELECT a.attname FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows WHERE t.relation = r.oid),
			'definition', CASE WHEN r.relkind IN ('v', 'm') THEN
				coalesce((SELECT v.definition FROM quorate.views v WHERE v.view = r.oid), pg_get_viewdef(r.oid), '') END)) AS entry
	FROM quorate.user_relations r;

CREATE FUNCTION quorate.user_relation(id oid) RETURNS SETOF quorate.user_relations
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT * FROM quorate.user_relations u WHERE u.oid = id OFFSET 0;
END;

CREATE FUNCTION quorate.all_relations() RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT c.oid FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f', 'm', 'v', 'S', 'c')
	UNION SELECT t.relation::oid FROM quorate.tables t
	UNION SELECT v.view::oid FROM quorate.views v
	UNION SELECT d.relation FROM quorate.described d WHERE d.lines_hash IS NOT NULL);

CREATE FUNCTION quorate.describe_database() RETURNS jsonb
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
		'routines', quorate.describe_routines(),
		'defers', EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable),
		'schemas', (SELECT jsonb_agg(nspname ORDER BY nspname) FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'))
	FROM quorate.shard s);

CREATE FUNCTION quorate.notify_listeners(channel text, payload text) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_notify';

-- A trigger takes the place of the constraint of a sharded table.
CREATE VIEW quorate.wanted_guards AS
	SELECT t.relation::oid, t.key FROM quorate.tables t
	WHERE t.kind = 'sharded' AND (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = t.relation)
		AND (SELECT NOT a.attisdropped FROM pg_attribute a WHERE a.attrelid = t.relation AND a.attnum = t.key);

CREATE FUNCTION quorate.refuse_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE check_violation USING MESSAGE = format('new row for relation "%s" violates check constraint "quorate_here"', TG_TABLE_NAME),
		DETAIL = 'Its key belongs to another shard.', SCHEMA = TG_TABLE_SCHEMA, TABLE = TG_TABLE_NAME, CONSTRAINT = 'quorate_here';
END
$$;

CREATE VIEW quorate.guards AS
	SELECT g.oid, g.tgrelid AS relation, g.tgname AS name, substring(g.tgqual::text FROM ':varattno ([0-9]+) ')::smallint AS key
	FROM pg_trigger g WHERE g.tgfoid = 'quorate.refuse_row()'::regprocedure AND g.tgisinternal;

CREATE VIEW quorate.guard_constraints AS
	SELECT c.conrelid AS relation, c.conkey[2] AS key, c.convalidated AS is_valid, c.coninhcount > 0 AS is_inherited
	FROM pg_constraint c
	WHERE c.contypid = 0 AND c.conname = 'quorate_here' AND c.conbin::text ~
		format('^[{]FUNCEXPR :funcid %s [^{]*[{]VAR :varno 1 :varattno -6 [^{]*[{]VAR [^{]*$', 'quorate.here(oid, anyelement)'::regprocedure::oid);

CREATE TABLE quorate.copied_guards (relation regclass PRIMARY KEY, key smallint NOT NULL);

CREATE OR REPLACE FUNCTION quorate.has_guard(relation regclass, key smallint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM quorate.guards g WHERE g.relation = has_guard.relation AND g.key = has_guard.key)
	OR EXISTS (SELECT FROM quorate.guard_constraints c WHERE c.relation = has_guard.relation AND c.key = has_guard.key AND c.is_valid);

CREATE FUNCTION quorate.hide_trigger(target regclass, name name) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded(format($$
	WITH hidden AS (UPDATE pg_trigger SET tgisinternal = true WHERE tgrelid = %1$s AND tgname = %2$L RETURNING tableoid, oid)
	UPDATE pg_depend d SET deptype = 'a' FROM hidden h WHERE (d.classid, d.objid) = (h.tableoid, h.oid) AND d.refobjsubid > 0;
	ALTER TABLE ONLY %3$s ENABLE ALWAYS TRIGGER %2$I$$, target::oid, name, target));

CREATE FUNCTION quorate.drop_guards(scope oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, g.relation::regclass)) FROM quorate.guards g WHERE g.relation = ANY (scope);
END
$$;

CREATE FUNCTION quorate.update_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	DELETE FROM quorate.copied_guards g WHERE g.relation = ANY (scope) AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = g.relation);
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

CREATE VIEW quorate.changed_defaults AS
	SELECT d.adrelid AS relation, d.adnum, quorate.serial_sequence(d) AS sequence FROM pg_attrdef d
	WHERE strpos(d.adbin::text, ':funcid ' || 'quorate.next_id(regclass)'::regprocedure::oid || ' ') > 0 AND quorate.serial_sequence(d) IS NOT NULL;

CREATE FUNCTION quorate.update_defaults(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT nextval(%L::regclass)', d.relation::regclass, a.attname, d.sequence))
	FROM quorate.changed_defaults d JOIN pg_attribute a ON a.attrelid = d.relation AND a.attnum = d.adnum WHERE d.relation = ANY (scope);
END
$$;

CREATE FUNCTION quorate.convert_table(target regclass) RETURNS void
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
END
$$;

CREATE FUNCTION quorate.unconverted_tables() RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid::regclass FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p') AND c.oid IN (
		SELECT g.relation FROM quorate.guard_constraints g WHERE NOT g.is_inherited UNION SELECT d.relation FROM quorate.changed_defaults d);
END;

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
	PERFORM quorate.update_links(quorate.all_relations(), true);
	PERFORM quorate.update_probes();
	PERFORM quorate.announce_shard();
END
$$;

CREATE FUNCTION quorate.update_map(created oid[], scope oid[] DEFAULT quorate.all_relations()) RETURNS void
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

	PERFORM quorate.set_kind(i.inhrelid, p.kind, quorate.placing_column(quorate.place_of(p.oid)))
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

CREATE FUNCTION quorate.update_views(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE SQL SET standard_conforming_strings = on
BEGIN ATOMIC
	DELETE FROM quorate.views v
	WHERE v.view = ANY (scope) AND NOT EXISTS (SELECT FROM quorate.user_relations u WHERE u.oid = v.view AND u.relkind IN ('v', 'm'));
	MERGE INTO quorate.views v
	USING (
		SELECT w.ev_class AS view, sha256(textsend(w.ev_action::text || (
			SELECT string_agg(concat((pg_identify_object(u.refclassid, u.refobjid, 0)).identity,
				ARRAY(SELECT a.attname FROM pg_attribute a
					WHERE u.refclassid = 'pg_class'::regclass AND a.attrelid = u.refobjid AND a.attnum > 0 ORDER BY a.attnum)),
				' ' ORDER BY u.refclassid, u.refobjid)
			FROM (SELECT DISTINCT d.refclassid, d.refobjid FROM pg_depend d
				WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid) u))) AS source
		FROM pg_rewrite w JOIN pg_class c ON c.oid = w.ev_class JOIN quorate.user_schemas n ON n.oid = c.relnamespace
		WHERE w.ev_class = ANY (scope) AND c.relkind IN ('v', 'm') AND w.ev_type = '1') now ON now.view = v.view
	WHEN MATCHED AND now.source <> v.source THEN UPDATE SET source = now.source, definition = pg_get_viewdef(now.view)
	WHEN NOT MATCHED THEN INSERT VALUES (now.view, now.source, pg_get_viewdef(now.view));
END;

CREATE FUNCTION quorate.check_keys(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.key_obstacles(scope) o));
END
$$;

CREATE FUNCTION quorate.check_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT w.relation::regclass FROM quorate.wanted_guards w WHERE w.relation = ANY (scope) AND NOT quorate.has_guard(w.relation, w.key)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s has lost the trigger that keeps each row on its shard', r.relation);
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_foreign_keys(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.foreign_key_obstacles(scope) o));
END
$$;

CREATE FUNCTION quorate.check_hidden_queries(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.hidden_query_obstacles(scope) o));
END
$$;

CREATE FUNCTION quorate.check_resharded_tables(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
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
		RAISE object_in_use USING MESSAGE = format('cannot shard %s while a workflow changes the ranges of the shards', stranger),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

CREATE FUNCTION quorate.definitions_of(scope oid[]) RETURNS TABLE (relation oid, line text)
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

CREATE FUNCTION quorate.other_definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
	UNION ALL SELECT (name, more)::text FROM quorate.shards WHERE more IS NOT NULL
	UNION ALL SELECT nspname::text FROM quorate.user_schemas
	UNION ALL SELECT (schema, place)::text FROM quorate.schemas
	UNION ALL SELECT (function, position, key_type)::text FROM quorate.functions
	UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
		FROM (SELECT * FROM pg_type WHERE typrelid = 0 AND (typarray <> 0 OR typelem = 0) OFFSET 0) e
		JOIN quorate.user_schemas n ON n.oid = e.typnamespace,
			LATERAL (SELECT * FROM pg_type t WHERE t.oid = ANY (ARRAY[e.oid, e.typarray]) OFFSET 0) t
	UNION ALL SELECT (enumtypid, enumlabel, rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder))::text
		FROM pg_enum JOIN quorate.user_schemas n ON n.oid = (SELECT t.typnamespace FROM pg_type t WHERE t.oid = enumtypid)
	UNION ALL SELECT (c.conrelid::regclass, c.contypid, c.conname, c.contype, c.conkey)::text
		FROM (SELECT * FROM pg_constraint WHERE conrelid = 0 OFFSET 0) c JOIN quorate.user_schemas n ON n.oid = c.connamespace
	UNION ALL SELECT (n.nspname, p.proname, p.proargtypes, p.prorettype, p.provolatile, hashtextextended(p.prosrc, 0))::text
		FROM pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace;
END;

CREATE FUNCTION quorate.users_of(catalogs oid[], objects oid[], with_keys boolean) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE reached (catalog, object, goes_on) AS (
		SELECT o.catalog, o.object, true FROM unnest(catalogs, objects) o (catalog, object)
		UNION
		SELECT n.* FROM reached r, LATERAL (
			SELECT d.classid, d.objid, d.classid <> 'pg_class'::regclass FROM pg_depend d
			WHERE r.goes_on AND (d.refclassid, d.refobjid) = (r.catalog, r.object) AND (with_keys OR d.classid <> 'pg_constraint'::regclass)
			UNION ALL
			SELECT 'pg_class'::regclass::oid, o.* FROM (
				SELECT w.ev_class, w.ev_type = '1' FROM pg_rewrite w WHERE r.catalog = 'pg_rewrite'::regclass AND w.oid = r.object
				UNION ALL SELECT c.conrelid, false FROM pg_constraint c WHERE r.catalog = 'pg_constraint'::regclass AND c.oid = r.object
				UNION ALL SELECT p.polrelid, false FROM pg_policy p WHERE r.catalog = 'pg_policy'::regclass AND p.oid = r.object
				UNION ALL SELECT g.tgrelid, false FROM pg_trigger g WHERE r.catalog = 'pg_trigger'::regclass AND g.oid = r.object
				UNION ALL SELECT d.adrelid, false FROM pg_attrdef d WHERE r.catalog = 'pg_attrdef'::regclass AND d.oid = r.object
				UNION ALL SELECT i.indrelid, false FROM pg_index i WHERE r.catalog = 'pg_class'::regclass AND i.indexrelid = r.object
				-- The table of an identity column's sequence, and that of a row type or of its array.
				UNION ALL SELECT d.refobjid, false FROM pg_depend d
					WHERE r.catalog = 'pg_class'::regclass AND (d.classid, d.objid, d.refclassid, d.deptype) = (r.catalog, r.object, r.catalog, 'i')
				UNION ALL SELECT t.typrelid, false FROM pg_type t
					WHERE r.catalog = 'pg_type'::regclass AND t.oid = ANY (ARRAY[r.object, (SELECT a.typelem FROM pg_type a WHERE a.oid = r.object)])
			) o OFFSET 0) n)
	SELECT DISTINCT r.object FROM reached r WHERE r.catalog = 'pg_class'::regclass AND r.object <> 0);

CREATE FUNCTION quorate.change_number() RETURNS bigint
LANGUAGE SQL STABLE
RETURN (SELECT s.version + s.schema_version FROM quorate.shard s);

CREATE FUNCTION quorate.describe_relations(scope oid[], OUT changed oid[], OUT moved boolean)
LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	number bigint := quorate.change_number();
	nothing bit(256) := 0::bit(256);
BEGIN
	WITH now AS MATERIALIZED (
		SELECT l.relation, l.lines_hash, (SELECT e.entry FROM quorate.map_entries e WHERE e.oid = l.relation) AS entry
		FROM (
			SELECT u.relation, ('x' || encode(sha256(textsend(string_agg(u.line, ' ' ORDER BY u.line COLLATE "C"))), 'hex'))::bit(256)
			FROM (SELECT * FROM quorate.definitions_of(scope) UNION ALL SELECT unnest(scope), NULL) u GROUP BY u.relation) l (relation, lines_hash)),
	compared AS MATERIALIZED (
		SELECT now.*, coalesce(hashtext(now.entry::text COLLATE "C"), 0) AS entry_hash, was.entry AS old_entry,
			was.entry_hash AS old_entry_hash, was.lines_hash AS old_lines_hash
		FROM now LEFT JOIN LATERAL (SELECT * FROM quorate.described d WHERE d.relation = now.relation OFFSET 0) was ON true
		WHERE coalesce(now.lines_hash, was.lines_hash) IS NOT NULL),
	written AS (
		INSERT INTO quorate.described SELECT c.relation, number, c.entry, c.entry_hash, c.lines_hash FROM compared c
		ON CONFLICT (relation) DO UPDATE
		SET (written_in, entry, entry_hash, lines_hash) = (number, excluded.entry, excluded.entry_hash, excluded.lines_hash)),
	summed AS (
		UPDATE quorate.described_sums s SET (entry_hash, lines_hash) = (
			SELECT s.entry_hash # coalesce(bit_xor(c.entry_hash # coalesce(c.old_entry_hash, 0)), 0),
				s.lines_hash # coalesce(bit_xor(coalesce(c.lines_hash, nothing) # coalesce(c.old_lines_hash, nothing)), nothing)
			FROM compared c))
	SELECT array_agg(c.relation), coalesce(bool_or(c.entry - 'columns' <> c.old_entry - 'columns'), false) INTO changed, moved
	FROM compared c WHERE c.lines_hash <> c.old_lines_hash OR c.entry <> c.old_entry;

	-- A gateway that has missed these reads the whole map.
	DELETE FROM quorate.described d WHERE d.lines_hash IS NULL AND d.written_in < number - 1000;
END
$$;

CREATE FUNCTION quorate.reset_described() RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.described;
	DELETE FROM quorate.described_sums;
	INSERT INTO quorate.described_sums VALUES (0, 0::bit(256));
END;

CREATE FUNCTION quorate.check_changes(created oid[], touched oid[], catalogs oid[], objects oid[], with_foreign_keys boolean,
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
			must_wait := quorate.update_followers(pending) OR must_wait;
			EXIT WHEN NOT may_place;
			placed := quorate.place_new_tables(created, pending, with_foreign_keys);
			EXIT WHEN placed = '{}';
			created := '{}';
			pending := ARRAY(SELECT DISTINCT unnest(pending || placed));
		END LOOP;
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

CREATE FUNCTION quorate.check_definitions(created oid[]) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.check_changes(created, NULL, NULL, NULL, false, false);
END;

CREATE FUNCTION quorate.check_changed_foreign_keys() RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
BEGIN
	PERFORM quorate.check_foreign_keys(CASE WHEN EXISTS (SELECT FROM quorate.described_sums)
		THEN ARRAY(SELECT d.relation FROM quorate.described d WHERE d.written_in = (SELECT quorate.change_number()))
		ELSE quorate.all_relations() END);
END
$$;

CREATE FUNCTION quorate.quick_digest() RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off SET enable_seqscan = off
AS $$
BEGIN
	RETURN (
		SELECT encode(sha256(varbit_send(s.lines_hash) ||
			(SELECT textsend(string_agg(line, ' ' ORDER BY line COLLATE "C")) FROM quorate.other_definitions() line)), 'hex')
		FROM quorate.described_sums s);
END
$$;

CREATE FUNCTION quorate.map_since(since bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
BEGIN
	RETURN coalesce((
		SELECT quorate.describe_database() || jsonb_build_object('hash', s.entry_hash, 'changes', (
			SELECT coalesce(jsonb_agg(jsonb_build_object('id', d.relation::bigint, 'hash', d.entry_hash, 'relation', d.entry)), '[]')
			FROM quorate.described d WHERE d.written_in > since AND d.written_in <= (SELECT quorate.change_number())))
		FROM quorate.described_sums s), quorate.map());
END
$$;

CREATE FUNCTION quorate.check_places() RETURNS void
LANGUAGE SQL SET jit = off
BEGIN ATOMIC
	SELECT quorate.check_keys();
	SELECT quorate.check_foreign_keys();
	SELECT quorate.check_hidden_queries();
END;

CREATE OR REPLACE FUNCTION quorate.check_not_materialized(relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	found_table regclass;
BEGIN
	FOR found_table IN
		SELECT g.tgrelid FROM pg_trigger g JOIN pg_class l ON l.relname = 'ledger_' || substr(g.tgname, length('quorate_') + 1)
		WHERE g.tgrelid BETWEEN coalesce(relation::oid, 0) AND coalesce(relation::oid, '4294967295') AND l.relnamespace = 'quorate'::regnamespace
			AND g.tgfoid IN (SELECT p.oid FROM pg_proc p WHERE (p.pronamespace, p.proname) = (l.relnamespace, 'guard_materialized'))
	LOOP
		RAISE object_in_use USING MESSAGE = format('%s is a materialised table, or the source of one', found_table),
			DETAIL = 'No workflow can move or alter it, and its database can get no other shard.',
			HINT = 'Cancel that workflow first, and start it again afterwards. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text) RETURNS void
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
	IF (r.kind, quorate.placing_column(quorate.place_of(target))::text) IS NOT DISTINCT FROM (new_kind, key_name) THEN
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
	IF NOT k.attnotnull AND (SELECT bool_or(b.is_whole) AND NOT bool_or(b.is_key) FROM quorate.parents_by(target, k.attnum) b) IS NOT TRUE THEN
		PERFORM quorate.run_as_owner(target, format('ALTER TABLE %s ALTER %I SET NOT NULL', target, key_name));
	END IF;
	PERFORM quorate.convert_table(target);
	DELETE FROM quorate.copied_guards g WHERE g.relation = target;
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE OR REPLACE FUNCTION quorate.describe_map() RETURNS jsonb
LANGUAGE SQL STABLE
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off SET plan_cache_mode = force_generic_plan
RETURN quorate.describe_database() || jsonb_build_object('relations', (
	SELECT coalesce(jsonb_agg(e.entry ORDER BY e.nspname, e.relname), '[]') FROM quorate.map_entries e));

CREATE OR REPLACE FUNCTION quorate.definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT quorate.other_definitions() UNION ALL SELECT d.line FROM quorate.definitions_of((SELECT quorate.all_relations())) d;
END;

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
BEGIN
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
		PERFORM quorate.exchange(r.relation, r.shadow);
		PERFORM quorate.guard_shadow(r.shadow, r.other);
	END LOOP;
	UPDATE quorate.held h SET shadow = h.spare, spare = h.shadow WHERE h.move = id AND h.spare IS NOT NULL;
	PERFORM quorate.update_probes(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	UPDATE quorate.shard SET version = version + 1;
	PERFORM quorate.replace_guards(id, side);
	-- ALTER TABLE has made its foreign keys again.  Other links were checked when the move began, so this reads no rows.
	IF changed <> '{}' THEN
		around := quorate.tables_around(id);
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

-- Default privileges of the database must not add any rights.
-- In the place of pg_table_size() and its kin.  "fork" counts only for pg_relation_size().
CREATE FUNCTION quorate.size_over_shards(function oid, subject "any", fork text) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_size_over_shards';

-- Only for gateways.
CREATE FUNCTION quorate.sizes(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_sizes';

-- Watches this server's statements on sharded tables for that time.  Each row stands for "weight" of them.
CREATE FUNCTION quorate.sample_keys(milliseconds integer, OUT database oid, OUT hash bigint, OUT key text, OUT microseconds bigint, OUT weight float8)
RETURNS SETOF record
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_sample_keys';

CREATE FUNCTION quorate.is_spare() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	gate regclass;
	refusal text;
BEGIN
	FOR gate IN
		SELECT c.oid FROM pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid JOIN pg_roles r ON r.oid = c.relowner
		WHERE n.nspname ^@ 'quorate_import_' AND c.relname = 'refusal' AND r.rolsuper
	LOOP
		EXECUTE format('SELECT message FROM %s', gate) INTO refusal;
		IF refusal IS NOT NULL THEN
			RETURN true;
		END IF;
	END LOOP;
	RETURN false;
END
$$;

CREATE OR REPLACE FUNCTION quorate.take_block(sequence text, count bigint, OUT low bigint, OUT high bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s'
AS $$
DECLARE
	s pg_sequence;
	remaining numeric;
BEGIN
	IF (SELECT h.name = h.home FROM quorate.shard h) IS NOT TRUE THEN
		RAISE SQLSTATE 'QR011' USING MESSAGE = 'blocks are taken only at home';
	END IF;
	IF quorate.is_spare() THEN
		RAISE SQLSTATE 'QR020' USING MESSAGE = 'the other cluster of a major upgrade serves, and gives out the same values';
	END IF;
	PERFORM quorate.hold_sequence(sequence::regclass);
	SELECT * INTO STRICT s FROM pg_sequence WHERE seqrelid = sequence::regclass;
	remaining := div(CASE WHEN s.seqincrement > 0 THEN s.seqmax ELSE s.seqmin END::numeric
		- coalesce(pg_sequence_last_value(s.seqrelid), s.seqstart), s.seqincrement);
	WITH drawn AS MATERIALIZED (
		SELECT n, nextval(s.seqrelid) AS value FROM generate_series(1, greatest(1, least(count, remaining))::bigint) n)
	SELECT min(value), max(value) INTO low, high
	FROM drawn GROUP BY value - n::numeric * s.seqincrement ORDER BY count(*) DESC LIMIT 1;

	-- nextval() may have written nothing.  With this row the commit waits for the quorum.
	DELETE FROM quorate.blocks b WHERE NOT EXISTS (SELECT FROM pg_sequence WHERE seqrelid = b.sequence);
	INSERT INTO quorate.blocks VALUES (s.seqrelid, pg_relation_filenode(s.seqrelid), low, high)
	ON CONFLICT ON CONSTRAINT blocks_pkey DO UPDATE SET file = excluded.file, low = excluded.low, high = excluded.high;
END
$$;

DO $$
DECLARE
	names text[] := ARRAY['size_over_shards', 'sizes', 'sample_keys',
		'described', 'described_sums', 'map_entries', 'user_relation', 'all_relations', 'describe_database',
		'update_defaults', 'update_map', 'update_views', 'check_keys', 'check_guards', 'check_foreign_keys',
		'check_hidden_queries', 'check_resharded_tables', 'definitions_of', 'other_definitions', 'users_of',
		'change_number', 'describe_relations', 'reset_described', 'check_changes', 'check_definitions',
		'wanted_guards', 'refuse_row', 'guards', 'guard_constraints', 'copied_guards', 'hide_trigger', 'drop_guards', 'update_guards',
		'notify_listeners', 'changed_defaults', 'convert_table', 'unconverted_tables',
		'check_changed_foreign_keys', 'quick_digest', 'map_since', 'check_places'];
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.what, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner))
			FROM pg_proc p WHERE p.pronamespace = 'quorate'::regnamespace AND p.proname = ANY (names)
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl
			FROM pg_class c WHERE c.relnamespace = 'quorate'::regnamespace AND c.relname = ANY (names)) o (what, rights), aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.what, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.quick_digest, quorate.map_since, quorate.notify_listeners, quorate.size_over_shards, quorate.sizes TO PUBLIC;

-- All obstacles of a move at once, declarations that can be taken back, and transactions that change their shard.

CREATE FUNCTION quorate.unshard_function(function regprocedure) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_unshard_function';

CREATE FUNCTION quorate.read_copies() RETURNS oid[]
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN ARRAY(
	SELECT c.reltype FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
	WHERE t.kind = 'reference' AND c.relkind = 'r'
		AND c.oid IN (SELECT l.relation FROM pg_locks l WHERE l.pid = pg_backend_pid())) END;

CREATE FUNCTION quorate.digest_copies(row_types oid[]) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3
AS $$
DECLARE
	target regclass;
	part text;
	digest text := '';
BEGIN
	FOR target IN SELECT t.typrelid FROM pg_type t WHERE t.oid = ANY (row_types) ORDER BY t.oid LOOP
		EXECUTE format('SELECT (count(*), sum(hashtextextended((r.*)::text, 0)))::text FROM ONLY %s r', target) INTO part;
		digest := digest || part;
	END LOOP;
	RETURN digest;
EXCEPTION WHEN insufficient_privilege THEN
	RETURN NULL;
END
$$;

CREATE FUNCTION quorate.exact_text(value anyelement) RETURNS text
LANGUAGE SQL STABLE STRICT SET DateStyle = ISO SET extra_float_digits = 3
AS $$
	SELECT pg_catalog.concat(value)
$$;

CREATE TYPE quorate.obstacle AS (code text, message text, detail text, hint text);

CREATE FUNCTION quorate.refuse(obstacles quorate.obstacle[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	o quorate.obstacle := obstacles[1];
BEGIN
	IF cardinality(obstacles) > 1 THEN
		RAISE USING ERRCODE = o.code, MESSAGE = format('%s (the first of %s obstacles)', o.message, cardinality(obstacles)),
			DETAIL = (
				SELECT string_agg(concat_ws(' ', format('%s. %s.', e.ordinality, e.message), e.detail, e.hint), E'\n' ORDER BY e.ordinality)
				FROM unnest(obstacles) WITH ORDINALITY e);
	ELSIF o.detail IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message, DETAIL = o.detail, HINT = coalesce(o.hint, '');
	ELSIF o.hint IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message, HINT = o.hint;
	ELSIF o.code IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message;
	END IF;
END
$$;

CREATE FUNCTION quorate.is_plain_trigger(function oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (
	SELECT FROM pg_proc p WHERE p.oid = function AND (
		(p.oid < 10000 AND p.proname IN ('tsvector_update_trigger', 'tsvector_update_trigger_column', 'suppress_redundant_updates_trigger'))
		OR (p.probin, p.prosrc) = ('$libdir/moddatetime', 'moddatetime')));

-- Unique indexes without the key
CREATE FUNCTION quorate.collect_values() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_collect_values';

CREATE FUNCTION quorate.add_probe_trigger("table" regclass, function regprocedure, "constraint" oid) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_probe_trigger';

CREATE FUNCTION quorate.drawn_uuid(uuid, internal) RETURNS uuid
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_drawn_uuid';

CREATE FUNCTION quorate.probe_waits(OUT pid integer, OUT holder text, OUT since timestamptz) RETURNS SETOF record
LANGUAGE C ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_probe_waits';

CREATE FUNCTION quorate.probe_postponed() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_probe_postponed';

CREATE FUNCTION quorate.record_decision(id text, begun_ms bigint, participants text[], proof text DEFAULT NULL) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_record_decision';

-- These five are only for gateways.
CREATE FUNCTION quorate.probe(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_probe';

CREATE FUNCTION quorate.answer_probes(answers text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_answer_probes';

CREATE FUNCTION quorate.open_line() RETURNS text
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_open_line';

CREATE FUNCTION quorate.call_on_line(key text, routine text, texts text) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_call_on_line';

CREATE FUNCTION quorate.finish_index(index oid) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_finish_index';

-- A unique or exclusion index of a sharded table, whose rows can conflict although their keys differ.
CREATE FUNCTION quorate.lacks_key(index oid) RETURNS boolean
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	RETURN EXISTS (
		SELECT FROM pg_index i JOIN quorate.tables u ON u.relation = i.indrelid
		WHERE i.indexrelid = index AND (i.indisunique OR i.indisexclusion) AND u.kind = 'sharded' AND NOT EXISTS (
			SELECT FROM generate_series(0, i.indnkeyatts - 1) n
			WHERE i.indkey[n] = u.key AND quorate.key_type('text'::regtype, i.indcollation[n]) IS NOT NULL
				AND CASE WHEN i.indisexclusion
					THEN (SELECT (o.oprname, o.oprnamespace) = ('=', 'pg_catalog'::regnamespace)
						FROM pg_constraint c JOIN pg_operator o ON o.oid = c.conexclop[n + 1]
						WHERE c.conrelid = i.indrelid AND c.conindid = i.indexrelid)
					ELSE (SELECT o.opcnamespace = 'pg_catalog'::regnamespace AND o.opcintype <> 'bpchar'::regtype FROM pg_opclass o WHERE o.oid = i.indclass[n]) END));
END
$$;

-- One trigger serves all indexes of a table, but for those of deferrable constraints.
CREATE FUNCTION quorate.add_probes(target regclass, "constraint" oid) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = target) AND NOT EXISTS (
		SELECT FROM pg_trigger g
		WHERE g.tgrelid = target AND g.tgfoid = 'quorate.collect_values()'::regprocedure AND g.tgconstraint = "constraint") THEN
		PERFORM quorate.unguarded(format('SELECT quorate.add_probe_trigger(%s, %L, %s)', target::oid, 'quorate.collect_values()', "constraint"));
	END IF;
END
$$;

-- A trigger stays when its last index goes: to drop it would lock out readers.
CREATE FUNCTION quorate.update_probes(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.tgname, g.tgrelid::regclass))
	FROM pg_trigger g
	WHERE g.tgrelid = ANY (scope) AND g.tgfoid = 'quorate.collect_values()'::regprocedure
		AND NOT EXISTS (SELECT FROM quorate.tables t WHERE t.relation = g.tgrelid AND t.kind = 'sharded');
	PERFORM quorate.add_probes(i.indrelid, coalesce((
		SELECT c.oid FROM pg_constraint c
		WHERE c.conrelid = i.indrelid AND c.conindid = i.indexrelid AND c.contype IN ('p', 'u') AND c.condeferrable), 0))
	FROM pg_index i WHERE i.indrelid = ANY (scope) AND i.indisunique AND quorate.lacks_key(i.indexrelid);
END
$$;

-- To build it again would compare only this shard's rows.
CREATE FUNCTION quorate.refuse_unfinished(index regclass) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF quorate.lacks_key(index) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('the unique index %s is invalid, and only a new one is checked over all shards', index),
			HINT = 'Drop it with DROP INDEX CONCURRENTLY IF EXISTS. Then create it again.';
	END IF;
END
$$;

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.pronamespace = 'quorate'::regnamespace AND a.grantee <> a.grantor AND p.proname IN (
			'collect_values', 'add_probe_trigger', 'drawn_uuid', 'probe_waits', 'probe_postponed', 'probe',
			'open_line', 'call_on_line', 'record_decision',
			'answer_probes', 'finish_index', 'lacks_key', 'add_probes', 'update_probes', 'refuse_unfinished')
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.function, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.drawn_uuid, quorate.probe, quorate.answer_probes, quorate.probe_postponed, quorate.finish_index TO PUBLIC;
GRANT EXECUTE ON FUNCTION quorate.open_line, quorate.call_on_line, quorate.record_decision TO PUBLIC;

CREATE OR REPLACE FUNCTION quorate.waits()
RETURNS TABLE (waiter_pid integer, waiter text, holder_pid integer, holder text, since timestamptz)
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT DISTINCT l.pid, quorate.branch_of(l.pid), h, quorate.branch_of(h), l.waitstart
	FROM (SELECT pid, waitstart FROM pg_locks WHERE NOT granted OFFSET 0) l
	JOIN pg_stat_activity a ON a.pid = l.pid AND a.datname = current_database(), unnest(pg_blocking_pids(l.pid)) h
	UNION ALL SELECT w.pid, quorate.branch_of(w.pid), -1, w.holder, w.since FROM quorate.probe_waits() w;
END;

CREATE FUNCTION quorate.key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key
		WHERE t.relation = ANY (scope) AND (a.attnotnull AND a.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = t.key_type
			-- A gateway would hash the value before it is rounded.
			AND (t.key_type NOT LIKE 'timestamp%' OR greatest(a.atttypmod, (quorate.base_of(a.atttypid)).modifier) IN (-1, 6))) IS NOT TRUE
	LOOP
		RETURN NEXT ROW('42P16', format('the sharded table %s would have no valid key', r.relation),
			NULL,
			'A key is a NOT NULL column that is not generated. Its type is an integer, uuid, date, a timestamp '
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

CREATE FUNCTION quorate.foreign_key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT c.conname, f.oid::regclass AS source, f.kind AS source_kind, t.oid::regclass AS target, t.kind AS target_kind
		FROM pg_constraint c, quorate.user_relation(c.conrelid) f, quorate.user_relation(c.confrelid) t
		WHERE c.conrelid = ANY (scope) AND c.contype = 'f' AND t.kind <> 'reference'
			AND (f.place = t.place OR (f.key_type = t.key_type
				AND (array_position(c.conkey, f.key) = array_position(c.confkey, t.key)
					OR quorate.is_link(c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))))) IS NOT TRUE
		ORDER BY c.conparentid <> 0
	LOOP
		RETURN NEXT ROW('42P16', format('foreign key "%s" of %s could refer to a row on another shard', r.conname, r.source),
			format('%s is a %s table, and %s is a %s table.', r.source, r.source_kind, r.target, r.target_kind),
			format('If %1$s is small and seldom written, make it a reference table first: "quorate move %1$s --reference". '
				'Otherwise shard both tables together, by keys that are equal in a row and its parent, or let one follow the other. '
				'A migration that makes a table should add the foreign keys before the rows.', r.target))::quorate.obstacle;
	END LOOP;

	RETURN QUERY
	SELECT '42P16', format('%s follows %s, and needs its foreign key to that table', t.relation, t.parent), NULL::text,
		'Add it again in the transaction that drops it. Or give the table another place first, with "quorate move".'
	FROM quorate.without_parent(scope) t;

	RETURN QUERY
	SELECT '42P16', format('%s follows by "%s", which may be null, so it cannot have the foreign key "%s" to or from a sharded table',
			o.relation, o.column_name, o.foreign_key),
		'A row without a parent has no key, and may be on any shard.',
		format('Run ALTER TABLE %s ALTER %I SET NOT NULL, or drop that foreign key.', o.relation, o.column_name)
	FROM quorate.nullable_obstacles(scope) o;
END
$$;

CREATE FUNCTION quorate.hidden_query_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		WITH RECURSIVE uses (what, owner, relation) AS (
			SELECT format('policy "%s"', p.polname), p.polrelid, x
			FROM pg_policy p, quorate.ids_in(concat(p.polqual, p.polwithcheck), 'relid') x
			WHERE p.polrelid = ANY (scope)
			UNION
			SELECT format('rule "%s"', w.rulename), w.ev_class, x
			FROM pg_rewrite w, quorate.user_relation(w.ev_class) u,
				quorate.ids_in(concat(w.ev_qual, w.ev_action, ':relid ', w.ev_class), 'relid') x
			WHERE w.ev_class = ANY (scope) AND w.ev_type <> '1'
			UNION
			SELECT u.what, u.owner, x
			FROM uses u JOIN pg_rewrite w ON w.ev_class = u.relation AND w.ev_type = '1', quorate.ids_in(w.ev_action::text, 'relid') x
			WHERE (SELECT c.relkind = 'v' FROM pg_class c WHERE c.oid = u.relation))
		SELECT u.what, u.owner::regclass, u.relation::regclass, t.kind
		FROM uses u, quorate.user_relation(u.relation) t, quorate.user_relation(u.owner) o
		WHERE t.kind = 'sharded' OR (t.kind = 'reference' AND u.what LIKE 'rule%' AND u.relation = u.owner)
	LOOP
		RETURN NEXT ROW('0A000', format('%s on %s cannot use the %s table %s', r.what, r.owner, r.kind, r.relation),
			'It would see only what one shard has.',
			'A policy can read the row itself, settings and reference tables. Use a trigger instead of a rule.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT g.tgname, u.oid::regclass AS relation, p.oid::regprocedure AS function
		FROM pg_trigger g CROSS JOIN quorate.user_relation(g.tgrelid) u JOIN pg_proc p ON p.oid = g.tgfoid
		LEFT JOIN quorate.functions f ON f.function = g.tgfoid
		WHERE g.tgrelid = ANY (scope) AND NOT g.tgisinternal AND u.kind = 'reference'
			AND p.provolatile <> 'i' AND f.function IS NULL AND NOT quorate.is_plain_trigger(p.oid)
	LOOP
		RETURN NEXT ROW('0A000', format('trigger "%s" could make the copies of the reference table %s differ', r.tgname, r.relation),
			NULL,
			format('If its function does the same on all shards, run SELECT quorate.shard_function(%L, NULL).', r.function))::quorate.obstacle;
	END LOOP;
END
$$;

-- Foreign keys without the key.

CREATE FUNCTION quorate.find_parent("table" regclass, value anyelement) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_find_parent';

CREATE FUNCTION quorate.takes_follower(value anyelement, parents text[]) RETURNS boolean
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_takes_follower';

CREATE FUNCTION quorate.is_first(VARIADIC "any") RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_is_first';

CREATE FUNCTION quorate.note_indexes("table" regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_note_indexes';

CREATE FUNCTION quorate.retire_index(index regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_retire_index';

CREATE FUNCTION quorate.find_parents("table" regclass, "values" text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_find_parents';

CREATE FUNCTION quorate.check_follower() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_follower';

CREATE FUNCTION quorate.check_followed() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_followed';

CREATE FUNCTION quorate.postpone_foreign_keys() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_postpone_foreign_keys';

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

CREATE OR REPLACE FUNCTION quorate.place_of(target regclass) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_strip_nulls(jsonb_build_object('kind', u.kind, 'shard', u.place, 'key', u.key_name, 'type', u.key_type, 'follows', (
		SELECT jsonb_build_object('column', a.attname, 'schema', n.nspname, 'table', p.relname, 'references', r.attname,
			'mayBeNull', nullif(NOT quorate.is_never_null(target, a.attnum), false))
		FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
		JOIN pg_class p ON p.oid = t.parent JOIN pg_namespace n ON n.oid = p.relnamespace
		JOIN pg_attribute r ON r.attrelid = t.parent AND r.attnum = t.referenced
		WHERE t.relation = target)))
	FROM quorate.user_relations u WHERE u.oid = target);

CREATE OR REPLACE FUNCTION quorate.set_table_place(target regclass, place jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, place->>'kind', place->>'shard',
		quorate.column_number(target, (place->>'key')::name), place->>'type', pg_current_xact_id(),
		quorate.column_number(target, (place #>> '{follows,column}')::name), quorate.parent_in(place),
		quorate.column_number(quorate.parent_in(place), (place #>> '{follows,references}')::name));
END;

CREATE FUNCTION quorate.key_path(target oid, side text DEFAULT NULL, tables jsonb DEFAULT '[]') RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	path text := '';
	place jsonb;
BEGIN
	-- MAX_KEY_STEPS in extension/src/sharding/guards/guards.h
	FOR step IN 0..16 LOOP
		place := coalesce(
			(SELECT t->side FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, jsonb_array_elements(tables) t
				WHERE c.oid = target AND (t->>'schema', t->>'name') = (n.nspname::text, c.relname::text)),
			(SELECT h.places->side FROM quorate.held h WHERE h.relation = target),
			quorate.place_of(target));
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

CREATE FUNCTION quorate.is_first_step(c pg_constraint, path text) RETURNS boolean
LANGUAGE SQL IMMUTABLE
RETURN cardinality(c.conkey) = 1 AND starts_with(path, c.conkey[1]::text || ' ' || c.confrelid::text || ' ' || c.confkey[1]::text || ' ');

CREATE FUNCTION quorate.parents_by(target oid, number smallint)
RETURNS TABLE (name name, parent regclass, referenced smallint, is_key boolean, is_whole boolean, is_valid boolean, key_type text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.conname, p.relation, r.number, r.number IS NOT DISTINCT FROM p.key, cardinality(c.conkey) = 1, c.convalidated, p.key_type
	FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded',
		LATERAL (SELECT c.confkey[array_position(c.conkey, parents_by.number)]) r (number)
	WHERE c.conrelid = target AND c.contype = 'f' AND r.number IS NOT NULL AND NOT to_jsonb(c) @> '{"conenforced": false}'
		AND c.confrelid <> coalesce(pg_partition_root(target)::oid, target)
		AND NOT EXISTS (SELECT FROM pg_constraint d WHERE d.oid = c.conparentid AND d.conrelid = target);
END;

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

CREATE FUNCTION quorate.nullable_obstacles(scope oid[]) RETURNS TABLE (relation regclass, column_name name, foreign_key name)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT n.relation, n.attname, l FROM (
		SELECT t.relation, t.follows, a.attname
		FROM (SELECT unnest(scope) UNION SELECT c.confrelid FROM pg_constraint c WHERE c.conrelid = ANY (scope)) s (id)
		JOIN quorate.tables t ON t.relation = s.id JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
		WHERE NOT a.attisdropped AND NOT quorate.is_never_null(a.attrelid, a.attnum) OFFSET 0) n, quorate.other_links(n.relation, n.follows) l;
END;

CREATE FUNCTION quorate.place_by_parent(target regclass, must_be_empty boolean) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	was quorate.tables := (SELECT t FROM quorate.tables t WHERE t.relation = target);
	now quorate.tables := was;
	number smallint := coalesce(was.key, was.follows);
	p record;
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
	IF must_be_empty AND was.follows IS NULL AND NOT quorate.claim_table(target) THEN
		-- It keeps its key, so its foreign key will be refused.
		RETURN false;
	ELSIF must_be_empty AND now IS NULL AND NOT quorate.claim_table(target) THEN
		RAISE dependent_objects_still_exist USING MESSAGE = format('%s follows this table, and has rows', target),
			HINT = 'Drop or empty it first. Or give it another place with "quorate move".';
	ELSIF must_be_empty THEN
		PERFORM quorate.require_empty(target);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables SELECT now.* WHERE now.relation IS NOT NULL;
	RETURN true;
END
$$;

CREATE FUNCTION quorate.column_to_place_by(target oid) RETURNS name
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE above (relation, key, parent) AS (
		SELECT p.relation, p.key, p.parent FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid WHERE c.conrelid = target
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
			WHEN EXISTS (SELECT FROM quorate.parents_by(target, a.attnum) b WHERE b.is_key) THEN CASE WHEN a.attnotnull THEN 1 END
			WHEN a.attnotnull AND (a.attname, own_type) IN (SELECT * FROM keys) THEN 2
			WHEN own_type IN ('integer', 'text', 'uuid') AND EXISTS (
				SELECT FROM quorate.parents_by(target, a.attnum) b JOIN pg_class c ON c.oid = b.parent WHERE b.is_whole AND c.relkind = 'r')
				THEN CASE WHEN a.attnotnull THEN 3 WHEN NOT EXISTS (SELECT FROM quorate.other_links(target, a.attnum)) THEN 4 END END
		OFFSET 0) r (rank)
	WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND r.rank IS NOT NULL
	ORDER BY r.rank, NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.conkey = ARRAY[a.attnum] AND c.confdeltype = 'c'), a.attnum
	LIMIT 1;
END;

CREATE FUNCTION quorate.without_parent(scope oid[]) RETURNS SETOF quorate.tables
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT t.* FROM quorate.tables t
	WHERE t.relation = ANY (scope) AND t.follows IS NOT NULL AND NOT EXISTS (
		SELECT FROM quorate.parents_by(t.relation, t.follows) b WHERE b.is_whole AND (b.parent, b.referenced) = (t.parent, t.referenced));
END;

CREATE FUNCTION quorate.update_followers(scope oid[]) RETURNS boolean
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
				SELECT FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded'
				WHERE c.conrelid = s.id AND (t.key IS NULL OR c.conkey = ARRAY[t.key] AND c.confkey[1] IS DISTINCT FROM p.key))
			ORDER BY s.id::regclass::text
		LOOP
			-- Without its triggers it had no foreign key a moment ago, and its rows may have got parents on other shards.
			IF (SELECT NOT bool_or(b.is_valid) FROM quorate.parents_by(r.id, r.follows) b)
				AND NOT EXISTS (SELECT FROM quorate.link_triggers(r.id) g WHERE g.arguments[1] = 'follower')
				AND (SELECT c.relkind = 'r' AND NOT quorate.claim_table(r.id) FROM pg_class c WHERE c.oid = r.id) THEN
				RAISE invalid_table_definition USING MESSAGE = format('%s follows a parent, and needs a valid foreign key to it', r.id::regclass),
					HINT = 'Leave out NOT VALID. Or add the new foreign key before you drop the old one.';
			-- Migrations add foreign keys one by one, and the first may have been one that may be null.
			ELSIF EXISTS (SELECT FROM quorate.nullable_obstacles(ARRAY[r.id]) o WHERE o.relation = r.id)
				AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.id) AND quorate.column_to_place_by(r.id) IS NOT NULL THEN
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
				PERFORM quorate.set_kind(r.id, 'sharded', quorate.column_to_place_by(r.id));
				has_changed := true;
			ELSE
				-- Now, because the shards that lack its rows would place it.
				PERFORM quorate.check_foreign_keys(ARRAY[r.id]);
			END IF;
		END LOOP;
		EXIT WHEN NOT has_changed;
		PERFORM quorate.update_guards(scope);
	END LOOP;
	RETURN is_unplaced OR EXISTS (SELECT FROM quorate.without_parent(scope)) OR EXISTS (SELECT FROM quorate.nullable_obstacles(scope));
END
$$;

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
				'or text or varchar with a deterministic collation.'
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

CREATE FUNCTION quorate.check_link() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_check_link';

CREATE FUNCTION quorate.keep_key() RETURNS trigger
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_keep_key';

CREATE FUNCTION quorate.add_link_trigger(statement text, foreign_key oid, is_deferrable boolean, is_deferred boolean) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_link_trigger';

CREATE FUNCTION quorate.check_linked_rows(foreign_key oid, child_path text, parent_path text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_check_linked_rows';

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
		WHERE f.key_type = t.key_type AND quorate.is_link(c, f.key, t.key) AND (f.move <> t.move OR f.side = t.side) IS NOT FALSE),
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
		-- As PostgreSQL's own, it leaves no pending event if there is nothing to check.
		CASE WHEN w.event = 'UPDATE' THEN format('pg_catalog.record_image_ne(ROW(%s), ROW(%s))', a.old, a.new) ||
			CASE w.role WHEN 'child' THEN format(' AND pg_catalog.num_nulls(%s) = 0', a.new) ELSE '' END END,
		w.foreign_key, w.is_deferrable, w.is_deferred, w.is_valid
	FROM wanted w, LATERAL (
		SELECT string_agg(format('OLD.%I', p.attname), ', ' ORDER BY p.attnum), string_agg(format('NEW.%I', p.attname), ', ' ORDER BY p.attnum),
			array_agg(p.atttypid ORDER BY p.attnum)
		FROM pg_attribute p WHERE p.attrelid = target AND p.attnum = ANY (w.columns)) a (old, new, types)
	WHERE (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = target);
END;

CREATE FUNCTION quorate.link_triggers(target oid) RETURNS TABLE (id oid, name name, foreign_key oid, arguments text[])
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT g.oid, g.tgname, g.tgconstraint, string_to_array(encode(g.tgargs, 'escape'), E'\\000') FROM pg_trigger g
	WHERE g.tgrelid = target AND g.tgisinternal AND g.tgfoid IN ('quorate.check_link()'::regprocedure, 'quorate.keep_key()'::regprocedure,
		'quorate.check_follower()'::regprocedure, 'quorate.check_followed()'::regprocedure);
END;

CREATE FUNCTION quorate.update_links(scope oid[], is_trusted boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
	target regclass;
	r record;
BEGIN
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
			-- Triggers fire in the order of their names: the key's is the first.  Those of foreign keys follow a follower's, and precede a link's.
			PERFORM quorate.unguarded(CASE WHEN r.name IS NOT NULL THEN format('DROP TRIGGER %I ON %s', r.name, target) ELSE
				format('SELECT quorate.add_link_trigger(%L, %s, %L, %L)',
					format('CREATE TRIGGER %I AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION quorate.%s(%s, %L)',
						CASE r.arguments[1] WHEN 'key' THEN 'Quorate_A_ConstraintTrigger_key'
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

CREATE FUNCTION quorate.with_parents(scope oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN scope || ARRAY(
	SELECT DISTINCT p.id FROM unnest(scope) s, LATERAL (
		SELECT c.confrelid FROM pg_constraint c, quorate.keys_of(s) f, quorate.keys_of(c.confrelid) t
		WHERE c.conrelid = s AND quorate.is_link(c, f.key, t.key) OFFSET 0) k (id),
		LATERAL (
			WITH RECURSIVE family (id) AS (SELECT k.id UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.id)
			SELECT * FROM family) p);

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

CREATE FUNCTION quorate.index_has_keys(index oid, places jsonb) RETURNS boolean
LANGUAGE SQL STABLE
RETURN NOT EXISTS (
	SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid
	WHERE i.indexrelid = index AND a.attname IN (quorate.placing_column(places->'old'), quorate.placing_column(places->'new'))
		AND a.attnum <> ALL (i.indkey[:i.indnkeyatts - 1]));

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

CREATE FUNCTION quorate.crossing_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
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
		ORDER BY c.conrelid::regclass::text, c.conname
	LOOP
		BEGIN
			PERFORM quorate.check_linked_rows(r.oid, r.child_key, r.parent_key);
		EXCEPTION WHEN foreign_key_violation THEN
			GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
			RETURN NEXT ROW('23503', format('rows of %s refer by foreign key "%s" to rows of %s with another key', r.child, r.conname, r.parent), detail,
				format('Change those whose %s differs from their parent''s %s, or drop the foreign key.', r.child_name, r.parent_name))::quorate.obstacle;
		END;
	END LOOP;
END
$$;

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

CREATE OR REPLACE FUNCTION quorate.end_move(id text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	r quorate.held;
	around oid[] := quorate.tables_around(id);
BEGIN
	DELETE FROM quorate.moves m WHERE m.id = end_move.id;
	IF NOT FOUND THEN
		RETURN;
	END IF;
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

DROP FUNCTION quorate.add_shadow;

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

CREATE OR REPLACE FUNCTION quorate.hold_table(id text, target regclass, places jsonb, shadow_name name, spare_name name, is_source boolean) RETURNS void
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

DROP FUNCTION quorate.check_convertible;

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

CREATE OR REPLACE FUNCTION quorate.column_sides(target regclass, changes text[], back text[], one_way boolean, OUT old jsonb, OUT new jsonb)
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

CREATE FUNCTION quorate.is_new(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_new';

CREATE FUNCTION quorate.tenant_column(target oid) RETURNS name
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH keys AS MATERIALIZED (
		SELECT DISTINCT c.confrelid, c.confkey, k.attname, t.key_type
		FROM quorate.tables p, LATERAL (
			SELECT c.* FROM pg_depend d JOIN pg_constraint c ON c.oid = d.objid
			WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, p.relation, 'pg_constraint'::regclass)
				AND c.confrelid = p.relation AND c.conrelid <> target OFFSET 0) c
		JOIN quorate.tables t ON t.relation = c.conrelid AND c.conkey = ARRAY[t.key]
		JOIN pg_attribute k ON k.attrelid = t.relation AND k.attnum = t.key
		WHERE p.kind = 'reference' AND lower(k.attname) <> 'id'
			AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.relation AND quorate.lacks_key(i.indexrelid)))
	SELECT a.attname FROM pg_attribute a JOIN keys k ON k.key_type = quorate.key_type(a.atttypid, a.attcollation), LATERAL (
		SELECT EXISTS (
			SELECT FROM pg_constraint c
			WHERE (c.conrelid, c.conkey, c.confrelid, c.confkey) = (target, ARRAY[a.attnum], k.confrelid, k.confkey))) f (refers)
	WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attnotnull AND a.attgenerated = ''
		AND (f.refers OR a.attname = k.attname)
	ORDER BY NOT f.refers, a.attname <> k.attname, a.attnum
	LIMIT 1;
END;

CREATE FUNCTION quorate.kinds_above(target oid) RETURNS text[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT u.kind FROM pg_constraint c, quorate.user_relation(c.confrelid) u WHERE c.conrelid = target AND c.confrelid <> target);

CREATE FUNCTION quorate.may_be_placed(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (
	SELECT FROM quorate.user_relation(target) u JOIN pg_class c ON c.oid = u.oid
	WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND NOT c.relhassubclass AND NOT c.relhasrules
		AND NOT EXISTS (SELECT FROM quorate.tables t WHERE t.relation = target)
		AND NOT EXISTS (SELECT FROM quorate.schemas s WHERE s.schema = u.schema)
		AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = target)
		AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND i.indisexclusion)
		AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal)
		AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, target, 'e'))
		AND 'sharded' <> ALL (quorate.kinds_above(target)));

CREATE FUNCTION quorate.is_placed_early(target oid, parent oid) RETURNS boolean
LANGUAGE SQL
BEGIN ATOMIC
	SELECT u.relkind = 'r' AND quorate.is_new(target) AND CASE u.kind
		WHEN 'reference' THEN p.kind = 'sharded'
		ELSE p.kind = 'single' AND NOT quorate.is_new(parent) AND quorate.shard_by() IS NULL
			AND u.key_name IS NOT DISTINCT FROM quorate.tenant_column(target) AND NOT EXISTS (SELECT FROM quorate.other_links(target, 0::smallint)) END
	FROM quorate.user_relation(target) u, quorate.user_relation(parent) p;
END;

CREATE FUNCTION quorate.place_new_tables(created oid[], scope oid[], may_undo boolean) RETURNS oid[]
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

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.pronamespace = 'quorate'::regnamespace AND a.grantee <> a.grantor AND p.proname IN (
			'is_link', 'has_heirs', 'valid_links', 'global_uniques', 'describe_ids', 'check_link', 'keep_key', 'add_link_trigger',
			'check_linked_rows', 'keys_of', 'wanted_link_triggers', 'link_triggers', 'update_links', 'check_links', 'with_parents',
			'check_new_keys',
			'with_referrers', 'tables_around', 'index_has_keys', 'watch_table', 'release_table', 'crossing_obstacles',
			'identity_obstacles', 'add_shadow',
			'find_parents', 'check_follower', 'check_followed', 'postpone_foreign_keys', 'placing_column', 'parent_in',
			'column_number', 'key_path', 'is_first_step', 'parents_by', 'place_by_parent', 'column_to_place_by', 'without_parent',
			'update_followers', 'with_followers', 'follower_obstacles', 'check_not_followed', 'plan_followers',
			'following_obstacles', 'find_parent', 'takes_follower', 'is_first', 'note_indexes', 'retire_index', 'is_never_null',
			'other_links', 'nullable_obstacles', 'check_convertible', 'is_new', 'tenant_column', 'kinds_above',
			'may_be_placed', 'is_placed_early', 'place_new_tables')
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.function, r.grantee);
	END LOOP;
END
$$;

CREATE FUNCTION quorate.words_of(source text) RETURNS text[]
LANGUAGE SQL IMMUTABLE STRICT
RETURN ARRAY(
	SELECT CASE WHEN m.word[1] ~ '["'']' THEN m.word[1] ELSE lower(m.word[1]) END
	FROM regexp_matches(source COLLATE "C", replace(
		$r$--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/|[eE]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|\$\w*\$|NAME(?:\.NAME)*|\S$r$,
		'NAME', $r$(?:"(?:[^"]|"")+"|[A-Za-z_\u0080-\U0010ffff][\w$\u0080-\U0010ffff]*)$r$), 'g') WITH ORDINALITY m (word, n)
	WHERE m.word[1] !~ '^(--|/\*|\$\w*\$)' AND lower(m.word[1]) <> 'only'
	ORDER BY m.n);

CREATE FUNCTION quorate.words_with_strings(words text[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
	word text;
	is_message boolean := false;
	result text[] := '{}';
BEGIN
	FOREACH word IN ARRAY words LOOP
		is_message := word = 'raise' OR (is_message AND word <> ';');
		IF word ~ '^[eE]?''.' AND NOT is_message THEN
			result := result || quorate.words_of(replace(substring(word FROM '''(.*)'''), '''''', ''''));
		ELSE
			result := array_append(result, word);
		END IF;
	END LOOP;
	RETURN result;
END
$$;

CREATE FUNCTION quorate.names_in(words text[]) RETURNS TABLE (act text, name text, columns text)
LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
	word text;
	last text := ';';
	before text := ';';
	next text;
	-- For each open parenthesis: "from" in a list of tables, "call" if FROM is a part of a function's syntax.
	clauses text[] := '{""}';
	depth integer := 1;
	writes boolean := false;
	reads text[] := '{}';
	queries text[] := '{}';
	locked text[];
	target text;
BEGIN
	FOR i IN 1..cardinality(words) LOOP
		word := words[i];
		next := coalesce(words[i + 1], ';');
		act := CASE
			WHEN last = 'into' AND before = 'insert' THEN 'insert'
			WHEN (last, before) IN (('into', 'merge'), ('from', 'delete')) THEN 'change'
			WHEN last = 'update' AND before NOT IN ('for', 'key') AND word <> 'set' THEN 'change'
			WHEN last = 'truncate' OR (clauses[depth] = 'truncate' AND last IN ('table', ',')) THEN 'truncate'
			WHEN clauses[depth] = 'refresh' AND last IN ('view', 'concurrently') THEN 'refresh'
			WHEN last = 'copy' AND next IN ('to', 'from') THEN CASE next WHEN 'to' THEN 'read here' ELSE 'change' END
			WHEN next = '(' THEN 'call'
			WHEN last = 'table' OR (clauses[depth] = 'from' AND last IN ('from', 'join', 'using', ',', '(') AND before <> 'distinct')
				THEN CASE WHEN writes THEN 'read here' ELSE 'read' END END;
		IF word = 'notify' AND last IN (';', 'begin', 'then', 'else', 'loop', 'execute') THEN
			RETURN QUERY VALUES ('call', 'pg_notify', NULL);
		ELSIF word IN ('truncate', 'refresh') THEN
			clauses[depth] := CASE WHEN last IN (';', 'begin', 'then', 'else', 'loop', 'execute', '(') THEN word ELSE clauses[depth] END;
		ELSIF last IN ('with', 'recursive', ',') AND next = 'as' AND words[i + 2] IN ('(', 'materialized', 'not') THEN
			queries := queries || word;
		ELSIF act IS NOT NULL AND word COLLATE "C" ~ '^([A-Za-z_\u0080-\U0010ffff]|".)[^'']*$'
			AND (word <> ALL (queries) OR act NOT LIKE 'read%') THEN
			name := word;
			columns := CASE WHEN act <> 'insert' THEN NULL WHEN next = 'default' THEN ''
				WHEN next = '(' THEN array_to_string(words[i + 2:array_position(words, ')', i) - 1], ' ') END;
			RETURN NEXT;
			writes := writes OR act IN ('insert', 'change');
			target := CASE WHEN act IN ('insert', 'change') THEN word ELSE target END;
			reads := reads || CASE act WHEN 'read' THEN ARRAY[word] END;
		END IF;

		-- A column keeps its value if it gets itself, or that of the row in conflict.
		IF (clauses[depth] = 'set list' AND last IN ('(', ',')) OR (clauses[depth] = 'set' AND last IN ('set', ',') AND next = '='
			AND NOT (words[i + 2] IN (word, 'excluded.' || word) AND coalesce(words[i + 3], ';') IN (',', ';', ')', 'where', 'from', 'returning'))) THEN
			RETURN QUERY VALUES ('set', target, word);
		END IF;

		IF word = '(' THEN
			clauses[depth + 1] := CASE
				WHEN clauses[depth] = 'set' AND last IN ('set', ',') THEN 'set list'
				WHEN last IN ('extract', 'substring', 'trim', 'overlay') THEN 'call'
				WHEN clauses[depth] = 'from' AND last IN ('from', 'join', ',', '(') THEN 'from' ELSE '' END;
			depth := depth + 1;
		ELSIF word = ')' THEN
			depth := greatest(depth - 1, 1);
		ELSIF word = ';' THEN
			depth := 1;
			clauses[1] := '';
			writes := false;
			reads := '{}';
			queries := '{}';
		ELSIF word = 'for' AND next IN ('update', 'share', 'no', 'key') THEN
			clauses[depth] := '';
			-- OF names a table, or the alias behind it.
			locked := string_to_array(substring(array_to_string(words[i:i + 40], ' ') FROM $r$^for (?:no key )?update of (\S+(?: , \S+)*)$r$), ' , ');
			RETURN QUERY SELECT 'read here', r, NULL FROM unnest(reads) r;
			RETURN QUERY SELECT 'read locked', r, NULL FROM unnest(reads) r
			WHERE next IN ('update', 'no') AND (locked IS NULL OR EXISTS (
				SELECT FROM unnest(array_positions(words[:i], r)) p WHERE locked && (words[p + 1:p + 2] || split_part(r, '.', -1))));
		ELSIF (word = 'from' AND last <> 'distinct' AND clauses[depth] <> 'call') OR word = 'join' OR (word = 'using' AND writes) THEN
			clauses[depth] := 'from';
		ELSIF word = 'set' AND writes THEN
			clauses[depth] := 'set';
		ELSIF word IN ('select', 'where', 'group', 'order', 'window', 'limit', 'returning', 'set', 'values', 'into', 'loop') THEN
			clauses[depth] := '';
		END IF;
		before := last;
		last := word;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.phrases_in(words text[]) RETURNS TABLE (act text, name text, detail text)
LANGUAGE SQL IMMUTABLE
BEGIN ATOMIC
	WITH lines (whole, bare, start, id) AS MATERIALIZED (
		SELECT ' ' || array_to_string(words, ' ') COLLATE "C",
			'; ' || (SELECT string_agg(CASE WHEN w ~ '^[eE]?''' THEN '''' ELSE w END, ' ') FROM unnest(words) w) COLLATE "C" || ' ;',
			'(?:;| begin| then| else| loop| execute) '::text, $r$(?:"(?:[^"]|"")+"|[A-Za-z_\u0080-\U0010ffff][\w$\u0080-\U0010ffff]*)$r$::text)
	SELECT CASE m[1] WHEN 'nextval' THEN 'draw' ELSE 'sequence' END, m[2], m[1]
	FROM lines l, regexp_matches(l.whole, replace(
		$r$[ .](nextval|currval|setval) (?:\( )+(?:(?:pg_catalog\.)?pg_get_serial_sequence \( )?(?:'?(ID(?:\.ID)*)'? [,):])?$r$, 'ID', l.id), 'g') m
	UNION ALL
	SELECT CASE WHEN m[1] LIKE '% on commit drop %' THEN 'alone' ELSE 'temporary' END, NULL, 'a temporary table'
	FROM lines l, regexp_matches(l.bare, ' create (?:or replace |global |local )*temp(?:orary)? (?:recursive )?(?:table|view)( [^;]*)', 'g') m
	UNION ALL
	SELECT 'alone', NULL, upper(m[1]) FROM lines l, regexp_matches(l.bare, l.start || '(commit|rollback) (?=;|and )', 'g') m
	UNION ALL
	SELECT 'awaits', m[1], CASE WHEN m[2] !~ ' returning | do update .* select ' AND l.bare !~ ' (found|row_count|execute) ' THEN
		CASE WHEN m[2] ~ ' do update ' THEN 'conflict update' ELSE 'conflict' END END
	FROM lines l, regexp_matches(l.bare, replace(' insert into (ID(?:[.]ID)*)( [^;]*(?:returning|on conflict) [^;]*)', 'ID', l.id), 'g') m
	UNION ALL
	SELECT 'role', NULL, NULL FROM lines l
	WHERE l.bare ~ (l.start || 'set (local |session )?(role|session authorization) ') OR l.whole ~ $r$set_config \( '?role\M$r$
	UNION ALL
	SELECT 'assign', m[1], NULL FROM lines l, regexp_matches(l.bare, format($r$%snew\.(%s) (?:: )?=$r$, l.start, l.id), 'gi') m
	UNION ALL
	SELECT 'assign', m[1], NULL
	FROM lines l, regexp_matches(l.bare, $r$ into (?:strict )?(\S+(?: , \S+)*)$r$, 'g') targets, regexp_matches(targets[1], format($r$\mnew\.(%s)$r$, l.id), 'gi') m
	UNION ALL
	SELECT 'type', m[1], NULL FROM lines l, regexp_matches(l.bare, replace(
		$r$(?:: :|\mas|(?:;(?! declare | begin )|\mdeclare) ID(?: constant)?) (ID(?:\.ID)?)(?= )$r$, 'ID', l.id), 'g') m
	UNION ALL
	SELECT 'total', m[2], m[1]
	FROM lines l, regexp_matches(l.bare, format($r$[ .](sum|avg|stddev\w*|variance|var_pop|var_samp) \( (?:%1$s\.)*(%1$s) $r$, l.id), 'g') m
	UNION ALL
	-- A column must be compared once for each time that the table is named, and not only with itself in a join.
	SELECT 'scan', t.name, array_to_string(ARRAY(
		SELECT c.name FROM (
			SELECT translate(split_part(side, '.', -1), '"', ''),
				split_part(m[1], '.', -1) = split_part(m[2], '.', -1) AND ARRAY[split_part(m[1], '.', -2), split_part(m[2], '.', -2)] <@ s.words
			FROM regexp_matches(s.line, $r$(\S+) (?:=|in(?= \()) (\S+)$r$, 'g') m,
				LATERAL (SELECT m[1] UNION SELECT m[2] WHERE split_part(m[1], '.', -1) <> split_part(m[2], '.', -1)) sides (side)
			WHERE m[1] NOT IN ('<', '>', '!', ':', 'not')
			UNION ALL
			SELECT translate(split_part(part, '.', -1), '"', ''), m[1] = 'using'
			FROM regexp_matches(s.line, $r$(\S+) \( ([^()]+) \)( =| in\M)?$r$, 'g') m, string_to_table(m[2], ' , ') part
			WHERE m[1] = 'using' OR m[3] IS NOT NULL) c (name, is_join)
		GROUP BY c.name HAVING count(*) >= t.times AND NOT bool_and(c.is_join)), ' ')
	FROM (
		SELECT array_agg(x.word ORDER BY x.n),
			regexp_replace(string_agg(CASE WHEN x.word ~ '^[eE]?''' THEN '?' ELSE x.word END, ' ' ORDER BY x.n) COLLATE "C", ' : : \S+', '', 'g') || ' ;'
		FROM (SELECT u.word, u.n, count(*) FILTER (WHERE u.word = ';') OVER (ORDER BY u.n) FROM unnest(words) WITH ORDINALITY u (word, n)) x (word, n, statement)
		GROUP BY x.statement) s (words, line),
		LATERAL (
			SELECT n.name, greatest(count(*) FILTER (WHERE n.act <> 'read'), count(*) FILTER (WHERE n.act <> 'read here'))
			FROM quorate.names_in(s.words) n WHERE n.act IN ('read', 'read here', 'change') GROUP BY n.name) t (name, times);
END;

CREATE FUNCTION quorate.uses_in(source text, is_sql boolean, path text[], own_schema oid)
RETURNS TABLE (act text, relation oid, callee oid, name text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH code AS MATERIALIZED (
		SELECT r.runs_strings, CASE WHEN r.runs_strings THEN quorate.words_with_strings(w.words) ELSE w.words END AS words
		FROM quorate.words_of(source) w (words), LATERAL (SELECT NOT is_sql OR 'execute' = ANY (w.words)) r (runs_strings)),
	schemas AS MATERIALIZED (
		SELECT u.oid, u.nspname, row_number() OVER (ORDER BY
			array_position(path, quote_ident(u.nspname)), u.oid <> own_schema, u.nspname <> 'public', u.nspname) AS rank
		FROM quorate.user_schemas u),
	names AS MATERIALIZED (
		SELECT n.*, CASE WHEN n.act NOT IN ('call', 'assign', 'total', 'type') THEN (
			SELECT c.oid FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
			WHERE c.relname = n.name AND s.nspname = coalesce(n.schema, s.nspname)
				AND (c.relkind IN ('r', 'p', 'f', 'm', 'v') OR (c.relkind = 'S' AND n.act IN ('sequence', 'draw')))
			ORDER BY s.rank LIMIT 1) END AS relation
		FROM (
			SELECT DISTINCT n.act, parts[cardinality(parts)]::name AS name, parts[cardinality(parts) - 1]::name AS schema, n.detail
			FROM code c, LATERAL (SELECT * FROM quorate.names_in(c.words) UNION ALL SELECT * FROM quorate.phrases_in(c.words)) n (act, name, detail),
				parse_ident(n.name, false) parts) n),
	callees AS MATERIALIZED (
		SELECT f.oid, n.name FROM names n, LATERAL (
			SELECT p.oid FROM pg_proc p JOIN schemas s ON s.oid = p.pronamespace
			WHERE p.proname = n.name AND s.nspname = coalesce(n.schema, s.nspname)
			ORDER BY s.rank FETCH FIRST ROW WITH TIES) f
		WHERE n.act = 'call')
	SELECT n.act, n.relation, NULL::oid, n.detail COLLATE "C" FROM names n
	WHERE n.act IN ('temporary', 'alone', 'role') OR (n.relation IS NOT NULL AND n.act NOT IN ('sequence', 'draw'))
	UNION ALL
	SELECT n.act, coalesce(o.oid, n.relation), NULL, n.detail
	FROM names n LEFT JOIN LATERAL (
		SELECT c.oid FROM pg_depend d JOIN pg_class c ON c.oid = d.objid AND c.relkind = 'S'
		WHERE (d.classid, d.refclassid, d.refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, n.relation)) o ON true
	WHERE n.act IN ('sequence', 'draw')
	UNION ALL
	SELECT n.act, NULL, NULL, n.name FROM names n WHERE n.act = 'assign'
	UNION ALL
	SELECT 'call', NULL, f.oid, NULL FROM callees f
	UNION ALL
	SELECT 'call', NULL, t.oid, NULL FROM names n, LATERAL (
		SELECT y.oid FROM pg_type y JOIN schemas s ON s.oid = y.typnamespace
		WHERE y.typname = n.name AND s.nspname = coalesce(n.schema, s.nspname) ORDER BY s.rank LIMIT 1) t
	WHERE n.act = 'type'
	UNION ALL
	-- Each copy of a reference table has its own order of rows.
	SELECT 'varies', NULL, NULL, f.name FROM callees f JOIN pg_aggregate a ON a.aggfnoid = f.oid WHERE a.aggsortop = 0
	UNION ALL
	SELECT 'varies', NULL, NULL, n.detail FROM names n, names t JOIN pg_attribute a ON a.attrelid = t.relation
	WHERE n.act = 'total' AND a.attname = n.name AND a.atttypid IN ('float4'::regtype, 'float8'::regtype)
	UNION ALL
	SELECT CASE
		WHEN n.name = 'lastval' THEN 'lastval'
		WHEN n.name ~ '^(pg_notify|pg_(try_)?advisory_.*lock.*|lo_.*|loread|lowrite|currval|setval)$' THEN 'home' ELSE 'varies' END,
		NULL, NULL, n.name
	FROM names n
	WHERE n.act = 'call' AND n.name <> 'set_config' AND EXISTS (
		SELECT FROM pg_proc p WHERE p.proname = n.name AND p.prolang IN (SELECT l.oid FROM pg_language l WHERE l.lanname IN ('c', 'internal'))
			AND quorate.varies(p.provolatile, p.pronamespace, p.proname))
	UNION ALL
	SELECT 'unknown', NULL, NULL, NULL FROM code c WHERE c.runs_strings;
END;

CREATE FUNCTION quorate.uses_of(function oid) RETURNS TABLE (act text, relation oid, callee oid, name text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT u.* FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang,
		quorate.uses_in(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc), l.lanname IN ('sql', 'plpgsql'),
			quorate.words_of((SELECT substr(c, 13) FROM unnest(p.proconfig) c WHERE starts_with(c, 'search_path='))), p.pronamespace) u
	-- See extension/src/sharding/session/relayed_conflicts.c.
	WHERE p.oid = function AND (u.act = 'awaits' AND (u.name = 'conflict' OR u.name = 'conflict update' AND NOT p.prosecdef)
		AND (p.prorettype = 'trigger'::regtype OR EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid))) IS NOT TRUE
	UNION ALL
	SELECT 'call', NULL, t, NULL FROM pg_proc p, unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]) || p.prorettype) t
	WHERE p.oid = function AND t >= 16384
	UNION ALL
	SELECT 'role', NULL, NULL, NULL FROM pg_proc p
	WHERE p.oid = function AND (p.prosecdef OR EXISTS (SELECT FROM unnest(p.proconfig) c WHERE starts_with(c, 'role=')));
END;

CREATE FUNCTION quorate.domain_checks() RETURNS TABLE (type oid, id oid)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE parts (whole, part) AS MATERIALIZED (
		SELECT t.oid, p FROM pg_type t, unnest(ARRAY[t.typbasetype, t.typelem]) p WHERE p >= 16384
		UNION ALL
		SELECT c.reltype, a.atttypid FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.reltype <> 0 AND a.atttypid >= 16384
		UNION ALL
		SELECT w, r.rngsubtype FROM pg_range r, unnest(ARRAY[r.rngtypid, r.rngmultitypid]) w),
	checks (type, id) AS (
		SELECT c.contypid, c.oid FROM pg_constraint c WHERE c.contype = 'c' AND c.contypid >= 16384
		UNION
		SELECT p.whole, c.id FROM checks c JOIN parts p ON p.part = c.type)
	SELECT * FROM checks;
END;

CREATE FUNCTION quorate.stored_expressions() RETURNS TABLE (what text, role text, catalog oid, id oid, owner oid, source text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT o.what, o.role, o.catalog, o.id, o.owner, CASE WHEN o.role = 'rule' OR EXISTS (
		SELECT FROM quorate.ids_in(concat(o.one, o.other), 'funcid') f JOIN pg_proc p ON p.oid = f
		WHERE p.pronamespace = 'pg_catalog'::regnamespace AND p.proname <> 'nextval' AND quorate.varies(p.provolatile, p.pronamespace, p.proname))
		THEN CASE o.catalog
			WHEN 'pg_rewrite'::regclass THEN pg_get_ruledef(o.id)
			WHEN 'pg_trigger'::regclass THEN pg_get_triggerdef(o.id)
			ELSE concat_ws(' ', pg_get_expr(o.one, o.owner), pg_get_expr(o.other, o.owner)) END END
	FROM (
		SELECT format('policy "%s" on', p.polname), 'policy', p.tableoid, p.oid, p.polrelid, p.polqual, p.polwithcheck FROM pg_policy p
		UNION ALL
		SELECT format('constraint "%s" on', c.conname), 'value', c.tableoid, c.oid, c.conrelid, c.conbin, NULL
		FROM pg_constraint c WHERE c.contype = 'c' AND c.conislocal AND c.conrelid <> 0
		UNION ALL
		-- A gateway has home compute those of a reference table.
		SELECT 'a default on', 'value', a.tableoid, a.oid, a.adrelid, a.adbin, NULL FROM pg_attrdef a
		WHERE NOT EXISTS (SELECT FROM quorate.tables t WHERE t.relation = a.adrelid AND t.kind = 'reference')
		UNION ALL
		SELECT format('constraint "%s" of domain %s on', c.conname, c.contypid::regtype), 'value', c.tableoid, c.oid, a.attrelid, c.conbin, NULL
		FROM quorate.domain_checks() d JOIN pg_constraint c ON c.oid = d.id JOIN pg_attribute a ON a.atttypid = d.type
		JOIN pg_class r ON r.oid = a.attrelid AND r.relkind IN ('r', 'p') AND NOT r.relispartition
		UNION ALL
		SELECT format('the default of domain %s on', y.oid::regtype), 'value', y.tableoid, y.oid, a.attrelid, y.typdefaultbin, NULL
		FROM pg_type y JOIN pg_attribute a ON a.atttypid = y.oid AND NOT a.atthasdef
		JOIN pg_class r ON r.oid = a.attrelid AND r.relkind IN ('r', 'p') AND NOT r.relispartition
		WHERE y.oid >= 16384 AND y.typdefaultbin IS NOT NULL
		UNION ALL
		SELECT format('index %s on', i.indexrelid::regclass), 'value', r.tableoid, r.oid, i.indrelid, i.indexprs, i.indpred
		FROM pg_index i JOIN pg_class r ON r.oid = i.indexrelid AND NOT r.relispartition WHERE i.indexprs IS NOT NULL OR i.indpred IS NOT NULL
		UNION ALL
		SELECT format('the condition of trigger "%s" on', g.tgname), 'value', g.tableoid, g.oid, g.tgrelid, g.tgqual, NULL
		FROM pg_trigger g WHERE g.tgqual IS NOT NULL AND g.tgparentid = 0 AND g.tgenabled IN ('O', 'A')
		UNION ALL
		SELECT CASE WHEN w.ev_type <> '1' THEN format('rule "%s" on', w.rulename) ELSE 'view' END,
			CASE WHEN w.ev_type <> '1' THEN 'rule' WHEN u.relkind = 'm' THEN 'stored' ELSE 'view' END,
			w.tableoid, w.oid, w.ev_class, w.ev_action, w.ev_qual
		FROM pg_rewrite w JOIN quorate.user_relations u ON u.oid = w.ev_class WHERE w.ev_enabled IN ('O', 'A')) o (what, role, catalog, id, owner, one, other);
END;

CREATE FUNCTION quorate.code_entries() RETURNS TABLE (what text, role text, function oid, relation oid, expression oid, source text,
	owner oid, kind text, place name, key_type text, key_name name)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH expressions AS MATERIALIZED (SELECT * FROM quorate.stored_expressions()),
	attached (what, role, function, relation, expression, source, owner) AS (
		SELECT format('trigger "%s" on', g.tgname), 'trigger', g.tgfoid, NULL::oid, NULL::oid, NULL::text, g.tgrelid
		FROM pg_trigger g WHERE NOT g.tgisinternal AND g.tgparentid = 0 AND g.tgenabled IN ('O', 'A') AND NOT quorate.is_plain_trigger(g.tgfoid)
		UNION
		SELECT o.what, o.role, NULL, NULL, o.id, o.source, o.owner FROM expressions o WHERE o.source IS NOT NULL
		UNION
		SELECT o.what, o.role, p.oid, CASE d.refclassid WHEN 'pg_class'::regclass THEN d.refobjid END, NULL, NULL, o.owner
		FROM expressions o JOIN pg_depend d ON (d.classid, d.objid) = (o.catalog, o.id)
		LEFT JOIN pg_proc p ON p.oid = CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid
			WHEN 'pg_operator'::regclass THEN (SELECT x.oprcode::oid FROM pg_operator x WHERE x.oid = d.refobjid) END
		WHERE (p.prorettype <> 'trigger'::regtype AND o.role <> 'view')
			OR (d.refclassid = 'pg_class'::regclass AND o.role = 'policy' AND d.refobjid <> o.owner))
	SELECT format('%s %s', a.what, a.owner::regclass), a.role, a.function, a.relation, a.expression, a.source, a.owner,
		replace(u.kind, 'view', 'single'), CASE u.kind WHEN 'view' THEN h.home ELSE u.place END, u.key_type, u.key_name
	FROM attached a JOIN quorate.user_relations u ON u.oid = a.owner, quorate.shard h
	UNION ALL
	SELECT format('event trigger "%s"', g.evtname), 'event', g.evtfoid, NULL, NULL, NULL, NULL, 'reference', NULL, NULL, NULL
	FROM pg_event_trigger g JOIN pg_proc p ON p.oid = g.evtfoid JOIN quorate.user_schemas n ON n.oid = p.pronamespace
	WHERE g.evtenabled IN ('O', 'A')
	UNION ALL
	SELECT format('function %s', p.oid::regprocedure), 'function', p.oid, NULL, NULL, NULL, NULL,
		CASE WHEN f.function IS NULL THEN 'single' WHEN f.position IS NULL THEN 'reference' ELSE 'sharded' END,
		CASE WHEN f.function IS NULL THEN h.home END, f.key_type, NULL
	FROM quorate.shard h, pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace LEFT JOIN quorate.functions f ON f.function = p.oid
	WHERE p.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) AND p.prokind IN ('f', 'p')
		AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_proc'::regclass, p.oid, 'e'));
END;

CREATE FUNCTION quorate.code_obstacles(keys_at name, rekeyed oid[], redeclared oid[], despite oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE entries AS MATERIALIZED (
		SELECT row_number() OVER () AS id, e.*, EXISTS (SELECT FROM quorate.functions f WHERE f.function = e.function) AS is_declared,
			CASE e.kind WHEN 'sharded' THEN keys_at ELSE e.place END AS runs_at,
			-- Its notifications and its inserts into single tables reach their shard.
			(e.role = 'trigger' OR (e.role = 'function' AND e.kind <> 'reference'))
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgdeferrable) AS relays
		FROM quorate.code_entries() e),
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
					WHEN r.holder IS NULL OR r.holder NOT IN (SELECT f.function FROM quorate.functions f) THEN 'no key in helper'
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
			WHEN r.act = 'varies' THEN CASE WHEN e.kind = 'reference' AND e.role <> 'event' THEN 'varies' END
			WHEN r.act = 'set' THEN CASE WHEN keys_at IS NULL AND r.name IN (t.key_name, format('"%s"', t.key_name)) THEN 'set' END
			-- Gateways refuse it everywhere.  It is this change's obstacle in code that has to do with other shards.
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
				WHERE p.oid = e.function AND lower(translate(w, '"', '')) IN ('new.' || lower(e.key_name), 'old.' || lower(e.key_name))) THEN 'undeclared' END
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
			AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid))
	SELECT DISTINCT '0A000', v.what || ' ' || format(w.message, v.relation, v.place, v.name), NULL::text,
		format(w.hint, v.function::regprocedure)
			|| CASE WHEN v.function IS NULL THEN '' ELSE format(' If it does no harm, add --despite %L.', v.function::regprocedure) END
	FROM verdicts v JOIN (VALUES
		('unknown', 'runs statements that cannot be checked', 'See that it uses only reference tables, and rows with the key of its own row.'),
		('home', 'would call %3$s away from home', 'Let the application do that in a statement of its own.'),
		('varies', 'would call %3$s, which gives each copy of a reference table another value', 'Use now(), or compute the value first.'),
		('lastval', 'would call lastval, which a sharded database refuses', 'Use INSERT ... RETURNING.'),
		('sequence', 'would call %3$s for %1$s, which other shards draw from',
			'Use INSERT ... RETURNING instead of currval(). Instead of setval(), let the application run ALTER SEQUENCE ... RESTART WITH.'),
		('unlogged', 'is unlogged, so other shards could not draw from it', 'Use ALTER SEQUENCE ... SET LOGGED.'),
		('temporary', 'would make a temporary table or view away from home', 'Give a table ON COMMIT DROP.'),
		('alone', 'would use %3$s, but runs on all shards', 'Let the application do that in a statement of its own.'),
		('assign', 'would set the key "%3$s" after the shard of the row is chosen', 'Let the application or a default give the key.'),
		('set', 'would update the key %3$s of %1$s, but a row cannot move to another shard', 'Let the application delete the row, and insert it with the new key.'),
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

CREATE TABLE quorate.feeds (
	part name PRIMARY KEY,
	name name NOT NULL UNIQUE,
	confirmed pg_lsn,
	reached pg_lsn,
	checkpoint jsonb);

CREATE TABLE quorate.feed_state (
	secret uuid NOT NULL,
	base bigint NOT NULL DEFAULT 0,
	left_at bigint NOT NULL DEFAULT 0,
	is_only boolean PRIMARY KEY DEFAULT true);

CREATE TABLE quorate.marks (number bigint PRIMARY KEY);
CREATE SEQUENCE quorate.mark_numbers;

CREATE VIEW quorate.live_feeds AS
	SELECT f.part, f.name, f.confirmed, f.checkpoint, s.temporary
	FROM quorate.feeds f JOIN pg_replication_slots s ON s.slot_name = f.name AND s.database = current_database();

CREATE VIEW quorate.lone_slots AS
	SELECT s.slot_name FROM pg_replication_slots s
	WHERE s.database = current_database() AND s.plugin = 'pgoutput' AND s.confirmed_flush_lsn IS NOT NULL
		AND s.slot_name !~ '^(quorate_((feed_.*|snapshot)_[0-9a-f]{12}$|[0-9a-f]{12}_)|pg_[0-9]+_sync_)'
		AND s.slot_name NOT IN (SELECT f.name FROM quorate.feeds f);

CREATE FUNCTION quorate.check_replicator() RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = session_user AND (r.rolreplication OR r.rolsuper)) THEN
		RAISE insufficient_privilege USING MESSAGE = 'permission denied to use change feeds',
			HINT = 'The role needs the attribute REPLICATION on all shards.';
	END IF;
END
$$;

CREATE FUNCTION quorate.lock_marks() RETURNS quorate.feed_state
LANGUAGE plpgsql
AS $$
DECLARE
	state quorate.feed_state;
BEGIN
	SELECT * INTO state FROM quorate.feed_state FOR UPDATE;
	IF NOT FOUND THEN
		INSERT INTO quorate.feed_state (secret) VALUES (gen_random_uuid()) ON CONFLICT DO NOTHING;
		SELECT * INTO STRICT state FROM quorate.feed_state FOR UPDATE;
	END IF;
	RETURN state;
END
$$;

CREATE FUNCTION quorate.mark(wanted bigint, is_barrier boolean, spreads boolean DEFAULT false, steps jsonb DEFAULT NULL) RETURNS jsonb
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

CREATE FUNCTION quorate.mark_prefix() RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.check_replicator();
	RETURN (SELECT 'quorate ' || s.secret FROM quorate.feed_state s);
END
$$;

CREATE FUNCTION quorate.add_feed(slot name) RETURNS name
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	new_part name := format('quorate_feed_%s_%s', left(slot, 37), right(gen_random_uuid()::text, 12));
BEGIN
	PERFORM quorate.check_replicator();
	DELETE FROM quorate.feeds f WHERE f.name = slot OR f.part NOT IN (SELECT l.part FROM quorate.live_feeds l);
	INSERT INTO quorate.feeds (part, name) VALUES (new_part, slot);
	RETURN new_part;
END
$$;

CREATE FUNCTION quorate.save_feed(its_part name, new_confirmed pg_lsn, new_reached pg_lsn, new_checkpoint jsonb) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.check_replicator();
	UPDATE quorate.feeds f
	SET confirmed = greatest(f.confirmed, new_confirmed), reached = greatest(f.reached, new_reached),
		checkpoint = CASE WHEN f.reached >= new_reached THEN f.checkpoint ELSE new_checkpoint END
	WHERE f.part = its_part;
	RETURN FOUND;
END
$$;

CREATE FUNCTION quorate.feed_slots() RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	in_use name[] := ARRAY(SELECT s.slot_name FROM pg_replication_slots s WHERE s.active AND NOT s.temporary);
BEGIN
	PERFORM quorate.check_replicator();
	RETURN jsonb_build_object(
		'feeds', ARRAY(
			SELECT jsonb_build_object('name', f.name, 'part', f.part, 'confirmed', f.confirmed, 'checkpoint', f.checkpoint::text,
				'isTemporary', f.temporary, 'isInUse', f.name = ANY (in_use))
			FROM quorate.live_feeds f),
		'lone', ARRAY(SELECT l.slot_name FROM quorate.lone_slots l ORDER BY 1));
END
$$;

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.object, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace
				AND p.proname IN ('check_replicator', 'lock_marks', 'mark', 'mark_prefix', 'add_feed', 'save_feed', 'feed_slots')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c
			WHERE c.relnamespace = 'quorate'::regnamespace
				AND c.relname IN ('feeds', 'feed_state', 'marks', 'mark_numbers', 'live_feeds', 'lone_slots')) o (object, acl),
			aclexplode(o.acl) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.object, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.mark, quorate.mark_prefix, quorate.add_feed, quorate.save_feed, quorate.feed_slots TO PUBLIC;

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

CREATE OR REPLACE FUNCTION quorate.check_not_replicated(targets regclass[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.replication_obstacles(targets) o));
END
$$;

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

CREATE OR REPLACE FUNCTION quorate.check_movable(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(
		SELECT o FROM quorate.table_obstacles(target) o UNION ALL SELECT o FROM quorate.replication_obstacles(ARRAY[target]) o));
END
$$;

CREATE FUNCTION quorate.function_named(name text) RETURNS regprocedure
LANGUAGE SQL STABLE SET search_path = pg_catalog, public, pg_temp
RETURN CASE WHEN strpos(name, '(') > 0 THEN to_regprocedure(name)::oid ELSE to_regproc(name)::oid END;

CREATE FUNCTION quorate.set_declarations(declarations jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.functions f USING jsonb_object_keys(declarations) name WHERE f.function = to_regprocedure(name);
	SELECT quorate.set_argument(to_regprocedure(d.key), d.value #>> '{}') FROM jsonb_each(declarations) d
	WHERE d.value <> 'false' AND to_regprocedure(d.key) IS NOT NULL;
END;

CREATE FUNCTION quorate.keys_at() RETURNS name
LANGUAGE SQL STABLE
RETURN (SELECT min(s.name::text) FROM quorate.shards s WHERE s.low IS NOT NULL HAVING count(*) = 1);

CREATE FUNCTION quorate.new_code_obstacles(afterwards quorate.obstacle[]) RETURNS quorate.obstacle[]
LANGUAGE SQL STABLE
RETURN CASE WHEN cardinality(afterwards) > 0 THEN ARRAY(
	SELECT a FROM unnest(afterwards) a WHERE a.message NOT IN (SELECT b.message FROM quorate.code_obstacles(quorate.keys_at(), '{}', '{}', '{}') b)) END;

CREATE FUNCTION quorate.take_side(tables jsonb, side text) RETURNS quorate.obstacle[]
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.set_table_place(format('%I.%I', t->>'schema', t->>'name')::regclass, t->side) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.set_declarations(tables->0->side->'declarations');
	RETURN ARRAY(
		SELECT o FROM quorate.key_obstacles() o
		UNION ALL SELECT o FROM quorate.foreign_key_obstacles() o
		UNION ALL SELECT o FROM quorate.hidden_query_obstacles() o);
END
$$;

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

CREATE OR REPLACE FUNCTION quorate.try_places(tables jsonb, side text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(quorate.place_obstacles(tables, side));
END
$$;

CREATE OR REPLACE FUNCTION quorate.wished_place(target regclass, wish jsonb) RETURNS jsonb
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
	nullable text[] := '{}';
	before jsonb := '{}';
	afterwards jsonb := '{}';
	despite jsonb := '[]';
BEGIN
	FOR r IN SELECT w.key AS name, CASE jsonb_typeof(w.value) WHEN 'object' THEN w.value - '{declare,despite}'::text[] ELSE w.value END AS wish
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
	tables := quorate.plan_followers(tables);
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

	FOR r IN
		SELECT a.attrelid::regclass AS relation, a.attname
		FROM jsonb_array_elements(tables) t
		JOIN pg_attribute a ON a.attrelid = format('%I.%I', t->>'schema', t->>'name')::regclass AND a.attname = t->'new'->>'key'
		WHERE NOT a.attnotnull OR EXISTS (
			SELECT FROM pg_constraint c WHERE c.conrelid = a.attrelid AND c.contype = 'n' AND c.conkey[1] = a.attnum AND NOT c.convalidated)
	LOOP
		obstacles := obstacles || ROW('42P16', format('the key "%s" of %s may be null', r.attname, r.relation), NULL,
			format('First run ALTER TABLE %s ALTER %I SET NOT NULL.', r.relation, r.attname))::quorate.obstacle;
		nullable := nullable || format('the sharded table %s would have no valid key', r.relation);
	END LOOP;
	PERFORM quorate.refuse(obstacles || ARRAY(
		SELECT ROW('55000', 'ranges can''t change while another workflow moves rows', NULL, 'Complete or cancel the reshard first.')::quorate.obstacle
		FROM quorate.moves m WHERE m.plan->'ranges'->'old' <> m.plan->'ranges'->'new'
		UNION ALL SELECT x FROM unnest(targets) t, quorate.table_obstacles(t) x
		UNION ALL SELECT x FROM quorate.replication_obstacles(targets, true) x
		UNION ALL SELECT x FROM quorate.following_obstacles(tables) x
		UNION ALL SELECT x FROM jsonb_array_elements(tables) t, quorate.identity_obstacles(format('%I.%I', t->>'schema', t->>'name')::regclass, t) x
		UNION ALL SELECT x FROM unnest(quorate.place_obstacles(tables, 'new')) x WHERE x.message <> ALL (nullable)
		UNION ALL SELECT x FROM quorate.crossing_obstacles(tables) x));
	RETURN tables;
END
$$;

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

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.pronamespace = 'quorate'::regnamespace AND a.grantee <> a.grantor AND p.proname IN (
			'unshard_function', 'read_copies', 'digest_copies', 'exact_text', 'refuse', 'is_plain_trigger',
			'key_obstacles', 'foreign_key_obstacles', 'hidden_query_obstacles', 'words_of', 'words_with_strings', 'names_in',
			'uses_of', 'code_entries', 'code_obstacles', 'replication_obstacles', 'table_obstacles', 'function_named',
			'set_declarations', 'keys_at', 'new_code_obstacles', 'place_obstacles', 'check_reshard',
			'take_side', 'reverse_obstacles', 'is_spare',
			'phrases_in', 'uses_in', 'stored_expressions', 'domain_checks')
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.function, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.unshard_function, quorate.read_copies, quorate.digest_copies, quorate.exact_text TO PUBLIC;
GRANT EXECUTE ON FUNCTION
	quorate.find_parents, quorate.find_parent, quorate.takes_follower, quorate.is_first, quorate.note_indexes, quorate.retire_index
TO PUBLIC;

-- Last, because clients queue behind these locks.  The sidecar converts the tables that are in use or too many, one at a time.
DO $$
DECLARE
	target regclass;
BEGIN
	FOR target IN SELECT quorate.unconverted_tables() LIMIT 50 LOOP
		BEGIN
			PERFORM quorate.unguarded(format('LOCK %s NOWAIT', target));
			PERFORM quorate.convert_table(target);
		EXCEPTION WHEN lock_not_available THEN
			NULL;
		END;
	END LOOP;
END
$$;

ALTER FUNCTION quorate.plan_alter RESET TimeZone SET DateStyle = ISO;

CREATE FUNCTION quorate.has_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_blocks';

CREATE FUNCTION quorate.drop_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_drop_blocks';

-- Default privileges of the database must not add any rights.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.oid IN ('quorate.has_blocks'::regproc, 'quorate.drop_blocks'::regproc) AND a.grantee <> a.grantor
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

CREATE TABLE quorate.described (
	relation oid PRIMARY KEY,
	written_in bigint NOT NULL,
	entry jsonb,
	entry_hash integer NOT NULL,
	lines_hash bit(256));
CREATE INDEX ON quorate.described (written_in);
CREATE INDEX described_dropped ON quorate.described (written_in) WHERE lines_hash IS NULL;
CREATE TABLE quorate.described_sums (entry_hash integer NOT NULL, lines_hash bit(256) NOT NULL, is_only boolean PRIMARY KEY DEFAULT true);

CREATE VIEW quorate.map_entries AS
	SELECT r.oid, r.nspname, r.relname, jsonb_build_object('columns', quorate.describe_columns(r.oid, r.key)) ||
		jsonb_strip_nulls(jsonb_build_object(
			'schema', r.nspname, 'name', r.relname, 'kind', r.kind, 'place', r.place, 'group', r.key_type, 'key', r.key_name,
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
				(SELECT jsonb_agg(jsonb_build_object('low', low, 'shard', name) ORDER BY low) FROM quorate.shards WHERE low IS NOT NULL)))
			FROM unnest(ARRAY['integer', 'text', 'uuid', 'date', 'timestamp', 'timestamptz']) g (type)),
		'routines', quorate.describe_routines(),
		'defers', EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable),
		'schemas', (SELECT jsonb_agg(nspname ORDER BY nspname) FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'))
	FROM quorate.shard s);

CREATE FUNCTION quorate.update_defaults(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation, a.attname, quorate.serial_sequence(d) AS sequence
		FROM quorate.tables t
		JOIN pg_attrdef d ON d.adrelid = t.relation
		JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
		WHERE t.relation = ANY (scope) AND t.kind <> 'reference'
			AND strpos(d.adbin::text, ':funcid ' || 'nextval(regclass)'::regprocedure::oid || ' ') > 0
	LOOP
		CONTINUE WHEN r.sequence IS NULL;
		EXECUTE format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT quorate.next_id(%L::regclass)', r.relation, r.attname, r.sequence);
	END LOOP;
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

	PERFORM quorate.set_kind(i.inhrelid, p.kind, p.key_name)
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

	PERFORM quorate.update_defaults(scope);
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
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s would have no valid key', r.relation),
			HINT = 'A key is a NOT NULL column that is not generated. Its type is an integer, uuid, date, a timestamp '
				'with all six decimals, text or varchar with a deterministic collation, or a domain over one of these. It can change only within its kind.';
	END LOOP;

	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
		WHERE t.relation = ANY (scope) AND t.kind = 'reference' AND c.relpersistence <> 'p'
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('the reference table %s cannot be unlogged', r.relation),
			DETAIL = 'A failover would empty the copy of one shard.',
			HINT = 'Use ALTER TABLE ... SET LOGGED.';
	END LOOP;

	-- It could be chosen before PostgreSQL's own, and hold for keys with different hashes.
	-- varchar has none of its own, so beside a literal any operator for varchar wins.
	FOR r IN
		SELECT o.oid::regoperator AS operator FROM pg_operator o
		WHERE o.oprname = '=' AND o.oprnamespace <> 'pg_catalog'::regnamespace
			AND (quorate.key_type(o.oprleft, 0) IS NOT NULL AND quorate.key_type(o.oprright, 0) IS NOT NULL
				OR 'varchar'::regtype IN (o.oprleft, o.oprright))
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('operator %s would change which keys are equal', r.operator),
			HINT = 'Give it another name.';
	END LOOP;

	FOR r IN
		SELECT i.indexrelid::regclass AS index, u.relation,
			(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = u.relation AND a.attnum = u.key) AS key_name
		FROM quorate.tables u
		JOIN pg_index i ON i.indrelid = u.relation AND (i.indisunique OR i.indisexclusion)
		WHERE u.relation = ANY (scope) AND u.kind = 'sharded' AND NOT EXISTS (
			SELECT FROM generate_series(0, i.indnkeyatts - 1) n
			WHERE i.indkey[n] = u.key AND quorate.key_type('text'::regtype, i.indcollation[n]) IS NOT NULL
				AND CASE WHEN i.indisexclusion
					THEN (SELECT (o.oprname, o.oprnamespace) = ('=', 'pg_catalog'::regnamespace)
						FROM pg_constraint c JOIN pg_operator o ON o.oid = c.conexclop[n + 1]
						WHERE c.conrelid = i.indrelid AND c.conindid = i.indexrelid)
					ELSE (SELECT o.opcnamespace = 'pg_catalog'::regnamespace AND o.opcintype <> 'bpchar'::regtype FROM pg_opclass o WHERE o.oid = i.indclass[n]) END)
	LOOP
		RAISE invalid_table_definition
		USING MESSAGE = format('%s of the sharded table %s must contain its key', r.index, r.relation),
			DETAIL = 'A shard can compare only its own rows.',
			HINT = format('Add the column "%s" to the constraint or index.', r.key_name);
	END LOOP;

	FOR r IN
		SELECT c.oid::regclass AS child, p.oid::regclass AS parent
		FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
		WHERE i.inhrelid = ANY (scope) AND (p.kind, p.place, p.key_name) IS DISTINCT FROM (c.kind, c.place, c.key_name)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the rows of %s must be placed like those of %s', r.child, r.parent),
			HINT = 'Declare the parent table. Its partitions follow it.';
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t
		WHERE t.relation = ANY (scope) AND t.kind = 'sharded' AND NOT quorate.has_guard(t.relation, t.key)
			AND (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = t.relation)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s needs its constraint quorate_here', r.relation),
			HINT = 'Leave that constraint as it is. It keeps each row on its shard.';
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_foreign_keys(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT c.conname, f.oid::regclass AS source, f.kind AS source_kind, t.oid::regclass AS target, t.kind AS target_kind
		FROM pg_constraint c, quorate.user_relation(c.conrelid) f, quorate.user_relation(c.confrelid) t
		WHERE c.conrelid = ANY (scope) AND c.contype = 'f' AND t.kind <> 'reference'
			AND (f.place = t.place OR (f.key_type = t.key_type AND array_position(c.conkey, f.key) = array_position(c.confkey, t.key))) IS NOT TRUE
		ORDER BY c.conparentid <> 0
	LOOP
		RAISE invalid_table_definition
		USING MESSAGE = format('foreign key "%s" of %s could refer to a row on another shard', r.conname, r.source),
			DETAIL = format('%s is a %s table, and %s is a %s table.', r.source, r.source_kind, r.target, r.target_kind),
			HINT = format('If %1$s is small and seldom written, make it a reference table first: "quorate move %1$s --reference". '
				'Otherwise shard both tables together, by columns that this foreign key joins.', r.target);
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_hidden_queries(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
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
		RAISE feature_not_supported USING MESSAGE = format('%s on %s cannot use the %s table %s', r.what, r.owner, r.kind, r.relation),
			DETAIL = 'It would see only what one shard has.',
			HINT = 'A policy can read the row itself, settings and reference tables. Use a trigger instead of a rule.';
	END LOOP;

	FOR r IN
		SELECT g.tgname, u.oid::regclass AS relation, u.kind
		FROM pg_trigger g CROSS JOIN quorate.user_relation(g.tgrelid) u JOIN pg_proc p ON p.oid = g.tgfoid
		LEFT JOIN quorate.functions f ON f.function = g.tgfoid
		WHERE g.tgrelid = ANY (scope) AND NOT g.tgisinternal AND CASE u.kind
			WHEN 'sharded' THEN false
			WHEN 'reference' THEN p.provolatile <> 'i' AND f.function IS NULL
			ELSE f.function IS NOT NULL END
	LOOP
		IF r.kind = 'reference' THEN
			RAISE feature_not_supported
			USING MESSAGE = format('trigger "%s" could make the copies of the reference table %s differ', r.tgname, r.relation),
				HINT = 'If its function does the same on all shards, declare it with quorate.shard_function(function, NULL).';
		END IF;
		RAISE feature_not_supported
		USING MESSAGE = format('trigger "%s" has a function that is declared for a key, but %s has no key', r.tgname, r.relation),
			HINT = 'Shard the table first, or give this trigger a function of its own.';
	END LOOP;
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
		OFFSET 0) l (line)
	WHERE c.oid = ANY (scope);
END;

CREATE FUNCTION quorate.other_definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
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

CREATE FUNCTION quorate.check_changes(created oid[], touched oid[], catalogs oid[], objects oid[], with_foreign_keys boolean) RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
DECLARE
	scope oid[] := '{}';
	pending oid[];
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
	PERFORM quorate.check_guards(scope);
	PERFORM quorate.check_hidden_queries(scope);
	PERFORM quorate.check_resharded_tables(scope);
	PERFORM quorate.check_premises();
	IF with_foreign_keys THEN
		PERFORM quorate.check_foreign_keys(scope);
	END IF;
END
$$;

CREATE FUNCTION quorate.check_definitions(created oid[]) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.check_changes(created, NULL, NULL, NULL, false);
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
	IF (r.kind, r.key_name::text) IS NOT DISTINCT FROM (new_kind, key_name) THEN
		RETURN;
	END IF;
	PERFORM quorate.require_empty(target);
	SELECT * INTO k FROM pg_attribute a WHERE a.attrelid = target AND a.attname = key_name AND a.attnum > 0;
	IF new_kind = 'sharded' AND NOT FOUND THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, key_name);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, new_kind, NULL, k.attnum, quorate.key_type(k.atttypid, k.attcollation));

	IF NOT k.attnotnull THEN
		PERFORM quorate.run_as_owner(target, format('ALTER TABLE %s ALTER %I SET NOT NULL', target, key_name));
	END IF;
	IF NOT quorate.has_guard(target, k.attnum) THEN
		IF EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contypid = 0 AND c.conname = 'quorate_here') THEN
			EXECUTE format('ALTER TABLE %s DROP CONSTRAINT quorate_here', target);
		END IF;
		-- Not on a partitioned table: ATTACH PARTITION would demand it of the new partition.
		IF new_kind = 'sharded' AND r.relkind = 'r' THEN
			EXECUTE format('ALTER TABLE %s ADD CONSTRAINT quorate_here CHECK (quorate.here(tableoid, %I))', target, key_name);
		END IF;
	END IF;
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
	SELECT quorate.other_definitions() UNION ALL SELECT d.line FROM quorate.definitions_of(quorate.all_relations()) d;
END;

CREATE OR REPLACE FUNCTION quorate.switch_tables(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	-- A reshard changes only ranges.
	changed oid[] := ARRAY(
		SELECT h.relation FROM quorate.held h WHERE h.move = id AND (h.places->'old') - 'rows' <> (h.places->'new') - 'rows');
	-- Writing to the catalogs removes this row.
	sums quorate.described_sums := (SELECT s FROM quorate.described_sums s);
BEGIN
	PERFORM quorate.check_not_replicated(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	PERFORM quorate.alter_tables(id, side);
	PERFORM quorate.replace_guards(id, side);
	UPDATE quorate.tables t SET moved_by = pg_current_xact_id() FROM quorate.held h WHERE h.move = id AND h.relation = t.relation;
	PERFORM quorate.set_table_place(h.relation, h.places->side) FROM quorate.held h WHERE h.relation = ANY (changed);
	FOR r IN
		SELECT h.relation, h.shadow, h.places->CASE side WHEN 'old' THEN 'new' ELSE 'old' END AS other
		FROM quorate.held h WHERE h.move = id AND h.shadow IS NOT NULL
	LOOP
		PERFORM quorate.exchange(r.relation, r.shadow);
		PERFORM quorate.guard_shadow(r.shadow, r.other);
	END LOOP;
	UPDATE quorate.held h SET shadow = h.spare, spare = h.shadow WHERE h.move = id AND h.spare IS NOT NULL;
	UPDATE quorate.shard SET version = version + 1;
	PERFORM quorate.unguarded(format('SELECT quorate.update_defaults(%L)', changed));
	IF sums IS NOT NULL THEN
		INSERT INTO quorate.described_sums SELECT sums.* ON CONFLICT DO NOTHING;
		PERFORM quorate.describe_relations(changed ||
			quorate.users_of(array_fill('pg_class'::regclass::oid, ARRAY[cardinality(changed)]), changed, true));
	END IF;
	PERFORM quorate.announce_shard();
END
$$;

-- Default privileges of the database must not add any rights.
DO $$
DECLARE
	names text[] := ARRAY['described', 'described_sums', 'map_entries', 'user_relation', 'all_relations', 'describe_database',
		'update_defaults', 'update_map', 'update_views', 'check_keys', 'check_guards', 'check_foreign_keys',
		'check_hidden_queries', 'check_resharded_tables', 'definitions_of', 'other_definitions', 'users_of',
		'change_number', 'describe_relations', 'reset_described', 'check_changes', 'check_definitions',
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

GRANT EXECUTE ON FUNCTION quorate.quick_digest, quorate.map_since TO PUBLIC;

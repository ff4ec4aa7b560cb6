/*
 * The map
 */

CREATE FUNCTION quorate.own_identifier() RETURNS text
LANGUAGE SQL STABLE
RETURN (SELECT system_identifier::text FROM pg_control_system());

CREATE FUNCTION quorate.become_shard(own text, home text, names text[], identifiers text[], with_objects boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	n bigint := cardinality(names);
	place bigint := array_position(names, own);
	object text;
BEGIN
	IF NOT (quorate.status()).enabled THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = 'a shard must load "quorate" by "shared_preload_libraries"';
	END IF;
	IF getdatabaseencoding() <> 'UTF8' THEN
		RAISE feature_not_supported USING MESSAGE = 'a shard must have the encoding UTF8',
			DETAIL = 'Gateways hash text keys in that encoding.';
	END IF;
	IF (place > 0 AND home = ANY (names) AND cardinality(identifiers) = n
			AND n = (SELECT count(DISTINCT x::name) FROM unnest(names) x WHERE x = x::name::text)) IS NOT TRUE THEN
		RAISE invalid_parameter_value
		USING MESSAGE = 'the shards must have different names and one identifier each, and include this shard and home';
	END IF;
	IF identifiers[place] IS DISTINCT FROM quorate.own_identifier() THEN
		RAISE invalid_parameter_value
		USING MESSAGE = format('this cluster has the system identifier %s, not %s', quorate.own_identifier(), identifiers[place]);
	END IF;

	LOCK quorate.shards IN EXCLUSIVE MODE;
	IF EXISTS (SELECT FROM quorate.shard) THEN
		IF EXISTS (SELECT FROM quorate.shard s WHERE s.name = own AND s.home = become_shard.home)
			AND ARRAY(SELECT s.name FROM quorate.shards s ORDER BY s.low) = names::name[]
			AND ARRAY(SELECT s.identifier FROM quorate.shards s ORDER BY s.low) = identifiers THEN
			RETURN;
		END IF;
		RAISE object_not_in_prerequisite_state USING MESSAGE = 'this database is a shard already, with other arguments';
	END IF;

	PERFORM quorate.check_not_materialized(NULL);

	-- Other shards may lack it, and its type has no common id.  A shard that is added later gets both from a dump.
	-- "quorate_cluster" is the sidecar's.
	FOR object IN
		WITH schemas AS (SELECT s.oid, s.nspname FROM quorate.user_schemas s WHERE s.nspname <> 'quorate_cluster')
		SELECT pg_describe_object(o.classid, o.objid, 0) FROM (
			SELECT d.classid, d.objid FROM pg_depend d JOIN schemas s ON s.oid = d.refobjid
			WHERE d.refclassid = 'pg_namespace'::regclass AND d.deptype = 'n'
			UNION ALL
			SELECT 'pg_namespace'::regclass::oid, s.oid FROM schemas s
			WHERE s.nspname <> 'public') o
		WHERE (with_objects AND n = 1) IS NOT TRUE
		ORDER BY o.classid <> 'pg_extension'::regclass
	LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('database "%s" cannot become shard "%s" while it has %s', current_database(), own, object),
			HINT = 'Drop it. Make it again through a gateway when all shards are up.';
	END LOOP;

	INSERT INTO quorate.shards SELECT names[i], identifiers[i], (i - 1) * 4294967296 / n FROM generate_series(1, n) i;
	INSERT INTO quorate.shard VALUES (own, home, (place - 1) * 4294967296 / n, place * 4294967296 / n, 1, 1);
	INSERT INTO quorate.decisions_kept VALUES (0);
	EXECUTE format('ALTER DATABASE %I SET quorate.sharded = on', current_database());
	IF with_objects THEN
		PERFORM quorate.check_definitions('{}');
	END IF;
	PERFORM quorate.announce_shard();
END
$$;

-- What a domain is made of, through all domains between them.
CREATE FUNCTION quorate.base_of(domain oid, OUT type oid, OUT modifier integer)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE chain (type, modifier, depth) AS (
		SELECT domain, -1, 0
		UNION ALL
		SELECT t.typbasetype, t.typtypmod, c.depth + 1 FROM chain c JOIN pg_type t ON t.oid = c.type AND t.typtype = 'd')
	SELECT c.type, c.modifier FROM chain c ORDER BY c.depth DESC LIMIT 1;
END;

CREATE FUNCTION quorate.base_key_type(type oid, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN CASE
	WHEN type IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) THEN 'integer'
	WHEN type = 'uuid'::regtype THEN 'uuid'
	WHEN type = 'date'::regtype THEN 'date'
	WHEN type = 'timestamp'::regtype THEN 'timestamp'
	WHEN type = 'timestamptz'::regtype THEN 'timestamptz'
	WHEN type IN ('text'::regtype, 'varchar'::regtype)
		AND NOT EXISTS (SELECT FROM pg_collation c WHERE c.oid = "collation" AND NOT c.collisdeterministic) THEN 'text'
	END;

-- Null unless equal values have equal hashes.  No built-in type with a fixed id is a domain.
CREATE FUNCTION quorate.key_type(type oid, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN quorate.base_key_type(CASE WHEN type < 10000 THEN type ELSE (quorate.base_of(type)).type END, "collation");

-- The numbers that follow a field's name in a stored expression or query.
CREATE FUNCTION quorate.ids_in(tree text, field text) RETURNS SETOF oid
LANGUAGE SQL IMMUTABLE ROWS 3
BEGIN ATOMIC
	SELECT m[1]::oid FROM regexp_matches(tree COLLATE "C", ':' || field || ' ([0-9]+)', 'g') m;
END;

-- In a major upgrade each shard has the schema of an import.
CREATE VIEW quorate.user_schemas AS
	SELECT oid, nspname FROM pg_namespace
	WHERE nspname !~ '^(pg_|quorate_import_[0-9a-f]{12}$)' AND nspname NOT IN ('information_schema', 'quorate');

-- Each definition invalidates the plans that name quorate.shard.  This isn't inlined, so its callers keep theirs.
CREATE FUNCTION quorate.home_name() RETURNS name
LANGUAGE SQL STABLE
RETURN (SELECT home FROM quorate.shard);

CREATE VIEW quorate.user_relations AS
	SELECT c.oid, n.oid AS schema, n.nspname, c.relname, c.relkind,
		CASE WHEN c.relkind = 'v' THEN 'view' ELSE coalesce(t.kind, 'single') END AS kind,
		CASE WHEN c.relkind <> 'v' AND t.kind IS NULL THEN (SELECT quorate.home_name()) ELSE t.place END AS place,
		t.key, k.attname AS key_name, t.key_type
	FROM pg_class c
	JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	LEFT JOIN quorate.tables t ON t.relation = c.oid
	LEFT JOIN pg_attribute k ON k.attrelid = c.oid AND k.attnum = t.key AND NOT k.attisdropped
	WHERE c.relkind IN ('r', 'p', 'f', 'm', 'v', 'S');

-- For joins that must look each relation up, whatever the planner believes about the catalogs' sizes.
CREATE FUNCTION quorate.user_relation(id oid) RETURNS SETOF quorate.user_relations
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT * FROM quorate.user_relations u WHERE u.oid = id OFFSET 0;
END;

-- The widest scope of a check: all relations and composite types of users, and those that our tables still list.
CREATE FUNCTION quorate.all_relations() RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT c.oid FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'f', 'm', 'v', 'S', 'c')
	UNION SELECT t.relation::oid FROM quorate.tables t
	UNION SELECT v.view::oid FROM quorate.views v
	UNION SELECT d.relation FROM quorate.described d WHERE d.lines_hash IS NOT NULL);

-- The sequence of a default that is nothing but its next value.
CREATE FUNCTION quorate.serial_sequence(d pg_attrdef) RETURNS regclass
LANGUAGE SQL STABLE STRICT
RETURN CASE
	WHEN strpos(d.adbin::text, '{VAR ') > 0 THEN NULL
	WHEN pg_get_expr(d.adbin, 0) ~ '^(nextval|quorate[.]next_id)[(]''([^'']|'''')+''::regclass[)]$' THEN (
		SELECT p.refobjid FROM pg_depend p
		WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid AND p.deptype = 'n' AND p.refclassid = 'pg_class'::regclass)
	END;

CREATE FUNCTION quorate.describe_columns(relation oid, key smallint) RETURNS jsonb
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

-- The arguments that a call gives.
CREATE FUNCTION quorate.arguments(function oid) RETURNS TABLE ("position" integer, name text, type oid)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT row_number() OVER (ORDER BY a.n)::integer - 1, coalesce(a.name, ''), CASE WHEN a.mode IS DISTINCT FROM 'o' THEN a.type END
	FROM pg_proc p,
		unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]), p.proargnames, p.proargmodes) WITH ORDINALITY a (type, name, mode, n)
	WHERE p.oid = function AND (p.prokind = 'p' OR coalesce(a.mode, 'i') IN ('i', 'b', 'v'));
END;

-- A gateway knows a function only by its name.  So it has a key only if all of that name have the same.
CREATE FUNCTION quorate.describe_routines() RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_agg(jsonb_strip_nulls(to_jsonb(r)) ORDER BY r.schema, r.name) FROM (
		SELECT n.nspname AS schema, p.proname AS name, bool_or(quorate.varies(p.provolatile, p.pronamespace, p.proname)) AS volatile,
			CASE WHEN count(k.key) = count(*) AND min(k.key) = max(k.key) THEN min(k.key)::jsonb END AS key,
			nullif(bool_and(s.function IS NOT NULL AND p.prorettype <> 'trigger'::regtype), false) AS same
		FROM pg_proc p
		JOIN pg_namespace n ON n.oid = p.pronamespace
		LEFT JOIN (
			SELECT f.function, jsonb_build_object('group', f.key_type, 'position', f.position, 'name', a.name)::text AS key
			FROM quorate.functions f, quorate.arguments(f.function) a WHERE a.position = f.position) k ON k.function = p.oid
		LEFT JOIN quorate.functions s ON s.function = p.oid AND s.position IS NULL
		WHERE n.nspname !~ '^(pg_|information_schema$)' OR (n.nspname = 'pg_catalog' AND quorate.varies(p.provolatile, p.pronamespace, p.proname))
		GROUP BY 1, 2) r);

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

-- Read it with the settings of quorate.describe_map().
CREATE VIEW quorate.map_entries AS
	SELECT r.oid, r.nspname, r.relname, jsonb_build_object('columns', quorate.describe_columns(r.oid, r.key)) ||
		CASE r.kind WHEN 'sharded' THEN quorate.describe_ids(r.oid) ELSE '{}' END || quorate.describe_rewriting(r.oid) ||
		jsonb_strip_nulls(jsonb_build_object(
			'schema', r.nspname, 'name', r.relname, 'kind', r.kind, 'place', r.place, 'group', r.key_type, 'key', r.key_name,
			'keyMayBeNull', (SELECT true FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum = r.key AND NOT a.attnotnull),
			'follows', (SELECT a.attname FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows WHERE t.relation = r.oid),
			'definition', CASE WHEN r.relkind IN ('v', 'm') THEN
				coalesce((SELECT v.definition FROM quorate.views v WHERE v.view = r.oid), pg_get_viewdef(r.oid), '') END)) AS entry
	FROM quorate.user_relations r;

-- It isn't inlined, for the same reason as quorate.home_name().
CREATE FUNCTION quorate.describe_versions() RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (SELECT jsonb_build_object('version', s.version, 'schemaVersion', s.schema_version, 'home', s.home) FROM quorate.shard s);

-- The map without its relations.
CREATE FUNCTION quorate.describe_layout() RETURNS jsonb
LANGUAGE SQL STABLE SET enable_seqscan = on
RETURN (
	SELECT quorate.describe_versions() || jsonb_build_object(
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
		|| CASE WHEN EXISTS (SELECT FROM quorate.far_keys) THEN '{"hasFarKeys": true}'::jsonb ELSE '{}' END);

CREATE FUNCTION quorate.describe_database() RETURNS jsonb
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

-- All that lib/sharding/src/map.ts needs.  Names are written for an empty search path, and constants for any session.
CREATE FUNCTION quorate.describe_map() RETURNS jsonb
LANGUAGE SQL STABLE
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off SET plan_cache_mode = force_generic_plan
RETURN quorate.describe_database() || jsonb_build_object('relations', (
	SELECT coalesce(jsonb_agg(e.entry ORDER BY e.nspname, e.relname), '[]') FROM quorate.map_entries e));

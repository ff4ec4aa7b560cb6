/*
 * Planning
 */

-- "role": "value" or "group" for a column, "count" or "sum" with its argument, "where", or "read" for a column of the source.
CREATE FUNCTION quorate.query_parts(query text)
RETURNS TABLE (source regclass, role text, name text, sql text, type regtype, modifier integer, "collation" oid)
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_query_parts';

CREATE FUNCTION quorate.refuse_materialized(why text, hint text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	RAISE feature_not_supported USING MESSAGE = why, HINT = hint;
END
$$;

CREATE FUNCTION quorate.check_source(source regclass) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.refuse_materialized(format('%s cannot be the source of a materialised table: %s', t, r.why), r.hint)
	FROM quorate.with_children(source) t JOIN pg_class c ON c.oid = t, LATERAL (
		SELECT 'it is no ordinary or partitioned table', 'Name a table of your own.'
		WHERE c.relkind NOT IN ('r', 'p') OR c.relnamespace::regnamespace::text ~ '^(pg_.*|information_schema|quorate)$'
		UNION ALL SELECT 'it is unlogged, so its changes cannot be followed', 'Use ALTER TABLE ... SET LOGGED.' WHERE c.relpersistence <> 'p'
		UNION ALL SELECT 'it has row security, which would not hold for the new table', 'Use a view.' WHERE c.relrowsecurity
		UNION ALL SELECT 'it has another owner than its parent', 'Give them one owner.'
		FROM pg_class p WHERE p.oid = source AND p.relowner <> c.relowner
		UNION ALL SELECT 'it is half detached', 'Use ALTER TABLE ... DETACH PARTITION ... FINALIZE.'
		FROM pg_inherits i WHERE i.inhrelid = t AND i.inhdetachpending
		UNION ALL SELECT 'it is materialised itself', 'Use its source.' FROM quorate.materialized m WHERE m.target = t
		UNION ALL SELECT 'it has a virtual column, so PostgreSQL cannot publish its old rows', 'Make that column STORED.'
		FROM pg_attribute a WHERE a.attrelid = t AND a.attgenerated = 'v' AND NOT a.attisdropped
		UNION ALL SELECT format('it is in the publication "%s", which may not bear REPLICA IDENTITY FULL', p.pubname),
			'Take it out. If that publication belongs to a workflow, complete or cancel the workflow.'
		FROM pg_publication p, pg_get_publication_tables(p.pubname) g
		WHERE g.relid = t AND NOT EXISTS (SELECT FROM quorate.materialized m WHERE p.pubname = 'quorate_' || m.id)) r (why, hint);
END;

-- Groups are told apart by their text, so equal values must be written alike.
CREATE FUNCTION quorate.check_columns(query text) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.refuse_materialized(r.why, r.hint)
	FROM (SELECT *, count(*) OVER (PARTITION BY q.name, q.role IN ('read', 'where')) AS namesakes FROM quorate.query_parts(query) q) p, LATERAL (
		SELECT format('the query has several columns "%s"', p.name), 'Name them with AS.' WHERE p.namesakes > 1
		UNION ALL SELECT format('the name "%s" is reserved', p.name), 'Give that column another name.'
		WHERE starts_with(p.name, 'quorate_') OR p.name IN (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = p.source AND a.attnum < 0)
		UNION ALL SELECT format('"%s" is generated, and PostgreSQL 17 does not publish such columns', p.name), 'Write its expression in the query.'
		FROM pg_attribute a WHERE p.role = 'read' AND a.attrelid IN (SELECT quorate.with_children(p.source)) AND a.attname = p.name
			AND a.attgenerated <> '' AND current_setting('server_version_num')::int < 180000
		UNION ALL SELECT format('"%s" would be a sum of %s, which cannot be kept exact', p.name, p.type), 'Sum integers or numeric, as in sum(x::numeric).'
		WHERE p.role = 'sum' AND p.type <> ALL ('{smallint, integer, bigint, numeric}'::regtype[])
		UNION ALL SELECT format('"%s" has the type %s, whose values are written differently after a renaming', p.name, p.type), 'Leave it out.'
		FROM pg_type y WHERE y.oid = p.type AND y.typnamespace = 'pg_catalog'::regnamespace AND y.typname ~ '^_?(reg|aclitem)'
		UNION ALL SELECT format('"%s" cannot be a group, because equal values of it may be written differently', p.name),
			'Group by integers, booleans, dates, times, uuid, bytea, inet, enums, numeric(p, s), or texts with a deterministic collation.'
		WHERE p.role = 'group' AND (EXISTS (SELECT FROM pg_collation l WHERE l.oid = p."collation" AND NOT l.collisdeterministic) OR NOT (
			p.type = ANY ('{smallint, integer, bigint, boolean, date, time, timestamp, timestamptz, uuid, bytea, inet, text, varchar}'::regtype[])
			OR p.type = ANY ('{numeric, bpchar}'::regtype[]) AND p.modifier >= 0
			OR EXISTS (SELECT FROM pg_type y WHERE y.oid = p.type AND y.typtype = 'e')))) r (why, hint);
END;

-- Gives the source's column that the key is made of, if there is a key.
CREATE FUNCTION quorate.check_place(source regclass, query text, key text, shard text) RETURNS text
LANGUAGE plpgsql
AS $$
DECLARE
	k record;
BEGIN
	IF quorate.map_version() IS NULL THEN
		PERFORM quorate.refuse_materialized(format('database "%s" has no shards', current_database()), 'Name no key and no shard.')
		WHERE coalesce(key, shard) IS NOT NULL;
		RETURN NULL;
	END IF;
	PERFORM quorate.refuse_materialized('a table has a key or a shard, not both', 'Leave one out.') WHERE key || shard IS NOT NULL;
	PERFORM quorate.refuse_materialized(format('%s is a reference table, which every shard has already', source), 'Use a view.')
	WHERE quorate.place_of(source)->>'kind' = 'reference';
	PERFORM quorate.refuse_materialized(format('a workflow moves %s', h.relation), 'Complete or cancel that workflow first.')
	FROM quorate.held h WHERE h.relation IN (SELECT quorate.with_children(source));
	PERFORM quorate.wished_place(source, jsonb_build_object('to', shard)) WHERE shard IS NOT NULL;
	IF key IS NULL THEN
		RETURN NULL;
	END IF;
	SELECT r.* INTO k FROM quorate.query_parts(query) c JOIN quorate.query_parts(query) r ON (r.role, r.sql) = ('read', c.sql)
	WHERE c.name = key AND c.role IN ('value', 'group');
	PERFORM quorate.refuse_materialized(format('"%s" cannot be the key', key), 'Name a column that the query takes from its table as it is.')
	WHERE k.name IS NULL;
	PERFORM quorate.refuse_materialized(format('a key cannot have the type %s', format_type(k.type, k.modifier)), 'Choose another column.')
	WHERE quorate.key_type(k.type, k."collation") IS NULL OR quorate.key_type(k.type, 0) LIKE 'timestamp%' AND k.modifier NOT IN (-1, 6);
	PERFORM quorate.wished_place(t, jsonb_build_object('key', k.name)) FROM quorate.with_children(source) t;
	PERFORM quorate.refuse(ARRAY(
		SELECT ROW('42P16', format('the key "%s" of %s may be null', a.attname, a.attrelid::regclass), NULL,
			format('First run ALTER TABLE %s ALTER %I SET NOT NULL.', a.attrelid::regclass, a.attname))::quorate.obstacle
		FROM quorate.with_children(source) t JOIN pg_attribute a ON a.attrelid = t AND a.attname = k.name
		WHERE NOT a.attnotnull OR EXISTS (
			SELECT FROM pg_constraint c WHERE c.conrelid = a.attrelid AND c.contype = 'n' AND c.conkey[1] = a.attnum AND NOT c.convalidated)));
	RETURN k.name;
END
$$;

-- The replica identity that a table has without materialised tables, as ALTER TABLE takes it.
CREATE FUNCTION quorate.own_identity(c pg_class) RETURNS text
LANGUAGE SQL STABLE
RETURN coalesce(
	(SELECT min(l->>'identity') FROM quorate.materialized m, jsonb_array_elements(m.definition->'leaves') l
		WHERE format('%I.%I', l->>'schema', l->>'name')::regclass = (c).oid),
	(SELECT format('USING INDEX %I', x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = (c).oid AND i.indisreplident),
	CASE (c).relreplident WHEN 'f' THEN 'FULL' WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END);

-- Checks a wish, and gives its Definition.  The source's definition can't change until the transaction ends.
-- Constants are read in the caller's time zone and order of dates, and written so that any session reads them alike.
CREATE FUNCTION quorate.plan_materialized("table" text, query text, key text, shard text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET DateStyle = ISO SET IntervalStyle = postgres
AS $$
DECLARE
	names name[] := CASE cardinality(parse_ident("table")) WHEN 1 THEN '{public}'::text[] END || parse_ident("table");
	s pg_class := (SELECT c FROM pg_class c WHERE c.oid = (SELECT p.source FROM quorate.query_parts(query) p LIMIT 1));
	parts jsonb;
BEGIN
	PERFORM quorate.refuse_materialized(format('%s cannot be the name of a materialised table', "table"), 'Write TABLE or SCHEMA.TABLE.')
	WHERE cardinality(names) > 2 OR names[1] ~ '^(pg_.*|information_schema|quorate)$';
	PERFORM quorate.refuse_materialized(format('%I.%I exists already', names[1], names[2]), 'Choose another name.')
	FROM pg_namespace n WHERE n.nspname = names[1] AND (EXISTS (SELECT FROM pg_class c WHERE (c.relnamespace, c.relname) = (n.oid, names[2]))
		OR EXISTS (SELECT FROM pg_type y WHERE (y.typnamespace, y.typname) = (n.oid, names[2]) AND y.typelem = 0));
	PERFORM quorate.check_source(s.oid), quorate.check_columns(query);
	PERFORM quorate.refuse_materialized(format('%s may not create tables in the schema %I', s.relowner::regrole, names[1]),
		'That role owns the source, and gets the new table. Choose another schema, or grant it USAGE and CREATE.')
	WHERE NOT (has_schema_privilege(s.relowner, names[1], 'USAGE') AND has_schema_privilege(s.relowner, names[1], 'CREATE'));

	SELECT jsonb_agg(jsonb_build_object('role', p.role, 'name', p.name, 'sql', p.sql, 'type', format_type(p.type, p.modifier) ||
		CASE WHEN p."collation" NOT IN (0, 'pg_catalog.default'::regcollation) THEN ' COLLATE ' || p."collation"::regcollation ELSE '' END) ORDER BY p.ordinality)
	INTO parts FROM quorate.query_parts(query) WITH ORDINALITY p;
	RETURN jsonb_strip_nulls(jsonb_build_object(
		'target', jsonb_build_object('schema', names[1], 'name', names[2]),
		'source', (SELECT jsonb_build_object('schema', n.nspname, 'name', s.relname) FROM pg_namespace n WHERE n.oid = s.relnamespace),
		'leaves', ARRAY(
			SELECT jsonb_build_object('schema', n.nspname, 'name', c.relname, 'identity', quorate.own_identity(c))
			FROM quorate.with_children(s.oid) t JOIN pg_class c ON c.oid = t JOIN pg_namespace n ON n.oid = c.relnamespace
			WHERE c.relkind = 'r' ORDER BY n.nspname, c.relname),
		'owner', pg_get_userbyid(s.relowner),
		'columns', jsonb_path_query_array(parts, '$[*] ? (@.role != "read" && @.role != "where")'),
		'reads', jsonb_path_query_array(parts, '$[*] ? (@.role == "read")'),
		'where', jsonb_path_query_first(parts, '$[*] ? (@.role == "where").sql'),
		'key', key, 'keyInSource', quorate.check_place(s.oid, query, key, shard), 'shard', shard));
END
$$;

-- Updates the extension quorate_materialized from 1.2 to 1.3.

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.plan_materialized("table" text, query text, key text, shard text) RETURNS jsonb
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

-- End of the copied functions.

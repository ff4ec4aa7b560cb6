ALTER TABLE quorate.materialized ADD database name NOT NULL DEFAULT current_database();

ALTER FUNCTION quorate.plan_materialized RESET TimeZone SET DateStyle = ISO;

CREATE OR REPLACE FUNCTION quorate.check_place(source regclass, query text, key text, shard text) RETURNS text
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

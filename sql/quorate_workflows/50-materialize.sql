-- The workflow checks the query in its database, and shows a refusal as its problem.
CREATE FUNCTION quorate.materialize(database text, "table" text, query text,
	key text DEFAULT NULL, shard text DEFAULT NULL, name text DEFAULT NULL) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN quorate.start_workflow(
	coalesce(name, left('materialize-' || regexp_replace("table", '[^[:alnum:]_.-]', '', 'g'), 100)), 'materialize',
	format('in %s, %s is %s', database, "table", regexp_replace(trim(query), '\s+', ' ', 'g')),
	jsonb_strip_nulls(jsonb_build_object('database', database, 'table', "table", 'query', query, 'key', key, 'shard', shard)));

/*
 * A function that is declared for an argument runs on the shard of that value.  If
 * its text shows that the value is the id of a row and no key, the declaration is
 * false: calls would miss the rows on other shards without an error.
 */

-- The id that this argument is compared with, if the function does nothing else with it.  Otherwise null.
-- An id is a column of a sharded table's unique index or link, other than its key.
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

-- Whether one of the first rows here has a value in that column which differs from its key.
CREATE FUNCTION quorate.differs_from_key(relation regclass, "column" name) RETURNS boolean
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_differs_from_key';

-- After quorate.shard_function().  The id may always equal the key, so only a row can show that the declaration is false.
-- Without such a row it is accepted, but doesn't count.
CREATE FUNCTION quorate.check_argument(target regprocedure) RETURNS void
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

-- A declaration may be older than this check, or than the function's present text.  A false one then doesn't count.
CREATE FUNCTION quorate.review_declarations(scope oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	UPDATE quorate.functions f SET compared_id = quorate.compared_id(f.function, f.position)
	WHERE f.function = ANY (scope) AND f.position IS NOT NULL;
END
$$;

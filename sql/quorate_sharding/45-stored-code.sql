/*
 * What the guards would refuse in triggers and functions, found before they run (extension/src/shard_guards.c,
 * shard_callers.c).  PostgreSQL doesn't know what a function's text uses, so this reads its words.  It cannot tell which
 * branches run, and it takes a name for the likeliest object.
 */

-- Without comments.  A name with its qualifiers is one word, and in lower case unless it has quotes.
CREATE FUNCTION quorate.words_of(source text) RETURNS text[]
LANGUAGE SQL IMMUTABLE STRICT
RETURN ARRAY(
	SELECT CASE WHEN m.word[1] ~ '["'']' THEN m.word[1] ELSE lower(m.word[1]) END
	FROM regexp_matches(source COLLATE "C", replace(
		$r$--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/|[eE]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|\$\w*\$|NAME(?:\.NAME)*|\S$r$,
		'NAME', $r$(?:"(?:[^"]|"")+"|[A-Za-z_\u0080-\U0010ffff][\w$\u0080-\U0010ffff]*)$r$), 'g') WITH ORDINALITY m (word, n)
	WHERE m.word[1] !~ '^(--|/\*|\$\w*\$)' AND lower(m.word[1]) <> 'only'
	ORDER BY m.n);

-- A function that runs strings has statements in them.  Those of RAISE are messages.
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

-- "act" is read, insert, change or truncate for a table's name, and call for a function's.  It is "read here" if the
-- statement writes or locks, and so cannot ask other shards.
CREATE FUNCTION quorate.names_in(words text[]) RETURNS TABLE (act text, name text)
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
BEGIN
	FOR i IN 1..cardinality(words) LOOP
		word := words[i];
		next := coalesce(words[i + 1], ';');
		act := CASE
			WHEN last = 'into' AND before = 'insert' THEN 'insert'
			WHEN (last, before) IN (('into', 'merge'), ('from', 'delete')) THEN 'change'
			WHEN last = 'update' AND before NOT IN ('for', 'key') AND word <> 'set' THEN 'change'
			WHEN last = 'truncate' OR (last = 'table' AND before = 'truncate') THEN 'truncate'
			WHEN next = '(' THEN 'call'
			WHEN last = 'table' OR (clauses[depth] = 'from' AND last IN ('from', 'join', 'using', ',', '(') AND before <> 'distinct')
				THEN CASE WHEN writes THEN 'read here' ELSE 'read' END END;
		IF word = 'notify' AND last IN (';', 'begin', 'then', 'else', 'loop', 'execute') THEN
			act := 'call';
			name := 'pg_notify';
			RETURN NEXT;
		ELSIF last IN ('with', 'recursive', ',') AND next = 'as' AND words[i + 2] IN ('(', 'materialized', 'not') THEN
			queries := queries || word;
		ELSIF act IS NOT NULL AND word COLLATE "C" ~ '^([A-Za-z_\u0080-\U0010ffff]|".)[^'']*$'
			AND (word <> ALL (queries) OR act NOT LIKE 'read%') THEN
			name := word;
			RETURN NEXT;
			writes := writes OR act IN ('insert', 'change');
			reads := reads || CASE act WHEN 'read' THEN ARRAY[word] END;
		END IF;

		IF word = '(' THEN
			clauses[depth + 1] := CASE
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
			RETURN QUERY SELECT 'read here', r FROM unnest(reads) r;
		ELSIF (word = 'from' AND last <> 'distinct' AND clauses[depth] <> 'call') OR word = 'join' OR (word = 'using' AND writes) THEN
			clauses[depth] := 'from';
		ELSIF word IN ('select', 'where', 'group', 'order', 'window', 'limit', 'returning', 'set', 'values', 'into', 'loop') THEN
			clauses[depth] := '';
		END IF;
		before := last;
		last := word;
	END LOOP;
END
$$;

-- What a function uses itself.  Besides those of names_in(), "act" can be:
--   home     it calls "name", which only home has
--   varies   it calls "name", which gives each shard another value
--   unknown  it makes statements while it runs, or is written in another language
CREATE FUNCTION quorate.uses_of(function oid) RETURNS TABLE (act text, relation oid, callee oid, name text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH source AS MATERIALIZED (
		SELECT p.pronamespace, w.words, l.lanname NOT IN ('sql', 'plpgsql') OR 'execute' = ANY (w.words) AS runs_strings,
			quorate.words_of((SELECT substr(c, 13) FROM unnest(p.proconfig) c WHERE starts_with(c, 'search_path='))) AS path
		FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang,
			quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)) w (words)
		WHERE p.oid = function),
	names AS MATERIALIZED (
		SELECT DISTINCT n.act, parts[cardinality(parts)]::name AS name, parts[cardinality(parts) - 1]::name AS schema
		FROM source s, quorate.names_in(CASE WHEN s.runs_strings THEN quorate.words_with_strings(s.words) ELSE s.words END) n,
			parse_ident(n.name, false) parts),
	schemas AS MATERIALIZED (
		SELECT u.oid, u.nspname, row_number() OVER (ORDER BY
			array_position(s.path, quote_ident(u.nspname)), u.oid <> s.pronamespace, u.nspname <> 'public', u.nspname) AS rank
		FROM source s, quorate.user_schemas u)
	SELECT n.act, t.oid, NULL::oid, NULL::text
	FROM names n, LATERAL (
		SELECT c.oid FROM pg_class c JOIN schemas s ON s.oid = c.relnamespace
		WHERE c.relname = n.name AND s.nspname = coalesce(n.schema, s.nspname) AND c.relkind IN ('r', 'p', 'f', 'm', 'v')
		ORDER BY s.rank LIMIT 1) t
	WHERE n.act <> 'call'
	UNION ALL
	SELECT n.act, NULL, f.oid, NULL
	FROM names n, LATERAL (
		SELECT p.oid FROM pg_proc p JOIN schemas s ON s.oid = p.pronamespace
		WHERE p.proname = n.name AND s.nspname = coalesce(n.schema, s.nspname)
		ORDER BY s.rank FETCH FIRST ROW WITH TIES) f
	WHERE n.act = 'call'
	UNION ALL
	SELECT CASE WHEN n.name ~ '^(pg_notify|pg_(try_)?advisory_.*lock.*|lo_(creat|create|from_bytea|import))$' THEN 'home' ELSE 'varies' END,
		NULL, NULL, n.name
	FROM names n
	WHERE n.act = 'call' AND n.name <> 'set_config' AND EXISTS (
		SELECT FROM pg_proc p WHERE p.proname = n.name AND p.prolang IN (SELECT l.oid FROM pg_language l WHERE l.lanname IN ('c', 'internal'))
			AND quorate.varies(p.provolatile, p.pronamespace, p.proname))
	UNION ALL
	SELECT 'unknown', NULL, NULL, NULL FROM source s WHERE s.runs_strings;
END;

-- Where stored code begins to run.  "role": trigger, policy, value (a default or a constraint), or function.
-- "kind" and "place" say on which shards, like those of a table.
CREATE FUNCTION quorate.code_entries()
RETURNS TABLE (what text, role text, function oid, relation oid, owner oid, kind text, place name, key_type text, key_name name)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH attached (what, role, function, relation, owner) AS (
		SELECT format('trigger "%s"', g.tgname), 'trigger', g.tgfoid, NULL::oid, g.tgrelid
		FROM pg_trigger g WHERE NOT g.tgisinternal AND g.tgparentid = 0 AND g.tgenabled IN ('O', 'A') AND NOT quorate.is_plain_trigger(g.tgfoid)
		UNION
		SELECT o.what, o.role, CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid END,
			CASE d.refclassid WHEN 'pg_class'::regclass THEN d.refobjid END, o.owner
		FROM (
			SELECT format('policy "%s"', p.polname), 'policy', p.tableoid, p.oid, p.polrelid FROM pg_policy p
			UNION ALL
			SELECT format('constraint "%s"', c.conname), 'value', c.tableoid, c.oid, c.conrelid FROM pg_constraint c WHERE c.contype = 'c' AND c.conislocal
			UNION ALL
			-- A gateway has home compute those of a reference table.
			SELECT 'a default', 'value', a.tableoid, a.oid, a.adrelid FROM pg_attrdef a
			WHERE NOT EXISTS (SELECT FROM quorate.tables t WHERE t.relation = a.adrelid AND t.kind = 'reference')) o (what, role, catalog, id, owner)
		JOIN pg_depend d ON (d.classid, d.objid) = (o.catalog, o.id)
		WHERE d.refclassid = 'pg_proc'::regclass OR (d.refclassid = 'pg_class'::regclass AND o.role = 'policy' AND d.refobjid <> o.owner))
	SELECT format('%s on %s', a.what, a.owner::regclass), a.role, a.function, a.relation, a.owner,
		replace(u.kind, 'view', 'single'), CASE u.kind WHEN 'view' THEN h.home ELSE u.place END, u.key_type, u.key_name
	FROM attached a JOIN quorate.user_relations u ON u.oid = a.owner, quorate.shard h
	UNION ALL
	SELECT format('function %s', p.oid::regprocedure), 'function', p.oid, NULL, NULL,
		CASE WHEN f.function IS NULL THEN 'single' WHEN f.position IS NULL THEN 'reference' ELSE 'sharded' END,
		CASE WHEN f.function IS NULL THEN h.home END, f.key_type, NULL
	FROM quorate.shard h, pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace LEFT JOIN quorate.functions f ON f.function = p.oid
	WHERE p.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) AND p.prokind IN ('f', 'p')
		AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_proc'::regclass, p.oid, 'e'));
END;

-- What fails with the present map.  "keys_at": the shard that has all keys, if there is one.  "rekeyed": the tables that
-- had another key before.  "redeclared": the functions that are declared for the new one.
-- "despite": the functions that the user vouches for.
CREATE FUNCTION quorate.code_obstacles(keys_at name, rekeyed oid[], redeclared oid[], despite oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE entries AS MATERIALIZED (
		SELECT row_number() OVER () AS id, e.*, EXISTS (SELECT FROM quorate.functions f WHERE f.function = e.function) AS is_declared,
			CASE e.kind WHEN 'sharded' THEN keys_at ELSE e.place END AS runs_at
		FROM quorate.code_entries() e),
	-- A view uses what its query does.
	uses AS MATERIALIZED (
		SELECT f.function AS caller, u.* FROM (SELECT DISTINCT e.function FROM entries e) f, quorate.uses_of(f.function) u
		WHERE f.function <> ALL (despite)
		UNION
		SELECT w.ev_class, CASE d.refclassid WHEN 'pg_proc'::regclass THEN 'call' END, CASE d.refclassid WHEN 'pg_class'::regclass THEN d.refobjid END,
			CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid END, NULL
		FROM quorate.user_relations v JOIN pg_rewrite w ON w.ev_class = v.oid AND w.ev_type = '1'
		JOIN pg_depend d ON (d.classid, d.objid) = ('pg_rewrite'::regclass, w.oid)
		WHERE v.relkind = 'v' AND d.refclassid IN ('pg_proc'::regclass, 'pg_class'::regclass) AND d.refobjid <> v.oid),
	reached (id, act, relation, callee, name, is_definer) AS (
		SELECT e.id, CASE WHEN e.function IS NULL THEN 'read' ELSE 'call' END COLLATE "C", e.relation, e.function, NULL::text COLLATE "C", false
		FROM entries e
		-- A function that only helps others runs where they do.
		WHERE e.role <> 'function' OR e.is_declared OR e.function NOT IN (SELECT u.callee FROM uses u WHERE u.callee <> u.caller AND u.caller IN (SELECT x.function FROM entries x))
		UNION
		SELECT r.id, coalesce(u.act, r.act) COLLATE "C", u.relation, u.callee, u.name COLLATE "C",
			r.is_definer OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = r.callee AND p.prosecdef)
		FROM reached r JOIN uses u ON u.caller = coalesce(r.callee, r.relation)),
	verdicts AS (
		SELECT e.what, e.function, r.act, r.name, t.oid::regclass AS relation, t.place, CASE
			WHEN r.act = 'unknown' THEN CASE WHEN e.role = 'trigger' AND e.runs_at IS DISTINCT FROM h.home THEN 'unknown' END
			WHEN r.act = 'home' THEN CASE WHEN e.runs_at IS DISTINCT FROM h.home AND (e.kind <> 'reference' OR r.name !~ 'advisory') THEN 'home' END
			WHEN r.act = 'varies' THEN CASE WHEN e.kind = 'reference' THEN 'varies' END
			WHEN t.kind = 'single' THEN CASE WHEN t.place IS DISTINCT FROM e.runs_at THEN 'elsewhere' END
			WHEN t.kind = 'reference' THEN CASE WHEN r.act NOT LIKE 'read%' AND (e.role, e.kind) <> ('function', 'reference') THEN 'copies' END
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
			WHEN r.act <> 'read' OR r.is_definer THEN CASE e.role WHEN 'function' THEN 'no argument' ELSE 'keyless' END END AS verdict
		FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id LEFT JOIN quorate.user_relations t ON t.oid = r.relation)
	SELECT DISTINCT '0A000', v.what || ' ' || format(w.message, v.relation, v.place, v.name), NULL::text,
		format(w.hint, v.function::regprocedure)
			|| CASE WHEN v.function IS NULL THEN '' ELSE format(' If it does no harm, add --despite %L.', v.function::regprocedure) END
	FROM verdicts v JOIN (VALUES
		('unknown', 'runs statements that cannot be checked', 'See that it uses only reference tables, and rows with the key of its own row.'),
		('home', 'would call %3$s away from home', 'Let the application do that in a statement of its own.'),
		('varies', 'would call %3$s, which gives each copy of a reference table another value', 'Use now(), or compute the value first.'),
		('elsewhere', 'would use %1$s, which is only on shard %2$s', 'Move that table, too: by the same key, or as a reference table if it is only read.'),
		('copies', 'would write the reference table %1$s on only one shard',
			'Write it in a statement of its own, or in a function that is declared to do the same on all shards.'),
		('keyless', 'would use the sharded table %1$s without a key', 'Shard both tables by the same key, or let the application do that.'),
		('other key', 'would use %1$s, which has another kind of key', 'Shard the tables by the same key.'),
		('old key', 'is declared for an old key, and could miss rows of %1$s', 'If it needs only rows with one value of the new key, say so with --declare.'),
		('undeclared', 'would use the sharded table %1$s, but is not declared', 'If it needs only rows with the key of its own row, add --declare %L.'),
		('no argument', 'would use the sharded table %1$s, but is not declared',
			'If it needs only rows with one key, name that argument: --declare ''%s=ARGUMENT''.')) w (verdict, message, hint) USING (verdict)
	ORDER BY 2;
END;

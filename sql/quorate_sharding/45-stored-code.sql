/*
 * What the guards would refuse in triggers and functions, found before they run
 * (extension/src/sharding/guards/guards.c, callers/callers.c, sequences/sequences.c, session/errands.c).  PostgreSQL
 * doesn't know what a function's text uses, so this reads its words.  It cannot tell which branches run, and it takes a
 * name for the likeliest object.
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

-- "act" is read, insert, change, truncate or refresh for a table's name, and call for a function's.  It is "read here" if
-- the statement writes or locks, and so cannot ask other shards, and also "read locked" under FOR UPDATE.
-- "columns": those that an INSERT lists, with spaces between them.  With the act "set", one that an UPDATE sets.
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

-- What a pattern of words shows.  A "name" is as it was written.  "act" can be:
--   sequence   "detail" is currval or setval.  "name" is the sequence, or its table, or anything that computes it
--   draw       the same for nextval
--   temporary  it makes a temporary table or view that outlasts the transaction
--   alone      it uses "detail", which a function can't that runs on all shards
--   awaits     it inserts into "name", and needs an answer.  With a "detail" that depends on the function: see uses_of()
--   role       it sets the role
--   assign     it gives the column "name" of NEW a value
--   type       it may cast a value to "name", or declare a variable of that type
--   total      "detail" is an aggregate that may round, of the column "name"
--   scan       a statement looks for rows of "name".  "detail" has the columns that it may limit to single values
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

-- What a text uses itself.  "path" and "own_schema" say where its names are looked for first.  Besides those of names_in()
-- and phrases_in(), "act" can be:
--   home     it calls "name", which only home has
--   lastval  it calls that
--   varies   it calls "name", which gives each shard another value
--   unknown  it makes statements while it runs, or is written in another language
-- With an insert, "name" has its columns.  A sequence that is computed has no "relation".  A "callee" may be a type.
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

-- The constraints of domains that a value of a type must pass: its own, and those of its base type, elements and fields.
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

-- The stored expressions and queries.  "role" is as in code_entries().  pg_depend has no built-in functions, and doesn't
-- say what a rule writes.  So "source" has the text where that matters.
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

-- Where stored code begins to run.  "role": trigger, policy, value (a default, a constraint, an index or a trigger's condition),
-- rule, view, stored (a materialized view), event (an event trigger), or function.  It calls "function", reads "relation", or is
-- the "expression" with the text "source".  "kind" and "place" say on which shards, like those of a table.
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

-- Whether this is a statement trigger that gives one server's result if it fires on each shard: it has no effect, except that it
-- may notify, copy the rows of a transition table one by one, or raise an error if it finds certain rows there.
-- See extension/src/sharding/callers/statement_triggers.c.
CREATE FUNCTION quorate.may_fire_on_each(g pg_trigger) RETURNS boolean
LANGUAGE SQL STABLE
RETURN g.tgtype & 1 = 0 AND EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = g.tgfoid AND l.lanname = 'plpgsql')
	AND NOT EXISTS (
		SELECT FROM quorate.uses_of(g.tgfoid) u
		WHERE u.act = 'unknown' OR (u.act = 'home' AND u.name IS DISTINCT FROM 'pg_notify') OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = u.callee AND p.provolatile = 'v'))
	AND NOT EXISTS (
		SELECT FROM string_to_table((
			SELECT string_agg(CASE WHEN u.word ~ '^[eE]?''' THEN '?' WHEN btrim(u.word, '"') IN (g.tgoldtable, g.tgnewtable) THEN '<rows>' ELSE u.word END, ' ' ORDER BY u.n)
			FROM pg_proc p, unnest(quorate.words_of(p.prosrc)) WITH ORDINALITY u (word, n) WHERE p.oid = g.tgfoid) COLLATE "C", ';') s (line)
		WHERE s.line ~ ' (<rows>|insert|update|delete|merge|truncate) ' AND NOT (
			(s.line ~ ' insert into \S+ (\( [^()]+ \) )?select .*from <rows> (as )?(\S+ )?(where .*)?$'
				OR s.line ~ ' if exists \( select .*from <rows> (as )?(\S+ )?(where .*)?\) then raise ')
			AND s.line !~ '<rows>.*<rows>| select .* select | (distinct|group|having|over|limit|offset|fetch|union|intersect|except|with|conflict|returning) '
			AND NOT EXISTS (SELECT FROM regexp_matches(s.line, '(\w+) \(', 'g') m JOIN pg_proc a ON a.proname = m[1]::name WHERE a.prokind = 'a')));

-- What fails with the present map.  "keys_at": the shard that has all keys, if there is one.  "rekeyed": the tables that
-- had another key before.  "redeclared": the functions that are declared for the new one.
-- "despite": the functions that the user vouches for.  What calls make work has the code 01Q01, and is only a cost.
CREATE FUNCTION quorate.code_obstacles(keys_at name, rekeyed oid[], redeclared oid[], despite oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE entries AS MATERIALIZED (
		SELECT row_number() OVER () AS id, e.*, EXISTS (SELECT FROM quorate.functions f WHERE f.function = e.function) AS is_declared,
			CASE e.kind WHEN 'sharded' THEN keys_at ELSE e.place END AS runs_at,
			-- Its notifications and its inserts into single tables reach their shard.
			(e.role = 'trigger' OR (e.role = 'function' AND e.kind <> 'reference'))
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgdeferrable) AS relays
		FROM (
			-- An undeclared AFTER trigger of a reference table fires on one shard, which needn't be home.
			SELECT c.what, c.role, c.function, c.relation, c.expression, c.source, c.owner,
				CASE WHEN o.fires_once THEN 'single' ELSE c.kind END, CASE WHEN NOT o.fires_once THEN c.place END, c.key_type, c.key_name
			FROM quorate.code_entries() c, LATERAL (
				SELECT (c.role, c.kind) = ('trigger', 'reference') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = c.function)
					AND (SELECT p.provolatile <> 'i' FROM pg_proc p WHERE p.oid = c.function)
					AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.owner AND g.tgfoid = c.function AND g.tgtype & 2 <> 0)) o (fires_once)
		) e (what, role, function, relation, expression, source, owner, kind, place, key_type, key_name)),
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
					WHEN r.holder IS NULL OR r.holder NOT IN (SELECT f.function FROM quorate.functions f) THEN CASE WHEN NOT EXISTS (
						-- A helper may also look up an id.  See extension/src/sharding/guards/helpers.c.
						SELECT FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname::text = ANY (string_to_array(r.name, ' ')) AND (
							EXISTS (SELECT FROM pg_index x WHERE x.indrelid = t.oid AND x.indisunique AND a.attnum = ANY (x.indkey[:x.indnkeyatts - 1]))
							OR EXISTS (
								SELECT FROM pg_constraint c JOIN quorate.tables y ON y.relation = c.confrelid AND y.kind = 'sharded'
								WHERE c.conrelid = t.oid AND a.attnum = ANY (c.conkey)))) THEN 'no key in helper' END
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
			WHEN (r.act, r.name, e.role) = ('varies', 'clock_timestamp', 'trigger') AND current_setting('quorate.calls', true) = 'on'
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgtype & 2 = 0) THEN NULL
			WHEN r.act = 'varies' THEN CASE WHEN e.kind = 'reference' AND e.role <> 'event' THEN 'varies' END
			WHEN r.act = 'set' THEN CASE WHEN keys_at IS NULL AND r.name IN (t.key_name, format('"%s"', t.key_name)) THEN 'set' END
			-- It must ask the gateway everywhere.  It is this change's obstacle in code that has to do with other shards.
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
				WHERE p.oid = e.function AND (lower(translate(w, '"', '')) IN ('new.' || lower(e.key_name), 'old.' || lower(e.key_name))
					OR translate(split_part(w, '.', -1), '"', '') IN (e.key_name, '*') AND EXISTS (
						SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND quorate.may_fire_on_each(g)))) THEN 'undeclared' END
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
		SELECT format('trigger "%s" on %s', g.tgname, t.relation), g.tgfoid, NULL, NULL, NULL,
			-- With calls it fires once, except for TRUNCATE.  The mask has the bits of INSERT, DELETE and UPDATE.
			CASE WHEN current_setting('quorate.calls', true) = 'on' AND g.tgtype & 28 <> 0 THEN 'once' ELSE 'statement' END
		FROM quorate.tables t JOIN pg_trigger g ON g.tgrelid = t.relation JOIN pg_proc p ON p.oid = g.tgfoid
		WHERE t.kind = 'sharded' AND keys_at IS NULL AND g.tgtype & 1 = 0 AND g.tgenabled IN ('O', 'A') AND p.oid <> ALL (despite)
			AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid)
			AND NOT quorate.may_fire_on_each(g))
	SELECT DISTINCT CASE WHEN c.is_cost THEN '01Q01' ELSE '0A000' END,
		v.what || ' ' || CASE WHEN NOT c.is_cost OR v.relation IS NULL THEN format(w.message, v.relation, v.place, v.name)
			ELSE format('may need other shards for %s', v.relation) END, NULL::text,
		CASE WHEN c.is_cost THEN 'Each statement that does takes a few round trips.' ELSE format(w.hint, v.function::regprocedure)
			|| CASE WHEN v.function IS NULL THEN '' ELSE format(' If it does no harm, add --skip-check %L.', v.function::regprocedure) END END
	FROM verdicts v CROSS JOIN LATERAL (
		SELECT v.verdict = 'once' OR coalesce(current_setting('quorate.calls', true) = 'on', false)
			AND (v.verdict IN ('unknown', 'lock', 'truncate', 'elsewhere', 'copies', 'keyless', 'other key', 'undeclared',
				'no key in helper', 'no arguments', 'no argument', 'lastval', 'set', 'assign')
				OR (v.verdict IN ('home', 'sequence') AND v.name ~ 'advisory|^(pg_notify|currval)$'))
			AND EXISTS (
				SELECT FROM entries e
				WHERE e.what = v.what AND e.kind <> 'reference'
					-- A policy's function may ask other shards if it gets nothing from the row, and names its tables.
					AND (e.role IN ('trigger', 'function') OR (e.role, e.function, v.verdict) = ('policy', v.function, 'keyless')
						AND (SELECT p.pronargs FROM pg_proc p WHERE p.oid = e.function) = 0
						AND NOT EXISTS (SELECT FROM reached r WHERE r.id = e.id AND r.act = 'unknown'))
					AND NOT (e.is_declared AND e.kind = 'sharded' AND (v.verdict IN ('other key', 'unknown') OR e.role = 'trigger' AND NOT e.relays))
					-- No row can leave its shard in a deferred trigger.
					AND (v.verdict <> 'set' OR e.relays)
					AND NOT EXISTS (SELECT FROM reached r WHERE r.id = e.id AND r.act = 'refresh'))) c (is_cost)
	JOIN (VALUES
		('unknown', 'runs statements that cannot be checked', 'See that it uses only reference tables, and rows with the key of its own row.'),
		('home', 'would call %3$s away from home', 'Let the application do that in a statement of its own.'),
		('varies', 'would call %3$s, which gives each copy of a reference table another value', 'Use now(), or compute the value first.'),
		('lastval', 'would call lastval, whose value only the gateway knows', 'Use INSERT ... RETURNING.'),
		('sequence', 'would call %3$s for %1$s, which other shards draw from',
			'Use INSERT ... RETURNING instead of currval(). Instead of setval(), let the application run ALTER SEQUENCE ... RESTART WITH.'),
		('unlogged', 'is unlogged, so other shards could not draw from it', 'Use ALTER SEQUENCE ... SET LOGGED.'),
		('temporary', 'would make a temporary table or view away from home', 'Give a table ON COMMIT DROP.'),
		('alone', 'would use %3$s, but runs on all shards', 'Let the application do that in a statement of its own.'),
		('assign', 'would set the key "%3$s" after the shard of the row is chosen', 'Let the application or a default give the key.'),
		('set', 'would update the key %3$s of %1$s, but cannot move a row to another shard', 'Let the application update the key in a statement of its own.'),
		('statement', 'would fire once on each shard that a statement writes, but is not declared',
			'If it may fire on each shard, with only that shard''s rows, add --declare %L.'),
		('once', 'fires once for all shards, which fails for TRUNCATE, before COPY or a cascade, and with very large transition tables', ''),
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

/*
 * Unique indexes without the key.  A shard has the others look for the values
 * that it writes, see extension/src/sharding/unique/.
 */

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

-- A gateway calls these on all shards, after and before a concurrent statement.
CREATE FUNCTION quorate.note_indexes("table" regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_note_indexes';

CREATE FUNCTION quorate.retire_index(index regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_retire_index';

-- A unique or exclusion index of a sharded table, whose rows can conflict although their keys differ.
-- Rows with one parent have one key, so an exclusion constraint may compare the column of a valid link instead.
CREATE FUNCTION quorate.lacks_key(index oid) RETURNS boolean
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	RETURN EXISTS (
		SELECT FROM pg_index i JOIN quorate.tables u ON u.relation = i.indrelid
		WHERE i.indexrelid = index AND (i.indisunique OR i.indisexclusion) AND u.kind = 'sharded' AND NOT EXISTS (
			SELECT FROM generate_series(0, i.indnkeyatts - 1) n
			WHERE (i.indkey[n] = u.key
					OR NOT i.indisunique AND EXISTS (SELECT FROM quorate.valid_links(i.indrelid) l WHERE l.conkey = ARRAY[i.indkey[n]]))
				AND quorate.key_type('text'::regtype, i.indcollation[n]) IS NOT NULL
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

-- The parents that rows on this shard have been loaded before: see extension/src/sharding/unique/awaited_parents.c,
-- which reads this by column numbers.  "first" and "hash" stand for the value of the columns "referenced".
CREATE TABLE quorate.awaited_parents (
	parent oid NOT NULL,
	first bigint NOT NULL,
	hash bigint NOT NULL,
	referenced smallint[] NOT NULL,
	child oid NOT NULL,
	columns smallint[] NOT NULL,
	key_hash bigint NOT NULL);
CREATE INDEX awaited_parents_by_value ON quorate.awaited_parents (parent, first, hash);

-- These two carry the records to another shard or another major version, where tables and columns have other numbers.
CREATE FUNCTION quorate.export_awaited_parents() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT coalesce(jsonb_agg(r), '[]') FROM (
		SELECT DISTINCT w.parent::regclass::text AS parent, w.first, w.hash, w.child::regclass::text AS child, w.key_hash,
			ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.parent AND a.attnum = ANY (w.referenced)
				ORDER BY array_position(w.referenced, a.attnum)) AS referenced,
			ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.child AND a.attnum = ANY (w.columns)
				ORDER BY array_position(w.columns, a.attnum)) AS columns
		FROM quorate.awaited_parents w JOIN pg_class p ON p.oid = w.parent JOIN pg_class c ON c.oid = w.child) r);

CREATE FUNCTION quorate.import_awaited_parents(records jsonb) RETURNS void
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	INSERT INTO quorate.awaited_parents
	SELECT p.oid, r.first, r.hash,
		ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = p.oid AND a.attname = ANY (r.referenced)
			ORDER BY array_position(r.referenced, a.attname)),
		c.oid,
		ARRAY(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attname = ANY (r.columns)
			ORDER BY array_position(r.columns, a.attname)),
		r.key_hash
	FROM jsonb_to_recordset(records) r (parent text, first bigint, hash bigint, referenced name[], child text, columns name[], key_hash bigint)
		JOIN pg_class p ON p.oid = to_regclass(r.parent) JOIN pg_class c ON c.oid = to_regclass(r.child)
	EXCEPT SELECT w.parent, w.first, w.hash, w.referenced, w.child, w.columns, w.key_hash FROM quorate.awaited_parents w;
END;

-- For commands that have rebuilt an index on each shard: what quorate.probe() must find free on the other shards.
CREATE FUNCTION quorate.index_questions(index regclass) RETURNS TABLE (question text, places tid[])
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_index_questions';

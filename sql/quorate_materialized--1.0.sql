/* sql/quorate_materialized--1.0.sql */

-- complain if script is sourced in psql, rather than via CREATE EXTENSION
\echo Use "quorate materialize" to load this file. \quit

-- A database has this extension while it has a materialised table: docs/materialize.md.

-- Whoever may create objects in our schema could make a superuser call them.
DO $$
BEGIN
	IF EXISTS (
		SELECT FROM pg_catalog.pg_namespace n, pg_catalog.pg_roles r
		WHERE n.nspname = 'quorate'::name AND NOT r.rolsuper AND pg_catalog.has_schema_privilege(r.oid, n.oid, 'CREATE'::text)) THEN
		RAISE insufficient_privilege USING MESSAGE = 'a role that is no superuser may create objects in the schema "quorate"',
			HINT = 'Rename or drop that schema.';
	END IF;
END
$$;

-- "definition": a Definition of materializer/src/materialize/definition.ts.  It makes a superuser act, so row security
-- keeps pg_write_all_data out, and the check also a writer with BYPASSRLS.
-- "query": a view that nobody reads.  PostgreSQL notes what it depends on.
-- "is_whole": it may be read, as the workflow's "turn" has said.  extension/src/materialized_guards.c knows the columns' places.
CREATE TABLE quorate.materialized (
	id text PRIMARY KEY CHECK (current_setting('is_superuser') = 'on'),
	definition jsonb NOT NULL,
	source regclass NOT NULL,
	target regclass NOT NULL,
	query regclass NOT NULL,
	facts text[] NOT NULL DEFAULT '{}',
	is_whole boolean NOT NULL DEFAULT false,
	turn bigint NOT NULL DEFAULT 0);
ALTER TABLE quorate.materialized ENABLE ROW LEVEL SECURITY;

-- One row, which each new materialised table updates: see quorate.check_facts().
CREATE TABLE quorate.materialized_count AS SELECT 0 AS made;
ALTER TABLE quorate.materialized_count ENABLE ROW LEVEL SECURITY;

CREATE FUNCTION quorate.with_children(parent regclass) RETURNS SETOF regclass
LANGUAGE SQL STABLE ROWS 3
BEGIN ATOMIC
	WITH RECURSIVE family (member) AS (
		SELECT parent UNION SELECT i.inhrelid::regclass FROM pg_inherits i JOIN family f ON i.inhparent = f.member)
	SELECT f.member FROM family f;
END;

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
CREATE FUNCTION quorate.plan_materialized("table" text, query text, key text, shard text) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET TimeZone = UTC SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres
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

/*
 * Guards
 */

-- All that a materialised table relies on, in words.  It takes no lock on a user's table.
-- A statement that computes a column anew, of which no stream hears, also gives its expression or key a new id.
CREATE FUNCTION quorate.facts_of(m quorate.materialized) RETURNS SETOF text
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE tables (name) AS (SELECT quorate.with_children((m).source) UNION SELECT (m).target),
	used (catalog, object, part) AS (
		SELECT w.tableoid, w.oid, 0 FROM pg_rewrite w WHERE w.ev_class = (m).query
		UNION SELECT 'pg_class'::regclass::oid, t.name::oid, 0 FROM tables t
		UNION SELECT d.refclassid, d.refobjid, d.refobjsubid
		FROM pg_depend d JOIN used u ON (d.classid, d.objid, d.objsubid) = (u.catalog, u.object, u.part))
	SELECT format('there is the %s', pg_describe_object(u.catalog, u.object, u.part)) FROM used u WHERE u.catalog <> 'pg_rewrite'::regclass
	UNION ALL SELECT format('%s has the label %L', e.enumtypid::regtype, e.enumlabel)
		FROM used u JOIN pg_enum e ON ('pg_type'::regclass, e.enumtypid) = (u.catalog, u.object)
	UNION ALL SELECT format('%s %s', t.name, f.fact) FROM tables t JOIN pg_class c ON c.oid = t.name, LATERAL (
		SELECT 'is logged' WHERE c.relpersistence = 'p'
		UNION ALL SELECT 'has REPLICA IDENTITY FULL' WHERE c.relreplident = 'f'
		UNION ALL SELECT 'has no row security' WHERE NOT c.relrowsecurity AND t.name <> (m).target
		UNION ALL SELECT format('has the same owner as %s', (m).target) FROM pg_class o WHERE o.oid = (m).target AND o.relowner = c.relowner
		UNION ALL SELECT format('has %s partitions or children', count(*)) FROM pg_inherits i WHERE i.inhparent = c.oid
		UNION ALL SELECT 'has no virtual column'
			WHERE NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v' AND NOT a.attisdropped)
		UNION ALL SELECT format('generates "%s" by its present expression (%s)', a.attname, d.oid)
			FROM pg_attribute a JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
			WHERE a.attrelid = c.oid AND a.attgenerated <> ''
				AND (t.name = (m).target OR (m).definition->'reads' @> jsonb_build_array(jsonb_build_object('name', a.attname)))
		UNION ALL SELECT format('has no nulls in "%s"', a.attname)
			FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attname = (m).definition->>'keyInSource' AND a.attnotnull
		UNION ALL SELECT format('has its present primary key (%s)', k.oid)
			FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'p' AND NOT k.condeferrable
		UNION ALL SELECT format('has the trigger %s as it was made (%s, %s, %s)', g.tgname, g.tgfoid::regproc, g.tgtype, g.tgenabled)
			FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname = 'quorate_' || (m).id AND g.tgqual IS NULL
		UNION ALL SELECT format('has the index %s', x.relname)
			FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND x.relname = 'quorate_' || (m).id
		UNION ALL SELECT format('is in the publication %s', p.pubname)
			FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = c.oid AND p.pubname = 'quorate_' || (m).id) f (fact)
	UNION ALL SELECT format('%s has %s %s', (m).target, f.number, f.things) FROM (
		SELECT 'columns', count(*) FROM pg_attribute a WHERE a.attrelid = (m).target AND a.attnum > 0
		UNION ALL SELECT 'NOT NULL columns', count(*) FROM pg_attribute a WHERE a.attrelid = (m).target AND a.attnum > 0 AND a.attnotnull
		UNION ALL SELECT 'parents', count(*) FROM pg_inherits i WHERE i.inhrelid = (m).target
		UNION ALL SELECT 'constraints', count(*) FROM pg_constraint k WHERE k.conrelid = (m).target
		UNION ALL SELECT 'unique indexes', count(*) FROM pg_index i WHERE i.indrelid = (m).target AND i.indisunique AND i.indisvalid
		UNION ALL SELECT 'triggers', count(*) FROM pg_trigger g WHERE g.tgrelid = (m).target
		UNION ALL SELECT 'rules', count(*) FROM pg_rewrite w WHERE w.ev_class = (m).target) f (things, number);
END;

-- The facts take milliseconds to find, and applications make and drop temporary tables all the time.
CREATE FUNCTION quorate.is_harmless(event text, tag text) RETURNS boolean
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	IF event = 'sql_drop' THEN
		RETURN NOT EXISTS (SELECT FROM pg_event_trigger_dropped_objects() o WHERE NOT o.is_temporary AND (o.original OR o.normal));
	ELSIF tag IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE INDEX') THEN
		RETURN NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() c
			WHERE c.schema_name IS DISTINCT FROM 'pg_temp' OR EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = c.objid));
	END IF;
	-- The other event has seen it.
	RETURN tag = 'DROP TABLE';
END
$$;

-- It looks at the catalogs, so it doesn't matter by which statement a fact would end.
CREATE FUNCTION quorate.check_facts() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	r record;
BEGIN
	IF quorate.is_harmless(TG_EVENT, TG_TAG) THEN
		RETURN;
	END IF;
	-- An old snapshot may lack a materialised table.  Then this lock fails.
	IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
		PERFORM FROM quorate.materialized_count FOR SHARE;
		IF NOT FOUND THEN
			RAISE serialization_failure USING MESSAGE = 'a materialised table was made after the snapshot was taken',
				HINT = 'Repeat the transaction.';
		END IF;
	END IF;
	FOR r IN
		SELECT m.definition->'target'->>'name' AS name, f.fact FROM quorate.materialized m, LATERAL (
			SELECT unnest(m.facts) EXCEPT SELECT quorate.facts_of(m)) f (fact)
		ORDER BY 1, array_position(m.facts, f.fact)
	LOOP
		RAISE object_in_use USING MESSAGE = format('this change would break the materialised table "%s"', r.name),
			DETAIL = format('It relies on this: %s.', r.fact),
			HINT = 'Cancel its workflow first, which drops that table. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

CREATE EVENT TRIGGER quorate_check_facts ON ddl_command_end EXECUTE FUNCTION quorate.check_facts();
ALTER EVENT TRIGGER quorate_check_facts ENABLE ALWAYS;
CREATE EVENT TRIGGER quorate_check_drop ON sql_drop WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION quorate.check_facts();
ALTER EVENT TRIGGER quorate_check_drop ENABLE ALWAYS;

-- The arguments: the workflow's ledger, the refusal and a hint.  A restored dump has the triggers, but no ledger.
-- A stream takes the role of the table's owner, so the session's user counts.
CREATE FUNCTION quorate.guard_materialized() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF to_regclass(TG_ARGV[0]) IS NULL OR current_setting('quorate_stream.applying', true) = 'on'
		AND (SELECT rolsuper FROM pg_roles WHERE rolname = session_user) THEN
		RETURN NULL;
	END IF;
	RAISE object_in_use USING MESSAGE = TG_ARGV[1], HINT = TG_ARGV[2];
END
$$;

-- Nobody gets a right, not even by default privileges.  A trigger on these tables would run as a superuser.
DO $$
DECLARE
	grantee text;
BEGIN
	FOR grantee IN
		SELECT 'PUBLIC' UNION SELECT a.grantee::regrole::text FROM pg_default_acl d, aclexplode(d.defaclacl) a
		WHERE pg_get_userbyid(d.defaclrole) = current_user AND a.grantee NOT IN (0, d.defaclrole)
	LOOP
		EXECUTE 'REVOKE ALL ON quorate.materialized, quorate.materialized_count FROM ' || grantee;
		EXECUTE 'REVOKE ALL ON FUNCTION quorate.with_children, quorate.query_parts, quorate.refuse_materialized, quorate.check_source,
			quorate.check_columns, quorate.check_place, quorate.own_identity, quorate.plan_materialized,
			quorate.facts_of, quorate.is_harmless, quorate.check_facts, quorate.guard_materialized FROM ' || grantee;
	END LOOP;
END
$$;

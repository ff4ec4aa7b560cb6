-- The lines of the digest that belong to these relations.  Indexes are left out: each shard builds them CONCURRENTLY by itself.
CREATE FUNCTION quorate.definitions_of(scope oid[]) RETURNS TABLE (relation oid, line text)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid, l.line FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace, LATERAL (
		SELECT (nspname, relname, relkind, kind, place, key)::text FROM quorate.user_relations u WHERE u.oid = c.oid
		UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
			FROM pg_type t WHERE t.oid = ANY (ARRAY[c.reltype, (SELECT e.typarray FROM pg_type e WHERE e.oid = c.reltype)])
		UNION ALL SELECT (c.reltype, a.attnum, a.attname, a.atttypid, a.atttypmod, a.attnotnull, a.atthasdef, a.attidentity)::text
			FROM pg_attribute a WHERE a.attrelid = c.oid AND c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
		-- Each shard drops "quorate_here" by itself, in quorate.convert_table().
		UNION ALL SELECT (k.conrelid::regclass, k.contypid, k.conname, k.contype, k.conkey)::text
			FROM pg_constraint k WHERE k.conrelid = c.oid AND k.conname <> 'quorate_here'
		UNION ALL SELECT ('far'::text, k.relation, k.columns)::text FROM quorate.far_keys k WHERE k.relation = c.oid
		OFFSET 0) l (line)
	WHERE c.oid = ANY (scope);
END;

-- It isn't inlined, for the same reason as quorate.home_name().
CREATE FUNCTION quorate.version_lines() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard;
END;

-- Those that belong to no relation.  An array's type goes with its element's.
CREATE FUNCTION quorate.other_definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT quorate.version_lines()
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
	UNION ALL SELECT (name, more)::text FROM quorate.shards WHERE more IS NOT NULL
	UNION ALL SELECT nspname::text FROM quorate.user_schemas
	UNION ALL SELECT (schema, place)::text FROM quorate.schemas
	UNION ALL SELECT (function, position, key_type)::text FROM quorate.functions
	UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
		FROM (SELECT * FROM pg_type WHERE typrelid = 0 AND (typarray <> 0 OR typelem = 0) OFFSET 0) e
		JOIN quorate.user_schemas n ON n.oid = e.typnamespace,
			LATERAL (SELECT * FROM pg_type t WHERE t.oid = ANY (ARRAY[e.oid, e.typarray]) OFFSET 0) t
	UNION ALL SELECT (enumtypid, enumlabel, rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder))::text
		FROM pg_enum JOIN quorate.user_schemas n ON n.oid = (SELECT t.typnamespace FROM pg_type t WHERE t.oid = enumtypid)
	UNION ALL SELECT (c.conrelid::regclass, c.contypid, c.conname, c.contype, c.conkey)::text
		FROM (SELECT * FROM pg_constraint WHERE conrelid = 0 OFFSET 0) c JOIN quorate.user_schemas n ON n.oid = c.connamespace
	UNION ALL SELECT (n.nspname, p.proname, p.proargtypes, p.prorettype, p.provolatile, hashtextextended(p.prosrc, 0))::text
		FROM pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace;
END;

-- Equal on all shards.
CREATE FUNCTION quorate.definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT quorate.other_definitions() UNION ALL SELECT d.line FROM quorate.definitions_of((SELECT quorate.all_relations())) d;
END;

CREATE FUNCTION quorate.definitions_digest() RETURNS text
LANGUAGE SQL STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off
RETURN (SELECT encode(sha256(textsend(string_agg(line, ' ' ORDER BY line COLLATE "C"))), 'hex') FROM quorate.definitions() line);

-- See extension/src/workflows/give_way.c.
CREATE FUNCTION quorate.keep_growth_out() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_keep_growth_out';

-- Anybody may ask, so asking uses up nothing.
CREATE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.keep_growth_out();
	RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;
END
$$;

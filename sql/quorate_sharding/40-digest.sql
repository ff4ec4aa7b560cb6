-- Equal on all shards.  Indexes are left out: each shard builds them CONCURRENTLY by itself.
CREATE FUNCTION quorate.definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
	UNION ALL SELECT nspname::text FROM quorate.user_schemas
	UNION ALL SELECT (schema, place)::text FROM quorate.schemas
	UNION ALL SELECT (function, position, key_type)::text FROM quorate.functions
	UNION ALL SELECT (nspname, relname, relkind, kind, place, key)::text FROM quorate.user_relations
	UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
		FROM pg_type t JOIN quorate.user_schemas n ON n.oid = t.typnamespace
	UNION ALL SELECT (enumtypid, enumlabel, rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder))::text
		FROM pg_enum JOIN pg_type t ON t.oid = enumtypid JOIN quorate.user_schemas n ON n.oid = t.typnamespace
	UNION ALL SELECT (c.reltype, a.attnum, a.attname, a.atttypid, a.atttypmod, a.attnotnull, a.atthasdef, a.attidentity)::text
		FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN quorate.user_schemas n ON n.oid = c.relnamespace
		WHERE c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
	UNION ALL SELECT (c.conrelid::regclass, c.contypid, c.conname, c.contype, c.conkey)::text
		FROM pg_constraint c JOIN quorate.user_schemas n ON n.oid = c.connamespace
	UNION ALL SELECT (n.nspname, p.proname, p.proargtypes, p.prorettype, p.provolatile, hashtextextended(p.prosrc, 0))::text
		FROM pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace;
END;

CREATE FUNCTION quorate.definitions_digest() RETURNS text
LANGUAGE SQL STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off
RETURN (SELECT encode(sha256(textsend(string_agg(line, ' ' ORDER BY line COLLATE "C"))), 'hex') FROM quorate.definitions() line);

-- Anybody may ask, so asking uses up nothing.
CREATE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;

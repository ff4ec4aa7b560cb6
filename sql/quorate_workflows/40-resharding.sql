/*
 * Resharding: docs/resharding.md.  The runner chooses the ranges (lib/sharding/src/ranges.ts).
 */

CREATE FUNCTION quorate.start_reshard(database text, change jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	name text := 'reshard-' || regexp_replace(database COLLATE "C", '[^A-Za-z0-9_.-]', '_', 'g');
	summary text := concat_ws(' ', change->>'action', change->>'shard', change->>'shards', change->>'key', 'into ' || (change->>'into'));
BEGIN
	IF change IS NULL OR jsonb_path_exists(change, 'strict $.** ? (@ == null)') THEN
		RAISE null_value_not_allowed USING MESSAGE = 'a key or the name of a shard cannot be null';
	END IF;
	IF NOT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
			WHERE d.datname = database AND 'quorate.sharded=on' = ANY (s.setconfig)) THEN
		RAISE undefined_object USING MESSAGE = format('there is no sharded database "%s"', database);
	END IF;
	RETURN quorate.start_workflow(name, 'reshard', format('in %s, %s', database, translate(summary, '[]"', '')),
		jsonb_build_object('database', database, 'change', change));
END
$$;

CREATE FUNCTION quorate.split_shard(database text, shard text, into_shards text[]) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'split', 'shard', shard, 'into', into_shards));

CREATE FUNCTION quorate.merge_shards(database text, shards text[], into_shard text) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'merge', 'shards', shards, 'into', into_shard));

-- Null: over all shards.
CREATE FUNCTION quorate.balance_shards(database text, into_shards text[] DEFAULT NULL) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_strip_nulls(jsonb_build_object('action', 'balance', 'into', into_shards)));

-- "key_type" is needed if the sharded tables have keys of several types that the text could be.
CREATE FUNCTION quorate.isolate_key(database text, key text, into_shard text, key_type text DEFAULT NULL) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'isolate', 'key', key, 'into', into_shard)
	|| jsonb_strip_nulls(jsonb_build_object('keyType', key_type)));

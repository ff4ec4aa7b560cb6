-- The first databases have "1.0" without these three functions.
CREATE OR REPLACE FUNCTION quorate.init_shard(name text, home text, shards text[], identifiers text[],
	with_objects boolean DEFAULT false)
RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF NOT (SELECT r.rolsuper FROM pg_namespace n JOIN pg_roles r ON r.oid = n.nspowner
			WHERE n.nspname = 'quorate') THEN
		RAISE insufficient_privilege USING MESSAGE = 'schema "quorate" must belong to a superuser';
	END IF;
	IF NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'quorate_sharding') THEN
		CREATE EXTENSION quorate_sharding;
	ELSIF (SELECT obj_description(oid, 'pg_extension') FROM pg_extension WHERE extname = 'quorate_sharding') = 'only for quorate alter' THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = 'a workflow changes columns in this database',
			HINT = 'Complete or cancel it first. If there is none, drop the extension quorate_sharding.';
	END IF;
	PERFORM quorate.become_shard(name, home, shards, identifiers, with_objects);
END
$$;

CREATE OR REPLACE FUNCTION quorate.map_version()
RETURNS text
LANGUAGE C VOLATILE STRICT PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_map_version';

CREATE OR REPLACE FUNCTION quorate.map()
RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF quorate.map_version() IS NULL THEN
		RETURN NULL;
	END IF;
	RETURN quorate.describe_map();
END
$$;

-- Only if it is new.  Else an operator's grants would become initial privileges, which pg_dump leaves out.
DO $$
BEGIN
	IF has_function_privilege('public', 'quorate.init_shard(text, text, text[], text[], boolean)', 'EXECUTE') THEN
		REVOKE ALL ON FUNCTION quorate.init_shard(text, text, text[], text[], boolean) FROM PUBLIC;
	END IF;
END
$$;

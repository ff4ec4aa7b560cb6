-- complain if script is sourced in psql, rather than via CREATE EXTENSION
\echo Use "CREATE EXTENSION quorate_workflows" to load this file. \quit

-- Only for superusers.  The leader's materializer reads the records, and works on them: docs/workflows.md.

DO $$
BEGIN
	IF current_database() <> 'postgres' THEN
		RAISE feature_not_supported USING MESSAGE = 'workflows are kept in the database "postgres"',
			HINT = 'Connect to that database, on home if there are shards.';
	END IF;
END
$$;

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

-- The build puts this before every update script.

\echo Use "ALTER EXTENSION ... UPDATE" to load this file. \quit

-- PostgreSQL has put our schema on the path, and takes the new path back when the script ends.
SET LOCAL search_path = pg_catalog, pg_temp;

-- A database's owner can make the schema before the extension is created.  A function of his could then fit a call
-- better than ours, and would run as a superuser.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT format('the schema "quorate" belongs to %s', n.nspowner::regrole) AS what, n.nspowner AS role,
			'ALTER SCHEMA quorate OWNER TO postgres' AS mend
		FROM pg_namespace n WHERE n.nspname = 'quorate'
		UNION ALL
		SELECT format('%s may create objects in the schema "quorate"', g.name), a.grantee, 'REVOKE CREATE ON SCHEMA quorate FROM ' || g.name
		FROM pg_namespace n, aclexplode(n.nspacl) a, coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC') g (name)
		WHERE n.nspname = 'quorate' AND a.privilege_type = 'CREATE'
		UNION ALL
		SELECT format('%s belongs to %s', p.oid::regprocedure, p.proowner::regrole), p.proowner, 'DROP ROUTINE ' || p.oid::regprocedure
		FROM pg_proc p WHERE p.pronamespace = 'quorate'::regnamespace
	LOOP
		CONTINUE WHEN (SELECT o.rolsuper FROM pg_roles o WHERE o.oid = r.role);
		RAISE insufficient_privilege
		USING MESSAGE = format('%s, and an update trusts only superusers there: run %s', r.what, r.mend);
	END LOOP;
END
$$;


CREATE FUNCTION quorate.has_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_blocks';

CREATE FUNCTION quorate.drop_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_drop_blocks';

-- Default privileges of the database must not add any rights.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT p.oid::regprocedure AS function, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		WHERE p.oid IN ('quorate.has_blocks'::regproc, 'quorate.drop_blocks'::regproc) AND a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON FUNCTION %s FROM %s', r.function, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION quorate.has_blocks, quorate.drop_blocks TO PUBLIC;

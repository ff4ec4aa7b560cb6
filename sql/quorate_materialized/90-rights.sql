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

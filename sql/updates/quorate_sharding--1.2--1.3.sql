-- Updates the extension quorate_sharding from 1.2 to 1.3.

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.plan_alter("table" text, changes text[], back text[], one_way boolean) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' SET deadlock_timeout = '10ms'
SET DateStyle = ISO SET IntervalStyle = postgres
AS $$
DECLARE
	target regclass := quorate.table_named("table");
	sides record := quorate.column_sides(target, changes, back, one_way);
	tables jsonb := (
		SELECT jsonb_strip_nulls(jsonb_agg(f.moved || jsonb_build_object(
			'old', quorate.place_of(f.member) || sides.old, 'new', quorate.place_of(f.member) || sides.new)))
		FROM quorate.family_of(target) f);
	stranger regclass;
	why text;
BEGIN
	PERFORM quorate.check_movable(f.member) FROM quorate.family_of(target) f;
	-- Its constraints would run as the parent's owner.
	FOR stranger IN
		SELECT f.member FROM quorate.family_of(target) f JOIN pg_class c ON c.oid = f.member JOIN pg_class p ON p.oid = target
		WHERE c.relowner <> p.relowner
	LOOP
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s has another owner than %s', stranger, target),
			HINT = 'Give them the same owner.';
	END LOOP;
	FOR tries IN 1..20 LOOP
		BEGIN
			PERFORM FROM quorate.shard FOR UPDATE;
			PERFORM quorate.hold_table('trial', format('%I.%I', t->>'schema', t->>'name')::regclass, t,
				'shadow_new_' || leaf, 'shadow_old_' || leaf, false)
			FROM jsonb_array_elements(tables) WITH ORDINALITY e (t, n), nullif(n * (t->'isLeaf')::boolean::integer, 0) leaf;
			PERFORM quorate.switch_tables('trial', 'new');
			BEGIN
				PERFORM quorate.switch_tables('trial', 'old') WHERE NOT one_way;
			EXCEPTION WHEN object_not_in_prerequisite_state OR syntax_error_or_access_rule_violation THEN
				GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
				RAISE feature_not_supported USING MESSAGE = format('ALTER TABLE would not give %s its old definition back', target),
					DETAIL = coalesce(nullif(why, ''), SQLERRM || '.'), HINT = 'Drop what is in the way, or add --one-way.';
			END;
			RAISE assert_failure;
		EXCEPTION
			WHEN assert_failure THEN RETURN tables;
			WHEN lock_not_available OR deadlock_detected THEN PERFORM pg_sleep(0.5);
		END;
	END LOOP;
	RAISE lock_not_available USING MESSAGE = format('open transactions keep %s locked', target), HINT = 'Try again when they have ended.';
END
$$;

-- End of the copied functions.

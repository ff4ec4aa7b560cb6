-- Updates the extension quorate_sharding from 1.3 to 1.4.

-- What earlier releases have created follows the same rules as everything else.
DROP FUNCTION quorate.export_first_objects, quorate.import_first_objects;
DROP TABLE quorate.first_objects;

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.place_parentless(scope oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	lost oid[] := ARRAY(
		SELECT t.relation FROM quorate.without_parent(scope || ARRAY(SELECT f.relation::oid FROM quorate.tables f WHERE f.parent = ANY (scope))) t
		JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
		WHERE a.attisdropped OR NOT EXISTS (SELECT FROM pg_attribute r WHERE r.attrelid = t.parent AND r.attnum = t.referenced AND NOT r.attisdropped)
			OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.relation AND i.indisexclusion)
		ORDER BY t.relation::text COLLATE "C");
BEGIN
	-- If no rows can move now, quorate.key_obstacles() refuses it.
	lost := lost || ARRAY(SELECT t.relation::oid FROM (SELECT * FROM quorate.without_key(scope) OFFSET 0) t WHERE quorate.deal_again(t.relation));
	RETURN CASE WHEN lost = '{}' THEN lost ELSE quorate.place_again(lost) END;
END
$$;

CREATE OR REPLACE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	PERFORM quorate.keep_growth_out();
	RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;
END
$$;

-- End of the copied functions.

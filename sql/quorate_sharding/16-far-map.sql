/*
 * Far foreign keys, as the map sees them.  A row may refer by such a key to a row
 * on any shard.  39-far-keys.sql decides which keys are far.
 */

-- A key is known by its columns, so it stays far when it is renamed, or when a change of a type creates it anew.  Each
-- constraint that PostgreSQL derives for a partition has a row.  extension/src/sharding/catalog/foreign_keys.c reads it by column numbers.
CREATE TABLE quorate.far_keys (
	relation regclass,
	parent regclass,
	columns smallint[],
	PRIMARY KEY (relation, parent, columns));

CREATE FUNCTION quorate.is_far(c pg_constraint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM quorate.far_keys k WHERE k.relation = c.conrelid AND k.parent = c.confrelid AND k.columns = c.conkey);

-- The constraint as it was declared, and all that PostgreSQL derives from it for partitions.
CREATE FUNCTION quorate.constraint_family(member oid) RETURNS SETOF pg_constraint
LANGUAGE plpgsql STABLE ROWS 3 SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	above oid := member;
	level oid[];
BEGIN
	-- A recursive query takes many times as long, because the planner expects all constraints in each family.
	WHILE above <> 0 LOOP
		level := ARRAY[above];
		SELECT c.conparentid INTO above FROM pg_constraint c WHERE c.oid = level[1];
	END LOOP;
	WHILE level <> '{}' LOOP
		RETURN QUERY SELECT * FROM pg_constraint c WHERE c.oid = ANY (level);
		level := ARRAY(SELECT c.oid FROM pg_constraint c WHERE c.conparentid = ANY (level));
	END LOOP;
END
$$;

-- "names": a list of {"table", "name"}, as the plan of a move or another shard has it.
CREATE FUNCTION quorate.foreign_keys_named(names jsonb) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT f.oid FROM jsonb_array_elements(names) n
	JOIN pg_constraint c ON c.conrelid = to_regclass(n->>'table') AND c.conname = (n->>'name')::name AND c.contype = 'f',
		quorate.constraint_family(c.oid) f);

-- Whether that list has this foreign key.  It is asked for each key of each table during the pause of a switch, so it
-- looks up only this key's family.
CREATE FUNCTION quorate.is_named_in(foreign_key oid, names jsonb) RETURNS boolean
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
	RETURN EXISTS (
		SELECT FROM quorate.constraint_family(foreign_key) f, jsonb_array_elements(names) n
		WHERE CASE WHEN (n->>'name')::name = f.conname THEN to_regclass(n->>'table') = f.conrelid END);
END
$$;

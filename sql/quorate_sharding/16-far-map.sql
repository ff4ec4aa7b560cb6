/*
 * Far foreign keys, as the map sees them.  A row may refer by such a key to a row
 * on any shard.  39-far-keys.sql decides which keys are far.
 */

-- A key is known by its columns, so it stays far when it is renamed, or when a change of a type creates it anew.  Each
-- constraint that PostgreSQL derives for a partition has a row.  extension/src/sharding/far/far_keys.c reads it by column numbers.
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
LANGUAGE SQL STABLE ROWS 3
BEGIN ATOMIC
	WITH RECURSIVE family (id) AS (
		SELECT member
		UNION
		SELECT n.id FROM family f, LATERAL (
			SELECT c.conparentid FROM pg_constraint c WHERE c.oid = f.id AND c.conparentid <> 0
			UNION ALL SELECT c.oid FROM pg_constraint c WHERE c.conparentid = f.id OFFSET 0) n (id))
	SELECT k.c FROM family f, LATERAL (SELECT c FROM pg_constraint c WHERE c.oid = f.id OFFSET 0) k;
END;

-- "names": a list of {"table", "name"}, as the plan of a move or another shard has it.
CREATE FUNCTION quorate.foreign_keys_named(names jsonb) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT f.oid FROM jsonb_array_elements(names) n
	JOIN pg_constraint c ON c.conrelid = to_regclass(n->>'table') AND c.conname = (n->>'name')::name AND c.contype = 'f',
		quorate.constraint_family(c.oid) f);

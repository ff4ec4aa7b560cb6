/*
 * A migration knows nothing of shards, so its tables get the places that their
 * foreign keys call for.  Those that refer to sharded tables are placed in
 * 36-followers.sql.  All shards must decide alike, so only the catalogs decide:
 * a shard that finds rows in the way refuses the statement.
 */

-- The tenants are a reference table that the keys of tables with ids of their own refer to.  This gives a NOT NULL column
-- that refers to the tenants, or else has the name and type of such a key.  Null: there is none.
CREATE FUNCTION quorate.tenant_column(target oid) RETURNS name
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH keys AS MATERIALIZED (
		SELECT DISTINCT c.confrelid, c.confkey, k.attname, t.key_type
		FROM quorate.tables p, LATERAL (
			SELECT c.* FROM pg_depend d JOIN pg_constraint c ON c.oid = d.objid
			WHERE (d.refclassid, d.refobjid, d.classid) = ('pg_class'::regclass, p.relation, 'pg_constraint'::regclass)
				AND c.confrelid = p.relation AND c.conrelid <> target OFFSET 0) c
		JOIN quorate.tables t ON t.relation = c.conrelid AND c.conkey = ARRAY[t.key]
		JOIN pg_attribute k ON k.attrelid = t.relation AND k.attnum = t.key
		WHERE p.kind = 'reference' AND lower(k.attname) <> 'id'
			AND EXISTS (SELECT FROM pg_index i WHERE i.indrelid = t.relation AND quorate.lacks_key(i.indexrelid)))
	SELECT a.attname FROM pg_attribute a JOIN keys k ON k.key_type = quorate.key_type(a.atttypid, a.attcollation), LATERAL (
		SELECT EXISTS (
			SELECT FROM pg_constraint c
			WHERE (c.conrelid, c.conkey, c.confrelid, c.confkey) = (target, ARRAY[a.attnum], k.confrelid, k.confkey))) f (refers)
	WHERE a.attrelid = target AND a.attnum > 0 AND NOT a.attisdropped AND a.attnotnull AND a.attgenerated = ''
		AND (f.refers OR a.attname = k.attname)
	ORDER BY NOT f.refers, a.attname <> k.attname, a.attnum
	LIMIT 1;
END;

-- The kinds of the other tables that this one refers to.
CREATE FUNCTION quorate.kinds_above(target oid) RETURNS text[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	SELECT u.kind FROM pg_constraint c, quorate.user_relation(c.confrelid) u WHERE c.conrelid = target AND c.confrelid <> target AND NOT quorate.is_far(c));

-- A single table that nobody has placed, and that has nothing which another place would forbid.
CREATE FUNCTION quorate.may_be_placed(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (
	SELECT FROM quorate.user_relation(target) u JOIN pg_class c ON c.oid = u.oid
	WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND NOT c.relhassubclass AND NOT c.relhasrules
		AND NOT EXISTS (SELECT FROM quorate.tables t WHERE t.relation = target)
		AND NOT EXISTS (SELECT FROM quorate.schemas s WHERE s.schema = u.schema)
		AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = target)
		AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND i.indisexclusion)
		AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal)
		AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, target, 'e'))
		AND 'sharded' <> ALL (quorate.kinds_above(target)));

-- Whether place_new_tables() has placed this table too early: before it got a foreign key to "parent".
CREATE FUNCTION quorate.is_placed_early(target oid, parent oid) RETURNS boolean
LANGUAGE SQL
BEGIN ATOMIC
	SELECT u.relkind = 'r' AND quorate.is_new(target) AND CASE u.kind
		WHEN 'reference' THEN p.kind = 'sharded'
		ELSE p.kind = 'single' AND NOT quorate.is_new(parent) AND quorate.shard_by() IS NULL
			AND u.key_name IS NOT DISTINCT FROM quorate.tenant_column(target) AND NOT EXISTS (SELECT FROM quorate.other_links(target, 0::smallint)) END
	FROM quorate.user_relation(target) u, quorate.user_relation(parent) p;
END;

-- After a definition.  A new table of tenants is sharded.  An empty single table that a sharded or reference table refers
-- to is sharded, too, or becomes a reference table.  "may_undo": the transaction has given no table a place by name.
-- It gives the tables to look at again.
CREATE FUNCTION quorate.place_new_tables(created oid[], scope oid[], may_undo boolean) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	placed oid[] := '{}';
	key name;
	r record;
BEGIN
	FOR r IN SELECT id FROM unnest(created) id WHERE quorate.may_be_placed(id) AND 'single' <> ALL (quorate.kinds_above(id)) LOOP
		key := quorate.tenant_column(r.id);
		CONTINUE WHEN key IS NULL OR quorate.shard_by() IS NOT NULL;
		PERFORM quorate.set_kind(r.id, 'sharded', key);
		placed := placed || r.id;
	END LOOP;

	FOR r IN
		SELECT c.conrelid AS child, c.confrelid AS parent, t.kind
		FROM pg_constraint c JOIN quorate.tables t ON t.relation = c.conrelid, quorate.user_relation(c.confrelid) p
		WHERE c.conrelid = ANY (scope) AND (t.kind, p.kind) IN (('sharded', 'single'), ('reference', 'single'), ('reference', 'sharded'))
			AND NOT quorate.is_far(c)
		ORDER BY c.conrelid::regclass::text COLLATE "C", c.conname
	LOOP
		IF may_undo AND quorate.is_placed_early(r.child, r.parent) THEN
			IF NOT quorate.claim_table(r.child) THEN
				PERFORM quorate.check_foreign_keys(ARRAY[r.child]);
			END IF;
			DELETE FROM quorate.tables t WHERE t.relation = r.child;
			PERFORM quorate.update_guards(ARRAY[r.child]);
			RETURN placed || r.child;
		ELSIF quorate.may_be_placed(r.parent) AND (SELECT count(DISTINCT c.relowner) = 1 FROM pg_class c WHERE c.oid IN (r.child, r.parent)) THEN
			IF NOT quorate.claim_table(r.parent) THEN
				PERFORM quorate.check_foreign_keys(ARRAY[r.child]);
			END IF;
			key := CASE r.kind WHEN 'sharded' THEN quorate.tenant_column(r.parent) END;
			PERFORM quorate.set_kind(r.parent, CASE WHEN key IS NULL THEN 'reference' ELSE 'sharded' END, key);
			placed := placed || r.parent;
		END IF;
	END LOOP;
	RETURN placed;
END
$$;

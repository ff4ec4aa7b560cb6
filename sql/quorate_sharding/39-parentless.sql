/*
 * A table that loses the foreign key by which it follows gets a new place, and its
 * rows move there (extension/src/sharding/ddl/relocation.c).  Migrations often add
 * that key again, so this waits for the commit unless a column or the parent is
 * gone.  A table whose key column is dropped is placed in the same way.  As in
 * 38-new-tables.sql, only the catalogs decide.
 */

CREATE FUNCTION quorate.without_key(scope oid[]) RETURNS SETOF quorate.tables
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT t.* FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key WHERE t.relation = ANY (scope) AND a.attisdropped;
END;

-- The column that places such a table from now on.  Null: it becomes single.  "keeps_keys": its rows keep the keys that they have.
-- "moving": the tables that can't become its parent.  Nor can one that a workflow moves, whose plan lacks this follower.
CREATE FUNCTION quorate.column_without_parent(was quorate.tables, moving oid[], OUT name name, OUT keeps_keys boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT a.attname, r.rank = 1
	FROM pg_attribute a, quorate.key_type(a.atttypid, a.attcollation) own_type, LATERAL (
		SELECT count(*) > 0, bool_or(b.parent = was.parent) FROM quorate.parents_by(was.relation, a.attnum) b JOIN pg_class c ON c.oid = b.parent
		WHERE b.is_valid AND b.parent <> ALL (moving) AND NOT EXISTS (SELECT FROM quorate.held h WHERE h.relation = b.parent)
			AND (b.is_key OR b.is_whole AND c.relkind = 'r' AND own_type IN ('integer', 'text', 'uuid'))
	) p (has_parent, has_same_parent), LATERAL (
		SELECT CASE
			WHEN p.has_parent AND a.attnotnull THEN 1
			-- Other keys might need far foreign keys, which this database doesn't make by itself.
			WHEN NOT s.stays_sharded AND NOT quorate.may_become_far() THEN NULL
			WHEN a.attname = (SELECT quorate.tenant_column(was.relation)) THEN 2
			-- With this key it follows again when it gets the foreign key back.
			WHEN a.attnum = was.follows AND s.stays_sharded THEN 3
			WHEN p.has_same_parent THEN 4
			WHEN s.stays_sharded AND own_type IN ('integer', 'text', 'uuid') AND EXISTS (
				SELECT FROM pg_constraint c WHERE c.conrelid = was.relation AND c.contype = 'p' AND c.conkey = ARRAY[a.attnum]) THEN 5
			WHEN p.has_parent THEN 6 END
		FROM (SELECT was.parent IS NULL OR EXISTS (SELECT FROM quorate.user_relation(was.parent) u WHERE u.kind = 'sharded')) s (stays_sharded) OFFSET 0) r (rank)
	WHERE a.attrelid = was.relation AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '' AND r.rank IS NOT NULL
		AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = was.relation AND i.indisexclusion AND a.attnum <> ALL (i.indkey[:i.indnkeyatts - 1]))
	ORDER BY r.rank, a.attnum LIMIT 1;
END;

-- The rows of these tables get keys that have nothing to do with their old ones.
CREATE FUNCTION quorate.forget_keys(tables oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		DELETE FROM quorate.functions f WHERE f.function IN (SELECT quorate.declared_for(tables)) RETURNING f.function
	LOOP
		RAISE WARNING '% is no longer declared for a key', r.function
		USING DETAIL = format('It may use %s, whose rows get other keys.', tables[1]::regclass),
			HINT = 'If it still needs only the rows of one key, call quorate.shard_function() again.';
	END LOOP;
	-- Otherwise a foreign key becomes far when the moved rows turn out to need that.
	FOR r IN
		SELECT c.conname, c.conrelid::regclass AS child FROM pg_constraint c, quorate.user_relation(c.conrelid) f, quorate.user_relation(c.confrelid) t
		WHERE NOT quorate.may_become_far() AND c.contype = 'f' AND ARRAY[c.conrelid, c.confrelid] && tables AND c.conparentid = 0
			AND (f.kind, t.kind) = ('sharded', 'sharded') AND NOT quorate.is_far(c)
			AND NOT EXISTS (SELECT FROM quorate.tables x WHERE (x.relation, x.parent) = (c.conrelid, c.confrelid) AND c.conkey = ARRAY[x.follows])
		ORDER BY c.conrelid::regclass::text, c.conname
	LOOP
		RAISE invalid_table_definition
		USING MESSAGE = format('%s needs another place, and foreign key "%s" of %s could then refer to a row on another shard', tables[1]::regclass, r.conname, r.child),
			HINT = format('First run SELECT quorate.far_foreign_key(%L, %L). Or give the table another place with "quorate move".', r.child, r.conname);
	END LOOP;
END
$$;

-- Gives these tables their new places, and so also those that follow them.  It returns all whose rows may move.
CREATE FUNCTION quorate.place_again(lost oid[]) RETURNS oid[]
LANGUAGE plpgsql
AS $$
DECLARE
	moving oid[] := quorate.tables_below(lost);
	singles oid[] := '{}';
	family oid[];
	was quorate.tables;
	choice record;
BEGIN
	IF NOT quorate.take_along(lost) THEN
		RAISE feature_not_supported USING MESSAGE = format('%s loses its parent, but this statement cannot move its rows', lost[1]::regclass),
			HINT = 'Use ALTER TABLE or DROP TABLE, through a gateway. Or first give it another place with "quorate move".';
	END IF;
	-- Each round places one table, and none needs a second.
	FOR round IN 1..cardinality(moving) LOOP
		SELECT t.* INTO was FROM (SELECT * FROM quorate.without_parent(moving) UNION ALL SELECT * FROM quorate.without_key(moving)) t
		ORDER BY EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = t.relation), t.relation::text COLLATE "C" LIMIT 1;
		EXIT WHEN NOT FOUND;
		SELECT * INTO choice FROM quorate.column_without_parent(was, moving);
		family := ARRAY(
			WITH RECURSIVE f (id) AS (SELECT was.relation::oid UNION SELECT i.inhrelid FROM f JOIN pg_inherits i ON i.inhparent = f.id) TABLE f);
		IF choice.name IS NULL THEN
			DELETE FROM quorate.tables t WHERE t.relation = ANY (family);
			singles := singles || family;
			CONTINUE;
		END IF;
		UPDATE quorate.tables t SET (key, key_type, follows, parent, referenced) = (a.attnum, quorate.key_type(a.atttypid, a.attcollation), NULL, NULL, NULL)
		FROM pg_attribute a WHERE t.relation = ANY (family) AND a.attrelid = t.relation AND a.attname = choice.name;
		-- Parents come before their followers, which take the type of the key from them.
		PERFORM quorate.place_by_parent(b.id, false) FROM unnest(quorate.tables_below(family)) b (id);
		PERFORM quorate.forget_keys(quorate.tables_below(family)) WHERE NOT choice.keeps_keys;
	END LOOP;
	-- Otherwise such a key would copy the single table to all shards.
	PERFORM quorate.mark_far(ARRAY(
		SELECT c.oid FROM pg_constraint c JOIN quorate.tables t ON t.relation IN (c.conrelid, c.confrelid) AND t.kind = 'sharded'
		WHERE c.contype = 'f' AND ARRAY[c.conrelid, c.confrelid] && singles)) WHERE singles <> '{}' AND quorate.may_become_far();
	RETURN quorate.with_parents(quorate.with_referrers(moving));
END
$$;

-- After each definition, for the tables that can't wait for the commit.  It gives the tables to look at again.
CREATE FUNCTION quorate.place_parentless(scope oid[]) RETURNS oid[]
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

-- For the others, when the gateway is about to commit.
CREATE FUNCTION quorate.place_parentless_at_commit() RETURNS void
LANGUAGE plpgsql SET jit = off
AS $$
DECLARE
	lost oid[] := ARRAY(SELECT t.relation FROM quorate.without_parent(quorate.changed_relations()) t ORDER BY t.relation::text COLLATE "C");
BEGIN
	IF lost <> '{}' THEN
		PERFORM quorate.check_changes('{}', quorate.place_again(lost), '{}', '{}', false, true);
	END IF;
END
$$;

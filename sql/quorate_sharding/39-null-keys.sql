/*
 * Null is a key with a fixed hash.  A table that may have it gets a second guard
 * (32-guards.sql), so other tables pay nothing.  See
 * extension/src/sharding/catalog/null_keys.c and docs/internals/decisions/0066-null-keys.md.
 */

CREATE FUNCTION quorate.shard_table_nullable("table" regclass, key text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_shard_table_nullable';

CREATE FUNCTION quorate.here_if_null("table" oid, key anyelement) RETURNS boolean
LANGUAGE C STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_here_if_null';

CREATE FUNCTION quorate.has_misplaced_nulls("table" oid, "column" smallint) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_misplaced_nulls';

CREATE FUNCTION quorate.deal_again("table" oid) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_deal_again';

CREATE FUNCTION quorate.refuse_null_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE check_violation USING MESSAGE = format('new row for relation "%s" violates check constraint "quorate_here"', TG_TABLE_NAME),
		DETAIL = 'Rows without a key or a parent belong to another shard.', SCHEMA = TG_TABLE_SCHEMA, TABLE = TG_TABLE_NAME, CONSTRAINT = 'quorate_here';
END
$$;

-- The column whose nulls have the null key, if there is one.  Rows without a parent need no fixed place while no other
-- foreign key links their table to sharded ones, and they then stay where they are.
CREATE FUNCTION quorate.null_key_column(target oid) RETURNS smallint
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	t quorate.tables := (SELECT x FROM quorate.tables x WHERE x.relation = target);
	number smallint := (SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = coalesce(t.key, t.follows) AND NOT a.attisdropped);
BEGIN
	IF number IS NULL OR quorate.is_never_null(target, number) THEN
		RETURN NULL;
	END IF;
	RETURN CASE WHEN t.key IS NOT NULL OR EXISTS (SELECT FROM quorate.other_links(target, number)) THEN number END;
END
$$;

CREATE VIEW quorate.null_guards AS
	SELECT g.tgrelid AS relation, g.tgname AS name, substring(g.tgqual::text FROM ':varattno ([0-9]+) ')::smallint AS key
	FROM pg_trigger g WHERE g.tgname = 'Quorate_ConstraintTrigger_null' AND g.tgisinternal;

-- Of these tables, those whose guard for nulls is not the one that they need.
CREATE FUNCTION quorate.wrong_null_guards(scope oid[]) RETURNS TABLE (relation regclass, wanted smallint, present smallint, follows boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT s.id::regclass, k.wanted, k.present, EXISTS (SELECT FROM quorate.tables t WHERE t.relation = s.id AND t.follows IS NOT NULL)
	FROM (SELECT DISTINCT unnest(scope)) s (id), LATERAL (
		SELECT quorate.null_key_column(s.id), (SELECT g.key FROM quorate.null_guards g WHERE g.relation = s.id)
		FROM pg_class c WHERE c.oid = s.id AND c.relkind = 'r' OFFSET 0) k (wanted, present)
	WHERE k.wanted IS DISTINCT FROM k.present;
END;

-- "is_trusted": the rows are known to be in their places.
CREATE FUNCTION quorate.update_null_guards(scope oid[], is_trusted boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN SELECT * FROM quorate.wrong_null_guards(scope) w ORDER BY w.relation::text COLLATE "C" LOOP
		IF NOT is_trusted AND EXISTS (SELECT FROM quorate.held h WHERE h.relation = r.relation) THEN
			CONTINUE WHEN r.wanted IS NULL;
			RAISE object_in_use USING MESSAGE = format('cannot change where the nulls of %s belong while a workflow moves its rows', r.relation),
				HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
		END IF;
		PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, r.relation)) FROM quorate.null_guards g WHERE g.relation = r.relation;
		CONTINUE WHEN r.wanted IS NULL;
		PERFORM quorate.unguarded(format('CREATE TRIGGER "Quorate_ConstraintTrigger_null" AFTER INSERT OR UPDATE ON %s FOR EACH ROW '
			'WHEN (NOT quorate.here_if_null(NEW.tableoid, NEW.%I)) EXECUTE FUNCTION quorate.refuse_null_row()', r.relation, a.attname))
		FROM pg_attribute a WHERE a.attrelid = r.relation AND a.attnum = r.wanted;
		PERFORM quorate.hide_trigger(r.relation, 'Quorate_ConstraintTrigger_null');
		CONTINUE WHEN is_trusted OR NOT r.follows OR NOT quorate.has_misplaced_nulls(r.relation, r.wanted);
		IF NOT quorate.deal_again(r.relation) THEN
			RAISE feature_not_supported USING MESSAGE = format('cannot move the rows of %s that have no parent to one shard', r.relation),
				DETAIL = 'They must be there once another foreign key links their table to a sharded one.',
				HINT = 'Add that foreign key in a statement of its own, through a gateway.';
		END IF;
	END LOOP;
END
$$;

-- "tables": MovedTable[], which have been given their places of one side.  Rows without a parent travel with the streams of the parents.
CREATE FUNCTION quorate.null_key_obstacles(tables jsonb) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH moved AS MATERIALIZED (SELECT format('%I.%I', t->>'schema', t->>'name')::regclass AS id FROM jsonb_array_elements(tables) t)
	SELECT '55000', format('the rows of %s that have no parent would have to move to one shard, but %s does not move', t.relation, t.parent), NULL,
		format('Drop the other foreign keys between %s and sharded tables, and add them again after the move.', t.relation)
	FROM quorate.wrong_null_guards(ARRAY(SELECT f.relation::oid FROM quorate.tables f WHERE f.follows IS NOT NULL)) w
	JOIN quorate.tables t ON t.relation = w.relation
	WHERE w.wanted IS NOT NULL AND t.parent NOT IN (SELECT m.id FROM moved m);
END;

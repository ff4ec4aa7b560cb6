/*
 * Links, as the map sees them.  A link is a foreign key between sharded tables
 * of one group that has neither table's key.  37-links.sql enforces them.
 */

-- With a key on only one side, a row could refer to nothing but its own key.  A table that follows has the key 0.
CREATE FUNCTION quorate.is_link(c pg_constraint, child_key smallint, parent_key smallint) RETURNS boolean
LANGUAGE SQL IMMUTABLE
RETURN c.contype = 'f' AND child_key <> ALL (c.conkey) AND parent_key <> ALL (c.confkey);

-- A query of such a table also reads its children, and no constraint covers those.
CREATE FUNCTION quorate.has_heirs(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN (SELECT c.relkind = 'r' AND c.relhassubclass FROM pg_class c WHERE c.oid = target);

-- The links of a table that hold for all its rows.  Those that PostgreSQL derives for a parent's partitions are left out.
CREATE FUNCTION quorate.valid_links(target oid) RETURNS SETOF pg_constraint
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT k.c FROM (SELECT c FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'f' AND c.convalidated OFFSET 0) k
	WHERE (
			SELECT f.key_type = t.key_type AND quorate.is_link(k.c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))
			FROM quorate.tables f, quorate.tables t WHERE f.relation = target AND t.relation = (k.c).confrelid)
		AND NOT EXISTS (SELECT FROM pg_constraint p WHERE p.oid = (k.c).conparentid AND p.conrelid = target)
		AND NOT quorate.has_heirs((k.c).confrelid) AND NOT quorate.is_far(k.c);
END;

-- Its unique constraints without the key.  Bare indexes come and go CONCURRENTLY, so no trigger depends on them.
CREATE FUNCTION quorate.global_uniques(target oid) RETURNS TABLE (columns smallint[], is_certain boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.conkey, NOT c.condeferrable AND (SELECT i.indisvalid FROM pg_index i WHERE i.indexrelid = c.conindid)
	FROM pg_constraint c
	WHERE c.conrelid = target AND c.contype IN ('p', 'u')
		AND (SELECT t.kind = 'sharded' AND coalesce(t.key, 0) <> ALL (c.conkey) FROM quorate.tables t WHERE t.relation = target);
END;

-- What gateways must know of a sharded table's triggers.
-- "statementTriggers": UPDATE or DELETE fires one even if it finds no row.
-- "needsAllRows": INSERT fires an AFTER trigger for the statement, or one with a transition table.
-- "orderedOn": a row trigger for "insert", or else for "update", may notify, change a setting, or use rows of another shard.
-- Or a function that a column's default reaches writes or sets something.  So the order of new rows decides the result, and gateways write them
-- in runs (lib/sharding/src/texts/runs.ts).  A function that a trigger calls may be replaced without a new description, so each
-- volatile one counts.  Runs are statements of their own.
-- "sortedOn": the same, but a foreign key or a trigger may need rows that come later in the client's statement.  So each shard
-- gets all its rows at once, and gateways sort what the triggers send (extension/src/sharding/relays/row_order.c).
-- "runsOn": a BEFORE trigger or a default of such a table needs the order, so gateways that let AFTER triggers wait use runs after all.
CREATE FUNCTION quorate.describe_triggers(target oid) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	ordered_on text;
	runs_on text;
	needs_whole boolean;
	-- The table, and those of its partitions that have row triggers of their own.  pg_partition_tree() would lock them all.
	owners oid[] := target || ARRAY(
		WITH RECURSIVE tree (relation) AS (
			SELECT c.oid FROM pg_class c WHERE c.oid = target AND c.relkind = 'p'
			UNION ALL
			SELECT i.inhrelid FROM tree t, LATERAL (SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = t.relation OFFSET 0) i)
		SELECT t.relation FROM tree t WHERE t.relation <> target AND EXISTS (
			SELECT FROM pg_trigger g WHERE g.tgrelid = t.relation AND NOT g.tgisinternal AND g.tgparentid = 0 AND g.tgtype & 1 <> 0 OFFSET 0));
	default_writes boolean := EXISTS (
		WITH RECURSIVE acts (act, name) AS (
			SELECT 'call', p.proname FROM pg_attrdef a,
				-- OFFSET keeps the planner from reading the dependencies of all defaults in the database.
				LATERAL (SELECT d.refobjid FROM pg_depend d
					WHERE d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid AND d.refclassid = 'pg_proc'::regclass OFFSET 0) d
				JOIN pg_proc p ON p.oid = d.refobjid AND p.provolatile = 'v'
			WHERE a.adrelid = target
			UNION
			SELECT n.act, translate(split_part(n.name, '.', -1), '"', '')::name FROM acts c, LATERAL (
				SELECT * FROM pg_proc p
				WHERE c.act = 'call' AND p.proname = c.name AND p.oid >= 16384 AND p.provolatile = 'v' AND p.pronamespace <> 'quorate'::regnamespace OFFSET 0) p,
				quorate.names_in(quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc))) n)
		SELECT FROM acts c WHERE c.act IN ('insert', 'change') OR c.act = 'call' AND c.name IN ('set_config', 'pg_notify'));
BEGIN
	IF NOT default_writes AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = ANY (owners) AND NOT g.tgisinternal) THEN
		RETURN '{}';
	END IF;
	WITH triggers AS MATERIALIZED (
		SELECT g.tgtype & 1 <> 0 AS is_for_row, g.tgtype & 2 = 0 AS is_after, g.tgtype & 4 <> 0 AS is_for_insert, g.tgnewtable,
			EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid) AS is_declared, l.lanname, quorate.words_of(p.prosrc) AS words
		FROM pg_trigger g JOIN pg_proc p ON p.oid = g.tgfoid JOIN pg_language l ON l.oid = p.prolang
		WHERE g.tgrelid = ANY (owners) AND (g.tgrelid = target OR g.tgtype & 1 <> 0)
			AND NOT g.tgisinternal AND NOT g.tgdeferrable AND g.tgenabled <> 'D' AND g.tgtype & 20 <> 0
			AND NOT quorate.is_plain_trigger(p.oid) AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_')),
	own_uses AS MATERIALIZED (
		SELECT t.*, n.act, translate(split_part(n.name, '.', -1), '"', '')::name AS name FROM triggers t LEFT JOIN quorate.names_in(t.words) n ON true),
	uses AS MATERIALIZED (
		TABLE own_uses
		UNION ALL
		SELECT o.is_for_row, o.is_after, o.is_for_insert, o.tgnewtable, o.is_declared, o.lanname, o.words,
			n.act, translate(split_part(n.name, '.', -1), '"', '')::name
		FROM own_uses o JOIN pg_proc p ON p.proname = o.name AND p.oid >= 16384 AND p.pronamespace <> 'quorate'::regnamespace,
			quorate.names_in(quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc))) n
		WHERE o.act = 'call' AND n.act <> 'call')
	SELECT min(CASE WHEN u.is_for_insert THEN 'insert' ELSE 'update' END),
		min(CASE WHEN u.is_for_insert THEN 'insert' ELSE 'update' END) FILTER (WHERE NOT u.is_after),
		EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.confrelid = target AND NOT c.condeferred)
		OR EXISTS (
			SELECT FROM uses o WHERE o.is_for_insert AND (o.tgnewtable IS NOT NULL OR o.is_declared AND NOT o.is_for_row
				OR o.is_after AND o.act <> 'insert' AND o.name = (SELECT c.relname FROM pg_class c WHERE c.oid = target)))
	INTO ordered_on, runs_on, needs_whole FROM uses u
	WHERE u.is_for_row AND (u.lanname <> 'plpgsql' OR 'execute' = ANY (u.words) OR u.act = 'call' AND u.name IN ('pg_notify', 'set_config')
			OR u.act = 'call' AND EXISTS (
				SELECT FROM pg_proc p WHERE p.proname = u.name AND p.oid >= 16384 AND p.provolatile = 'v'
					AND (SELECT l.lanname NOT IN ('c', 'internal') FROM pg_language l WHERE l.oid = p.prolang))
			-- A table that doesn't exist yet counts if it is written.
			OR u.act NOT IN ('call', 'set') AND NOT coalesce((
				SELECT bool_and(EXISTS (
					SELECT FROM quorate.tables t WHERE t.relation = c.oid
						AND (t.kind = 'sharded' AND u.is_declared OR t.kind = 'reference' AND u.act IN ('read', 'read here'))))
				FROM pg_class c WHERE c.relname = u.name AND c.oid >= 16384 AND c.relpersistence <> 't'), u.act LIKE 'read%'));
	RETURN jsonb_strip_nulls(jsonb_build_object(CASE WHEN needs_whole THEN 'sortedOn' ELSE 'orderedOn' END,
		CASE WHEN default_writes THEN 'insert' ELSE ordered_on END,
		'runsOn', CASE WHEN needs_whole THEN CASE WHEN default_writes THEN 'insert' ELSE runs_on END END,
		'needsAllRows', nullif(EXISTS (
			SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal AND g.tgtype & 6 = 4 AND (g.tgtype & 1 = 0 OR g.tgnewtable IS NOT NULL)), false),
		'statementTriggers', nullif(EXISTS (
		SELECT FROM pg_trigger g WHERE g.tgrelid = target AND NOT g.tgisinternal AND g.tgtype & 1 = 0 AND g.tgtype & 24 <> 0), false)));
END
$$;

-- False while a trigger of this foreign key is disabled, also on a partition.  Its rows may then be on any shards.
CREATE FUNCTION quorate.is_checked(foreign_key oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN (
	WITH RECURSIVE derived (id) AS (
		SELECT foreign_key
		UNION ALL
		SELECT c.oid FROM derived d, LATERAL (SELECT c.oid FROM pg_constraint c WHERE c.conparentid = d.id OFFSET 0) c)
	SELECT NOT EXISTS (
		SELECT FROM derived d, LATERAL (SELECT FROM pg_trigger g WHERE g.tgconstraint = d.id AND g.tgenabled IN ('D', 'R') OFFSET 0) g));

-- A sharded table's part of the map.  "ids": the columns whose value belongs to one row of a table, and so to one key.
-- Each has the name of that table, and the number of its column.  extension/src/sharding/catalog/id_columns.c finds the same,
-- but for bare indexes.  Only home's count here: see extension/src/sharding/unique/built.c.
CREATE FUNCTION quorate.describe_ids(target oid) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	ids jsonb;
	keeps_key boolean := EXISTS (SELECT FROM quorate.global_uniques(target) UNION ALL SELECT FROM quorate.valid_links(target));
	indexed smallint[] := ARRAY(
		SELECT i.indkey[0] FROM pg_index i
		WHERE i.indrelid = target AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indnkeyatts = 1 AND i.indpred IS NULL
			AND i.indkey[0] NOT IN (0, (SELECT coalesce(t.key, 0) FROM quorate.tables t WHERE t.relation = target)));
BEGIN
	IF quorate.has_heirs(target) OR NOT (keeps_key OR indexed <> '{}') THEN
		RETURN quorate.describe_triggers(target);
	END IF;
	WITH RECURSIVE chain (start, relation, number, depth) AS (
		SELECT s.columns[1], target, s.columns[1], 0 FROM (
			SELECT u.columns FROM quorate.global_uniques(target) u WHERE u.is_certain
			UNION SELECT ARRAY[unnest(indexed)]
			UNION SELECT l.conkey FROM quorate.valid_links(target) l WHERE quorate.is_checked(l.oid)) s
		WHERE cardinality(s.columns) = 1
		UNION ALL
		SELECT c.start, l.confrelid, l.confkey[1], c.depth + 1 FROM chain c, LATERAL (
			SELECT v.confrelid, v.confkey FROM quorate.valid_links(c.relation) v
			WHERE v.conkey = ARRAY[c.number] AND quorate.is_checked(v.oid) ORDER BY v.conname LIMIT 1) l
		WHERE c.depth < 8)
	SELECT jsonb_object_agg(
		(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = target AND a.attnum = e.start), format('%s.%s', e.relation::regclass, e.number))
	INTO ids FROM (SELECT DISTINCT ON (c.start) * FROM chain c ORDER BY c.start, c.depth DESC) e;
	RETURN jsonb_strip_nulls(jsonb_build_object('ids', ids, 'keepsKey', nullif(keeps_key, false))) || quorate.describe_triggers(target);
END
$$;

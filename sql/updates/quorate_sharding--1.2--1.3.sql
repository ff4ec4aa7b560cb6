-- Updates the extension quorate_sharding from 1.2 to 1.3.

-- At most one row, see extension/src/sharding/numbers/own_ids.c.  Before version 1.2, this shard gave clients its own
-- transaction ids, which are "below" this one.  "is_exact": the lower ids that it has given are all its own.
CREATE TABLE quorate.own_ids (below bigint NOT NULL, is_exact boolean NOT NULL);

-- The row of a table's type in pg_type is never changed, so its xmin tells which transaction has made the table.
-- Version 1.0 has "decisions", and version 1.2 has "first_objects".  The margins are for transactions that ran during an update.
INSERT INTO quorate.own_ids
SELECT least(n.now - (n.now - later.xmin::text::bigint) % 4294967296 + 100000, n.now) + 1000, later.xmin = pg_current_xact_id()::xid
FROM pg_type first, pg_type later,
	(SELECT greatest(pg_current_xact_id(), pg_snapshot_xmax(pg_current_snapshot()))::text::bigint) n (now)
WHERE first.oid = 'quorate.decisions'::regtype AND later.oid = 'quorate.first_objects'::regtype AND NOT first.xmin = later.xmin
	AND EXISTS (SELECT FROM quorate.shard);
INSERT INTO quorate.first_objects SELECT 2 FROM quorate.own_ids o WHERE o.is_exact ON CONFLICT DO NOTHING;

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.describe_triggers(target oid) RETURNS jsonb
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

CREATE OR REPLACE FUNCTION quorate.describe_versions() RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (SELECT jsonb_build_object('version', s.version, 'schemaVersion', s.schema_version, 'home', s.home) FROM quorate.shard s);

CREATE OR REPLACE FUNCTION quorate.describe_layout() RETURNS jsonb
LANGUAGE SQL STABLE SET enable_seqscan = on
RETURN (
	SELECT quorate.describe_versions() || jsonb_build_object(
		'shards', (SELECT jsonb_agg(jsonb_build_object('name', name, 'identifier', identifier) ORDER BY low, name) FROM quorate.shards),
		'groups', (
			WITH domains AS MATERIALIZED (
				SELECT t.oid FROM pg_type t JOIN quorate.user_schemas n ON n.oid = t.typnamespace WHERE t.typtype = 'd')
			SELECT jsonb_agg(jsonb_build_object('name', g.type, 'type', g.type, 'domains', (
				SELECT coalesce(jsonb_agg(jsonb_build_object('id', t.oid::bigint, 'base',
					(SELECT CASE b.modifier WHEN -1 THEN b.type::bigint ELSE 0 END FROM quorate.base_of(t.oid) b)) ORDER BY t.oid), '[]')
				FROM domains t WHERE quorate.key_type(t.oid, 0) = g.type), 'ranges',
				(SELECT jsonb_agg(jsonb_build_object('low', l, 'shard', name) ORDER BY l) FROM quorate.shards, unnest(low || more) l WHERE l IS NOT NULL)))
			FROM unnest(ARRAY['integer', 'text', 'uuid', 'date', 'timestamp', 'timestamptz']) g (type)),
		'defers', EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable),
		'schemas', (SELECT jsonb_agg(nspname ORDER BY nspname) FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'))
		|| CASE WHEN EXISTS (SELECT FROM quorate.far_keys) THEN '{"hasFarKeys": true}'::jsonb ELSE '{}' END);

CREATE OR REPLACE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text, nullable boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r quorate.user_relations;
	k pg_attribute;
BEGIN
	SELECT * INTO r FROM quorate.user_relations u WHERE u.oid = target AND u.relkind IN ('r', 'p');
	IF NOT FOUND THEN
		RAISE wrong_object_type USING MESSAGE = format('%s is not an ordinary or partitioned table that all shards have', target);
	END IF;
	IF (r.kind, quorate.placing_column(quorate.place_of(target))::text) IS NOT DISTINCT FROM (new_kind, key_name)
		AND (nullable OR r.key IS NULL OR quorate.is_never_null(target, r.key)) THEN
		RETURN;
	END IF;
	PERFORM quorate.require_empty(target);
	SELECT * INTO k FROM pg_attribute a WHERE a.attrelid = target AND a.attname = key_name AND a.attnum > 0;
	IF new_kind = 'sharded' AND NOT FOUND THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, key_name);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, new_kind, NULL, k.attnum, quorate.key_type(k.atttypid, k.attcollation));

	-- A column that follows may be null.
	IF NOT nullable AND NOT k.attnotnull AND (SELECT bool_or(b.is_whole) AND NOT bool_or(b.is_key) FROM quorate.parents_by(target, k.attnum) b) IS NOT TRUE THEN
		PERFORM quorate.run_as_owner(target, format('ALTER TABLE %s ALTER %I SET NOT NULL', target, key_name));
	END IF;
	PERFORM quorate.convert_table(target);
	PERFORM quorate.make_logged(target);
	DELETE FROM quorate.copied_guards g WHERE g.relation = target;
	-- Its valid foreign keys are validated again in a new place, and may be near there.
	DELETE FROM quorate.far_keys f WHERE target IN (f.relation, f.parent) AND r.key_name IS DISTINCT FROM coalesce(key_name, '')
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE (c.conrelid, c.confrelid, c.conkey) = (f.relation, f.parent, f.columns) AND NOT c.convalidated);
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name, nullable) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE OR REPLACE FUNCTION quorate.update_map(created oid[], scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	DELETE FROM quorate.tables t WHERE t.relation = ANY (scope) AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.relation);
	DELETE FROM quorate.functions f WHERE NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = f.function);
	DELETE FROM quorate.schemas s WHERE NOT EXISTS (SELECT FROM pg_namespace n WHERE n.oid = s.schema);

	FOR r IN SELECT u.oid, u.schema FROM quorate.user_relations u WHERE u.oid = ANY (created) AND u.relkind IN ('r', 'p') LOOP
		IF EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, r.oid, 'e')) THEN
			-- An extension's script has given each shard the same rows.
			INSERT INTO quorate.tables SELECT r.oid, 'reference' WHERE NOT quorate.claim_table(r.oid) ON CONFLICT DO NOTHING;
		ELSIF NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.oid)
			AND NOT EXISTS (SELECT FROM quorate.schemas s WHERE s.schema = r.schema) THEN
			PERFORM quorate.set_kind(r.oid, 'sharded', a.attname)
			FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum > 0 AND a.attname = (SELECT quorate.shard_by());
		END IF;
	END LOOP;

	-- A partitioned table takes the place of its first partition.
	PERFORM quorate.set_kind(p.oid, c.kind, c.key_name, true)
	FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
	WHERE i.inhrelid = ANY (scope) AND p.relkind = 'p' AND p.kind = 'single' AND c.key_name IS NOT NULL
		AND NOT EXISTS (SELECT FROM pg_inherits o WHERE o.inhparent = p.oid AND o.inhrelid <> c.oid OR o.inhrelid = p.oid);

	PERFORM quorate.set_kind(i.inhrelid, p.kind, quorate.placing_column(quorate.place_of(p.oid)), true)
	FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
	WHERE i.inhrelid = ANY (scope) AND p.kind <> 'single' AND c.kind = 'single';

	FOR r IN
		SELECT DISTINCT u.oid, coalesce(m.place, s.place, h.home) AS place, h.home, m.moved_by
		FROM (SELECT quorate.home_name() OFFSET 0) h (home), unnest(scope) id CROSS JOIN quorate.user_relation(id) u LEFT JOIN quorate.schemas s ON s.schema = u.schema
		-- A new child follows a table that was moved.
		LEFT JOIN LATERAL (
			SELECT t.place, t.moved_by FROM quorate.tables t
			WHERE t.moved_by IS NOT NULL
				AND t.relation = ANY (u.oid || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = u.oid))
			ORDER BY t.relation <> u.oid LIMIT 1) m ON true
		WHERE u.kind = 'single' AND u.relkind NOT IN ('S', 'm') AND u.place <> coalesce(m.place, s.place, h.home)
	LOOP
		PERFORM quorate.require_empty(r.oid);
		DELETE FROM quorate.tables t WHERE t.relation = r.oid;
		INSERT INTO quorate.tables SELECT r.oid, 'single', r.place, NULL, NULL, r.moved_by
		WHERE r.place <> r.home OR r.moved_by IS NOT NULL;
	END LOOP;

	PERFORM quorate.update_guards(scope);
END
$$;

CREATE OR REPLACE FUNCTION quorate.make_logged(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	hide text;
	restore text;
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.unlogged_tables u WHERE u.relation = target) THEN
		RETURN;
	END IF;
	PERFORM quorate.unguarded(format('LOCK ONLY %s', target));
	SELECT string_agg(format('UPDATE pg_constraint SET confrelid = conrelid WHERE oid = %s;', c.oid), ''),
		string_agg(format('UPDATE pg_constraint SET confrelid = %s WHERE oid = %s;', c.confrelid, c.oid), '')
	INTO hide, restore FROM pg_constraint c JOIN pg_class p ON p.oid = c.confrelid WHERE c.conrelid = target AND p.relpersistence = 'u';
	PERFORM quorate.unguarded(concat(hide, format('SELECT quorate.run_as_owner(%s, %L);', target::oid, format('ALTER TABLE ONLY %s SET LOGGED', target)), restore));
	PERFORM quorate.unguarded(format('SELECT quorate.run_as_owner(%s, %L)', target::oid, format('ALTER TABLE ONLY %s REPLICA IDENTITY FULL', target)))
	FROM pg_class c WHERE c.oid = target AND c.relreplident = 'd' AND pg_get_replica_identity_index(target) IS NULL;
	RAISE NOTICE 'the sharded table % is now logged', target USING DETAIL = 'Otherwise a failover of one shard would remove a part of its rows.';
END
$$;

CREATE OR REPLACE FUNCTION quorate.stays_unlogged(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM pg_publication p WHERE p.puballtables) OR EXISTS (
	SELECT FROM pg_class c WHERE c.oid = ANY (target || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(target) a))
		AND (c.relnamespace IN (SELECT n.pnnspid FROM pg_publication_namespace n) OR c.oid IN (SELECT r.prrelid FROM pg_publication_rel r)));

CREATE OR REPLACE FUNCTION quorate.convert_table(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	family oid[];
BEGIN
	IF EXISTS (SELECT FROM quorate.guard_constraints c WHERE c.relation = target AND NOT c.is_inherited) THEN
		PERFORM quorate.unguarded(format('LOCK %s', target));
		family := ARRAY(
			WITH RECURSIVE f (member) AS (SELECT target::oid UNION SELECT i.inhrelid FROM f JOIN pg_inherits i ON i.inhparent = f.member) TABLE f);
		INSERT INTO quorate.copied_guards
		SELECT c.relation, c.key FROM quorate.guard_constraints c
		WHERE c.relation = ANY (family) AND NOT EXISTS (SELECT FROM quorate.wanted_guards w WHERE w.relation = c.relation)
		ON CONFLICT DO NOTHING;
		PERFORM quorate.unguarded(format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS quorate_here', target));
		PERFORM quorate.update_guards(family);
	END IF;
	PERFORM quorate.update_defaults(ARRAY[target::oid]);
	PERFORM quorate.make_logged(target) WHERE NOT quorate.stays_unlogged(target);
END
$$;

CREATE OR REPLACE FUNCTION quorate.unconverted_tables() RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid::regclass FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p') AND c.oid IN (
		SELECT g.relation FROM quorate.guard_constraints g WHERE NOT g.is_inherited UNION SELECT d.relation FROM quorate.changed_defaults d
		UNION SELECT u.relation FROM quorate.unlogged_tables u WHERE NOT quorate.stays_unlogged(u.relation));
END;

CREATE OR REPLACE FUNCTION quorate.key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key
		WHERE t.relation = ANY (scope) AND (NOT a.attisdropped AND a.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = t.key_type
			-- A gateway would hash the value before it is rounded.
			AND (t.key_type NOT LIKE 'timestamp%' OR greatest(a.atttypmod, (quorate.base_of(a.atttypid)).modifier) IN (-1, 6))) IS NOT TRUE
	LOOP
		RETURN NEXT ROW('42P16', format('the sharded table %s would have no valid key', r.relation),
			NULL,
			'A key is a column that is not generated. Its type is an integer, uuid, date, a timestamp '
				'with all six decimals, text or varchar with a deterministic collation, or a domain over one of these. It can change only within its kind. '
				'For another type, add a new column, fill it, and drop the old one.')::quorate.obstacle;
	END LOOP;

	RETURN QUERY SELECT * FROM quorate.follower_obstacles(scope);

	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
		WHERE t.relation = ANY (scope) AND t.kind = 'reference' AND c.relpersistence <> 'p'
	LOOP
		RETURN NEXT ROW('0A000', format('the reference table %s cannot be unlogged', r.relation),
			'A failover would empty the copy of one shard.',
			'Use ALTER TABLE ... SET LOGGED.')::quorate.obstacle;
	END LOOP;

	-- It could be chosen before PostgreSQL's own, and hold for keys with different hashes.
	-- varchar has none of its own, so beside a literal any operator for varchar wins.
	FOR r IN
		SELECT o.oid::regoperator AS operator FROM pg_operator o
		WHERE o.oprname = '=' AND o.oprnamespace <> 'pg_catalog'::regnamespace
			AND (quorate.key_type(o.oprleft, 0) IS NOT NULL AND quorate.key_type(o.oprright, 0) IS NOT NULL
				OR 'varchar'::regtype IN (o.oprleft, o.oprright))
	LOOP
		RETURN NEXT ROW('0A000', format('operator %s would change which keys are equal', r.operator),
			NULL,
			'Give it another name.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT i.indexrelid::regclass AS index, i.indrelid::regclass AS relation FROM pg_index i
		WHERE i.indrelid = ANY (scope) AND (i.indisexclusion OR i.indisunique AND (SELECT c.relam <> 403 FROM pg_class c WHERE c.oid = i.indexrelid))
			AND quorate.lacks_key(i.indexrelid)
	LOOP
		RETURN NEXT ROW('42P16', format('%s of the sharded table %s must contain its key', r.index, r.relation),
			'Other shards are asked only for equal values in a B-tree, not for overlapping ones.',
			'Leave the table single. Only if rows with different keys may overlap, add the key WITH = to the constraint.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT c.oid::regclass AS child, p.oid::regclass AS parent
		FROM pg_inherits i, quorate.user_relation(i.inhparent) p, quorate.user_relation(i.inhrelid) c
		WHERE i.inhrelid = ANY (scope) AND (p.kind, p.place, p.key_name) IS DISTINCT FROM (c.kind, c.place, c.key_name)
	LOOP
		RETURN NEXT ROW('42P16', format('the rows of %s must be placed like those of %s', r.child, r.parent),
			NULL,
			'Declare the parent table. Its partitions follow it.')::quorate.obstacle;
	END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION quorate.foreign_key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT c.conname, f.oid::regclass AS source, f.kind AS source_kind, t.oid::regclass AS target, t.kind AS target_kind
		FROM pg_constraint c, quorate.user_relation(c.conrelid) f, quorate.user_relation(c.confrelid) t
		WHERE c.conrelid = ANY (scope) AND c.contype = 'f' AND t.kind <> 'reference' AND NOT quorate.is_far(c)
			AND (f.place = t.place OR (f.key_type = t.key_type
				AND (array_position(c.conkey, f.key) = array_position(c.confkey, t.key)
					OR quorate.is_link(c, coalesce(f.key, 0::smallint), coalesce(t.key, 0::smallint))))) IS NOT TRUE
		ORDER BY c.conparentid <> 0
	LOOP
		RETURN NEXT ROW('42P16', format('foreign key "%s" of %s could refer to a row on another shard', r.conname, r.source),
			format('%s is a %s table, and %s is a %s table.', r.source, r.source_kind, r.target, r.target_kind),
			CASE WHEN (r.source_kind, r.target_kind) = ('reference', 'sharded')
			THEN format('Every shard has all rows of %1$s, but only some of %2$s. Keep the column without a foreign key, '
				'or store the link in a table that is sharded like %2$s.', r.source, r.target)
			WHEN (r.source_kind, r.target_kind) = ('single', 'sharded')
			THEN format('If each row of %1$s belongs to one tenant, shard it like %2$s, or let it follow that table. '
				'Otherwise keep the column without a foreign key, or store the link in a table that is sharded like %2$s.', r.source, r.target)
			ELSE format('If %1$s is small and seldom written, make it a reference table first: "quorate move %1$s --reference". '
				'Otherwise shard both tables together, by keys that are equal in a row and its parent, or let one follow the other. '
				'A migration that makes a table should add the foreign keys before the rows.', r.target) END)::quorate.obstacle;
	END LOOP;

	RETURN QUERY
	SELECT '42P16', format('%s follows %s, and needs its foreign key to that table', t.relation, t.parent), NULL::text,
		'Drop it through a gateway, when all shards have this release. Or add it again in the same transaction, '
			'or first give the table another place with "quorate move".'
	FROM quorate.without_parent(scope) t;

	RETURN QUERY SELECT * FROM quorate.policy_obstacles(scope);
END
$$;

CREATE OR REPLACE FUNCTION quorate.is_with_parents("table" regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_with_parents';

CREATE OR REPLACE FUNCTION quorate.tables_below(tables oid[]) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE below (id) AS (
		SELECT unnest(tables)
		UNION
		SELECT n.id FROM below b, LATERAL (
			-- The map still has the tables that this statement has dropped.
			SELECT c.oid FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation WHERE t.parent = b.id
			UNION ALL SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = b.id) n (id))
	SELECT b.id FROM below b);

CREATE OR REPLACE FUNCTION quorate.take_along(tables oid[]) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	id oid;
	is_claimed boolean;
BEGIN
	FOREACH id IN ARRAY quorate.tables_below(tables) LOOP
		PERFORM quorate.check_not_materialized(id);
		is_claimed := quorate.claim_table(id);
		IF NOT quorate.deal_again(id) AND NOT is_claimed THEN
			RETURN false;
		END IF;
	END LOOP;
	RETURN true;
END
$$;

CREATE OR REPLACE FUNCTION quorate.declared_for(tables oid[]) RETURNS SETOF regprocedure
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	-- Code reads a partition or a child table by the name of any table above it.
	tables := ARRAY(
		WITH RECURSIVE above (id) AS (SELECT unnest(tables) UNION SELECT i.inhparent FROM above JOIN pg_inherits i ON i.inhrelid = above.id) TABLE above);
	RETURN QUERY
	WITH RECURSIVE uses (function, act, relation, callee) AS (
		SELECT f.function, 'call', NULL::oid, f.function::oid FROM quorate.functions f
		WHERE f.position IS NOT NULL OR EXISTS (SELECT FROM pg_trigger g JOIN quorate.tables t ON t.relation = g.tgrelid WHERE g.tgfoid = f.function AND t.kind = 'sharded')
		UNION
		SELECT c.function, u.* FROM uses c, LATERAL (
			SELECT x.act, x.relation, x.callee FROM quorate.uses_of(c.callee) x
			UNION ALL
			SELECT 'read', r, NULL FROM pg_rewrite w, quorate.ids_in(w.ev_action::text, 'relid') r WHERE w.ev_class = c.relation
			UNION ALL
			SELECT 'call', NULL, p FROM pg_rewrite w, quorate.ids_in(w.ev_action::text, 'funcid') p WHERE w.ev_class = c.relation AND p >= 16384) u)
	SELECT DISTINCT u.function FROM uses u
	WHERE u.relation = ANY (tables) OR u.act = 'unknown' OR EXISTS (
		SELECT FROM pg_trigger g, uses o WHERE g.tgrelid = ANY (tables) AND g.tgfoid = u.function AND o.function = u.function AND o.relation IS NOT NULL);
END
$$;

CREATE OR REPLACE FUNCTION quorate.place_by_parent(target regclass, must_be_empty boolean) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	was quorate.tables := (SELECT t FROM quorate.tables t WHERE t.relation = target);
	now quorate.tables := was;
	number smallint := coalesce(was.key, was.follows);
	p record;
	is_claimed boolean;
BEGIN
	SELECT * INTO p FROM quorate.parents_by(target, number) b WHERE b.is_key OR b.is_whole
	ORDER BY b.is_key DESC, b.parent IS DISTINCT FROM was.parent, b.name LIMIT 1;
	IF NOT p.is_key THEN
		SELECT NULL, number, p.parent, p.referenced, p.key_type INTO now.key, now.follows, now.parent, now.referenced, now.key_type;
	ELSIF was.follows IS NULL THEN
		RETURN false;
	ELSIF p.is_key THEN
		SELECT number, NULL, NULL, NULL, p.key_type INTO now.key, now.follows, now.parent, now.referenced, now.key_type;
	ELSIF NOT EXISTS (SELECT FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation WHERE t.relation = was.parent AND t.kind = 'sharded') THEN
		now := NULL;
	END IF;
	IF now IS NOT DISTINCT FROM was THEN
		RETURN false;
	END IF;
	is_claimed := NOT must_be_empty OR quorate.claim_table(target);
	IF must_be_empty AND now.relation IS NOT NULL AND (NOT is_claimed OR EXISTS (SELECT FROM quorate.tables t WHERE t.parent = target)) THEN
		IF NOT is_claimed THEN
			PERFORM quorate.refuse(ARRAY(
				SELECT ROW('42P16', format('the rows of %s would get the keys of %s, but %s is declared for their present key', target, p.parent, f), NULL,
					format('First run SELECT quorate.unshard_function(%L).', f))::quorate.obstacle
				FROM quorate.declared_for(quorate.tables_below(ARRAY[target::oid])) f
				-- A table that only goes along with its parent has been looked at with that.
				WHERE (now.parent, now.referenced) IS DISTINCT FROM (was.parent, was.referenced)));
		END IF;
		is_claimed := quorate.take_along(ARRAY[target::oid]) OR is_claimed;
	END IF;
	IF NOT is_claimed AND was.follows IS NULL THEN
		-- It keeps its key, so its foreign key will be refused.
		RETURN false;
	ELSIF NOT is_claimed AND now IS NULL THEN
		RAISE dependent_objects_still_exist USING MESSAGE = format('%s follows this table, and has rows', target),
			HINT = 'Drop or empty it first. Or give it another place with "quorate move".';
	ELSIF NOT is_claimed THEN
		PERFORM quorate.require_empty(target);
	ELSIF must_be_empty THEN
		PERFORM quorate.check_not_materialized(target);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables SELECT now.* WHERE now.relation IS NOT NULL;
	RETURN true;
END
$$;

CREATE OR REPLACE FUNCTION quorate.update_followers(scope oid[], may_undo boolean) RETURNS boolean
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
	has_changed boolean;
	is_unplaced boolean;
BEGIN
	-- Only tables that refer to each other in a circle would go on for ever.
	FOR round IN 1..40 LOOP
		has_changed := false;
		is_unplaced := false;
		FOR r IN
			SELECT s.id, t.kind, t.follows FROM (SELECT DISTINCT unnest(scope)) s (id) LEFT JOIN quorate.tables t ON t.relation = s.id
			WHERE t.follows IS NOT NULL OR t.kind IS DISTINCT FROM 'reference' AND EXISTS (
				SELECT FROM pg_constraint c JOIN quorate.tables p ON p.relation = c.confrelid AND p.kind = 'sharded' AND NOT quorate.is_far(c)
				WHERE c.conrelid = s.id AND (t.key IS NULL OR c.conkey = ARRAY[t.key] AND (c.confkey[1] IS DISTINCT FROM p.key OR NOT quorate.is_never_null(s.id, t.key))))
			ORDER BY s.id::regclass::text
		LOOP
			-- Without its triggers it had no foreign key a moment ago, and its rows may have got parents on other shards.
			-- A null wouldn't end the AND, and so a table that follows nothing would be claimed too.
			IF (SELECT bool_or(b.is_valid) FROM quorate.parents_by(r.id, r.follows) b) IS FALSE
				AND NOT EXISTS (SELECT FROM quorate.link_triggers(r.id) g WHERE g.arguments[1] = 'follower')
				AND (SELECT c.relkind = 'r' AND NOT quorate.claim_table(r.id) FROM pg_class c WHERE c.oid = r.id) THEN
				-- The rows may be about to go to another parent.
				has_changed := quorate.place_by_parent(r.id, true) OR has_changed;
				-- The search for the parents relies on the types of the columns.
				PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.follower_obstacles(ARRAY[r.id]) o));
				IF NOT quorate.is_with_parents(r.id) THEN
					RAISE invalid_table_definition USING MESSAGE = format('%s follows a parent, but some of its rows have none on their shard', r.id::regclass),
						HINT = 'Commit after you have dropped the old foreign key, and add the new one afterwards.';
				END IF;
			-- Migrations add foreign keys one by one, and the first may have been one that may be null.
			ELSIF r.kind = 'sharded' AND quorate.null_key_column(r.id) IS NOT NULL
				AND (may_undo AND quorate.is_new(r.id) OR EXISTS (SELECT FROM quorate.wrong_null_guards(ARRAY[r.id]) w WHERE w.follows)
					AND NOT EXISTS (SELECT FROM quorate.link_triggers(r.id) g WHERE g.arguments[1] <> 'follower'))
				AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.id)
				AND quorate.is_never_null(r.id, quorate.column_number(r.id, quorate.column_to_place_by(r.id))) THEN
				PERFORM quorate.deal_again(r.id) WHERE NOT quorate.is_new(r.id) AND NOT quorate.claim_table(r.id);
				PERFORM quorate.set_kind(r.id, 'sharded', quorate.column_to_place_by(r.id));
				has_changed := true;
			ELSIF r.kind = 'sharded' THEN
				has_changed := quorate.place_by_parent(r.id, true) OR has_changed;
			ELSIF EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.id)
				OR NOT EXISTS (SELECT FROM quorate.user_relation(r.id) u WHERE u.schema NOT IN (SELECT s.schema FROM quorate.schemas s)) THEN
				CONTINUE;
			ELSIF quorate.column_to_place_by(r.id) IS NULL THEN
				is_unplaced := is_unplaced OR quorate.claim_table(r.id);
			ELSIF quorate.claim_table(r.id) THEN
				PERFORM quorate.set_kind(r.id, 'sharded', quorate.column_to_place_by(r.id), true);
				has_changed := true;
			ELSE
				-- Now, because the shards that lack its rows would place it.
				PERFORM quorate.check_foreign_keys(ARRAY[r.id]);
			END IF;
		END LOOP;
		EXIT WHEN NOT has_changed;
		PERFORM quorate.update_guards(scope);
	END LOOP;
	PERFORM quorate.update_null_guards(scope, false);
	RETURN is_unplaced OR EXISTS (SELECT FROM quorate.without_parent(scope));
END
$$;

CREATE OR REPLACE FUNCTION quorate.follower_obstacles(scope oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT '42P16', format(w.message, t.relation, t.parent), NULL, w.hint
	FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.follows
	JOIN pg_attribute r ON r.attrelid = t.parent AND r.attnum = t.referenced, LATERAL (
		SELECT 'the sharded table %s would have no valid key',
			'It follows a parent. The column for that is not generated. Like the one that it refers to, it has an integer type, uuid, '
				'or text or varchar with a deterministic collation. To change that, first drop the foreign key and commit.'
		WHERE (NOT a.attisdropped AND a.attgenerated = '' AND r.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = quorate.key_type(r.atttypid, r.attcollation)
			AND quorate.key_type(a.atttypid, a.attcollation) IN ('integer', 'text', 'uuid')) IS NOT TRUE
		UNION ALL
		SELECT '%s cannot follow the partitioned table %s', 'Give it a column with the key of that table.'
		FROM pg_class c WHERE c.oid = t.parent AND c.relkind <> 'r'
		UNION ALL
		SELECT '%s follows %s, and its parents lead to no key', 'One of the first 16 must be sharded by a column that follows no other table.'
		WHERE NOT a.attisdropped AND NOT r.attisdropped AND quorate.key_path(t.relation) IS NULL) w (message, hint)
	WHERE t.relation = ANY (scope);
END;

CREATE OR REPLACE FUNCTION quorate.wanted_link_triggers(target oid)
RETURNS TABLE (arguments text[], event text, condition text, foreign_key oid, is_deferrable boolean, is_deferred boolean, is_valid boolean)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	-- Thousands of tables may refer to its key.  Their foreign keys aren't read.
	WITH own AS MATERIALIZED (
		SELECT g.tgconstraint, g.tgfoid, g.tgdeferrable, g.tginitdeferred, e.is_child
		FROM pg_trigger g, LATERAL (SELECT g.tgfoid IN ('"RI_FKey_check_ins"'::regproc, '"RI_FKey_check_upd"'::regproc)) e (is_child)
		WHERE g.tgrelid = target AND g.tgfoid < 10000 AND (e.is_child OR g.tgconstrindid = ANY (ARRAY(
			SELECT i.indexrelid FROM pg_index i, quorate.keys_of(target) k WHERE i.indrelid = target AND k.key <> ALL (i.indkey[:i.indnkeyatts - 1]))))),
	ends AS (
		SELECT c.oid, c.convalidated, g.tgfoid, g.tgdeferrable, g.tginitdeferred, f.path AS child_key, t.path AS parent_key, g.is_child,
			quorate.is_first_step(c, f.path) AS is_followed, CASE WHEN g.is_child THEN f.key ELSE t.key END AS own_key,
			CASE WHEN g.is_child THEN c.conkey ELSE c.confkey END AS columns
		FROM own g JOIN pg_constraint c ON c.oid = g.tgconstraint, quorate.keys_of(c.conrelid) f, quorate.keys_of(c.confrelid) t
		WHERE f.key_type = t.key_type AND quorate.is_link(c, f.key, t.key) AND (f.move <> t.move OR f.side = t.side) IS NOT FALSE
			AND NOT quorate.is_far(c) AND NOT EXISTS (
				SELECT FROM quorate.moves m WHERE 'new' IN (f.side, t.side) AND quorate.is_named_in(c.oid, m.plan #> '{tables,0,far}'))),
	-- See extension/src/sharding/links/moved_rows.c.
	events (event, of_partition) AS (SELECT unnest('{INSERT,UPDATE,DELETE}'::text[]), c.relispartition FROM pg_class c WHERE c.oid = target),
	-- Beside each trigger of PostgreSQL after which a row may still refer to a parent.  A change of partition deletes the row.
	wanted (role, event, columns, child_key, parent_key, foreign_key, is_deferrable, is_deferred, is_valid) AS (
		SELECT CASE WHEN e.is_child THEN 'child' ELSE 'parent' END, m.event, e.columns, e.child_key, e.parent_key,
			e.oid, e.tgdeferrable, e.tginitdeferred, e.convalidated
		FROM ends e JOIN (VALUES
			('"RI_FKey_check_ins"'::regproc, 'INSERT', false), ('"RI_FKey_check_upd"', 'UPDATE', false),
			('"RI_FKey_noaction_del"', 'DELETE', false), ('"RI_FKey_noaction_upd"', 'UPDATE', false), ('"RI_FKey_noaction_upd"', 'DELETE', true),
			('"RI_FKey_setdefault_del"', 'DELETE', false), ('"RI_FKey_setdefault_upd"', 'UPDATE', false)) m (function, event, of_partition)
			ON m.function = e.tgfoid
		WHERE NOT e.is_followed AND (NOT m.of_partition OR (SELECT c.relispartition FROM pg_class c WHERE c.oid = target))
		UNION
		-- See extension/src/sharding/links/followers.c.  One pair on a parent serves all that follow one column.
		SELECT CASE WHEN e.is_child THEN 'follower' ELSE 'followed' END, m.event, e.columns,
			CASE WHEN e.is_child THEN e.child_key ELSE e.columns[1]::text END, e.parent_key, CASE WHEN e.is_child THEN e.oid ELSE 0::oid END, false, false, false
		FROM ends e, events m WHERE e.is_followed AND (m.event <> 'DELETE' OR e.is_child AND m.of_partition)
		UNION
		SELECT 'key', m.event, ARRAY[k.key], k.key::text, k.key::text, 0::oid, false, false, false FROM events m, (
			SELECT e.own_key FROM ends e WHERE e.own_key <> 0
			UNION SELECT t.key FROM quorate.tables t, quorate.global_uniques(target) WHERE t.relation = target AND t.key IS NOT NULL) k (key)
		WHERE m.event = 'UPDATE' OR m.of_partition)
	SELECT ARRAY[w.role, w.child_key, w.parent_key,
			concat_ws(' ', w.event, w.foreign_key, w.is_deferrable, w.is_deferred, w.columns, a.types)],
		w.event,
		CASE WHEN w.event = 'UPDATE' THEN quorate.update_condition(target, w.columns, w.role = 'child', w.role = 'child' AND w.is_deferrable) END,
		w.foreign_key, w.is_deferrable, w.is_deferred, w.is_valid
	FROM wanted w, LATERAL (
		SELECT array_agg(p.atttypid ORDER BY p.attnum) FROM pg_attribute p WHERE p.attrelid = target AND p.attnum = ANY (w.columns)) a (types)
	WHERE (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = target);
END;

CREATE OR REPLACE FUNCTION quorate.without_key(scope oid[]) RETURNS SETOF quorate.tables
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT t.* FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key WHERE t.relation = ANY (scope) AND a.attisdropped;
END;

CREATE OR REPLACE FUNCTION quorate.column_without_parent(was quorate.tables, moving oid[], OUT name name, OUT keeps_keys boolean)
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

CREATE OR REPLACE FUNCTION quorate.forget_keys(tables oid[]) RETURNS void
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

CREATE OR REPLACE FUNCTION quorate.place_again(lost oid[]) RETURNS oid[]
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
			HINT = 'Use ALTER TABLE or DROP TABLE, through a gateway of this release. Or first give it another place with "quorate move".';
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
	-- After a return to an earlier release, the library doesn't tell older snapshots that rows have moved home.
	IF current_setting('quorate.sql_version', true) IN ('1.0', '1.1', '1.2') THEN
		RETURN '{}';
	END IF;
	-- If no rows can move now, quorate.key_obstacles() refuses it.
	lost := lost || ARRAY(SELECT t.relation::oid FROM (SELECT * FROM quorate.without_key(scope) OFFSET 0) t WHERE quorate.deal_again(t.relation));
	RETURN CASE WHEN lost = '{}' THEN lost ELSE quorate.place_again(lost) END;
END
$$;

CREATE OR REPLACE FUNCTION quorate.place_parentless_at_commit() RETURNS void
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

CREATE OR REPLACE FUNCTION quorate.version_lines() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard;
END;

CREATE OR REPLACE FUNCTION quorate.other_definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT quorate.version_lines()
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
	UNION ALL SELECT (name, more)::text FROM quorate.shards WHERE more IS NOT NULL
	UNION ALL SELECT nspname::text FROM quorate.user_schemas
	UNION ALL SELECT (schema, place)::text FROM quorate.schemas
	UNION ALL SELECT (function, position, key_type)::text FROM quorate.functions
	UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
		FROM (SELECT * FROM pg_type WHERE typrelid = 0 AND (typarray <> 0 OR typelem = 0) OFFSET 0) e
		JOIN quorate.user_schemas n ON n.oid = e.typnamespace,
			LATERAL (SELECT * FROM pg_type t WHERE t.oid = ANY (ARRAY[e.oid, e.typarray]) OFFSET 0) t
	UNION ALL SELECT (enumtypid, enumlabel, rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder))::text
		FROM pg_enum JOIN quorate.user_schemas n ON n.oid = (SELECT t.typnamespace FROM pg_type t WHERE t.oid = enumtypid)
	UNION ALL SELECT (c.conrelid::regclass, c.contypid, c.conname, c.contype, c.conkey)::text
		FROM (SELECT * FROM pg_constraint WHERE conrelid = 0 OFFSET 0) c JOIN quorate.user_schemas n ON n.oid = c.connamespace
	UNION ALL SELECT (n.nspname, p.proname, p.proargtypes, p.prorettype, p.provolatile, hashtextextended(p.prosrc, 0))::text
		FROM pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace;
END;

CREATE OR REPLACE FUNCTION quorate.users_of(catalogs oid[], objects oid[], with_keys boolean) RETURNS oid[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE reached (catalog, object, goes_on) AS (
		SELECT o.catalog, o.object, true FROM unnest(catalogs, objects) o (catalog, object)
		UNION
		SELECT n.* FROM reached r, LATERAL (
			SELECT d.classid, d.objid, d.classid <> 'pg_class'::regclass FROM pg_depend d
			WHERE r.goes_on AND (d.refclassid, d.refobjid) = (r.catalog, r.object) AND (with_keys OR d.classid <> 'pg_constraint'::regclass)
			UNION ALL
			SELECT 'pg_class'::regclass::oid, o.* FROM (
				SELECT w.ev_class, w.ev_type = '1' FROM pg_rewrite w WHERE r.catalog = 'pg_rewrite'::regclass AND w.oid = r.object
				UNION ALL SELECT c.conrelid, false FROM pg_constraint c WHERE r.catalog = 'pg_constraint'::regclass AND c.oid = r.object
				UNION ALL SELECT p.polrelid, false FROM pg_policy p WHERE r.catalog = 'pg_policy'::regclass AND p.oid = r.object
				UNION ALL SELECT g.tgrelid, false FROM pg_trigger g WHERE r.catalog = 'pg_trigger'::regclass AND g.oid = r.object
				UNION ALL SELECT d.adrelid, false FROM pg_attrdef d WHERE r.catalog = 'pg_attrdef'::regclass AND d.oid = r.object
				UNION ALL SELECT i.indrelid, false FROM pg_index i WHERE r.catalog = 'pg_class'::regclass AND i.indexrelid = r.object
				-- A partitioned table is described with the triggers of its partitions.
				UNION ALL SELECT i.inhparent, false FROM pg_inherits i WHERE with_keys AND r.catalog = 'pg_class'::regclass AND i.inhrelid = r.object
				-- The table of an identity column's sequence, and that of a row type or of its array.
				UNION ALL SELECT d.refobjid, false FROM pg_depend d
					WHERE r.catalog = 'pg_class'::regclass AND (d.classid, d.objid, d.refclassid, d.deptype) = (r.catalog, r.object, r.catalog, 'i')
				UNION ALL SELECT t.typrelid, false FROM pg_type t
					WHERE r.catalog = 'pg_type'::regclass AND t.oid = ANY (ARRAY[r.object, (SELECT a.typelem FROM pg_type a WHERE a.oid = r.object)])
			) o OFFSET 0) n)
	SELECT DISTINCT r.object FROM reached r WHERE r.catalog = 'pg_class'::regclass AND r.object <> 0);

CREATE OR REPLACE FUNCTION quorate.check_changes(created oid[], touched oid[], catalogs oid[], objects oid[], with_foreign_keys boolean,
	may_place boolean) RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
DECLARE
	scope oid[] := '{}';
	pending oid[];
	placed oid[];
	must_wait boolean := false;
	r record;
	has record;
BEGIN
	IF touched IS NULL OR NOT EXISTS (SELECT FROM quorate.described_sums) THEN
		PERFORM quorate.reset_described();
		pending := quorate.all_relations();
	ELSE
		pending := touched || quorate.users_of(catalogs, objects, true);
	END IF;
	LOOP
		pending := pending || quorate.place_parentless(pending);
		PERFORM quorate.update_map(created, pending);
		-- Only tables that refer to each other in a circle would go on for ever.
		FOR round IN 1..40 LOOP
			must_wait := quorate.update_followers(pending, with_foreign_keys AND may_place) OR must_wait;
			EXIT WHEN NOT may_place;
			placed := quorate.place_new_tables(created, pending, with_foreign_keys);
			EXIT WHEN placed = '{}';
			created := '{}';
			pending := ARRAY(SELECT DISTINCT unnest(pending || placed));
		END LOOP;
		pending := ARRAY(SELECT DISTINCT unnest(pending || quorate.update_far_keys(pending)));
		IF EXISTS (SELECT FROM pg_rewrite w WHERE w.ev_class = ANY (pending) UNION ALL SELECT FROM quorate.views v WHERE v.view = ANY (pending)) THEN
			PERFORM quorate.update_views(pending);
		END IF;
		r := quorate.describe_relations(pending);
		scope := scope || pending;
		EXIT WHEN r.changed IS NULL;
		created := '{}';
		pending := ARRAY(
			SELECT unnest(quorate.users_of(array_fill('pg_class'::regclass::oid, ARRAY[cardinality(r.changed)]), r.changed, r.moved))
			EXCEPT SELECT unnest(pending));
		EXIT WHEN pending = '{}';
	END LOOP;

	-- To start a check's queries costs more than to run them.  So a check runs only if there is something of its kind.
	SELECT
		EXISTS (SELECT FROM quorate.functions f WHERE f.function = ANY (objects)) AS declarations,
		EXISTS (SELECT FROM pg_event_trigger) AS event_triggers,
		EXISTS (SELECT FROM quorate.moves UNION ALL SELECT FROM quorate.held) AS moves,
		EXISTS (SELECT FROM pg_policy p WHERE p.polrelid = ANY (scope)) AS policies,
		EXISTS (SELECT FROM pg_rewrite w WHERE w.ev_class = ANY (scope) AND w.ev_type <> '1'
			UNION ALL SELECT FROM pg_trigger g WHERE g.tgrelid = ANY (scope) AND NOT g.tgisinternal) AS rules_or_triggers,
		-- Foreign keys in either direction, unique constraints without the key, and the triggers that either has left.
		EXISTS (
			SELECT FROM pg_constraint c WHERE c.conrelid = ANY (scope) AND (c.contype = 'f' OR c.contype IN ('p', 'u')
				AND (SELECT coalesce(t.key, 0) <> ALL (c.conkey) FROM quorate.tables t WHERE t.relation = c.conrelid AND t.kind = 'sharded'))
			UNION ALL SELECT FROM pg_trigger g WHERE g.tgrelid = ANY (scope) AND g.tgisinternal AND g.tgname <> 'Quorate_ConstraintTrigger_here'
			UNION ALL SELECT FROM quorate.tables t WHERE t.relation = ANY (scope) AND t.follows IS NOT NULL
			UNION ALL SELECT FROM quorate.tables t WHERE t.parent = ANY (scope)
			UNION ALL SELECT FROM quorate.far_keys) AS links
	INTO has;
	IF has.declarations THEN
		PERFORM quorate.review_declarations(objects);
	END IF;
	IF has.event_triggers THEN
		PERFORM quorate.check_login_triggers(objects) WHERE (SELECT count(*) FROM quorate.shards) > 1;
	END IF;
	PERFORM quorate.check_keys(scope);
	PERFORM quorate.update_probes(scope);
	PERFORM quorate.check_guards(scope);
	IF has.rules_or_triggers THEN
		PERFORM quorate.check_hidden_queries(scope);
	END IF;
	IF has.moves THEN
		PERFORM quorate.check_resharded_tables(scope);
		PERFORM quorate.check_premises();
	END IF;
	IF has.links THEN
		PERFORM quorate.update_links(quorate.with_parents(quorate.with_followers(scope)));
		PERFORM quorate.check_links(quorate.with_followers(scope));
	END IF;
	IF must_wait THEN
		PERFORM quorate.postpone_foreign_keys();
	ELSIF with_foreign_keys AND (has.links OR has.policies) THEN
		PERFORM quorate.check_foreign_keys(scope);
	END IF;
END
$$;

CREATE OR REPLACE FUNCTION quorate.changed_relations() RETURNS oid[]
LANGUAGE SQL STABLE
RETURN CASE WHEN EXISTS (SELECT FROM quorate.described_sums)
	THEN ARRAY(SELECT d.relation FROM quorate.described d WHERE d.written_in = (SELECT quorate.change_number()))
	ELSE quorate.all_relations() END;

CREATE OR REPLACE FUNCTION quorate.check_changed_foreign_keys() RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
BEGIN
	PERFORM quorate.check_foreign_keys(quorate.changed_relations());
END
$$;

CREATE OR REPLACE FUNCTION quorate.may_fire_on_each(g pg_trigger) RETURNS boolean
LANGUAGE SQL STABLE
RETURN g.tgtype & 1 = 0 AND EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang WHERE p.oid = g.tgfoid AND l.lanname = 'plpgsql')
	AND NOT EXISTS (
		SELECT FROM quorate.uses_of(g.tgfoid) u
		WHERE u.act = 'unknown' OR (u.act = 'home' AND u.name IS DISTINCT FROM 'pg_notify') OR EXISTS (SELECT FROM pg_proc p WHERE p.oid = u.callee AND p.provolatile = 'v'))
	AND NOT EXISTS (
		SELECT FROM string_to_table((
			SELECT string_agg(CASE WHEN u.word ~ '^[eE]?''' THEN '?' WHEN btrim(u.word, '"') IN (g.tgoldtable, g.tgnewtable) THEN '<rows>' ELSE u.word END, ' ' ORDER BY u.n)
			FROM pg_proc p, unnest(quorate.words_of(p.prosrc)) WITH ORDINALITY u (word, n) WHERE p.oid = g.tgfoid) COLLATE "C", ';') s (line)
		WHERE s.line ~ ' (<rows>|insert|update|delete|merge|truncate) ' AND NOT (
			(s.line ~ ' insert into \S+ (\( [^()]+ \) )?select .*from <rows> (as )?(\S+ )?(where .*)?$'
				OR s.line ~ ' if exists \( select .*from <rows> (as )?(\S+ )?(where .*)?\) then raise ')
			AND s.line !~ '<rows>.*<rows>| select .* select | (distinct|group|having|over|limit|offset|fetch|union|intersect|except|with|conflict|returning) '
			AND NOT EXISTS (SELECT FROM regexp_matches(s.line, '(\w+) \(', 'g') m JOIN pg_proc a ON a.proname = m[1]::name WHERE a.prokind = 'a')));

CREATE OR REPLACE FUNCTION quorate.code_obstacles(keys_at name, rekeyed oid[], redeclared oid[], despite oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE SQL STABLE SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE entries AS MATERIALIZED (
		SELECT row_number() OVER () AS id, e.*, EXISTS (SELECT FROM quorate.functions f WHERE f.function = e.function) AS is_declared,
			CASE e.kind WHEN 'sharded' THEN keys_at ELSE e.place END AS runs_at,
			-- Its notifications and its inserts into single tables reach their shard.
			(e.role = 'trigger' OR (e.role = 'function' AND e.kind <> 'reference'))
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgdeferrable) AS relays
		FROM (
			-- An undeclared AFTER trigger of a reference table fires on one shard, which needn't be home.
			SELECT c.what, c.role, c.function, c.relation, c.expression, c.source, c.owner,
				CASE WHEN o.fires_once THEN 'single' ELSE c.kind END, CASE WHEN NOT o.fires_once THEN c.place END, c.key_type, c.key_name
			FROM quorate.code_entries() c, LATERAL (
				SELECT (c.role, c.kind) = ('trigger', 'reference') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = c.function)
					AND (SELECT p.provolatile <> 'i' FROM pg_proc p WHERE p.oid = c.function)
					AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.owner AND g.tgfoid = c.function AND g.tgtype & 2 <> 0)) o (fires_once)
		) e (what, role, function, relation, expression, source, owner, kind, place, key_type, key_name)),
	-- A view uses what its query does, and so does the refresh of a materialized one.
	uses AS MATERIALIZED (
		SELECT f.function AS caller, u.* FROM (SELECT DISTINCT e.function FROM entries e) f, quorate.uses_of(f.function) u
		WHERE f.function <> ALL (despite)
		UNION
		SELECT e.expression, u.* FROM entries e, quorate.uses_in(e.source, true, '{}', 0) u
		WHERE e.source IS NOT NULL AND u.callee IS NULL AND (u.relation IS NULL OR u.act IN ('sequence', 'draw') OR e.role = 'rule')
		UNION
		SELECT e.owner, 'call', NULL, e.expression, NULL FROM entries e WHERE e.role = 'view'
		UNION
		-- A type calls what its constraints do.  A table's row has mostly passed them already.
		SELECT c.type, 'call', NULL, d.refobjid, NULL
		FROM quorate.domain_checks() c JOIN pg_type y ON y.oid = c.type
		JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_constraint'::regclass, c.id, 'pg_proc'::regclass)
		WHERE NOT EXISTS (SELECT FROM pg_class r WHERE r.oid = y.typrelid AND r.relkind <> 'c')
		UNION
		SELECT w.ev_class, CASE WHEN d.refclassid = 'pg_proc'::regclass THEN 'call' WHEN v.relkind = 'm' THEN 'read here' END,
			CASE d.refclassid WHEN 'pg_class'::regclass THEN d.refobjid END, CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid END, NULL
		FROM quorate.user_relations v JOIN pg_rewrite w ON w.ev_class = v.oid AND w.ev_type = '1'
		JOIN pg_depend d ON (d.classid, d.objid) = ('pg_rewrite'::regclass, w.oid)
		WHERE d.refclassid IN ('pg_proc'::regclass, 'pg_class'::regclass) AND d.refobjid <> v.oid),
	-- "is_local": it cannot ask other shards.  "holder": the function that has a scan.
	reached (id, act, relation, callee, name, is_local, holder) AS (
		SELECT e.id, CASE WHEN e.relation IS NULL THEN 'call' ELSE 'read' END COLLATE "C", e.relation, coalesce(e.function, e.expression),
			NULL::text COLLATE "C", e.role IN ('stored', 'event'), NULL::oid
		FROM entries e
		-- A function that only helps others runs where they do.
		WHERE e.role <> 'function' OR e.is_declared OR e.function NOT IN (SELECT u.callee FROM uses u WHERE u.callee <> u.caller AND u.caller IN (SELECT x.function FROM entries x))
		UNION
		SELECT r.id, coalesce(u.act, r.act) COLLATE "C", u.relation, u.callee, CASE WHEN r.act IN ('set', 'scan') THEN coalesce(u.name, r.name) ELSE u.name END COLLATE "C",
			r.is_local OR u.caller IN (SELECT x.caller FROM uses x WHERE x.act = 'role'),
			CASE WHEN u.act = 'scan' THEN u.caller WHEN u.act IS NULL THEN r.holder END
		FROM reached r JOIN uses u ON u.caller = coalesce(r.callee, r.relation)
		WHERE r.act = 'refresh' OR u.caller NOT IN (SELECT c.oid FROM pg_class c WHERE c.relkind = 'm')),
	-- The sequences of what is not single at home.  "is_drawn": other shards take blocks of it.
	sequences AS MATERIALIZED (
		SELECT c.oid::regclass AS sequence, c.relpersistence, bool_or(s.drawn_at IS DISTINCT FROM h.home) AS is_drawn
		FROM quorate.shard h, pg_class c JOIN (
			SELECT x.id, coalesce(t.place, keys_at) FROM quorate.shard h, quorate.tables t, LATERAL (
				SELECT d.objid FROM pg_depend d
				WHERE (d.classid, d.refclassid, d.refobjid) = ('pg_class'::regclass, 'pg_class'::regclass, t.relation)
				UNION ALL
				SELECT d.refobjid FROM pg_attrdef a JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (a.tableoid, a.oid, 'pg_class'::regclass)
				WHERE a.adrelid = t.relation) x (id)
			WHERE t.kind = 'sharded' OR t.place <> h.home
			UNION ALL
			SELECT r.relation, e.runs_at FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id
			WHERE r.act = 'draw' AND e.kind <> 'reference' AND e.runs_at IS DISTINCT FROM h.home) s (id, drawn_at) ON s.id = c.oid
		WHERE c.relkind = 'S' GROUP BY c.oid, c.relpersistence),
	verdicts AS (
		SELECT e.what, e.function, coalesce(r.holder::regprocedure::text COLLATE "C", r.name) AS name, t.oid::regclass AS relation, t.place, CASE
			WHEN r.act = 'scan' THEN CASE WHEN e.is_declared AND (e.kind, t.kind) = ('sharded', 'sharded') AND keys_at IS NULL
				AND e.key_type = t.key_type AND strpos(' ' || r.name || ' ', ' ' || t.key_name || ' ') = 0 THEN CASE
					WHEN r.holder IS NULL OR r.holder NOT IN (SELECT f.function FROM quorate.functions f) THEN CASE WHEN NOT EXISTS (
						-- A helper may also look up an id.  See extension/src/sharding/guards/helpers.c.
						SELECT FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname::text = ANY (string_to_array(r.name, ' ')) AND (
							EXISTS (SELECT FROM pg_index x WHERE x.indrelid = t.oid AND x.indisunique AND a.attnum = ANY (x.indkey[:x.indnkeyatts - 1]))
							OR EXISTS (
								SELECT FROM pg_constraint c JOIN quorate.tables y ON y.relation = c.confrelid AND y.kind = 'sharded'
								WHERE c.conrelid = t.oid AND a.attnum = ANY (c.conkey)))) THEN 'no key in helper' END
					-- A trigger gets from its row to others by foreign keys, whose ends have equal keys.
					WHEN e.role <> 'trigger' OR NOT EXISTS (
						SELECT FROM pg_constraint c JOIN quorate.tables x ON x.relation = c.conrelid JOIN quorate.tables y ON y.relation = c.confrelid,
							LATERAL (VALUES (c.conrelid, c.conkey), (c.confrelid, c.confkey)) s (relation, columns)
						WHERE (x.kind, y.kind) = ('sharded', 'sharded') AND s.relation = t.oid AND s.columns <@ ARRAY(
							SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname::text = ANY (string_to_array(r.name, ' '))))
					THEN 'no key' END END
			WHEN r.act = 'unknown' THEN CASE WHEN e.role = 'trigger' AND e.runs_at IS DISTINCT FROM h.home THEN 'unknown' END
			WHEN e.relays AND ((r.act, r.name) = ('home', 'pg_notify') OR (r.act, t.kind) = ('insert', 'single')) THEN NULL
			WHEN r.act = 'awaits' AND t.kind <> 'single' THEN NULL
			WHEN r.act = 'home' THEN CASE WHEN e.runs_at IS DISTINCT FROM h.home AND (e.kind <> 'reference' OR r.name !~ 'advisory') THEN 'home' END
			WHEN (r.act, r.name, e.role) = ('varies', 'clock_timestamp', 'trigger') AND current_setting('quorate.calls', true) = 'on'
				AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND g.tgtype & 2 = 0) THEN NULL
			WHEN r.act = 'varies' THEN CASE WHEN e.kind = 'reference' AND e.role <> 'event' THEN 'varies' END
			WHEN r.act = 'set' THEN CASE WHEN keys_at IS NULL AND r.name IN (t.key_name, format('"%s"', t.key_name)) THEN 'set' END
			-- It must ask the gateway everywhere.  It is this change's obstacle in code that has to do with other shards.
			WHEN r.act = 'lastval' THEN CASE WHEN (e.kind, e.place) IS DISTINCT FROM ('single', h.home) OR e.id IN (
				SELECT x.id FROM quorate.shard s, reached x JOIN quorate.tables y ON y.relation = x.relation WHERE y.place IS DISTINCT FROM s.home) THEN 'lastval' END
			WHEN r.act = 'temporary' THEN CASE WHEN e.runs_at IS DISTINCT FROM h.home THEN 'temporary' END
			WHEN r.act = 'alone' THEN CASE WHEN (e.role, e.kind) = ('function', 'reference') THEN 'alone' END
			WHEN r.act = 'assign' THEN CASE WHEN e.role = 'trigger' AND r.name = e.key_name AND keys_at IS NULL THEN 'assign' END
			WHEN r.act IN ('sequence', 'draw') THEN NULL
			WHEN t.kind = 'single' THEN CASE WHEN t.place IS DISTINCT FROM e.runs_at THEN 'elsewhere' END
			WHEN t.kind = 'reference' THEN CASE
				WHEN r.act = 'truncate' THEN 'truncate'
				WHEN r.act = 'read locked' THEN CASE WHEN e.kind <> 'reference' AND e.runs_at IS DISTINCT FROM h.home THEN 'lock' END
				WHEN r.act NOT LIKE 'read%' AND (e.role, e.kind) <> ('function', 'reference') THEN 'copies' END
			WHEN t.kind IS DISTINCT FROM 'sharded' OR e.function IS NULL THEN NULL
			WHEN r.act = 'truncate' OR (e.role, e.kind) = ('function', 'reference') OR e.role = 'policy' THEN 'keyless'
			WHEN e.kind = 'sharded' AND keys_at IS NULL AND e.key_type <> t.key_type AND (e.is_declared OR r.act = 'insert') THEN 'other key'
			WHEN e.is_declared AND e.kind = 'sharded' THEN CASE
				WHEN rekeyed && ARRAY[t.oid, e.owner] AND e.function <> ALL (redeclared) THEN 'old key' END
			WHEN r.act = 'insert' AND e.runs_at = keys_at THEN NULL
			WHEN r.act = 'insert' AND e.kind = 'sharded' THEN CASE WHEN NOT EXISTS (
				SELECT FROM pg_proc p, unnest(quorate.words_of(p.prosrc)) w
				WHERE p.oid = e.function AND (lower(translate(w, '"', '')) IN ('new.' || lower(e.key_name), 'old.' || lower(e.key_name))
					OR translate(split_part(w, '.', -1), '"', '') IN (e.key_name, '*') AND EXISTS (
						SELECT FROM pg_trigger g WHERE g.tgrelid = e.owner AND g.tgfoid = e.function AND quorate.may_fire_on_each(g)))) THEN 'undeclared' END
			WHEN e.role = 'trigger' THEN CASE
				WHEN e.kind = 'single' OR r.act = 'insert' THEN 'keyless' WHEN NOT e.is_declared THEN 'undeclared' END
			WHEN r.act <> 'read' OR r.is_local THEN CASE WHEN e.role <> 'function' THEN 'keyless'
				WHEN (SELECT p.pronargs FROM pg_proc p WHERE p.oid = e.function) = 0 THEN 'no arguments' ELSE 'no argument' END END AS verdict
		FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id LEFT JOIN quorate.user_relations t ON t.oid = r.relation
		UNION ALL
		SELECT e.what, e.function, r.name, s.sequence, NULL, 'sequence'
		FROM quorate.shard h, reached r JOIN entries e ON e.id = r.id JOIN sequences s ON s.sequence = coalesce(r.relation, s.sequence)
		WHERE r.act = 'sequence' AND e.runs_at = h.home AND (s.is_drawn OR r.name = 'currval')
		UNION ALL
		SELECT format('sequence %s', s.sequence), NULL, NULL, NULL, NULL, 'unlogged' FROM sequences s WHERE s.is_drawn AND s.relpersistence = 'u'
		UNION ALL
		SELECT e.what, e.function, a.attname, t.relation, NULL, 'default'
		FROM reached r JOIN entries e ON e.id = r.id JOIN quorate.tables t ON t.relation = r.relation JOIN pg_attribute a ON a.attrelid = t.relation
		WHERE (r.act, e.role, e.kind, t.kind) = ('insert', 'function', 'reference', 'reference') AND NOT a.attisdropped
			AND NOT string_to_array(r.name, ' ') && ARRAY[a.attname::text, format('"%s"', a.attname)]
			AND (a.attidentity <> '' OR EXISTS (
				SELECT FROM pg_attrdef d, quorate.ids_in(d.adbin::text, 'funcid') f JOIN pg_proc p ON p.oid = f
				WHERE (d.adrelid, d.adnum) = (a.attrelid, a.attnum) AND quorate.varies(p.provolatile, p.pronamespace, p.proname)))
		UNION ALL
		SELECT format('trigger "%s" on %s', g.tgname, t.relation), g.tgfoid, NULL, NULL, NULL,
			-- With calls it fires once, except for TRUNCATE.  The mask has the bits of INSERT, DELETE and UPDATE.
			CASE WHEN current_setting('quorate.calls', true) = 'on' AND g.tgtype & 28 <> 0 THEN 'once' ELSE 'statement' END
		FROM quorate.tables t JOIN pg_trigger g ON g.tgrelid = t.relation JOIN pg_proc p ON p.oid = g.tgfoid
		WHERE t.kind = 'sharded' AND keys_at IS NULL AND g.tgtype & 1 = 0 AND g.tgenabled IN ('O', 'A') AND p.oid <> ALL (despite)
			AND NOT starts_with(p.pronamespace::regnamespace::text, 'quorate_') AND NOT EXISTS (SELECT FROM quorate.functions f WHERE f.function = p.oid)
			AND NOT quorate.may_fire_on_each(g))
	SELECT DISTINCT CASE WHEN c.is_cost THEN '01Q01' ELSE '0A000' END,
		v.what || ' ' || CASE WHEN NOT c.is_cost OR v.relation IS NULL THEN format(w.message, v.relation, v.place, v.name)
			ELSE format('may need other shards for %s', v.relation) END, NULL::text,
		CASE WHEN c.is_cost THEN 'Each statement that does takes a few round trips.' ELSE format(w.hint, v.function::regprocedure)
			|| CASE WHEN v.function IS NULL THEN '' ELSE format(' If it does no harm, add --skip-check %L.', v.function::regprocedure) END END
	FROM verdicts v CROSS JOIN LATERAL (
		SELECT v.verdict = 'once' OR coalesce(current_setting('quorate.calls', true) = 'on', false)
			AND (v.verdict IN ('unknown', 'lock', 'truncate', 'elsewhere', 'copies', 'keyless', 'other key', 'undeclared',
				'no key in helper', 'no arguments', 'no argument', 'lastval', 'set', 'assign')
				OR (v.verdict IN ('home', 'sequence') AND v.name ~ 'advisory|^(pg_notify|currval)$'))
			AND EXISTS (
				SELECT FROM entries e
				WHERE e.what = v.what AND e.kind <> 'reference'
					-- A policy's function may ask other shards if it gets nothing from the row, and names its tables.
					AND (e.role IN ('trigger', 'function') OR (e.role, e.function, v.verdict) = ('policy', v.function, 'keyless')
						AND (SELECT p.pronargs FROM pg_proc p WHERE p.oid = e.function) = 0
						AND NOT EXISTS (SELECT FROM reached r WHERE r.id = e.id AND r.act = 'unknown'))
					AND NOT (e.is_declared AND e.kind = 'sharded' AND (v.verdict IN ('other key', 'unknown') OR e.role = 'trigger' AND NOT e.relays))
					-- No row can leave its shard in a deferred trigger.
					AND (v.verdict <> 'set' OR e.relays)
					AND NOT EXISTS (SELECT FROM reached r WHERE r.id = e.id AND r.act = 'refresh'))) c (is_cost)
	JOIN (VALUES
		('unknown', 'runs statements that cannot be checked', 'See that it uses only reference tables, and rows with the key of its own row.'),
		('home', 'would call %3$s away from home', 'Let the application do that in a statement of its own.'),
		('varies', 'would call %3$s, which gives each copy of a reference table another value', 'Use now(), or compute the value first.'),
		('lastval', 'would call lastval, whose value only the gateway knows', 'Use INSERT ... RETURNING.'),
		('sequence', 'would call %3$s for %1$s, which other shards draw from',
			'Use INSERT ... RETURNING instead of currval(). Instead of setval(), let the application run ALTER SEQUENCE ... RESTART WITH.'),
		('unlogged', 'is unlogged, so other shards could not draw from it', 'Use ALTER SEQUENCE ... SET LOGGED.'),
		('temporary', 'would make a temporary table or view away from home', 'Give a table ON COMMIT DROP.'),
		('alone', 'would use %3$s, but runs on all shards', 'Let the application do that in a statement of its own.'),
		('assign', 'would set the key "%3$s" after the shard of the row is chosen', 'Let the application or a default give the key.'),
		('set', 'would update the key %3$s of %1$s, but cannot move a row to another shard', 'Let the application update the key in a statement of its own.'),
		('statement', 'would fire once on each shard that a statement writes, but is not declared',
			'If it may fire on each shard, with only that shard''s rows, add --declare %L.'),
		('once', 'fires once for all shards, which fails for TRUNCATE, before COPY or a cascade, and with very large transition tables', ''),
		('lock', 'would lock rows of the reference table %1$s away from home', 'Use FOR SHARE, or lock them in a statement of its own.'),
		('truncate', 'would truncate the reference table %1$s', 'Use DELETE, or let the application do that in a statement of its own.'),
		('default', 'would leave it to each copy of %1$s to compute the default of "%3$s"', 'Compute the value first, and pass it as an argument.'),
		('elsewhere', 'would use %1$s, which is only on shard %2$s', 'Move that table, too: by the same key, or as a reference table if it is only read.'),
		('copies', 'would write the reference table %1$s on only one shard',
			'Write it in a statement of its own, or in a function that is declared to do the same on all shards.'),
		('keyless', 'would use the sharded table %1$s without a key', 'Shard both tables by the same key, or let the application do that.'),
		('other key', 'would use %1$s, which has another kind of key', 'Shard the tables by the same key.'),
		('old key', 'is declared for an old key, and could miss rows of %1$s', 'If it needs only rows with one value of the new key, say so with --declare.'),
		('undeclared', 'would use the sharded table %1$s, but is not declared', 'If it needs only rows with the key of its own row, add --declare %L.'),
		('no key', 'would see only one shard''s rows of %1$s: a statement in %3$s names no key', 'Compare the key with one value there.'),
		('no key in helper', 'would be refused the rows of %1$s: a statement in the undeclared function %3$s names no key',
			'Pass it the key, or let the application call it in a statement of its own.'),
		('no arguments', 'would use the sharded table %1$s, but has no argument for a key',
			'Give it one, and declare it for that. Or let the application run its statements.'),
		('no argument', 'would use the sharded table %1$s, but is not declared',
			'If it needs only rows with one key, name that argument: --declare ''%s=ARGUMENT''.')) w (verdict, message, hint) USING (verdict)
	ORDER BY 2;
END;

CREATE OR REPLACE FUNCTION quorate.differs_from_key(relation regclass, "column" name) RETURNS boolean
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_differs_from_key';

CREATE OR REPLACE FUNCTION quorate.check_argument(target regprocedure) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	id text := (SELECT quorate.compared_id(f.function, f.position) FROM quorate.functions f WHERE f.function = target);
BEGIN
	IF id IS NULL THEN
		RETURN;
	END IF;
	IF (SELECT quorate.differs_from_key(t.relation, a.attname) FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation
		WHERE format('%s.%I', t.relation, a.attname) = id) THEN
		RAISE invalid_parameter_value
		USING MESSAGE = format('%s cannot be declared for that argument: it compares it with %s, which is not the key', target, id),
			DETAIL = 'A call would go to the shard of the wrong key, and miss rows.',
			HINT = 'Leave the function undeclared: it then asks all shards, and declared code can still call it. Or give it an argument for the key.';
	END IF;
END
$$;

CREATE OR REPLACE FUNCTION quorate.export_first_objects() RETURNS jsonb
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp
RETURN jsonb_build_object(
	'shard', EXISTS (SELECT FROM quorate.first_objects f WHERE f.object = 1),
	'defaults', EXISTS (SELECT FROM quorate.first_objects f WHERE f.object = 2),
	'functions', ARRAY(SELECT p.oid::regprocedure::text FROM quorate.first_objects f JOIN pg_proc p ON p.oid = f.object),
	'triggers', ARRAY(
		SELECT format('%I ON %s', g.tgname, g.tgrelid::regclass) FROM quorate.first_objects f JOIN pg_trigger g ON g.oid = f.object));

CREATE OR REPLACE FUNCTION quorate.import_first_objects(objects jsonb) RETURNS void
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	INSERT INTO quorate.first_objects
	SELECT 1::oid WHERE objects->'shard' = 'true'
	UNION SELECT 2::oid WHERE objects->'defaults' = 'true'
	UNION SELECT p.oid FROM pg_proc p WHERE p.oid::regprocedure::text IN (SELECT jsonb_array_elements_text(objects->'functions'))
	UNION SELECT g.oid FROM pg_trigger g
	WHERE format('%I ON %s', g.tgname, g.tgrelid::regclass) IN (SELECT jsonb_array_elements_text(objects->'triggers'))
	ON CONFLICT DO NOTHING;
END;

CREATE OR REPLACE FUNCTION quorate.end_workflow_sessions() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	PERFORM pg_stat_clear_snapshot();
	PERFORM pg_terminate_backend(a.pid) FROM pg_stat_activity a
	WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ^@ 'quorate materializer';
END
$$;

CREATE OR REPLACE FUNCTION quorate.interrupt_reading(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = error
AS $$
BEGIN
	IF EXISTS (SELECT FROM quorate.moves m WHERE m.plan ? 'givesWay') THEN
		PERFORM pg_stat_clear_snapshot();
		PERFORM pg_terminate_backend(a.pid, 2000) FROM pg_stat_activity a
		WHERE a.datname = current_database() AND a.usename = 'postgres' AND a.application_name ~ '^quorate materializer(?!.* switch )' AND a.pid IN (
			SELECT l.pid FROM pg_locks l JOIN quorate.held h ON h.relation = l.relation
			WHERE h.relation = target OR target IN (SELECT pg_partition_ancestors(h.relation)));
	END IF;
END
$$;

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

CREATE OR REPLACE FUNCTION quorate.shared_statement_timestamp() RETURNS timestamptz
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_substitute';

CREATE OR REPLACE FUNCTION quorate.read_own_ids(OUT below bigint, OUT is_exact boolean)
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT o.below, o.is_exact FROM quorate.own_ids o;
END;

CREATE OR REPLACE FUNCTION quorate.skip_ids(up_to bigint) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_skip_ids';

-- End of the copied functions.

-- The database's default privileges must add no rights to these.
DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT o.name, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM (
			SELECT 'FUNCTION ' || p.oid::regprocedure, coalesce(p.proacl, acldefault('f', p.proowner)) FROM pg_proc p
			WHERE p.pronamespace = 'quorate'::regnamespace AND p.proname IN ('read_own_ids', 'skip_ids', 'stays_unlogged', 'differs_from_key',
				'describe_versions', 'version_lines',
				'is_with_parents', 'tables_below', 'take_along', 'declared_for', 'column_without_parent', 'forget_keys', 'place_again',
				'without_key', 'place_parentless', 'place_parentless_at_commit', 'changed_relations')
			UNION ALL
			SELECT 'TABLE ' || c.oid::regclass, c.relacl FROM pg_class c WHERE c.oid = 'quorate.own_ids'::regclass) o (name, rights),
			aclexplode(o.rights) a
		WHERE a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s FROM %s', r.name, r.grantee);
	END LOOP;
END
$$;
GRANT EXECUTE ON FUNCTION quorate.read_own_ids, quorate.skip_ids, quorate.shared_statement_timestamp TO PUBLIC;

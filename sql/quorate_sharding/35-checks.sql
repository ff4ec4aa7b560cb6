CREATE FUNCTION quorate.key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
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

CREATE FUNCTION quorate.check_keys(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.key_obstacles(scope) o));
END
$$;

CREATE FUNCTION quorate.check_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT w.relation::regclass FROM quorate.wanted_guards w WHERE w.relation = ANY (scope) AND NOT quorate.has_guard(w.relation, w.key)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s has lost the trigger that keeps each row on its shard', r.relation);
	END LOOP;
END
$$;

-- The sharded tables that this stored expression or query reads, also through views.
CREATE FUNCTION quorate.sharded_tables_in(tree text) RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE uses (relation) AS (
		SELECT x FROM quorate.ids_in(tree, 'relid') x
		UNION
		SELECT x FROM uses u JOIN pg_rewrite w ON w.ev_class = u.relation AND w.ev_type = '1', quorate.ids_in(w.ev_action::text, 'relid') x
		WHERE (SELECT c.relkind = 'v' FROM pg_class c WHERE c.oid = u.relation))
	SELECT u.relation::regclass FROM uses u, quorate.user_relation(u.relation) t WHERE t.kind = 'sharded';
END;

-- A policy may read sharded tables if it needs only rows on the shard of its own row.  That may depend on foreign keys and
-- on the places of several tables, so it is checked together with the foreign keys.
CREATE FUNCTION quorate.policy_obstacles(scope oid[]) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT p.polname, p.polrelid::regclass AS owner, o.kind, p.polqual, p.polwithcheck, u.tables
		FROM pg_policy p, quorate.user_relation(p.polrelid) o,
			LATERAL (SELECT string_agg(t::text, ', ' ORDER BY t::text) FROM quorate.sharded_tables_in(concat(p.polqual, p.polwithcheck)) t) u (tables)
		WHERE p.polrelid = ANY (scope) AND u.tables IS NOT NULL
	LOOP
		IF r.kind <> 'sharded' THEN
			RETURN NEXT ROW('0A000', format('policy "%s" on %s cannot use the sharded table %s', r.polname, r.owner, r.tables),
				format('%s is a %s table, so the policy would see only what one shard has.', r.owner, r.kind),
				'Shard both tables by the same key, or let the policy read only the row, settings and reference tables.')::quorate.obstacle;
		ELSIF false IN (quorate.is_local_policy(r.owner, r.polqual), quorate.is_local_policy(r.owner, r.polwithcheck)) THEN
			RETURN NEXT ROW('0A000', format('policy "%s" on %s needs rows of %s that may be on another shard', r.polname, r.owner, r.tables),
				'Each shard evaluates a policy with its own rows.',
				'Join each subquery to the policy''s row by the key, or by a validated foreign key.')::quorate.obstacle;
		END IF;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.foreign_key_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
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
		'Drop it through a gateway. Or add it again in the same transaction, '
			'or first give the table another place with "quorate move".'
	FROM quorate.without_parent(scope) t;

	RETURN QUERY SELECT * FROM quorate.policy_obstacles(scope);
END
$$;

CREATE FUNCTION quorate.check_foreign_keys(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.foreign_key_obstacles(scope) o));
END
$$;

-- What the server adds to a statement after the gateway has planned it.
CREATE FUNCTION quorate.hidden_query_obstacles(scope oid[] DEFAULT quorate.all_relations()) RETURNS SETOF quorate.obstacle
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	-- A gateway plans the rules of a view that reads sharded tables, so those are allowed.
	FOR r IN
		SELECT w.rulename, w.ev_class::regclass AS owner, t.*
		FROM pg_rewrite w, quorate.user_relation(w.ev_class) u, LATERAL (
			SELECT x, 'sharded' FROM quorate.sharded_tables_in(concat(w.ev_qual, w.ev_action, ':relid ', w.ev_class)) x
			UNION ALL SELECT w.ev_class::regclass, u.kind WHERE u.kind = 'reference') t (relation, kind)
		WHERE w.ev_class = ANY (scope) AND w.ev_type <> '1'
			AND NOT (u.kind = 'view' AND EXISTS (SELECT FROM quorate.sharded_tables_in(':relid ' || w.ev_class)))
	LOOP
		RETURN NEXT ROW('0A000', format('rule "%s" on %s cannot use the %s table %s', r.rulename, r.owner, r.kind, r.relation),
			'It would see only what one shard has.', 'Use a trigger instead of the rule.')::quorate.obstacle;
	END LOOP;

	FOR r IN
		SELECT g.tgname, u.oid::regclass AS relation, p.oid::regprocedure AS function
		FROM pg_trigger g CROSS JOIN quorate.user_relation(g.tgrelid) u JOIN pg_proc p ON p.oid = g.tgfoid
		LEFT JOIN quorate.functions f ON f.function = g.tgfoid
		WHERE g.tgrelid = ANY (scope) AND NOT g.tgisinternal AND u.kind = 'reference'
			AND p.provolatile <> 'i' AND f.function IS NULL AND NOT quorate.is_plain_trigger(p.oid)
			-- An AFTER trigger fires on only one shard.  Any other must use nothing but its row.
			AND g.tgtype & 2 <> 0 AND EXISTS (SELECT FROM quorate.uses_of(p.oid) x WHERE x.act NOT IN ('assign', 'role')
				AND (x.act, x.name) <> ('varies', 'clock_timestamp'))
	LOOP
		RETURN NEXT ROW('0A000', format('trigger "%s" could make the copies of the reference table %s differ', r.tgname, r.relation),
			NULL,
			format('Make it an AFTER trigger. Or, if its function does the same on all shards, run SELECT quorate.shard_function(%L, NULL).', r.function))::quorate.obstacle;
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_hidden_queries(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.refuse(ARRAY(SELECT o FROM quorate.hidden_query_obstacles(scope) o));
END
$$;

-- The switch of a reshard changes the ranges of all sharded tables, but moves the rows only of those that it has begun with.
CREATE FUNCTION quorate.check_resharded_tables(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	stranger regclass;
BEGIN
	FOR stranger IN
		SELECT t.relation FROM quorate.moves m, quorate.tables t
		WHERE t.relation = ANY (scope) AND m.plan->'ranges'->'old' <> m.plan->'ranges'->'new' AND t.kind = 'sharded'
			AND NOT EXISTS (SELECT FROM quorate.held h WHERE h.relation = t.relation)
	LOOP
		EXIT WHEN quorate.give_way();
		RAISE object_in_use USING MESSAGE = format('cannot shard %s while a workflow changes the ranges of the shards', stranger),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

-- What a stream relies on, besides the table's definition.  It finds the table and its types by their names.  It carries
-- values as text, which the target reads later, with the types and casts that it has then.  A switch changes none of this.
CREATE FUNCTION quorate.premises_of(target regclass, places jsonb) RETURNS text[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE types (id) AS (
		SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND a.atttypid >= 16384
		UNION
		SELECT (id #>> '{}')::oid FROM jsonb_path_query(places, '$.*.types[*]') id
		UNION
		SELECT part.id FROM types u JOIN pg_type t ON t.oid = u.id, LATERAL (
			VALUES (t.typelem), (t.typbasetype)
			UNION ALL SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0
			UNION ALL SELECT r.rngsubtype FROM pg_range r WHERE t.oid IN (r.rngtypid, r.rngmultitypid)) part (id))
	SELECT n.nspname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = target
	UNION ALL
	-- A new function with the same name could fit better.
	SELECT (q.name, ARRAY(
		SELECT (p.oid, p.proowner, p.proisstrict, p.proconfig, hashtextextended(concat(p.prosrc, p.prosqlbody, p.proargdefaults), 0))::text
		FROM pg_proc p WHERE (p.pronamespace, p.proname) = (n.oid, parts[2]::name)
		UNION ALL SELECT o.oid::text FROM pg_operator o WHERE (o.oprnamespace, o.oprname) = (n.oid, parts[2]::name)
		UNION ALL SELECT l.oid::text FROM pg_collation l WHERE (l.collnamespace, l.collname) = (n.oid, parts[2]::name) ORDER BY 1))::text
	FROM jsonb_path_query(places, '$.*.names[*]') q (name), parse_ident(q.name #>> '{}') parts JOIN pg_namespace n ON n.nspname = parts[1]
	UNION ALL
	SELECT (e.oid, e.enumlabel)::text FROM types u JOIN pg_enum e ON e.enumtypid = u.id
	UNION ALL
	SELECT (t.oid, n.nspname, t.typname,
		ARRAY(SELECT c.oid FROM pg_cast c WHERE t.oid IN (c.castsource, c.casttarget) ORDER BY c.oid),
		ARRAY(SELECT (a.atttypid, a.atttypmod)::text FROM pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0 ORDER BY a.attnum),
		ARRAY(SELECT c.oid FROM pg_constraint c WHERE c.contypid = t.oid ORDER BY c.oid))::text
	FROM types u JOIN pg_type t ON t.oid = u.id JOIN pg_namespace n ON n.oid = t.typnamespace WHERE t.oid >= 16384);

-- An enum may get more labels.
CREATE FUNCTION quorate.check_premises() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN SELECT h.relation, h.premises, quorate.premises_of(h.relation, h.places) AS now FROM quorate.held h LOOP
		IF NOT r.premises <@ r.now THEN
			EXIT WHEN quorate.give_way();
			RAISE object_in_use
			USING MESSAGE = format('cannot rename the schema of %s, or change the types that it uses, while a workflow moves its rows', r.relation),
				DETAIL = 'A workflow that converts columns also holds the functions, operators and collations that it needs.',
				HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
		END IF;
		UPDATE quorate.held h SET premises = r.now WHERE h.relation = r.relation AND NOT r.now <@ r.premises;
	END LOOP;
END
$$;

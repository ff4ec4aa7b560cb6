/*
 * What a definition has changed.  extension/src/sharding/ddl/touched.c names the
 * relations and other objects that a statement has touched.  Only these are
 * described and checked, and then whatever uses one that has changed.
 */

-- The relations whose description or checks may depend on these objects.  It goes on through views, and through all that is
-- no relation.  A table may be the target of thousands of foreign keys, so those are followed only "with_keys".
CREATE FUNCTION quorate.users_of(catalogs oid[], objects oid[], with_keys boolean) RETURNS oid[]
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

CREATE FUNCTION quorate.change_number() RETURNS bigint
LANGUAGE SQL STABLE
RETURN (SELECT s.version + s.schema_version FROM quorate.shard s);

-- Writes these relations into quorate.described.  "changed": those that were there, and now differ.  "moved": one of them
-- differs in more than its columns and constraints.  The settings are those of quorate.describe_map().
CREATE FUNCTION quorate.describe_relations(scope oid[], OUT changed oid[], OUT moved boolean)
LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	number bigint := quorate.change_number();
	nothing bit(256) := 0::bit(256);
BEGIN
	WITH now AS MATERIALIZED (
		SELECT l.relation, l.lines_hash, (SELECT e.entry FROM quorate.map_entries e WHERE e.oid = l.relation) AS entry
		FROM (
			SELECT u.relation, ('x' || encode(sha256(textsend(string_agg(u.line, ' ' ORDER BY u.line COLLATE "C"))), 'hex'))::bit(256)
			FROM (SELECT * FROM quorate.definitions_of(scope) UNION ALL SELECT unnest(scope), NULL) u GROUP BY u.relation) l (relation, lines_hash)),
	compared AS MATERIALIZED (
		SELECT now.*, coalesce(hashtext(now.entry::text COLLATE "C"), 0) AS entry_hash, was.entry AS old_entry,
			was.entry_hash AS old_entry_hash, was.lines_hash AS old_lines_hash
		FROM now LEFT JOIN LATERAL (SELECT * FROM quorate.described d WHERE d.relation = now.relation OFFSET 0) was ON true
		WHERE coalesce(now.lines_hash, was.lines_hash) IS NOT NULL),
	written AS (
		INSERT INTO quorate.described SELECT c.relation, number, c.entry, c.entry_hash, c.lines_hash FROM compared c
		ON CONFLICT (relation) DO UPDATE
		SET (written_in, entry, entry_hash, lines_hash) = (number, excluded.entry, excluded.entry_hash, excluded.lines_hash)),
	summed AS (
		UPDATE quorate.described_sums s SET (entry_hash, lines_hash) = (
			SELECT s.entry_hash # coalesce(bit_xor(c.entry_hash # coalesce(c.old_entry_hash, 0)), 0),
				s.lines_hash # coalesce(bit_xor(coalesce(c.lines_hash, nothing) # coalesce(c.old_lines_hash, nothing)), nothing)
			FROM compared c))
	SELECT array_agg(c.relation), coalesce(bool_or(c.entry - 'columns' <> c.old_entry - 'columns'), false) INTO changed, moved
	FROM compared c WHERE c.lines_hash <> c.old_lines_hash OR c.entry <> c.old_entry;

	-- A gateway that has missed these reads the whole map.
	DELETE FROM quorate.described d WHERE d.lines_hash IS NULL AND d.written_in < number - 1000;
END
$$;

-- Before all relations are described again.
CREATE FUNCTION quorate.reset_described() RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.described;
	DELETE FROM quorate.described_sums;
	INSERT INTO quorate.described_sums VALUES (0, 0::bit(256));
END;

-- A login trigger fires on each shard, and can't make calls.  If it needs another shard, nobody can log in here.  It is
-- refused only if its text leaves no doubt, and otherwise gets a warning.  "objects": the triggers and functions that have changed.
CREATE FUNCTION quorate.check_login_triggers(objects oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	login record;
	use record;
	problem text := 'login trigger "%s" uses "%s", so it %s keep sessions out of some shards';
	advice text := 'A login trigger may read reference tables. To record logins, use RAISE LOG.';
BEGIN
	FOR login IN
		SELECT e.oid, e.evtname, e.evtfoid FROM pg_event_trigger e
		WHERE e.evtevent = 'login' AND e.evtenabled IN ('O', 'A') AND objects <> '{}'
	LOOP
		WITH RECURSIVE uses (act, relation, callee, is_sure, is_changed, has_temporary) AS (
			SELECT 'call', NULL::oid, login.evtfoid, true, login.oid = ANY (objects), false
			UNION
			SELECT u.act, u.relation, u.callee,
				c.is_sure AND NOT words && '{if,case,loop,exit,exception,execute}'
					AND NOT (u.act = 'call' AND words && '{from,where,and,or,coalesce}')
					AND (p.oid = login.evtfoid OR NOT EXISTS (SELECT FROM pg_proc o WHERE o.proname = p.proname AND o.oid <> p.oid)),
				c.is_changed OR p.oid = ANY (objects), words::text ~ '\m(pg_)?temp(orary)?\M'
			FROM uses c JOIN pg_proc p ON p.oid = c.callee, quorate.words_of(coalesce(pg_get_function_sqlbody(p.oid), p.prosrc)) words
			LEFT JOIN LATERAL quorate.uses_of(p.oid) u ON true)
		-- The name may mean a temporary table, or one in another schema.
		SELECT r.relname, u.is_sure AND NOT EXISTS (SELECT FROM uses o WHERE o.has_temporary)
			AND NOT EXISTS (SELECT FROM quorate.user_relations o WHERE o.relname = r.relname AND o.kind IS DISTINCT FROM r.kind) AS is_sure
		INTO use FROM uses u JOIN quorate.user_relations r ON r.oid = u.relation
		WHERE u.is_changed AND r.relkind IN ('r', 'p') AND (r.kind <> 'reference' OR u.act IN ('insert', 'change', 'truncate'))
		ORDER BY 2 DESC, 1 LIMIT 1;
		IF use.is_sure THEN
			RAISE feature_not_supported USING MESSAGE = format(problem, login.evtname, use.relname, 'would'), HINT = advice;
		ELSIF FOUND THEN
			RAISE WARNING USING MESSAGE = format(problem, login.evtname, use.relname, 'may'), HINT = advice;
		END IF;
	END LOOP;
END
$$;

-- After each statement that changes definitions.  "created": its new relations.  "touched": all relations that it may have
-- changed, or null for all.  "catalogs", "objects": the other objects that it has made or altered.  "may_place": it
-- is no call that gives a table its place.
-- Plans are kept, and were perhaps made when the tables were small.  So they may only look rows up.
CREATE FUNCTION quorate.check_changes(created oid[], touched oid[], catalogs oid[], objects oid[], with_foreign_keys boolean,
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

-- The same for all relations.
CREATE FUNCTION quorate.check_definitions(created oid[]) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.check_changes(created, NULL, NULL, NULL, false, false);
END;

-- All that the definitions of this transaction may have changed.
CREATE FUNCTION quorate.changed_relations() RETURNS oid[]
LANGUAGE SQL STABLE
RETURN CASE WHEN EXISTS (SELECT FROM quorate.described_sums)
	THEN ARRAY(SELECT d.relation FROM quorate.described d WHERE d.written_in = (SELECT quorate.change_number()))
	ELSE quorate.all_relations() END;

-- At the end of a transaction that has left out the foreign keys.
CREATE FUNCTION quorate.check_changed_foreign_keys() RETURNS void
LANGUAGE plpgsql SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off SET enable_material = off
AS $$
BEGIN
	PERFORM quorate.check_foreign_keys(quorate.changed_relations());
END
$$;

-- It covers the same lines as quorate.definitions_digest(), but reads no relation.  Null: ask that one.
CREATE FUNCTION quorate.quick_digest() RETURNS text
LANGUAGE plpgsql STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off SET enable_seqscan = off
AS $$
BEGIN
	RETURN (
		SELECT encode(sha256(varbit_send(s.lines_hash) ||
			(SELECT textsend(string_agg(line, ' ' ORDER BY line COLLATE "C")) FROM quorate.other_definitions() line)), 'hex')
		FROM quorate.described_sums s);
END
$$;

-- The map for a gateway that has the one with this sum of versions, or 0.  Instead of "relations" it has "changes", and the XOR
-- of all relations' hashes, by which the gateway sees that it has missed none.  It may also be the plain map.
-- It lacks "routines" if the gateway has them: "known_routines" is the "routinesHash" of an earlier answer.
CREATE FUNCTION quorate.map_changes(since bigint, known_routines text) RETURNS jsonb
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET jit = off SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
AS $$
DECLARE
	routines text := quorate.routines_hash();
BEGIN
	RETURN coalesce((
		SELECT CASE routines WHEN known_routines THEN quorate.describe_layout() ELSE quorate.describe_database() END
			|| jsonb_build_object('routinesHash', routines, 'hash', s.entry_hash, 'changes', (
			SELECT coalesce(jsonb_agg(jsonb_build_object('id', d.relation::bigint, 'hash', d.entry_hash, 'relation', d.entry)), '[]')
			FROM quorate.described d WHERE d.written_in > since AND d.written_in <= (SELECT quorate.change_number())))
		FROM quorate.described_sums s), quorate.map());
END
$$;

CREATE FUNCTION quorate.map_since(since bigint) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN quorate.map_changes(since, NULL);

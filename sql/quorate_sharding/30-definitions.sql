/*
 * Definitions.  extension/src/sharding/ddl/definitions.c calls these as a superuser,
 * with a safe search path, after it has checked who asks.  A function with a
 * "scope" looks only at those relations: see 42-changes.sql.
 */

CREATE FUNCTION quorate.require_empty(relation regclass) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.check_not_materialized(relation);
	IF NOT quorate.claim_table(relation) THEN
		RAISE feature_not_supported USING MESSAGE = format('cannot move the rows of %s to other shards', relation),
			HINT = 'Use "quorate move". Or give the table its place while it is empty, and then load it.';
	END IF;
END
$$;

-- A key becomes NOT NULL unless it is to stay "nullable".
CREATE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text, nullable boolean DEFAULT false) RETURNS void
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
	-- Its valid foreign keys are validated again in a new place, and may be near there.
	DELETE FROM quorate.far_keys f WHERE target IN (f.relation, f.parent) AND r.key_name IS DISTINCT FROM coalesce(key_name, '')
		AND NOT EXISTS (SELECT FROM pg_constraint c WHERE (c.conrelid, c.confrelid, c.conkey) = (f.relation, f.parent, f.columns) AND NOT c.convalidated);
	PERFORM quorate.update_guards(ARRAY[target::oid]);
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name, nullable) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE FUNCTION quorate.set_argument(target regprocedure, argument text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	a record;
BEGIN
	-- A domain with a length or a precision would change the value after it is routed.
	SELECT x.position, CASE (quorate.base_of(x.type)).modifier WHEN -1 THEN quorate.key_type(x.type, 0) END AS key_type INTO a
	FROM quorate.arguments(target) x WHERE argument IN (nullif(x.name, ''), '$' || x.position + 1);
	IF a.key_type IS NULL AND argument IS NOT NULL THEN
		RAISE invalid_parameter_value USING MESSAGE = format('%s has no argument "%s" that could be a key', target, argument),
			HINT = 'Name an input of an integer type, text, uuid, date or a timestamp, or give its number as $1. For a trigger function, or one that does the same on all shards, give NULL.';
	END IF;
	DELETE FROM quorate.functions f WHERE f.function = target;
	INSERT INTO quorate.functions VALUES (target, a.position, a.key_type);
END
$$;

CREATE FUNCTION quorate.set_place(target regnamespace, shard text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.shards s WHERE s.name = shard) THEN
		RAISE undefined_object USING MESSAGE = format('there is no shard "%s"', shard);
	END IF;
	DELETE FROM quorate.schemas s WHERE s.schema = target;
	INSERT INTO quorate.schemas VALUES (target, shard);
END
$$;

-- A pooled connection may be older than ALTER DATABASE, and on each shard of another age.
CREATE FUNCTION quorate.shard_by() RETURNS text
LANGUAGE SQL STABLE
RETURN coalesce(
	(SELECT setting FROM pg_settings WHERE name = 'quorate.shard_by' AND source NOT IN ('default', 'database')),
	(SELECT substr(c, length('quorate.shard_by=') + 1)
		FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) c
		WHERE d.datname = current_database() AND s.setrole = 0 AND starts_with(c, 'quorate.shard_by=')));

-- Before a query fills a new table with these columns.
CREATE FUNCTION quorate.check_stays_home(target oid, columns text[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	place name := (SELECT s.place FROM quorate.schemas s WHERE s.schema = target);
BEGIN
	IF coalesce(place <> (SELECT h.home FROM quorate.shard h), quorate.shard_by() = ANY (columns)) THEN
		RAISE feature_not_supported USING MESSAGE = 'a query can fill a new table only if its rows are at home',
			DETAIL = coalesce('Its schema is on shard "' || place || '".', format('"quorate.shard_by" would shard it by "%s".', quorate.shard_by())),
			HINT = 'Use CREATE TABLE ... AS ... WITH NO DATA, then INSERT ... SELECT.';
	END IF;
END
$$;

CREATE FUNCTION quorate.update_map(created oid[], scope oid[] DEFAULT quorate.all_relations()) RETURNS void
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

-- Only a view whose query has changed, or a name or column of what it uses, is written again.
CREATE FUNCTION quorate.update_views(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE SQL SET standard_conforming_strings = on
BEGIN ATOMIC
	DELETE FROM quorate.views v
	WHERE v.view = ANY (scope) AND NOT EXISTS (SELECT FROM quorate.user_relations u WHERE u.oid = v.view AND u.relkind IN ('v', 'm'));
	MERGE INTO quorate.views v
	USING (
		SELECT w.ev_class AS view, sha256(textsend(w.ev_action::text || (
			SELECT string_agg(concat((pg_identify_object(u.refclassid, u.refobjid, 0)).identity,
				ARRAY(SELECT a.attname FROM pg_attribute a
					WHERE u.refclassid = 'pg_class'::regclass AND a.attrelid = u.refobjid AND a.attnum > 0 ORDER BY a.attnum)),
				' ' ORDER BY u.refclassid, u.refobjid)
			FROM (SELECT DISTINCT d.refclassid, d.refobjid FROM pg_depend d
				WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid) u))) AS source
		FROM pg_rewrite w JOIN pg_class c ON c.oid = w.ev_class JOIN quorate.user_schemas n ON n.oid = c.relnamespace
		WHERE w.ev_class = ANY (scope) AND c.relkind IN ('v', 'm') AND w.ev_type = '1') now ON now.view = v.view
	WHEN MATCHED AND now.source <> v.source THEN UPDATE SET source = now.source, definition = pg_get_viewdef(now.view)
	WHEN NOT MATCHED THEN INSERT VALUES (now.view, now.source, pg_get_viewdef(now.view));
END;

/*
 * The guard of a sharded table refuses a row whose key belongs to another shard.
 * It is an internal trigger, like those of foreign keys, so that pg_dump and
 * schema tools see only what the application has defined.  Its condition does
 * the work: a row in the right place queues no event.  See also
 * extension/src/sharding/placement/rows.c.
 *
 * Version 1.0 had a constraint instead, and changed the defaults of serial
 * columns.  Taking those back needs a lock, so a table may have them for a while.
 */

-- Only tables that have rows themselves.
CREATE VIEW quorate.wanted_guards AS
	SELECT t.relation::oid, t.key FROM quorate.tables t
	WHERE t.kind = 'sharded' AND (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = t.relation)
		AND (SELECT NOT a.attisdropped FROM pg_attribute a WHERE a.attrelid = t.relation AND a.attnum = t.key);

CREATE FUNCTION quorate.refuse_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE check_violation USING MESSAGE = format('new row for relation "%s" violates check constraint "quorate_here"', TG_TABLE_NAME),
		DETAIL = 'Its key belongs to another shard.', SCHEMA = TG_TABLE_SCHEMA, TABLE = TG_TABLE_NAME, CONSTRAINT = 'quorate_here';
END
$$;

CREATE VIEW quorate.guards AS
	SELECT g.oid, g.tgrelid AS relation, g.tgname AS name, substring(g.tgqual::text FROM ':varattno ([0-9]+) ')::smallint AS key
	FROM pg_trigger g WHERE g.tgfoid = 'quorate.refuse_row()'::regprocedure AND g.tgisinternal;

-- Those of version 1.0.  By the stored expression, because pg_get_constraintdef() would lock the table.
CREATE VIEW quorate.guard_constraints AS
	SELECT c.conrelid AS relation, c.conkey[2] AS key, c.convalidated AS is_valid, c.coninhcount > 0 AS is_inherited
	FROM pg_constraint c
	WHERE c.contypid = 0 AND c.conname = 'quorate_here' AND c.conbin::text ~
		format('^[{]FUNCEXPR :funcid %s [^{]*[{]VAR :varno 1 :varattno -6 [^{]*[{]VAR [^{]*$', 'quorate.here(oid, anyelement)'::regprocedure::oid);

CREATE FUNCTION quorate.has_guard(relation regclass, key smallint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM quorate.guards g WHERE g.relation = has_guard.relation AND g.key = has_guard.key)
	OR EXISTS (SELECT FROM quorate.guard_constraints c WHERE c.relation = has_guard.relation AND c.key = has_guard.key AND c.is_valid);

-- Makes a new trigger of ours internal.  It then fires whatever "session_replication_role" is, and goes with a column that it uses.
CREATE FUNCTION quorate.hide_trigger(target regclass, name name) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded(format($$
	WITH hidden AS (UPDATE pg_trigger SET tgisinternal = true WHERE tgrelid = %1$s AND tgname = %2$L RETURNING tableoid, oid)
	UPDATE pg_depend d SET deptype = 'a' FROM hidden h WHERE (d.classid, d.objid) = (h.tableoid, h.oid) AND d.refobjsubid > 0;
	ALTER TABLE ONLY %3$s ENABLE ALWAYS TRIGGER %2$I$$, target::oid, name, target));

-- Before a key gets another type or column.  The caller has locked the tables, and answers for the rows that they have afterwards.
CREATE FUNCTION quorate.drop_guards(scope oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, g.relation::regclass)) FROM quorate.guards g WHERE g.relation = ANY (scope);
	PERFORM quorate.unguarded(format('DROP TRIGGER %I ON %s', g.name, g.relation::regclass)) FROM quorate.null_guards g WHERE g.relation = ANY (scope);
END
$$;

-- After each definition, so no statement leaves a guard dropped or disabled.  Its name makes it fire before those of foreign keys.
CREATE FUNCTION quorate.update_guards(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT g.relation FROM quorate.guards g
		WHERE g.relation = ANY (scope) AND g.key IS DISTINCT FROM (SELECT w.key FROM quorate.wanted_guards w WHERE w.relation = g.relation)
	LOOP
		PERFORM quorate.drop_guards(ARRAY[r.relation]);
	END LOOP;
	FOR r IN
		SELECT w.relation::regclass, (SELECT a.attname FROM pg_attribute a WHERE a.attrelid = w.relation AND a.attnum = w.key) AS key
		FROM quorate.wanted_guards w WHERE w.relation = ANY (scope) AND NOT quorate.has_guard(w.relation, w.key)
	LOOP
		PERFORM quorate.unguarded(format('CREATE TRIGGER "Quorate_ConstraintTrigger_here" AFTER INSERT OR UPDATE ON %s FOR EACH ROW '
			'WHEN (NOT quorate.here(NEW.tableoid, NEW.%I)) EXECUTE FUNCTION quorate.refuse_row()', r.relation, r.key));
		PERFORM quorate.hide_trigger(r.relation, 'Quorate_ConstraintTrigger_here');
	END LOOP;
	PERFORM quorate.unguarded(format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER %I', g.tgrelid::regclass, g.tgname))
	FROM pg_trigger g
	WHERE g.tgrelid = ANY (scope) AND g.tgisinternal AND g.tgenabled <> 'A' AND g.tgfoid >= 16384
		AND (SELECT p.pronamespace = 'quorate'::regnamespace FROM pg_proc p WHERE p.oid = g.tgfoid);
END
$$;

CREATE VIEW quorate.changed_defaults AS
	SELECT d.adrelid AS relation, d.adnum, quorate.serial_sequence(d) AS sequence FROM pg_attrdef d
	WHERE strpos(d.adbin::text, ':funcid ' || 'quorate.next_id(regclass)'::regprocedure::oid || ' ') > 0 AND quorate.serial_sequence(d) IS NOT NULL;

-- Gives serial columns their own defaults back.
CREATE FUNCTION quorate.update_defaults(scope oid[] DEFAULT quorate.all_relations()) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.unguarded(format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT nextval(%L::regclass)', d.relation::regclass, a.attname, d.sequence))
	FROM quorate.changed_defaults d JOIN pg_attribute a ON a.attrelid = d.relation AND a.attnum = d.adnum WHERE d.relation = ANY (scope);
END
$$;

CREATE VIEW quorate.unlogged_tables AS
	SELECT t.relation::oid FROM quorate.tables t
	WHERE t.kind = 'sharded' AND (SELECT c.relkind = 'r' AND c.relpersistence = 'u' FROM pg_class c WHERE c.oid = t.relation);

-- A crash or a failover empties an unlogged table on one shard, and the others would keep their rows.  So sharded tables
-- are logged.  PostgreSQL demands that a table's parents are logged first.  They are sharded too, but may come later or
-- refer to each other in a circle, so its foreign keys to them are hidden for that one statement.
-- A publication of its schema or of all tables has a logged table, which then needs a replica identity for UPDATE and DELETE.
CREATE FUNCTION quorate.make_logged(target regclass) RETURNS void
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

-- An earlier release has left these unlogged, and they stay so: as logged tables they would join a publication, whose
-- subscribers lack them and would stop.
CREATE FUNCTION quorate.stays_unlogged(target oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (SELECT FROM pg_publication p WHERE p.puballtables) OR EXISTS (
	SELECT FROM pg_class c WHERE c.oid = ANY (target || ARRAY(SELECT a.relid::oid FROM pg_partition_ancestors(target) a))
		AND (c.relnamespace IN (SELECT n.pnnspid FROM pg_publication_namespace n) OR c.oid IN (SELECT r.prrelid FROM pg_publication_rel r)));

-- Takes back what version 1.0 has put on a table, or its dump, and makes a sharded table logged.  The map and the digest stay as they are, so each shard does it by itself.
CREATE FUNCTION quorate.convert_table(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	family oid[];
BEGIN
	IF EXISTS (SELECT FROM quorate.guard_constraints c WHERE c.relation = target AND NOT c.is_inherited) THEN
		PERFORM quorate.unguarded(format('LOCK %s', target));
		family := ARRAY(
			WITH RECURSIVE f (member) AS (SELECT target::oid UNION SELECT i.inhrelid FROM f JOIN pg_inherits i ON i.inhparent = f.member) TABLE f);
		PERFORM quorate.unguarded(format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS quorate_here', target));
		PERFORM quorate.update_guards(family);
	END IF;
	PERFORM quorate.update_defaults(ARRAY[target::oid]);
	PERFORM quorate.make_logged(target) WHERE NOT quorate.stays_unlogged(target);
END
$$;

-- For the update, and then for the sidecar.
CREATE FUNCTION quorate.unconverted_tables() RETURNS SETOF regclass
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT c.oid::regclass FROM pg_class c JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p') AND c.oid IN (
		SELECT g.relation FROM quorate.guard_constraints g WHERE NOT g.is_inherited UNION SELECT d.relation FROM quorate.changed_defaults d
		UNION SELECT u.relation FROM quorate.unlogged_tables u WHERE NOT quorate.stays_unlogged(u.relation));
END;

/*
 * Guards
 */

-- All that a materialised table relies on, in words.  It takes no lock on a user's table.
-- A statement that computes a column anew, of which no stream hears, also gives its expression or key a new id.
CREATE FUNCTION quorate.facts_of(m quorate.materialized) RETURNS SETOF text
LANGUAGE SQL STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off
BEGIN ATOMIC
	WITH RECURSIVE tables (name) AS (SELECT quorate.with_children((m).source) UNION SELECT (m).target),
	used (catalog, object, part) AS (
		SELECT w.tableoid, w.oid, 0 FROM pg_rewrite w WHERE w.ev_class = (m).query
		UNION SELECT 'pg_class'::regclass::oid, t.name::oid, 0 FROM tables t
		UNION SELECT d.refclassid, d.refobjid, d.refobjsubid
		FROM pg_depend d JOIN used u ON (d.classid, d.objid, d.objsubid) = (u.catalog, u.object, u.part))
	SELECT format('there is the %s', pg_describe_object(u.catalog, u.object, u.part)) FROM used u WHERE u.catalog <> 'pg_rewrite'::regclass
	UNION ALL SELECT format('%s has the label %L', e.enumtypid::regtype, e.enumlabel)
		FROM used u JOIN pg_enum e ON ('pg_type'::regclass, e.enumtypid) = (u.catalog, u.object)
	UNION ALL SELECT format('%s %s', t.name, f.fact) FROM tables t JOIN pg_class c ON c.oid = t.name, LATERAL (
		SELECT 'is logged' WHERE c.relpersistence = 'p'
		UNION ALL SELECT 'has REPLICA IDENTITY FULL' WHERE c.relreplident = 'f'
		UNION ALL SELECT 'has no row security' WHERE NOT c.relrowsecurity AND t.name <> (m).target
		UNION ALL SELECT format('has the same owner as %s', (m).target) FROM pg_class o WHERE o.oid = (m).target AND o.relowner = c.relowner
		UNION ALL SELECT format('has %s partitions or children', count(*)) FROM pg_inherits i WHERE i.inhparent = c.oid
		UNION ALL SELECT 'has no virtual column'
			WHERE NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 'v' AND NOT a.attisdropped)
		UNION ALL SELECT format('generates "%s" by its present expression (%s)', a.attname, d.oid)
			FROM pg_attribute a JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
			WHERE a.attrelid = c.oid AND a.attgenerated <> ''
				AND (t.name = (m).target OR (m).definition->'reads' @> jsonb_build_array(jsonb_build_object('name', a.attname)))
		UNION ALL SELECT format('has no nulls in "%s"', a.attname)
			FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attname = (m).definition->>'keyInSource' AND a.attnotnull
		UNION ALL SELECT format('has its present primary key (%s)', k.oid)
			FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'p' AND NOT k.condeferrable
		UNION ALL SELECT format('has the trigger %s as it was made (%s, %s, %s)', g.tgname, g.tgfoid::regproc, g.tgtype, g.tgenabled)
			FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname = 'quorate_' || (m).id AND g.tgqual IS NULL
		UNION ALL SELECT format('has the index %s', x.relname)
			FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND x.relname = 'quorate_' || (m).id
		UNION ALL SELECT format('is in the publication %s', p.pubname)
			FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid WHERE r.prrelid = c.oid AND p.pubname = 'quorate_' || (m).id) f (fact)
	UNION ALL SELECT format('%s has %s %s', (m).target, f.number, f.things) FROM (
		SELECT 'columns', count(*) FROM pg_attribute a WHERE a.attrelid = (m).target AND a.attnum > 0
		UNION ALL SELECT 'NOT NULL columns', count(*) FROM pg_attribute a WHERE a.attrelid = (m).target AND a.attnum > 0 AND a.attnotnull
		UNION ALL SELECT 'parents', count(*) FROM pg_inherits i WHERE i.inhrelid = (m).target
		UNION ALL SELECT 'constraints', count(*) FROM pg_constraint k WHERE k.conrelid = (m).target
		UNION ALL SELECT 'unique indexes', count(*) FROM pg_index i WHERE i.indrelid = (m).target AND i.indisunique AND i.indisvalid
		UNION ALL SELECT 'triggers', count(*) FROM pg_trigger g WHERE g.tgrelid = (m).target
		UNION ALL SELECT 'rules', count(*) FROM pg_rewrite w WHERE w.ev_class = (m).target) f (things, number);
END;

-- The facts take milliseconds to find, and applications make and drop temporary tables all the time.
CREATE FUNCTION quorate.is_harmless(event text, tag text) RETURNS boolean
LANGUAGE plpgsql STABLE
AS $$
BEGIN
	IF event = 'sql_drop' THEN
		RETURN NOT EXISTS (SELECT FROM pg_event_trigger_dropped_objects() o WHERE NOT o.is_temporary AND (o.original OR o.normal));
	ELSIF tag IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE INDEX') THEN
		RETURN NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() c
			WHERE c.schema_name IS DISTINCT FROM 'pg_temp' OR EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = c.objid));
	END IF;
	-- The other event has seen it.
	RETURN tag = 'DROP TABLE';
END
$$;

-- It looks at the catalogs, so it doesn't matter by which statement a fact would end.
CREATE FUNCTION quorate.check_facts() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	r record;
BEGIN
	IF quorate.is_harmless(TG_EVENT, TG_TAG) THEN
		RETURN;
	END IF;
	-- An old snapshot may lack a materialised table.  Then this lock fails.
	IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
		PERFORM FROM quorate.materialized_count FOR SHARE;
		IF NOT FOUND THEN
			RAISE serialization_failure USING MESSAGE = 'a materialised table was made after the snapshot was taken',
				HINT = 'Repeat the transaction.';
		END IF;
	END IF;
	FOR r IN
		SELECT m.definition->'target'->>'name' AS name, f.fact FROM quorate.materialized m, LATERAL (
			SELECT unnest(m.facts) EXCEPT SELECT quorate.facts_of(m)) f (fact)
		ORDER BY 1, array_position(m.facts, f.fact)
	LOOP
		RAISE object_in_use USING MESSAGE = format('this change would break the materialised table "%s"', r.name),
			DETAIL = format('It relies on this: %s.', r.fact),
			HINT = 'Cancel its workflow first, which drops that table. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

CREATE EVENT TRIGGER quorate_check_facts ON ddl_command_end EXECUTE FUNCTION quorate.check_facts();
ALTER EVENT TRIGGER quorate_check_facts ENABLE ALWAYS;
CREATE EVENT TRIGGER quorate_check_drop ON sql_drop WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION quorate.check_facts();
ALTER EVENT TRIGGER quorate_check_drop ENABLE ALWAYS;

-- The arguments: the workflow's ledger, the refusal and a hint.  A restored dump has the triggers, but no ledger.
-- A stream takes the role of the table's owner, so the session's user counts.
CREATE FUNCTION quorate.guard_materialized() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF to_regclass(TG_ARGV[0]) IS NULL OR current_setting('quorate_stream.applying', true) = 'on'
		AND (SELECT rolsuper FROM pg_roles WHERE rolname = session_user) THEN
		RETURN NULL;
	END IF;
	RAISE object_in_use USING MESSAGE = TG_ARGV[1], HINT = TG_ARGV[2];
END
$$;

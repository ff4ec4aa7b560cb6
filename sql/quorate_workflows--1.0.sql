/* sql/quorate_workflows--1.0.sql */

-- complain if script is sourced in psql, rather than via CREATE EXTENSION
\echo Use "CREATE EXTENSION quorate_workflows" to load this file. \quit

-- Only for superusers.  The leader's materializer reads the records, and works on them: docs/workflows.md.

DO $$
BEGIN
	IF current_database() <> 'postgres' THEN
		RAISE feature_not_supported USING MESSAGE = 'workflows are kept in the database "postgres"',
			HINT = 'Connect to that database, on home if there are shards.';
	END IF;
END
$$;

-- A wish may hold a password, and makes a superuser act.  Row security keeps pg_read_all_data and pg_write_all_data
-- out, and the check also a writer with BYPASSRLS.
-- 10 is the first superuser.  "is_superuser" would stay on while ANALYZE runs a function as a table's owner.
CREATE TABLE quorate.workflow_records (
	name text PRIMARY KEY CHECK (pg_has_role(10::oid, 'USAGE')),
	id text NOT NULL UNIQUE DEFAULT right(gen_random_uuid()::text, 12),
	kind text NOT NULL,
	-- For people.
	summary text NOT NULL,
	wish jsonb NOT NULL,
	-- A restored copy of the cluster has another one, and must leave the original's sources alone.  Those of a materialised table are its own.
	identifier bigint NOT NULL DEFAULT (pg_control_system()).system_identifier,
	started_at timestamptz NOT NULL DEFAULT now(),
	most_bytes_per_second bigint,
	spares_sources boolean NOT NULL DEFAULT false,

	-- Written by the highest turn: see sharding/src/workflow.ts.
	turn integer NOT NULL DEFAULT 0,
	state text NOT NULL DEFAULT 'preparing',
	compared text,
	serving text NOT NULL DEFAULT 'old',
	comparison jsonb,
	progress jsonb NOT NULL DEFAULT '{}',
	problem text,
	-- From the beginning of a turn until its streams have caught up: the targets may lack what has committed since then.
	behind_since timestamptz,
	-- Why a stream has given up its slot, until its targets are emptied.
	lost text,
	-- The last time that they were: {"at": ..., "why": ...}.
	copied_again jsonb,
	pause_ms integer,
	notes text[] NOT NULL DEFAULT '{}',

	-- The last order stands until the answer has its number.
	order_number integer NOT NULL DEFAULT 0,
	order_kind text,
	order_options jsonb,
	order_until timestamptz,
	answer_number integer NOT NULL DEFAULT 0,
	answer_done boolean,
	answer text);
ALTER TABLE quorate.workflow_records ENABLE ROW LEVEL SECURITY;

-- Default privileges must not let anybody truncate it, or add a trigger, which would run as a superuser.
DO $$
DECLARE
	grantee text;
BEGIN
	FOR grantee IN
		SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END FROM pg_class c, aclexplode(c.relacl) a
		WHERE c.oid = 'quorate.workflow_records'::regclass AND a.grantee <> c.relowner GROUP BY a.grantee
	LOOP
		EXECUTE 'REVOKE ALL ON quorate.workflow_records FROM ' || grantee;
	END LOOP;
END
$$;

CREATE VIEW quorate.workflows WITH (security_invoker) AS
	SELECT name, kind, summary, state, serving,
		CASE WHEN order_number > answer_number THEN order_kind END AS asked_to,
		progress->>'doing' AS doing,
		(progress->'copiedBytes')::bigint AS copied_bytes,
		(progress->'totalBytes')::bigint AS total_bytes,
		(progress->'bytesPerSecond')::bigint AS bytes_per_second,
		most_bytes_per_second,
		spares_sources,
		(progress->'secondsLeft')::integer AS seconds_left,
		(progress->'changesPerSecond')::integer AS changes_per_second,
		CASE WHEN state IN ('following', 'switched') AND behind_since IS NOT NULL THEN floor(extract(epoch FROM now() - behind_since))::integer
			ELSE (progress->'lagSeconds')::integer END AS lag_seconds,
		compared, comparison, pause_ms,
		CASE WHEN identifier = (pg_control_system()).system_identifier OR kind = 'materialize' OR state IN ('complete', 'cancelled') THEN problem
			ELSE 'it belongs to the cluster from whose backup this one was made, and does not run here' END AS problem,
		notes, started_at, wish @> '{"isOneWay": true}' AS one_way, copied_again
	FROM quorate.workflow_records;

-- Advisory locks that only superusers and gateways can take.  The first lasts for the session.
CREATE FUNCTION quorate.workflow_lock(key1 integer, key2 integer) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_workflow_lock';

CREATE FUNCTION quorate.try_workflow_lock_shared(key1 integer, key2 integer, for_session boolean) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_try_workflow_lock_shared';

-- A name is free again when its workflow has ended.
CREATE FUNCTION quorate.start_workflow(name text, kind text, summary text, wish jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF name !~ '^[[:alnum:]_][[:alnum:]_.-]{0,99}$' THEN
		RAISE invalid_name USING MESSAGE = format('"%s" cannot be the name of a workflow', name),
			HINT = 'Use at most 100 letters, digits, "_", "." and "-".';
	END IF;
	DELETE FROM quorate.workflow_records r WHERE r.name = start_workflow.name AND r.state IN ('complete', 'cancelled');
	INSERT INTO quorate.workflow_records (name, kind, summary, wish) VALUES (name, kind, summary, wish) ON CONFLICT DO NOTHING;
	IF NOT FOUND THEN
		RAISE duplicate_object USING MESSAGE = format('the workflow "%s" is under way', name),
			HINT = 'Complete or cancel it first, or choose another name.';
	END IF;
	NOTIFY quorate_workflows;
	RETURN name;
END
$$;

-- "complete" and "cancel" replace an order that stands.  The runner checks again: it knows for sure which side serves.
CREATE FUNCTION quorate.check_order(name text, kind text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	w quorate.workflow_records;
	refusal text;
BEGIN
	IF kind NOT IN ('compare', 'switch', 'reverse', 'complete', 'cancel') THEN
		RAISE invalid_parameter_value USING MESSAGE = format('a workflow has no order "%s"', kind);
	END IF;
	SELECT * INTO w FROM quorate.workflow_records r WHERE r.name = check_order.name FOR UPDATE;
	IF NOT FOUND THEN
		RAISE undefined_object USING MESSAGE = format('there is no workflow "%s"', name);
	END IF;
	refusal := CASE
		WHEN w.state IN ('complete', 'cancelled') THEN 'it is ' || w.state
		WHEN w.identifier <> (pg_control_system()).system_identifier AND w.kind <> 'materialize'
			THEN 'it belongs to the cluster from whose backup this one was made'
		WHEN w.kind = 'materialize' AND kind IN ('switch', 'reverse', 'complete')
			THEN 'it keeps a materialised table up to date for ever, and has no sides. Only "cancel" ends it, and drops that table'
		WHEN w.state = 'completing' THEN CASE WHEN kind <> 'complete' THEN 'it is being completed' END
		WHEN w.state = 'cancelling' THEN CASE WHEN kind <> 'cancel' THEN 'it is being cancelled' END
		WHEN kind = 'complete' AND w.serving = 'old' AND w.order_number = w.answer_number
			THEN 'it is not switched: switch first, or cancel it'
		WHEN kind = 'cancel' AND w.serving = 'new' AND w.order_number = w.answer_number
			THEN 'it is switched, so the new side has the application''s writes: reverse it first, or complete it'
		WHEN kind IN ('complete', 'cancel') THEN NULL
		WHEN kind <> 'switch' AND w.serving = 'new' AND w.wish @> '{"isOneWay": true}'
			THEN 'it goes one way, so the old side gets no changes: complete it'
		WHEN w.state NOT IN ('following', 'switched') THEN format('it is still %s: wait until it follows', w.state)
		WHEN w.order_number > w.answer_number AND (w.order_kind, w.order_until < now()) NOT IN (('switch', true), ('reverse', true))
			THEN format('it has been asked to %s, and has not finished that', w.order_kind)
		END;
	IF refusal IS NOT NULL THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot %s the workflow "%s": %s', kind, name, refusal);
	END IF;
END
$$;

-- Returns the order's number.
CREATE FUNCTION quorate.order_workflow(name text, kind text, options jsonb DEFAULT '{}') RETURNS integer
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
AS $$
	SELECT quorate.check_order(name, kind);
	NOTIFY quorate_workflows;
	UPDATE quorate.workflow_records r
	SET order_number = r.order_number + 1, order_kind = order_workflow.kind, order_options = jsonb_strip_nulls(options),
		order_until = now() + interval '5 minutes'
	WHERE r.name = order_workflow.name
	RETURNING r.order_number;
$$;

-- It commits, so it can set no search path.
CREATE PROCEDURE quorate.ask_workflow(name text, kind text, options jsonb)
LANGUAGE plpgsql
AS $$
DECLARE
	number integer := quorate.order_workflow(name, kind, options);
	w quorate.workflow_records;
	told text;
BEGIN
	LOOP
		COMMIT;
		PERFORM pg_catalog.pg_sleep(0.1);
		SELECT * INTO STRICT w FROM quorate.workflow_records r WHERE r.name = ask_workflow.name;
		EXIT WHEN w.answer_number = number;
		IF w.order_number > number THEN
			RAISE query_canceled USING MESSAGE = pg_catalog.format('the workflow was asked to %s meanwhile', w.order_kind);
		END IF;
		IF w.problem IS DISTINCT FROM told AND w.problem IS NOT NULL THEN
			RAISE WARNING '%', w.problem;
		END IF;
		told := w.problem;
	END LOOP;
	IF NOT w.answer_done THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = w.answer;
	END IF;
	RAISE NOTICE '%', w.answer;
END
$$;

-- Limits what all copies of a workflow read in a second, such as '20MB'.  Null: no limit.
-- 'auto': a copy slows down while the commits of its source are late.
CREATE FUNCTION quorate.throttle_workflow(name text, most text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	bytes bigint := pg_size_bytes(nullif(most, 'auto'));
BEGIN
	-- A chunk holds its snapshot until it ends.
	IF bytes < 1 << 20 THEN
		RAISE invalid_parameter_value USING MESSAGE = format('%s in a second is too little', most), HINT = 'Allow at least 1MB.';
	END IF;
	UPDATE quorate.workflow_records r SET most_bytes_per_second = bytes, spares_sources = (most = 'auto') IS TRUE
	WHERE r.name = throttle_workflow.name AND r.state NOT IN ('complete', 'cancelled');
	IF NOT FOUND THEN
		RAISE undefined_object USING MESSAGE = format('no workflow "%s" is under way', name);
	END IF;
	NOTIFY quorate_workflows;
END
$$;

-- For the old server of an import.  Sessions that exist go on.
CREATE FUNCTION quorate.set_import_password(name text, password text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.workflow_records r
	SET wish = r.wish || jsonb_build_object('secret',
		jsonb_strip_nulls(coalesce(r.wish->'secret', '{}') || jsonb_build_object('password', password)))
	WHERE r.name = set_import_password.name AND r.kind = 'import' AND r.state NOT IN ('complete', 'cancelled');
	IF NOT FOUND THEN
		RAISE undefined_object USING MESSAGE = format('no import "%s" is under way', name);
	END IF;
	NOTIFY quorate_workflows;
END
$$;

CREATE PROCEDURE quorate.compare_workflow(name text)
LANGUAGE plpgsql AS $$ BEGIN CALL quorate.ask_workflow(name, 'compare', '{}'); END $$;

CREATE FUNCTION quorate.switch_options(most_pause interval, cancel_after interval, uncompared boolean) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN jsonb_build_object('mostPauseMs', 1000 * extract(epoch FROM most_pause),
	'cancelAfterMs', 1000 * extract(epoch FROM cancel_after), 'uncompared', uncompared);

CREATE PROCEDURE quorate.switch_workflow(name text,
	most_pause interval DEFAULT NULL, cancel_after interval DEFAULT NULL, uncompared boolean DEFAULT false)
LANGUAGE plpgsql
AS $$ BEGIN CALL quorate.ask_workflow(name, 'switch', quorate.switch_options(most_pause, cancel_after, uncompared)); END $$;

CREATE PROCEDURE quorate.reverse_workflow(name text,
	most_pause interval DEFAULT NULL, cancel_after interval DEFAULT NULL, uncompared boolean DEFAULT false)
LANGUAGE plpgsql
AS $$ BEGIN CALL quorate.ask_workflow(name, 'reverse', quorate.switch_options(most_pause, cancel_after, uncompared)); END $$;

CREATE PROCEDURE quorate.complete_workflow(name text, force boolean DEFAULT false)
LANGUAGE plpgsql
AS $$ BEGIN CALL quorate.ask_workflow(name, 'complete', pg_catalog.jsonb_build_object('force', force)); END $$;

CREATE PROCEDURE quorate.cancel_workflow(name text, force boolean DEFAULT false)
LANGUAGE plpgsql
AS $$ BEGIN CALL quorate.ask_workflow(name, 'cancel', pg_catalog.jsonb_build_object('force', force)); END $$;

-- "tables": for each name {"key": COLUMN}, {"to": SHARD} or {"reference": true}.  quorate.plan_move() checks them in their database.
CREATE FUNCTION quorate.move_tables(database text, tables jsonb, name text DEFAULT NULL) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT quorate.start_workflow(
		coalesce(name, left('move-' || regexp_replace(min(t.key), '[^[:alnum:]_.-]', '', 'g'), 100), 'move'), 'move',
		format('in %s, %s', database, string_agg(t.key ||
			coalesce(' by ' || (t.value->>'key'), ' to ' || (t.value->>'to'), ' to all shards'), ', ' ORDER BY t.key)),
		jsonb_build_object('database', database, 'tables', tables))
	FROM jsonb_each(tables) t);

-- "changes" and "back": such as 'ALTER COLUMN id TYPE bigint'.  quorate.plan_alter() checks them in the table's database.
CREATE FUNCTION quorate.alter_table(database text, "table" text, changes text[], name text DEFAULT NULL,
	back text[] DEFAULT '{}', one_way boolean DEFAULT false) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN quorate.start_workflow(
	coalesce(name, left('alter-' || regexp_replace("table", '[^[:alnum:]_.-]', '', 'g'), 100)), 'alter',
	format('in %s, %s: %s', database, "table", array_to_string(changes, ', ')),
	jsonb_build_object('database', database, 'table', "table", 'changes', changes, 'back', back, 'isOneWay', one_way));

/*
 * Resharding: docs/resharding.md.  The runner chooses the ranges (sharding/src/ranges.ts).
 */

CREATE FUNCTION quorate.start_reshard(database text, change jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	name text := 'reshard-' || regexp_replace(database COLLATE "C", '[^A-Za-z0-9_.-]', '_', 'g');
	summary text := concat_ws(' ', change->>'action', change->>'shard', change->>'shards', 'into ' || (change->>'into'));
BEGIN
	IF change IS NULL OR jsonb_path_exists(change, 'strict $.** ? (@ == null)') THEN
		RAISE null_value_not_allowed USING MESSAGE = 'the name of a shard cannot be null';
	END IF;
	IF NOT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
			WHERE d.datname = database AND 'quorate.sharded=on' = ANY (s.setconfig)) THEN
		RAISE undefined_object USING MESSAGE = format('there is no sharded database "%s"', database);
	END IF;
	RETURN quorate.start_workflow(name, 'reshard', format('in %s, %s', database, translate(summary, '[]"', '')),
		jsonb_build_object('database', database, 'change', change));
END
$$;

CREATE FUNCTION quorate.split_shard(database text, shard text, into_shards text[]) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'split', 'shard', shard, 'into', into_shards));

CREATE FUNCTION quorate.merge_shards(database text, shards text[], into_shard text) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'merge', 'shards', shards, 'into', into_shard));

-- Null: over all shards.
CREATE FUNCTION quorate.balance_shards(database text, into_shards text[] DEFAULT NULL) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_strip_nulls(jsonb_build_object('action', 'balance', 'into', into_shards)));

-- The workflow checks the query in its database, and shows a refusal as its problem.
CREATE FUNCTION quorate.materialize(database text, "table" text, query text,
	key text DEFAULT NULL, shard text DEFAULT NULL, name text DEFAULT NULL) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN quorate.start_workflow(
	coalesce(name, left('materialize-' || regexp_replace("table", '[^[:alnum:]_.-]', '', 'g'), 100)), 'materialize',
	format('in %s, %s is %s', database, "table", regexp_replace(trim(query), '\s+', ' ', 'g')),
	jsonb_strip_nulls(jsonb_build_object('database', database, 'table', "table", 'query', query, 'key', key, 'shard', shard)));

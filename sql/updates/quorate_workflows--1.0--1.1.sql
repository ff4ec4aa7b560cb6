CREATE OR REPLACE FUNCTION quorate.order_workflow(name text, kind text, options jsonb DEFAULT '{}') RETURNS integer
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
AS $$
	UPDATE quorate.workflow_records r SET answer_number = r.order_number, answer_done = false, answer = 'a forced switch has replaced this order'
	WHERE r.name = order_workflow.name AND r.kind = 'import' AND r.order_number > r.answer_number
		AND r.order_kind IN ('compare', 'switch') AND order_workflow.kind = 'switch' AND options @> '{"force": true}';
	SELECT quorate.check_order(name, kind);
	NOTIFY quorate_workflows;
	UPDATE quorate.workflow_records r
	SET order_number = r.order_number + 1, order_kind = order_workflow.kind, order_options = jsonb_strip_nulls(options),
		order_until = now() + interval '5 minutes'
	WHERE r.name = order_workflow.name
	RETURNING r.order_number;
$$;

CREATE OR REPLACE PROCEDURE quorate.ask_workflow(name text, kind text, options jsonb)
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
	FOREACH told IN ARRAY w.notes LOOP
		RAISE NOTICE '%', told;
	END LOOP;
END
$$;

DROP PROCEDURE quorate.switch_workflow;
CREATE PROCEDURE quorate.switch_workflow(name text,
	most_pause interval DEFAULT NULL, cancel_after interval DEFAULT NULL, uncompared boolean DEFAULT false, force boolean DEFAULT false)
LANGUAGE plpgsql
AS $$
BEGIN
	CALL quorate.ask_workflow(name, 'switch', quorate.switch_options(most_pause, cancel_after, uncompared)
		OPERATOR(pg_catalog.||) pg_catalog.jsonb_build_object('force', force));
END
$$;

CREATE OR REPLACE FUNCTION quorate.start_reshard(database text, change jsonb) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	name text := 'reshard-' || regexp_replace(database COLLATE "C", '[^A-Za-z0-9_.-]', '_', 'g');
	summary text := concat_ws(' ', change->>'action', change->>'shard', change->>'shards', change->>'key', 'into ' || (change->>'into'));
BEGIN
	IF change IS NULL OR jsonb_path_exists(change, 'strict $.** ? (@ == null)') THEN
		RAISE null_value_not_allowed USING MESSAGE = 'a key or the name of a shard cannot be null';
	END IF;
	IF NOT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase
			WHERE d.datname = database AND 'quorate.sharded=on' = ANY (s.setconfig)) THEN
		RAISE undefined_object USING MESSAGE = format('there is no sharded database "%s"', database);
	END IF;
	RETURN quorate.start_workflow(name, 'reshard', format('in %s, %s', database, translate(summary, '[]"', '')),
		jsonb_build_object('database', database, 'change', change));
END
$$;

-- "key_type" is needed if the sharded tables have keys of several types that the text could be.
CREATE FUNCTION quorate.isolate_key(database text, key text, into_shard text, key_type text DEFAULT NULL) RETURNS text
LANGUAGE SQL
RETURN quorate.start_reshard(database, jsonb_build_object('action', 'isolate', 'key', key, 'into', into_shard)
	|| jsonb_strip_nulls(jsonb_build_object('keyType', key_type)));

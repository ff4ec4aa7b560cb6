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
	not_following text;
BEGIN
	IF kind NOT IN ('compare', 'switch', 'reverse', 'complete', 'cancel') THEN
		RAISE invalid_parameter_value USING MESSAGE = format('a workflow has no order "%s"', kind);
	END IF;
	SELECT * INTO w FROM quorate.workflow_records r WHERE r.name = check_order.name FOR UPDATE;
	IF NOT FOUND THEN
		RAISE undefined_object USING MESSAGE = format('there is no workflow "%s"', name);
	END IF;
	-- Frozen text: the last clause is removed where it is quoted (docs/internals/errors-in-code.md).
	not_following := format('it is still %s: wait until it follows', w.state);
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
		WHEN w.state NOT IN ('following', 'switched') THEN not_following
		WHEN w.order_number > w.answer_number AND (w.order_kind, w.order_until < now()) NOT IN (('switch', true), ('reverse', true))
			THEN format('it has been asked to %s, and has not finished that', w.order_kind)
		END;
	IF refusal IS NOT NULL THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot %s the workflow "%s": %s', kind, name, refusal),
			DATATYPE = CASE WHEN refusal = not_following THEN 'quorate:not_following' ELSE 'quorate:refused' END;
	END IF;
END
$$;

-- Returns the order's number.  A forced switch doesn't wait for an order that waits for the old server.
CREATE FUNCTION quorate.order_workflow(name text, kind text, options jsonb DEFAULT '{}') RETURNS integer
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
	FOREACH told IN ARRAY w.notes LOOP
		RAISE NOTICE '%', told;
	END LOOP;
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
	most_pause interval DEFAULT NULL, cancel_after interval DEFAULT NULL, uncompared boolean DEFAULT false, force boolean DEFAULT false)
LANGUAGE plpgsql
AS $$
BEGIN
	CALL quorate.ask_workflow(name, 'switch', quorate.switch_options(most_pause, cancel_after, uncompared)
		OPERATOR(pg_catalog.||) pg_catalog.jsonb_build_object('force', force));
END
$$;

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

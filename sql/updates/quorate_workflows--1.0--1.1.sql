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

-- Updates the extension quorate_workflows from 1.3 to 1.4.

-- The functions below are copied from the topic files by "npm run sql-version update". Don't edit them.

CREATE OR REPLACE FUNCTION quorate.check_order(name text, kind text) RETURNS void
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

-- End of the copied functions.

/*
 * Checks give rows, so that a user hears of all obstacles at once.
 */

-- The parts of an error.
CREATE TYPE quorate.obstacle AS (code text, message text, detail text, hint text);

-- Raises one error for all of them, with the first one's code and message.
CREATE FUNCTION quorate.refuse(obstacles quorate.obstacle[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	o quorate.obstacle := obstacles[1];
BEGIN
	IF cardinality(obstacles) > 1 THEN
		RAISE USING ERRCODE = o.code, MESSAGE = format('%s (the first of %s obstacles)', o.message, cardinality(obstacles)),
			DETAIL = (
				SELECT string_agg(concat_ws(' ', format('%s. %s.', e.ordinality, e.message), e.detail, e.hint), E'\n' ORDER BY e.ordinality)
				FROM unnest(obstacles) WITH ORDINALITY e);
	ELSIF o.detail IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message, DETAIL = o.detail, HINT = coalesce(o.hint, '');
	ELSIF o.hint IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message, HINT = o.hint;
	ELSIF o.code IS NOT NULL THEN
		RAISE USING ERRCODE = o.code, MESSAGE = o.message;
	END IF;
END
$$;

-- PostgreSQL's own trigger functions that look only at their row.  A table's owner could not declare them.
CREATE FUNCTION quorate.is_plain_trigger(function oid) RETURNS boolean
LANGUAGE SQL STABLE
RETURN EXISTS (
	SELECT FROM pg_proc p WHERE p.oid = function AND (
		(p.oid < 10000 AND p.proname IN ('tsvector_update_trigger', 'tsvector_update_trigger_column', 'suppress_redundant_updates_trigger'))
		OR (p.probin, p.prosrc) = ('$libdir/moddatetime', 'moddatetime')));

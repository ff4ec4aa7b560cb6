-- Rules as such; these work without a cluster.
CREATE FUNCTION quorate.validate_rule(
	rule text,
	OUT valid boolean,
	OUT class text,
	OUT at integer,
	OUT message text)
RETURNS record
LANGUAGE C IMMUTABLE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_validate_rule';

CREATE FUNCTION quorate.eval_rule(rule text, nodes text[], flushed pg_lsn[])
RETURNS pg_lsn
LANGUAGE C IMMUTABLE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_eval_rule';

-- The same with an object: {"n1": "0/5000148", ...}
CREATE FUNCTION quorate.eval_rule(rule text, flushed jsonb)
RETURNS pg_lsn
LANGUAGE SQL IMMUTABLE STRICT PARALLEL SAFE
RETURN (
	SELECT quorate.eval_rule(rule,
		coalesce(pg_catalog.array_agg(e.key), '{}'::pg_catalog.text[]),
		coalesce(pg_catalog.array_agg(e.value::pg_catalog.pg_lsn), '{}'::pg_catalog.pg_lsn[]))
	FROM pg_catalog.jsonb_each_text(flushed) AS e);

CREATE FUNCTION quorate.can_fulfil(rule text, nodes text[])
RETURNS boolean
LANGUAGE C IMMUTABLE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_can_fulfil';

CREATE FUNCTION quorate.can_block(rule text, nodes text[])
RETURNS boolean
LANGUAGE C IMMUTABLE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_can_block';

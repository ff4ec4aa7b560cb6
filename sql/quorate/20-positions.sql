-- The commit LSN: on a leader the cohort's, elsewhere as far as it is known here.
CREATE FUNCTION quorate.commit_lsn()
RETURNS pg_lsn
LANGUAGE C VOLATILE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_commit_lsn';

CREATE FUNCTION quorate.term()
RETURNS bigint
LANGUAGE C VOLATILE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_term';

CREATE FUNCTION quorate.is_committed(lsn pg_lsn)
RETURNS boolean
LANGUAGE C VOLATILE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_is_committed';

-- Wait until what was committed up to "lsn" is visible here.
CREATE FUNCTION quorate.wait_for_lsn(lsn pg_lsn, timeout interval DEFAULT '10 s')
RETURNS void
LANGUAGE C VOLATILE STRICT PARALLEL UNSAFE
AS 'MODULE_PATHNAME', 'quorate_sql_wait_for_lsn';

-- How old what is visible here may be at most; NULL if unknown.
CREATE FUNCTION quorate.staleness()
RETURNS interval
LANGUAGE C VOLATILE STRICT PARALLEL SAFE
AS 'MODULE_PATHNAME', 'quorate_sql_staleness';

-- What this session has set and that lasts beyond its transaction.
CREATE FUNCTION quorate.session_settings(OUT name text, OUT value text)
RETURNS SETOF record
LANGUAGE C VOLATILE STRICT ROWS 10 PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_session_settings';

-- What this server is. One row, also where quorate is not enabled.
CREATE FUNCTION quorate.status(
	OUT enabled boolean,
	OUT node_id text,
	OUT state text,
	OUT term bigint,
	OUT fence_term bigint,
	OUT in_recovery boolean,
	OUT leader text,
	OUT commit_lsn pg_lsn,
	OUT flushed_lsn pg_lsn,
	OUT applied_lsn pg_lsn,
	OUT term_start_lsn pg_lsn,
	OUT rule text,
	OUT joint text[],
	OUT ruleset_version bigint,
	OUT waiting integer,
	OUT waits bigint,
	OUT page_waits bigint,
	OUT quiesced boolean,
	OUT self_sufficient boolean)
RETURNS record
LANGUAGE C VOLATILE STRICT PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_status';

CREATE FUNCTION quorate.get_followers(
	OUT node text,
	OUT member boolean,
	OUT pid integer,
	OUT timeline bigint,
	OUT written_lsn pg_lsn,
	OUT flushed_lsn pg_lsn,
	OUT applied_lsn pg_lsn,
	OUT reply_time timestamptz)
RETURNS SETOF record
LANGUAGE C VOLATILE STRICT PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_followers';

-- Who streams from this server.
CREATE VIEW quorate.followers AS
	SELECT f.node, f.member, f.pid, f.timeline,
		f.written_lsn, f.flushed_lsn, f.applied_lsn, f.reply_time
	FROM quorate.get_followers() AS f;

-- The applied ruleset: one row, or none.
CREATE FUNCTION quorate.ruleset(
	OUT version bigint,
	OUT term bigint,
	OUT lsn pg_lsn,
	OUT rule text,
	OUT content text)
RETURNS SETOF record
LANGUAGE C VOLATILE STRICT ROWS 1 PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_ruleset';

-- The rule in force on a leader.
CREATE FUNCTION quorate.rule()
RETURNS text
LANGUAGE C VOLATILE STRICT PARALLEL RESTRICTED
AS 'MODULE_PATHNAME', 'quorate_sql_rule';

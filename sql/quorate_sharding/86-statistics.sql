/*
 * Statistics of all shards.
 */

-- In the place of the functions behind PostgreSQL's statistics views: see extension/src/sharding/statistics/statistics.c.
CREATE FUNCTION quorate.counter_over_shards(function oid, subject oid, of_type anyelement) RETURNS anyelement
LANGUAGE C STABLE PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_counter_over_shards';
CREATE FUNCTION quorate.rows_over_shards(function oid, argument "any") RETURNS SETOF record
LANGUAGE C STABLE PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_rows_over_shards';
CREATE FUNCTION quorate.blockers_over_shards(pid integer) RETURNS integer[]
LANGUAGE C STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_blockers_over_shards';
CREATE FUNCTION quorate.signal_over_shards(function oid, pid integer, timeout bigint) RETURNS boolean
LANGUAGE C STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'quorate_sql_signal_over_shards';
CREATE FUNCTION quorate.reset_over_shards(function oid, first oid, second oid, query bigint, only_extremes boolean) RETURNS timestamptz
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_reset_over_shards';

-- Only for gateways.
CREATE FUNCTION quorate.statistics(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_statistics';

-- These ask about this server's own processes.
ALTER FUNCTION quorate.waits SET quorate_sharding.own_statistics = on;
ALTER FUNCTION quorate.read_copies SET quorate_sharding.own_statistics = on;
ALTER FUNCTION quorate.id_of_branch SET quorate_sharding.own_statistics = on;

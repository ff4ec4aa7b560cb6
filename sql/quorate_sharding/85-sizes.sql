/*
 * Sizes and load, see extension/src/sharding/statistics/sizes.c and load.c
 */

-- In the place of pg_table_size() and its kin.  "fork" counts only for pg_relation_size().
CREATE FUNCTION quorate.size_over_shards(function oid, subject "any", fork text) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_size_over_shards';

-- Only for gateways.
CREATE FUNCTION quorate.sizes(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_sizes';

-- Watches this server's statements on sharded tables for that time.  Each row stands for "weight" of them.
CREATE FUNCTION quorate.sample_keys(milliseconds integer, OUT database oid, OUT hash bigint, OUT key text, OUT microseconds bigint, OUT weight float8)
RETURNS SETOF record
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_sample_keys';

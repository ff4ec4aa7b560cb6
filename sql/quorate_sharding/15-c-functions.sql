/*
 * Functions in C
 */

CREATE FUNCTION quorate.shard_table("table" regclass, key text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_shard_table';

CREATE FUNCTION quorate.reference_table("table" regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_reference_table';

CREATE FUNCTION quorate.shard_function(function regprocedure, argument text) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_shard_function';

CREATE FUNCTION quorate.unshard_function(function regprocedure) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_unshard_function';

CREATE FUNCTION quorate.place_schema(name text, shard text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_place_schema';

CREATE FUNCTION quorate.here("table" oid, key anyelement) RETURNS boolean
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_here';

-- Whether this transaction has made the table.
CREATE FUNCTION quorate.is_new(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_new';

CREATE FUNCTION quorate.is_here(key anyelement) RETURNS boolean
LANGUAGE C STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_is_here';

CREATE FUNCTION quorate.next_id(sequence regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_id';

CREATE FUNCTION quorate.next_identity(sequence regclass, internal) RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_next_identity';

CREATE FUNCTION quorate.next_key("table" regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_key';

CREATE FUNCTION quorate.next_value("table" regclass, "column" integer) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_key';

CREATE FUNCTION quorate.checked_currval(regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_currval';

CREATE FUNCTION quorate.checked_setval(regclass, bigint) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_setval';

CREATE FUNCTION quorate.checked_setval(regclass, bigint, boolean) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_setval';

-- The planner puts it in the place of some built-in functions.  SQL can't call it.
CREATE FUNCTION quorate.stand_in(internal, VARIADIC "any") RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_stand_in';

-- In the place of a function's pg_notify().
CREATE FUNCTION quorate.notify_listeners(channel text, payload text) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_notify';

CREATE FUNCTION quorate.wanted_blocks(OUT sequence text, OUT count integer) RETURNS SETOF record
LANGUAGE C STRICT ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_wanted_blocks';

CREATE FUNCTION quorate.add_block(sequence text, low bigint, high bigint) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_block';

CREATE FUNCTION quorate.has_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_has_blocks';

CREATE FUNCTION quorate.drop_blocks(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_drop_blocks';

CREATE FUNCTION quorate.forget_draws() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_forget_draws';

CREATE FUNCTION quorate.hold_sequence(regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_hold_sequence';

CREATE FUNCTION quorate.announce_shard() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_announce_shard';

CREATE FUNCTION quorate.announce_map() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_announce_map';

CREATE FUNCTION quorate.claim_table(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_claim_table';

CREATE FUNCTION quorate.run_as_owner("table" regclass, statement text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_run_as_owner';

CREATE FUNCTION quorate.kept_since() RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_kept_since';

CREATE FUNCTION quorate.branch_of(pid integer) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_branch_of';

CREATE FUNCTION quorate.superuser_asks() RETURNS boolean
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_superuser_asks';

CREATE FUNCTION quorate.transaction_settings(OUT name text, OUT value text, OUT is_local boolean) RETURNS SETOF record
LANGUAGE C ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_transaction_settings';

CREATE FUNCTION quorate.as_parameter(number integer, type oid, value "any") RETURNS text
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_as_parameter';

CREATE FUNCTION quorate.confirm() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_confirm';

CREATE FUNCTION quorate.has_read() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_has_read';

CREATE FUNCTION quorate.read_clock() RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_clock';

CREATE FUNCTION quorate.make_shadow("table" regclass, name name) RETURNS regclass
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_make_shadow';

CREATE FUNCTION quorate.copy_index(index regclass, shadow regclass, name name, is_unique boolean) RETURNS regclass
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_copy_index';

CREATE FUNCTION quorate.exchange(regclass, regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_exchange';

-- A row without a type is a new default.
CREATE FUNCTION quorate.read_changes("table" regclass, changes text[], earlier text[])
RETURNS TABLE (name text, type oid, modifier integer, "collation" oid, value text, is_cast boolean, types oid[], names text[])
LANGUAGE C STRICT ROWS 2 AS 'MODULE_PATHNAME', 'quorate_sql_read_changes';

CREATE FUNCTION quorate.unguarded(statement text) RETURNS void
LANGUAGE C STRICT SET event_triggers = off AS 'MODULE_PATHNAME', 'quorate_sql_unguarded';

CREATE FUNCTION quorate.close_gate(admits timestamptz) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_close_gate';

CREATE FUNCTION quorate.open_gate() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_open_gate';

CREATE FUNCTION quorate.entered(OUT pid integer, OUT begun timestamptz) RETURNS SETOF record
LANGUAGE C ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_entered';

-- Only for gateways.  Their arguments are the parameters of the request.
CREATE FUNCTION quorate.pieces() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_pieces';

CREATE FUNCTION quorate.stage() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_stage';

CREATE FUNCTION quorate.deliver() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_deliver';

CREATE FUNCTION quorate.varies(volatility "char", schema oid, name name) RETURNS boolean
LANGUAGE C IMMUTABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_varies';

CREATE FUNCTION quorate.nested_definitions() RETURNS bigint
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_nested_definitions';

CREATE FUNCTION quorate.write_again() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_write_again';

-- For gateways: to which key does row-level security confine this statement?  See docs/internals/shard-protocol.md.
CREATE FUNCTION quorate.policy_key(statement text, types oid[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_policy_key';

CREATE FUNCTION quorate.is_local_policy(relation oid, condition pg_node_tree) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_local_policy';

-- For cursors that lock rows: see extension/src/sharding/executor/changed_rows.c.
CREATE FUNCTION quorate.is_unchanged(number text, has_limit boolean) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_is_unchanged';
CREATE FUNCTION quorate.changed_rows(first bigint, count integer) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_changed_rows';

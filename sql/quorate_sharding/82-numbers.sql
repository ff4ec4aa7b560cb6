/*
 * The database's transaction ids, WAL positions and slots, see extension/src/sharding/numbers/numbers.c
 */

-- The planner puts these in the place of PostgreSQL's functions.  With "own", an id is the one that xmin has on this shard.
CREATE FUNCTION quorate.shared_pg_current_xact_id(own boolean) RETURNS xid8
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_xact_id_if_assigned(own boolean) RETURNS xid8
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current(own boolean) RETURNS bigint
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current_if_assigned(own boolean) RETURNS bigint
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_snapshot() RETURNS pg_snapshot
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_current_snapshot() RETURNS txid_snapshot
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_statement_timestamp() RETURNS timestamptz
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_xact_status(xid8) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_txid_status(bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.version_at_home(own xid, relation oid, place tid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_version_at_home';
CREATE FUNCTION quorate.shared_pg_current_wal_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_wal_flush_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_current_wal_insert_lsn() RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_logical_emit_message(transactional boolean, prefix text, message text, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_logical_emit_message(transactional boolean, prefix text, message bytea, flush boolean DEFAULT false) RETURNS pg_lsn
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_create_logical_replication_slot(slot_name name, plugin name, temporary boolean DEFAULT false,
	twophase boolean DEFAULT false, failover boolean DEFAULT false, OUT slot_name name, OUT lsn pg_lsn) RETURNS record
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';
CREATE FUNCTION quorate.shared_pg_drop_replication_slot(name) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_substitute';

CREATE FUNCTION quorate.fetched_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_fetched_xid';
CREATE FUNCTION quorate.top_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_top_xid';

CREATE FUNCTION quorate.export_held_snapshot() RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_export_held_snapshot';

-- At home.  Unlike quorate.feed_slots(), any role may ask.
CREATE FUNCTION quorate.has_feeds() RETURNS boolean
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN EXISTS (SELECT FROM quorate.live_feeds);

-- At home: the id of a gateway's transaction whose connection is busy.  Null if it has none yet.
CREATE FUNCTION quorate.id_of_branch(branch text) RETURNS bigint
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT n.next + (a.backend_xid::text::bigint - n.next % 4294967296 + 6442450944) % 4294967296 - 2147483648
	FROM pg_stat_activity a, (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint) n (next)
	WHERE a.backend_xid IS NOT NULL AND a.leader_pid IS NULL AND quorate.branch_of(a.pid) = branch LIMIT 1);

-- At most one row, see extension/src/sharding/numbers/own_ids.c.  Before version 1.2, this shard gave clients its own
-- transaction ids, which are "below" this one.  "is_exact": the lower ids that it has given are all its own.
CREATE TABLE quorate.own_ids (below bigint NOT NULL, is_exact boolean NOT NULL);

CREATE FUNCTION quorate.read_own_ids(OUT below bigint, OUT is_exact boolean)
LANGUAGE SQL STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT o.below, o.is_exact FROM quorate.own_ids o;
END;

CREATE FUNCTION quorate.skip_ids(up_to bigint) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_skip_ids';

-- See extension/src/sharding/numbers/bounds.c.
CREATE FUNCTION quorate.given_xid(id xid) RETURNS xid
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_given_xid';
CREATE FUNCTION quorate.recall_number(number bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_recall_number';
CREATE FUNCTION quorate.checked_bound(bound anyelement, is_lower boolean, needs_evidence boolean, relation oid, key "any") RETURNS anyelement
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_checked_bound';

-- On a leader, for its follower: see extension/src/sharding/numbers/home_snapshots.c.
CREATE FUNCTION quorate.add_unseen_ids(own text, home text) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_unseen_ids';

-- On a leader, for its follower: see extension/src/sharding/transaction/borrowed.c.
CREATE FUNCTION quorate.lend_snapshot(stamp bigint) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_lend_snapshot';

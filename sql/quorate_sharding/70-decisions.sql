/*
 * Decisions about distributed transactions, by the rules of
 * lib/sharding/src/resolve.ts.  None of them waits for a change of definitions.
 */

-- Anybody can read an id in pg_prepared_xacts.  Its gateway knows what it is the hash of.
-- But pg_stat_activity shows the call to the client's role, so the call must be the gateway's own, too.
CREATE FUNCTION quorate.check_proof(id text, proof text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF (id = left(encode(sha256(convert_to(proof, 'UTF8')), 'hex'), 32) AND id = current_setting('quorate.deciding')) IS NOT TRUE
		AND NOT quorate.superuser_asks() THEN
		RAISE insufficient_privilege USING MESSAGE = format('only its own gateway can decide transaction %s', id);
	END IF;
END
$$;

-- See extension/src/sharding/transaction/decisions.c.
CREATE FUNCTION quorate.decide(id text, begun_ms bigint, participants text[], proof text DEFAULT NULL) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_record_decision';

-- 'committed', 'aborted', 'unknown', or null if there is no decision yet.
CREATE FUNCTION quorate.decision(id text, begun_ms bigint, asker text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	outcome text := (SELECT d.outcome FROM quorate.decisions d WHERE d.id = decision.id);
BEGIN
	-- A restored copy may lack the row only because its archive ended before it.
	IF outcome IS NULL AND (begun_ms < quorate.kept_since() OR quorate.own_identifier() <>
			(SELECT s.identifier FROM quorate.shards s JOIN quorate.shard USING (name))) THEN
		RETURN 'unknown';
	END IF;
	RETURN outcome;
END
$$;

-- The same, but a transaction without a decision is aborted.  The answer holds once the call has committed.
CREATE FUNCTION quorate.settle(id text, begun_ms bigint, asker text, proof text DEFAULT NULL) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	outcome text;
BEGIN
	PERFORM quorate.check_proof(id, proof);
	outcome := quorate.decision(id, begun_ms, asker);
	-- A copy of a participant must not abort what the original still works on.
	IF outcome IS NOT NULL OR NOT EXISTS (SELECT FROM quorate.shards s WHERE s.identifier = asker) THEN
		RETURN outcome;
	END IF;
	INSERT INTO quorate.decisions VALUES (id, begun_ms, 'aborted') ON CONFLICT DO NOTHING;
	-- "committed" may have come and gone since the first look.
	IF FOUND AND begun_ms < quorate.kept_since() THEN
		DELETE FROM quorate.decisions d WHERE d.id = settle.id;
	END IF;
	RETURN quorate.decision(id, begun_ms, asker);
END
$$;

CREATE FUNCTION quorate.forget_decisions(before_ms bigint, most integer DEFAULT NULL) RETURNS bigint
LANGUAGE SQL
BEGIN ATOMIC
	UPDATE quorate.decisions_kept SET since_ms = before_ms WHERE since_ms < before_ms;
	WITH gone AS (
		DELETE FROM quorate.decisions
		WHERE id = ANY (ARRAY(SELECT d.id FROM quorate.decisions d WHERE d.begun_ms < before_ms ORDER BY d.begun_ms LIMIT most))
		RETURNING 1)
	SELECT count(*) FROM gone;
END;

-- Who waits for whose lock in this database.  A prepared transaction has the pid 0, and one on another shard -1.
CREATE FUNCTION quorate.waits()
RETURNS TABLE (waiter_pid integer, waiter text, holder_pid integer, holder text, since timestamptz)
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT DISTINCT l.pid, quorate.branch_of(l.pid), h, quorate.branch_of(h), l.waitstart
	FROM (SELECT pid, waitstart FROM pg_locks WHERE NOT granted OFFSET 0) l
	JOIN pg_stat_activity a ON a.pid = l.pid AND a.datname = current_database(), unnest(pg_blocking_pids(l.pid)) h
	UNION ALL SELECT w.pid, quorate.branch_of(w.pid), -1, w.holder, w.since FROM quorate.probe_waits() w;
END;

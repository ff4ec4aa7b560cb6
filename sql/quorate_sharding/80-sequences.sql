/*
 * Blocks of sequence values, see extension/src/sharding/sequences/sequences.c
 */

-- In a major upgrade: does the other cluster serve?  Until the transaction ends, it cannot begin to (services/materializer/src/import/gate.ts).
CREATE FUNCTION quorate.is_spare() RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	gate regclass;
	refusal text;
BEGIN
	FOR gate IN
		SELECT c.oid FROM pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid JOIN pg_roles r ON r.oid = c.relowner
		WHERE n.nspname ^@ 'quorate_import_' AND c.relname = 'refusal' AND r.rolsuper
	LOOP
		EXECUTE format('SELECT message FROM %s', gate) INTO refusal;
		IF refusal IS NOT NULL THEN
			RETURN true;
		END IF;
	END LOOP;
	RETURN false;
END
$$;

-- Other sessions may draw in between.  Then the block is the longest run, and the rest is a gap.
CREATE FUNCTION quorate.take_block(sequence text, count bigint, OUT low bigint, OUT high bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s'
AS $$
DECLARE
	s pg_sequence;
	remaining numeric;
BEGIN
	IF (SELECT h.name = h.home FROM quorate.shard h) IS NOT TRUE THEN
		RAISE SQLSTATE 'QR011' USING MESSAGE = 'blocks are taken only at home';
	END IF;
	IF quorate.is_spare() THEN
		RAISE SQLSTATE 'QR020' USING MESSAGE = 'the other cluster of a major upgrade serves, and gives out the same values';
	END IF;
	PERFORM quorate.hold_sequence(sequence::regclass);
	SELECT * INTO STRICT s FROM pg_sequence WHERE seqrelid = sequence::regclass;
	remaining := div(CASE WHEN s.seqincrement > 0 THEN s.seqmax ELSE s.seqmin END::numeric
		- coalesce(pg_sequence_last_value(s.seqrelid), s.seqstart), s.seqincrement);
	WITH drawn AS MATERIALIZED (
		SELECT n, nextval(s.seqrelid) AS value FROM generate_series(1, greatest(1, least(count, remaining))::bigint) n)
	SELECT min(value), max(value) INTO low, high
	FROM drawn GROUP BY value - n::numeric * s.seqincrement ORDER BY count(*) DESC LIMIT 1;

	-- nextval() may have written nothing.  With this row the commit waits for the quorum.
	DELETE FROM quorate.blocks b WHERE NOT EXISTS (SELECT FROM pg_sequence WHERE seqrelid = b.sequence);
	INSERT INTO quorate.blocks VALUES (s.seqrelid, pg_relation_filenode(s.seqrelid), low, high)
	ON CONFLICT ON CONSTRAINT blocks_pkey DO UPDATE SET file = excluded.file, low = excluded.low, high = excluded.high;
END
$$;

-- The values of an ordered sequence rise over all shards, because home draws each of them when it is needed.
CREATE FUNCTION quorate.order_sequence(sequence regclass, ordered boolean DEFAULT true) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_order_sequence';

CREATE FUNCTION quorate.is_ordered(sequence regclass) RETURNS boolean
LANGUAGE SQL STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN EXISTS (SELECT FROM quorate.tables t JOIN pg_sequence s ON s.seqrelid = t.relation WHERE t.relation = sequence);

-- An ordered sequence has a row in quorate.tables, which says what holds for every sequence: it is single, at home.
-- So the choice goes with the map to a new shard and through a major upgrade.
CREATE FUNCTION quorate.set_ordered(target regclass, ordered boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.user_relations u WHERE u.oid = target AND u.relkind = 'S') THEN
		RAISE wrong_object_type USING MESSAGE = format('%s is not a sequence that all shards have', target),
			HINT = 'pg_get_serial_sequence(table, column) gives the sequence of a column.';
	END IF;
	IF ordered AND (SELECT s.seqcache > 1 FROM pg_sequence s WHERE s.seqrelid = target) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('%s cannot be ordered while each connection caches its values', target),
			HINT = format('First run ALTER SEQUENCE %s CACHE 1.', target);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables SELECT target, 'single', h.home FROM quorate.shard h WHERE ordered;
	PERFORM quorate.drop_blocks(target);
END
$$;

-- Only for gateways, at home.
CREATE FUNCTION quorate.draws(questions text[]) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_draws';

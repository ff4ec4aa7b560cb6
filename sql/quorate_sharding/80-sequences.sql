/*
 * Blocks of sequence values, see extension/src/sharding/executor/sequences.c
 */

-- In a major upgrade: does the other cluster serve?  Until the transaction ends, it cannot begin to (materializer/src/import/gate.ts).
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

/*
 * A transaction with one snapshot may go on at another shard, if it has only read reference tables, and finds the same
 * rows in them there.  See gateway/src/shards/transactions/resettle.ts.
 */

-- The row types of the reference tables that this transaction has read.  Null: it has written or locked rows.
CREATE FUNCTION quorate.read_copies() RETURNS oid[]
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN ARRAY(
	SELECT c.reltype FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
	WHERE t.kind = 'reference' AND c.relkind = 'r'
		AND c.oid IN (SELECT l.relation FROM pg_locks l WHERE l.pid = pg_backend_pid())) END;

-- Of the rows that the caller sees in these tables.  Null: he may not read all columns.
CREATE FUNCTION quorate.digest_copies(row_types oid[]) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3
AS $$
DECLARE
	target regclass;
	part text;
	digest text := '';
BEGIN
	FOR target IN SELECT t.typrelid FROM pg_type t WHERE t.oid = ANY (row_types) ORDER BY t.oid LOOP
		EXECUTE format('SELECT (count(*), sum(hashtextextended((r.*)::text, 0)))::text FROM ONLY %s r', target) INTO part;
		digest := digest || part;
	END LOOP;
	RETURN digest;
EXCEPTION WHEN insufficient_privilege THEN
	RETURN NULL;
END
$$;

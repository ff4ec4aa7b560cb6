-- "definition": a Definition of services/materializer/src/materialize/definition.ts.  It makes a superuser act, so row security
-- keeps pg_write_all_data out, and the check also a writer with BYPASSRLS.
-- 10 is the first superuser.  "is_superuser" would stay on while ANALYZE runs a function as a table's owner.
-- "query": a view that nobody reads.  PostgreSQL notes what it depends on.
-- "is_whole": it may be read, as the workflow's "turn" has said.  extension/src/workflows/materialized_guards.c knows
-- the columns' places.
-- "database": the one that the workflow follows.  In a copy, or under another name, nothing keeps the table up to date.
CREATE TABLE quorate.materialized (
	id text PRIMARY KEY CHECK (pg_has_role(10::oid, 'USAGE')),
	definition jsonb NOT NULL,
	source regclass NOT NULL,
	target regclass NOT NULL,
	query regclass NOT NULL,
	facts text[] NOT NULL DEFAULT '{}',
	is_whole boolean NOT NULL DEFAULT false,
	turn bigint NOT NULL DEFAULT 0,
	database name NOT NULL DEFAULT current_database());
ALTER TABLE quorate.materialized ENABLE ROW LEVEL SECURITY;

-- One row, which each new materialised table updates: see quorate.check_facts().
CREATE TABLE quorate.materialized_count AS SELECT 0 AS made;
ALTER TABLE quorate.materialized_count ENABLE ROW LEVEL SECURITY;

CREATE FUNCTION quorate.with_children(parent regclass) RETURNS SETOF regclass
LANGUAGE SQL STABLE ROWS 3
BEGIN ATOMIC
	WITH RECURSIVE family (member) AS (
		SELECT parent UNION SELECT i.inhrelid::regclass FROM pg_inherits i JOIN family f ON i.inhparent = f.member)
	SELECT f.member FROM family f;
END;

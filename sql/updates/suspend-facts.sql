-- PostgreSQL 17.12 refuses to add a column with a default to a table whose row type occurs in the parsed body of a
-- function.  The update to 1.1 does that to quorate.materialized, so facts_of() has a plain body during that update.
-- The event trigger calls it after each command, and must find the recorded facts unchanged.
CREATE OR REPLACE FUNCTION quorate.facts_of(m quorate.materialized) RETURNS SETOF text
LANGUAGE SQL STABLE AS 'SELECT pg_catalog.unnest(m.facts)';


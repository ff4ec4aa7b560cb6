-- Clients need the schema for commit_lsn(), is_committed() and wait_for_lsn();
-- the state of the cluster is for whoever may monitor.
GRANT USAGE ON SCHEMA quorate TO PUBLIC;

REVOKE ALL ON FUNCTION quorate.status() FROM PUBLIC;
REVOKE ALL ON FUNCTION quorate.get_followers() FROM PUBLIC;
REVOKE ALL ON FUNCTION quorate.ruleset() FROM PUBLIC;
REVOKE ALL ON FUNCTION quorate.rule() FROM PUBLIC;

GRANT EXECUTE ON FUNCTION quorate.status() TO pg_monitor;
GRANT EXECUTE ON FUNCTION quorate.get_followers() TO pg_monitor;
GRANT EXECUTE ON FUNCTION quorate.ruleset() TO pg_monitor;
GRANT EXECUTE ON FUNCTION quorate.rule() TO pg_monitor;
GRANT SELECT ON quorate.followers TO pg_monitor;

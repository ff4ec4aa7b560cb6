-- A web request on pgbench's tables: a setting for the policies, two reads, and an insert inside a savepoint.
\set aid random(1, 100000 * :scale)
\set bid random(1, :scale)
BEGIN;
SELECT set_config('app.account', :aid::text, true);
SELECT abalance, filler FROM pgbench_accounts WHERE aid = :aid;
SELECT tid, tbalance FROM pgbench_tellers WHERE bid = :bid ORDER BY tid LIMIT 10;
SAVEPOINT create_row;
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (1, :bid, :aid, 0, now()) RETURNING mtime;
RELEASE SAVEPOINT create_row;
COMMIT;

-- A wish may hold a password, and makes a superuser act.  Row security keeps pg_read_all_data and pg_write_all_data
-- out, and the check also a writer with BYPASSRLS.
-- 10 is the first superuser.  "is_superuser" would stay on while ANALYZE runs a function as a table's owner.
CREATE TABLE quorate.workflow_records (
	name text PRIMARY KEY CHECK (pg_has_role(10::oid, 'USAGE')),
	id text NOT NULL UNIQUE DEFAULT right(gen_random_uuid()::text, 12),
	kind text NOT NULL,
	-- For people.
	summary text NOT NULL,
	wish jsonb NOT NULL,
	-- A restored copy of the cluster has another one, and must leave the original's sources alone.  Those of a materialised table are its own.
	identifier bigint NOT NULL DEFAULT (pg_control_system()).system_identifier,
	started_at timestamptz NOT NULL DEFAULT now(),
	most_bytes_per_second bigint,
	spares_sources boolean NOT NULL DEFAULT false,

	-- Written by the highest turn: see lib/sharding/src/workflow.ts.
	turn integer NOT NULL DEFAULT 0,
	state text NOT NULL DEFAULT 'preparing',
	compared text,
	serving text NOT NULL DEFAULT 'old',
	comparison jsonb,
	progress jsonb NOT NULL DEFAULT '{}',
	problem text,
	-- From the beginning of a turn until its streams have caught up: the targets may lack what has committed since then.
	behind_since timestamptz,
	-- Why a stream has given up its slot, until its targets are emptied.
	lost text,
	-- The last time that they were: {"at": ..., "why": ...}.
	copied_again jsonb,
	pause_ms integer,
	notes text[] NOT NULL DEFAULT '{}',

	-- The last order stands until the answer has its number.
	order_number integer NOT NULL DEFAULT 0,
	order_kind text,
	order_options jsonb,
	order_until timestamptz,
	answer_number integer NOT NULL DEFAULT 0,
	answer_done boolean,
	answer text);
ALTER TABLE quorate.workflow_records ENABLE ROW LEVEL SECURITY;

-- Default privileges must not let anybody truncate it, or add a trigger, which would run as a superuser.
DO $$
DECLARE
	grantee text;
BEGIN
	FOR grantee IN
		SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END FROM pg_class c, aclexplode(c.relacl) a
		WHERE c.oid = 'quorate.workflow_records'::regclass AND a.grantee <> c.relowner GROUP BY a.grantee
	LOOP
		EXECUTE 'REVOKE ALL ON quorate.workflow_records FROM ' || grantee;
	END LOOP;
END
$$;

CREATE VIEW quorate.workflows WITH (security_invoker) AS
	SELECT name, kind, summary, state, serving,
		CASE WHEN order_number > answer_number THEN order_kind END AS asked_to,
		progress->>'doing' AS doing,
		(progress->'copiedBytes')::bigint AS copied_bytes,
		(progress->'totalBytes')::bigint AS total_bytes,
		(progress->'bytesPerSecond')::bigint AS bytes_per_second,
		most_bytes_per_second,
		spares_sources,
		(progress->'secondsLeft')::integer AS seconds_left,
		(progress->'changesPerSecond')::integer AS changes_per_second,
		CASE WHEN state IN ('following', 'switched') AND behind_since IS NOT NULL THEN floor(extract(epoch FROM now() - behind_since))::integer
			ELSE (progress->'lagSeconds')::integer END AS lag_seconds,
		compared, comparison, pause_ms,
		CASE WHEN identifier = (pg_control_system()).system_identifier OR kind = 'materialize' OR state IN ('complete', 'cancelled') THEN problem
			ELSE 'it belongs to the cluster from whose backup this one was made, and does not run here' END AS problem,
		notes, started_at, wish @> '{"isOneWay": true}' AS one_way, copied_again
	FROM quorate.workflow_records;

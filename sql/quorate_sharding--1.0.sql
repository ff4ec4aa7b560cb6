/* sql/quorate_sharding--1.0.sql */

-- complain if script is sourced in psql, rather than via CREATE EXTENSION
\echo Use "SELECT quorate.init_shard(...)" to load this file. \quit

-- Only superusers can use these tables.  pg_dump leaves their rows out, so a
-- restored dump is a database without shards.  extension/src/shard.c reads
-- "shard", "tables", "functions", "held", "decisions_kept" and "blocks" by column numbers.

-- One row.  This shard has the keys with low <= hash < high.  Without a range both are 0.
-- The versions from "alike_from" to "alike_to" differ only in shards that have no rows of their own.
CREATE TABLE quorate.shard (
	name name PRIMARY KEY,
	home name NOT NULL,
	low bigint NOT NULL,
	high bigint NOT NULL,
	version bigint NOT NULL,
	schema_version bigint NOT NULL,
	next_type_id oid NOT NULL DEFAULT 1000000000,
	alike_from bigint NOT NULL DEFAULT 0,
	alike_to bigint NOT NULL DEFAULT 0);

-- A range ends where the next one begins.  Null: the shard has none.
CREATE TABLE quorate.shards (
	name name PRIMARY KEY,
	identifier text NOT NULL,
	low bigint UNIQUE);

-- A table without a row is a single table at home.  Each partition has a row.
-- "moved_by": the switch that has put its rows here.  Such a table no longer follows the place of its schema.
CREATE TABLE quorate.tables (
	relation regclass PRIMARY KEY,
	kind text NOT NULL CHECK (kind IN ('single', 'sharded', 'reference')),
	place name CHECK ((place IS NOT NULL) = (kind = 'single')),
	key smallint CHECK ((key IS NOT NULL) = (kind = 'sharded')),
	key_type text,
	moved_by xid8);

-- The workflows that move rows.  "plan" is a Move of materializer/src/shards/move.ts.  Only home's "side", "since" and "turn" count.
CREATE TABLE quorate.moves (
	id text PRIMARY KEY,
	plan jsonb NOT NULL,
	side text NOT NULL DEFAULT 'old' CHECK (side IN ('old', 'new')),
	since bigint NOT NULL DEFAULT 0,
	turn bigint NOT NULL);

-- Their tables.  "places": the table's Place on each side.  "identity": the replica identity that it gets back.
-- If the sides have different columns, each has a shadow.  "spare" is the empty one, of the side that serves.
-- "premises": see quorate.premises_of().
CREATE TABLE quorate.held (
	relation regclass PRIMARY KEY,
	move text NOT NULL,
	places jsonb NOT NULL,
	shadow regclass,
	spare regclass,
	identity text,
	premises text[] NOT NULL);

-- "position" counts the arguments of a call from 0.  A trigger function has none, nor one that does the same on all shards.
CREATE TABLE quorate.functions (
	function regprocedure PRIMARY KEY,
	position integer,
	key_type text);

-- pg_get_viewdef() locks a view's tables, and everybody waits for the map.  "source": all that the text depends on.
CREATE TABLE quorate.views (
	view regclass PRIMARY KEY,
	source bytea NOT NULL,
	definition text NOT NULL);

CREATE TABLE quorate.schemas (
	schema regnamespace PRIMARY KEY,
	place name NOT NULL);

CREATE TABLE quorate.decisions (
	id text COLLATE "C" PRIMARY KEY,
	begun_ms bigint NOT NULL,
	outcome text NOT NULL CHECK (outcome IN ('committed', 'aborted')),
	participants text[]);
CREATE INDEX ON quorate.decisions (begun_ms);

-- One row.  Decisions about older transactions may have been removed.
CREATE TABLE quorate.decisions_kept (since_ms bigint PRIMARY KEY);

-- One row, which extension/src/shard_clock.c overwrites in place.
CREATE TABLE quorate.clock (ceiling bigint NOT NULL, life bigint NOT NULL);
INSERT INTO quorate.clock VALUES (0, 0);

-- At home: the last block that was taken from each sequence.
CREATE TABLE quorate.blocks (
	sequence regclass PRIMARY KEY,
	file oid NOT NULL,
	low bigint NOT NULL,
	high bigint NOT NULL);

-- For extension/src/shard_types.c.  Below 2^31, because some drivers read ids as signed.
CREATE SEQUENCE quorate.oid_leases MINVALUE 1000000100 MAXVALUE 2140000000 INCREMENT 100 CYCLE;

/*
 * Functions in C
 */

CREATE FUNCTION quorate.shard_table("table" regclass, key text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_shard_table';

CREATE FUNCTION quorate.reference_table("table" regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_reference_table';

CREATE FUNCTION quorate.shard_function(function regprocedure, argument text) RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_shard_function';

CREATE FUNCTION quorate.place_schema(name text, shard text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_place_schema';

CREATE FUNCTION quorate.here("table" oid, key anyelement) RETURNS boolean
LANGUAGE C STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_here';

CREATE FUNCTION quorate.is_here(key anyelement) RETURNS boolean
LANGUAGE C STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'quorate_sql_is_here';

CREATE FUNCTION quorate.next_id(sequence regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_id';

CREATE FUNCTION quorate.next_identity(sequence regclass, internal) RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_next_identity';

CREATE FUNCTION quorate.next_key("table" regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_key';

CREATE FUNCTION quorate.next_value("table" regclass, "column" integer) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_next_key';

CREATE FUNCTION quorate.checked_currval(regclass) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_currval';

CREATE FUNCTION quorate.checked_setval(regclass, bigint) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_setval';

CREATE FUNCTION quorate.checked_setval(regclass, bigint, boolean) RETURNS bigint
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_setval';

CREATE FUNCTION quorate.wanted_blocks(OUT sequence text, OUT count integer) RETURNS SETOF record
LANGUAGE C STRICT ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_wanted_blocks';

CREATE FUNCTION quorate.add_block(sequence text, low bigint, high bigint) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_add_block';

CREATE FUNCTION quorate.hold_sequence(regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_hold_sequence';

CREATE FUNCTION quorate.announce_shard() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_announce_shard';

CREATE FUNCTION quorate.announce_map() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_announce_map';

CREATE FUNCTION quorate.claim_table(regclass) RETURNS boolean
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_claim_table';

CREATE FUNCTION quorate.run_as_owner("table" regclass, statement text) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_run_as_owner';

CREATE FUNCTION quorate.kept_since() RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_kept_since';

CREATE FUNCTION quorate.branch_of(pid integer) RETURNS text
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_branch_of';

CREATE FUNCTION quorate.superuser_asks() RETURNS boolean
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_superuser_asks';

CREATE FUNCTION quorate.transaction_settings(OUT name text, OUT value text, OUT is_local boolean) RETURNS SETOF record
LANGUAGE C ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_transaction_settings';

CREATE FUNCTION quorate.as_parameter(number integer, type oid, value "any") RETURNS text
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_as_parameter';

CREATE FUNCTION quorate.confirm() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_confirm';

CREATE FUNCTION quorate.read_clock() RETURNS bigint
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_clock';

CREATE FUNCTION quorate.make_shadow("table" regclass, name name) RETURNS regclass
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_make_shadow';

CREATE FUNCTION quorate.copy_index(index regclass, shadow regclass, name name, is_unique boolean) RETURNS regclass
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_copy_index';

CREATE FUNCTION quorate.exchange(regclass, regclass) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_exchange';

-- A row without a type is a new default.
CREATE FUNCTION quorate.read_changes("table" regclass, changes text[], earlier text[])
RETURNS TABLE (name text, type oid, modifier integer, "collation" oid, value text, is_cast boolean)
LANGUAGE C STRICT ROWS 2 AS 'MODULE_PATHNAME', 'quorate_sql_read_changes';

CREATE FUNCTION quorate.unguarded(statement text) RETURNS void
LANGUAGE C STRICT SET event_triggers = off AS 'MODULE_PATHNAME', 'quorate_sql_unguarded';

CREATE FUNCTION quorate.close_gate(admits timestamptz) RETURNS void
LANGUAGE C STRICT AS 'MODULE_PATHNAME', 'quorate_sql_close_gate';

CREATE FUNCTION quorate.open_gate() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_open_gate';

CREATE FUNCTION quorate.entered(OUT pid integer, OUT begun timestamptz) RETURNS SETOF record
LANGUAGE C ROWS 10 AS 'MODULE_PATHNAME', 'quorate_sql_entered';

-- Only for gateways.  Their arguments are the parameters of the request.
CREATE FUNCTION quorate.pieces() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_pieces';

CREATE FUNCTION quorate.stage() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_stage';

CREATE FUNCTION quorate.deliver() RETURNS void
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_deliver';

CREATE FUNCTION quorate.varies(volatility "char", schema oid, name name) RETURNS boolean
LANGUAGE C IMMUTABLE STRICT AS 'MODULE_PATHNAME', 'quorate_sql_varies';

CREATE FUNCTION quorate.nested_definitions() RETURNS bigint
LANGUAGE C STABLE AS 'MODULE_PATHNAME', 'quorate_sql_nested_definitions';

CREATE FUNCTION quorate.write_again() RETURNS boolean
LANGUAGE C AS 'MODULE_PATHNAME', 'quorate_sql_write_again';

/*
 * The map
 */

CREATE FUNCTION quorate.own_identifier() RETURNS text
LANGUAGE SQL STABLE
RETURN (SELECT system_identifier::text FROM pg_control_system());

CREATE FUNCTION quorate.become_shard(own text, home text, names text[], identifiers text[], with_objects boolean) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	n bigint := cardinality(names);
	place bigint := array_position(names, own);
	object text;
BEGIN
	IF NOT (quorate.status()).enabled THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = 'a shard must load "quorate" by "shared_preload_libraries"';
	END IF;
	IF getdatabaseencoding() <> 'UTF8' THEN
		RAISE feature_not_supported USING MESSAGE = 'a shard must have the encoding UTF8',
			DETAIL = 'Gateways hash text keys in that encoding.';
	END IF;
	IF (place > 0 AND home = ANY (names) AND cardinality(identifiers) = n
			AND n = (SELECT count(DISTINCT x::name) FROM unnest(names) x WHERE x = x::name::text)) IS NOT TRUE THEN
		RAISE invalid_parameter_value
		USING MESSAGE = 'the shards must have different names and one identifier each, and include this shard and home';
	END IF;
	IF identifiers[place] IS DISTINCT FROM quorate.own_identifier() THEN
		RAISE invalid_parameter_value
		USING MESSAGE = format('this cluster has the system identifier %s, not %s', quorate.own_identifier(), identifiers[place]);
	END IF;

	LOCK quorate.shards IN EXCLUSIVE MODE;
	IF EXISTS (SELECT FROM quorate.shard) THEN
		IF EXISTS (SELECT FROM quorate.shard s WHERE s.name = own AND s.home = become_shard.home)
			AND ARRAY(SELECT s.name FROM quorate.shards s ORDER BY s.low) = names::name[]
			AND ARRAY(SELECT s.identifier FROM quorate.shards s ORDER BY s.low) = identifiers THEN
			RETURN;
		END IF;
		RAISE object_not_in_prerequisite_state USING MESSAGE = 'this database is a shard already, with other arguments';
	END IF;

	PERFORM quorate.check_not_materialized(NULL);

	-- Other shards may lack it, and its type has no common id.  A shard that is added later gets both from a dump.
	-- "quorate_cluster" is the sidecar's.
	FOR object IN
		WITH schemas AS (SELECT s.oid, s.nspname FROM quorate.user_schemas s WHERE s.nspname <> 'quorate_cluster')
		SELECT pg_describe_object(o.classid, o.objid, 0) FROM (
			SELECT d.classid, d.objid FROM pg_depend d JOIN schemas s ON s.oid = d.refobjid
			WHERE d.refclassid = 'pg_namespace'::regclass AND d.deptype = 'n'
			UNION ALL
			SELECT 'pg_namespace'::regclass::oid, s.oid FROM schemas s
			WHERE s.nspname <> 'public') o
		WHERE (with_objects AND n = 1) IS NOT TRUE
		ORDER BY o.classid <> 'pg_extension'::regclass
	LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('database "%s" cannot become shard "%s" while it has %s', current_database(), own, object),
			HINT = 'Drop it. Make it again through a gateway when all shards are up.';
	END LOOP;

	INSERT INTO quorate.shards SELECT names[i], identifiers[i], (i - 1) * 4294967296 / n FROM generate_series(1, n) i;
	INSERT INTO quorate.shard VALUES (own, home, (place - 1) * 4294967296 / n, place * 4294967296 / n, 1, 1);
	INSERT INTO quorate.decisions_kept VALUES (0);
	EXECUTE format('ALTER DATABASE %I SET quorate.sharded = on', current_database());
	IF with_objects THEN
		PERFORM quorate.check_definitions('{}');
	END IF;
	PERFORM quorate.announce_shard();
END
$$;

-- What a domain is made of, through all domains between them.
CREATE FUNCTION quorate.base_of(domain oid, OUT type oid, OUT modifier integer)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE chain (type, modifier, depth) AS (
		SELECT domain, -1, 0
		UNION ALL
		SELECT t.typbasetype, t.typtypmod, c.depth + 1 FROM chain c JOIN pg_type t ON t.oid = c.type AND t.typtype = 'd')
	SELECT c.type, c.modifier FROM chain c ORDER BY c.depth DESC LIMIT 1;
END;

CREATE FUNCTION quorate.base_key_type(type oid, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN CASE
	WHEN type IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) THEN 'integer'
	WHEN type = 'uuid'::regtype THEN 'uuid'
	WHEN type = 'date'::regtype THEN 'date'
	WHEN type = 'timestamp'::regtype THEN 'timestamp'
	WHEN type = 'timestamptz'::regtype THEN 'timestamptz'
	WHEN type IN ('text'::regtype, 'varchar'::regtype)
		AND NOT EXISTS (SELECT FROM pg_collation c WHERE c.oid = "collation" AND NOT c.collisdeterministic) THEN 'text'
	END;

-- Null unless equal values have equal hashes.  No built-in type with a fixed id is a domain.
CREATE FUNCTION quorate.key_type(type oid, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN quorate.base_key_type(CASE WHEN type < 10000 THEN type ELSE (quorate.base_of(type)).type END, "collation");

-- The numbers that follow a field's name in a stored expression or query.
CREATE FUNCTION quorate.ids_in(tree text, field text) RETURNS SETOF oid
LANGUAGE SQL IMMUTABLE ROWS 3
BEGIN ATOMIC
	SELECT m[1]::oid FROM regexp_matches(tree COLLATE "C", ':' || field || ' ([0-9]+)', 'g') m;
END;

CREATE VIEW quorate.user_schemas AS
	SELECT oid, nspname FROM pg_namespace
	WHERE nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'quorate');

CREATE VIEW quorate.user_relations AS
	SELECT c.oid, n.oid AS schema, n.nspname, c.relname, c.relkind,
		CASE WHEN c.relkind = 'v' THEN 'view' ELSE coalesce(t.kind, 'single') END AS kind,
		CASE WHEN c.relkind <> 'v' AND t.kind IS NULL THEN (SELECT home FROM quorate.shard) ELSE t.place END AS place,
		t.key, k.attname AS key_name, t.key_type
	FROM pg_class c
	JOIN quorate.user_schemas n ON n.oid = c.relnamespace
	LEFT JOIN quorate.tables t ON t.relation = c.oid
	LEFT JOIN pg_attribute k ON k.attrelid = c.oid AND k.attnum = t.key AND NOT k.attisdropped
	WHERE c.relkind IN ('r', 'p', 'f', 'm', 'v', 'S');

-- The sequence of a default that is nothing but its next value.
CREATE FUNCTION quorate.serial_sequence(d pg_attrdef) RETURNS regclass
LANGUAGE SQL STABLE STRICT
RETURN CASE
	WHEN strpos(d.adbin::text, '{VAR ') > 0 THEN NULL
	WHEN pg_get_expr(d.adbin, 0) ~ '^(nextval|quorate[.]next_id)[(]''([^'']|'''')+''::regclass[)]$' THEN (
		SELECT p.refobjid FROM pg_depend p
		WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid AND p.deptype = 'n' AND p.refclassid = 'pg_class'::regclass)
	END;

CREATE FUNCTION quorate.describe_columns(relation oid, key smallint) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT coalesce(jsonb_agg(jsonb_build_object('type', quorate.key_type(a.atttypid, a.attcollation)) ||
		jsonb_strip_nulls(jsonb_build_object(
			'name', a.attname,
			'default', CASE
				WHEN a.attgenerated <> '' THEN 'generated'
				WHEN a.attidentity <> '' OR EXISTS (
					SELECT FROM quorate.ids_in(coalesce(d.adbin, t.typdefaultbin)::text, '(?:op)?funcid') f
					WHERE (SELECT quorate.varies(p.provolatile, p.pronamespace, p.proname) FROM pg_proc p WHERE p.oid = f)) THEN 'volatile'
				WHEN coalesce(d.adbin, t.typdefaultbin) IS NOT NULL THEN 'fixed' END,
			'identity', CASE a.attidentity WHEN 'a' THEN 'always' WHEN 'd' THEN 'default' END,
			'sequence', CASE
				WHEN a.attidentity <> '' THEN (
					SELECT p.objid::regclass::text
					FROM pg_depend p JOIN pg_attribute o ON (o.attrelid, o.attnum) = (p.refobjid, p.refobjsubid)
					WHERE (p.classid, p.refclassid, p.deptype) = ('pg_class'::regclass, 'pg_class'::regclass, 'i')
						AND p.refobjid = coalesce(pg_partition_root(relation)::oid, relation) AND o.attname = a.attname
						AND EXISTS (SELECT FROM pg_sequence s WHERE s.seqrelid = p.objid))
				ELSE quorate.serial_sequence(d)::text END,
			'expression', CASE
				WHEN a.attnum = key AND a.attidentity <> '' THEN format('quorate.next_key(%L::regclass)', relation::regclass)
				WHEN a.attidentity <> '' THEN format('quorate.next_value(%L::regclass, %s)', relation::regclass, a.attnum)
				WHEN a.attnum = key OR (d.adbin IS NOT NULL AND a.attgenerated = ''
					AND EXISTS (SELECT FROM quorate.tables r WHERE r.relation = a.attrelid AND r.kind = 'reference'))
					THEN pg_get_expr(coalesce(d.adbin, t.typdefaultbin), 0) END))
		ORDER BY a.attnum), '[]')
	FROM pg_attribute a
	JOIN pg_type t ON t.oid = a.atttypid
	LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
	WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped);

-- The arguments that a call gives.
CREATE FUNCTION quorate.arguments(function oid) RETURNS TABLE ("position" integer, name text, type oid)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT row_number() OVER (ORDER BY a.n)::integer - 1, coalesce(a.name, ''), CASE WHEN a.mode IS DISTINCT FROM 'o' THEN a.type END
	FROM pg_proc p,
		unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]), p.proargnames, p.proargmodes) WITH ORDINALITY a (type, name, mode, n)
	WHERE p.oid = function AND (p.prokind = 'p' OR coalesce(a.mode, 'i') IN ('i', 'b', 'v'));
END;

-- A gateway knows a function only by its name.  So it has a key only if all of that name have the same.
CREATE FUNCTION quorate.describe_routines() RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_agg(jsonb_strip_nulls(to_jsonb(r)) ORDER BY r.schema, r.name) FROM (
		SELECT n.nspname AS schema, p.proname AS name, bool_or(quorate.varies(p.provolatile, p.pronamespace, p.proname)) AS volatile,
			CASE WHEN count(k.key) = count(*) AND min(k.key) = max(k.key) THEN min(k.key)::jsonb END AS key,
			nullif(bool_and(s.function IS NOT NULL AND p.prorettype <> 'trigger'::regtype), false) AS same
		FROM pg_proc p
		JOIN pg_namespace n ON n.oid = p.pronamespace
		LEFT JOIN (
			SELECT f.function, jsonb_build_object('group', f.key_type, 'position', f.position, 'name', a.name)::text AS key
			FROM quorate.functions f, quorate.arguments(f.function) a WHERE a.position = f.position) k ON k.function = p.oid
		LEFT JOIN quorate.functions s ON s.function = p.oid AND s.position IS NULL
		WHERE n.nspname !~ '^(pg_|information_schema$)' OR (n.nspname = 'pg_catalog' AND quorate.varies(p.provolatile, p.pronamespace, p.proname))
		GROUP BY 1, 2) r);

-- All that sharding/src/map.ts needs.  Names are written for an empty search path, and constants for any session.
CREATE FUNCTION quorate.describe_map() RETURNS jsonb
LANGUAGE SQL STABLE
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET standard_conforming_strings = on
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3
SET jit = off SET plan_cache_mode = force_generic_plan
RETURN (
	SELECT jsonb_build_object(
		'version', s.version,
		'schemaVersion', s.schema_version,
		'home', s.home,
		'shards', (SELECT jsonb_agg(jsonb_build_object('name', name, 'identifier', identifier) ORDER BY low, name) FROM quorate.shards),
		'groups', (
			SELECT jsonb_agg(jsonb_build_object('name', g.type, 'type', g.type, 'domains', (
				SELECT coalesce(jsonb_agg(jsonb_build_object('id', t.oid::bigint, 'base',
					(SELECT CASE b.modifier WHEN -1 THEN b.type::bigint ELSE 0 END FROM quorate.base_of(t.oid) b)) ORDER BY t.oid), '[]')
				FROM pg_type t JOIN quorate.user_schemas n ON n.oid = t.typnamespace
				WHERE CASE WHEN t.typtype = 'd' THEN quorate.key_type(t.oid, 0) = g.type END), 'ranges',
				(SELECT jsonb_agg(jsonb_build_object('low', low, 'shard', name) ORDER BY low) FROM quorate.shards WHERE low IS NOT NULL)))
			FROM unnest(ARRAY['integer', 'text', 'uuid', 'date', 'timestamp', 'timestamptz']) g (type)),
		'relations', (
			SELECT coalesce(jsonb_agg(jsonb_build_object('columns', quorate.describe_columns(r.oid, r.key)) ||
				jsonb_strip_nulls(jsonb_build_object(
					'schema', r.nspname, 'name', r.relname, 'kind', r.kind, 'place', r.place, 'group', r.key_type, 'key', r.key_name,
					'definition', CASE WHEN r.relkind IN ('v', 'm') THEN
						coalesce((SELECT v.definition FROM quorate.views v WHERE v.view = r.oid), pg_get_viewdef(r.oid), '') END))
				ORDER BY r.nspname, r.relname), '[]')
			FROM quorate.user_relations r),
		'routines', quorate.describe_routines(),
		'defers', EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable),
		'schemas', (SELECT jsonb_agg(nspname ORDER BY nspname) FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'))
	FROM quorate.shard s);

/*
 * Changes of the shards and their ranges.  A superuser calls each of them on all
 * shards, home first, in one distributed transaction (docs/resharding.md).
 */

-- Each shard has the hashes from its "low" up to the next one.  The caller has locked the sharded tables, and puts their rows in place.
CREATE FUNCTION quorate.set_ranges(names text[], lows bigint[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.shard SET version = version + 1;
	IF (lows[1] = 0 AND lows = ARRAY(SELECT DISTINCT l FROM unnest(lows) l WHERE l < 4294967296 ORDER BY l)
			AND cardinality(names) = cardinality(lows)
			AND cardinality(names) = (SELECT count(*) FROM quorate.shards s WHERE s.name = ANY (names))) IS NOT TRUE THEN
		RAISE invalid_parameter_value
		USING MESSAGE = 'ranges must begin at 0, rise, stay below 2^32, and belong to different shards of this database';
	END IF;
	UPDATE quorate.shards SET low = NULL;
	UPDATE quorate.shards s SET low = lows[array_position(names, s.name::text)];
	UPDATE quorate.shard h
	SET low = coalesce(s.low, 0), high = CASE WHEN s.low IS NULL THEN 0 ELSE coalesce((SELECT min(l) FROM unnest(lows) l WHERE l > s.low), 4294967296) END
	FROM quorate.shards s WHERE s.name = h.name;
	PERFORM quorate.announce_map();
END
$$;

-- Before a shard comes or goes.  A move works on the shards that it has begun with.
CREATE FUNCTION quorate.raise_alike_version() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	UPDATE quorate.shard
	SET version = version + 1, alike_from = CASE alike_to WHEN version THEN alike_from ELSE version END, alike_to = version + 1;
	IF EXISTS (SELECT FROM quorate.moves) THEN
		RAISE object_in_use
		USING MESSAGE = format('cannot add or remove a shard while a workflow moves rows of database "%s"', current_database()),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END IF;
END
$$;

-- The streams of a materialised table are planned once.  Without a relation: is there any?  See quorate_materialized--1.0.sql.
CREATE FUNCTION quorate.check_not_materialized(relation regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	found_table regclass;
BEGIN
	FOR found_table IN
		SELECT g.tgrelid FROM pg_trigger g JOIN pg_class l ON l.relname = 'ledger_' || substr(g.tgname, length('quorate_') + 1)
		WHERE g.tgrelid = coalesce(relation, g.tgrelid) AND l.relnamespace = 'quorate'::regnamespace
			AND g.tgfoid IN (SELECT p.oid FROM pg_proc p WHERE (p.pronamespace, p.proname) = (l.relnamespace, 'guard_materialized'))
	LOOP
		RAISE object_in_use USING MESSAGE = format('%s is a materialised table, or the source of one', found_table),
			DETAIL = 'No workflow can move or alter it, and its database can get no other shard.',
			HINT = 'Cancel that workflow first, and start it again afterwards. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

-- It has no range.  It must have all definitions, and the rows of the reference tables.
CREATE FUNCTION quorate.add_shard(shard name, identifier text) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	SELECT quorate.raise_alike_version();
	SELECT quorate.check_not_materialized(NULL);
	INSERT INTO quorate.shards VALUES (shard, identifier);
	SELECT quorate.announce_map();
END;

-- On that shard only, when our tables have been copied, too.  "model": home's row after quorate.add_shard().
CREATE FUNCTION quorate.become_added_shard(own name, model quorate.shard) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	INSERT INTO quorate.shard VALUES (own, model.home, 0, 0, model.version, model.schema_version, model.next_type_id);
	INSERT INTO quorate.decisions_kept VALUES (0);
	INSERT INTO quorate.clock VALUES (0, 0);
	PERFORM quorate.update_views();
	PERFORM quorate.announce_shard();
END
$$;

CREATE FUNCTION quorate.remove_shard(shard name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	placed regnamespace;
	moved regclass;
BEGIN
	PERFORM quorate.raise_alike_version();
	-- No gateway has the map 0, so the shard itself refuses all.
	UPDATE quorate.shard h SET version = 0 WHERE h.name = shard;
	IF shard = (SELECT h.home FROM quorate.shard h) THEN
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('shard "%s" is home, which cannot be removed', shard);
	END IF;
	IF EXISTS (SELECT FROM quorate.shards s WHERE s.name = shard AND s.low IS NOT NULL) THEN
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has a range of keys in database "%s"', shard, current_database()),
			HINT = 'Give it to another shard with "quorate reshard merge".';
	END IF;
	FOR placed IN SELECT s.schema FROM quorate.schemas s WHERE s.place = shard LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has the schema %s of database "%s"', shard, placed, current_database()),
			HINT = 'Drop the schema, or empty its tables and give it another place.';
	END LOOP;
	FOR moved IN SELECT t.relation FROM quorate.tables t WHERE t.place = shard LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('shard "%s" has the table %s of database "%s"', shard, moved, current_database()),
			HINT = 'Give it another place with "quorate move".';
	END LOOP;
	DELETE FROM quorate.shards s WHERE s.name = shard;
	PERFORM quorate.announce_map();
END
$$;

/*
 * Definitions.  extension/src/shard_definitions.c calls these as a superuser,
 * with a safe search path, after it has checked who asks.
 */

CREATE FUNCTION quorate.require_empty(relation regclass) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.check_not_materialized(relation);
	IF NOT quorate.claim_table(relation) THEN
		RAISE feature_not_supported USING MESSAGE = format('cannot move the rows of %s to other shards', relation),
			HINT = 'Use "quorate move". Or give the table its place while it is empty, and then load it.';
	END IF;
END
$$;

-- By the stored expression, because pg_get_constraintdef() would lock the table.  What is NOT ENFORCED is never validated.
CREATE FUNCTION quorate.has_guard(relation regclass, key smallint) RETURNS boolean
LANGUAGE SQL STABLE
RETURN coalesce((
	SELECT c.convalidated AND c.conbin::text ~
		format('^[{]FUNCEXPR :funcid %s [^{]*[{]VAR :varno 1 :varattno -6 [^{]*[{]VAR :varno 1 :varattno %s [^{]*$',
			'quorate.here(oid, anyelement)'::regprocedure::oid, key)
	FROM pg_constraint c WHERE c.conrelid = relation AND c.contypid = 0 AND c.conname = 'quorate_here'), false);

CREATE FUNCTION quorate.set_kind(target regclass, new_kind text, key_name text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r quorate.user_relations;
	k pg_attribute;
BEGIN
	SELECT * INTO r FROM quorate.user_relations u WHERE u.oid = target AND u.relkind IN ('r', 'p');
	IF NOT FOUND THEN
		RAISE wrong_object_type USING MESSAGE = format('%s is not an ordinary or partitioned table that all shards have', target);
	END IF;
	IF (r.kind, r.key_name::text) IS NOT DISTINCT FROM (new_kind, key_name) THEN
		RETURN;
	END IF;
	PERFORM quorate.require_empty(target);
	SELECT * INTO k FROM pg_attribute a WHERE a.attrelid = target AND a.attname = key_name AND a.attnum > 0;
	IF new_kind = 'sharded' AND NOT FOUND THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, key_name);
	END IF;
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, new_kind, NULL, k.attnum, quorate.key_type(k.atttypid, k.attcollation));

	IF NOT k.attnotnull THEN
		PERFORM quorate.run_as_owner(target, format('ALTER TABLE %s ALTER %I SET NOT NULL', target, key_name));
	END IF;
	IF NOT quorate.has_guard(target, k.attnum) THEN
		IF EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.conname = 'quorate_here') THEN
			EXECUTE format('ALTER TABLE %s DROP CONSTRAINT quorate_here', target);
		END IF;
		-- Not on a partitioned table: ATTACH PARTITION would demand it of the new partition.
		IF new_kind = 'sharded' AND r.relkind = 'r' THEN
			EXECUTE format('ALTER TABLE %s ADD CONSTRAINT quorate_here CHECK (quorate.here(tableoid, %I))', target, key_name);
		END IF;
	END IF;
	PERFORM quorate.set_kind(i.inhrelid, new_kind, key_name) FROM pg_inherits i WHERE i.inhparent = target;
END
$$;

CREATE FUNCTION quorate.set_argument(target regprocedure, argument text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	a record;
BEGIN
	-- A domain with a length or a precision would change the value after it is routed.
	SELECT x.position, CASE (quorate.base_of(x.type)).modifier WHEN -1 THEN quorate.key_type(x.type, 0) END AS key_type INTO a
	FROM quorate.arguments(target) x WHERE argument IN (nullif(x.name, ''), '$' || x.position + 1);
	IF a.key_type IS NULL AND argument IS NOT NULL THEN
		RAISE invalid_parameter_value USING MESSAGE = format('%s has no argument "%s" that could be a key', target, argument),
			HINT = 'Name an input of an integer type, text, uuid, date or a timestamp, or give its number as $1. For a trigger function, or one that does the same on all shards, give NULL.';
	END IF;
	DELETE FROM quorate.functions f WHERE f.function = target;
	INSERT INTO quorate.functions VALUES (target, a.position, a.key_type);
END
$$;

CREATE FUNCTION quorate.set_place(target regnamespace, shard text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	IF NOT EXISTS (SELECT FROM quorate.shards s WHERE s.name = shard) THEN
		RAISE undefined_object USING MESSAGE = format('there is no shard "%s"', shard);
	END IF;
	DELETE FROM quorate.schemas s WHERE s.schema = target;
	INSERT INTO quorate.schemas VALUES (target, shard);
END
$$;

-- A pooled connection may be older than ALTER DATABASE, and on each shard of another age.
CREATE FUNCTION quorate.shard_by() RETURNS text
LANGUAGE SQL STABLE
RETURN coalesce(
	(SELECT setting FROM pg_settings WHERE name = 'quorate.shard_by' AND source NOT IN ('default', 'database')),
	(SELECT substr(c, length('quorate.shard_by=') + 1)
		FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) c
		WHERE d.datname = current_database() AND s.setrole = 0 AND starts_with(c, 'quorate.shard_by=')));

-- Before a query fills a new table with these columns.
CREATE FUNCTION quorate.check_stays_home(target oid, columns text[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	place name := (SELECT s.place FROM quorate.schemas s WHERE s.schema = target);
BEGIN
	IF coalesce(place <> (SELECT h.home FROM quorate.shard h), quorate.shard_by() = ANY (columns)) THEN
		RAISE feature_not_supported USING MESSAGE = 'a query can fill a new table only if its rows are at home',
			DETAIL = coalesce('Its schema is on shard "' || place || '".', format('"quorate.shard_by" would shard it by "%s".', quorate.shard_by())),
			HINT = 'Use CREATE TABLE ... AS ... WITH NO DATA, then INSERT ... SELECT.';
	END IF;
END
$$;

-- For COPY.  See extension/src/shard_sequences.c.
CREATE FUNCTION quorate.update_defaults() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation, a.attname, quorate.serial_sequence(d) AS sequence
		FROM quorate.tables t
		JOIN pg_attrdef d ON d.adrelid = t.relation
		JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
		WHERE t.kind <> 'reference' AND strpos(d.adbin::text, ':funcid ' || 'nextval(regclass)'::regprocedure::oid || ' ') > 0
	LOOP
		CONTINUE WHEN r.sequence IS NULL;
		EXECUTE format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT quorate.next_id(%L::regclass)', r.relation, r.attname, r.sequence);
	END LOOP;
END
$$;

CREATE FUNCTION quorate.update_map(created oid[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	DELETE FROM quorate.tables t WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.relation);
	DELETE FROM quorate.functions f WHERE NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = f.function);
	DELETE FROM quorate.schemas s WHERE NOT EXISTS (SELECT FROM pg_namespace n WHERE n.oid = s.schema);

	FOR r IN SELECT u.oid, u.schema FROM quorate.user_relations u WHERE u.oid = ANY (created) AND u.relkind IN ('r', 'p') LOOP
		IF EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, r.oid, 'e')) THEN
			-- An extension's script has given each shard the same rows.
			INSERT INTO quorate.tables SELECT r.oid, 'reference' WHERE NOT quorate.claim_table(r.oid) ON CONFLICT DO NOTHING;
		ELSIF NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = r.oid)
			AND NOT EXISTS (SELECT FROM quorate.schemas s WHERE s.schema = r.schema) THEN
			PERFORM quorate.set_kind(r.oid, 'sharded', a.attname)
			FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum > 0 AND a.attname = (SELECT quorate.shard_by());
		END IF;
	END LOOP;

	PERFORM quorate.set_kind(i.inhrelid, p.kind, p.key_name)
	FROM pg_inherits i JOIN quorate.user_relations p ON p.oid = i.inhparent JOIN quorate.user_relations c ON c.oid = i.inhrelid
	WHERE p.kind <> 'single' AND c.kind = 'single';

	FOR r IN
		SELECT u.oid, coalesce(m.place, s.place, h.home) AS place, h.home, m.moved_by
		FROM quorate.shard h, quorate.user_relations u LEFT JOIN quorate.schemas s ON s.schema = u.schema
		-- A new child follows a table that was moved.
		LEFT JOIN LATERAL (
			SELECT t.place, t.moved_by FROM quorate.tables t
			WHERE t.moved_by IS NOT NULL
				AND t.relation = ANY (u.oid || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = u.oid))
			ORDER BY t.relation <> u.oid LIMIT 1) m ON true
		WHERE u.kind = 'single' AND u.relkind NOT IN ('S', 'm') AND u.place <> coalesce(m.place, s.place, h.home)
	LOOP
		PERFORM quorate.require_empty(r.oid);
		DELETE FROM quorate.tables t WHERE t.relation = r.oid;
		INSERT INTO quorate.tables SELECT r.oid, 'single', r.place, NULL, NULL, r.moved_by
		WHERE r.place <> r.home OR r.moved_by IS NOT NULL;
	END LOOP;

	PERFORM quorate.update_defaults();
END
$$;

-- Only a view whose query has changed, or a name or column of what it uses, is written again.
CREATE FUNCTION quorate.update_views() RETURNS void
LANGUAGE SQL SET standard_conforming_strings = on
BEGIN ATOMIC
	MERGE INTO quorate.views v
	USING (
		SELECT w.ev_class AS view, sha256(textsend(w.ev_action::text || (
			SELECT string_agg(concat((pg_identify_object(u.refclassid, u.refobjid, 0)).identity,
				ARRAY(SELECT a.attname FROM pg_attribute a
					WHERE u.refclassid = 'pg_class'::regclass AND a.attrelid = u.refobjid AND a.attnum > 0 ORDER BY a.attnum)),
				' ' ORDER BY u.refclassid, u.refobjid)
			FROM (SELECT DISTINCT d.refclassid, d.refobjid FROM pg_depend d
				WHERE d.classid = 'pg_rewrite'::regclass AND d.objid = w.oid) u))) AS source
		FROM pg_rewrite w JOIN pg_class c ON c.oid = w.ev_class JOIN quorate.user_schemas n ON n.oid = c.relnamespace
		WHERE c.relkind IN ('v', 'm') AND w.ev_type = '1') now ON now.view = v.view
	WHEN MATCHED AND now.source <> v.source THEN UPDATE SET source = now.source, definition = pg_get_viewdef(now.view)
	WHEN NOT MATCHED THEN INSERT VALUES (now.view, now.source, pg_get_viewdef(now.view))
	WHEN NOT MATCHED BY SOURCE THEN DELETE;
END;

CREATE FUNCTION quorate.check_keys() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_attribute a ON a.attrelid = t.relation AND a.attnum = t.key
		WHERE (a.attnotnull AND a.attgenerated = ''
			AND quorate.key_type(a.atttypid, a.attcollation) = t.key_type
			-- A gateway would hash the value before it is rounded.
			AND (t.key_type NOT LIKE 'timestamp%' OR greatest(a.atttypmod, (quorate.base_of(a.atttypid)).modifier) IN (-1, 6))) IS NOT TRUE
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s would have no valid key', r.relation),
			HINT = 'A key is a NOT NULL column that is not generated. Its type is an integer, uuid, date, a timestamp '
				'with all six decimals, text or varchar with a deterministic collation, or a domain over one of these. It can change only within its kind.';
	END LOOP;

	FOR r IN
		SELECT t.relation FROM quorate.tables t JOIN pg_class c ON c.oid = t.relation
		WHERE t.kind = 'reference' AND c.relpersistence <> 'p'
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('the reference table %s cannot be unlogged', r.relation),
			DETAIL = 'A failover would empty the copy of one shard.',
			HINT = 'Use ALTER TABLE ... SET LOGGED.';
	END LOOP;

	-- It could be chosen before PostgreSQL's own, and hold for keys with different hashes.
	-- varchar has none of its own, so beside a literal any operator for varchar wins.
	FOR r IN
		SELECT o.oid::regoperator AS operator FROM pg_operator o
		WHERE o.oprname = '=' AND o.oprnamespace <> 'pg_catalog'::regnamespace
			AND (quorate.key_type(o.oprleft, 0) IS NOT NULL AND quorate.key_type(o.oprright, 0) IS NOT NULL
				OR 'varchar'::regtype IN (o.oprleft, o.oprright))
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('operator %s would change which keys are equal', r.operator),
			HINT = 'Give it another name.';
	END LOOP;

	FOR r IN
		SELECT i.indexrelid::regclass AS index, u.relation,
			(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = u.relation AND a.attnum = u.key) AS key_name
		FROM quorate.tables u
		JOIN pg_index i ON i.indrelid = u.relation AND (i.indisunique OR i.indisexclusion)
		WHERE u.kind = 'sharded' AND NOT EXISTS (
			SELECT FROM generate_series(0, i.indnkeyatts - 1) n
			WHERE i.indkey[n] = u.key AND quorate.key_type('text'::regtype, i.indcollation[n]) IS NOT NULL
				AND CASE WHEN i.indisexclusion
					THEN (SELECT (o.oprname, o.oprnamespace) = ('=', 'pg_catalog'::regnamespace)
						FROM pg_constraint c JOIN pg_operator o ON o.oid = c.conexclop[n + 1]
						WHERE c.conrelid = i.indrelid AND c.conindid = i.indexrelid)
					ELSE (SELECT o.opcnamespace = 'pg_catalog'::regnamespace AND o.opcintype <> 'bpchar'::regtype FROM pg_opclass o WHERE o.oid = i.indclass[n]) END)
	LOOP
		RAISE invalid_table_definition
		USING MESSAGE = format('%s of the sharded table %s must contain its key', r.index, r.relation),
			DETAIL = 'A shard can compare only its own rows.',
			HINT = format('Add the column "%s" to the constraint or index.', r.key_name);
	END LOOP;

	FOR r IN
		SELECT c.oid::regclass AS child, p.oid::regclass AS parent
		FROM pg_inherits i JOIN quorate.user_relations p ON p.oid = i.inhparent JOIN quorate.user_relations c ON c.oid = i.inhrelid
		WHERE (p.kind, p.place, p.key_name) IS DISTINCT FROM (c.kind, c.place, c.key_name)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the rows of %s must be placed like those of %s', r.child, r.parent),
			HINT = 'Declare the parent table. Its partitions follow it.';
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_guards() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relation FROM quorate.tables t
		WHERE t.kind = 'sharded' AND NOT quorate.has_guard(t.relation, t.key)
			AND (SELECT c.relkind = 'r' FROM pg_class c WHERE c.oid = t.relation)
	LOOP
		RAISE invalid_table_definition USING MESSAGE = format('the sharded table %s needs its constraint quorate_here', r.relation),
			HINT = 'Leave that constraint as it is. It keeps each row on its shard.';
	END LOOP;
END
$$;

CREATE FUNCTION quorate.check_foreign_keys() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT c.conname, f.oid::regclass AS source, f.kind AS source_kind, t.oid::regclass AS target, t.kind AS target_kind
		FROM pg_constraint c JOIN quorate.user_relations f ON f.oid = c.conrelid JOIN quorate.user_relations t ON t.oid = c.confrelid
		WHERE c.contype = 'f' AND t.kind <> 'reference'
			AND (f.place = t.place OR (f.key_type = t.key_type AND array_position(c.conkey, f.key) = array_position(c.confkey, t.key))) IS NOT TRUE
		ORDER BY c.conparentid
	LOOP
		RAISE invalid_table_definition
		USING MESSAGE = format('foreign key "%s" of %s could refer to a row on another shard', r.conname, r.source),
			DETAIL = format('%s is a %s table, and %s is a %s table.', r.source, r.source_kind, r.target, r.target_kind),
			HINT = format('If %1$s is small and seldom written, make it a reference table first: "quorate move %1$s --reference". '
				'Otherwise shard both tables together, by columns that this foreign key joins.', r.target);
	END LOOP;
END
$$;

-- What the server adds to a statement after the gateway has planned it.
CREATE FUNCTION quorate.check_hidden_queries() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		WITH RECURSIVE uses (what, owner, relation) AS (
			SELECT format('policy "%s"', p.polname), p.polrelid, x
			FROM pg_policy p, quorate.ids_in(concat(p.polqual, p.polwithcheck), 'relid') x
			UNION
			SELECT format('rule "%s"', w.rulename), w.ev_class, x
			FROM pg_rewrite w JOIN quorate.user_relations u ON u.oid = w.ev_class,
				quorate.ids_in(concat(w.ev_qual, w.ev_action, ':relid ', w.ev_class), 'relid') x
			WHERE w.ev_type <> '1'
			UNION
			SELECT u.what, u.owner, x
			FROM uses u JOIN pg_rewrite w ON w.ev_class = u.relation AND w.ev_type = '1', quorate.ids_in(w.ev_action::text, 'relid') x
			WHERE (SELECT c.relkind = 'v' FROM pg_class c WHERE c.oid = u.relation))
		SELECT u.what, u.owner::regclass, t.relation, t.kind
		FROM uses u JOIN quorate.tables t ON t.relation = u.relation JOIN quorate.user_relations o ON o.oid = u.owner
		WHERE t.kind = 'sharded' OR (t.kind = 'reference' AND u.what LIKE 'rule%' AND u.relation = u.owner)
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('%s on %s cannot use the %s table %s', r.what, r.owner, r.kind, r.relation),
			DETAIL = 'It would see only what one shard has.',
			HINT = 'A policy can read the row itself, settings and reference tables. Use a trigger instead of a rule.';
	END LOOP;

	FOR r IN
		SELECT g.tgname, u.oid::regclass AS relation, u.kind
		FROM pg_trigger g JOIN quorate.user_relations u ON u.oid = g.tgrelid JOIN pg_proc p ON p.oid = g.tgfoid
		LEFT JOIN quorate.functions f ON f.function = g.tgfoid
		WHERE NOT g.tgisinternal AND CASE u.kind
			WHEN 'sharded' THEN false
			WHEN 'reference' THEN p.provolatile <> 'i' AND f.function IS NULL
			ELSE f.function IS NOT NULL END
	LOOP
		IF r.kind = 'reference' THEN
			RAISE feature_not_supported
			USING MESSAGE = format('trigger "%s" could make the copies of the reference table %s differ', r.tgname, r.relation),
				HINT = 'If its function does the same on all shards, declare it with quorate.shard_function(function, NULL).';
		END IF;
		RAISE feature_not_supported
		USING MESSAGE = format('trigger "%s" has a function that is declared for a key, but %s has no key', r.tgname, r.relation),
			HINT = 'Shard the table first, or give this trigger a function of its own.';
	END LOOP;
END
$$;

-- The switch of a reshard changes the ranges of all sharded tables, but moves the rows only of those that it has begun with.
CREATE FUNCTION quorate.check_resharded_tables() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	stranger regclass;
BEGIN
	FOR stranger IN
		SELECT t.relation FROM quorate.moves m, quorate.tables t
		WHERE m.plan->'ranges'->'old' <> m.plan->'ranges'->'new' AND t.kind = 'sharded'
			AND NOT EXISTS (SELECT FROM quorate.held h WHERE h.relation = t.relation)
	LOOP
		RAISE object_in_use USING MESSAGE = format('cannot shard %s while a workflow changes the ranges of the shards', stranger),
			HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
	END LOOP;
END
$$;

-- What a stream relies on, besides the table's definition.  It finds the table and its types by their names.  It carries
-- values as text, which the target reads later, with the types and casts that it has then.  A switch changes none of this.
CREATE FUNCTION quorate.premises_of(target regclass, places jsonb) RETURNS text[]
LANGUAGE SQL STABLE
RETURN ARRAY(
	WITH RECURSIVE types (id) AS (
		SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attnum > 0 AND a.atttypid >= 16384
		UNION
		SELECT (id #>> '{}')::oid FROM jsonb_path_query(places, '$.*.types[*]') id
		UNION
		SELECT part.id FROM types u JOIN pg_type t ON t.oid = u.id, LATERAL (
			VALUES (t.typelem), (t.typbasetype)
			UNION ALL SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0
			UNION ALL SELECT r.rngsubtype FROM pg_range r WHERE t.oid IN (r.rngtypid, r.rngmultitypid)) part (id))
	SELECT n.nspname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = target
	UNION ALL
	SELECT (e.oid, e.enumlabel)::text FROM types u JOIN pg_enum e ON e.enumtypid = u.id
	UNION ALL
	SELECT (t.oid, n.nspname, t.typname,
		ARRAY(SELECT c.oid FROM pg_cast c WHERE t.oid IN (c.castsource, c.casttarget) ORDER BY c.oid),
		ARRAY(SELECT (a.atttypid, a.atttypmod)::text FROM pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0 ORDER BY a.attnum),
		ARRAY(SELECT c.oid FROM pg_constraint c WHERE c.contypid = t.oid ORDER BY c.oid))::text
	FROM types u JOIN pg_type t ON t.oid = u.id JOIN pg_namespace n ON n.oid = t.typnamespace WHERE t.oid >= 16384);

-- An enum may get more labels.
CREATE FUNCTION quorate.check_premises() RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN SELECT h.relation, h.premises, quorate.premises_of(h.relation, h.places) AS now FROM quorate.held h LOOP
		IF NOT r.premises <@ r.now THEN
			RAISE object_in_use
			USING MESSAGE = format('cannot rename the schema of %s, or change the types that it uses, while a workflow moves its rows', r.relation),
				HINT = 'Complete or cancel the workflow first. "quorate workflow list" shows it.';
		END IF;
		UPDATE quorate.held h SET premises = r.now WHERE h.relation = r.relation AND NOT r.now <@ r.premises;
	END LOOP;
END
$$;

-- After each statement that changes definitions.  "created": its new relations.
CREATE FUNCTION quorate.check_definitions(created oid[]) RETURNS void
LANGUAGE SQL SET jit = off SET plan_cache_mode = force_generic_plan
BEGIN ATOMIC
	SELECT quorate.update_map(created);
	SELECT quorate.update_views();
	SELECT quorate.check_keys();
	SELECT quorate.check_guards();
	SELECT quorate.check_hidden_queries();
	SELECT quorate.check_resharded_tables();
	SELECT quorate.check_premises();
END;

-- Equal on all shards.  Indexes are left out: each shard builds them CONCURRENTLY by itself.
CREATE FUNCTION quorate.definitions() RETURNS SETOF text
LANGUAGE SQL STABLE
BEGIN ATOMIC
	SELECT (version, schema_version, next_type_id, home, quorate.nested_definitions())::text FROM quorate.shard
	UNION ALL SELECT (name, identifier, low)::text FROM quorate.shards
	UNION ALL SELECT nspname::text FROM quorate.user_schemas
	UNION ALL SELECT (schema, place)::text FROM quorate.schemas
	UNION ALL SELECT (function, position, key_type)::text FROM quorate.functions
	UNION ALL SELECT (nspname, relname, relkind, kind, place, key)::text FROM quorate.user_relations
	UNION ALL SELECT (n.nspname, t.typname, t.oid, t.typtype, t.typelem, t.typbasetype)::text
		FROM pg_type t JOIN quorate.user_schemas n ON n.oid = t.typnamespace
	UNION ALL SELECT (enumtypid, enumlabel, rank() OVER (PARTITION BY enumtypid ORDER BY enumsortorder))::text
		FROM pg_enum JOIN pg_type t ON t.oid = enumtypid JOIN quorate.user_schemas n ON n.oid = t.typnamespace
	UNION ALL SELECT (c.reltype, a.attnum, a.attname, a.atttypid, a.atttypmod, a.attnotnull, a.atthasdef, a.attidentity)::text
		FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN quorate.user_schemas n ON n.oid = c.relnamespace
		WHERE c.reltype <> 0 AND a.attnum > 0 AND NOT a.attisdropped
	UNION ALL SELECT (c.conrelid::regclass, c.contypid, c.conname, c.contype, c.conkey)::text
		FROM pg_constraint c JOIN quorate.user_schemas n ON n.oid = c.connamespace
	UNION ALL SELECT (n.nspname, p.proname, p.proargtypes, p.prorettype, p.provolatile, hashtextextended(p.prosrc, 0))::text
		FROM pg_proc p JOIN quorate.user_schemas n ON n.oid = p.pronamespace;
END;

CREATE FUNCTION quorate.definitions_digest() RETURNS text
LANGUAGE SQL STABLE SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET jit = off
RETURN (SELECT encode(sha256(textsend(string_agg(line, ' ' ORDER BY line COLLATE "C"))), 'hex') FROM quorate.definitions() line);

-- Anybody may ask, so asking uses up nothing.
CREATE FUNCTION quorate.lease_oids() RETURNS oid
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN coalesce(pg_sequence_last_value('quorate.oid_leases'), 1000000000)::oid;

/*
 * Moves.  materializer/src/shards/ calls these as a superuser, with a safe
 * search path.  See docs/decisions/0021-shadow-tables.md.
 */

-- A Place of materializer/src/shards/move.ts
CREATE FUNCTION quorate.place_of(target regclass) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN (
	SELECT jsonb_strip_nulls(jsonb_build_object('kind', u.kind, 'shard', u.place, 'key', u.key_name, 'type', u.key_type))
	FROM quorate.user_relations u WHERE u.oid = target);

-- Only the map changes.
CREATE FUNCTION quorate.set_table_place(target regclass, place jsonb) RETURNS void
LANGUAGE SQL
BEGIN ATOMIC
	DELETE FROM quorate.tables t WHERE t.relation = target;
	INSERT INTO quorate.tables VALUES (target, place->>'kind', place->>'shard',
		(SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND a.attname = place->>'key'),
		place->>'type', pg_current_xact_id());
END;

CREATE FUNCTION quorate.check_places() RETURNS void
LANGUAGE SQL SET jit = off
BEGIN ATOMIC
	SELECT quorate.check_keys();
	SELECT quorate.check_foreign_keys();
	SELECT quorate.check_hidden_queries();
END;

-- Logical replication stays with this shard's files.  The message says why, because a switch that fails shows no detail.
CREATE FUNCTION quorate.check_not_replicated(targets regclass[]) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT t.relid::regclass AS target, format('the publication "%s"', p.pubname) AS what
		FROM pg_publication p, pg_get_publication_tables(p.pubname) t
		WHERE t.relid = ANY (targets) AND NOT EXISTS (SELECT FROM quorate.moves m WHERE starts_with(p.pubname, 'quorate_' || m.id))
		UNION ALL
		SELECT t.srrelid, format('the subscription "%s"', s.subname)
		FROM pg_subscription_rel t JOIN pg_subscription s ON s.oid = t.srsubid WHERE t.srrelid = ANY (targets)
	LOOP
		RAISE object_not_in_prerequisite_state
		USING MESSAGE = format('cannot move %s while it is in %s, which would not follow its rows', r.target, r.what),
			HINT = 'Take it out of there.';
	END LOOP;
END
$$;

-- What keeps the rows of a table from being streamed.
CREATE FUNCTION quorate.check_movable(target regclass) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	c pg_class := (SELECT p FROM pg_class p WHERE p.oid = target);
	r record;
BEGIN
	PERFORM quorate.check_not_materialized(target);
	FOR r IN
		SELECT 'Another workflow moves it.' AS why, 'Complete or cancel that workflow first.' AS hint
		FROM quorate.held h WHERE h.relation = target
		UNION ALL
		SELECT 'It is not an ordinary or partitioned table.', 'Leave it where it is.' WHERE c.relkind NOT IN ('r', 'p')
		UNION ALL
		SELECT 'It is unlogged, so its changes cannot be followed.', 'Use ALTER TABLE ... SET LOGGED.' WHERE c.relpersistence <> 'p'
		UNION ALL
		SELECT format('Its index %s is invalid.', i.indexrelid::regclass), 'Drop that index, or wait until it is built.'
		FROM pg_index i WHERE i.indrelid = target AND NOT i.indisvalid AND c.relkind = 'r'
		UNION ALL
		SELECT 'Its replica identity has a generated column.', 'Use ALTER TABLE ... REPLICA IDENTITY FULL.'
		FROM pg_index i JOIN pg_attribute a ON a.attrelid = target AND a.attnum = ANY (i.indkey)
		WHERE i.indexrelid = pg_get_replica_identity_index(target) AND a.attgenerated <> ''
		UNION ALL
		SELECT 'Its replica identity is a key WITHOUT OVERLAPS.', 'Use ALTER TABLE ... REPLICA IDENTITY FULL.'
		FROM pg_index i WHERE i.indexrelid = pg_get_replica_identity_index(target) AND i.indisexclusion
		UNION ALL
		SELECT 'It has a virtual column and no primary key, so PostgreSQL cannot publish its changes.', 'Add a primary key.'
		FROM pg_attribute a
		WHERE a.attrelid = target AND a.attgenerated = 'v' AND c.relkind = 'r' AND pg_get_replica_identity_index(target) IS NULL
	LOOP
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot move %s', target), DETAIL = r.why, HINT = r.hint;
	END LOOP;
	PERFORM quorate.check_not_replicated(ARRAY[target]);
END
$$;

-- "tables": MovedTable[].  It gives them their places of that side, checks the map, and takes that back.
CREATE FUNCTION quorate.try_places(tables jsonb, side text) RETURNS void
LANGUAGE plpgsql
AS $$
BEGIN
	PERFORM quorate.set_table_place(format('%I.%I', t->>'schema', t->>'name')::regclass, t->side) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.check_places();
	RAISE assert_failure;
EXCEPTION WHEN assert_failure THEN
	RETURN;
END
$$;

-- "wish": {"key": COLUMN}, {"to": SHARD} or {"reference": true}
CREATE FUNCTION quorate.wished_place(target regclass, wish jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	k pg_attribute := (SELECT a FROM pg_attribute a WHERE a.attrelid = target AND a.attname = wish->>'key' AND a.attnum > 0);
BEGIN
	IF wish = '{"reference": true}' THEN
		RETURN '{"kind": "reference"}';
	ELSIF wish = jsonb_build_object('to', wish->>'to') THEN
		IF NOT EXISTS (SELECT FROM quorate.shards s WHERE s.name = wish->>'to') THEN
			RAISE undefined_object USING MESSAGE = format('there is no shard "%s"', wish->>'to'),
				HINT = (SELECT format('The shards are %s.', string_agg(s.name, ', ' ORDER BY s.name)) FROM quorate.shards s);
		END IF;
		RETURN jsonb_build_object('kind', 'single', 'shard', wish->>'to');
	ELSIF wish <> jsonb_build_object('key', wish->>'key') THEN
		RAISE invalid_parameter_value USING MESSAGE = format('%s is no place for %s', wish, target),
			HINT = 'Give {"key": COLUMN}, {"to": SHARD} or {"reference": true}.';
	ELSIF k.attnum IS NULL THEN
		RAISE undefined_column USING MESSAGE = format('%s has no column "%s"', target, wish->>'key');
	ELSIF NOT k.attnotnull OR EXISTS (
		SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'n' AND c.conkey[1] = k.attnum AND NOT c.convalidated) THEN
		RAISE invalid_table_definition USING MESSAGE = format('the key "%s" of %s may be null', k.attname, target),
			HINT = format('First run ALTER TABLE %s ALTER %I SET NOT NULL.', target, k.attname);
	END IF;
	RETURN jsonb_build_object('kind', 'sharded', 'key', k.attname, 'type', quorate.key_type(k.atttypid, k.attcollation));
END
$$;

CREATE FUNCTION quorate.table_named(name text) RETURNS regclass
LANGUAGE plpgsql STABLE
AS $$
DECLARE
	target regclass := to_regclass(CASE cardinality(parse_ident(name)) WHEN 1 THEN 'public.' ELSE '' END || name);
BEGIN
	IF quorate.place_of(target) IS NULL THEN
		RAISE undefined_table USING MESSAGE = format('database "%s" has no table %s', current_database(), name),
			HINT = 'Name its schema, unless that is "public".';
	END IF;
	RETURN target;
END
$$;

-- A table with its partitions and children.  "moved": a MovedTable without its places.
CREATE FUNCTION quorate.family_of(target regclass) RETURNS TABLE (member regclass, moved jsonb)
LANGUAGE SQL STABLE
BEGIN ATOMIC
	WITH RECURSIVE family (id) AS (
		SELECT target::oid UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.id)
	SELECT u.oid::regclass, jsonb_build_object('schema', u.nspname, 'name', u.relname, 'isLeaf', u.relkind = 'r')
	FROM family f JOIN quorate.user_relations u ON u.oid = f.id ORDER BY u.nspname, u.relname;
END;

-- "wishes": for each table's name, where it is to go.  Gives MovedTable[], with partitions and children, and changes nothing.
CREATE FUNCTION quorate.plan_move(wishes jsonb) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	tables jsonb := '[]';
	r record;
	target regclass;
BEGIN
	FOR r IN SELECT w.key AS name, w.value AS wish FROM jsonb_each(wishes) w LOOP
		target := quorate.table_named(r.name);
		IF quorate.place_of(target) = quorate.wished_place(target, r.wish) THEN
			RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s has this place already', target), HINT = 'Leave it out.';
		END IF;
		SELECT tables || jsonb_agg(f.moved || jsonb_build_object('old', quorate.place_of(f.member), 'new', quorate.wished_place(f.member, r.wish)))
		INTO tables FROM quorate.family_of(target) f;
	END LOOP;
	IF (SELECT count(*) = 0 OR count(*) > count(DISTINCT (t->'schema', t->'name')) FROM jsonb_array_elements(tables) t) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'a move needs at least one table, and each only once',
			HINT = 'Partitions follow their table.';
	END IF;
	PERFORM quorate.check_movable(format('%I.%I', t->>'schema', t->>'name')::regclass) FROM jsonb_array_elements(tables) t;
	PERFORM quorate.try_places(tables, 'new');
	RETURN tables;
END
$$;

-- pg_dump leaves out what belongs to an extension.
CREATE FUNCTION quorate.hide(relation regclass) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded('ALTER EXTENSION quorate_sharding ADD TABLE ' || relation::text);

-- Anybody can make a view on it, or a column of its type.
CREATE FUNCTION quorate.drop_hidden(relation regclass) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded('ALTER EXTENSION quorate_sharding DROP TABLE ' || relation::text || '; DROP TABLE ' || relation::text || ' CASCADE');

-- A switch scans no rows.  It relies on this constraint, which each row of a shadow has passed.  A trial has no "rows".
CREATE FUNCTION quorate.guard_shadow(shadow regclass, place jsonb) RETURNS void
LANGUAGE SQL SET client_min_messages = warning
RETURN quorate.unguarded(format(
	'ALTER TABLE %s DROP CONSTRAINT IF EXISTS belongs_here, ADD CONSTRAINT belongs_here CHECK ((%s) IS TRUE) NOT VALID',
	shadow, coalesce(place->>'rows', 'false')));

-- Gives a shadow the copy of an index, unless it has it.
CREATE FUNCTION quorate.index_shadow(index regclass, shadow regclass, is_unique boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	name text := (SELECT c.relname || '_' || index::oid FROM pg_class c WHERE c.oid = shadow);
BEGIN
	IF to_regclass('quorate.' || name) IS NULL THEN
		PERFORM quorate.copy_index(index, shadow, name, is_unique);
	END IF;
END
$$;

-- A stream needs one index, to find rows.  Converted values need all: two of them may have become equal.
CREATE FUNCTION quorate.add_shadow(target regclass, name name, with_all_indexes boolean) RETURNS regclass
LANGUAGE plpgsql
AS $$
DECLARE
	shadow regclass := quorate.make_shadow(target, name);
BEGIN
	PERFORM quorate.hide(shadow);
	-- For pg_stats, which shows values.  A stream acts as the owner, and isn't forced.
	UPDATE pg_class s SET relrowsecurity = c.relrowsecurity, relforcerowsecurity = c.relforcerowsecurity
	FROM pg_class c WHERE c.oid = target AND s.oid = shadow;
	UPDATE pg_attribute s SET attstattarget = a.attstattarget, attoptions = a.attoptions
	FROM pg_attribute a WHERE a.attrelid = target AND s.attrelid = shadow AND s.attnum = a.attnum AND a.attnum > 0;
	PERFORM quorate.index_shadow(i.indexrelid, shadow, i.indisunique AND i.indimmediate AND NOT i.indisexclusion)
	FROM pg_index i, coalesce(i.indexrelid = pg_get_replica_identity_index(target), i.indisprimary) finds_rows
	WHERE i.indrelid = target AND (finds_rows OR with_all_indexes);
	RETURN shadow;
END
$$;

-- It parses constraints and indexes again, which runs what their owner has put there.
CREATE FUNCTION quorate.alter_columns(target regclass, commands text) RETURNS void
LANGUAGE SQL
RETURN quorate.unguarded(format('SELECT quorate.run_as_owner(%L, %L)', target, format('ALTER TABLE %s %s', target, commands)));

-- "shadow_name" is null if this shard has the same rows on both sides.  "is_source": a stream reads the table here.
CREATE FUNCTION quorate.hold_table(id text, target regclass, places jsonb, shadow_name name, spare_name name, is_source boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	shadow regclass;
	spare regclass;
	identity text;
BEGIN
	-- An index may be being built CONCURRENTLY.
	EXECUTE format('LOCK ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', target);
	PERFORM quorate.check_movable(target);
	IF shadow_name IS NOT NULL THEN
		shadow := quorate.add_shadow(target, shadow_name, spare_name IS NOT NULL);
		PERFORM quorate.guard_shadow(shadow, places->'new');
	END IF;
	-- Only ALTER TABLE knows what becomes of the indexes, so it must find them all.
	IF spare_name IS NOT NULL THEN
		spare := quorate.add_shadow(target, spare_name, true);
		-- ALTER TABLE would check the converted values, and the switch does not.
		PERFORM quorate.alter_columns(copy, format('ADD CONSTRAINT %I %s', c.conname, pg_get_constraintdef(c.oid)))
		FROM pg_constraint c, unnest(ARRAY[shadow, spare]) copy
		WHERE c.conrelid = target AND c.contype IN ('c', 'n') AND c.convalidated AND c.conname <> 'quorate_here'
			AND c.conkey && (0::smallint || ARRAY(
				SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = target AND places->'new'->'conversions' ? a.attname));
		-- PostgreSQL 17 has no constraint for NOT NULL.
		PERFORM quorate.alter_columns(copy, format('ALTER %I SET NOT NULL', a.attname))
		FROM pg_attribute a, unnest(ARRAY[shadow, spare]) copy
		WHERE a.attrelid = target AND a.attnotnull AND places->'new'->'conversions' ? a.attname
			AND NOT EXISTS (SELECT FROM pg_constraint c WHERE c.conrelid = target AND c.contype = 'n' AND c.conkey[1] = a.attnum);
		PERFORM quorate.alter_columns(shadow, places->'new'->>'alter');
	END IF;

	-- An index that identifies rows is unique, so it has the keys of both sides.
	SELECT CASE c.relreplident WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END INTO identity
	FROM pg_class c WHERE c.oid = target AND is_source AND c.relreplident <> 'f' AND pg_get_replica_identity_index(target) IS NULL;
	IF FOUND THEN
		PERFORM quorate.unguarded(format('ALTER TABLE %s REPLICA IDENTITY FULL', target));
	END IF;
	INSERT INTO quorate.held VALUES (target, id, places, shadow, spare, identity, quorate.premises_of(target, places));
END
$$;

-- Gives the tables the columns of that side.  That takes no time, because their spares have their rows meanwhile.
CREATE FUNCTION quorate.alter_tables(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	tables oid[] := ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id AND h.places->side ? 'alter');
	foreign_keys text[];
BEGIN
	-- They would be checked against the empty tables.  ALTER TABLE makes them again, so only their names last.
	WITH suspended AS (
		UPDATE pg_constraint c SET convalidated = false WHERE c.confrelid = ANY (tables) AND c.convalidated AND c.conparentid = 0 RETURNING c.*)
	SELECT array_agg((s.conrelid, s.conname)::text) INTO foreign_keys FROM suspended s;

	PERFORM quorate.exchange(h.relation, h.spare) FROM quorate.held h WHERE h.move = id AND h.spare IS NOT NULL;
	PERFORM quorate.alter_columns(h.relation, h.places->side->>'alter') FROM quorate.held h
	WHERE h.relation = ANY (tables) AND NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = h.relation AND i.inhparent = ANY (tables));

	WITH RECURSIVE keys (key) AS (
		SELECT c.oid FROM pg_constraint c WHERE c.confrelid = ANY (tables) AND (c.conrelid, c.conname)::text = ANY (foreign_keys)
		UNION SELECT c.oid FROM pg_constraint c JOIN keys k ON c.conparentid = k.key)
	UPDATE pg_constraint c SET convalidated = true FROM keys k WHERE c.oid = k.key;
END
$$;

-- Tables whose key changes get the constraint of that side.  Children inherit it, and LIKE may have copied one to any table.
CREATE FUNCTION quorate.replace_guards(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	tables oid[] := ARRAY(
		SELECT h.relation FROM quorate.held h WHERE h.move = id AND h.places->'old'->'key' IS DISTINCT FROM h.places->'new'->'key');
BEGIN
	LOOP
		PERFORM quorate.unguarded(format('ALTER TABLE %s DROP CONSTRAINT quorate_here', c.conrelid::regclass))
		FROM pg_constraint c WHERE c.conrelid = ANY (tables) AND c.conname = 'quorate_here' AND c.coninhcount = 0;
		EXIT WHEN NOT FOUND;
	END LOOP;
	PERFORM quorate.unguarded(format('ALTER TABLE %s ADD CONSTRAINT quorate_here CHECK (quorate.here(tableoid, %I)) NOT VALID',
		h.relation, h.places->side->>'key'))
	FROM quorate.held h JOIN pg_class c ON c.oid = h.relation
	WHERE c.oid = ANY (tables) AND h.places->side ? 'key' AND c.relkind = 'r'
		AND (c.relispartition OR NOT EXISTS (SELECT FROM pg_inherits i WHERE i.inhrelid = c.oid));
	UPDATE pg_constraint c SET convalidated = true WHERE c.conrelid = ANY (tables) AND c.conname = 'quorate_here';
END
$$;

-- This shard's part of a switch.  The shadows have the rows of that side, and get those of the other.
CREATE FUNCTION quorate.switch_tables(id text, side text) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	r record;
BEGIN
	PERFORM quorate.check_not_replicated(ARRAY(SELECT h.relation FROM quorate.held h WHERE h.move = id));
	PERFORM quorate.alter_tables(id, side);
	PERFORM quorate.replace_guards(id, side);
	FOR r IN
		SELECT h.relation, h.shadow, h.places->side AS place, h.places->CASE side WHEN 'old' THEN 'new' ELSE 'old' END AS other
		FROM quorate.held h WHERE h.move = id
	LOOP
		PERFORM quorate.set_table_place(r.relation, r.place);
		IF r.shadow IS NOT NULL THEN
			PERFORM quorate.exchange(r.relation, r.shadow);
			PERFORM quorate.guard_shadow(r.shadow, r.other);
		END IF;
	END LOOP;
	UPDATE quorate.held h SET shadow = h.spare, spare = h.shadow WHERE h.move = id AND h.spare IS NOT NULL;
	UPDATE quorate.shard SET version = version + 1;
	PERFORM quorate.unguarded('SELECT quorate.update_defaults()');
	PERFORM quorate.announce_shard();
END
$$;

-- As a definition or a cast writes it.
CREATE FUNCTION quorate.declared(type oid, modifier integer, "collation" oid) RETURNS text
LANGUAGE SQL STABLE
RETURN (
	SELECT format_type(t.oid, modifier) || coalesce(' COLLATE ' || nullif("collation", t.typcollation)::regcollation::text, '')
	FROM pg_type t WHERE t.oid = type);

-- What a shadow cannot check for converted values, and what a stream cannot do with them.
CREATE FUNCTION quorate.check_convertible(target regclass, name text, new_type oid, stays_integer boolean) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
	a pg_attribute := (SELECT p FROM pg_attribute p WHERE p.attrelid = target AND p.attname = name);
	only_integers text := 'Such a column can only go from one integer type to another, without USING.';
	r record;
BEGIN
	FOR r IN
		SELECT 'It is generated.' AS why, 'Use ALTER TABLE.' AS hint WHERE a.attgenerated <> ''
		UNION ALL
		SELECT 'It is the key by which the table is sharded.', only_integers
		WHERE quorate.place_of(target)->>'key' = name AND NOT stays_integer
		UNION ALL
		SELECT format('The constraint "%s" would not be checked for its new values.', c.conname), only_integers || ' Or drop the constraint first.'
		FROM pg_depend d JOIN pg_constraint c
			ON d.classid = 'pg_constraint'::regclass AND d.objid = c.oid OR d.classid = 'pg_class'::regclass AND d.objid = c.conindid AND c.contype <> 'f'
		WHERE (d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, target, a.attnum) AND NOT stays_integer
			AND (c.contype IN ('f', 'x') OR to_jsonb(c) @> '{"conperiod": true}' OR c.condeferrable AND c.contype <> 't')
		UNION ALL
		SELECT format('It identifies rows, and a stream cannot look for a value of the type %s.', t.oid::regtype),
			'Such a column can have PostgreSQL''s own types, and enums.'
		FROM pg_index i, pg_type t
		WHERE i.indrelid = target AND (i.indisprimary OR i.indisreplident) AND a.attnum = ANY (i.indkey)
			AND t.oid IN (a.atttypid, new_type) AND t.typnamespace <> 'pg_catalog'::regnamespace AND t.typtype <> 'e'
	LOOP
		RAISE feature_not_supported USING MESSAGE = format('a workflow cannot convert the column "%s" of %s', name, target),
			DETAIL = r.why, HINT = r.hint;
	END LOOP;
END
$$;

-- Streams call it for a value that the way back would change.  It is stable, so that they can use indexes.
CREATE FUNCTION quorate.refuse_inexact(name text, value text, returned text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
AS $$
BEGIN
	RAISE data_exception USING MESSAGE = format(
		'the value %s of "%s" would come back as %s. Change that row, or do without an exact way back: '
		'complete the workflow if it is switched, or else start it again with --back or --one-way', left(value, 80), name, left(returned, 80));
END
$$;

-- A Conversion of materializer/src/stream/conversion.ts.  With "back" it fails unless that gives the value again.
-- It compares literals, because a cast to text may drop spaces, or be a user's function.
CREATE FUNCTION quorate.conversion(name text, from_type text, to_type text, value text, back text) RETURNS jsonb
LANGUAGE SQL STABLE
RETURN jsonb_build_object('from', from_type, 'to', to_type, 'value', CASE WHEN back IS NULL THEN value ELSE format(
	'(SELECT %2$s WHERE %3$s COLLATE "C" = %4$s COLLATE "C" OR quorate.refuse_inexact(%1$L, %3$s, %4$s))',
	name, value, format('format(''%%L'', %I)', name),
	format('(SELECT format(''%%L'', %s::%s) FROM (SELECT %s::%s AS %I) there)', back, from_type, value, to_type, name)) END);

-- The tables are empty when it runs, so it converts nothing.
CREATE FUNCTION quorate.retyping(name text, type text, sets_default boolean, "default" text) RETURNS text
LANGUAGE SQL STABLE
RETURN concat_ws(', ',
	CASE WHEN sets_default THEN format('ALTER %I DROP DEFAULT', name) END,
	format('ALTER %I TYPE %s USING NULL', name, type),
	CASE WHEN sets_default THEN format('ALTER %I SET DEFAULT ', name) || "default" END);

-- How a column gets its old type again, unless the user says it.
CREATE FUNCTION quorate.cast_back(target regclass, name text, type text, changes text[]) RETURNS text
LANGUAGE plpgsql
AS $$
DECLARE
	why text;
BEGIN
	RETURN (SELECT b.value FROM quorate.read_changes(target, ARRAY[format('ALTER %1$I TYPE %2$s USING %1$I::%2$s', name, type)], changes) b);
EXCEPTION WHEN feature_not_supported OR cannot_coerce THEN
	GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
	RAISE feature_not_supported USING MESSAGE = format('there is no way back for the column "%s"', name), DETAIL = coalesce(nullif(why, ''), SQLERRM || '.'),
		HINT = format('Add --back ''ALTER COLUMN %I TYPE %s USING ...'', or --one-way.', name, type);
END
$$;

-- For each side, what a Layout of materializer/src/shards/move.ts has besides its place.
CREATE FUNCTION quorate.column_sides(target regclass, changes text[], back text[], one_way boolean, OUT old jsonb, OUT new jsonb)
LANGUAGE plpgsql
AS $$
DECLARE
	integers regtype[] := '{smallint, integer, bigint}';
	names text[] := ARRAY(SELECT c.name FROM quorate.read_changes(target, changes, '{}') c WHERE c.type IS NOT NULL);
	r record;
	way_back text;
	is_checked boolean;
BEGIN
	IF names = '{}' OR EXISTS (
		SELECT FROM quorate.read_changes(target, changes, '{}') c GROUP BY c.name HAVING count(c.type) <> 1 OR count(c.value) > 2) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'each column that a workflow changes needs one new type, and at most one new default',
			HINT = 'Write for instance "ALTER COLUMN id TYPE bigint". ALTER TABLE changes a default alone at once.';
	END IF;
	IF EXISTS (
		SELECT FROM quorate.read_changes(target, back, changes) b JOIN pg_attribute a ON a.attrelid = target AND a.attname = b.name
		GROUP BY b.name
		HAVING one_way OR b.name <> ALL (names) OR count(*) > 1
			OR bool_or((b.type, b.modifier, b.collation) IS DISTINCT FROM (a.atttypid, a.atttypmod, a.attcollation))) THEN
		RAISE invalid_parameter_value USING MESSAGE = 'the way back does not fit the change',
			HINT = 'It can name each changed column once, with the type and the collation that it has now. With --one-way there is none.';
	END IF;
	old := jsonb_build_object('conversions', '{}'::jsonb, 'types', '[]'::jsonb, 'filling', CASE WHEN one_way THEN 'never' WHEN back <> '{}' THEN 'anew' END);
	new := jsonb_build_object('conversions', '{}'::jsonb, 'types', '[]'::jsonb, 'filling', CASE WHEN back <> '{}' THEN 'anew' END);
	FOR r IN
		SELECT c.name, c.type, c.value, b.value AS given_back, a.atttypid AS old_id,
			quorate.declared(a.atttypid, a.atttypmod, a.attcollation) AS old_type, quorate.declared(c.type, c.modifier, c.collation) AS new_type,
			c.is_cast AND b.is_cast IS NOT false AND ARRAY[a.atttypid, c.type]::regtype[] <@ integers AS stays_integer,
			d.sets_default, d.value AS new_default, (SELECT pg_get_expr(e.adbin, target) FROM pg_attrdef e WHERE (e.adrelid, e.adnum) = (target, a.attnum)) AS old_default
		FROM quorate.read_changes(target, changes, '{}') c
		JOIN pg_attribute a ON a.attrelid = target AND a.attname = c.name
		LEFT JOIN quorate.read_changes(target, back, changes) b ON b.name = c.name,
		LATERAL (SELECT count(*) > 0 AS sets_default, max(e.value) AS value
			FROM quorate.read_changes(target, changes, '{}') e WHERE e.name = c.name AND e.type IS NULL) d
		WHERE c.type IS NOT NULL ORDER BY a.attnum
	LOOP
		PERFORM quorate.check_convertible(f.member, r.name, r.type, r.stays_integer) FROM quorate.family_of(target) f;
		way_back := CASE WHEN NOT one_way THEN coalesce(r.given_back, quorate.cast_back(target, r.name, r.old_type, changes)) END;
		is_checked := NOT one_way AND r.given_back IS NULL AND NOT r.stays_integer;
		old := jsonb_set(old, ARRAY['conversions', r.name], quorate.conversion(r.name, r.new_type, r.old_type, way_back, CASE WHEN is_checked THEN r.value END))
			|| jsonb_build_object('types', old->'types' || to_jsonb(r.old_id),
				'alter', concat_ws(', ', old->>'alter', quorate.retyping(r.name, r.old_type, r.sets_default, r.old_default)));
		new := jsonb_set(new, ARRAY['conversions', r.name], quorate.conversion(r.name, r.old_type, r.new_type, r.value, CASE WHEN is_checked THEN way_back END))
			|| jsonb_build_object('types', new->'types' || to_jsonb(r.type),
				'alter', concat_ws(', ', new->>'alter', quorate.retyping(r.name, r.new_type, r.sets_default, r.new_default)));
	END LOOP;
END
$$;

-- Gives MovedTable[].  It tries the switches with empty shadows, and takes that back.  Clients queue behind its locks.
-- Constants are read and written with the settings of materializer/src/server.ts.
CREATE FUNCTION quorate.plan_alter("table" text, changes text[], back text[], one_way boolean) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' SET deadlock_timeout = '10ms'
SET TimeZone = 'UTC' SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres
AS $$
DECLARE
	target regclass := quorate.table_named("table");
	sides record := quorate.column_sides(target, changes, back, one_way);
	tables jsonb := (
		SELECT jsonb_strip_nulls(jsonb_agg(f.moved || jsonb_build_object(
			'old', quorate.place_of(f.member) || sides.old, 'new', quorate.place_of(f.member) || sides.new)))
		FROM quorate.family_of(target) f);
	stranger regclass;
	why text;
BEGIN
	PERFORM quorate.check_movable(f.member) FROM quorate.family_of(target) f;
	-- Its constraints would run as the parent's owner.
	FOR stranger IN
		SELECT f.member FROM quorate.family_of(target) f JOIN pg_class c ON c.oid = f.member JOIN pg_class p ON p.oid = target
		WHERE c.relowner <> p.relowner
	LOOP
		RAISE object_not_in_prerequisite_state USING MESSAGE = format('%s has another owner than %s', stranger, target),
			HINT = 'Give them the same owner.';
	END LOOP;
	FOR tries IN 1..20 LOOP
		BEGIN
			PERFORM FROM quorate.shard FOR UPDATE;
			PERFORM quorate.hold_table('trial', format('%I.%I', t->>'schema', t->>'name')::regclass, t,
				'shadow_new_' || leaf, 'shadow_old_' || leaf, false)
			FROM jsonb_array_elements(tables) WITH ORDINALITY e (t, n), nullif(n * (t->'isLeaf')::boolean::integer, 0) leaf;
			PERFORM quorate.switch_tables('trial', 'new');
			BEGIN
				PERFORM quorate.switch_tables('trial', 'old') WHERE NOT one_way;
			EXCEPTION WHEN object_not_in_prerequisite_state OR syntax_error_or_access_rule_violation THEN
				GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
				RAISE feature_not_supported USING MESSAGE = format('ALTER TABLE would not give %s its old definition back', target),
					DETAIL = coalesce(nullif(why, ''), SQLERRM || '.'), HINT = 'Drop what is in the way, or add --one-way.';
			END;
			RAISE assert_failure;
		EXCEPTION
			WHEN assert_failure THEN RETURN tables;
			WHEN lock_not_available OR deadlock_detected THEN PERFORM pg_sleep(0.5);
		END;
	END LOOP;
	RAISE lock_not_available USING MESSAGE = format('open transactions keep %s locked', target), HINT = 'Try again when they have ended.';
END
$$;

-- Removes all that a move has made on this shard.  Its tables keep the side that serves.
CREATE FUNCTION quorate.end_move(id text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	r quorate.held;
BEGIN
	DELETE FROM quorate.moves m WHERE m.id = end_move.id;
	IF NOT FOUND THEN
		RETURN;
	END IF;
	PERFORM quorate.unguarded(format('DROP PUBLICATION quorate_%1$s_old, quorate_%1$s_new', id));
	PERFORM quorate.drop_hidden(('quorate.ledger_' || id)::regclass);
	-- What is null is left out.
	FOR r IN DELETE FROM quorate.held h WHERE h.move = id RETURNING h.* LOOP
		PERFORM quorate.drop_hidden(r.shadow), quorate.drop_hidden(r.spare);
		PERFORM quorate.unguarded('ALTER TABLE ' || r.relation || ' REPLICA IDENTITY ' || r.identity);
	END LOOP;
END
$$;

/*
 * Decisions about distributed transactions, by the rules of
 * sharding/src/resolve.ts.  None of them waits for a change of definitions.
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

CREATE FUNCTION quorate.decide(id text, begun_ms bigint, participants text[], proof text DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
DECLARE
	was_read_only boolean;
BEGIN
	PERFORM quorate.check_proof(id, proof);
	was_read_only := quorate.write_again();
	INSERT INTO quorate.decisions VALUES (id, begun_ms, 'committed', participants);
	IF was_read_only THEN
		PERFORM set_config('transaction_read_only', 'on', true);
	END IF;
	-- After the insert: it may have succeeded only because "aborted" was just removed.
	IF begun_ms < quorate.kept_since() THEN
		RAISE transaction_rollback USING MESSAGE = format('transaction %s is too old to be decided', id);
	END IF;
	-- A resolver waits for this row, so a gateway that hangs must not keep it.
	PERFORM set_config('idle_in_transaction_session_timeout', '10s', true);
END
$$;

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

-- Who waits for whose lock in this database.  A prepared transaction has the pid 0.
CREATE FUNCTION quorate.waits()
RETURNS TABLE (waiter_pid integer, waiter text, holder_pid integer, holder text, since timestamptz)
LANGUAGE SQL SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
	SELECT DISTINCT l.pid, quorate.branch_of(l.pid), h, quorate.branch_of(h), l.waitstart
	FROM (SELECT pid, waitstart FROM pg_locks WHERE NOT granted OFFSET 0) l
	JOIN pg_stat_activity a ON a.pid = l.pid AND a.datname = current_database(), unnest(pg_blocking_pids(l.pid)) h;
END;

/*
 * Blocks of sequence values, see extension/src/shard_sequences.c
 */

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

/*
 * Rights.  Default privileges of the database must not add any.
 */

DO $$
DECLARE
	r record;
BEGIN
	FOR r IN
		SELECT DISTINCT i.type, i.identity, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END AS grantee
		FROM pg_depend d
		LEFT JOIN pg_proc p ON d.classid = 'pg_proc'::regclass AND p.oid = d.objid
		LEFT JOIN pg_class c ON d.classid = 'pg_class'::regclass AND c.oid = d.objid,
			pg_identify_object(d.classid, d.objid, 0) i,
			aclexplode(coalesce(c.relacl, p.proacl, acldefault('f', p.proowner))) a
		WHERE d.deptype = 'e' AND d.refobjid = (SELECT oid FROM pg_extension WHERE extname = 'quorate_sharding')
			AND a.grantee <> a.grantor
	LOOP
		EXECUTE format('REVOKE ALL ON %s %s FROM %s', replace(r.type, 'view', 'table'), r.identity, r.grantee);
	END LOOP;
END
$$;

GRANT EXECUTE ON FUNCTION
	quorate.shard_table, quorate.reference_table, quorate.shard_function, quorate.place_schema,
	quorate.here, quorate.next_id, quorate.next_identity, quorate.next_key, quorate.next_value,
	quorate.checked_currval, quorate.checked_setval(regclass, bigint), quorate.checked_setval(regclass, bigint, boolean),
	quorate.is_here, quorate.refuse_inexact, quorate.pieces, quorate.stage, quorate.deliver,
	quorate.definitions_digest, quorate.lease_oids, quorate.transaction_settings, quorate.as_parameter,
	quorate.confirm, quorate.read_clock, quorate.decide, quorate.decision, quorate.settle, quorate.waits
TO PUBLIC;

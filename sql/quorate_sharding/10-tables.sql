-- Only superusers can use these tables.  pg_dump leaves their rows out, so a
-- restored dump is a database without shards.  extension/src/sharding/catalog/map.c reads
-- "shard", "tables", "functions", "held", "decisions_kept" and "blocks" by column numbers.

-- One row.  This shard has the keys with low <= hash < high.  Without a range both are 0.  "more": such pairs for its further ranges.
-- The versions from "alike_from" to "alike_to" differ only in shards that have no rows of their own.
-- "switched": the version with which this side of a major upgrade last began to serve.
CREATE TABLE quorate.shard (
	name name PRIMARY KEY,
	home name NOT NULL,
	low bigint NOT NULL,
	high bigint NOT NULL,
	version bigint NOT NULL,
	schema_version bigint NOT NULL,
	next_type_id oid NOT NULL DEFAULT 1000000000,
	alike_from bigint NOT NULL DEFAULT 0,
	alike_to bigint NOT NULL DEFAULT 0,
	more bigint[],
	switched bigint);

-- A range ends where the next one begins.  Null: the shard has none.  "more": where its further ranges begin.
CREATE TABLE quorate.shards (
	name name PRIMARY KEY,
	identifier text NOT NULL,
	low bigint UNIQUE,
	more bigint[]);

-- A table without a row is a single table at home.  Each partition has a row.
-- "moved_by": the switch that has put its rows here.  Such a table no longer follows the place of its schema.
-- A sharded table has a "key", or its column "follows" refers to the column "referenced" of its "parent" (36-followers.sql).
CREATE TABLE quorate.tables (
	relation regclass PRIMARY KEY,
	kind text NOT NULL CHECK (kind IN ('single', 'sharded', 'reference')),
	place name CHECK ((place IS NOT NULL) = (kind = 'single')),
	key smallint,
	key_type text,
	moved_by xid8,
	follows smallint,
	parent regclass,
	referenced smallint,
	CONSTRAINT tables_check1 CHECK (num_nonnulls(key, follows) = (kind = 'sharded')::integer));
CREATE INDEX tables_by_parent ON quorate.tables (parent) WHERE parent IS NOT NULL;
CREATE INDEX reference_tables ON quorate.tables (relation) WHERE kind = 'reference';

-- The workflows that move rows.  "plan" is a Move of services/materializer/src/shards/move.ts.  Only home's "side", "since" and "turn" count.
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
-- With a "compared_id" the declaration is false, and shards take the function for undeclared (46-declarations.sql).
CREATE TABLE quorate.functions (
	function regprocedure PRIMARY KEY,
	position integer,
	key_type text,
	compared_id text);

-- pg_get_viewdef() locks a view's tables, and everybody waits for the map.  "source": all that the text depends on.
CREATE TABLE quorate.views (
	view regclass PRIMARY KEY,
	source bytea NOT NULL,
	definition text NOT NULL);

-- Each relation's part of the map and of the digest, so that a definition costs only as much as it changes.
-- "written_in": the sum of the map's two versions.  "entry" is null for a composite type.  A dropped relation has no "lines_hash".
CREATE TABLE quorate.described (
	relation oid PRIMARY KEY,
	written_in bigint NOT NULL,
	entry jsonb,
	entry_hash integer NOT NULL,
	lines_hash bit(256));
CREATE INDEX ON quorate.described (written_in);
CREATE INDEX described_dropped ON quorate.described (written_in) WHERE lines_hash IS NULL;

-- One row: the XOR of those hashes.  Without it "described" is out of date, and the next definition fills it again.
CREATE TABLE quorate.described_sums (entry_hash integer NOT NULL, lines_hash bit(256) NOT NULL, is_only boolean PRIMARY KEY DEFAULT true);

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

-- One row, which extension/src/sharding/transaction/clock.c overwrites in place.
CREATE TABLE quorate.clock (ceiling bigint NOT NULL, life bigint NOT NULL);
INSERT INTO quorate.clock VALUES (0, 0);

-- At home: the last block that was taken from each sequence.
CREATE TABLE quorate.blocks (
	sequence regclass PRIMARY KEY,
	file oid NOT NULL,
	low bigint NOT NULL,
	high bigint NOT NULL);

-- For extension/src/sharding/ddl/types.c.  Below 2^31, because some drivers read ids as signed.
CREATE SEQUENCE quorate.oid_leases MINVALUE 1000000100 MAXVALUE 2140000000 INCREMENT 100 CYCLE;

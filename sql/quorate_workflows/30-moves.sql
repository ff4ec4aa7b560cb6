-- "tables": for each name {"key": COLUMN}, {"to": SHARD} or {"reference": true}.  quorate.plan_move() checks them in their database.
CREATE FUNCTION quorate.move_tables(database text, tables jsonb, name text DEFAULT NULL) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN (
	SELECT quorate.start_workflow(
		coalesce(name, left('move-' || regexp_replace(min(t.key), '[^[:alnum:]_.-]', '', 'g'), 100), 'move'), 'move',
		format('in %s, %s', database, string_agg(t.key ||
			coalesce(' by ' || (t.value->>'key'), ' to ' || (t.value->>'to'), ' to all shards'), ', ' ORDER BY t.key)),
		jsonb_build_object('database', database, 'tables', tables))
	FROM jsonb_each(tables) t);

-- "changes" and "back": such as 'ALTER COLUMN id TYPE bigint'.  quorate.plan_alter() checks them in the table's database.
CREATE FUNCTION quorate.alter_table(database text, "table" text, changes text[], name text DEFAULT NULL,
	back text[] DEFAULT '{}', one_way boolean DEFAULT false) RETURNS text
LANGUAGE SQL SET search_path = pg_catalog, pg_temp
RETURN quorate.start_workflow(
	coalesce(name, left('alter-' || regexp_replace("table", '[^[:alnum:]_.-]', '', 'g'), 100)), 'alter',
	format('in %s, %s: %s', database, "table", array_to_string(changes, ', ')),
	jsonb_build_object('database', database, 'table', "table", 'changes', changes, 'back', back, 'isOneWay', one_way));

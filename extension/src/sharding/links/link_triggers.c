/*-------------------------------------------------------------------------
 *
 * link_triggers.c
 *	  The triggers that keep a linked row on the shard of its parent.
 *
 * They are deferred with PostgreSQL's own.  That on the child fires before those,
 * because a crossing row may make the foreign key far instead (far/).  That on the
 * parent is for a row that another one replaces.  An update of a key would not wait
 * for the lock of a child that is being inserted, so its row is shipped (shipping/).
 * sql/quorate_sharding/37-links.sql says which triggers a table has, and placement/links.c
 * compares the rows.
 *
 * Runs in all backends of a shard.  Locks: those of placement/links.c;
 * ShareRowExclusiveLock on a table that gets a trigger.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "parser/parser.h"
#include "utils/builtins.h"

#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/links/links.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_check_link);
PG_FUNCTION_INFO_V1(quorate_sql_keep_key);
PG_FUNCTION_INFO_V1(quorate_sql_add_link_trigger);
PG_FUNCTION_INFO_V1(quorate_sql_check_linked_rows);

static bool
accepts_crossing(TriggerData *trigger)
{
	if (!shard_may_cross(trigger))
		return false;
	shard_queue_crossing(trigger->tg_trigger->tgconstraint);
	return true;
}

/* The trigger of a link, on its child or on its parent */
Datum
quorate_sql_check_link(PG_FUNCTION_ARGS)
{
	TriggerData *trigger = shard_link_trigger(fcinfo);
	bool		is_child = strcmp(trigger->tg_trigger->tgargs[LINK_ROLE], "child") == 0;
	TupleTableSlot *row = is_child && TRIGGER_FIRED_BY_UPDATE(trigger->tg_event) ? trigger->tg_newslot : trigger->tg_trigslot;
	Reference	missed;

	if (shard_as_plain || (is_child && shard_has_left(trigger->tg_relation, row)))
		return PointerGetDatum(NULL);
	if (shard_check_link(trigger, row, accepts_crossing, &missed))
	{
		shard_note_orphan(trigger, row, &missed);
		shard_expect_crossing(trigger);
	}
	return PointerGetDatum(NULL);
}

/* After an update that changes the key, unless shipping/watch.c has seen it.  A partition also has it for inserts and deletes. */
Datum
quorate_sql_keep_key(PG_FUNCTION_ARGS)
{
	TriggerData *trigger = shard_link_trigger(fcinfo);
	AttrNumber	key = pg_strtoint16(trigger->tg_trigger->tgargs[LINK_CHILD_KEY]);
	Datum		old;
	bool		was_null;

	/* If the row can't get to its shard, the table's guard refuses it. */
	if (is_shard() && shard_has_changed(trigger, key, &old, &was_null))
		(void) shard_ship_row(trigger->tg_relation, &(TRIGGER_FIRED_BY_UPDATE(trigger->tg_event) ? trigger->tg_newslot : trigger->tg_trigslot)->tts_tid);
	return PointerGetDatum(NULL);
}

/*
 * (statement, foreign key or 0, deferrable, deferred), for our own code.  SET
 * CONSTRAINTS finds the trigger by its foreign key.  It goes with that, or with
 * its table, and stands in the way of no change of a column.
 */
Datum
quorate_sql_add_link_trigger(PG_FUNCTION_ARGS)
{
	char	   *sql = text_to_cstring(PG_GETARG_TEXT_PP(0));
	CreateTrigStmt *statement = castNode(CreateTrigStmt, linitial_node(RawStmt, raw_parser(sql, RAW_PARSE_DEFAULT))->stmt);
	Oid			table = RangeVarGetRelid(statement->relation, ShareRowExclusiveLock, false);
	Oid			constraint = PG_GETARG_OID(1);
	ObjectAddress trigger;
	ObjectAddress owner;

	statement->deferrable = PG_GETARG_BOOL(2);
	statement->initdeferred = PG_GETARG_BOOL(3);
	trigger = CreateTriggerFiringOn(statement, sql, table, InvalidOid, constraint, InvalidOid, InvalidOid, InvalidOid,
									NULL, true, false, TRIGGER_FIRES_ALWAYS);
	CommandCounterIncrement();
	deleteDependencyRecordsForClass(TriggerRelationId, trigger.objectId, ConstraintRelationId, DEPENDENCY_INTERNAL);
	deleteDependencyRecordsForClass(TriggerRelationId, trigger.objectId, RelationRelationId, DEPENDENCY_NORMAL);
	ObjectAddressSet(owner, ConstraintRelationId, constraint);
	if (OidIsValid(constraint))
		recordDependencyOn(&trigger, &owner, DEPENDENCY_AUTO);
	PG_RETURN_VOID();
}

/* (foreign key, child's path, parent's path): all rows */
Datum
quorate_sql_check_linked_rows(PG_FUNCTION_ARGS)
{
	if (shard_check_linked_rows(PG_GETARG_OID(0), text_to_cstring(PG_GETARG_TEXT_PP(1)), text_to_cstring(PG_GETARG_TEXT_PP(2)),
								shard_everywhere && shard_may_become_far()))
		shard_queue_crossing(PG_GETARG_OID(0));
	PG_RETURN_VOID();
}

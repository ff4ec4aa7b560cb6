/*-------------------------------------------------------------------------
 *
 * key_guards.c
 *	  Keep a table's guard out of the way of ALTER TABLE.
 *
 * PostgreSQL would refuse two kinds of ALTER TABLE because of the guard
 * (placement/rows.c), although the application could run them without shards.
 *
 * Runs in backends of a shard.  Locks: those of ALTER TABLE, a moment earlier.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/tablecmds.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/placement/placement.h"

static bool
has_internal_trigger_of_others(RangeVar *name)
{
	Relation	table = relation_openrv_extended(name, AccessShareLock, true);
	bool		found = false;

	if (table == NULL)
		return false;
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		found |= table->trigdesc->triggers[i].tgisinternal &&
			get_func_namespace(table->trigdesc->triggers[i].tgfoid) != this_shard.schema;
	relation_close(table, AccessShareLock);
	return found;
}

/* Of ALTER TABLE.  Only a superuser may switch internal triggers, but ours must not keep an owner from saying ALL. */
PlannedStmt *
shard_spare_own_triggers(PlannedStmt *pstmt)
{
	AlterTableStmt *alter = castNode(AlterTableStmt, pstmt->utilityStmt);

	for (int i = 0; i < list_length(alter->cmds); i++)
	{
		AlterTableType kind = list_nth_node(AlterTableCmd, alter->cmds, i)->subtype;

		if ((kind != AT_DisableTrigAll && kind != AT_EnableTrigAll) || has_internal_trigger_of_others(alter->relation))
			continue;
		pstmt = copyObject(pstmt);
		alter = castNode(AlterTableStmt, pstmt->utilityStmt);
		list_nth_node(AlterTableCmd, alter->cmds, i)->subtype = kind == AT_DisableTrigAll ? AT_DisableTrigUser : AT_EnableTrigUser;
	}
	return pstmt;
}

static void
run_for_tables(const char *sql, List *tables)
{
	ArrayBuildState *ids = initArrayResult(OIDOID, CurrentMemoryContext, false);
	Oid			type = OIDARRAYOID;
	Datum		value;

	foreach_oid(table, tables)
		accumArrayResult(ids, ObjectIdGetDatum(table), false, OIDOID, CurrentMemoryContext);
	value = makeArrayResult(ids, CurrentMemoryContext);
	shard_run_own(sql, 1, &type, &value, NULL);
}

static bool
changes_type_of_key(AlterTableStmt *alter)
{
	Oid			table = RangeVarGetRelid(alter->relation, NoLock, true);
	Rows		rows = shard_rows_of(table);

	foreach_node(AlterTableCmd, command, rows.kind == ROWS_SHARDED ? alter->cmds : NIL)
	{
		if (command->subtype == AT_AlterColumnType && get_attnum(table, command->name) == Max(rows.key, rows.follows))
			return true;
	}
	return false;
}

/* PostgreSQL changes the type of no column that a trigger uses.  Gives the tables for shard_restore_guards(). */
List *
shard_lift_guards(AlterTableStmt *alter)
{
	List	   *tables;

	if (!changes_type_of_key(alter))
		return NIL;
	tables = find_all_inheritors(AlterTableLookupRelation(alter, AccessExclusiveLock), AccessExclusiveLock, NULL);
	run_for_tables("SELECT quorate.drop_guards($1)", tables);
	CommandCounterIncrement();
	return tables;
}

static bool
has_misplaced_rows(Relation table, AttrNumber key)
{
	RowScan		scan = shard_begin_rows(table);
	bool		found = false;

	while (!found && shard_next_row(&scan))
	{
		bool		is_null;
		Datum		value = slot_getattr(scan.row, key, &is_null);

		if (is_null ? !shard_has_null_key() : !shard_key_is_here(value, TupleDescAttr(RelationGetDescr(table), key - 1)->atttypid))
			found = true;
	}
	shard_end_rows(&scan);
	return found;
}

/* After that ALTER TABLE, which may have computed other keys. */
void
shard_restore_guards(List *tables)
{
	if (tables == NIL)
		return;
	CommandCounterIncrement();
	run_for_tables("SELECT quorate.update_guards($1)", tables);
	CommandCounterIncrement();
	foreach_oid(id, tables)
	{
		Relation	table = table_open(id, NoLock);

		/* A table has a guard only if its own key decides where a row is. */
		for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		{
			if (!shard_has_guards_condition(&table->trigdesc->triggers[i]))
				continue;
			if (!shard_claim_new_keys(table, has_misplaced_rows(table, shard_rows_of(id).key)))
				shard_refuse(ERRCODE_CHECK_VIOLATION,
							 errmsg("check constraint \"quorate_here\" of relation \"%s\" is violated by some row",
									RelationGetRelationName(table)),
							 errdetail("Its new key belongs to another shard."),
							 errhint("Use a gateway, and drop the foreign keys between this table and sharded ones for the change."),
							 errtableconstraint(table, "quorate_here"));
			break;
		}
		table_close(table, NoLock);
	}
}

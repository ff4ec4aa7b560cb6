/*-------------------------------------------------------------------------
 *
 * rows.c
 *	  Help the trigger that keeps each row on its shard.
 *
 * That trigger is the table's guard (sql/quorate_sharding/32-guards.sql).  It
 * needs nothing of this file to refuse a row.  But PostgreSQL would parse and
 * plan its condition for each statement, and would refuse two kinds of ALTER
 * TABLE that the application could run without it.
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
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "commands/tablecmds.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "rewrite/rewriteManip.h"
#include "utils/array.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/guards/guards.h"
#include "sharding/guards/null_keys.h"

/* NOT quorate.here(NEW.tableoid, NEW.key), or its twin for nulls.  Other expressions can crash the executor if they aren't planned. */
static bool
is_guards_condition(Node *condition)
{
	FuncExpr   *call = IsA(condition, BoolExpr) && ((BoolExpr *) condition)->boolop == NOT_EXPR ?
		linitial(((BoolExpr *) condition)->args) : NULL;

	return call != NULL && IsA(call, FuncExpr) && list_length(call->args) == 2 &&
		IsA(linitial(call->args), Var) && IsA(lsecond(call->args), Var) &&
		get_func_namespace(call->funcid) == this_shard.schema &&
		(strcmp(get_func_name(call->funcid), "here") == 0 || strcmp(get_func_name(call->funcid), "here_if_null") == 0);
}

/* As the executor needs it.  Guards have one text for each position and type of a key.  NIL: it is another trigger. */
static List *
condition_of(const Trigger *trigger)
{
	static List *known = NIL;	/* of pairs: text, condition */
	MemoryContext old;
	Node	   *condition;

	if (!trigger->tgisinternal || trigger->tgqual == NULL)
		return NIL;
	foreach_ptr(List, pair, known)
	{
		if (strcmp(linitial(pair), trigger->tgqual) == 0)
			return lsecond(pair);
	}
	condition = stringToNode(trigger->tgqual);
	if (!is_guards_condition(condition))
		return NIL;
	ChangeVarNodes(condition, PRS2_NEW_VARNO, OUTER_VAR, 0);
	old = MemoryContextSwitchTo(TopMemoryContext);
	known = lappend(known, list_make2(pstrdup(trigger->tgqual), list_make1(copyObject(condition))));
	MemoryContextSwitchTo(old);
	return lsecond(llast(known));
}

/* Unlike shard_is_guard(), this is also true of a trigger with arguments. */
bool
shard_has_guards_condition(const Trigger *trigger)
{
	return condition_of(trigger) != NIL;
}

bool
shard_is_guard(const Trigger *trigger)
{
	return trigger->tgnargs == 0 && condition_of(trigger) != NIL;
}

/* The statement has its own copy of the table's triggers.  Without one for updates, it doesn't fetch the old rows. */
static void
ignore_updates(TriggerDesc *triggers, Trigger *guard)
{
	guard->tgtype &= ~TRIGGER_TYPE_UPDATE;
	triggers->trig_update_after_row = false;
	for (int i = 0; i < triggers->numtriggers; i++)
		triggers->trig_update_after_row |=
			TRIGGER_TYPE_MATCHES(triggers->triggers[i].tgtype, TRIGGER_TYPE_ROW, TRIGGER_TYPE_AFTER, TRIGGER_TYPE_UPDATE);
}

/* The executor has started.  Parsing and planning the condition would take a tenth of a short statement. */
void
shard_prepare_guards(EState *estate)
{
	PlannedStmt *plan = estate->es_plannedstmt;
	bool		may_insert = plan->commandType == CMD_INSERT || plan->commandType == CMD_MERGE || plan->hasModifyingCTE;

	if ((estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	foreach_ptr(ResultRelInfo, target, estate->es_opened_result_relations)
	{
		TriggerDesc *triggers = target->ri_TrigDesc;

		for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
		{
			List	   *condition = condition_of(&triggers->triggers[i]);
			FuncExpr   *call;
			MemoryContext old;
			bool		may_change_key;

			if (condition == NIL)
				continue;
			call = linitial(((BoolExpr *) linitial(condition))->args);
			old = MemoryContextSwitchTo(estate->es_query_cxt);
			may_change_key = triggers->trig_update_before_row ||
				bms_is_member(lsecond_node(Var, call->args)->varattno - FirstLowInvalidHeapAttributeNumber,
							  ExecGetUpdatedCols(target, estate));
			if (!may_change_key)
				ignore_updates(triggers, &triggers->triggers[i]);
			if (may_change_key || may_insert)
				target->ri_TrigWhenExprs[i] = ExecInitQual(condition, NULL);
			MemoryContextSwitchTo(old);
		}
	}
}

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

	/* Version 1.0 of the extension's SQL has constraints. */
	if (!changes_type_of_key(alter) || !OidIsValid(get_relname_relid("guards", this_shard.schema)))
		return NIL;
	tables = find_all_inheritors(AlterTableLookupRelation(alter, AccessExclusiveLock), AccessExclusiveLock, NULL);
	run_for_tables("SELECT quorate.drop_guards($1)", tables);
	CommandCounterIncrement();
	return tables;
}

static bool
has_misplaced_rows(Relation table, AttrNumber key)
{
	bool		found = false;
	Snapshot	snapshot = RegisterSnapshot(GetLatestSnapshot());
	TableScanDesc scan = table_beginscan(table, snapshot, 0, NULL);
	TupleTableSlot *row = table_slot_create(table, NULL);
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate key", ALLOCSET_SMALL_SIZES);

	while (!found && table_scan_getnextslot(scan, ForwardScanDirection, row))
	{
		MemoryContext old = MemoryContextSwitchTo(memory);
		bool		is_null;
		Datum		value = slot_getattr(row, key, &is_null);

		if (is_null ? !shard_has_null_key() : !shard_key_is_here(value, TupleDescAttr(RelationGetDescr(table), key - 1)->atttypid))
			found = true;
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
		CHECK_FOR_INTERRUPTS();
	}
	MemoryContextDelete(memory);
	ExecDropSingleTupleTableSlot(row);
	table_endscan(scan);
	UnregisterSnapshot(snapshot);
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
				ereport(ERROR,
						(errcode(ERRCODE_CHECK_VIOLATION),
						 errmsg("check constraint \"quorate_here\" of relation \"%s\" is violated by some row",
								RelationGetRelationName(table)),
						 errdetail("Its new key belongs to another shard."),
						 errhint("Use a gateway, and drop the foreign keys between this table and sharded ones for the change."),
						 errtableconstraint(table, "quorate_here"),
						 shard_note_refusal()));
			break;
		}
		table_close(table, NoLock);
	}
}

/*-------------------------------------------------------------------------
 *
 * rows.c
 *	  Help the trigger that keeps each row on its shard.
 *
 * That trigger is the table's guard (sql/quorate_sharding/32-guards.sql), and
 * quorate.here() is its condition.  PostgreSQL would parse and plan that
 * condition for each statement, so we keep it prepared.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "rewrite/rewriteManip.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"

#include "sharding/catalog/catalog.h"
#include "sharding/placement/placement.h"
#include "sharding/statistics/statistics.h"

PG_FUNCTION_INFO_V1(quorate_sql_here);

/*
 * (table, key): the condition of a sharded table's guard.  In version 1.0 it is
 * a constraint.  LIKE and pg_dump copy that to tables that aren't sharded, and
 * there it must hold for all rows.  Logical replication doesn't tell it its table.
 */
Datum
quorate_sql_here(PG_FUNCTION_ARGS)
{
	Oid			table = PG_GETARG_OID(0);
	Oid			type = get_fn_expr_argtype(fcinfo->flinfo, 1);

	if (!is_shard() || (OidIsValid(table) && shard_rows_of(table).kind != ROWS_SHARDED))
		PG_RETURN_BOOL(true);
	if (unlikely(shard_sample != NULL))
		shard_note_key(PG_GETARG_DATUM(1), type);
	if (shard_key_is_here(PG_GETARG_DATUM(1), type))
		PG_RETURN_BOOL(true);
	shard_note_misplaced_row();
	PG_RETURN_BOOL(false);
}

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

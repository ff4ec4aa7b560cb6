/*-------------------------------------------------------------------------
 *
 * watch.c
 *	  Notice the rows that get another key, and choose when to ship them.
 *
 * Three internal triggers see such rows: the table's guard, and those for the key
 * and for the parent of a linked table.  PostgreSQL evaluates their WHEN conditions
 * right after it has written a row.  We replace those conditions for one execution,
 * and collect the rows.  They are packed together before the first AFTER trigger
 * fires, so that this shard checks none of their foreign keys.  The packed rows are
 * sent before a user's trigger runs, or else when the query and its cascades have
 * ended.  They leave earlier only if a function's query would otherwise miss them.
 *
 * COPY, and a partition that is opened for its first row, have no such conditions.
 * Their triggers call shard_ship_row() for one row at a time.
 *
 * A policy may read rows of the new key, which only the other shard has.  So such a
 * check is skipped for a row that will leave, and the row owes it at its arrival.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/partition.h"
#include "executor/executor.h"
#include "optimizer/clauses.h"
#include "parser/parse_relation.h"
#include "rewrite/rowsecurity.h"
#include "utils/datum.h"
#include "utils/rel.h"
#include "utils/rls.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

/* A table that a query writes.  It is in the list "watches" from its first changed row on. */
typedef struct Watch
{
	ChangedRows changed;
	EState	   *state;
	uint8		owed;			/* the policy that has been skipped for the present row */
	SubTransactionId made_in;
	int			looked_at;		/* so many of the changed rows have left early, or stay */
	MemoryContextCallback ends;
	dlist_node	link;
} Watch;

/* Takes the place of a trigger's WHEN condition, or of a policy's check */
typedef struct Condition
{
	ExprState	state;
	Watch	   *watch;
	ExprState  *original;
	Trigger		trigger;
	AttrNumber	column;
	uint8		policy;
} Condition;

/* A running query that may join the rows which it has written with other sharded rows */
typedef struct Joiner
{
	EState	   *state;
	MemoryContextCallback ends;
	bool		needs_rows_to_stay; /* it is known to join them by a key that it assigns */
	dlist_node	link;
} Joiner;

static dlist_head watches = DLIST_STATIC_INIT(watches);
static dlist_head joiners = DLIST_STATIC_INIT(joiners);

static void check_may_leave(Relation table, TupleTableSlot *row, EState *writer);

static void
end_watch(void *watch)
{
	dlist_delete(&((Watch *) watch)->link);
}

/* In a WHEN condition, the inner row is the old version, and the outer row is the new one. */
static void
note_row(Watch *watch, ExprContext *context, const Trigger *follower)
{
	MemoryContext old = MemoryContextSwitchTo(watch->state->es_query_cxt);
	ChangedRow *row = palloc0_object(ChangedRow);

	check_may_leave(watch->changed.table, context->ecxt_outertuple, watch->state);
	if (watch->ends.func == NULL)
	{
		watch->ends = (MemoryContextCallback) {end_watch, watch};
		MemoryContextRegisterResetCallback(watch->state->es_query_cxt, &watch->ends);
		dlist_push_tail(&watches, &watch->link);
	}
	row->place = context->ecxt_outertuple->tts_tid;
	row->follower = follower;
	row->flags = watch->owed;
	if (!TupIsNull(context->ecxt_innertuple))
		row->old = context->ecxt_innertuple->tts_tid;
	else if (!watch->changed.table->rd_rel->relispartition)
		row->flags |= ROW_IS_NEW;
	watch->changed.rows = lappend(watch->changed.rows, row);
	MemoryContextSwitchTo(old);
}

static Datum
is_misplaced(ExprState *state, ExprContext *context, bool *is_null)
{
	Condition  *condition = (Condition *) state;
	bool		fires = ExecQual(condition->original, context);

	*is_null = false;
	if (unlikely(fires) && shard_can_ship())
	{
		shard_forget_misplaced_row();
		note_row(condition->watch, context, NULL);
		fires = false;
	}
	return BoolGetDatum(fires);
}

static bool
has_new_value(Condition *condition, ExprContext *context)
{
	Form_pg_attribute column = TupleDescAttr(RelationGetDescr(condition->watch->changed.table), condition->column - 1);
	bool		was_null;
	bool		is_null;
	Datum		old = slot_getattr(context->ecxt_innertuple, condition->column, &was_null);
	Datum		value = slot_getattr(context->ecxt_outertuple, condition->column, &is_null);

	return is_null || was_null ? is_null != was_null : !datum_image_eq(value, old, column->attbyval, column->attlen);
}

static Datum
has_new_key(ExprState *state, ExprContext *context, bool *is_null)
{
	Condition  *condition = (Condition *) state;

	*is_null = false;
	if (has_new_value(condition, context))
		note_row(condition->watch, context, NULL);
	return BoolGetDatum(false);
}

/* The trigger still fires, because it locks the parent and refuses a missing one. */
static Datum
has_new_parent(ExprState *state, ExprContext *context, bool *is_null)
{
	Condition  *condition = (Condition *) state;
	bool		fires = has_new_value(condition, context);

	*is_null = false;
	if (fires || condition->watch->owed != 0)
		note_row(condition->watch, context, &condition->trigger);
	return BoolGetDatum(fires);
}

/*
 * Policies
 */

pg_noreturn static void
refuse_policy(Relation table)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("cannot check the policies for a row of \"%s\" that moves to another shard", RelationGetRelationName(table)),
			 errdetail("A policy has a subquery, and the row is in a partition or is written through a view."),
			 errhint("Delete the row, and insert it with the new key."),
			 shard_note_refusal()));
}

static bool
will_leave(Relation table, TupleTableSlot *row)
{
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	AttrNumber	column = rows.follows != InvalidAttrNumber ? rows.follows : rows.key;
	bool		is_null;
	Datum		value = slot_getattr(row, column, &is_null);

	if (!shard_can_ship())
		return false;
	if (is_null)
		return shard_nulls_are_elsewhere(table);
	return rows.follows != InvalidAttrNumber ? shard_hash_of_row(table, row) == NO_PARENT :
		!shard_key_is_here(value, TupleDescAttr(RelationGetDescr(table), column - 1)->atttypid);
}

static Datum
passes_policy(ExprState *state, ExprContext *context, bool *is_null)
{
	Condition  *condition = (Condition *) state;
	Watch	   *watch = condition->watch;
	Relation	table = watch->changed.table;

	*is_null = false;
	watch->owed = will_leave(table, context->ecxt_scantuple) ? condition->policy : 0;
	if (watch->owed == 0)
		return BoolGetDatum(ExecQual(condition->original, context));
	/* A follower that also changes its partition would be shipped without what it owes. */
	if (OidIsValid(watch->changed.target->checkAsUser) ||
		(table->rd_rel->relispartition && shard_rows_of(RelationGetRelid(table)).follows != InvalidAttrNumber))
		refuse_policy(table);
	return BoolGetDatum(true);
}

/* For a row that is shipped by itself.  This shard has checked it without the rows of its new key. */
static void
check_has_no_subqueries(Relation table)
{
	Oid			id = RelationGetRelid(table);

	foreach_oid(each, lcons_oid(id, table->rd_rel->relispartition ? get_partition_ancestors(id) : NIL))
	{
		Relation	holder = table_open(each, AccessShareLock);

		foreach_ptr(RowSecurityPolicy, policy, check_enable_rls(each, InvalidOid, true) == RLS_ENABLED ? holder->rd_rsdesc->policies : NIL)
		{
			if (policy->hassublinks)
				refuse_policy(table);
		}
		table_close(holder, AccessShareLock);
	}
}

/*
 * Keys that a BEFORE trigger chooses
 *
 * The planners know the key that a statement assigns, but not one that a trigger does.  So they
 * let RETURNING, a view's CHECK OPTION and the rest of a WITH look for a row's partners on this shard.
 */

static bool
has_subquery_for_new_rows(ResultRelInfo *table)
{
	foreach_node(WithCheckOption, check, table->ri_WithCheckOptions)
	{
		if (check->kind == WCO_VIEW_CHECK && contain_subplans(check->qual))
			return true;
	}
	return contain_subplans((Node *) table->ri_returningList);
}

static void
end_joiner(void *joiner)
{
	dlist_delete(&((Joiner *) joiner)->link);
}

static void
add_joiner(EState *state, bool needs_rows_to_stay)
{
	Joiner	   *joiner = MemoryContextAlloc(state->es_query_cxt, sizeof(Joiner));

	*joiner = (Joiner) {state, {end_joiner, joiner}, needs_rows_to_stay};
	MemoryContextRegisterResetCallback(state->es_query_cxt, &joiner->ends);
	dlist_push_tail(&joiners, &joiner->link);
}

void
shard_require_rows_to_stay(EState *state)
{
	add_joiner(state, true);
}

/* "writer" is NULL for a row that is shipped by itself. */
static void
check_may_leave(Relation table, TupleTableSlot *row, EState *writer)
{
	dlist_iter	each;

	dlist_foreach(each, &joiners)
	{
		Joiner	   *joiner = dlist_container(Joiner, link, each.cur);
		bool		has_written = joiner->state == writer;

		foreach_ptr(ResultRelInfo, partition, writer == NULL ? joiner->state->es_tuple_routing_result_relations : NIL)
			has_written |= partition->ri_RelationDesc == table;
		if (joiner->needs_rows_to_stay && has_written && shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED && will_leave(table, row))
			ereport(ERROR,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("a row of \"%s\" gets the key of another shard, in a statement that joins that row by it",
							RelationGetRelationName(table)),
					 errdetail("A subquery in RETURNING or in a CHECK OPTION, or the rest of a WITH, would miss the rows of the new key."),
					 errhint("Read the other rows in a statement of their own."),
					 shard_note_refusal()));
	}
}

/* Does such a query write this table, and use another sharded one for more than to insert into it? */
static bool
is_joined(Relation table)
{
	dlist_iter	each;

	dlist_foreach(each, &joiners)
	{
		EState	   *state = dlist_container(Joiner, link, each.cur)->state;

		foreach_ptr(ResultRelInfo, written, list_concat_copy(state->es_opened_result_relations, state->es_tuple_routing_result_relations))
		{
			ResultRelInfo *named = written->ri_RootResultRelInfo != NULL ? written->ri_RootResultRelInfo : written;
			Index		own = written->ri_RelationDesc == table ? exec_rt_fetch(named->ri_RangeTableIndex, state)->perminfoindex : 0;

			foreach_node(RTEPermissionInfo, other, own != 0 ? state->es_rteperminfos : NIL)
			{
				if (foreach_current_index(other) + 1 != own && (other->requiredPerms & ~ACL_SELECT) != ACL_INSERT &&
					shard_rows_of(other->relid).kind == ROWS_SHARDED)
					return true;
			}
		}
	}
	return false;
}

static bool
may_choose_key(TriggerData *event)
{
	return TRIGGER_FIRED_FOR_ROW(event->tg_event) && TRIGGER_FIRED_BEFORE(event->tg_event) && !TRIGGER_FIRED_BY_DELETE(event->tg_event);
}

/* Do two versions of a row differ in the column that places it? */
static bool
is_placed_differently(Relation table, HeapTuple one, HeapTuple other)
{
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	Form_pg_attribute column = TupleDescAttr(RelationGetDescr(table), (rows.follows != InvalidAttrNumber ? rows.follows : rows.key) - 1);
	bool		was_null;
	bool		is_null;
	Datum		before = heap_getattr(one, column->attnum, RelationGetDescr(table), &was_null);
	Datum		after = heap_getattr(other, column->attnum, RelationGetDescr(table), &is_null);

	return is_null || was_null ? is_null != was_null : !datum_image_eq(before, after, column->attbyval, column->attlen);
}

/* The statement or an earlier trigger may have set the key.  The parent of a new row isn't looked up, because every INSERT would pay for that. */
bool
shard_is_row_leaving(void)
{
	TriggerData *event = shard_fired.event;

	if (event == NULL || shard_fired.on != ROWS_SHARDED || !may_choose_key(event))
		return false;
	if (TRIGGER_FIRED_BY_UPDATE(event->tg_event))
		return is_placed_differently(event->tg_relation, event->tg_trigtuple, event->tg_newtuple) && will_leave(event->tg_relation, event->tg_newslot);
	return shard_rows_of(RelationGetRelid(event->tg_relation)).follows == InvalidAttrNumber && will_leave(event->tg_relation, event->tg_trigslot);
}

/* A trigger of a sharded table has returned this row. */
void
shard_check_chosen_key(TriggerData *event, HeapTuple result)
{
	Relation	table = event->tg_relation;
	HeapTuple	given = TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newtuple : event->tg_trigtuple;
	TupleTableSlot *row;

	if (likely(dlist_is_empty(&joiners)) || !may_choose_key(event) || result == given ||
		!is_placed_differently(table, given, result) || !is_joined(table))
		return;
	row = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsHeapTuple);
	if (will_leave(table, ExecStoreHeapTuple(result, row, false)))
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("trigger \"%s\" gives a row of \"%s\" the key of another shard, in a statement that may join that row",
						event->tg_trigger->tgname, RelationGetRelationName(table)),
				 errdetail("A subquery in RETURNING or in a CHECK OPTION, or the rest of a WITH, would miss the rows of the new key."),
				 errhint("Let the statement set the key itself, or read the other rows in a statement of their own."),
				 shard_note_refusal()));
	ExecDropSingleTupleTableSlot(row);
}

/*
 * The conditions of one execution
 */

static Condition *
replace(ExprState **place, Watch *watch, ExprStateEvalFunc function)
{
	Condition  *condition = palloc0_object(Condition);

	condition->state = (ExprState) {.type = T_ExprState,.flags = EEO_FLAG_IS_QUAL,.evalfunc = function};
	condition->watch = watch;
	condition->original = *place;
	*place = &condition->state;
	return condition;
}

static void
watch_policies(ResultRelInfo *table, Watch *watch)
{
	ResultRelInfo *named = table->ri_RootResultRelInfo != NULL ? table->ri_RootResultRelInfo : table;
	Rows		rows = shard_rows_of(RelationGetRelid(table->ri_RelationDesc));

	foreach_node(WithCheckOption, check, rows.kind == ROWS_SHARDED ? table->ri_WithCheckOptions : NIL)
	{
		ListCell   *cell = list_nth_cell(table->ri_WithCheckOptionExprs, foreach_current_index(check));

		if (!(check->kind == WCO_RLS_UPDATE_CHECK || (check->kind == WCO_RLS_INSERT_CHECK && rows.follows == InvalidAttrNumber)) ||
			!contain_subplans(check->qual))
			continue;
		watch->changed.target = getRTEPermissionInfo(watch->state->es_rteperminfos, exec_rt_fetch(named->ri_RangeTableIndex, watch->state));
		replace((ExprState **) &lfirst(cell), watch, passes_policy)->policy =
			check->kind == WCO_RLS_UPDATE_CHECK ? ROW_OWES_UPDATE_POLICY : ROW_OWES_INSERT_POLICY;
	}
}

static void
watch_table(EState *state, ResultRelInfo *table)
{
	Watch	   *watch = NULL;
	bool		notes_leaving_rows = false;

	for (int i = 0; i < table->ri_TrigDesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->ri_TrigDesc->triggers[i];
		bool		is_guard = table->ri_TrigWhenExprs[i] != NULL;
		bool		is_for_key;
		Condition  *condition;

		if (trigger->tgqual == NULL)
			continue;
		is_for_key = shard_is_link_trigger(trigger, "key");
		if (!is_guard && !is_for_key && !shard_is_link_trigger(trigger, "follower"))
			continue;
		if (watch == NULL)
		{
			watch = palloc_object(Watch);
			*watch = (Watch) {{table->ri_RelationDesc}, state,.made_in = GetCurrentSubTransactionId()};
		}
		condition = replace(&table->ri_TrigWhenExprs[i], watch, is_guard ? is_misplaced : is_for_key ? has_new_key : has_new_parent);
		condition->trigger = *trigger;
		condition->column = is_guard ? InvalidAttrNumber : atoi(trigger->tgargs[LINK_CHILD_KEY]);
		notes_leaving_rows |= is_guard ||
			(!is_for_key && table->ri_WithCheckOptions != NIL && condition->column == shard_rows_of(RelationGetRelid(table->ri_RelationDesc)).follows);
	}
	if (notes_leaving_rows && table->ri_WithCheckOptions != NIL)
		watch_policies(table, watch);
}

/* Comes right after shard_prepare_guards(), when only the guards have a prepared condition. */
void
shard_watch_new_keys(EState *state)
{
	MemoryContext old;

	if (likely(state->es_opened_result_relations == NIL) || (state->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	old = MemoryContextSwitchTo(state->es_query_cxt);
	foreach_ptr(ResultRelInfo, table, state->es_opened_result_relations)
	{
		if (table->ri_TrigDesc != NULL)
			watch_table(state, table);
	}
	if (state->es_plannedstmt->hasModifyingCTE ||
		(state->es_plannedstmt->subplans != NIL && has_subquery_for_new_rows(linitial(state->es_opened_result_relations))))
		add_joiner(state, false);
	MemoryContextSwitchTo(old);
}

/*
 * When rows are shipped
 */

bool
shard_ship_row(Relation table, ItemPointer place)
{
	ChangedRow	row = {*place};
	ChangedRows changed = {table, list_make1(&row)};
	TupleTableSlot *latest = table_slot_create(table, NULL);
	bool		must_leave;
	bool		has_stayed;

	must_leave = shard_fetch_latest(table, *place, latest) && shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED &&
		will_leave(table, latest);
	if (must_leave)
	{
		check_has_no_subqueries(table);
		check_may_leave(table, latest, NULL);
	}
	shard_pack_rows(list_make1(&changed));
	has_stayed = shard_fetch_latest(table, *place, latest);
	ExecDropSingleTupleTableSlot(latest);
	shard_send_outbox();
	return !has_stayed;
}

static bool
is_among(Relation table, List *tables)
{
	Oid			id = RelationGetRelid(table);

	foreach_oid(each, lcons_oid(id, table->rd_rel->relispartition ? get_partition_ancestors(id) : NIL))
	{
		if (list_member_oid(tables, each))
			return true;
	}
	return false;
}

/* The rows stay in the watch's list, because an EXCEPTION block may bring them back.  Rows that have left are skipped later. */
static List *
leaving_rows(Watch *watch)
{
	Relation	table = watch->changed.table;
	TupleTableSlot *latest = table_slot_create(table, NULL);
	List	   *rows = NIL;

	for (int i = watch->looked_at; i < list_length(watch->changed.rows); i++)
	{
		ChangedRow *row = list_nth(watch->changed.rows, i);

		if (shard_fetch_latest(table, row->place, latest) && will_leave(table, latest))
			rows = lappend(rows, row);
	}
	ExecDropSingleTupleTableSlot(latest);
	if (watch->made_in == GetCurrentSubTransactionId())
		watch->looked_at = list_length(watch->changed.rows);
	return rows;
}

/* For a query of a BEFORE trigger, or of a function in RETURNING.  A STABLE function's snapshot doesn't show the new keys. */
bool
shard_ship_early(List *tables, Snapshot snapshot)
{
	List	   *changes = NIL;
	dlist_iter	each;

	dlist_foreach(each, &watches)
	{
		Watch	   *watch = dlist_container(Watch, link, each.cur);
		ChangedRows *leaving;

		if (watch->looked_at == list_length(watch->changed.rows) || snapshot->curcid <= watch->state->es_output_cid ||
			!is_among(watch->changed.table, tables) || shard_rows_of(RelationGetRelid(watch->changed.table)).kind != ROWS_SHARDED)
			continue;
		leaving = palloc_object(ChangedRows);
		*leaving = (ChangedRows) {watch->changed.table, leaving_rows(watch), watch->changed.target};
		if (leaving->rows != NIL)
			changes = lappend(changes, leaving);
	}
	if (changes == NIL)
		return false;
	shard_pack_rows(changes);
	shard_send_outbox();
	return true;
}

/* Returns true if the trigger is a table's guard, and needn't refuse its row. */
bool
shard_ship_before_trigger(TriggerData *event)
{
	if (!event->tg_trigger->tgisinternal)
		shard_send_outbox();
	if (!shard_is_guard(event->tg_trigger) || !shard_can_ship())
		return false;
	shard_forget_misplaced_row();
	if (shard_ship_row(event->tg_relation, &(TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newslot : event->tg_trigslot)->tts_tid))
		return true;
	shard_note_misplaced_row();
	return false;
}

/* PostgreSQL completes the writes in WITH only a moment before it fires the triggers. */
static void
complete_writes(EState *state)
{
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);

	state->es_direction = ForwardScanDirection;
	foreach_ptr(PlanState, write, state->es_auxmodifytables)
	{
		TupleTableSlot *row;

		do
		{
			ResetPerTupleExprContext(state);
			row = ExecProcNode(write);
		} while (!TupIsNull(row));
	}
	MemoryContextSwitchTo(old);
}

/* Before the AFTER triggers of a write: puts the rows whose new keys belong to other shards into the outbox. */
void
shard_pack_changed_rows(QueryDesc *query)
{
	EState	   *state = query->estate;
	List	   *changes = NIL;
	dlist_iter	each;

	if (state->es_auxmodifytables != NIL)
		complete_writes(state);
	dlist_foreach(each, &watches)
	{
		Watch	   *watch = dlist_container(Watch, link, each.cur);

		if (watch->state != state)
			continue;
		watch->looked_at = list_length(watch->changed.rows);
		changes = lappend(changes, &watch->changed);
	}
	if (likely(changes == NIL))
		return;
	shard_pack_rows(changes);
	shard_note_packing_write(query);
}

/*-------------------------------------------------------------------------
 *
 * copied_rows.c
 *	  Show each row of a COPY to the features that need it.
 *
 * COPY has no plan, so it gets a call of quorate.watch_copied_row() in its WHERE
 * clause.  That function is volatile, which makes COPY write its rows one by one.
 * It sees a row before that is written, so it leaves the rest to a callback of the
 * row's memory, which COPY resets before it clears its slots.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/xact.h"
#include "commands/copyfrom_internal.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/orphans/orphans.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

PG_FUNCTION_INFO_V1(quorate_sql_watch_copied_row);

typedef struct Copy
{
	Oid			table;
	HTAB	   *rows;			/* of WrittenBlock.  The rows are numbered by their lines.  NULL: nobody needs them. */
	bool		keeps_order;
	bool		has_begun;		/* an earlier run has fired its BEFORE statement triggers */
	bool		has_transition;	/* its new rows must be sorted with those of other shards */
	TriggerLevel *waiting;		/* NULL unless its AFTER triggers wait for other shards */
	ModifyTableState *write;	/* these three are of the row that is being written */
	TupleTableSlot *slot;
	int64		line;
} Copy;

/* The innermost COPY that is being watched, or NULL */
static Copy *copying = NULL;

/* It is also called when the memory of a failed COPY is freed. */
static void
end_copied_row(void *copy)
{
	if (copy != copying || !IsTransactionState())
		return;
	if (copying->rows != NULL && shard_remember_written_row(copying->rows, copying->write, copying->slot, copying->line) && copying->has_transition)
		shard_note_copied_outcome(copying->write->ps.state, copying->line);
	if (copying->waiting != NULL)
		shard_let_copied_row_wait(copying->waiting, copying->write->ps.state);
}

/* Always true.  It does nothing outside of a COPY that we watch. */
Datum
quorate_sql_watch_copied_row(PG_FUNCTION_ARGS)
{
	CopyFromState state = copying != NULL ? shard_reading_copy() : NULL;
	MemoryContextCallback *ends;
	ExprContext *row;

	if (state == NULL || state->qualexpr == NULL || RelationGetRelid(state->rel) != copying->table)
		PG_RETURN_BOOL(true);
	row = GetPerTupleExprContext(state->qualexpr->parent->state);
	if (CurrentMemoryContext != row->ecxt_per_tuple_memory)
		PG_RETURN_BOOL(true);
	copying->write = (ModifyTableState *) state->qualexpr->parent;
	copying->slot = row->ecxt_scantuple;
	copying->line = state->cur_lineno;
	ends = MemoryContextAlloc(row->ecxt_per_tuple_memory, sizeof(MemoryContextCallback));
	*ends = (MemoryContextCallback) {end_copied_row, copying};
	MemoryContextRegisterResetCallback(row->ecxt_per_tuple_memory, ends);
	if (copying->keeps_order)
		shard_note_copied_line(copying->line);
	PG_RETURN_BOOL(true);
}

/* The function is missing until an update has made it. */
static bool
can_watch_copies(void)
{
	return OidIsValid(shard_own_function("watch_copied_row", NULL, 0));
}

/* Only its flags may be used. */
static TriggerDesc
triggers_of(Oid relation)
{
	Relation	table = relation_open(relation, NoLock);
	TriggerDesc found = table->trigdesc != NULL ? *table->trigdesc : (TriggerDesc) {0};

	relation_close(table, NoLock);
	return found;
}

/* A trigger is about to run.  Returns true if it is a BEFORE statement trigger of a COPY that has had it in an earlier run. */
bool
shard_has_fired_in_earlier_copy(TriggerData *event)
{
	if (likely(copying == NULL) || !copying->has_begun || copying->write != NULL || shard_reading_copy() != NULL ||
		TRIGGER_FIRED_FOR_ROW(event->tg_event) || !TRIGGER_FIRED_BEFORE(event->tg_event) || RelationGetRelid(event->tg_relation) != copying->table)
		return false;
	shard_postpone_announced(event->tg_trigger);
	return true;
}

static PlannedStmt *
with_watch(PlannedStmt *given)
{
	PlannedStmt *own = copyObject(given);
	CopyStmt   *copy = castNode(CopyStmt, own->utilityStmt);
	Node	   *call = (Node *) makeFuncCall(list_make2(makeString(get_namespace_name(this_shard.schema)), makeString("watch_copied_row")),
											 NIL, COERCE_EXPLICIT_CALL, -1);

	copy->whereClause = copy->whereClause == NULL ? call : (Node *) makeBoolExpr(AND_EXPR, list_make2(call, copy->whereClause), -1);
	return own;
}

/* Runs a COPY FROM by calling "run".  If somebody needs to know its rows, it first replaces the statement. */
void
shard_watch_copy(Oid table, PlannedStmt **statement, const char *text, void (*run) (void *), void *argument)
{
	Copy		own = {table,.keeps_order = shard_needs_order_of_copy(table, text)};
	bool		checks_links = shard_needs_copied_rows(table);
	bool		waits = shard_copy_must_wait(table, text);
	int			overrides = shard_count_overrides();
	MemoryContext memory;

	own.has_begun = shard_continues_copy(text) && triggers_of(table).trig_insert_before_statement;
	if ((!own.keeps_order && !own.has_begun && !checks_links && !waits) || !can_watch_copies())
	{
		run(argument);
		return;
	}
	*statement = with_watch(*statement);
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate copied rows", ALLOCSET_DEFAULT_SIZES);
	own.has_transition = waits && triggers_of(table).trig_insert_new_table;
	own.rows = own.keeps_order || own.has_transition || checks_links ? shard_new_written_rows(memory) : NULL;
	own.waiting = waits ? shard_begin_level_of_copy(table, text) : NULL;
	override_variable(copying, &own);
	PG_TRY();
	{
		if (own.keeps_order)
			shard_watch_order_of_copy(table, own.rows, memory);
		run(argument);
		if (checks_links)
			shard_look_at_written_rows(own.rows);
	}
	PG_FINALLY();
	{
		shard_undo_overrides(overrides);
		MemoryContextDelete(memory);
	}
	PG_END_TRY();
}

/*-------------------------------------------------------------------------
 *
 * row_outcomes.c
 *	  Note which rows of its source an INSERT or a COPY has written.
 *
 * RETURNING and transition tables have new rows in the order of the source.  But each shard
 * writes only some of them, and a trigger or ON CONFLICT may skip any.  So we keep the number
 * of each written row, by which the rows of all shards can be sorted afterwards.
 *
 * The numbers are those of row_order.c.  If all shards have the whole source, they count
 * alike.  If the gateway has dealt out the rows, it knows what a shard's own numbers mean.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "common/string.h"
#include "executor/executor.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"

/* The gateway's limits for transition tables and for RETURNING allow fewer rows. */
#define MOST_NUMBERS	(8 * 1024 * 1024)

typedef struct Outcomes
{
	EState	   *state;
	List	   *inserted;		/* the numbers of those rows */
	List	   *updated;		/* by ON CONFLICT */
	struct Outcomes *outer;
	MemoryContextCallback ends;

	/* The rest is not used for a COPY. */
	ModifyTableState *write;
	ExecProcNodeMtd next_row;
	Instrumentation *scan;		/* of its staged rows, or NULL */
	bool		reports;
	int64		count;			/* of the rows that it has got */
	int64		number;			/* of the last one */
	uint64		processed;		/* these two are the executor's counts before that row */
	double		conflicts;
} Outcomes;

/* Of the writes that are running, the innermost first */
static Outcomes *innermost = NULL;

static Outcomes *
outcomes_of(EState *state)
{
	Outcomes   *own = innermost;

	while (own != NULL && own->state != state)
		own = own->outer;
	return own;
}

static void
end_outcomes(void *ended)
{
	Outcomes  **link = &innermost;

	while (*link != ended)
		link = &(*link)->outer;
	*link = (*link)->outer;
}

static Outcomes *
begin_outcomes(EState *state)
{
	Outcomes   *own = MemoryContextAlloc(state->es_query_cxt, sizeof(Outcomes));

	*own = (Outcomes) {state,.outer = innermost,.ends = {end_outcomes, own}};
	MemoryContextRegisterResetCallback(state->es_query_cxt, &own->ends);
	return innermost = own;
}

static void
add_number(Outcomes *own, List **numbers, int64 number)
{
	MemoryContext old = MemoryContextSwitchTo(own->state->es_query_cxt);

	if (list_length(*numbers) < MOST_NUMBERS && number < LAST_POSITION)
		*numbers = lappend_int(*numbers, number);
	MemoryContextSwitchTo(old);
}

/* If the shard has written all rows that it was dealt, the gateway needs no report. */
static void
report_returned(Outcomes *own)
{
	List	   *all;
	StringInfoData text;

	if (own->state->es_processed == 0 || own->state->es_processed == own->number)
		return;
	all = list_concat_copy(own->inserted, own->updated);
	list_sort(all, list_int_cmp);
	initStringInfo(&text);
	foreach_int(number, all)
		appendStringInfo(&text, text.len > 0 ? " %d" : "%d", number);
	shard_report(psprintf("returned %s", text.data));
}

/* In the place of the node that gives the INSERT its rows */
static TupleTableSlot *
next_row(PlanState *plan)
{
	Outcomes   *own = outcomes_of(plan->state);
	double		conflicts = own->write->ps.instrument->ntuples2;
	TupleTableSlot *row;

	if (own->state->es_processed > own->processed)
		add_number(own, conflicts > own->conflicts ? &own->updated : &own->inserted, own->number);
	own->processed = own->state->es_processed;
	own->conflicts = conflicts;
	row = own->next_row(plan);
	if (!TupIsNull(row))
		own->number = ++own->count + (own->scan != NULL ? (int64) own->scan->nfiltered1 : 0);
	else if (own->reports)
		report_returned(own);
	return row;
}

static Instrumentation *
counts_of(PlanState *plan)
{
	if (plan->instrument == NULL)
		plan->instrument = MemoryContextAllocZero(plan->state->es_query_cxt, sizeof(Instrumentation));
	return plan->instrument;
}

/* If this write is an INSERT of staged rows, returns what counts those that it leaves to other shards.  Otherwise returns NULL. */
Instrumentation *
shard_count_staged_source(ModifyTableState *write)
{
	for (PlanState *plan = outerPlanState(write); write->operation == CMD_INSERT && plan != NULL; plan = outerPlanState(plan))
	{
		if (IsA(plan, NamedTuplestoreScanState))
			return counts_of(plan);
	}
	return NULL;
}

static void
watch_insert(ModifyTableState *write, bool reports)
{
	Outcomes   *own = begin_outcomes(write->ps.state);

	/* PostgreSQL counts the conflicts for EXPLAIN. */
	(void) counts_of(&write->ps);
	own->write = write;
	own->reports = reports;
	own->scan = shard_count_staged_source(write);
	own->next_row = outerPlanState(write)->ExecProcNodeReal;
	ExecSetExecProcNode(outerPlanState(write), next_row);
}

/* Returns NULL unless something shows the order of this query's new rows. */
static ModifyTableState *
insert_with_order(QueryDesc *query)
{
	ModifyTableState *write = (ModifyTableState *) query->planstate;

	return IsA(write, ModifyTableState) && write->operation == CMD_INSERT && write->canSetTag &&
		(write->mt_transition_capture != NULL || query->plannedstmt->hasReturning) && IsTransactionBlock() &&
		(query->estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 ? write : NULL;
}

static bool
has_one_row(ModifyTableState *write)
{
	return IsA(outerPlanState(write), ResultState) && outerPlanState(outerPlanState(write)) == NULL;
}

/* The executor has started an INSERT that may have this shard's share of the client's rows. */
void
shard_watch_outcomes_of_share(QueryDesc *query)
{
	ModifyTableState *write = insert_with_order(query);
	const char *text = query->sourceText;

	if (write != NULL && !shard_is_in_call && (write->mt_transition_capture != NULL || !has_one_row(write)) &&
		text != NULL && (pg_str_endswith(text, PART_MARK) || pg_str_endswith(text, " a part */")) && shard_is_clients_text(text))
		watch_insert(write, query->plannedstmt->hasReturning);
}

/* The same for a piece or a rest, which may be an INSERT of staged rows.  Returns true if its rows have numbers. */
bool
shard_watch_outcomes_of_staged(QueryDesc *query, bool is_rest)
{
	ModifyTableState *write = insert_with_order(query);

	if (write == NULL || !IsA(outerPlanState(write), NamedTuplestoreScanState) || !pg_str_endswith(query->sourceText, PART_MARK))
		return false;
	watch_insert(write, is_rest && query->plannedstmt->hasReturning);
	return true;
}

/* Of the row that such an INSERT is writing or returning */
int64
shard_number_of_new_row(EState *state)
{
	return outcomes_of(state)->number;
}

/* A COPY has written the row of this line. */
void
shard_note_copied_outcome(EState *state, int64 line)
{
	Outcomes   *own = outcomes_of(state);

	if (own == NULL)
		own = begin_outcomes(state);
	add_number(own, &own->inserted, line);
}

/* The numbers of the first rows in the transition tables of this write, or NIL if they have none */
List *
shard_numbers_in_transition(EState *state, TriggerEvent event)
{
	Outcomes   *own = outcomes_of(state);

	return own == NULL ? NIL : TRIGGER_FIRED_BY_INSERT(event) ? own->inserted : TRIGGER_FIRED_BY_UPDATE(event) ? own->updated : NIL;
}

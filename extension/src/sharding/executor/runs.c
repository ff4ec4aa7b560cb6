/*-------------------------------------------------------------------------
 *
 * runs.c
 *	  Write the rows of a MERGE, or of an INSERT in or beside WITH, in the order of their source.
 *
 * The gateway deals out the rows of a plain INSERT in runs, but here only the shards know them.
 * So if BEFORE triggers need the order, the write's first execution only fires the BEFORE statement
 * triggers and keeps the rows that its source gives.  It reports their numbers (relays/row_order.c).
 * The gateway then asks the shards in turn for their next rows (gateway/src/shards/execution/runs.ts).
 *
 * Each such run executes the same plan again, with the same snapshot and command, but takes its rows
 * from those that were kept.  For everything else it is like a run of a plain INSERT (triggers/parts.c).
 * A later write of the same round is put off, too, so that it keeps its place.  So is a search for parents.
 *
 * Runs in client backends of a shard.  Locks: those that the first execution has taken.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "common/string.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "optimizer/clauses.h"
#include "tcop/tcopprot.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/tuplestore.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"

/* See gateway/src/shards/execution/runs.ts for these two. */
#define RUNS_MARK	"\n/* quorate: in runs */"
#define NEXT_ROWS	"/* quorate: the next rows "

typedef struct PutOff
{
	int			piece;			/* LAST_POSITION for the rest */
	char		kind;			/* of the chunks with its returned rows */
	PlannedStmt *plan;
	ParamListInfo params;
	Tuplestorestate *rows;		/* NULL: it hasn't been started, and has only one run */
	int64		left;
	CommandId	command;

	/* These are of the present execution. */
	struct Staging *staging;
	ExecProcNodeMtd next_row;
	int64		due;
	TupleTableSlot *stored;
	TupleTableSlot *given;
} PutOff;

/* The one whose plan is running */
static PutOff *running = NULL;
BELONGS_TO_FRAME(running);

/* The triggers of this kind don't fire in this execution, although it has announced them. */
void
shard_skip_statement_triggers(ModifyTableState *write, bool before)
{
	TriggerDesc *all = write->rootResultRelInfo->ri_TrigDesc;

	if (all == NULL)
		return;
	/* Each execution has its own copy of a table's triggers. */
	if (before)
		write->fireBSTriggers = false;
	else
		all->trig_insert_after_statement = all->trig_update_after_statement = all->trig_delete_after_statement = false;
	for (int i = 0; i < all->numtriggers; i++)
	{
		if ((TRIGGER_FOR_BEFORE(all->triggers[i].tgtype) != 0) == before)
			shard_postpone_announced(&all->triggers[i]);
	}
}

/*
 * The first execution
 */

/* Every shard has all rows of a MERGE that match nothing.  Returns the condition by which it may insert one, or NULL if unknown. */
static ExprState *
inserts_here(ModifyTableState *merge)
{
	Oid			is_here = shard_own_function("is_here", (Oid[]) {ANYELEMENTOID}, 1);
	List	   *conditions = NIL;

	foreach_node(MergeAction, action, linitial(((ModifyTable *) merge->ps.plan)->mergeActionLists))
	{
		/* See insert_only_here() in planner/rounds.c. */
		FuncExpr   *first = action->qual != NULL ? linitial(castNode(List, action->qual)) : NULL;

		if (action->commandType != CMD_INSERT)
			continue;
		if (first == NULL || !IsA(first, FuncExpr) || first->funcid != is_here || contain_subplans((Node *) first))
			return NULL;
		conditions = lappend(conditions, first);
	}
	return conditions != NIL ? ExecInitQual(list_make1(make_orclause(conditions)), &merge->ps) : NULL;
}

static bool
is_null_in(TupleTableSlot *row, AttrNumber column)
{
	return column != InvalidAttrNumber && slot_attisnull(row, column);
}

/* In the place of the node that gives the write its rows.  It gives none. */
static TupleTableSlot *
keep_rows(PlanState *source)
{
	ModifyTableState *write = (ModifyTableState *) shard_running_query->planstate;
	PutOff	   *own = llast(*shard_writes_put_off(shard_staging_of_write(shard_running_query)));
	Instrumentation *scan = shard_count_staged_source(write);
	AttrNumber	column = shard_number_column(write->ps.plan);
	AttrNumber	target = ExecFindJunkAttributeInTlist(source->plan->targetlist, "ctid");
	ExprState  *is_own = write->operation == CMD_MERGE ? inserts_here(write) : NULL;
	ExprContext *context = CreateExprContext(source->state);
	StringInfo	report = makeStringInfo();

	appendStringInfo(report, "runs %d", own->piece);
	for (TupleTableSlot *row = own->next_row(source); !TupIsNull(row); row = own->next_row(source))
	{
		int64		number;

		CHECK_FOR_INTERRUPTS();
		context->ecxt_innertuple = row;
		if (is_own != NULL && is_null_in(row, target) && !ExecQualAndReset(is_own, context))
			continue;
		tuplestore_puttupleslot(own->rows, row);
		own->left++;
		if (scan != NULL)
			number = own->left + (int64) scan->nfiltered1;
		else
			number = is_null_in(row, column) ? LAST_POSITION : DatumGetInt64(row->tts_values[column - 1]);
		appendStringInfo(report, " " INT64_FORMAT, number);
	}
	shard_report(report->data);
	shard_go_on_waiting(own->staging);
	return NULL;
}

static PutOff *
put_off(struct Staging *staging, PlannedStmt *plan, ParamListInfo params, int piece, char kind)
{
	MemoryContext old = MemoryContextSwitchTo(shard_memory_of_staging(staging));
	PutOff	   *own = palloc_object(PutOff);

	*own = (PutOff) {piece, kind, copyObject(plan), copyParamList(params),.command = InvalidCommandId,.staging = staging};
	/* The runs have other texts. */
	own->plan->queryId = 0;
	own->plan->stmt_location = -1;
	own->plan->stmt_len = 0;
	*shard_writes_put_off(staging) = lappend(*shard_writes_put_off(staging), own);
	MemoryContextSwitchTo(old);
	return own;
}

static bool
has_numbered_source(PlannedStmt *plan)
{
	Plan	   *write = plan->planTree;

	return IsA(write, ModifyTable) &&
		(plan->commandType == CMD_INSERT ? IsA(outerPlan(write), NamedTuplestoreScan) : shard_number_column(write) != InvalidAttrNumber);
}

/* Before a piece of the waiting Staging writes, or looks for parents.  Returns true if it must wait for the runs of an earlier one. */
bool
shard_put_off_piece(PlannedStmt *plan, ParamListInfo params, int piece, char kind)
{
	struct Staging *staging = shard_staging_of_write(NULL);

	if (staging == NULL || *shard_writes_put_off(staging) == NIL || has_numbered_source(plan))
		return false;
	(void) put_off(staging, plan, params, piece, kind == 0 ? 'S' : kind);
	shard_report(psprintf("runs %d", piece));
	return true;
}

/*
 * The executor has started a piece or a rest.  Returns true if it will only keep its rows for runs.  All shards decide
 * alike.  The gatherer sends its returned rows like the others, because they must be staged in the order of the runs.
 */
bool
shard_keep_rows_for_runs(QueryDesc *query, int piece, char kind)
{
	ModifyTableState *write = (ModifyTableState *) query->planstate;
	struct Staging *staging;
	PutOff	   *own;

	if (likely(!has_numbered_source(query->plannedstmt)) || (query->estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 ||
		!pg_str_endswith(query->sourceText, PART_MARK) || strstr(query->sourceText, RUNS_MARK) == NULL ||
		!shard_gateway_has_calls() || (staging = shard_staging_of_write(query)) == NULL ||
		(*shard_writes_put_off(staging) == NIL && !shard_may_have_before_triggers(write->rootResultRelInfo->ri_RelationDesc)))
		return false;
	own = put_off(staging, query->plannedstmt, query->params, piece, kind == 0 ? 'S' : kind);
	own->rows = shard_new_rows_of_staging(staging);
	own->command = query->estate->es_output_cid;
	own->next_row = outerPlanState(write)->ExecProcNodeReal;
	ExecSetExecProcNode(outerPlanState(write), keep_rows);
	shard_skip_statement_triggers(write, false);
	shard_written_tables.has_any_order = true;
	return true;
}

/*
 * The runs
 */

/* The write's expressions were prepared for the kind of slot that its source has. */
static TupleTableSlot *
give_kept_row(PlanState *source)
{
	if (running->due == 0 || !tuplestore_gettupleslot(running->rows, true, false, running->stored))
		return NULL;
	running->due--;
	running->left--;
	return ExecCopySlot(running->given, running->stored);
}

static void
use_kept_rows(PutOff *own, QueryDesc *query, CommandId seen)
{
	PlanState  *source = outerPlanState(query->planstate);
	MemoryContext old = MemoryContextSwitchTo(query->estate->es_query_cxt);

	own->stored = ExecInitExtraTupleSlot(query->estate, ExecGetResultType(source), &TTSOpsMinimalTuple);
	own->given = ExecInitExtraTupleSlot(query->estate, ExecGetResultType(source), ExecGetResultSlotOps(source, NULL));
	MemoryContextSwitchTo(old);
	ExecSetExecProcNode(source, give_kept_row);
	query->estate->es_snapshot->curcid = seen;
	query->estate->es_output_cid = own->command;
	shard_skip_statement_triggers((ModifyTableState *) query->planstate, true);
}

/* Like a statement of the client, it may make calls.  Its last value has the kind N, and the number of rows that it has written. */
static void
write_run(PutOff *own, const char *text, bytea *formats)
{
	QueryEnvironment *staged;
	const char *shape;
	Snapshot	snapshot = shard_enter_run(own->staging, own->piece, &staged, &shape);
	QueryDesc  *query;
	StringInfoData count;

	override_variable(running, own);
	override_variable(shard_is_in_call, false);
	override_variable(debug_query_string, text);
	PushCopiedSnapshot(snapshot);
	query = CreateQueryDesc(own->plan, text, GetActiveSnapshot(), InvalidSnapshot,
							shard_piece_receiver(shape, own->piece, own->kind, formats), own->params, staged, 0);
	ExecutorStart(query, 0);
	if (own->rows != NULL)
		use_kept_rows(own, query, snapshot->curcid);
	ExecutorRun(query, ForwardScanDirection, 0);
	shard_note_finishing_piece(query, own->piece);
	ExecutorFinish(query);
	shard_note_finishing_piece(NULL, 0);
	initStringInfo(&count);
	appendStringInfo(&count, UINT64_FORMAT, query->estate->es_processed);
	ExecutorEnd(query);
	FreeQueryDesc(query);
	PopActiveSnapshot();
	shard_send_value('N', &count);
}

/* Returns false unless this text of a request for pieces asks for a run, with the number of a piece and a count of rows. */
bool
shard_write_next_run(const char *text, bytea *formats)
{
	struct Staging *staging = shard_staging_of_write(NULL);
	char	   *rest;
	int			piece;

	if (likely(strncmp(text, NEXT_ROWS, strlen(NEXT_ROWS)) != 0) || staging == NULL)
		return false;
	piece = strtoint(text + strlen(NEXT_ROWS), &rest, 10);
	foreach_ptr(PutOff, own, *shard_writes_put_off(staging))
	{
		if (own->piece != piece)
			continue;
		own->due = strtoi64(rest, NULL, 10);
		undoing_overrides(write_run(own, text, formats));
		if (own->left == 0)
			*shard_writes_put_off(staging) = list_delete_ptr(*shard_writes_put_off(staging), own);
		return true;
	}
	return false;
}

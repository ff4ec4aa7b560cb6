/*-------------------------------------------------------------------------
 *
 * row_order.c
 *	  Give the effects of row triggers the order of a write's source.
 *
 * For MERGE and for a write in WITH, every shard has all rows of the source, and
 * writes its own.  Unless BEFORE triggers need runs (executor/runs.c), the shards do so
 * one after the other.  What their triggers send
 * to single tables and to listeners (relays.c) must still arrive in the order of
 * the source, because the last row wins an upsert, and audit rows get rising ids.
 *
 * So we number the rows of the source, which gives the same numbers on all shards.
 * An INSERT reads them in their order, so we only count them, including those that
 * it leaves to other shards.  A MERGE joins them, so its plan gets a column.
 *
 * Each relayed parcel gets the Position of the row whose trigger has made it, and
 * the gateway sorts the parcels of all shards by that.  The shard of the single
 * table holds its own parcels meanwhile (held_parcels.c), or its rows would come first.
 *
 * If the gateway has dealt out the rows of an INSERT, the shard only counts its own,
 * and the gateway knows which of the client's rows those are.  The same holds for the
 * lines of a COPY.
 *
 * An AFTER trigger fires when all rows have been written, and is told only where
 * its row is stored.  So we remember the number for each such place (written_rows.c).
 *
 * The order also decides which row ON CONFLICT DO NOTHING keeps.  So the numbers of such
 * an INSERT outlast it, for the probes of the shards that write later (unique/conflicts.c).
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/xact.h"
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_oper.h"
#include "parser/parse_relation.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteManip.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"

#define NUMBER_COLUMN	"quorate_row_number"

/* See runPieces() in gateway/src/shards/execution/spread.ts. */
#define COUNTS_ROWS_NAME	"quorate_sharding.counts_rows"

/* See insertGuards() in gateway/src/shards/execution/gather.ts. */
#define INSERT_NAME			"quorate_sharding.insert"

typedef struct Watch
{
	Oid			table;
	ModifyTableState *write;	/* NULL for a COPY, and for triggers that have waited */
	ExecProcNodeMtd next_row;
	TupleTableSlot *last;		/* the row that it has given last */
	AttrNumber	column;			/* of a MERGE with numbers, or InvalidAttrNumber */
	int64		count;			/* of the rows that an INSERT has got */
	Instrumentation *scan;		/* of its staged rows, or NULL */
	bool		skips_conflicts;	/* it is an INSERT of staged rows with DO NOTHING */
	HTAB	   *numbers;		/* of WrittenBlock, or NULL for triggers that have waited */
	Position	position;
	MemoryContextCallback ends;
} Watch;

/* Of the client's write that is running, or NULL */
static Watch *watch = NULL;
BELONGS_TO_FRAME(watch);

/* The rows that one INSERT with DO NOTHING has stored */
typedef struct Inserted
{
	int			statement;		/* see shard_insert_number() */
	int			write;
	HTAB	   *numbers;
} Inserted;

/* Of the last statement that had pieces, in a memory context that ends with the transaction */
static List *inserted = NIL;
static MemoryContext inserted_memory = NULL;

static bool
fires_for_rows(const Trigger *trigger)
{
	bool		is_replica = SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA;

	return !trigger->tgisinternal && TRIGGER_FOR_ROW(trigger->tgtype) &&
		(trigger->tgenabled == TRIGGER_FIRES_ALWAYS || trigger->tgenabled == (is_replica ? TRIGGER_FIRES_ON_REPLICA : TRIGGER_FIRES_ON_ORIGIN));
}

/* A partition may have triggers of its own. */
static bool
may_have_row_triggers(Relation table)
{
	bool		found = table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE;

	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		found |= fires_for_rows(&table->trigdesc->triggers[i]);
	return found && shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED;
}

bool
shard_may_have_before_triggers(Relation table)
{
	bool		found = table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE;

	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		found |= fires_for_rows(&table->trigdesc->triggers[i]) && TRIGGER_FOR_BEFORE(table->trigdesc->triggers[i].tgtype);
	return found && shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED;
}

/*
 * The plan of a MERGE
 */

/* A table has no order of its own, and each shard has other rows of a sharded one. */
static bool
has_common_order(Query *write, RangeTblEntry *source)
{
	RowsKind	sharded = ROWS_SHARDED;

	return source->rtekind != RTE_RELATION && source->rtekind != RTE_JOIN &&
		!range_table_walker(list_make1(source), shard_reads_rows, &sharded, QTW_EXAMINE_RTES_BEFORE) &&
		!shard_reads_rows((Node *) write->cteList, &sharded);
}

/* The source as a whole must not show the additional column. */
static Node *
without_number(Var *var, replace_rte_variables_context *context)
{
	RowExpr    *row;

	if (var->varattno != InvalidAttrNumber)
		return (Node *) copyObject(var);
	row = makeNode(RowExpr);
	expandRTE(context->callback_arg, var->varno, var->varlevelsup, var->varreturningtype, -1, var->vartype != RECORDOID,
			  &row->colnames, &row->args);
	row->row_typeid = var->vartype;
	row->row_format = COERCE_IMPLICIT_CAST;
	row->location = -1;
	return (Node *) row;
}

/* SELECT *, row_number() OVER () FROM source */
static RangeTblEntry *
with_numbers(RangeTblEntry *source)
{
	Query	   *query = makeNode(Query);
	WindowClause *window = makeNode(WindowClause);
	WindowFunc *number = makeNode(WindowFunc);
	RangeTblEntry *entry = makeNode(RangeTblEntry);
	List	   *names;
	List	   *columns;

	window->frameOptions = FRAMEOPTION_DEFAULTS;
	window->winref = number->winref = 1;
	number->winfnoid = F_ROW_NUMBER;
	number->wintype = INT8OID;
	number->location = -1;
	expandRTE(source, 1, 0, VAR_RETURNING_DEFAULT, -1, true, &names, &columns);
	names = lappend(names, makeString(NUMBER_COLUMN));
	columns = lappend(columns, number);

	*query = (Query) {.type = T_Query, .commandType = CMD_SELECT, .canSetTag = true, .hasSubLinks = true, .hasWindowFuncs = true,
	.rtable = list_make1(source), .jointree = shard_from_one(1), .windowClause = list_make1(window)};
	IncrementVarSublevelsUp_rtable(query->rtable, 1, 0);
	for (int i = 0; i < list_length(columns); i++)
		query->targetList = lappend(query->targetList, makeTargetEntry(list_nth(columns, i), i + 1, strVal(list_nth(names, i)), false));
	entry->rtekind = RTE_SUBQUERY;
	entry->subquery = query;
	entry->eref = makeAlias(source->eref->aliasname, names);
	entry->inFromCl = true;
	return entry;
}

/*
 * The join of a MERGE may give its rows in any order.  A shard must write them in the
 * order of their parcels, because a trigger may read what an earlier one has written.
 */
static void
sort_merged_rows(Query *merge, TargetEntry *target)
{
	SortGroupClause *sort = makeNode(SortGroupClause);

	/* The planner appends the join to the range table.  Rows without a source come last. */
	foreach_node(MergeAction, action, merge->mergeActionList)
	{
		if (action->matchKind == MERGE_WHEN_NOT_MATCHED_BY_SOURCE && action->commandType != CMD_NOTHING)
			castNode(Var, target->expr)->varnullingrels = bms_make_singleton(list_length(merge->rtable) + 1);
	}
	sort->tleSortGroupRef = target->ressortgroupref = 1;
	get_sort_group_operators(INT8OID, true, true, false, &sort->sortop, &sort->eqop, NULL, &sort->hashable);
	merge->sortClause = list_make1(sort);
}

/* Before a write is planned that runs on several shards.  The split is done. */
void
shard_number_source(Query *write)
{
	RangeTblEntry *source;
	TargetEntry *target;
	Relation	table;
	bool		is_needed;
	int			index;

	if (write->commandType != CMD_MERGE || list_length(write->jointree->fromlist) != 1 ||
		!IsA(linitial(write->jointree->fromlist), RangeTblRef))
		return;
	table = relation_open(rt_fetch(write->resultRelation, write->rtable)->relid, NoLock);
	is_needed = may_have_row_triggers(table);
	relation_close(table, NoLock);
	index = linitial_node(RangeTblRef, write->jointree->fromlist)->rtindex;
	if (!is_needed || !has_common_order(write, rt_fetch(index, write->rtable)))
		return;

	*write = *(Query *) replace_rte_variables((Node *) write, index, 0, without_number, rt_fetch(index, write->rtable), NULL);
	source = with_numbers(rt_fetch(index, write->rtable));
	lfirst(list_nth_cell(write->rtable, index - 1)) = source;
	target = makeTargetEntry((Expr *) makeVar(index, list_length(source->eref->colnames), INT8OID, -1, InvalidOid, 0),
							 list_length(write->targetList) + 1, NUMBER_COLUMN, true);
	write->targetList = lappend(write->targetList, target);
	sort_merged_rows(write, target);
}

/*
 * Its execution
 */

/* The column of the write's source that has those numbers, or InvalidAttrNumber */
AttrNumber
shard_number_column(Plan *write)
{
	return ExecFindJunkAttributeInTlist(outerPlan(write)->targetlist, NUMBER_COLUMN);
}

/* In the place of the node that gives the write its rows */
static TupleTableSlot *
next_row(PlanState *plan)
{
	TupleTableSlot *row;
	Datum		number;
	bool		is_null;

	if (watch->position.row > 0)
		(void) shard_remember_written_row(watch->numbers, watch->write, watch->last, watch->position.row);
	row = watch->last = watch->next_row(plan);
	if (TupIsNull(row))
		watch->position = (Position) {PHASE_AFTER, watch->position.write, 0};
	else if (watch->write->operation == CMD_INSERT)
		watch->position.row = ++watch->count + (watch->scan != NULL ? (int64) watch->scan->nfiltered1 : 0);
	else if (watch->column != InvalidAttrNumber)
	{
		number = ExecGetJunkAttribute(row, watch->column, &is_null);
		watch->position.row = is_null ? LAST_POSITION : DatumGetInt64(number);
	}
	return row;
}

static void
end_watch(void *ended)
{
	if (watch == ended)
		watch = NULL;
}

static void
begin_watch(Oid table, int write, HTAB *numbers, MemoryContext memory)
{
	watch = MemoryContextAlloc(memory, sizeof(Watch));
	*watch = (Watch) {table,.numbers = numbers,.position = {PHASE_WRITING, write, 0},.ends = {end_watch, watch}};
	MemoryContextRegisterResetCallback(memory, &watch->ends);
}

/* The gateway's number for the present statement with DO NOTHING, or 0 if the session has never got one. */
int
shard_insert_number(void)
{
	const char *insert = GetConfigOption(INSERT_NAME, true, false);

	return insert != NULL ? atoi(insert) : 0;
}

/* Every shard has the same staged rows, so only then can shards compare their numbers. */
static bool
skips_staged_rows(ModifyTableState *write)
{
	return ((ModifyTable *) write->ps.plan)->onConflictAction == ONCONFLICT_NOTHING &&
		IsA(outerPlanState(write), NamedTuplestoreScanState) &&
		shard_rows_of(RelationGetRelid(write->rootResultRelInfo->ri_RelationDesc)).kind == ROWS_SHARDED;
}

static void
end_inserted(void *unused)
{
	inserted = NIL;
	inserted_memory = NULL;
}

static HTAB *
new_inserted_rows(int write)
{
	static MemoryContextCallback ends = {end_inserted};

	if (inserted_memory == NULL)
	{
		inserted_memory = AllocSetContextCreate(TopTransactionContext, "quorate inserted rows", ALLOCSET_DEFAULT_SIZES);
		MemoryContextRegisterResetCallback(inserted_memory, &ends);
	}
	append_copy(inserted_memory, inserted, (Inserted) {shard_insert_number(), write, shard_new_written_rows(inserted_memory)});
	return ((Inserted *) llast(inserted))->numbers;
}

/*
 * The executor has started a write that runs on several shards.  "number": its place among
 * the writes of the client's statement.  "among_others": there are several, so that the
 * order matters even if its rows have no numbers.  "keep_first" is called for an INSERT
 * with DO NOTHING that reads staged rows.
 */
void
shard_watch_order(QueryDesc *query, int number, bool among_others, KeepFirstRows keep_first)
{
	ModifyTableState *write = (ModifyTableState *) query->planstate;
	MemoryContext memory = query->estate->es_query_cxt;
	AttrNumber	column;
	bool		skips;

	/* A gateway that can't probe can't relay, either. */
	if (!IsA(write, ModifyTableState) || watch != NULL || (query->estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 ||
		!IsTransactionBlock() || !shard_can_probe())
		return;
	column = shard_number_column(write->ps.plan);
	skips = skips_staged_rows(write);
	if (!skips && ((column == InvalidAttrNumber && !among_others) || !may_have_row_triggers(write->rootResultRelInfo->ri_RelationDesc)))
		return;
	begin_watch(RelationGetRelid(write->rootResultRelInfo->ri_RelationDesc), number,
				skips ? new_inserted_rows(number) : shard_new_written_rows(memory), memory);
	watch->write = write;
	watch->next_row = outerPlanState(write)->ExecProcNodeReal;
	watch->column = column;
	watch->skips_conflicts = skips;
	if (skips)
		keep_first(write);
	watch->scan = shard_count_staged_source(write);
	ExecSetExecProcNode(outerPlanState(write), next_row);
}

/* The gateway has dealt out the rows of this statement, and wants their positions. */
static bool
counts_rows(const char *text)
{
	const char *counts = watch == NULL && IsTransactionBlock() ? GetConfigOption(COUNTS_ROWS_NAME, true, false) : NULL;

	return unlikely(counts != NULL) && strcmp(counts, "on") == 0 && shard_is_clients_text(text);
}

/* The executor has started an INSERT that may have this shard's share of the client's rows. */
void
shard_watch_share(QueryDesc *query, KeepFirstRows keep_first)
{
	if (counts_rows(query->sourceText))
		shard_watch_order(query, LAST_POSITION, true, keep_first);
	shard_watch_outcomes_of_share(query);
}

bool
shard_needs_order_of_copy(Oid relation, const char *text)
{
	Relation	table;
	bool		is_needed;

	if (!counts_rows(text))
		return false;
	table = relation_open(relation, NoLock);
	is_needed = may_have_row_triggers(table);
	relation_close(table, NoLock);
	return is_needed;
}

/* The caller fills "rows".  The watch ends with "memory". */
void
shard_watch_order_of_copy(Oid table, HTAB *rows, MemoryContext memory)
{
	begin_watch(table, LAST_POSITION, rows, memory);
}

void
shard_note_copied_line(int64 line)
{
	watch->position.row = line;
}

/* A trigger begins that no other trigger has fired.  The position never goes back, so a shard's own parcels keep their order. */
void
shard_note_position(TriggerData *event)
{
	int64		row;

	if (likely(watch == NULL) || watch->numbers == NULL)
		return;
	if (watch->write == NULL && watch->position.phase == PHASE_WRITING && TRIGGER_FIRED_AFTER(event->tg_event) && shard_reading_copy() == NULL)
		watch->position = (Position) {PHASE_AFTER, watch->position.write, 0};
	if (watch->position.phase != PHASE_AFTER)
		return;
	if (!TRIGGER_FIRED_FOR_ROW(event->tg_event))
	{
		if (RelationGetRelid(event->tg_relation) == watch->table)
			watch->position.row = LAST_POSITION;
		return;
	}
	if (shard_find_written_row(watch->numbers, RelationGetRelid(event->tg_relation),
							   &(TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newtuple : event->tg_trigtuple)->t_self, &row))
		watch->position.row = Max(watch->position.row, row);
}

/* An AFTER trigger of this row has waited (triggers/waiting.c), and now fires out of turn.  That lasts as long as "memory". */
void
shard_resume_position(int64 row, MemoryContext memory)
{
	if (watch == NULL)
		begin_watch(InvalidOid, LAST_POSITION, NULL, memory);
	watch->position = (Position) {PHASE_AFTER, LAST_POSITION, row};
}

/* Its phase is PHASE_NONE outside of such a write. */
Position
shard_position(void)
{
	return watch != NULL ? watch->position : (Position) {PHASE_NONE};
}

/* Is a write running whose rows have an order that spans several shards? */
bool
shard_writes_numbered_rows(void)
{
	return watch != NULL && (watch->write == NULL || watch->write->operation == CMD_INSERT || watch->column != InvalidAttrNumber);
}

/*
 * ON CONFLICT DO NOTHING
 */

/* A statement with pieces begins.  It does so on all shards before any of them writes.  A called one leaves its caller's rows. */
void
shard_forget_inserted_rows(void)
{
	if (inserted_memory != NULL && watch == NULL && !shard_is_serving())
		MemoryContextDelete(inserted_memory);
}

/*
 * Of a row that a probe has found.  Its phase is PHASE_NONE unless such an INSERT has stored it.  That may have been
 * an earlier "statement", if this shard takes no part in the present one.
 */
Position
shard_position_of_inserted(Oid table, ItemPointer place, int *statement)
{
	foreach_ptr(Inserted, rows, inserted)
	{
		int64		row;

		*statement = rows->statement;
		if (shard_find_written_row(rows->numbers, table, place, &row))
			return (Position) {PHASE_WRITING, rows->write, row};
	}
	return (Position) {PHASE_NONE};
}

/* Of the row that is about to be written.  Its phase is PHASE_NONE if this is another kind of INSERT. */
Position
shard_position_in_insert(ModifyTableState *insert)
{
	return watch != NULL && watch->write == insert && watch->skips_conflicts ? watch->position : (Position) {PHASE_NONE};
}

/*-------------------------------------------------------------------------
 *
 * queries.c
 *	  Turn a query into a call, and the call's answer into the query's result.
 *
 * The query travels as text.  Each variable of the function, and each field of
 * one, becomes a parameter, so that the gateway can route by it.  Values travel in
 * their binary format where they have one, because no setting changes that.
 *
 * The call is made when the query starts.  A plan that only returns the answer's
 * rows and its count then takes the place of the function's plan.  So FOUND, INTO,
 * cursors and SQL functions work without knowing of the call.
 *
 * A cursor that locks rows is the exception, because it must lock only those that are
 * fetched, and skip those that the function changes between two fetches.  Its call
 * declares a cursor through the gateway, and each fetch is another call.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/extensible.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_coerce.h"
#include "parser/parsetree.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/tuplestore.h"
#include "varatt.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"
#include "sharding/ddl/ddl.h"
#include "sharding/gateway/gateway.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

typedef struct AnswerScan
{
	CustomScan	scan;
	Call	   *call;			/* valid only while the executor starts */
	const char *cursor;			/* what the call has declared, or NULL if it has returned the rows */
} AnswerScan;

typedef struct AnswerState
{
	CustomScanState scan;
	Tuplestorestate *rows;
	uint64		count;
	int64		rows_left;		/* that nobody has read yet */
	bool		must_be_read;
	EarlyRows  *early;			/* of a cursor, until its first fetch */

	/* Only if the call has declared a cursor */
	char	   *cursor;
	List	   *formats;
	Effect		effect;
	uint64		wanted;			/* by the present fetch.  0: all. */
	bool		is_drained;
} AnswerState;

/*
 * The plan that returns the answer
 */

static void
store_rows(Call *call, TupleDesc columns, Tuplestorestate *store)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate called row", ALLOCSET_DEFAULT_SIZES);
	FmgrInfo   *inputs = palloc_array(FmgrInfo, columns->natts);
	Oid		   *parameters = palloc_array(Oid, columns->natts);
	Datum	   *values = palloc_array(Datum, columns->natts);
	bool	   *nulls = palloc_array(bool, columns->natts);

	/* A domain's constraints aren't checked again, because an outer join may have made its value null. */
	for (int i = 0; i < columns->natts; i++)
	{
		Oid			function;

		(list_nth_int(call->formats, i) == 1 ? getTypeBinaryInputInfo : getTypeInputInfo)
			(getBaseType(TupleDescAttr(columns, i)->atttypid), &function, &parameters[i]);
		fmgr_info(function, &inputs[i]);
	}
	while (call->rows.cursor < call->rows.len)
	{
		MemoryContext old = MemoryContextSwitchTo(memory);

		CHECK_FOR_INTERRUPTS();
		(void) pq_getmsgbytes(&call->rows, 5);	/* its type and length */
		if (pq_getmsgint(&call->rows, 2) != columns->natts)
			elog(ERROR, "the answer to a call has other columns than its query");
		for (int i = 0; i < columns->natts; i++)
		{
			int			length = (int32) pq_getmsgint(&call->rows, 4);
			StringInfoData bytes;

			nulls[i] = length < 0;
			if (nulls[i])
				continue;
			initStringInfo(&bytes);
			appendBinaryStringInfo(&bytes, pq_getmsgbytes(&call->rows, length), length);
			values[i] = list_nth_int(call->formats, i) == 1 ? ReceiveFunctionCall(&inputs[i], &bytes, parameters[i], -1) :
				InputFunctionCall(&inputs[i], bytes.data, parameters[i], -1);
		}
		tuplestore_putvalues(store, columns, values, nulls);
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
	}
	MemoryContextDelete(memory);
}

static void
begin_answer(CustomScanState *node, EState *estate, int eflags)
{
	AnswerState *state = (AnswerState *) node;
	Call	   *call = ((AnswerScan *) node->ss.ps.plan)->call;
	const char *cursor = ((AnswerScan *) node->ss.ps.plan)->cursor;

	state->count = call->count;
	state->rows = tuplestore_begin_heap(true, false, work_mem);
	store_rows(call, node->ss.ss_ScanTupleSlot->tts_tupleDescriptor, state->rows);
	state->rows_left = tuplestore_tuple_count(state->rows);
	state->must_be_read = call->only_reads && call->effect != EFFECT_READS;
	if (cursor != NULL)
	{
		state->cursor = pstrdup(cursor);
		state->formats = list_copy(call->formats);
		state->effect = call->effect;
		state->must_be_read = false;
	}
}

/* Gets as many rows of the declared cursor as the present fetch still needs.  A cursor that locks can't move backward. */
static void
fetch_rows(AnswerState *state)
{
	uint64		count = state->wanted == 0 ? 0 : state->wanted - state->scan.ss.ps.state->es_processed;
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate call", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	Call		call = {.formats = state->formats, .only_reads = true, .effect = state->effect};

	count = Min(count, PG_INT32_MAX - 1);
	call.text = psprintf("FETCH FORWARD %s FROM %s", count == 0 ? "ALL" : psprintf(UINT64_FORMAT, count), state->cursor);
	if (!shard_may_call() || shard_is_in_call || !shard_call(&call))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a cursor that locks rows of other shards cannot be read here"),
					 errhint("Fetch its rows in the function that has opened it."));
	state->is_drained = count == 0 || call.count < count;
	tuplestore_clear(state->rows);
	store_rows(&call, state->scan.ss.ss_ScanTupleSlot->tts_tupleDescriptor, state->rows);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* Where no call is possible, the cursor ends with its transaction.  A client's CLOSE ALL may already have closed it. */
static void
close_cursor(const char *cursor)
{
	Call		call = {.text = psprintf("CLOSE %s", cursor), .only_reads = true, .effect = EFFECT_READS, .is_optional = true};

	if (IsTransactionState() && shard_may_call() && !shard_is_in_call &&
		(ActivePortal == NULL || ActivePortal->commandTag != CMDTAG_CLOSE_CURSOR_ALL))
		(void) shard_call(&call);
}

/* The executor counts the rows of a SELECT itself, but leaves those of a write to the plan. */
static TupleTableSlot *
next_answer_row(ScanState *node)
{
	AnswerState *state = (AnswerState *) node;
	EState	   *estate = node->ps.state;
	bool		found;

	if (state->early != NULL && shard_are_rows_outdated(state->early, estate->es_param_list_info))
		shard_refuse_outdated_rows();
	state->early = NULL;
	found = tuplestore_gettupleslot(state->rows, !ScanDirectionIsBackward(estate->es_direction), false, node->ss_ScanTupleSlot);
	if (!found && state->cursor != NULL && !state->is_drained)
	{
		fetch_rows(state);
		found = tuplestore_gettupleslot(state->rows, true, false, node->ss_ScanTupleSlot);
	}
	state->rows_left -= found;
	if (estate->es_plannedstmt->hasReturning)
		estate->es_processed += found;
	else if (estate->es_plannedstmt->commandType != CMD_SELECT)
		estate->es_processed = state->count;
	return node->ss_ScanTupleSlot;
}

static bool
recheck_answer_row(ScanState *node, TupleTableSlot *row)
{
	return true;
}

static TupleTableSlot *
run_answer(CustomScanState *node)
{
	return ExecScan(&node->ss, next_answer_row, recheck_answer_row);
}

/* One server computes the rows of a cursor only when they are read, so the others would have had no effect. */
static void
end_answer(CustomScanState *node)
{
	AnswerState *state = (AnswerState *) node;

	tuplestore_end(state->rows);
	if (state->cursor != NULL)
		close_cursor(state->cursor);
	if (state->must_be_read && state->rows_left > 0 && IsTransactionState())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a function cannot leave rows of other shards unread if their query calls a volatile function"),
					 errdetail("The other shards have already called it for all rows."),
					 errhint("Add LIMIT to the query, or call the function in the body of the loop."));
}

static void
rewind_answer(CustomScanState *node)
{
	tuplestore_rescan(((AnswerState *) node)->rows);
}

static Node *
make_answer_state(CustomScan *scan)
{
	static const CustomExecMethods methods = {"Call", begin_answer, run_answer, end_answer, rewind_answer};
	AnswerState *state = (AnswerState *) newNode(sizeof(AnswerState), T_CustomScanState);

	state->scan.methods = &methods;
	state->scan.slotOps = &TTSOpsMinimalTuple;
	return (Node *) state;
}

/* The executor is about to read so many rows of this query, or all if the count is 0. */
void
shard_expect_fetch(QueryDesc *query, uint64 count)
{
	if (IsA(query->planstate, CustomScanState) && ((CustomScanState *) query->planstate)->methods->ExecCustomScan == run_answer)
		((AnswerState *) query->planstate)->wanted = count;
}

static List *
visible_columns(List *targets)
{
	List	   *visible = NIL;

	foreach_node(TargetEntry, target, targets)
		visible = target->resjunk ? visible : lappend(visible, target);
	return visible;
}

/*
 * Returns a plan with the columns of "own", or NULL if the answer can't provide them.  An
 * SQL function may have added casts to its last query, which "source" lacks.
 */
static PlannedStmt *
plan_answer(PlannedStmt *own, Query *source, Call *call)
{
	static const CustomScanMethods methods = {"Call", make_answer_state};
	List	   *given = visible_columns(source->commandType == CMD_SELECT ? source->targetList : source->returningList);
	List	   *wanted = own->commandType == CMD_SELECT || own->hasReturning ? visible_columns(own->planTree->targetlist) : NIL;
	AnswerScan *answer = (AnswerScan *) newNode(sizeof(AnswerScan), T_CustomScan);
	PlannedStmt *plan = makeNode(PlannedStmt);

	if (list_length(given) != list_length(wanted))
		return NULL;
	foreach_node(TargetEntry, target, wanted)
	{
		int			number = foreach_current_index(target) + 1;
		Node	   *value = (Node *) list_nth_node(TargetEntry, given, number - 1)->expr;
		Oid			type = exprType(value);
		Node	   *column = coerce_to_target_type(NULL, (Node *) makeVar(INDEX_VAR, number, type, exprTypmod(value), exprCollation(value), 0),
												   type, exprType((Node *) target->expr), exprTypmod((Node *) target->expr),
												   COERCION_ASSIGNMENT, COERCE_IMPLICIT_CAST, -1);

		if (column == NULL || (!shard_can_travel(type) && type != VOIDOID))
			return NULL;
		call->formats = lappend_int(call->formats, shard_has_binary_format(type));
		answer->scan.custom_scan_tlist = lappend(answer->scan.custom_scan_tlist,
												 makeTargetEntry((Expr *) makeNullConst(type, exprTypmod(value), exprCollation(value)),
																 number, NULL, false));
		answer->scan.scan.plan.targetlist = lappend(answer->scan.scan.plan.targetlist,
													makeTargetEntry((Expr *) column, number, target->resname, false));
	}
	answer->scan.flags = CUSTOMPATH_SUPPORT_BACKWARD_SCAN;
	answer->scan.methods = &methods;
	answer->call = call;
	plan->commandType = own->commandType;
	plan->hasReturning = own->hasReturning;
	plan->canSetTag = own->canSetTag;
	plan->planTree = (Plan *) answer;
	return plan;
}

/*
 * The text and its parameters
 */

/* An OID that is cast to regclass or a similar type counts as one value, so that it travels as a name. */
static bool
is_variable(Node *node)
{
	if (IsA(node, FieldSelect))
		return is_variable((Node *) ((FieldSelect *) node)->arg);
	if (IsA(node, RelabelType) && shard_is_object_id(exprType(node)) && exprType(node) != OIDOID)
		return is_variable((Node *) ((RelabelType *) node)->arg);
	return IsA(node, Param) && ((Param *) node)->paramkind == PARAM_EXTERN;
}

/* A subquery gives the value its collation without making that explicit, so it ranks like a variable's. */
static Node *
with_collation(Param *param, Oid collation)
{
	CollateExpr *collated = makeNode(CollateExpr);

	*collated = (CollateExpr) {.xpr.type = T_CollateExpr, .arg = (Expr *) param, .collOid = collation, .location = -1};
	return shard_make_select((Expr *) collated);
}

/* Replaces each variable by a parameter, and lists the variables in the order of those. */
static Node *
number_variables(Node *node, List **variables)
{
	Param	   *param;

	if (node == NULL)
		return NULL;
	if (IsA(node, Query))
		return (Node *) query_tree_mutator((Query *) node, number_variables, variables, QTW_DONT_COPY_QUERY);
	if (!is_variable(node))
		return expression_tree_mutator(node, number_variables, variables);
	param = makeNode(Param);
	*param = (Param) {.xpr.type = T_Param, .paramkind = PARAM_EXTERN, .paramtype = exprType(node), .paramtypmod = exprTypmod(node),
	.paramcollid = get_typcollation(exprType(node)), .location = -1};
	*variables = list_append_unique(*variables, node);
	foreach_ptr(Node, variable, *variables)
		param->paramid = equal(variable, node) ? foreach_current_index(variable) + 1 : param->paramid;
	if (!OidIsValid(exprCollation(node)) || exprCollation(node) == param->paramcollid)
		return (Node *) param;
	return with_collation(param, exprCollation(node));
}

/* Each parameter is an array of its type, its format and its bytes in hex. */
static char *
describe_parameters(List *variables, ParamListInfo params)
{
	ExprContext *context = CreateStandaloneExprContext();
	StringInfoData json;

	context->ecxt_param_list_info = params;
	initStringInfo(&json);
	foreach_ptr(Expr, variable, variables)
	{
		Oid			type = exprType((Node *) variable);
		bool		is_binary = shard_has_binary_format(type);
		bool		is_null;
		Datum		value = ExecEvalExpr(ExecInitExprWithParams(variable, params), context, &is_null);
		bool		is_varlena;
		Oid			function;
		bytea	   *bytes;

		appendStringInfo(&json, "%s[%u,%d,", json.len > 0 ? "," : "", type, is_binary);
		if (is_null)
		{
			appendStringInfoString(&json, "null]");
			continue;
		}
		(is_binary ? getTypeBinaryOutputInfo : getTypeOutputInfo) (type, &function, &is_varlena);
		bytes = is_binary ? OidSendFunctionCall(function, value) : cstring_to_text(OidOutputFunctionCall(function, value));
		appendStringInfoChar(&json, '"');
		shard_append_hex(&json, VARDATA(bytes), VARSIZE(bytes) - VARHDRSZ);
		appendStringInfoString(&json, "\"]");
	}
	FreeExprContext(context, true);
	return json.data;
}

/* A notice has at most 16 MB, and holds the text as JSON in hex. */
#define LONGEST_TEXT	(4 * 1024 * 1024)

/* Replaces each transition table by unnest() of an array with its rows. */
static bool
embed_transition_tables(Node *node, QueryEnvironment *environment)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	EphemeralNamedRelation table;
	RangeTblFunction *function;
	ArrayBuildState *rows;
	TupleTableSlot *row;
	Const	   *array;
	Oid			type;

	if (!IsA(node, RangeTblEntry) || entry->rtekind != RTE_NAMEDTUPLESTORE || !OidIsValid(entry->relid))
		return false;
	table = get_ENR(environment, entry->enrname);
	type = get_rel_type_id(entry->relid);
	rows = initArrayResult(type, CurrentMemoryContext, false);
	row = shard_read_transition_table(table);
	while (tuplestore_gettupleslot(table->reldata, true, false, row))
		accumArrayResult(rows, ExecFetchSlotHeapTupleDatum(row), false, type, CurrentMemoryContext);
	ExecDropSingleTupleTableSlot(row);
	array = makeConst(get_array_type(type), -1, InvalidOid, -1, makeArrayResult(rows, CurrentMemoryContext), false, false);
	function = makeNode(RangeTblFunction);
	function->funcexpr = (Node *) makeFuncExpr(F_UNNEST_ANYARRAY, type, list_make1(array), InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	function->funccolcount = list_length(entry->eref->colnames);
	*entry = (RangeTblEntry) {.type = T_RangeTblEntry,.rtekind = RTE_FUNCTION,.functions = list_make1(function),
	.alias = makeAlias(entry->eref->aliasname, NIL),.eref = entry->eref,.inFromCl = true};
	return false;
}

/* The other shards would apply a rule again, after this one has planned its actions as queries of their own. */
static bool
has_rules(Oid relation)
{
	Relation	table = RelationIdGetRelation(relation);
	bool		found = false;

	for (int i = 0; table != NULL && table->rd_rules != NULL && i < table->rd_rules->numLocks; i++)
		found |= table->rd_rules->rules[i]->event != CMD_SELECT;
	if (table != NULL)
		RelationClose(table);
	return found;
}

/* Returns false if no text can say what the query does. */
static bool
describe_query(QueryDesc *query, Query *source, Call *call)
{
	List	   *variables = NIL;
	int			level;

	if (source->resultRelation > 0 && has_rules(rt_fetch(source->resultRelation, source->rtable)->relid))
		return false;
	source = (Query *) number_variables((Node *) copyObject(source), &variables);
	source->isReturn = false;
	/* Transition tables may be large.  So a query that can do without its call stays here, unless they may have rows of other shards. */
	if (query->queryEnv != NULL && (!call->is_optional || shard_has_shipped_rows() || shard_reads_joined_rows))
		(void) contains_node(source, embed_transition_tables, query->queryEnv);
	if (shard_prepare_for_call(source, &call->temporary) || shard_uses_local_ids(source) ||
		(call->temporary != NIL && !this_shard.is_home))
		return false;
	level = shard_write_exactly();
	call->text = pg_get_querydef(source, false);
	call->parameters = describe_parameters(variables, query->params);
	AtEOXact_GUC(true, level);
	if (query->queryEnv != NULL && strlen(call->text) > LONGEST_TEXT)
		shard_refuse(ERRCODE_PROGRAM_LIMIT_EXCEEDED,
					 errmsg("the transition tables of a query that needs other shards can take at most 4 MB as text"),
					 errhint("Write the rows in several statements."));
	return true;
}

/* Turns the call into one that declares a cursor, and returns a name that no other cursor of the transaction has. */
static const char *
declare_cursor(Call *call)
{
	static uint32 count = 0;
	const char *name = quote_identifier(psprintf("<quorate %u %s>", ++count, NameStr(this_shard.name)));

	call->text = psprintf("DECLARE %s NO SCROLL CURSOR FOR %s", name, call->text);
	return name;
}

/*
 * Makes the call for a query, and starts the executor for its answer.  Returns false, and has done nothing, if it can't.
 * "is_lazy": the rows are fetched only when they are needed.
 */
bool
shard_start_called(QueryDesc *query, int eflags, Query *source, bool is_optional, bool is_lazy)
{
	PlannedStmt *own = query->plannedstmt;
	Call		call = {.only_reads = own->commandType == CMD_SELECT && !own->hasModifyingCTE, .is_optional = is_optional};
	PlannedStmt *plan = plan_answer(own, source, &call);
	MemoryContext memory;
	MemoryContext old;
	bool		is_answered;

	if (plan == NULL)
		return false;
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate call", ALLOCSET_DEFAULT_SIZES);
	old = MemoryContextSwitchTo(memory);
	if (!call.only_reads)
		PreventCommandIfReadOnly(CreateCommandName((Node *) own));
	shard_check_query_of_trigger(own, NULL);
	call.effect = shard_effect_of(source);
	is_answered = describe_query(query, source, &call);
	if (is_answered && is_lazy)
		((AnswerScan *) plan->planTree)->cursor = declare_cursor(&call);
	is_answered = is_answered && shard_call(&call);
	MemoryContextSwitchTo(old);
	if (is_answered)
	{
		/* The shards that have run the statement have checked it.  This plan uses no table, so it needs no hook. */
		query->plannedstmt = plan;
		standard_ExecutorStart(query, eflags);
	}
	/* A portal's query has no receiver until it is fetched from. */
	if (is_answered && !is_lazy && call.only_reads && query->dest->mydest == DestNone)
	{
		MemoryContextSwitchTo(query->estate->es_query_cxt);
		((AnswerState *) query->planstate)->early = shard_note_early_rows(list_make1(source));
		MemoryContextSwitchTo(old);
	}
	MemoryContextDelete(memory);
	return is_answered;
}

/* Starts the executor for an answer without rows, and makes no call.  Returns false if no answer would fit the query. */
bool
shard_start_placeholder(QueryDesc *query, int eflags, Query *source)
{
	Call		call = {0};
	PlannedStmt *plan = plan_answer(query->plannedstmt, source, &call);

	if (plan == NULL)
		return false;
	query->plannedstmt = plan;
	standard_ExecutorStart(query, eflags);
	return true;
}

/*-------------------------------------------------------------------------
 *
 * choice.c
 *	  Choose where a function's query runs.
 *
 * The choice is made each time that the query starts, because it depends on the
 * values of the function's variables:
 *
 *	here		Its pins (pins.c) show that all of its rows are on this shard, or
 *				its function is declared and the pins don't contradict that.
 *	gathered	A SELECT that may have to keep the snapshot of the statement that
 *				calls its function goes to executor/functions.c.
 *	called		Any other query becomes a call (queries.c).
 *
 * If none of these is possible, the query starts as it is, and the guards refuse it.
 *
 * SELECT INTO and an SQL function read only their query's first row, so one server locks
 * and computes no others.  The executor learns that only when it runs.  So such a
 * query starts with a placeholder, and its call is made then, with a LIMIT.
 *
 * The planner leaves what the choice needs in an unused entry of the plan's range
 * table, so that it is cached with the plan.  The other shards must get a write as
 * it was before the rewriter added defaults, views and policies.  So parse analysis
 * leaves a copy of it in the query's range table in the same way.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/analyze.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "tcop/pquery.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/far/far.h"
#include "sharding/guards/guards.h"
#include "sharding/guards/null_keys.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/*
 * The name of both entries.  "subquery" is the query for other shards, or NULL.  In a
 * plan, "values_lists", "coltypes" and "coltypmods" have the fields of its Pins.  The last
 * element of "coltypmods" says whether the query may change settings.
 */
#define NOTES_ENTRY		"quorate: for a call"

typedef enum Need
{
	NEEDS_NOTHING,				/* it is proven to need only this shard's rows */
	NEEDS_TRUST,				/* it runs here because its function is declared */
	NEEDS_OTHERS_PERHAPS,		/* the guards may let it run here, but a call is sure to be right */
	NEEDS_OTHERS,
} Need;

/* The query that has just started with a placeholder, and what it needs to start again */
static struct
{
	QueryDesc  *query;
	PlannedStmt *plan;
	int			eflags;
}			postponed;

static QueryDesc *proven_local = NULL;

/* The guards ask this while the query starts. */
bool
shard_is_proven_local(QueryDesc *query)
{
	return query == proven_local;
}

static bool
is_of_function(const char *text)
{
	return shard_gateway_has_calls() && !shard_in_own_code && !shard_is_clients_text(text) && !shard_is_rest(text != NULL ? text : "");
}

static bool
is_elsewhere(Rows *rows)
{
	return rows->kind == ROWS_SINGLE && namestrcmp(&rows->place, NameStr(this_shard.name)) != 0;
}

/* A view may hide any table.  Reference tables count only if "with_copies" points to true. */
static bool
may_need_others(Node *node, bool *with_copies)
{
	if (node == NULL)
		return false;
	if (IsA(node, RangeTblEntry))
	{
		RangeTblEntry *entry = (RangeTblEntry *) node;
		Rows		rows = shard_rows_of(entry->rtekind == RTE_RELATION ? entry->relid : InvalidOid);

		return rows.kind == ROWS_SHARDED || rows.kind == ROWS_NONE || is_elsewhere(&rows) || (rows.kind == ROWS_REFERENCE && *with_copies);
	}
	if (IsA(node, Query))
	{
		Query	   *query = (Query *) node;

		*with_copies |= query->commandType != CMD_SELECT || query->rowMarks != NIL;
		return query_tree_walker(query, may_need_others, with_copies, QTW_EXAMINE_RTES_BEFORE);
	}
	return expression_tree_walker(node, may_need_others, with_copies);
}

static bool
writes(Query *query)
{
	return query->commandType != CMD_SELECT || query->hasModifyingCTE;
}

static RangeTblEntry *
make_notes(Query *source)
{
	RangeTblEntry *notes = shard_unused_entry();

	notes->eref = makeAlias(NOTES_ENTRY, NIL);
	notes->subquery = source;
	return notes;
}

static bool
is_notes(RangeTblEntry *entry)
{
	return entry->rtekind == RTE_RESULT && strcmp(entry->eref->aliasname, NOTES_ENTRY) == 0;
}

/*
 * Keeps a copy of a function's write as it is before the rewriter, in case it becomes a call.
 * The query of a rule or of a function's body is about to be stored, so it must get no entry.
 */
void
shard_keep_unrewritten(Query *query, const char *text)
{
	if (unlikely(shard_known) && query->commandType != CMD_UTILITY && writes(query) && is_of_function(text) &&
		!shard_is_defining() && may_need_others((Node *) query, &(bool) {false}))
	{
		RangeTblEntry *notes = make_notes(copyObject(query));

		query->rtable = lappend(query->rtable, notes);
	}
}

/* Removes what keep_unrewritten() has added, and returns its query.  The numbers of the other entries must stay. */
static Query *
take_unrewritten(Query *query)
{
	Query	   *source = NULL;

	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		if (!is_notes(entry))
			continue;
		source = entry->subquery;
		*entry = *shard_unused_entry();
	}
	return source;
}

static bool
is_same_statement(Query *stored, Query *rewritten)
{
	List	   *results;

	if (stored->commandType != rewritten->commandType)
		return false;
	stored = copyObject(stored);
	AcquireRewriteLocks(stored, true, false);
	results = QueryRewrite(stored);
	if (list_length(results) != 1)
		return false;
	/* The function may have added a cast to its result. */
	linitial_node(Query, results)->returningList = rewritten->returningList;
	return equal(linitial(results), rewritten);
}

/* A body in standard SQL is stored after parse analysis.  We find the statement there that the rewriter turns into this query. */
static Query *
find_in_stored_body(Query *query)
{
	HeapTuple	function = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(shard_watched_function()));
	bool		is_null = true;
	Datum		body = function != NULL ? SysCacheGetAttr(PROCOID, function, Anum_pg_proc_prosqlbody, &is_null) : (Datum) 0;
	Node	   *statements = is_null ? NULL : stringToNode(TextDatumGetCString(body));
	Query	   *found = NULL;

	foreach_node(Query, stored, statements != NULL && IsA(statements, List) ? linitial_node(List, (List *) statements) : NIL)
	{
		if (!is_same_statement(stored, query))
			continue;
		/* Two statements that differ only in RETURNING can't be told apart by the rest. */
		if (found == NULL || equal(stored->returningList, query->returningList) || query->returningList != NIL)
			found = stored;
	}
	return found;
}

/* Before planning: returns what shard_choose_place() will need to know of a function's query, or NULL if it can only run here. */
RangeTblEntry *
shard_notes_for_choice(Query *query, const char *text)
{
	Query	   *source;
	RangeTblEntry *notes;
	Pins		pins;

	if (likely(!shard_known) || !is_of_function(text))
		return NULL;
	source = writes(query) ? take_unrewritten(query) : NULL;
	if (!may_need_others((Node *) query, &(bool) {false}))
		return NULL;
	if (!writes(query))
		source = copyObject(query);
	else if (source == NULL && text != NULL && text[0] == '\0')
		source = find_in_stored_body(query);
	pins = shard_find_pins(query);
	notes = make_notes(query->querySource == QSRC_ORIGINAL ? source : NULL);
	notes->values_lists = pins.values;
	notes->coltypes = pins.tables;
	notes->coltypmods = list_make4_int(pins.reads_unpinned, pins.inserts_unpinned, pins.needs_rows_to_stay,
									   pins.values != NIL && shard_may_change_context((Node *) query, NULL));
	return notes;
}

/* Stores those notes in the finished plan.  Other files look for their entries at the very end. */
void
shard_attach_notes(PlannedStmt *plan, RangeTblEntry *notes)
{
	int			position = list_length(plan->rtable);

	while (position > 0 && rt_fetch(position, plan->rtable)->rtekind == RTE_RESULT && rt_fetch(position, plan->rtable)->enrname != NULL)
		position--;
	plan->rtable = list_insert_nth(plan->rtable, position, notes);
}

/* If calls were switched off between parse analysis and planning, the plan has an entry without pins. */
static RangeTblEntry *
notes_of(PlannedStmt *plan)
{
	for (int number = list_length(plan->rtable); number > 0 && rt_fetch(number, plan->rtable)->rtekind == RTE_RESULT; number--)
	{
		if (is_notes(rt_fetch(number, plan->rtable)) && rt_fetch(number, plan->rtable)->coltypmods != NIL)
			return rt_fetch(number, plan->rtable);
	}
	return NULL;
}

/* What the query needs for its single and reference tables */
static Need
need_of_other_tables(QueryDesc *query)
{
	PlannedStmt *plan = query->plannedstmt;
	RTEPermissionInfo *relayed = shard_relayed_target(query);
	Need		need = NEEDS_NOTHING;

	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		Rows		rows = shard_rows_of(table->relid);
		bool		is_relayed = table == relayed || (relayed != NULL && table == shard_excluded_of(plan));

		if ((is_elsewhere(&rows) && !is_relayed) || (rows.kind == ROWS_REFERENCE && shard_is_written(table)))
			return NEEDS_OTHERS;
		/* The error of a relayed insert would come too late for the block. */
		if (is_elsewhere(&rows) && shard_is_in_exception_block())
			need = NEEDS_OTHERS_PERHAPS;
	}
	if (shard_locks_copies(plan) && (!this_shard.is_home || shard_runs_for_key(true)))
		return NEEDS_OTHERS;
	return need;
}

/* What the query needs for its sharded tables */
static Need
need_of_sharded_tables(QueryDesc *query, RangeTblEntry *notes, int eflags)
{
	bool		reads_unpinned = linitial_int(notes->coltypmods);
	bool		inserts_unpinned = lsecond_int(notes->coltypmods);
	bool		may_read;
	bool		is_trusted;
	Whereabouts found;

	if (shard_has_all_keys())
		return NEEDS_NOTHING;
	foreach_node(RTEPermissionInfo, table, query->plannedstmt->permInfos)
		reads_unpinned |= shard_rows_of(table->relid).kind == ROWS_SHARDED && !list_member_oid(notes->coltypes, table->relid);
	reads_unpinned |= notes->coltypes != NIL && (shard_may_have_parted_rows() || shard_has_crossing());
	may_read = shard_may_read_own_rows() && !shard_has_shipped_rows() && !shard_has_crossing();
	/* Code for one tenant often wants the rows that belong to none, too. */
	foreach_oid(table, notes->coltypes)
		may_read = may_read && !shard_key_may_be_null(table);
	is_trusted = may_read && !(shard_is_in_helper() && shard_reads_by_promise(query, eflags) &&
							   !shard_is_of_first_version(shard_watched_function()));
	/* A declaration may be older than a far key, by which its code now reaches rows with other keys. */
	foreach_oid(table, is_trusted ? notes->coltypes : NIL)
		is_trusted &= !shard_is_in_far_key(table);
	found = shard_locate_pins(notes->values_lists, query, !is_trusted);
	if (found == PINS_KEY_ELSEWHERE || (inserts_unpinned && !shard_may_insert_own_rows()))
		return NEEDS_OTHERS;
	if (found == PINS_ID_MISSING || (reads_unpinned && !is_trusted && !(may_read && shard_helper_is_limited(query))))
		return may_read ? NEEDS_OTHERS_PERHAPS : NEEDS_OTHERS;
	if (notes->coltypes != NIL && shard_may_await_cascaded_rows())
		return NEEDS_OTHERS_PERHAPS;
	/* Nobody has promised that the new rows belong here. */
	if (inserts_unpinned && !may_read)
		return NEEDS_OTHERS_PERHAPS;
	return reads_unpinned || found == PINS_NOT_LOOKED_UP ? NEEDS_TRUST : NEEDS_NOTHING;
}

/*
 * A running statement may have given rows other keys, and not yet have shipped them.  Only a query that stays here finds
 * them, and not if it goes from their ids to other rows by the key.
 */
static bool
ships_rows_first(QueryDesc *query, RangeTblEntry *notes, Need need)
{
	bool		may_miss = need >= NEEDS_OTHERS_PERHAPS ||
		(need == NEEDS_NOTHING && list_length(query->plannedstmt->permInfos) > 1 && shard_has_pin_by_id(notes->values_lists));

	if (!may_miss || query->snapshot == NULL || !query->snapshot->copied || !shard_may_call() || shard_is_in_call ||
		!shard_ship_early(notes->coltypes, query->snapshot))
		return false;
	/* The query must not find them here as well. */
	query->snapshot->curcid = GetCurrentCommandId(false);
	return true;
}

/* Each query of a VOLATILE function has a new snapshot.  We see all functions only below a trigger or a declared function. */
static bool
has_own_snapshot(void)
{
	return (shard_is_in_hidden_function() || shard_is_in_declared_function()) &&
		func_volatile(shard_watched_function()) == PROVOLATILE_VOLATILE;
}

static bool
locks_rows(PlannedStmt *plan)
{
	foreach_node(PlanRowMark, mark, plan->rowMarks)
	{
		if (mark->strength != LCS_NONE)
			return true;
	}
	return false;
}

/* Will the function run this query only once?  A cursor or a set-returning SQL function comes back for more rows. */
static bool
is_run_once(QueryDesc *query)
{
	return query->dest->mydest == DestSPI ||
		(query->dest->mydest == DestSQLFunction && !(OidIsValid(shard_watched_function()) && get_func_retset(shard_watched_function())));
}

/* A portal's query has no receiver until it is fetched from. */
static bool
is_locking_cursor(QueryDesc *query, Query *source)
{
	return query->dest->mydest == DestNone && !writes(source) && locks_rows(query->plannedstmt);
}

/* A locking subquery or WITH query runs to its end anyway, as it does in a client's statement. */
static bool
can_take_limit(Query *source, PlannedStmt *plan)
{
	return !writes(source) && source->limitOption != LIMIT_OPTION_WITH_TIES && (source->rowMarks != NIL || !locks_rows(plan)) &&
		!(source->hasAggs && source->groupClause == NIL && source->groupingSets == NIL);
}

static Query *
with_limit(Query *source, uint64 wanted)
{
	Node	   *limit = (Node *) makeConst(INT8OID, -1, InvalidOid, sizeof(int64), Int64GetDatum(wanted), false, FLOAT8PASSBYVAL);
	MinMaxExpr *least = makeNode(MinMaxExpr);

	source = copyObject(source);
	*least = (MinMaxExpr) {.xpr.type = T_MinMaxExpr, .minmaxtype = INT8OID, .op = IS_LEAST, .args = list_make2(source->limitCount, limit), .location = -1};
	source->limitCount = source->limitCount == NULL ? limit : eval_const_expressions(NULL, (Node *) least);
	source->limitOption = LIMIT_OPTION_COUNT;
	return source;
}

static bool
start_called(QueryDesc *query, int eflags, Query *source, bool is_optional, uint64 wanted)
{
	PlannedStmt *own = query->plannedstmt;

	if (wanted == 0 || !is_run_once(query) || !can_take_limit(source, own))
		return shard_start_called(query, eflags, source, is_optional, is_locking_cursor(query, source));
	if (wanted != WANTED_UNKNOWN)
		return shard_start_called(query, eflags, with_limit(source, wanted), is_optional, false);
	if (!shard_start_placeholder(query, eflags, source))
		return false;
	postponed.query = query;
	postponed.plan = own;
	postponed.eflags = eflags;
	return true;
}

/* Returns false if the query hasn't been started, because no other shard can be asked now. */
static bool
start_with_others(QueryDesc *query, int eflags, Query *source, bool is_optional, uint64 wanted)
{
	PlannedStmt *plan = query->plannedstmt;
	bool		may_call = shard_may_call() && !shard_is_in_call;

	if (source == NULL || (is_optional && (ActivePortal == NULL || (IsolationUsesXactSnapshot() && !shard_shares_transaction_snapshot()))))
		return false;
	if (plan->commandType != CMD_SELECT || plan->hasModifyingCTE || locks_rows(plan))
		return may_call && start_called(query, eflags, source, is_optional, wanted);
	if (!shard_gathers_in_functions || shard_would_gather(query, eflags))
		return false;
	if (may_call && has_own_snapshot() && start_called(query, eflags, source, is_optional, wanted))
		return true;
	if (shard_start_gathering(query, eflags, source, is_optional))
		return true;
	/* A call takes a new snapshot, which is right only if nothing has been read with this one. */
	if (!may_call || has_own_snapshot() || (!IsolationUsesXactSnapshot() && has_token(query->snapshot, TOKEN_SHARED | TOKEN_READ)))
		return false;
	shard_check_not_behind_call(query->snapshot);
	return start_called(query, eflags, source, is_optional, wanted);
}

/* Code that all shards run must do the same on each.  But a trigger of a sharded table runs only where its row is. */
static bool
has_choice(QueryDesc *query, int eflags)
{
	return shard_nested != NESTED_ALLOW && (!shard_everywhere || shard_is_in_sharded_trigger()) &&
		(eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && !shard_is_for_foreign_key(query, eflags) &&
		is_of_function(query->sourceText) && is_shard();
}

/*
 * Decides where a query runs.  If it needs other shards, this starts it as a call or as a gathered query.
 * Otherwise the caller starts it, and passes the result to shard_watch_choice().  "wanted" is the
 * number of rows that will be fetched: 0 for all, or WANTED_UNKNOWN.
 */
Choice
shard_choose_place(QueryDesc *query, int eflags, uint64 wanted)
{
	RangeTblEntry *notes = unlikely(shard_known) ? notes_of(query->plannedstmt) : NULL;
	Need		sharded;
	Need		need;

	if (unlikely(shard_known) && !shard_is_for_foreign_key(query, eflags))
		shard_check_unfinished(query->plannedstmt);
	if (unlikely(shard_hidden_tables[0] != '\0') && shard_known && has_choice(query, eflags))
	{
		shard_check_hidden_tables(query->sourceText, query->plannedstmt);
		shard_check_catalog_query(query);
	}
	if (unlikely(shard_known) && shard_cascades_of_callers() != NIL && has_choice(query, eflags))
		shard_check_cascade_order(query->plannedstmt, false);
	if (likely(notes == NULL) || !has_choice(query, eflags))
		return (Choice) {0};
	sharded = need_of_sharded_tables(query, notes, eflags);
	if (ships_rows_first(query, notes, sharded))
		sharded = need_of_sharded_tables(query, notes, eflags);
	need = need_of_other_tables(query);
	need = Max(need, sharded);
	if (need >= NEEDS_OTHERS_PERHAPS)
		shard_check_cascade_order(query->plannedstmt, true);
	if (need >= NEEDS_OTHERS_PERHAPS && start_with_others(query, eflags, notes->subquery, need == NEEDS_OTHERS_PERHAPS, wanted))
		return (Choice) {.is_started = true};
	/* A query that also needs another shard's table must stay free to be gathered. */
	override_variable(proven_local, sharded == NEEDS_NOTHING && need != NEEDS_OTHERS ? query : NULL);
	return (Choice) {.notes = notes, .relies_on_pins = need <= NEEDS_TRUST, .is_proven = sharded == NEEDS_NOTHING};
}

/* The query has started on this shard.  Makes it fail if the reasons for that choice cease to hold while it runs. */
void
shard_watch_choice(QueryDesc *query, Choice choice)
{
	RangeTblEntry *notes = choice.notes;

	if (likely(notes == NULL))
		return;
	restore_variable(proven_local);
	if (lthird_int(notes->coltypmods) && notes_of(query->plannedstmt) != NULL)
		shard_require_rows_to_stay(query->estate);
	if (llast_int(notes->coltypmods) && choice.relies_on_pins && notes_of(query->plannedstmt) != NULL && !shard_has_all_keys())
		shard_watch_pins(notes->values_lists, query, choice.is_proven);
}

/* Another query starts.  One that was postponed and has never run may have had the same address. */
void
shard_forget_postponed_call(void)
{
	postponed.query = NULL;
}

/* If the query's call has waited for the number of rows to fetch, this ends its placeholder and has "start" start it again. */
void
shard_start_postponed_call(QueryDesc *query, uint64 count, void (*start) (QueryDesc *, int, uint64))
{
	MemoryContext old;

	if (likely(query != postponed.query))
		return;
	old = MemoryContextSwitchTo(MemoryContextGetParent(query->estate->es_query_cxt));
	postponed.query = NULL;
	standard_ExecutorFinish(query);
	standard_ExecutorEnd(query);
	query->plannedstmt = postponed.plan;
	start(query, postponed.eflags, count);
	MemoryContextSwitchTo(old);
}

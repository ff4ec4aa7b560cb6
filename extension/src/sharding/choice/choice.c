/*-------------------------------------------------------------------------
 *
 * choice.c
 *	  Choose where a function's query runs.
 *
 * The choice is made each time that the query starts, because it depends on the
 * values of the function's variables.  This file collects the facts, lets
 * locality/decision.c decide, and starts the query in that way.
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

#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "rewrite/rewriteHandler.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"
#include "sharding/ddl/ddl.h"
#include "sharding/far/far.h"
#include "sharding/gateway/gateway.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"
#include "sharding/triggers/triggers.h"

/*
 * The name of both entries.  "subquery" is the query for other shards, or NULL.  In a
 * plan, "values_lists" and "coltypes" have the lists of its QueryPins, and "coltypmods" has
 * the numbers below.
 */
#define NOTES_ENTRY		"quorate: for a call"

enum
{
	NOTE_READS, NOTE_INSERTS_UNPINNED, NOTE_COMPUTES_KEYS, NOTE_HAS_HIDDEN_VALUES, NOTE_JOINS_WRITTEN_ROWS, NOTE_NEEDS_ROWS_TO_STAY,
	NOTE_MAY_CHANGE_CONTEXT, NOTE_USES_LINKS
};

/* The query that has just started with a placeholder, and what it needs to start again */
static struct
{
	QueryDesc  *query;
	PlannedStmt *plan;
	int			eflags;
}			postponed;

static bool
is_of_function(const char *text)
{
	return !shard_in_own_code && !shard_is_clients_text(text) && !shard_is_rest(text != NULL ? text : "");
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

		return rows.kind == ROWS_SHARDED || rows.kind == ROWS_NONE || shard_is_elsewhere(&rows) || (rows.kind == ROWS_REFERENCE && *with_copies);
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
	RangeTblEntry *notes = shard_new_note(NOTES_ENTRY);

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
	if (unlikely(shard_known) && query->commandType != CMD_UTILITY && writes(query) && shard_gateway_has_calls() &&
		is_of_function(text) && !shard_is_defining() && may_need_others((Node *) query, &(bool) {false}))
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
	QueryPins	found;

	/* Without calls, as in a parallel worker, the pins still show whether a helper of declared code must be refused. */
	if (likely(!shard_known) || (!shard_gateway_has_calls() && shard_gateway_map[0] == '\0') || !is_of_function(text))
		return NULL;
	source = writes(query) ? take_unrewritten(query) : NULL;
	if (!may_need_others((Node *) query, &(bool) {false}))
		return NULL;
	if (!writes(query))
		source = copyObject(query);
	else if (source == NULL && text != NULL && text[0] == '\0')
		source = find_in_stored_body(query);
	found = shard_find_pins(query);
	notes = make_notes(query->querySource == QSRC_ORIGINAL ? source : NULL);
	notes->values_lists = found.values;
	notes->coltypes = found.tables;
	notes->coltypmods = list_concat(list_make4_int(found.pins.reads, found.pins.inserts_unpinned, found.pins.computes_keys, found.pins.has_hidden_values),
									list_make4_int(found.joins_written_rows, found.needs_rows_to_stay,
												   found.values != NIL && shard_may_change_context(query), found.pins.uses_links));
	return notes;
}

/* If calls were switched off between parse analysis and planning, the plan has an entry without pins. */
static RangeTblEntry *
notes_of(PlannedStmt *plan)
{
	RangeTblEntry *notes = shard_note_in(plan, NOTES_ENTRY);

	return notes != NULL && notes->coltypmods != NIL ? notes : NULL;
}

/* Reads what the planner has noted.  The plan may have got further tables, from a function that was inlined. */
static QueryPins
pins_in(RangeTblEntry *notes, PlannedStmt *plan)
{
	List	   *numbers = notes->coltypmods;
	QueryPins	found = {.values = notes->values_lists,.tables = notes->coltypes};

	found.pins = (Pins) {found.tables != NIL, list_nth_int(numbers, NOTE_READS), list_nth_int(numbers, NOTE_INSERTS_UNPINNED),
		list_nth_int(numbers, NOTE_COMPUTES_KEYS), list_nth_int(numbers, NOTE_HAS_HIDDEN_VALUES), list_nth_int(numbers, NOTE_USES_LINKS)};
	found.joins_written_rows = list_nth_int(numbers, NOTE_JOINS_WRITTEN_ROWS);
	found.needs_rows_to_stay = list_nth_int(numbers, NOTE_NEEDS_ROWS_TO_STAY);
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (shard_rows_of(table->relid).kind != ROWS_SHARDED || list_member_oid(found.tables, table->relid))
			continue;
		found.pins.reads = REACH_ANY;
		found.tables = lcons_oid(table->relid, list_copy(found.tables));
	}
	return found;
}

/*
 * The facts
 */

static void
note_tables(Facts *facts, QueryDesc *query, List *sharded)
{
	PlannedStmt *plan = query->plannedstmt;
	RTEPermissionInfo *relayed = shard_relayed_target(query);

	foreach_oid(table, facts->may_read_own_rows ? sharded : NIL)
	{
		facts->has_null_keys |= shard_key_may_be_null(table);
		facts->has_far_keys |= shard_is_in_far_key(table);
	}
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		Rows		rows = shard_rows_of(table->relid);
		bool		is_relayed = table == relayed || (relayed != NULL && table == shard_excluded_of(plan));

		facts->needs_other_shard |= (shard_is_elsewhere(&rows) && !is_relayed) || (rows.kind == ROWS_REFERENCE && shard_is_written(table));
		facts->relays_in_block |= shard_is_elsewhere(&rows) && is_relayed && shard_is_in_exception_block();
	}
	facts->needs_other_shard |= shard_locks_copies(plan) && (!this_shard.is_home || shard_runs_for_key(true));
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

static void
note_ways(Facts *facts, QueryDesc *query, int eflags)
{
	PlannedStmt *plan = query->plannedstmt;

	facts->is_plain_read = plan->commandType == CMD_SELECT && !plan->hasModifyingCTE && !locks_rows(plan);
	facts->may_try = ActivePortal != NULL && (!IsolationUsesXactSnapshot() || shard_shares_transaction_snapshot());
	facts->may_call = shard_may_call() && !shard_is_in_call;
	facts->may_gather = shard_gathers_in_functions;
	if (!facts->is_plain_read)
		return;
	facts->is_gathered_anyway = shard_would_gather(query, eflags);
	facts->has_own_snapshot = has_own_snapshot();
	facts->must_keep_snapshot = !IsolationUsesXactSnapshot() && query->snapshot != NULL && has_token(query->snapshot, TOKEN_SHARED | TOKEN_READ);
}

/* A call can't use a table that the client's statement has yet to write on other shards. */
static bool
has_unfinished_table(List *tables)
{
	WrittenTables *written = &shard_written_tables;

	for (int i = 0; i < Min(written->count, MAX_WRITTEN_TABLES); i++)
	{
		if (list_member_oid(tables, written->tables[i]))
			return shard_part_in(debug_query_string).is_marked;
	}
	return false;
}

/* Also finds out where the pins lead. */
static Facts
facts_about(QueryDesc *query, int eflags, QueryPins *found, Query *source)
{
	Facts		facts = {
		.has_all_keys = shard_has_all_keys(),
		.has_calls = shard_gateway_has_calls(),
		.may_read_own_rows = shard_may_read_own_rows(),
		.may_insert_own_rows = !found->pins.inserts_unpinned || shard_may_insert_own_rows(),
		.is_watched = shard_reads_by_promise(query, eflags),
		.has_shipped_rows = shard_has_shipped_rows(),
		.has_crossing_rows = shard_has_crossing(),
		.may_have_parted_rows = shard_may_have_parted_rows(),
		.may_await_cascaded_rows = shard_may_await_cascaded_rows(),
		.has_text = source != NULL,
	};

	facts.row_is_leaving = facts.may_read_own_rows && shard_is_row_leaving() && !has_unfinished_table(found->tables);
	facts.is_helper = facts.is_watched && shard_is_in_helper();
	note_tables(&facts, query, found->tables);
	note_ways(&facts, query, eflags);
	if (!facts.has_all_keys)
		found->pins.values = shard_locate_pins(found->values, query, !shard_trusts_code(&facts));
	return facts;
}

/* A helper's plan may have a limit that its conditions don't show. */
static PlanLimit
limit_of_plan(QueryDesc *query, Pins *pins, Facts *facts)
{
	bool		is_unlimited = pins->reads == REACH_ANY || pins->values.premise_is_true;

	return is_unlimited && facts->is_helper && !facts->has_all_keys && !facts->is_gathered_anyway ? shard_limit_of_plan(query) : LIMIT_NONE;
}

static Decision
decide_as_limited(Pins *pins, Facts *facts)
{
	pins->reads = REACH_LIMITED;
	pins->values.premise_is_true = false;
	return shard_decide(pins, facts);
}

/*
 * Acting on the decision
 */

/*
 * A running statement may have given rows other keys, and not yet have shipped them.  Only a query that stays here finds
 * them, and not if it goes from their ids to other rows by the key.
 */
static bool
ships_rows_first(QueryDesc *query, QueryPins *found, Need need)
{
	bool		may_miss = need >= NEEDS_OTHERS_PERHAPS ||
		(need == NEEDS_NOTHING && list_length(query->plannedstmt->permInfos) > 1 && shard_has_pin_by_id(found->values));

	if (!may_miss || query->snapshot == NULL || !query->snapshot->copied || !shard_may_call() || shard_is_in_call ||
		!shard_ship_early(found->tables, query->snapshot))
		return false;
	/* The query must not find them here as well. */
	query->snapshot->curcid = GetCurrentCommandId(false);
	return true;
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
	Node	   *limit = (Node *) shard_make_bigint(wanted);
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

/* Returns false if that way is closed, which it adds to the facts. */
static bool
start_with_others(QueryDesc *query, int eflags, StartPlan start, Query *source, uint64 wanted, Decision decision, Facts *facts)
{
	PlannedStmt *own = query->plannedstmt;
	bool		is_optional = decision.reason == REASON_DOUBT;

	if (decision.way == WAY_GATHER)
	{
		facts->gathering_has_failed = !shard_start_gathering(query, eflags, start, source, is_optional);
		return !facts->gathering_has_failed;
	}
	if (facts->is_plain_read && !facts->has_own_snapshot)
		shard_check_not_behind_call(query, false);
	facts->call_has_failed = !start_called(query, eflags, source, is_optional, wanted);
	if (!facts->call_has_failed)
		shard_note_called_query(own);
	return !facts->call_has_failed;
}

/* Code that all shards run must do the same on each.  But a trigger of a sharded table runs only where its row is. */
static bool
has_choice(QueryDesc *query, int eflags)
{
	return shard_nested != NESTED_ALLOW && (!shard_everywhere || shard_is_in_sharded_trigger()) &&
		(eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && !shard_is_for_foreign_key(query, eflags) &&
		shard_gateway_has_calls() && is_of_function(query->sourceText) && is_shard();
}

/* Without calls there is no choice, but such a query may have to be refused. */
static bool
may_be_refused(QueryDesc *query, int eflags, RangeTblEntry *notes)
{
	bool		escapes_scans = list_nth_int(notes->coltypmods, NOTE_HAS_HIDDEN_VALUES) || list_nth_int(notes->coltypmods, NOTE_JOINS_WRITTEN_ROWS);

	return (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && (shard_is_in_helper() || (escapes_scans && !shard_gateway_has_calls())) &&
		shard_reads_by_promise(query, eflags);
}

/*
 * Decides where a query runs.  If it needs other shards, this starts it as a call or as a gathered query.
 * Otherwise the caller starts it, and passes the result to shard_watch_choice().  "wanted" is the
 * number of rows that will be fetched: 0 for all, or WANTED_UNKNOWN.
 */
Choice
shard_choose_place(QueryDesc *query, int eflags, StartPlan start, uint64 wanted)
{
	RangeTblEntry *notes = unlikely(shard_known) ? notes_of(query->plannedstmt) : NULL;
	QueryPins	found;
	Facts		facts;
	Decision	decision;
	PlanLimit	limit;

	if (unlikely(shard_known) && !shard_is_for_foreign_key(query, eflags))
	{
		shard_check_unfinished(query->plannedstmt);
		shard_check_outdated(query->plannedstmt);
	}
	if (unlikely(shard_hidden_tables[0] != '\0') && shard_known && has_choice(query, eflags))
		shard_check_hidden_tables(query->sourceText, query->plannedstmt);
	if (unlikely(shard_known) && shard_cascades_of_callers() != NIL && has_choice(query, eflags))
		shard_check_cascade_order(query->plannedstmt, false);
	if (likely(notes == NULL) || !(has_choice(query, eflags) || may_be_refused(query, eflags, notes)))
		return (Choice) {0};
	found = pins_in(notes, query->plannedstmt);
	facts = facts_about(query, eflags, &found, notes->subquery);
	decision = shard_decide(&found.pins, &facts);
	if (ships_rows_first(query, &found, decision.need_of_rows))
	{
		facts = facts_about(query, eflags, &found, notes->subquery);
		decision = shard_decide(&found.pins, &facts);
	}
	limit = limit_of_plan(query, &found.pins, &facts);
	if (limit == LIMIT_OWN_KEYS)
		decision = decide_as_limited(&found.pins, &facts);
	if (facts.has_calls && decision.need >= NEEDS_OTHERS_PERHAPS)
		shard_check_cascade_order(query->plannedstmt, true);
	while (decision.way == WAY_CALL || (decision.way == WAY_GATHER && !facts.is_gathered_anyway))
	{
		if (start_with_others(query, eflags, start, notes->subquery, wanted, decision, &facts))
			return (Choice) {.is_started = true};
		decision = shard_decide(&found.pins, &facts);
	}
	/* The checks of scans may refuse what other shards can answer, so they are the last resort. */
	if (limit == LIMIT_CHECKED)
		decision = decide_as_limited(&found.pins, &facts);
	override_variable(shard_proven_local, decision.reason == REASON_PROOF ? query : NULL);
	return (Choice) {.notes = notes,.is_refused = decision.way == WAY_REFUSE,.reason = decision.reason};
}

/* If only its plan has limited a helper's write, the pins don't show what that joins. */
static bool
may_join_written_rows(QueryPins *found, PlannedStmt *plan)
{
	return found->joins_written_rows ||
		(found->pins.reads == REACH_ANY && (plan->hasReturning || plan->hasModifyingCTE) && plan->subplans != NIL && shard_is_in_helper());
}

/*
 * The query has started on this shard.  A refusal comes only now, because PostgreSQL's own errors and an outdated map
 * come first.  Otherwise this makes the query fail if the reasons for the choice cease to hold while it runs.
 */
void
shard_watch_choice(QueryDesc *query, Choice choice)
{
	RangeTblEntry *notes = choice.notes;
	Reason		reason = choice.reason;
	QueryPins	found;

	if (likely(notes == NULL))
		return;
	restore_variable(shard_proven_local);
	if (notes_of(query->plannedstmt) == NULL)
		return;
	found = pins_in(notes, query->plannedstmt);
	if (choice.is_refused)
		shard_refuse_promise(reason, linitial_oid(found.tables));
	if (found.needs_rows_to_stay || (reason == REASON_NO_OTHER_WAY && may_join_written_rows(&found, query->plannedstmt)))
		shard_require_rows_to_stay(query->estate);
	if ((reason == REASON_PROOF || reason == REASON_PROMISE) && !shard_has_all_keys())
		shard_watch_pins(&found, query, reason == REASON_PROOF, list_nth_int(notes->coltypmods, NOTE_MAY_CHANGE_CONTEXT));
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

/*-------------------------------------------------------------------------
 *
 * hooks.c
 *	  What happens to a statement on a shard, in order.
 *
 * This is the only file of the sharding code that installs PostgreSQL's hooks, apart
 * from those of index scans, which transaction/scans.c sets only while it needs them.
 * It follows a query from the parser to the end of the executor, and then a
 * utility statement.  commit.c does the same for the end of a transaction, and
 * orders.c for a gateway's orders.
 *
 * A database without shards skips the stages, unless a comment says "in any
 * database".  "shard_possible" is false once the database is known to be no shard.
 * While it is true, a stage asks is_shard(), or uses its last answer, "shard_known".
 *
 * A stage may override a variable of its own file for the code that runs inside
 * the statement (state/overrides.c).  The function here that calls such a stage
 * undoes the overrides when it ends, also by an error.
 *
 * quorate.c shows which hooks of the other parts wrap these.  All of these
 * run inside workflows/act_as.c, and so with the role that it has chosen.
 *
 * Runs in any backend.  Locks: those of the stages.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "catalog/objectaccess.h"
#include "commands/explain.h"
#include "executor/executor.h"
#include "optimizer/planner.h"
#include "parser/analyze.h"
#include "tcop/utility.h"
#include "utils/snapmgr.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/far/far.h"
#include "sharding/guards/guards.h"
#include "sharding/hooks.h"
#include "sharding/locality/locality.h"
#include "sharding/numbers/numbers.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/sequences/sequences.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/statistics/statistics.h"
#include "sharding/transaction/transaction.h"
#include "sharding/triggers/triggers.h"
#include "sharding/unique/unique.h"
#include "workflows/workflows.h"

static post_parse_analyze_hook_type next_analyze;
static planner_hook_type next_planner;
static ExecutorStart_hook_type next_start;
static ExecutorCheckPerms_hook_type next_check_permissions;
static ExecutorRun_hook_type next_run;
static ExecutorFinish_hook_type next_finish;
static ExecutorEnd_hook_type next_end;
static explain_per_plan_hook_type next_explain;
static ProcessUtility_hook_type next_utility;
static object_access_hook_type next_access;
static object_access_hook_type_str next_access_by_name;
static needs_fmgr_hook_type next_needs_fmgr;
static fmgr_hook_type next_fmgr;

/*
 * Parsing and planning
 */

static void
after_analysis(ParseState *parser, Query *query, JumbleState *jumble)
{
	if (next_analyze != NULL)
		next_analyze(parser, query, jumble);
	if (likely(!shard_possible))
		return;
	shard_check_parsed_locks(query);
	/* Parameters are checked against their domains before the executor starts. */
	if (is_shard())
		shard_redirect_domain_calls();
	shard_keep_unrewritten(query, parser->p_sourcetext);
}

/* Replaces what one shard would answer differently than one server. */
static Query *
rewrite_for_shard(Query *query, const char *text)
{
	query = shard_redirect_sequences(query);
	/* It notes only the draws that the previous stage has left alone. */
	shard_note_draws_of(query);
	(void) shard_substitute_calls((Node *) query);
	shard_redirect_sizes(query);
	shard_redirect_statistics(query);
	query = shard_with_stand_ins(query, text);
	shard_redirect_notify(query, text);
	return query;
}

static PlannedStmt *
plan_on_shard(Query *query, const char *text, int options, ParamListInfo params)
{
	RangeTblEntry *for_choice;
	RangeTblEntry *for_forwarding;
	RangeTblEntry *for_gathering = NULL;
	RangeTblEntry *premises;
	bool		will_gather = false;
	PlannedStmt *plan;

	/* These keep the query for other shards, so they must see it before any stage changes it. */
	for_choice = shard_notes_for_choice(query, text);
	for_forwarding = shard_text_for_forwarding(query, text, params);
	if (shard_known)
	{
		shard_check_ids(query);
		shard_check_inlined_functions(query, text);
		for_gathering = shard_text_for_gathering(query, text, params);
		will_gather = !shard_in_own_code && shard_calls_gathering_function(query);
		shard_note_planning();
	}

	/* A rest must be split as its pieces were, and so before the rewrites. */
	options = shard_rewrite_rest(query, text, options);
	premises = shard_premises_of_route(query, text);
	if (is_shard())
		query = rewrite_for_shard(query, text);

	plan = next_planner(query, text, options, params);

	shard_attach_note(plan, premises);
	shard_attach_note(plan, for_gathering);
	shard_attach_note(plan, for_forwarding);
	shard_attach_note(plan, for_choice);
	if (will_gather)
		shard_expect_gathering(plan);
	return plan;
}

static PlannedStmt *
plan_query(Query *query, const char *text, int options, ParamListInfo params)
{
	PlannedStmt *plan;

	if (likely(!shard_possible))
		return next_planner(query, text, options, params);
	undoing_overrides(plan = plan_on_shard(query, text, options, params));
	return plan;
}

/*
 * The start of a query has three steps: choose where it runs, give its plan
 * a snapshot and staged rows, and start that plan under the guards.
 */

/* The third step, in any database */
static void
start_guarded(QueryDesc *query, int eflags)
{
	/* It may wait for a switchover, so the guards look at the map afterwards. */
	quorate_before_query(query, eflags);
	if (is_shard())
	{
		shard_enter_block(query->sourceText, query);
		shard_check_plan(query, eflags);
		shard_check_catalog_query(query, eflags);
		shard_check_moved_plan(query);
		shard_check_shared_plan(query);
	}

	next_start(query, eflags);

	if (is_shard())
	{
		shard_prepare_guards(query->estate);
		shard_watch_new_keys(query->estate);
		shard_watch_copies(query);
		shard_watch_keys(query, eflags);
		shard_watch_links(query);
		shard_watch_parents(query->estate, query->estate->es_opened_result_relations);
		shard_watch_conflicts(query);
		shard_watch_policies(query);
		shard_watch_far_action(query);
	}
	shard_await_parts_in_scans(query, eflags);
	shard_exclude_later_commits(query, eflags);
}

/* The second step.  calls/functions.c enters here with the rest of a query that it has gathered. */
static void
start_plan(QueryDesc *query, int eflags)
{
	bool		is_try = shard_is_try(query);

	/* A rest gets the snapshot of its pieces, which the guards must see. */
	struct Staging *staging = is_try ? NULL : shard_prepare_rest(query);

	if (staging == NULL && shard_known)
		shard_see_commits_in_plan(query);
	if (is_try && shard_misses_try(query))
		eflags |= EXEC_FLAG_EXPLAIN_ONLY;
	shard_redirect_stored_calls(query);

	start_guarded(query, eflags);

	if (staging != NULL)
	{
		shard_watch_rest(query, eflags, staging);
		shard_lock_when_fetched(query);
	}
	else if (shard_known && query->operation == CMD_INSERT)
		shard_watch_share(query, shard_keep_first_rows);
	if (shard_known && query->operation != CMD_SELECT)
		shard_continue_command(query);
	if (shard_known && (query->operation != CMD_SELECT || query->plannedstmt->hasModifyingCTE))
		shard_note_statement(query);
}

/* The first step.  A call replaces the whole plan, so the choice comes first, and no other stage sees that query. */
static void
start_chosen(QueryDesc *query, int eflags, uint64 wanted)
{
	Choice		choice = shard_choose_place(query, eflags, start_plan, wanted);
	int			relay;

	if (choice.is_started)
		return;
	relay = shard_prepare_relay(query);
	/* The other shards must have caught up before a gathered query asks them. */
	shard_catch_up_with_block();

	if (!shard_known || !shard_start_if_gathered(query, eflags, start_plan))
	{
		if (shard_known)
			shard_share_snapshot_for(query, eflags);
		start_plan(query, eflags);
	}

	shard_forward_write(query, eflags);
	if (relay != 0)
		shard_relay_insert(query, relay, shard_insert_at_once);
	shard_watch_choice(query, choice);
}

static void
start_query(QueryDesc *query, int eflags)
{
	if (likely(!shard_possible))
		start_guarded(query, eflags);
	else
	{
		shard_forget_postponed_call();
		if (shard_known)
			shard_watch_traces(NULL);
		undoing_overrides(start_chosen(query, eflags, WANTED_UNKNOWN));
	}
}

/* This hook sees COPY as well as plans. */
static bool
check_permissions(List *range_table, List *permissions, bool may_raise)
{
	if (unlikely(shard_known))
		shard_note_ordered_write(permissions);
	return next_check_permissions == NULL || next_check_permissions(range_table, permissions, may_raise);
}

/*
 * The run of a query, and its end
 */

/*
 * After each run of a query, and again after its AFTER triggers, in any database.  The
 * stages act only if the query is the client's, and so deal with all that its functions have left.
 */
static void
report_to_gateway(QueryDesc *query)
{
	/* First, because nothing may be sent for a statement that fails. */
	shard_raise_refusal_of(query);
	shard_keep_session_locks(query->sourceText);
	/* It sends the last values of sequences, the changes to reference tables, the relays, and then the errands. */
	shard_send_errands(query->sourceText);
	shard_tell_opening(query->sourceText);
}

/* The executor's run, with the notes that hold only during it */
static void
run_plan(RUN_PARAMETERS)
{
	int			overrides = shard_count_overrides();

	PG_TRY();
	{
		bool		begins_sample;

		shard_note_running_query(query);
		begins_sample = shard_begin_sample();
		next_run(RUN_ARGUMENTS);
		if (shard_sample != NULL && !IsParallelWorker())
			shard_add_to_sample(query, begins_sample);
	}
	PG_CATCH();
	{
		shard_undo_overrides(overrides);
		shard_note_workers_refusal(query);
		PG_RE_THROW();
	}
	PG_END_TRY();
	shard_undo_overrides(overrides);
}

static void
run_on_shard(RUN_PARAMETERS)
{
	bool		has_pushed;

	/* These two may start the query again, so the others come after them. */
	shard_start_postponed_call(query, count, start_chosen);
	shard_before_fetch(query);
	shard_expect_fetch(query, count);
	has_pushed = shard_enter_rest(query, count);

	(shard_known ? run_plan : next_run) (RUN_ARGUMENTS);

	report_to_gateway(query);
	if (has_pushed)
		PopActiveSnapshot();
	shard_announce_deferred_of(query);
}

/* Its portal runs it like any query.  See locality/tries.c. */
static bool
has_missed(QueryDesc *query)
{
	return unlikely((query->estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0);
}

static void
run_query(RUN_PARAMETERS)
{
	if (has_missed(query))
		return;
	if (likely(!shard_possible))
	{
		next_run(RUN_ARGUMENTS);
		report_to_gateway(query);
	}
	else
		undoing_overrides(run_on_shard(RUN_ARGUMENTS));
}

/* The end of a statement: its AFTER triggers, then shipping, relays, probes and far keys. */
static void
finish_on_shard(QueryDesc *query)
{
	bool		writes = query->operation != CMD_SELECT || query->plannedstmt->hasModifyingCTE;

	/* The action of a foreign key leaves its triggers to the query that has caused it. */
	bool		fires_triggers = (query->estate->es_top_eflags & EXEC_FLAG_SKIP_TRIGGERS) == 0;
	uint64		first_far_batch = fires_triggers ? shard_begin_far_keys(query) : 0;
	bool		has_later_levels = false;
	int			overrides;

	if (writes)
		shard_begin_collecting(query->estate);
	overrides = shard_count_overrides();
	if (writes)
	{
		shard_note_finishing_command(query, shard_forwards_write(query, query->estate->es_top_eflags));
		shard_pack_changed_rows(query);
		if (fires_triggers)
			shard_begin_level(query, first_far_batch);
		else
			shard_note_action(query);
	}

	/* The AFTER triggers collect unique values, and queue relays and the work of far keys.  Or they are kept, to wait for other shards. */
	next_finish(query);
	if (writes)
		shard_note_assigned_columns(query->estate);

	/*
	 * 1. Shipping comes first, because it adds to the relays and the probes.  The action of a
	 * foreign key leaves its rows to the query that has caused it, so that they arrive with their parents.
	 */
	if (writes && fires_triggers)
	{
		shard_send_outbox();
		has_later_levels = shard_end_level();
	}
	shard_undo_overrides(overrides);

	/* 2. Relays, and the other messages to the gateway */
	report_to_gateway(query);

	/* 3. Probes for unique values */
	if (writes)
		shard_probe_collected(query->operation != CMD_INSERT || query->plannedstmt->hasModifyingCTE);

	/* 4. Far keys come last, because they must find the statement's rows on their new shards. */
	if (fires_triggers)
		shard_settle_far_keys(query, first_far_batch, has_later_levels);
}

static void
finish_query(QueryDesc *query)
{
	if (has_missed(query))
		return;
	if (likely(!shard_known))
	{
		next_finish(query);
		report_to_gateway(query);
	}
	else
		undoing_overrides(finish_on_shard(query));
}

static void
end_query(QueryDesc *query)
{
	if (unlikely(shard_possible))
	{
		shard_judge_triggers_test(query);
		shard_note_late_id();
	}
	next_end(query);
}

static void
explain_plan(PlannedStmt *plan, IntoClause *into, ExplainState *state, const char *text,
			 ParamListInfo params, QueryEnvironment *environment)
{
	if (next_explain != NULL)
		next_explain(plan, into, state, text, params, environment);
	if (unlikely(shard_possible))
		shard_explain_pieces(plan, state);
}

/*
 * Utility statements
 */

#define UTILITY_PARAMETERS \
	PlannedStmt *plan, const char *text, bool is_read_only, ProcessUtilityContext context, \
	ParamListInfo params, QueryEnvironment *environment, DestReceiver *receiver, QueryCompletion *completion
#define UTILITY_ARGUMENTS	plan, text, is_read_only, context, params, environment, receiver, completion

/* In any database, because roles, databases and the names of prepared transactions belong to the whole server. */
static void
run_guarded_utility(UTILITY_PARAMETERS)
{
	bool		ends_or_begins = IsA(plan->utilityStmt, TransactionStmt);
	bool		is_control = ends_or_begins || IsA(plan->utilityStmt, VariableSetStmt);

	/* These orders come between a client's transactions, so they are neither held nor noted. */
	if (is_control && context == PROCESS_UTILITY_TOPLEVEL &&
		(shard_take_earlier_commits(plan->utilityStmt) || quorate_take_startup(plan->utilityStmt)))
		return;
	quorate_before_utility(plan->utilityStmt);
	if (unlikely(shard_gateway_key_hash[0] != '\0'))
		shard_check_shared_objects(plan->utilityStmt);
	/* It ends other sessions, so it follows the checks. */
	quorate_make_observers_leave(plan->utilityStmt);
	if (ends_or_begins)
	{
		shard_check_branch(castNode(TransactionStmt, plan->utilityStmt));
		plan = shard_before_control(plan);
	}

	/* ddl/statements.c decides by the kind of statement whether and how it runs. */
	if (!ends_or_begins && is_shard())
		shard_run_utility(next_utility, (CopyStages) {shard_check_copy, shard_watch_copy}, UTILITY_ARGUMENTS);
	else
		next_utility(UTILITY_ARGUMENTS);

	if (IsA(plan->utilityStmt, CreatedbStmt))
		shard_mark_copy((CreatedbStmt *) plan->utilityStmt);
	quorate_note_utility_done(plan->utilityStmt);
	if ((is_control || IsA(plan->utilityStmt, LockStmt)) && context == PROCESS_UTILITY_TOPLEVEL && shard_after_utility(plan->utilityStmt))
		shard_run_order(shard_stamp_order);
}

static void
run_utility_on_shard(UTILITY_PARAMETERS)
{
	Node	   *statement = plan->utilityStmt;

	/* COPY and SET CONSTRAINTS fire triggers, and so does a gateway's order to run the deferred ones. */
	bool		fires_triggers = IsA(statement, CopyStmt) || IsA(statement, ConstraintsSetStmt) || IsA(statement, VariableSetStmt);
	bool		is_twins;
	bool		hides_substitutes;
	int			overrides;

	context = shard_utility_context(plan, context);
	if (shard_known)
		shard_watch_traces(statement);
	is_twins = shard_begin_twins_statement(statement, context);
	if (fires_triggers)
		shard_begin_collecting(NULL);
	plan = shard_redirect_utility_calls(plan);
	overrides = shard_count_overrides();
	hides_substitutes = shard_hide_substitutes_from(statement);

	run_guarded_utility(UTILITY_ARGUMENTS);

	shard_undo_overrides(overrides);
	if (hides_substitutes)
		shard_drop_borrowed_defaults(statement);
	if (fires_triggers)
		shard_probe_collected(false);
	if (is_twins)
		shard_end_twins_statement(statement);
}

static void
run_utility(UTILITY_PARAMETERS)
{
	/* The session that fills a shard's twin sees no shard, but needs its stage. */
	if (likely(!shard_possible && !shard_as_plain))
		run_guarded_utility(UTILITY_ARGUMENTS);
	else
		undoing_overrides(run_utility_on_shard(UTILITY_ARGUMENTS));
}

/*
 * Objects and functions that a statement uses.  These hooks run in any database.
 */

static void
access_object(ObjectAccessType access, Oid catalog, Oid object, int part, void *argument)
{
	/* First, because the other stages may access functions themselves. */
	bool		is_original = shard_take_original_check();

	shard_note_triggers_set_config(access, object);
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
	/* A call over the fast path may be the session's first request. */
	if (unlikely(shard_known) || (access == OAT_FUNCTION_EXECUTE && is_shard()))
		shard_note_access(access, catalog, object, part, argument);
	if (unlikely(shard_known) && access == OAT_FUNCTION_EXECUTE)
		shard_check_number_call(object, is_original);
	shard_note_twins_object(access, catalog, object, part);
}

static void
access_by_name(ObjectAccessType access, Oid catalog, const char *name, int part, void *argument)
{
	shard_note_triggers_set(access, catalog);
	if (next_access_by_name != NULL)
		next_access_by_name(access, catalog, name, part, argument);
}

/* True makes PostgreSQL call watch_function(), and keeps the planner from inlining the function. */
static bool
needs_watching(Oid function)
{
	/* The first stage must hear of every lookup, because it may be waiting for the next one. */
	return shard_must_watch(function) || (next_needs_fmgr != NULL && next_needs_fmgr(function)) || shard_must_not_inline(function);
}

/* Each of these may stand in for the function's code, so the later ones run around the earlier ones. */
static void
watch_function(FmgrHookEventType event, FmgrInfo *function, Datum *private)
{
	if (next_fmgr != NULL)
		next_fmgr(event, function, private);
	shard_watch_trigger(event, function);
	shard_watch_call(event, function);
}

/* It has a function of its own, because quorate.c gives it another place among the hooks of the other parts. */
void
shard_install_utility_hook(void)
{
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = run_utility;
}

/* Installs all other hooks.  Call it once, when the library is loaded. */
void
shard_install_hooks(void)
{
	next_analyze = post_parse_analyze_hook;
	post_parse_analyze_hook = after_analysis;
	next_planner = planner_hook ? planner_hook : standard_planner;
	planner_hook = plan_query;
	next_start = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = start_query;
	next_check_permissions = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_permissions;
	next_run = ExecutorRun_hook ? ExecutorRun_hook : standard_ExecutorRun;
	ExecutorRun_hook = run_query;
	next_finish = ExecutorFinish_hook ? ExecutorFinish_hook : standard_ExecutorFinish;
	ExecutorFinish_hook = finish_query;
	next_end = ExecutorEnd_hook ? ExecutorEnd_hook : standard_ExecutorEnd;
	ExecutorEnd_hook = end_query;
	next_explain = explain_per_plan_hook;
	explain_per_plan_hook = explain_plan;
	next_access = object_access_hook;
	object_access_hook = access_object;
	next_access_by_name = object_access_hook_str;
	object_access_hook_str = access_by_name;
	next_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_watching;
	next_fmgr = fmgr_hook;
	fmgr_hook = watch_function;
	/* In any database, because the copy of a shard must not validate its foreign keys. */
	ri_hooks = &shard_foreign_key_hooks;
	shard_watch_decoders();
}

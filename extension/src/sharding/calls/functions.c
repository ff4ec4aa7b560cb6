/*-------------------------------------------------------------------------
 *
 * functions.c
 *	  A function's SELECT that needs the rows of all shards.
 *
 * A gateway doesn't see such a query.  So the planner keeps its text in the
 * plan, and when the plan is to start, this shard becomes its gatherer:
 *
 *	1. It takes a snapshot, and sends the gateway the request that the other
 *	   shards are to get.  Then it runs its own pieces.
 *	2. The gateway asks the others.  Our connection is in the middle of a request,
 *	   so it hands their answer to quorate.deliver() on a second one.
 *	3. That backend puts it into a queue in dynamic shared memory (gateway/delivery.c).
 *	4. The plan of the rest takes the place of the function's plan.
 *
 * The other shards read in our context (session/context.c).  For a role that the session
 * can't take, the gateway must send the request in the envelope of a call (serve.c).
 * If calls are switched off, the query is left to the guards, which refuse it.
 *
 * A cursor is gathered when it is opened.  If it is fetched in a context that gives other
 * rows, it is gathered again with the same snapshot.  As on one server, its pieces then
 * start in the first context, which decides about rights and policies, and run in the second.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "lib/ilist.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parser.h"
#include "storage/dsm.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/pg_locale.h"
#include "utils/ruleutils.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"
#include "varatt.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

PG_FUNCTION_INFO_V1(quorate_sql_deliver);

#define MAX_TRIES		30

/*
 * The other shards get a query only when we have our snapshot, and they plan it before they take theirs.  If
 * that takes longer than a commit, they are late each time.  So after this many attempts, the snapshot is
 * shared by a query that needs no planning.
 */
#define TRIES_WITH_PLANS	2
#define SHARING_QUERY	"SELECT"

/* The plan's note that has the text.  If the query has money, its column is "lc_monetary". */
#define TEXT_ENTRY		"quorate: its text"

/* A query for the other shards */
typedef struct Question
{
	Delivery	delivery;
	ParamListInfo params;
	Keeping		keeping;
	bool		is_before_write;
} Question;

/* A gathered cursor that hasn't been fetched from.  In the memory of its executor. */
typedef struct Opened
{
	dlist_node	link;
	QueryDesc  *query;
	QueryDesc	own;			/* as the function has made it */
	int			eflags;
	StartPlan	start;
	const char *text;
	List	   *fetcher;		/* more items for ARGUMENT_SETTINGS, once it is gathered again */
	MemoryContextCallback at_end;
} Opened;

static dlist_head opened_cursors = DLIST_STATIC_INIT(opened_cursors);

/* The planner calls STABLE functions for its estimates, with the snapshot of whoever plans. */
static bool is_planning = false;

static void share_snapshot(Snapshot snapshot);

/* A parameter of a request for pieces may have a domain with a function.  The other shards are busy then. */
static bool
is_being_asked(void)
{
	return !shard_pieces_may_ask && (shard_is_in_call || (debug_query_string != NULL && strcmp(debug_query_string, PIECES_CALL) == 0));
}

static bool
is_functions_query(const char *text)
{
	return unlikely(shard_known) && !shard_in_own_code && !IsParallelWorker() && quorate_is_pooled() &&
		!shard_is_clients_text(text) && shard_is_gateways_session();
}

/* Without "standard_conforming_strings" the text would have other strings. */
static bool
can_ask(void)
{
	return shard_gathers_in_functions && (!shard_everywhere || shard_leads_block()) &&
		!is_being_asked() && !shard_is_after_writes && standard_conforming_strings;
}

static bool
may_ask(void)
{
	return shard_needs_all_rows() && can_ask();
}

/*
 * The text
 */

/*
 * Before planning: returns an entry for the plan with the text by which a function's query can be gathered, or NULL.
 * The plan itself stays that for one shard: a declared function may use it, too.
 * One without parameters may be cached, and then be used by a caller that may ask.
 */
RangeTblEntry *
shard_text_for_gathering(Query *query, const char *text, ParamListInfo params)
{
	RangeTblEntry *entry = NULL;

	if (is_functions_query(text) && (params == NULL || may_ask()) && query->commandType == CMD_SELECT &&
		shard_reads_rows((Node *) query, &(RowsKind) {ROWS_SHARDED}))
	{
		Query	   *copy = copyObject(query);

		copy->isReturn = false;
		if (!shard_prepare_for_text((Node *) copy, copy))
		{
			int			level = shard_write_exactly();

			entry = shard_new_note(TEXT_ENTRY);
			entry->eref->colnames = shard_sends_money((Node *) copy, NULL) ? list_make1(makeString(pstrdup(locale_monetary))) : NIL;
			entry->enrname = pg_get_querydef(copy, false);
			AtEOXact_GUC(true, level);
		}
	}
	return entry;
}

/* Until the hook returns, the queries that start are those of the planner's estimates. */
void
shard_note_planning(void)
{
	override_variable(is_planning, true);
}

static const char *
text_in(PlannedStmt *plan)
{
	RangeTblEntry *note = shard_note_in(plan, TEXT_ENTRY);

	return note != NULL ? note->enrname : NULL;
}

/*
 * Settings
 */

/* The gateway's own settings stay here. */
static bool
is_for_others(struct config_generic *setting)
{
	if (strncmp(setting->name, "quorate.", 8) == 0)
		return strcmp(setting->name, "quorate.push_down") == 0 || strcmp(setting->name, "quorate.snapshot") == 0;
	if (strcmp(setting->name, HIDDEN_TABLES_NAME) == 0)
		return !this_shard.is_home;
	return shard_is_plain_setting(setting) && pg_strncasecmp(setting->name, "quorate_fetch", 13) != 0;
}

/*
 * The other shards needn't be in the transaction, so they also get what the session has set
 * earlier.  After a procedure's COMMIT nothing shows what it has reset.
 */
static List *
own_items(void)
{
	List	   *items = shard_state_items();
	bool		has_committed = GetCurrentTransactionStartTimestamp() > quorate_request_time();
	const char *temporary = this_shard.is_home ? shard_own_temporary_tables() : NULL;

	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		bool		may_differ = setting->source == PGC_S_SESSION || setting->stack != NULL ||
			(has_committed && setting->context == PGC_USERSET);

		if (may_differ && is_for_others(setting))
			items = shard_add_item(items, setting->name, ShowGUCOption(setting, false), true);
	}
	return temporary != NULL ? shard_add_item(items, HIDDEN_TABLES_NAME, temporary, true) : items;
}

static void
add_text(ArrayBuildState *texts, const char *text)
{
	accumArrayResult(texts, CStringGetTextDatum(text), false, TEXTOID, CurrentMemoryContext);
}

/* The value of ARGUMENT_SETTINGS: the user, and then names and values. */
static Datum
own_settings(Keeping keeping, Snapshot snapshot, List *fetcher)
{
	ArrayBuildState *texts = initArrayResult(TEXTOID, CurrentMemoryContext, false);

	add_text(texts, GetUserNameFromId(GetUserId(), false));
	add_text(texts, KEEPING_NAME);
	add_text(texts, psprintf("%d", keeping));
	foreach_ptr(ContextItem, item, list_concat(shard_add_snapshot_command(own_items(), snapshot), fetcher))
	{
		add_text(texts, item->name);
		add_text(texts, item->value);
	}
	return makeArrayResult(texts, CurrentMemoryContext);
}

/*
 * Asking
 */

static void
set_parameter(ParamExternData *parameter, Oid type, Datum value, bool is_null)
{
	*parameter = (ParamExternData) {value, is_null, PARAM_FLAG_CONST, type};
}

/* Those of the query, and then the arguments of quorate.pieces().  A variable that it doesn't use has no type. */
static ParamListInfo
parameters_for(QueryDesc *query, const char *text, Keeping keeping, List *fetcher)
{
	ParamListInfo own = copyParamList(query->params);
	int			count = own != NULL ? own->numParams : 0;
	ParamListInfo all = makeParamList(count + ARGUMENT_COUNT);
	ParamExternData *arguments = &all->params[count];

	for (int i = 0; i < count; i++)
	{
		bool		is_used = OidIsValid(own->params[i].ptype) && shard_can_travel(own->params[i].ptype);

		set_parameter(&all->params[i], is_used ? own->params[i].ptype : TEXTOID, own->params[i].value,
					  !is_used || own->params[i].isnull);
	}
	for (int i = 0; i < ARGUMENT_COUNT; i++)
		set_parameter(&arguments[i], shard_argument_types[i], (Datum) 0, true);
	set_parameter(&arguments[ARGUMENT_TEXT], TEXTOID, CStringGetTextDatum(text), false);
	set_parameter(&arguments[ARGUMENT_GATHERER], TEXTOID, CStringGetTextDatum(NameStr(this_shard.name)), false);
	set_parameter(&arguments[ARGUMENT_NOW], INT8OID, Int64GetDatum(GetCurrentTransactionStartTimestamp() + UNIX_EPOCH_US), false);
	set_parameter(&arguments[ARGUMENT_SETTINGS], TEXTARRAYOID, own_settings(keeping, query->snapshot, fetcher), false);
	return all;
}

/* Asks the gateway to run a query on the other shards.  Each parameter is sent as its type and its text. */
static void
ask_gateway(const char *shape, void *context)
{
	Question   *question = context;
	ParamListInfo params = question->params;
	ParamExternData *arguments = &params->params[params->numParams - ARGUMENT_COUNT];
	bool		has_stamp = !arguments[ARGUMENT_STAMP].isnull;
	int			level;
	StringInfoData ticket;
	StringInfoData text;

	initStringInfo(&ticket);
	shard_append_ticket(&ticket, &question->delivery);
	if (strcmp(shape, "block") != 0)
		shard_announce_caller(ticket.data, question->keeping == KEEP_AGAIN &&
							  OidIsValid(shard_read_asker(arguments[ARGUMENT_SETTINGS].value, true).fetcher.user));
	level = shard_write_exactly();
	/* The others read the parameters before they have our settings. */
	RestrictSearchPath();
	initStringInfo(&text);
	appendStringInfo(&text, "%s %s%s ", shape, question->keeping != KEEP_NOT ? "kept" : has_stamp ? "stamp" : "transaction",
					 question->is_before_write ? "+before" : "");
	appendStringInfoString(&text, ticket.data);
	for (int i = 0; i < params->numParams; i++)
	{
		char	   *value;

		appendStringInfo(&text, " %u", params->params[i].ptype);
		if (params->params[i].isnull)
			appendStringInfoString(&text, " null");
		else
		{
			value = shard_output_text(params->params[i].value, params->params[i].ptype);
			appendStringInfoChar(&text, ' ');
			shard_append_hex(&text, value, strlen(value));
		}
	}
	AtEOXact_GUC(true, level);
	ereport_on_channel(INFO, CHANNEL_QUERY, (errcode(ERRCODE_QUORATE_CODE_HAS_RUN), errmsg_internal("%s", text.data), errhidecontext(true)));
	pq_flush();
}

/*
 * No EXCEPTION block may hide it: the transaction has failed on that shard.  But
 * if its rows fail a definition, it can go back to the block's savepoint.
 */
pg_noreturn static void
raise_other_error(StringInfo answer, bool is_of_definition)
{
	const char *code = pq_getmsgbytes(answer, 5);
	bool		may_be_caught = is_of_definition && code[0] == '2' && (code[1] == '2' || code[1] == '3');
	char	  **fields = palloc_array(char *, 2);

	for (int i = 0; i < 2; i++)
	{
		int			length = pq_getmsgint(answer, 4);

		fields[i] = pnstrdup(pq_getmsgbytes(answer, length), length);
	}
	ereport(ERROR,
			(errcode(MAKE_SQLSTATE(code[0], code[1], code[2], code[3], code[4])),
			 errmsg_internal("%s", fields[0]), fields[1][0] != '\0' ? errhint("%s", fields[1]) : 0,
			 may_be_caught ? 0 : shard_note_refusal()));
}

/* A request of ddl/blocks.c.  Its answer is R and a number. */
int64
shard_forward(const char *request, const char *text, const char *more)
{
	const char *texts[ARGUMENT_COUNT] = {request, text, more};
	Question	question = {.params = makeParamList(ARGUMENT_COUNT),.keeping = KEEP_NOT};
	StringInfoData answer;
	int64		count;

	for (int i = 0; i < ARGUMENT_COUNT; i++)
		set_parameter(&question.params->params[i], TEXTOID, texts[i] != NULL ? CStringGetTextDatum(texts[i]) : (Datum) 0, texts[i] == NULL);
	shard_open_delivery(&question.delivery);
	ask_gateway("block", &question);
	answer = shard_await_delivery(&question.delivery);
	if (pq_getmsgbyte(&answer) == 'E')
		raise_other_error(&answer, strcmp(request, "define") == 0);
	count = pq_getmsgint64(&answer);
	dsm_detach(question.delivery.segment);
	return count;
}

/* As in gateway/src/shards/transactions/snapshots.ts: it needn't be right.  "least": what a shard or the gateway has named. */
static int64
next_stamp(int64 least, int tries)
{
	static int64 offset = UNIX_EPOCH_US;
	int64		now = GetCurrentTimestamp();

	offset = Max(offset, least - now);
	return now + offset + (tries < 2 ? 0 : INT64CONST(1000) << Min(tries - 2, 10));
}

/* The gateway has asked no other shard, because they are busy with the same write or with the commit. */
static bool
is_declined(StringInfo error)
{
	const char *code = error->data + error->cursor;

	return strncmp(code, "QR012", 5) == 0 || strncmp(code, "0A000", 5) == 0;
}

/*
 * Gives the text of the rest, up to its shape.  An answer begins with R and rows, L and a stamp, or E and an error.
 * "is_guess": the other shards may not be needed after all.  If the gateway declines that, the result is NULL.
 */
static char *
stage_all(ParamListInfo params, Keeping keeping, int64 kept_stamp, bool is_guess)
{
	ParamExternData *arguments = &params->params[params->numParams - ARGUMENT_COUNT];
	ParamExternData *stamp = &arguments[ARGUMENT_STAMP];
	int64		least = 0;
	uint32		token = GetActiveSnapshot()->speculativeToken;

	for (int tries = 0; tries < MAX_TRIES; tries++)
	{
		Question	question = {.params = params, .keeping = keeping};
		char		kind = 'L';
		char	   *rest;

		question.is_before_write = !is_guess && shard_is_before_write(GetActiveSnapshot());
		if (!IsolationUsesXactSnapshot())
			set_parameter(stamp, INT8OID, Int64GetDatum(keeping > KEEP_FIRST ? kept_stamp : next_stamp(least, tries)), false);
		shard_open_delivery(&question.delivery);
		rest = shard_run_own_pieces(params, keeping, ask_gateway, &question, &least);
		if (rest != NULL)
		{
			StringInfoData answer = shard_await_delivery(&question.delivery);

			kind = pq_getmsgbyte(&answer);
			if (kind == 'E' && !(is_guess && is_declined(&answer)))
				raise_other_error(&answer, false);
			if (kind == 'L')
				least = pq_getmsgint64(&answer);
			else if (kind == 'R')
				shard_stage_chunks(&answer, NULL);
		}
		dsm_detach(question.delivery.segment);
		if (kind == 'R')
			return rest;
		if (keeping > KEEP_FIRST && kind != 'E')
			shard_refuse_overtaken();
		GetActiveSnapshot()->speculativeToken = token;
		if (kind == 'E')
			return NULL;
		if (tries + 1 == TRIES_WITH_PLANS && keeping == KEEP_FIRST &&
			strcmp(TextDatumGetCString(arguments[ARGUMENT_TEXT].value), SHARING_QUERY) != 0)
		{
			share_snapshot(GetActiveSnapshot());
			keeping = shard_keeping_for(GetActiveSnapshot(), &kept_stamp);
			arguments[ARGUMENT_SETTINGS].value = own_settings(keeping, GetActiveSnapshot(), NIL);
		}
	}
	ereport(ERROR,
			(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("could not take one snapshot on all shards: newer commits kept overtaking it"),
			 errhint("Repeat the transaction.")));
}

/* The function has prepared for the columns of its own plan. */
static void
require_same_columns(PlannedStmt *own, PlannedStmt *rest)
{
	List	   *types[2] = {NIL, NIL};

	for (int i = 0; i < 2; i++)
	{
		foreach_node(TargetEntry, target, (i == 0 ? own : rest)->planTree->targetlist)
			types[i] = target->resjunk ? types[i] : lappend_oid(types[i], exprType((Node *) target->expr));
	}
	if (!equal(types[0], types[1]))
		elog(ERROR, "the text of a function's query has other columns than the query");
}

/* The other shards read parameters with the session's value, and the text with the present one. */
static void
require_same_money(List *planned)
{
	bool		differs;

	if (planned == NIL)
		return;
	differs = strcmp(strVal(linitial(planned)), locale_monetary) != 0;
	for (GucStack *entry = find_option("lc_monetary", false, false, ERROR)->stack; entry != NULL; entry = entry->prev)
		differs |= strcmp(entry->prior.val.stringval, locale_monetary) != 0;
	if (differs)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a function cannot send values of type money to other shards after \"lc_monetary\" has changed"),
					 errhint("Set it for the role or the database, or use numeric."));
}

/* Returns false if the gateway has declined, which only "is_guess" allows. */
static bool
start_gathered(QueryDesc *query, int eflags, StartPlan start, const char *text, bool is_guess, List *fetcher)
{
	int64		stamp = 0;
	Keeping		keeping = shard_keeps_snapshots() && !is_planning ? shard_keeping_for(query->snapshot, &stamp) : KEEP_NOT;
	ParamListInfo params = parameters_for(query, text, keeping, fetcher);
	Oid		   *types = palloc_array(Oid, params->numParams);
	PlannedStmt *rest;
	List	   *queries;

	if (keeping != KEEP_AGAIN && !is_planning)
		shard_check_not_behind_call(query, true);
	for (int i = 0; i < params->numParams; i++)
		types[i] = params->params[i].ptype;
	/* Above READ COMMITTED, all shards are branches of the transaction. */
	if (!IsolationUsesXactSnapshot())
		shard_note_read_elsewhere();
	PushActiveSnapshot(query->snapshot);
	text = stage_all(params, keeping, stamp, is_guess);
	if (text == NULL)
	{
		PopActiveSnapshot();
		shard_end_staging();
		return false;
	}
	text = psprintf("%s */", text);
	queries = pg_analyze_and_rewrite_fixedparams(linitial_node(RawStmt, pg_parse_query(text)), text, types,
												 params->numParams - ARGUMENT_COUNT, NULL);
	rest = pg_plan_query(linitial_node(Query, queries), text, (eflags & EXEC_FLAG_BACKWARD) ? CURSOR_OPT_SCROLL : 0, params);
	PopActiveSnapshot();
	require_same_columns(query->plannedstmt, rest);
	query->plannedstmt = rest;
	query->sourceText = text;
	query->params = params;
	query->queryEnv = NULL;
	start(query, eflags);
	return true;
}

/* The planner of another rest may be calling the function, so that one's Staging is put aside. */
static bool
gather_for(QueryDesc *query, int eflags, StartPlan start, const char *text, bool is_guess, List *fetcher)
{
	volatile bool is_started = false;

	with_staging_aside(is_started = start_gathered(query, eflags, start, text, is_guess, fetcher));
	return is_started;
}

static void
forget_cursor(void *opened)
{
	dlist_delete(&((Opened *) opened)->link);
}

static bool
gather(QueryDesc *query, int eflags, StartPlan start, const char *text, bool is_guess)
{
	QueryDesc	own = *query;
	Opened	   *opened;

	if (!is_planning)
		shard_deliver_relays_for(query->plannedstmt);
	if (!gather_for(query, eflags, start, text, is_guess, NIL))
		return false;
	/* A portal's query has no receiver until it is fetched from. */
	if (query->dest->mydest != DestNone)
		return true;
	opened = MemoryContextAlloc(query->estate->es_query_cxt, sizeof(Opened));
	*opened = (Opened) {.query = query, .own = own, .eflags = eflags, .start = start, .text = text, .at_end = {forget_cursor, opened}};
	dlist_push_head(&opened_cursors, &opened->link);
	MemoryContextRegisterResetCallback(query->estate->es_query_cxt, &opened->at_end);
	return true;
}

/* A query without tables makes all shards keep a snapshot, which this plan's becomes. */
static void
share_snapshot(Snapshot snapshot)
{
	PushActiveSnapshot(snapshot);
	(void) stage_all(parameters_for(&(QueryDesc) {.snapshot = snapshot}, SHARING_QUERY, KEEP_FIRST, NIL), KEEP_FIRST, 0, true);
	shard_end_staging();
	PopActiveSnapshot();
}

static bool
can_ask_now(int eflags)
{
	return can_ask() && (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && !RecoveryInProgress() && !IsInParallelMode() &&
		(GetUserId() == GetOuterUserId() || shard_gateway_has_calls()) && !InSecurityRestrictedOperation();
}

static bool
may_ask_for(QueryDesc *query, int eflags)
{
	return shard_needs_all_rows() && query->queryEnv == NULL && can_ask_now(eflags) &&
		!(shard_checks_own_key && shard_is_for_foreign_key(query, eflags));
}

/* Will shard_start_if_gathered() gather the query?  It does so for an undeclared function's SELECT of a sharded table. */
bool
shard_would_gather(QueryDesc *query, int eflags)
{
	return text_in(query->plannedstmt) != NULL && is_functions_query(query->sourceText) && may_ask_for(query, eflags);
}

/* Gathers any other SELECT, of which "source" is a copy.  Returns false, and has done nothing, if that isn't possible. */
bool
shard_start_gathering(QueryDesc *query, int eflags, StartPlan start, Query *source, bool may_be_declined)
{
	char	   *text;
	int			level;

	source = copyObject(source);
	source->isReturn = false;
	if (!can_ask_now(eflags) || shard_prepare_for_text((Node *) source, source))
		return false;
	require_same_money(shard_sends_money((Node *) source, NULL) ? list_make1(makeString(locale_monetary)) : NIL);
	level = shard_write_exactly();
	text = pg_get_querydef(source, false);
	AtEOXact_GUC(true, level);
	return gather(query, eflags, start, text, may_be_declined);
}

/* Runs in the context in which the cursor was opened. */
static void
reopen(void *argument)
{
	Opened	   *opened = argument;
	QueryDesc  *query = opened->query;

	standard_ExecutorFinish(query);
	standard_ExecutorEnd(query);
	query->plannedstmt = opened->own.plannedstmt;
	query->sourceText = opened->own.sourceText;
	query->params = opened->own.params;
	query->queryEnv = opened->own.queryEnv;
	(void) gather_for(query, opened->eflags, opened->start, opened->text, false, opened->fetcher);
	/* The portal has borrowed this from the executor that has ended. */
	ActivePortal->tupDesc = query->tupDesc;
}

/* Comes before each run of a query.  Only in READ COMMITTED do the other shards keep the snapshot of a cursor. */
void
shard_before_fetch(QueryDesc *query)
{
	Opened		opened = {0};
	EarlyRows  *early;
	MemoryContext old;
	int64		stamp;
	dlist_iter	each;

	dlist_foreach(each, &opened_cursors)
	{
		if (dlist_container(Opened, link, each.cur)->query == query)
			opened = *dlist_container(Opened, link, each.cur);
	}
	if (likely(opened.query == NULL) || (early = shard_take_early_rows(query)) == NULL || !shard_are_rows_outdated(early, query->params))
		return;
	if (ActivePortal == NULL || ActivePortal->queryDesc != query || !can_ask_now(opened.eflags) || !shard_gateway_has_calls() ||
		!shard_keeps_snapshots() || shard_keeping_for(query->snapshot, &stamp) != KEEP_AGAIN)
		shard_refuse_outdated_rows();
	old = MemoryContextSwitchTo(ActivePortal->portalContext);
	opened.fetcher = shard_add_item(NIL, FETCHER_NAME, GetUserNameFromId(GetUserId(), false), true);
	foreach_ptr(ContextItem, item, own_items())
		opened.fetcher = shard_add_item(opened.fetcher, psprintf(FETCHER_PREFIX "%s", item->name), item->value, true);
	shard_run_as_early(early, reopen, &opened);
	MemoryContextSwitchTo(old);
}

/* A query is about to run on this shard alone.  If later ones may gather with its snapshot, all shards share that first. */
void
shard_share_snapshot_for(QueryDesc *query, int eflags)
{
	if (shard_must_share_first(query) && !shard_in_own_code && !is_planning && quorate_is_pooled() &&
		shard_is_gateways_session() && may_ask_for(query, eflags) && GetUserId() == GetOuterUserId() &&
		!shard_is_rest(query->sourceText))
		with_staging_aside(share_snapshot(query->snapshot));
	shard_note_snapshot(query);
}

/* Gathers an undeclared function's SELECT, and starts its rest.  Returns false, and has done nothing, for any other query. */
bool
shard_start_if_gathered(QueryDesc *query, int eflags, StartPlan start)
{
	if (shard_is_proven_local(query) || !shard_would_gather(query, eflags))
		return false;
	require_same_money(shard_note_in(query->plannedstmt, TEXT_ENTRY)->eref->colnames);
	(void) gather(query, eflags, start, text_in(query->plannedstmt), false);
	return true;
}

/* Its parameters are the handle of a segment, its secret and the answer.  Or it has only one, the envelope of a call. */
Datum
quorate_sql_deliver(PG_FUNCTION_ARGS)
{
	const char *call = "SELECT quorate.deliver()";
	ParamExternData *arguments;

	if (ActivePortal != NULL && ActivePortal->portalParams != NULL && ActivePortal->portalParams->numParams == 1)
	{
		bytea	   *bytes = DatumGetByteaPP(shard_arguments_of(call, (Oid[]) {BYTEAOID}, 1)->value);
		StringInfoData envelope;

		/* With "log_parameter_max_length_on_error", the context of an error would show the signed envelope to the client. */
		ActivePortal->portalParams->paramValuesStr = NULL;
		initReadOnlyStringInfo(&envelope, VARDATA_ANY(bytes), VARSIZE_ANY_EXHDR(bytes));
		shard_serve(&envelope, NULL);
		PG_RETURN_NULL();
	}
	arguments = shard_arguments_of(call, (Oid[]) {INT8OID, BYTEAOID, BYTEAOID}, 3);
	if (!arguments[1].isnull && !arguments[2].isnull)
		(void) shard_deliver(DatumGetInt64(arguments[0].value), DatumGetByteaPP(arguments[1].value), DatumGetByteaPP(arguments[2].value));
	PG_RETURN_NULL();
}

/*-------------------------------------------------------------------------
 *
 * pieces.c
 *	  Run a statement's pieces for a gateway.
 *
 * A gateway sends "SELECT quorate.pieces()" to all shards of a statement.  The
 * request has the client's parameters, and then those of Argument.  The shard
 * answers with DataRows of one value, whose first byte says what it is:
 *
 *	H	"<outcome> <clock> <shape> <rounds> <repeats> <wide> [<rule>]".  The outcome is the SplitKind:
 *		"staged", "final" or "apart".  Or nothing has run: "late" if the snapshot
 *		can't be had, "transaction" if it has several rounds, may write, or
 *		must keep its snapshot for a function.  "whole": it would be "final",
 *		and its text ends with WHOLE_MARK.  Each shard then awaits the statement
 *		itself as its rest, which is how a portal or COPY needs no staged rows.
 *		"turns": the function of a policy is expected to ask other shards, which must
 *		be free then.  So the gateway asks one after the other, with TURNS_MARK.
 *		"merged" and "totals" are like "final", but the gateway combines the rows by the rule, see merge.c.
 *		For the repeats, see shard_repeats_for_part().  "wide" is 1 if a function is
 *		expected to ask all shards, which should therefore all get the snapshot,
 *		and no VOLATILE function forbids running the pieces again for that.
 *	T	"final": the client's RowDescription
 *	F	"final": a count of 32 bits, and so many of the client's DataRows
 *	S	"staged": rows for quorate.stage() on the gatherer, which keeps its own
 *	A	"staged": the same for all shards
 *	C	"staged": the first candidates of a piece that locks rows up to a LIMIT, see locks.c
 *	L	"staged": the number of a piece that will lock its rows when they are fetched, see there
 *	N	the number of rows that a run has written.  The request for a run has no H, see runs.c.
 *
 * Each round is a request of its own, after the rows of the last one were staged.
 *
 * A piece may have rows and columns that a view hides from the client.  So
 * these functions work only as the whole text of a gateway's request, and a
 * gateway takes that text from no client.
 *
 * Runs in client backends of a shard.  Locks: those of the statement's tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/explain.h"
#include "common/string.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_param.h"
#include "parser/parser.h"
#include "pgstat.h"
#include "rewrite/rewriteHandler.h"
#include "storage/proc.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/regproc.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/borrowed.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

PG_FUNCTION_INFO_V1(quorate_sql_pieces);

/* A gateway adds this if it takes the outcome "whole", see gateway/src/shards/execution/gather.ts. */
#define WHOLE_MARK		"\n/* quorate: may stay whole */"

/* A gateway adds this to a locking query if the rows of its cursor may be locked when they are fetched. */
#define LATE_LOCKS_MARK	"\n/* quorate: may lock when fetched */"

const Oid	shard_argument_types[] = {TEXTOID, TEXTOID, INT8OID, INT8OID, BYTEAOID, TEXTARRAYOID, INT8OID, TEXTARRAYOID};

typedef struct Request
{
	ParamListInfo params;
	ParamExternData *arguments;
	char	   *text;
	ExplainState *explains;		/* how to show the pieces, or NULL */
	bool		runs;			/* false: nobody wants the rows */
	bool		may_be_skipped;	/* only the shard of the rest will know */
	bool		is_statement;	/* false: only the source of an INSERT is read */
	bool		may_be_fetched;	/* it is DECLARE, or a SELECT that may be a portal's */
	bool		keeps_rows;		/* it is DECLARE with HOLD or SCROLL */
	bool		is_cursor;		/* it is DECLARE, or the query of a function's cursor */
	Context    *fetcher;		/* the context in which its pieces run after they have started, or NULL */
	const char *gatherer;
	int			round;
	Snapshot	snapshot;
	QueryEnvironment *staged;
	Split		split;
	Merge	   *merge;			/* NULL unless the gateway does the rest */
	int64		clock;
	Keeping		keeping;
	bool		is_wide;
	char	   *key;			/* for kept_reads.c.  NULL: it isn't to be kept. */
	List	   *relations;		/* the tables and views that it names */
	bool		has_generic_plan;
	AskOthers	ask;			/* a function on this shard asks, not a gateway */
	void	   *context;
} Request;

/* The running pieces are a client's, and no other shard runs its own meanwhile. */
bool		shard_pieces_may_ask = false;

/* Gives the last parameters of the request. */
ParamExternData *
shard_arguments_of(const char *call, const Oid *types, int count)
{
	Portal		portal = ActivePortal;
	ParamListInfo params = portal != NULL ? portal->portalParams : NULL;
	bool		fits = !shard_is_in_call && is_shard() && shard_is_gateways_session() &&
		params != NULL && params->paramFetch == NULL && params->numParams >= count && shard_is_unnamed_portal(portal) &&
		debug_query_string != NULL && strcmp(debug_query_string, call) == 0 && strcmp(portal->sourceText, call) == 0;

	for (int i = 0; fits && i < count; i++)
		fits = params->params[params->numParams - count + i].ptype == types[i];
	if (!fits || params->params[params->numParams - count].isnull)
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a gateway can run \"%s\"", call)));
	return &params->params[params->numParams - count];
}

static Oid
allowed_user(const char *name, bool is_genuine)
{
	Oid			user = get_role_oid(name, false);

	if (!is_genuine && user != GetUserId() && !member_can_set_role(GetSessionUserId(), user))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_ONLY_A_PART),
				 errmsg("a function cannot read several shards with a role that a function has set"),
				 errhint("Set the role in a statement of its own.")));
	return user;
}

/* Reads what own_settings() of calls/functions.c has written.  "is_own": this backend has done that. */
Asker
shard_read_asker(Datum settings, bool is_own)
{
	bool		is_genuine = is_own || shard_is_serving_signed();
	Asker		asker = {KEEP_NOT};
	Datum	   *texts;
	int			count;

	deconstruct_array_builtin(DatumGetArrayTypeP(settings), TEXTOID, &texts, NULL, &count);
	asker.context.user = allowed_user(count > 0 ? TextDatumGetCString(texts[0]) : "", is_genuine);
	for (int i = 1; i + 1 < count; i += 2)
	{
		char	   *name = TextDatumGetCString(texts[i]);
		char	   *value = TextDatumGetCString(texts[i + 1]);

		if (strcmp(name, KEEPING_NAME) == 0)
			asker.keeping = pg_strtoint32(value);
		else if (strcmp(name, FETCHER_NAME) == 0)
			asker.fetcher.user = value[0] != '\0' ? allowed_user(value, is_genuine) : InvalidOid;
		else if (strncmp(name, FETCHER_PREFIX, strlen(FETCHER_PREFIX)) == 0)
			asker.fetcher.items = shard_add_item(asker.fetcher.items, name + strlen(FETCHER_PREFIX), value, true);
		else
			asker.context.items = shard_add_item(asker.context.items, name, value, true);
	}
	return asker;
}

/*
 * From the text to the query
 */

/* Each column is five texts: table, name, type, modifier, collation.  The tables are only names here, without rows. */
static QueryEnvironment *
stand_ins_for(ParamExternData *temporary)
{
	QueryEnvironment *environment;
	Datum	   *texts;
	int			count;

	if (temporary->isnull || this_shard.is_home)
		return NULL;
	environment = create_queryEnv();
	deconstruct_array_builtin(DatumGetArrayTypeP(temporary->value), TEXTOID, &texts, NULL, &count);
	for (int at = 0; at + 5 <= count;)
	{
		EphemeralNamedRelation table = palloc0_object(EphemeralNamedRelationData);
		List	   *columns[4] = {NIL};

		table->md.name = TextDatumGetCString(texts[at]);
		table->md.enrtype = ENR_NAMED_TUPLESTORE;
		table->md.enrtuples = STAND_IN_ROWS;
		for (; at + 5 <= count && strcmp(TextDatumGetCString(texts[at]), table->md.name) == 0; at += 5)
		{
			char	   *collation = TextDatumGetCString(texts[at + 4]);

			columns[0] = lappend(columns[0], makeString(TextDatumGetCString(texts[at + 1])));
			columns[1] = lappend_oid(columns[1], atooid(TextDatumGetCString(texts[at + 2])));
			columns[2] = lappend_int(columns[2], pg_strtoint32(TextDatumGetCString(texts[at + 3])));
			columns[3] = lappend_oid(columns[3], strcmp(collation, "-") == 0 ? InvalidOid :
									 get_collation_oid(stringToQualifiedNameList(collation, NULL), false));
		}
		table->md.tupdesc = BuildDescFromLists(columns[0], columns[1], columns[2], columns[3]);
		register_ENR(environment, table);
	}
	return environment;
}

/* A name without rows can't be written.  The pieces are all in the INSERT's source. */
static Node *
source_of(InsertStmt *insert)
{
	SelectStmt *source = (SelectStmt *) insert->selectStmt;

	if (source == NULL || (insert->withClause != NULL && source->withClause != NULL))
		return (Node *) insert;
	if (insert->withClause != NULL)
		source->withClause = insert->withClause;
	return (Node *) source;
}

static Node *
query_in(Request *request, Node *statement, QueryEnvironment *stand_ins)
{
	switch (nodeTag(statement))
	{
		case T_ExplainStmt:
			{
				ExplainState *options = NewExplainState();

				ParseExplainOptionList(options, ((ExplainStmt *) statement)->options, make_parsestate(NULL));
				request->explains = NewExplainState();
				request->explains->costs = options->costs;
				request->explains->verbose = options->verbose;
				request->runs = options->analyze;
				return query_in(request, ((ExplainStmt *) statement)->query, stand_ins);
			}
		case T_CreateTableAsStmt:
			request->may_be_skipped = ((CreateTableAsStmt *) statement)->if_not_exists;
			request->runs &= !((CreateTableAsStmt *) statement)->into->skipData;
			return query_in(request, ((CreateTableAsStmt *) statement)->query, stand_ins);
		case T_DeclareCursorStmt:
			request->keeps_rows = (((DeclareCursorStmt *) statement)->options & (CURSOR_OPT_HOLD | CURSOR_OPT_SCROLL)) != 0;
			return query_in(request, ((DeclareCursorStmt *) statement)->query, stand_ins);
		case T_CopyStmt:
			return query_in(request, ((CopyStmt *) statement)->query, stand_ins);
		case T_SelectStmt:
			for (SelectStmt *arm = (SelectStmt *) statement; arm != NULL; arm = arm->larg)
				arm->intoClause = NULL;
			return statement;
		case T_InsertStmt:
			{
				RangeVar   *table = ((InsertStmt *) statement)->relation;

				request->is_statement = table->schemaname != NULL || get_ENR(stand_ins, table->relname) == NULL;
				return request->is_statement ? statement : source_of((InsertStmt *) statement);
			}
		case T_UpdateStmt:
		case T_DeleteStmt:
			{
				RangeVar   *table = IsA(statement, UpdateStmt) ? ((UpdateStmt *) statement)->relation : ((DeleteStmt *) statement)->relation;

				if (table->schemaname == NULL && get_ENR(stand_ins, table->relname) != NULL)
					shard_cannot_split("UPDATE or DELETE of a temporary table", "Read the other shards' rows into a second temporary table first.");
				return statement;
			}
		default:
			return statement;
	}
}

static Query *
analyse(Request *request)
{
	QueryEnvironment *stand_ins = stand_ins_for(&request->arguments[ARGUMENT_TEMPORARY]);
	List	   *statements = raw_parser(request->text, RAW_PARSE_DEFAULT);
	int			count = request->params->numParams - ARGUMENT_COUNT;
	Oid		   *types = palloc_array(Oid, count);
	ParseState *state = make_parsestate(NULL);
	Node	   *statement;
	Query	   *query;
	List	   *queries;

	if (list_length(statements) != 1)
		elog(ERROR, "a request for pieces must have one statement");
	for (int i = 0; i < count; i++)
		types[i] = request->params->params[i].ptype;
	statement = linitial_node(RawStmt, statements)->stmt;
	request->may_be_fetched = IsA(statement, DeclareCursorStmt) || (IsA(statement, SelectStmt) && ((SelectStmt *) statement)->intoClause == NULL);
	request->is_cursor = IsA(statement, DeclareCursorStmt) ||
		(request->ask != NULL && ActivePortal != NULL && ActivePortal->status == PORTAL_DEFINED);
	statement = query_in(request, statement, stand_ins);
	state->p_sourcetext = request->text;
	state->p_queryEnv = stand_ins;
	state->p_resolve_unknowns = request->is_statement;
	setup_parse_fixed_parameters(state, types, count);
	query = shard_analyse_part(state, linitial_node(RawStmt, statements)->stmt, statement, &request->runs);
	free_parsestate(state);
	if (request->may_be_skipped && query->hasModifyingCTE)
		shard_cannot_split("IF NOT EXISTS with a write in WITH", "Leave IF NOT EXISTS out.");
	queries = QueryRewrite(query);
	if (list_length(queries) != 1 || linitial_node(Query, queries)->querySource != QSRC_ORIGINAL ||
		linitial_node(Query, queries)->commandType == CMD_UTILITY)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a table with rules cannot be written by a statement over several shards"),
				 errhint("Use a trigger instead of the rule.")));
	return linitial(queries);
}

/* A read with a notice or a warning isn't kept, because its client is owed that each time. */
static void
note_message(void *request)
{
	((Request *) request)->key = NULL;
}

static Query *
analyse_and_listen(Request *request)
{
	ErrorContextCallback listener = {error_context_stack, note_message, request};
	Query	   *query;

	error_context_stack = &listener;
	query = analyse(request);
	error_context_stack = listener.previous;
	return query;
}

/* Before any piece runs: one may be from a view that the client can't use. */
static bool
check_rights(Node *node, Request *request)
{
	if (!IsA(node, Query))
		return false;
	foreach_node(RTEPermissionInfo, table, ((Query *) node)->rteperminfos)
	{
		if (!ExecCheckOneRelPerms(table))
			aclcheck_error(ACLCHECK_NO_PRIV, get_relkind_objtype(get_rel_relkind(table->relid)), get_rel_name(table->relid));
		if (shard_rows_of(table->relid).kind != ROWS_LOCAL)
			shard_compare_map_for(table->relid);
		request->relations = lappend_oid(request->relations, table->relid);
	}
	return false;
}

/*
 * Pieces
 */

static QueryDesc *
start_piece(Request *request, PlannedStmt *plan, DestReceiver *receiver, int flags)
{
	QueryDesc  *query = CreateQueryDesc(plan, request->text, GetActiveSnapshot(), InvalidSnapshot,
										receiver, request->params, request->staged, 0);

	ExecutorStart(query, flags);
	return query;
}

static void
explain_piece(Request *request, PlannedStmt *plan, int piece)
{
	QueryDesc  *query = start_piece(request, plan, None_Receiver, EXEC_FLAG_EXPLAIN_ONLY);

	ExplainPrintPlan(request->explains, query);
	shard_describe_piece(piece, request->explains->str->data, request->runs ? 0 : plan->planTree->plan_rows);
	resetStringInfo(request->explains->str);
	ExecutorEnd(query);
	FreeQueryDesc(query);
}

static void
run_to_end(void *query)
{
	ExecutorRun(query, ForwardScanDirection, 0);
}

static void
run_piece(Request *request, PlannedStmt *plan, int piece, char kind)
{
	bytea	   *formats = kind == 'F' ? DatumGetByteaPP(request->arguments[ARGUMENT_FORMATS].value) : NULL;
	QueryDesc  *query = start_piece(request, plan, shard_piece_receiver(request->split.shape, piece, kind, formats), 0);
	bool		is_staged = request->split.kind == SPLIT_STAGED;

	shard_send_for_merge(query->dest, request->merge);
	if (((Piece *) list_nth(request->split.pieces, piece))->numbers_rows)
		shard_number_locked_rows(query);
	if (!is_staged || !shard_keep_rows_for_runs(query, piece, kind))
	{
		shard_watch_order(query, piece, true, shard_keep_first_rows);
		if (is_staged && shard_watch_outcomes_of_staged(query, false))
			shard_send_with_numbers(query->dest, query->estate);
	}
	if (request->fetcher != NULL)
	{
		request->fetcher->initial = shard_initial_settings();
		shard_run_in_context(request->fetcher, run_to_end, query);
	}
	else if (query->operation != CMD_SELECT && pg_str_endswith(request->text, PART_MARK))
	{
		/* The shards write one after the other, so the triggers may make calls. */
		with_override(shard_is_in_call, false, run_to_end(query));
	}
	else
		run_to_end(query);
	if (is_staged)
		shard_note_finishing_piece(query, piece);
	ExecutorFinish(query);
	if (is_staged)
		shard_note_finishing_piece(NULL, 0);
	ExecutorEnd(query);
	FreeQueryDesc(query);
}

static bool
has_rows_here(Piece *piece)
{
	return piece->shard == NULL || strcmp(piece->shard, NameStr(this_shard.name)) == 0;
}

/* NULL: it is too late for that stamp.  It is our own copy, so later commands don't become visible in it. */
static Snapshot
take_snapshot(Request *request)
{
	ParamExternData *stamp = &request->arguments[ARGUMENT_STAMP];
	CommandId	command = request->ask != NULL ? GetActiveSnapshot()->curcid : GetCurrentCommandId(false);
	Snapshot	taken;
	Snapshot	own;

	/* Only a transaction block lasts until all shards can check their reads. */
	if (!stamp->isnull && IsolationIsSerializable())
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a SERIALIZABLE transaction on several shards is not supported in a sharded database"),
				 errcondition_needs_block(),
				 errhint("Name one key, or use REPEATABLE READ.")));
	if (stamp->isnull)
		taken = request->arguments[ARGUMENT_SETTINGS].isnull ? shard_take_held_snapshot() : NULL;
	/* A function keeps no snapshot only while the planner calls it for an estimate, which needs no order of commits. */
	else if (request->keeping == KEEP_NOT)
		taken = shard_snapshot_as_of(DatumGetInt64(stamp->value), request->arguments[ARGUMENT_SETTINGS].isnull, &request->clock);
	else
		taken = shard_kept_snapshot(request->keeping, request->ask != NULL ? GetActiveSnapshot() : NULL,
									DatumGetInt64(stamp->value), &request->clock);
	if (taken == NULL && !stamp->isnull)
		return NULL;
	if (taken != NULL && stamp->isnull && request->keeping == KEEP_FIRST)
		shard_keep_snapshot(taken, shard_held_stamp(), false);
	/*
	 * A cursor's function doesn't see what its transaction has written since the snapshot was kept.  Nor does
	 * a write meet the rows that an earlier shard has shipped here since the snapshot was held.
	 */
	if (taken != NULL && (request->keeping > KEEP_FIRST || stamp->isnull) && request->ask == NULL)
		command = taken->curcid;
	if (request->ask == NULL)
		command = shard_command_of_asker(command);
	PushCopiedSnapshot(taken != NULL ? taken : GetActiveSnapshot());
	GetActiveSnapshot()->curcid = command;
	own = RegisterSnapshot(GetActiveSnapshot());
	PopActiveSnapshot();
	UnregisterSnapshotFromOwner(taken, TopTransactionResourceOwner);
	return own;
}

static void
tell_outcome(Request *request, const char *outcome)
{
	StringInfoData text;

	if (request->ask != NULL)
	{
		if (request->snapshot != NULL)
			request->ask(request->split.shape, request->context);
		return;
	}
	initStringInfo(&text);
	appendStringInfo(&text, "%s " INT64_FORMAT " %s %d %d %d", outcome, request->clock, request->split.shape, request->split.rounds,
					 shard_repeats_for_part(), request->is_wide);
	if (request->merge != NULL)
		appendStringInfo(&text, " %s", request->merge->rule);
	shard_send_value('H', &text);
}

/* The pieces will run. */
static void
announce_rows(Request *request, List *plans, bool gathers)
{
	SplitKind	kind = request->split.kind;

	tell_outcome(request, request->merge != NULL ? (request->merge->has_totals ? "totals" : "merged") :
				 kind == SPLIT_FINAL ? "final" : kind == SPLIT_APART ? "apart" : "staged");
	if (kind == SPLIT_FINAL && gathers)
		shard_describe_final_rows(request->merge != NULL ? request->merge->results : linitial_node(PlannedStmt, plans)->planTree->targetlist,
								  DatumGetByteaPP(request->arguments[ARGUMENT_FORMATS].value));
}

/* One for each piece.  NULL: it is of another round, or nothing to this shard. */
static List *
plan_pieces(Request *request, bool explains)
{
	List	   *plans = NIL;

	foreach_ptr(Piece, piece, request->split.pieces)
	{
		bool		is_due = piece->round == request->round && (has_rows_here(piece) || explains);

		if (is_due && request->round > 0)
			request->staged = shard_staged_for(piece->query);
		if (is_due)
			shard_number_source(piece->query);
		if (is_due && request->round == 0 && !request->arguments[ARGUMENT_FORMATS].isnull && request->arguments[ARGUMENT_SETTINGS].isnull)
			plans = lappend(plans, shard_plan_piece(piece->query, request->text, foreach_current_index(piece), request->params,
													&request->has_generic_plan));
		else
			plans = lappend(plans, is_due ? pg_plan_query(piece->query, request->text, piece->locks_late ? CURSOR_OPT_FAST_PLAN : CURSOR_OPT_PARALLEL_OK,
														  request->params) : NULL);
	}
	return plans;
}

static void
run_pieces(Request *request, List *plans, bool gathers, bool explains)
{
	PushCopiedSnapshot(request->snapshot);
	foreach_ptr(Piece, piece, request->split.pieces)
	{
		int			number = foreach_current_index(piece);
		PlannedStmt *plan = list_nth(plans, number);
		char		kind = request->split.kind == SPLIT_FINAL ? 'F' : piece->is_shared ? 'A' : gathers && !piece->locks_late ? 0 : 'S';

		if (plan != NULL && explains)
			explain_piece(request, plan, number);
		if (plan == NULL || !request->runs || !has_rows_here(piece))
			continue;
		shard_check_files(request->snapshot, plan->rtable);
		if (piece->takes_turns)
			shard_begin_locks(piece, plan, request->text, request->params, request->staged, request->split.shape, number, kind);
		else if (kind == 'F' || (plan->commandType == CMD_SELECT && !piece->finds_parents) ||
				 !shard_put_off_piece(plan, request->params, number, kind))
			run_piece(request, plan, number, kind);
	}
	PopActiveSnapshot();
}

/* A gateway doesn't see the functions of operators, casts and policies, so the shard looks for these two kinds. */
static bool
is_volatile_code(Oid function, void *context)
{
	return function >= FirstNormalObjectId && func_volatile(function) == PROVOLATILE_VOLATILE;
}

/* It gets the statement's snapshot, and may ask all shards. */
static bool
is_stable_code(Oid function, void *context)
{
	Oid			language;

	if (function < FirstNormalObjectId || func_volatile(function) != PROVOLATILE_STABLE || shard_use_of(function).in_policy)
		return false;
	language = GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function));
	return language != ClanguageId && language != INTERNALlanguageId;
}

/* Returns copies, because the planner changes them.  One server doesn't put off a write either. */
static List *
reading_queries(Split *split)
{
	List	   *queries = NIL;

	foreach_ptr(Piece, piece, split->pieces)
	{
		if (piece->query->commandType == CMD_SELECT && !piece->query->hasModifyingCTE)
			queries = lappend(queries, copyObject(piece->query));
	}
	return queries;
}

/* A function couldn't be shown the rows from before an earlier shard's write. */
static bool
needs_turns(Split *split)
{
	bool		found = false;

	foreach_ptr(Piece, piece, split->pieces)
	{
		if (piece->query->commandType != CMD_SELECT || piece->query->hasModifyingCTE || piece->takes_turns)
			return false;
		found = found || shard_has_gathering_policy((Node *) piece->query, NULL);
	}
	return found && shard_gathers_in_functions && shard_gateway_answers();
}

/* The functions of earlier shards will ask for the held snapshot before this shard has its turn. */
void
shard_keep_held_snapshot(void)
{
	int64		stamp = shard_held_stamp();
	Snapshot	held = shard_take_held_snapshot();

	if (held == NULL)
		return;
	shard_keep_snapshot(held, stamp, false);
	(void) shard_swap_held_snapshot((HeldSnapshot) {held, stamp, false, GetCurrentSubTransactionId()});
}

/*
 * Kept reads
 */

/* Returns all that the request itself gives to the analysis and the split, or NULL if such requests aren't kept. */
static char *
key_of_read(Request *request)
{
	ParamExternData *arguments = request->arguments;
	StringInfoData key;

	if (arguments[ARGUMENT_STAMP].isnull || !arguments[ARGUMENT_SETTINGS].isnull || arguments[ARGUMENT_FORMATS].isnull ||
		!arguments[ARGUMENT_TEMPORARY].isnull || request->round != 0)
		return NULL;
	initStringInfo(&key);
	for (int i = 0; i < request->params->numParams - ARGUMENT_COUNT; i++)
		appendStringInfo(&key, "%u,", request->params->params[i].ptype);
	appendStringInfo(&key, "%c%s\n%s", arguments[ARGUMENT_ROUND].isnull ? 'm' : 's', request->gatherer, request->text);
	return key.data;
}

static void
keep_read(Request *request, Query *rest, PlannedStmt *plan)
{
	KeptRead	read = {plan, request->relations, request->merge};

	strlcpy(read.shape, request->split.shape, sizeof(read.shape));
	shard_keep_read(request->key, &read, list_make2(rest, ((Piece *) linitial(request->split.pieces))->query));
}

/* Does what run_request() would.  Returns false if the request has to be analysed. */
static bool
run_kept_read(Request *request)
{
	char	   *key = key_of_read(request);
	bool		is_steady = false;
	const KeptRead *read = key != NULL ? shard_find_kept_read(key, &is_steady) : NULL;
	bool		gathers = strcmp(request->gatherer, NameStr(this_shard.name)) == 0;
	List	   *plans;

	if (read == NULL)
	{
		request->key = is_steady ? key : NULL;
		return false;
	}
	if (read->merge != NULL)
	{
		Merge	   *merge = memcpy(palloc_object(Merge), read->merge, sizeof(Merge));

		if (request->params->numParams > ARGUMENT_COUNT && !shard_make_merge_rule(merge, request->params))
			return false;
		request->merge = merge;
	}
	elog(DEBUG2, "this read was kept, and is not analysed again");
	request->split = (Split) {.kind = SPLIT_FINAL,.pieces = list_make1(palloc0_object(Piece)),.rounds = 1};
	strlcpy(request->split.shape, read->shape, sizeof(request->split.shape));
	shard_forget_inserted_rows();
	if ((request->snapshot = take_snapshot(request)) == NULL)
	{
		tell_outcome(request, "late");
		return true;
	}
	plans = list_make1(read->plan);
	announce_rows(request, plans, gathers);
	run_pieces(request, plans, gathers, false);
	UnregisterSnapshot(request->snapshot);
	return true;
}

/*
 * Requests
 */

/*
 * Late locks take calls, which are impossible in the commit that fills a cursor WITH HOLD.  And PostgreSQL computes a
 * row's columns before it locks the row, so it skips one that a function there changes.  Only changed_rows.c does that, too.
 */
static Fetching
fetching_of(Request *request, Query *query)
{
	if (!request->may_be_fetched || query->hasModifyingCTE)
		return FETCH_AT_ONCE;
	return strstr(request->text, LATE_LOCKS_MARK) != NULL && !request->keeps_rows && shard_gateway_has_calls() && standard_conforming_strings &&
		!shard_calls_function(query, is_volatile_code, NULL) ? FETCH_LOCKING : FETCH_LOCKED;
}

/* Locks come before the snapshot, so that a wait for TRUNCATE doesn't fail the statement. */
static void
run_request(Request *request)
{
	Query	   *query = analyse_and_listen(request);
	Split	   *split = &request->split;
	bool		gathers = strcmp(request->gatherer, NameStr(this_shard.name)) == 0;
	bool		explains = gathers && request->explains != NULL;
	bool		in_function = !request->arguments[ARGUMENT_SETTINGS].isnull;
	bool		is_alone = !request->arguments[ARGUMENT_STAMP].isnull && !in_function;
	bool		may_write = is_alone && shard_calls_function(query, is_volatile_code, NULL);
	bool		has_formats = !request->arguments[ARGUMENT_FORMATS].isnull;
	bool		may_stay_whole = !has_formats && !in_function && pg_str_endswith(request->text, WHOLE_MARK);
	bool		may_ask = !in_function && shard_keeps_snapshots() && shard_gathers_in_functions &&
		shard_calls_function(query, is_stable_code, NULL);
	bool		may_change_context = shard_may_change_context(query);
	List	   *early = NIL;
	List	   *plans;
	bool		takes_turns;

	/* A follower's functions can't ask, but those on another shard's leader may ask it. */
	if (may_ask && (!RecoveryInProgress() || can_borrow_snapshot()))
	{
		request->keeping = KEEP_FIRST;
		request->is_wide = shard_calls_gathering_function(query) &&
			!shard_calls_function(query, is_volatile_code, NULL);
	}
	shard_inline_ctes(query);
	(void) contains_node(query, check_rights, request);
	*split = shard_split(query, request->gatherer, has_formats || may_stay_whole, request->is_statement, in_function,
						 has_formats || in_function ? FETCH_AT_ONCE : fetching_of(request, query));
	takes_turns = !in_function && needs_turns(split);
	if (is_alone && (split->rounds > 1 || may_write || may_ask || takes_turns || request->keeping != KEEP_NOT))
	{
		tell_outcome(request, "transaction");
		return;
	}
	if (takes_turns && shard_keeps_snapshots() && !RecoveryInProgress())
		request->keeping = KEEP_FIRST;
	if (takes_turns && strstr(request->text, TURNS_MARK) == NULL)
	{
		if (request->keeping == KEEP_FIRST)
			shard_keep_held_snapshot();
		tell_outcome(request, "turns");
		return;
	}
	shard_pieces_may_ask = takes_turns;
	if (has_formats && request->arguments[ARGUMENT_ROUND].isnull && !in_function && !takes_turns && !may_ask && !may_change_context)
		request->merge = shard_leave_rest_to_gateway(query, split, request->params);
	if (request->round == 0 && !in_function)
		shard_forget_inserted_rows();
	if (request->round > 0)
		request->snapshot = RegisterSnapshot(shard_go_on_staging(request->text, *split));
	if (split->kind == SPLIT_STAGED && request->round == 0 && (gathers || split->on_each) && request->fetcher == NULL &&
		(may_change_context || request->is_cursor))
		early = reading_queries(split);
	plans = plan_pieces(request, explains);
	if (request->key != NULL && split->kind == SPLIT_FINAL && request->has_generic_plan)
		keep_read(request, query, linitial(plans));
	if (request->round == 0 && (request->snapshot = take_snapshot(request)) == NULL)
	{
		tell_outcome(request, "late");
		return;
	}
	if (split->kind == SPLIT_FINAL && may_stay_whole)
	{
		tell_outcome(request, "whole");
		split->pieces = NIL;
		shard_begin_staging(request->text, request->gatherer, *split, request->snapshot);
		UnregisterSnapshot(request->snapshot);
		return;
	}
	announce_rows(request, plans, gathers);
	if (split->kind == SPLIT_STAGED && request->round == 0)
		shard_begin_staging(request->text, request->gatherer, *split, request->snapshot);
	if (early != NIL)
		shard_watch_staged_rows(early, may_change_context);

	run_pieces(request, plans, gathers, explains);
	UnregisterSnapshot(request->snapshot);
	if (split->kind == SPLIT_STAGED && request->round == split->rounds - 1 && !gathers && !split->on_each &&
		*shard_writes_put_off(shard_staging_of_write(NULL)) == NIL)
		shard_end_staging();
}

/* The caller undoes its overrides. */
static void
answer(Request *request)
{
	ParamExternData *arguments = &request->params->params[request->params->numParams - ARGUMENT_COUNT];
	bool		is_in_piece = shard_pieces_may_ask;

	request->arguments = arguments;
	request->runs = request->is_statement = true;
	request->text = TextDatumGetCString(arguments[ARGUMENT_TEXT].value);
	request->gatherer = arguments[ARGUMENT_GATHERER].isnull ? "" : TextDatumGetCString(arguments[ARGUMENT_GATHERER].value);
	request->round = arguments[ARGUMENT_ROUND].isnull ? 0 : DatumGetInt64(arguments[ARGUMENT_ROUND].value);
	override_variable(shard_is_in_call, true);
	override_variable(shard_pieces_may_ask, false);
	override_variable(shard_executed_text, request->text);
	if (shard_write_next_run(request->text, arguments[ARGUMENT_FORMATS].isnull ? NULL : DatumGetByteaPP(arguments[ARGUMENT_FORMATS].value)) ||
		run_kept_read(request))
		return;
	run_request(request);
	if (!is_in_piece)
		shard_end_as_owner();
}

/*
 * For a function's query, which this shard gathers.  "ask" is called when it has
 * its snapshot.  Gives the text of the rest, or NULL and the clock if it is late.
 */
char *
shard_run_own_pieces(ParamListInfo params, Keeping keeping, AskOthers ask, void *context, int64 *clock)
{
	Request		request = {.params = params, .keeping = keeping, .ask = ask, .context = context};
	Asker		asker = shard_read_asker(params->params[params->numParams - ARGUMENT_COUNT + ARGUMENT_SETTINGS].value, true);

	request.fetcher = OidIsValid(asker.fetcher.user) ? &asker.fetcher : NULL;
	undoing_overrides(answer(&request));
	*clock = request.clock;
	return request.snapshot == NULL ? NULL : shard_text_of_rest(request.text, request.split);
}

/* The function may be that of a policy, whose statement has already staged rows here. */
static void
answer_function(void *request)
{
	if (shard_is_serving())
		shard_search_temporary_last();
	with_staging_aside(answer(request));
	shard_note_function_read();
}

Datum
quorate_sql_pieces(PG_FUNCTION_ARGS)
{
	ParamExternData *arguments = shard_arguments_of(PIECES_CALL, shard_argument_types, ARGUMENT_COUNT);
	Request		request = {.params = ActivePortal->portalParams};

	pgstat_report_activity(STATE_RUNNING, TextDatumGetCString(arguments[ARGUMENT_TEXT].value));
	if (!arguments[ARGUMENT_NOW].isnull)
	{
		int64		now = DatumGetInt64(arguments[ARGUMENT_NOW].value);

		shard_set_now(now);
		/* The transaction is the gateway's own.  It is idle while other shards work. */
		if (IdleInTransactionSessionTimeout > 0)
			(void) set_config_option("idle_in_transaction_session_timeout", "0", PGC_USERSET, PGC_S_SESSION,
									 GUC_ACTION_LOCAL, true, 0, false);
		/* By this name the gateway finds deadlocks.  A function's query may be in a transaction that has one. */
		if (arguments[ARGUMENT_SETTINGS].isnull)
			shard_set_branch(psprintf(INT64_FORMAT " " INT64_FORMAT, now, DatumGetInt64(arguments[ARGUMENT_STAMP].value)));
	}
	if (arguments[ARGUMENT_SETTINGS].isnull)
		undoing_overrides(answer(&request));
	else
	{
		Asker		asker = shard_read_asker(arguments[ARGUMENT_SETTINGS].value, false);

		request.keeping = asker.keeping;
		request.fetcher = OidIsValid(asker.fetcher.user) ? &asker.fetcher : NULL;
		shard_run_in_context(&asker.context, answer_function, &request);
	}
	PG_RETURN_NULL();
}

static void
stage_chunks(StringInfo all, void (*relocate) (StringInfo order))
{
	bool		is_in_piece = shard_pieces_may_ask;

	override_variable(shard_is_in_call, true);
	override_variable(shard_pieces_may_ask, false);
	shard_begin_as_owner();
	while (all->cursor < all->len)
	{
		int			length = pq_getmsgint(all, 4);
		StringInfoData chunk;

		initReadOnlyStringInfo(&chunk, unconstify(char *, pq_getmsgbytes(all, length)), length);
		switch (pq_getmsgbyte(&chunk))
		{
			case 'C':
				shard_take_candidates(&chunk);
				break;
			case 'O':
				shard_follow_lock_order(&chunk);
				break;
			case 'M':
				if (relocate == NULL)
					elog(ERROR, "a gateway has sent an order to move rows among the rows of a query");
				relocate(&chunk);
				break;
			default:
				shard_stage_rows(&chunk);
		}
	}
	if (!is_in_piece)
		shard_end_as_owner();
}

/* Takes values of the kinds S and A, and those of locks.c, each behind its length.  "relocate" is NULL, or gets the orders for ddl/relocation.c. */
void
shard_stage_chunks(StringInfo all, void (*relocate) (StringInfo order))
{
	undoing_overrides(stage_chunks(all, relocate));
}

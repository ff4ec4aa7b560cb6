/*-------------------------------------------------------------------------
 *
 * stand_ins.c
 *	  Built-in functions whose state belongs to the session, or to home.
 *
 * The planner replaces these calls by quorate.stand_in(), which gets the original
 * function and its arguments:
 *
 *	advisory locks		away from home, they become a call that runs at home; there, see session/session_locks.c
 *	lastval()			asks the gateway, see last_values.c
 *	nextval()			at home it draws as usual, and notes the value
 *	clock_timestamp()	in a BEFORE trigger of a reference table, all copies get one time
 *	current_query()		gives the client's statement, see gateway/client_text.c
 *	to_regclass()		away from home, it and its relatives know of the session's temporary objects, see session/hidden_tables.c
 *	pg_backend_pid()	in a policy that looks for it in a reference table, it is home's, see built_ins.c
 *	random()			after setseed() on another shard, it becomes a call that runs there, see seeds.c
 *	large objects		away from home they are refused, as is pg_sequence_last_value(), see built_ins.c
 *	index maintenance	in a function, it becomes a call that runs on all shards, see maintenance.c
 *
 * Where a stand-in can't ask, it runs the original, which the guards then judge.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/sequence.h"
#include "commands/trigger.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "storage/lock.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_stand_in);
PG_FUNCTION_INFO_V1(quorate_sql_notify);

/* The arguments of quorate.stand_in() are a null, the original function, and then these. */
#define FIRST_ARGUMENT	2

/* The time that all copies use for the present write of a reference table, or 0 */
static TimestampTz common_time = 0;
static TimestampTz common_time_asked_in = 0;

/* At home, locks that end with their transaction need no stand-in. */
static bool
is_about_advisory_locks(Oid function)
{
	return shard_is_about_session_locks(function) || (!this_shard.is_home && shard_takes_advisory_lock(function));
}

static bool
is_about_seed(Oid function)
{
	return function == F_SETSEED || (shard_draws_from_seed(function) && shard_has_met_seed());
}

/* It goes by names, because PostgreSQL 17 lacks some of these functions. */
static bool
needs_state_at_home(Oid function)
{
	const char *name = !this_shard.is_home && function < FirstNormalObjectId ? get_func_name(function) : NULL;

	return name != NULL && (strncmp(name, "lo_", 3) == 0 || function == F_LOREAD || function == F_LOWRITE ||
							strcmp(name, "has_largeobject_privilege") == 0 || function == F_PG_SEQUENCE_LAST_VALUE);
}

/*
 * Planning
 */

typedef struct Redirection
{
	bool		shares_clock;
	bool		has_calls;
	const char *text;
	bool		has_originals;
	Oid			stand_in;
	bool		is_compared;	/* with a column, whose index a volatile stand-in would make useless */
	bool		is_in_policy;
	Query	   *query;			/* the innermost one */
	bool		has_sublink;	/* we have added one to that */
} Redirection;

static Oid
stand_in_function(void)
{
	return shard_own_function("stand_in", (Oid[]) {INTERNALOID, ANYOID}, 2);
}

bool
shard_is_stand_in(Oid function)
{
	return function == stand_in_function();
}

static bool
may_name_temporary_table(Node *name)
{
	char	   *given;

	if (!IsA(name, Const) || ((Const *) name)->constisnull)
		return !IsA(name, Const);
	given = TextDatumGetCString(((Const *) name)->constvalue);
	return strchr(given, '.') == NULL || given[0] == '"' || pg_strncasecmp(given, "pg_temp", 7) == 0;
}

static bool
changes_with_rows(Node *node, void *context)
{
	return node != NULL && (IsA(node, Var) || IsA(node, Aggref) || IsA(node, GroupingFunc) || IsA(node, WindowFunc) || IsA(node, SubLink) ||
							IsA(node, CaseTestExpr) || IsA(node, CoerceToDomainValue) || IsA(node, MergeSupportFunc) ||
							(IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
							expression_tree_walker(node, changes_with_rows, context));
}

/* The second argument of pg_input_is_valid(), if it is a constant */
static const char *
input_type_of(FuncExpr *call)
{
	Const	   *type = call->funcid == F_PG_INPUT_IS_VALID ? lsecond(call->args) : NULL;

	return type != NULL && IsA(type, Const) && !type->constisnull ? TextDatumGetCString(type->constvalue) : "";
}

/* Would this call answer for another session than home's?  A gateway's own query does mean this backend. */
static bool
describes_session(FuncExpr *call, Redirection *how)
{
	bool		describes;

	if (this_shard.is_home)
		return false;
	if (call->funcid == F_PG_MY_TEMP_SCHEMA)
		describes = !how->is_compared;	/* session/hidden_rows.c tries such a condition */
	else if (OidIsValid(shard_catalog_searched_by(call->funcid, input_type_of(call))))
		describes = may_name_temporary_table(linitial(call->args)) &&
			!(how->is_compared && (changes_with_rows((Node *) call, NULL) || contain_volatile_functions((Node *) call)));
	else
		describes = false;
	return describes && (how->text == NULL || strstr(how->text, OWN_QUESTION) == NULL);
}

static bool
needs_stand_in(Node *node, Redirection *how)
{
	FuncExpr   *call = (FuncExpr *) node;

	/* The gateway sees those of the client's own statement.  Without calls, the stand-in still has to warn. */
	if (IsA(node, FuncExpr) && shard_maintains_index(call->funcid))
		return !shard_is_clients_text(how->text);
	if (!how->has_calls)
		return false;
	if (!IsA(node, FuncExpr))
		return IsA(node, NextValueExpr);
	return call->funcid == F_NEXTVAL || call->funcid == F_LASTVAL || call->funcid == F_CURRENT_QUERY || describes_session(call, how) ||
		(how->shares_clock && call->funcid == F_CLOCK_TIMESTAMP) || is_about_advisory_locks(call->funcid) ||
		needs_state_at_home(call->funcid) || is_about_seed(call->funcid);
}

static bool
is_reference_column(Node *node, Query *query)
{
	RangeTblEntry *entry = IsA(node, Var) && ((Var *) node)->varlevelsup == 0 ? rt_fetch(((Var *) node)->varno, query->rtable) : NULL;

	return entry != NULL && entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_REFERENCE;
}

/* Finds the call in "column = pg_backend_pid()", if the column is one of a reference table. */
static ListCell *
backend_in(Node *node, Redirection *how)
{
	List	   *sides = IsA(node, OpExpr) && ((OpExpr *) node)->opfuncid == F_INT4EQ ? ((OpExpr *) node)->args : NIL;

	foreach_ptr(Node, side, !this_shard.is_home && how->has_calls ? sides : NIL)
	{
		int			place = foreach_current_index(side);

		if (IsA(side, FuncExpr) && ((FuncExpr *) side)->funcid == F_PG_BACKEND_PID && is_reference_column(list_nth(sides, 1 - place), how->query))
			return list_nth_cell(sides, place);
	}
	return NULL;
}

static bool
is_policy(Node *node, Query *query)
{
	foreach_node(RangeTblEntry, entry, IsA(node, List) ? query->rtable : NIL)
	{
		if (node == (Node *) entry->securityQuals)
			return true;
	}
	return IsA(node, WithCheckOption) && ((WithCheckOption *) node)->kind != WCO_VIEW_CHECK;
}

/* Sets "has_originals". */
static bool
find_originals(Node *node, Redirection *how)
{
	Query	   *outer = how->query;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		how->query = (Query *) node;
		(void) query_tree_walker((Query *) node, find_originals, how, 0);
		how->query = outer;
		return false;
	}
	how->has_originals |= needs_stand_in(node, how) || backend_in(node, how) != NULL;
	return expression_tree_walker(node, find_originals, how);
}

/* The stand-in for to_regclass() and its relatives has a last argument, which says that its result is only tested for null. */
static void
note_test_for_null(Node *tested, Redirection *how)
{
	FuncExpr   *call;

	if (IsA(tested, SubLink) && ((SubLink *) tested)->subLinkType == EXPR_SUBLINK)
		tested = (Node *) linitial_node(TargetEntry, castNode(Query, ((SubLink *) tested)->subselect)->targetList)->expr;
	call = IsA(tested, RelabelType) ? (FuncExpr *) ((RelabelType *) tested)->arg : NULL;
	if (call != NULL && IsA(call, FuncExpr) && call->funcid == how->stand_in &&
		OidIsValid(shard_catalog_searched_by(DatumGetObjectId(lsecond_node(Const, call->args)->constvalue), "")))
		llast(call->args) = makeBoolConst(true, false);
}

/* The result has the type of "node". */
static Node *
make_stand_in(Oid original, List *arguments, Node *node, Redirection *how)
{
	FuncExpr   *call = makeFuncExpr(how->stand_in, INT8OID,
									list_concat(list_make2(makeNullConst(INTERNALOID, -1, InvalidOid), shard_make_id(OIDOID, original)), arguments),
									InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);

	/* In FROM, PostgreSQL would take the type of a bare call from the catalog.  Relabelling leaves the Datum as it is. */
	return exprType(node) == INT8OID ? (Node *) call : (Node *) makeRelabelType((Expr *) call, exprType(node), -1, exprCollation(node), COERCE_IMPLICIT_CAST);
}

/* A subquery is computed once, so an index can be searched for its value. */
static Node *
computed_once(Node *value, Redirection *how)
{
	how->has_sublink = true;
	return shard_make_select((Expr *) value);
}

static Node *replace_originals(Node *node, Redirection *how);

static Node *
replace_in_query(Query *query, Redirection *how)
{
	Redirection inner = *how;

	inner.query = query;
	inner.is_compared = inner.has_sublink = false;
	query = query_tree_mutator(query, replace_originals, &inner, 0);
	query->hasSubLinks |= inner.has_sublink;
	return (Node *) query;
}

static Node *
replace_originals(Node *node, Redirection *how)
{
	FuncExpr   *call;
	ListCell   *backend;
	Node	   *stand_in;
	bool		was_compared = how->is_compared;
	bool		was_in_policy = how->is_in_policy;

	if (node == NULL)
		return NULL;
	if (IsA(node, Query))
		return replace_in_query((Query *) node, how);
	if (IsA(node, OpExpr))
		how->is_compared = contain_var_clause(node);
	how->is_in_policy |= is_policy(node, how->query);
	node = expression_tree_mutator(node, replace_originals, how);
	how->is_in_policy = was_in_policy;
	how->is_compared = was_compared;
	if (IsA(node, NullTest))
		note_test_for_null((Node *) ((NullTest *) node)->arg, how);
	if (how->is_in_policy && (backend = backend_in(node, how)) != NULL)
		lfirst(backend) = computed_once(make_stand_in(F_PG_BACKEND_PID, NIL, lfirst(backend), how), how);
	if (!needs_stand_in(node, how))
		return node;
	/* An identity column keeps its expression, which needs no right on the sequence. */
	if (!IsA(node, FuncExpr))
		return make_stand_in(F_NEXTVAL, list_make2(shard_make_id(REGCLASSOID, ((NextValueExpr *) node)->seqid), node), node, how);
	call = (FuncExpr *) node;
	/* Its arguments may have names or defaults. */
	if (shard_draws_from_seed(call->funcid))
		call->args = expand_function_arguments(call->args, false, call->funcresulttype, SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(call->funcid)));
	stand_in = make_stand_in(call->funcid, OidIsValid(shard_catalog_searched_by(call->funcid, "")) ?
							 lappend(list_copy(call->args), makeBoolConst(false, false)) : call->args, node, how);
	return how->is_compared && describes_session(call, how) ? computed_once(stand_in, how) : stand_in;
}

/* PL/pgSQL plans a trigger function anew for each trigger, so a plan may depend on the trigger that is running. */
Query *
shard_with_stand_ins(Query *query, const char *text)
{
	TriggerData *event = shard_fired_event();
	Redirection how = {event != NULL && shard_is_in_reference_trigger() && TRIGGER_FIRED_BEFORE(event->tg_event) && query->rtable == NIL,
	shard_gateway_has_calls(), text};

	if (!shard_is_gateways_session() || shard_in_own_code)
		return query;
	(void) find_originals((Node *) query, &how);
	if (!how.has_originals || !OidIsValid(how.stand_in = stand_in_function()))
		return query;
	return (Query *) replace_originals((Node *) query, &how);
}

/* The other functions of large objects create one, which the guards see, or need lo_open() first. */
static bool
may_describe_session(const char *body)
{
	return strstr(body, "to_reg") != NULL || strstr(body, "pg_input_is_valid") != NULL || strstr(body, "pg_my_temp_schema") != NULL ||
		strstr(body, "lo_get") != NULL || strstr(body, "lo_put") != NULL || strstr(body, "lo_open") != NULL || strstr(body, "lo_unlink") != NULL ||
		strstr(body, "lo_export") != NULL || strstr(body, "has_largeobject_privilege") != NULL || strstr(body, "pg_sequence_last_value") != NULL;
}

/* A quick look at the body of an SQL function, in lower case or as a stored tree.  If it is inlined, no planner hook sees its calls. */
static bool
may_need_stand_in(const char *body, bool is_sql)
{
	if (is_sql && (strstr(body, "brin_") != NULL || strstr(body, "gin_clean_pending_list") != NULL))
		return true;
	if (!shard_gateway_has_calls())
		return false;
	if (is_sql)
		return strstr(body, "lastval") != NULL || strstr(body, "currval") != NULL || strstr(body, "setval") != NULL ||
			strstr(body, "advisory") != NULL || strstr(body, "current_query") != NULL ||
			strstr(body, "setseed") != NULL || (shard_has_met_seed() && strstr(body, "random") != NULL) ||
			(this_shard.is_home ? strstr(body, "nextval") != NULL : may_describe_session(body));
	for (const char *at = body; (at = strstr(at, ":funcid ")) != NULL; at++)
	{
		Oid			function = atooid(at + strlen(":funcid "));

		if (function == F_LASTVAL || function == F_CURRVAL || function == F_SETVAL_REGCLASS_INT8 || function == F_SETVAL_REGCLASS_INT8_BOOL ||
			shard_maintains_index(function) || is_about_advisory_locks(function) || function == F_CURRENT_QUERY || is_about_seed(function) ||
			(this_shard.is_home ? function == F_NEXTVAL : function == F_PG_MY_TEMP_SCHEMA || needs_state_at_home(function) ||
			 OidIsValid(shard_catalog_searched_by(function, "regclass"))))
			return true;
	}
	return false;
}

/*
 * Running
 */

static bool
body_has_call(HeapTuple row)
{
	bool		is_sql;
	Datum		tree = SysCacheGetAttr(PROCOID, row, Anum_pg_proc_prosqlbody, &is_sql);
	char	   *body = TextDatumGetCString(is_sql ? SysCacheGetAttrNotNull(PROCOID, row, Anum_pg_proc_prosrc) : tree);
	bool		found;

	for (char *at = body; is_sql && *at != '\0'; at++)
		*at = pg_ascii_tolower(*at);
	found = shard_may_have_call(body, is_sql) || may_need_stand_in(body, is_sql) ||
		(!this_shard.is_home && strstr(body, is_sql ? "xmin" : ":varattno -2 ") != NULL);
	pfree(body);
	return found;
}

/* The planner inlines SQL functions after we have seen the query.  One that needs substitutes must get a plan of its own. */
bool
shard_must_not_inline(Oid function)
{
	HeapTuple	row;
	bool		found = false;

	if (likely(!shard_known) || function < FirstNormalObjectId || !IsTransactionState() ||
		(row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function))) == NULL)
		return false;
	if (((Form_pg_proc) GETSTRUCT(row))->prolang == SQLlanguageId)
		found = body_has_call(row);
	ReleaseSysCache(row);
	return found;
}

/* Has home run a SELECT of ours, and tells whether its first value is true.  Returns false if no call is possible. */
bool
shard_call_home(const char *text, bool *is_true)
{
	Call		call = {.text = text, .shard = NameStr(this_shard.home), .only_reads = true, .effect = EFFECT_READS};

	/* A DataRow has its type, its length, the number of its values and the length of the first one before that value. */
	const int	first_value = 1 + 4 + 2 + 4;

	if (!shard_may_call() || shard_is_in_call || !shard_call(&call))
		return false;
	*is_true = call.rows.cursor + first_value < call.rows.len && call.rows.data[call.rows.cursor + first_value] == 't';
	return true;
}

/* A deferred trigger can't relay, but it can make a call.  Returns false if that isn't needed, or not possible. */
bool
shard_notify_by_call(const char *channel, const char *payload)
{
	return (!this_shard.is_home || shard_runs_for_key(true)) &&
		shard_call_home(psprintf("SELECT pg_catalog.pg_notify(%s, %s), pg_catalog.pg_current_xact_id()" OWN_QUESTION,
								 quote_literal_cstr(channel), quote_literal_cstr(payload != NULL ? payload : "")),
						&(bool) {false});
}

/* The planner substitutes this function for a call of pg_notify() inside a function. */
Datum
quorate_sql_notify(PG_FUNCTION_ARGS)
{
	if (!is_shard())
		return pg_notify(fcinfo);
	shard_notify(PG_ARGISNULL(0) ? "" : text_to_cstring(PG_GETARG_TEXT_PP(0)),
				 PG_ARGISNULL(1) ? "" : text_to_cstring(PG_GETARG_TEXT_PP(1)), shard_notify_by_call);
	PG_RETURN_VOID();
}

static bool
lock_at_home(Oid function, FunctionCallInfo fcinfo, bool *result)
{
	int			count = PG_NARGS() - FIRST_ARGUMENT;
	char	   *keys = count == 0 ? "" :
		count == 1 ? psprintf("'" INT64_FORMAT "'::pg_catalog.int8", PG_GETARG_INT64(FIRST_ARGUMENT)) :
		psprintf("'%d'::pg_catalog.int4, '%d'::pg_catalog.int4", PG_GETARG_INT32(FIRST_ARGUMENT), PG_GETARG_INT32(FIRST_ARGUMENT + 1));

	if (!shard_call_home(psprintf("SELECT pg_catalog.%s(%s)", get_func_name(function), keys), result))
		return false;
	if (shard_is_about_session_locks(function))
		shard_forbid_repetition();
	return true;
}

/*
 * Comes before an unlock away from home that can't be a call.  It would silently leave
 * the lock held, so it is right only if the session has none.  A question to the
 * gateway is possible in many places where a call is not.
 */
static void
require_no_locks_at_home(void)
{
	if (!shard_can_ask_for_numbers() || strcmp(shard_ask_for_number("locks", "any"), "none") != 0)
		shard_require_home("advisory locks");
	/* A trigger of a reference table may have left locks on this copy, and the unlock must not find those. */
	LockReleaseSession(USER_LOCKMETHOD);
}

/* A write of a reference table begins. */
void
shard_forget_common_time(void)
{
	common_time = 0;
}

/* The gateway gives all shards the time of the one that has asked first. */
static TimestampTz
ask_for_common_time(void)
{
	if (common_time == 0 || common_time_asked_in != quorate_request_time())
		common_time = pg_strtoint64(shard_ask_for_number("time", psprintf(INT64_FORMAT, GetCurrentTimestamp())));
	common_time_asked_in = quorate_request_time();
	return common_time;
}

/* As for the original itself, the right is checked and the guards are asked once for each expression. */
static void
check_once(FmgrInfo *call, Oid original)
{
	if (call->fn_extra != NULL)
		return;
	shard_check_right_to_call(original);
	shard_check_seen_original(call, original);
	call->fn_extra = call;
}

static int64
draw_at_home(FmgrInfo *call, Oid sequence)
{
	int64		value;

	check_once(call, F_NEXTVAL);
	shard_before_draw(sequence);
	value = nextval_internal(sequence, true);
	shard_note_last_value(sequence, value, true);
	return value;
}

static Datum
clients_statement(FunctionCallInfo fcinfo)
{
	const char *text;

	check_once(fcinfo->flinfo, F_CURRENT_QUERY);
	text = shard_client_text();
	if (text == NULL)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(text));
}

static Datum
call_original(Oid function, FunctionCallInfo fcinfo)
{
	LOCAL_FCINFO(original, FUNC_MAX_ARGS);
	FmgrInfo	routine;
	Datum		result;

	fmgr_info(function, &routine);
	InitFunctionCallInfoData(*original, &routine, routine.fn_nargs, InvalidOid, NULL, NULL);
	memcpy(original->args, &fcinfo->args[FIRST_ARGUMENT], routine.fn_nargs * sizeof(NullableDatum));
	result = FunctionCallInvoke(original);
	fcinfo->isnull = original->isnull;
	return result;
}

/* The second argument is the type for pg_input_is_valid(), or else says whether the result is only tested for null. */
static Datum
look_up_name(Oid function, FunctionCallInfo fcinfo)
{
	bool		is_test = function == F_PG_INPUT_IS_VALID;
	Oid			catalog = shard_catalog_searched_by(function, is_test ? text_to_cstring(PG_GETARG_TEXT_PP(FIRST_ARGUMENT + 1)) : "");
	Datum		result;

	check_once(fcinfo->flinfo, function);
	result = call_original(function, fcinfo);
	if (!shard_means_hidden_object(catalog, text_to_cstring(PG_GETARG_TEXT_PP(FIRST_ARGUMENT)), is_test ? DatumGetBool(result) : !fcinfo->isnull,
								   is_test || PG_GETARG_BOOL(FIRST_ARGUMENT + 1)))
		return result;
	fcinfo->isnull = false;
	return is_test ? BoolGetDatum(true) : ObjectIdGetDatum(InvalidOid);
}

static Datum
use_generator(Oid function, FunctionCallInfo fcinfo)
{
	Datum		value;

	if (function != F_SETSEED && shard_draw_by_call(function, &fcinfo->args[FIRST_ARGUMENT], &value))
		return value;
	check_once(fcinfo->flinfo, function);
	value = call_original(function, fcinfo);
	if (function == F_SETSEED)
		shard_note_seed();
	return value;
}

Datum
quorate_sql_stand_in(PG_FUNCTION_ARGS)
{
	Oid			original = PG_GETARG_OID(1);
	int			count = PG_NARGS() - FIRST_ARGUMENT;
	bool		result;
	Datum		value;

	for (int i = 1; i < PG_NARGS(); i++)
	{
		if (PG_ARGISNULL(i))
			PG_RETURN_NULL();
	}
	if (original == F_NEXTVAL && count == 1)
		PG_RETURN_INT64(draw_at_home(fcinfo->flinfo, PG_GETARG_OID(FIRST_ARGUMENT)));
	if (original == F_NEXTVAL && count == 2)
	{
		shard_note_last_value(PG_GETARG_OID(FIRST_ARGUMENT), PG_GETARG_INT64(FIRST_ARGUMENT + 1), true);
		return PG_GETARG_DATUM(FIRST_ARGUMENT + 1);
	}
	if (is_about_seed(original) && count == get_func_nargs(original))
		return use_generator(original, fcinfo);
	if (original == F_CURRENT_QUERY && count == 0)
		return clients_statement(fcinfo);
	if (OidIsValid(shard_catalog_searched_by(original, "regclass")) && count == 2)
		return look_up_name(original, fcinfo);
	if (needs_state_at_home(original) && count == get_func_nargs(original))
	{
		check_once(fcinfo->flinfo, original);
		shard_check_built_in(original);
		return call_original(original, fcinfo);
	}
	if ((original == F_PG_MY_TEMP_SCHEMA || original == F_PG_BACKEND_PID) && count == 0)
	{
		check_once(fcinfo->flinfo, original);
		return original == F_PG_MY_TEMP_SCHEMA ? ObjectIdGetDatum(shard_temporary_schema()) : shard_value_of_backend(original, fcinfo);
	}
	if (!(original == F_LASTVAL || original == F_CLOCK_TIMESTAMP || is_about_advisory_locks(original) || shard_maintains_index(original)) ||
		count != get_func_nargs(original))
		elog(ERROR, "function %u has no stand-in", original);
	shard_check_right_to_call(original);

	if (original == F_LASTVAL && shard_can_ask_for_last_values())
		PG_RETURN_INT64(shard_last_value(InvalidOid));
	if (original == F_CLOCK_TIMESTAMP && shard_everywhere && shard_writes_copies() && shard_can_ask_for_numbers())
		PG_RETURN_TIMESTAMPTZ(ask_for_common_time());
	if (!this_shard.is_home && is_about_advisory_locks(original) && lock_at_home(original, fcinfo, &result))
		PG_RETURN_BOOL(result);
	if (shard_maintains_index(original) && shard_maintain_index_by_call(original, &fcinfo->args[FIRST_ARGUMENT], &value))
		return value;

	shard_check_original(fcinfo->flinfo, original);
	if (!this_shard.is_home && shard_is_about_session_locks(original) && !shard_everywhere && !RecoveryInProgress())
		require_no_locks_at_home();
	if (original == F_PG_ADVISORY_UNLOCK_ALL)
	{
		shard_unlock_all();
		PG_RETURN_VOID();
	}
	value = call_original(original, fcinfo);
	shard_note_session_lock(original, &fcinfo->args[FIRST_ARGUMENT], value);
	return value;
}

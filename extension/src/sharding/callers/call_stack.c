/*-------------------------------------------------------------------------
 *
 * call_stack.c
 *	  Track which functions are running, so that the guards know whose query they check.
 *
 * Whether a nested query may read a sharded table depends on the function that
 * runs it.  This file follows the calls through the function manager's hooks, and
 * distinguishes three kinds of function:
 *
 *	hidden		a trigger's or a policy's function, which a gateway cannot see in
 *				the text of a statement
 *	declared	a function that quorate.shard_function() has declared to need only
 *				the rows of one key, so that a gateway sends the call to that shard
 *	helper		an undeclared function that one of the other two calls
 *
 * Nothing is refused here.  callers.c and the guards of each feature do that.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/parallel.h"
#include "access/transam.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/*
 * The running functions, with the innermost last.  Each entry of "hidden" and of
 * "keyed" (the declared ones) is also in "watched".  The setting "quorate.nested"
 * doesn't apply to hidden functions, because the gateway doesn't know of them.
 */
static List *watched = NIL;
BELONGS_TO_FRAME(watched);
static List *hidden = NIL;
BELONGS_TO_FRAME(hidden);
static List *keyed = NIL;
BELONGS_TO_FRAME(keyed);

/* The helper that the executor is about to look up.  We watch it, which keeps the planner from inlining it. */
static Oid	next_helper = InvalidOid;

/* The length of "keyed" when a declared function was called with a key of another shard, or 0 if none was. */
static int	wrong_shard_depth = 0;
BELONGS_TO_FRAME(wrong_shard_depth);

/* The code of the declared function for which call_declared() stands in. */
static PGFunction declared_code = NULL;

/* The start time of the last statement that has written a reference table. */
static TimestampTz writes_copies_at = 0;
BELONGS_TO_FRAME(writes_copies_at);

/* The start time of the last statement that has called a function which runs identically on all shards. */
static TimestampTz calls_same_at = 0;
BELONGS_TO_FRAME(calls_same_at);

/* Of the key that the innermost declared function or trigger runs for */
static int64 own_hash = ANY_KEY_HERE;

bool
shard_is_in_hidden_function(void)
{
	return hidden != NIL;
}

/* Returns the innermost hidden function.  One must be running. */
Oid
shard_hidden_function(void)
{
	Assert(hidden != NIL);
	return llast_oid(hidden);
}

/* Is a declared function running, whoever has called it? */
bool
shard_is_in_declared_function(void)
{
	return keyed != NIL;
}

/* Is a declared function running that a gateway has sent to this shard because of its argument? */
bool
shard_is_in_keyed_function(void)
{
	return shard_nested == NESTED_DECLARED && keyed != NIL;
}

/* Is this a parallel worker for a declared function's query, which has called no such function itself? */
bool
shard_is_in_worker_of_keyed(void)
{
	return IsParallelWorker() && shard_nested == NESTED_DECLARED && keyed == NIL && hidden == NIL;
}

/* Is the innermost function a helper?  The answer counts only if shard_reads_by_promise() is true. */
bool
shard_is_in_helper(void)
{
	return shard_is_in_worker_of_keyed() ||
		(watched != NIL && !list_member_oid(keyed, llast_oid(watched)) && !list_member_oid(hidden, llast_oid(watched)));
}

/* Returns the innermost running function of those that shard_must_watch() has chosen, or InvalidOid. */
Oid
shard_watched_function(void)
{
	return watched != NIL ? llast_oid(watched) : InvalidOid;
}

/*
 * May the running function read this shard's rows of a sharded table?  It isn't
 * enough that the gateway has allowed declared functions, because operators, casts
 * and constraints call functions that it doesn't see.
 */
bool
shard_functions_may_read(void)
{
	return shard_nested == NESTED_ALLOW ||
		(shard_nested == NESTED_DECLARED && wrong_shard_depth == 0 && (keyed != NIL || IsParallelWorker()));
}

/* Is the running function neither hidden nor declared, so that its queries need the rows of all shards? */
bool
shard_needs_all_rows(void)
{
	return hidden == NIL && !shard_functions_may_read();
}

/* Until the overrides are undone, no declaration counts.  So a query gets the rows of all shards, or fails. */
void
shard_ignore_declarations(void)
{
	override_variable(hidden, NIL);
	override_variable(keyed, NIL);
}

/* Is the statement a call of a function that the gateway runs identically on all shards? */
bool
shard_is_in_same_call(void)
{
	return shard_everywhere && calls_same_at == quorate_request_time();
}

/* Does the client's statement write a reference table? */
bool
shard_writes_copies(void)
{
	return writes_copies_at == quorate_request_time();
}

void
shard_note_copies_written(void)
{
	writes_copies_at = quorate_request_time();
}

/* The executor is about to look up a function.  It is this helper, or no helper if that is InvalidOid. */
void
shard_expect_helper(Oid function)
{
	next_helper = function;
}

/* Has it a body in standard SQL that may write?  choice/choice.c must know whose statements it plans. */
static bool
has_stored_writes(Oid function)
{
	HeapTuple	row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	bool		is_null = true;
	bool		found = false;
	Datum		body;

	if (row == NULL)
		return false;
	body = SysCacheGetAttr(PROCOID, row, Anum_pg_proc_prosqlbody, &is_null);
	if (!is_null && ((Form_pg_proc) GETSTRUCT(row))->provolatile == PROVOLATILE_VOLATILE)
	{
		char	   *tree = TextDatumGetCString(body);

		for (char *at = tree; !found && (at = strstr(at, ":resultRelation ")) != NULL; at++)
			found = at[strlen(":resultRelation ")] != '0';
		pfree(tree);
	}
	ReleaseSysCache(row);
	return found;
}

static bool
is_hidden(Oid function)
{
	return get_func_rettype(function) == TRIGGEROID || shard_use_of(function).in_policy;
}

/*
 * Decides whether shard_watch_call() sees the calls of this function.  A true result also
 * keeps the planner from inlining it, which we need in two more cases.  The tables
 * of an inlined set-returning function would look like the client's own.  And in our
 * own code, an inlined body would be parsed without shard_check_trusted().
 */
bool
shard_must_watch(Oid function)
{
	bool		is_helper = function == next_helper;

	next_helper = InvalidOid;
	return unlikely(shard_known) && function >= FirstNormalObjectId && IsTransactionState() &&
		(shard_in_own_code || is_helper || is_hidden(function) || shard_use_of(function).declared || get_func_retset(function) ||
		 (shard_gateway_has_calls() && has_stored_writes(function)));
}

/* Returns the hash of the key that the innermost declared function or trigger runs for, or ANY_KEY_HERE. */
int64
shard_hash_of_own_key(void)
{
	return own_hash;
}

/* Makes the call, and lets it run for the key with this hash. */
Datum
shard_call_for_key(FunctionCallInfo fcinfo, int64 hash)
{
	volatile Datum result = (Datum) 0;

	with_override(own_hash, hash, result = FunctionCallInvoke(fcinfo));
	return result;
}

/* A call through an operator or a cast doesn't count as declared, because no gateway has routed it by its key. */
static bool
is_keyed(FmgrInfo *function)
{
	Node	   *call = function->fn_expr;

	return shard_use_of(function->fn_oid).declared &&
		(keyed != NIL || call == NULL ||
		 (IsA(call, FuncExpr) && ((FuncExpr *) call)->funcformat == COERCE_EXPLICIT_CALL));
}

/*
 * A gateway doesn't see a call in a default, a CHECK or another function, so the key
 * may belong to another shard.  Such a call counts as undeclared.  The hook gets no
 * arguments, so this function replaces the declared function's code for one call.
 */
static Datum
call_declared(PG_FUNCTION_ARGS)
{
	int			key;
	Oid			type;

	Assert(declared_code != NULL && declared_code != call_declared);
	Assert(keyed != NIL && wrong_shard_depth == 0);
	fcinfo->flinfo->fn_addr = declared_code;
	key = shard_use_of(fcinfo->flinfo->fn_oid).key;
	type = get_fn_expr_argtype(fcinfo->flinfo, key);
	if (!OidIsValid(type) || PG_ARGISNULL(key))
		return shard_call_for_key(fcinfo, ANY_KEY_HERE);
	if (!shard_key_is_here(PG_GETARG_DATUM(key), type))
		wrong_shard_depth = list_length(keyed);
	return shard_call_for_key(fcinfo, shard_hash_of_key(PG_GETARG_DATUM(key), type));
}

/* Keeps the stack when a watched function begins or ends. */
void
shard_watch_call(FmgrHookEventType event, FmgrInfo *function)
{
	Assert(wrong_shard_depth <= list_length(keyed));
	if (event != FHET_START)
	{
		if (watched != NIL && llast_oid(watched) == function->fn_oid)
			watched = list_delete_last(watched);
		if (hidden != NIL && llast_oid(hidden) == function->fn_oid)
			hidden = list_delete_last(hidden);
		else if (keyed != NIL && llast_oid(keyed) == function->fn_oid)
			keyed = list_delete_last(keyed);
		if (list_length(keyed) < wrong_shard_depth)
			wrong_shard_depth = 0;
		if (function->fn_addr == call_declared)
			function->fn_addr = declared_code;
	}
	else if (unlikely(shard_known))
	{
		List	  **running = is_hidden(function->fn_oid) ? &hidden : is_keyed(function) ? &keyed : NULL;
		MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

		/* The setting outlasts the statement, so we note the statement to which it applies. */
		if (running == &keyed && shard_nested == NESTED_SAME && shard_everywhere)
			calls_same_at = writes_copies_at = quorate_request_time();
		watched = lappend_oid(watched, function->fn_oid);
		if (running != NULL)
			*running = lappend_oid(*running, function->fn_oid);
		if (running == &keyed && shard_nested == NESTED_DECLARED && wrong_shard_depth == 0)
		{
			declared_code = function->fn_addr;
			function->fn_addr = call_declared;
		}
		MemoryContextSwitchTo(old);
	}
}

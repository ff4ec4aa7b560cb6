/*-------------------------------------------------------------------------
 *
 * built_ins.c
 *	  Built-in functions that would answer for another backend than the session's.
 *
 * lib/sharding/src/built-ins.ts gives each built-in function a class, and a test compares
 * the lists here with it.  A session's backend is the one at home.  So on another shard:
 *
 *	a policy that looks for pg_backend_pid() in a reference table gets it from the gateway
 *	a function whose state only home has is refused when it is called
 *
 * Any other pg_backend_pid() stays this backend's own, because we can't see whether
 * code will look for that value among this server's processes.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* Empty until the gateway has been asked, see gateway/src/shards/questions/backend.ts */
static char answer[16];
ENDS_WITH_TRANSACTION(answer);

/* False: this backend answers for itself. */
static bool
knows_backend_at_home(void)
{
	if (!shard_acts_for_home() || !shard_can_ask_for_numbers())
		return false;
	if (answer[0] == '\0')
		strlcpy(answer, shard_ask_for_number("backend", ""), sizeof(answer));
	return strcmp(answer, "own") != 0;
}

/* The result of pg_backend_pid() at home */
Datum
shard_value_of_backend(Oid function, FunctionCallInfo fcinfo)
{
	Assert(function == F_PG_BACKEND_PID);
	PG_RETURN_INT32(knows_backend_at_home() ? pg_strtoint32(answer) : MyProcPid);
}

/* A function whose state only home has is about to run.  The gateway sends a statement that names one of these home. */
void
shard_check_built_in(Oid function)
{
	/* Inside a hidden or a declared function, the innermost watched one is the stand-in itself. */
	Oid			caller = shard_is_in_hidden_function() ? shard_hidden_function() : shard_watched_function();

	if (shard_acts_for_home() && (shard_is_in_declared_function() || (OidIsValid(caller) && get_func_namespace(caller) != this_shard.schema)))
		shard_require_home(function == F_PG_SEQUENCE_LAST_VALUE ? "sequences" : "large objects");
}

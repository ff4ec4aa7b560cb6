/*-------------------------------------------------------------------------
 *
 * built_ins.c
 *	  Built-in functions that would answer for another backend than the session's.
 *
 * lib/sharding/src/built-ins.ts gives each built-in function a class, and a test compares
 * the lists here with it.  A session's backend is the one at home.  So on another shard:
 *
 *	pg_backend_pid() and the client's address come from the gateway, once for each transaction
 *	a function whose state only home has is refused
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_proc.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/guards/guards.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* In the order of the gateway's answer, see gateway/src/shards/questions/backend.ts */
static const struct
{
	Oid			function;
	PGFunction	own;
	PGFunction	input;
}			of_backend[] = {
	{F_PG_BACKEND_PID, pg_backend_pid, int4in},
	{F_INET_CLIENT_ADDR, inet_client_addr, inet_in},
	{F_INET_CLIENT_PORT, inet_client_port, int4in},
};

/* Empty until the gateway has been asked */
static char answer[128];
ENDS_WITH_TRANSACTION(answer);

/*
 * Is this another shard than home, whose code must behave as if it ran there?  Code that all shards run
 * has its run at home, too.  With SET quorate.shard, the client has chosen this shard.
 */
bool
shard_acts_for_home(void)
{
	return shard_known && !this_shard.is_home && shard_nested != NESTED_ALLOW && (!shard_everywhere || shard_is_in_sharded_trigger());
}

static int
place_of(Oid function)
{
	for (int i = 0; i < lengthof(of_backend); i++)
	{
		if (of_backend[i].function == function)
			return i;
	}
	return -1;
}

bool
shard_describes_backend(Oid function)
{
	return place_of(function) >= 0;
}

/* False: this backend answers for itself. */
static bool
knows_backend_at_home(void)
{
	if (!shard_acts_for_home() || !shard_gateway_tells_session() || !shard_can_ask_for_numbers())
		return false;
	if (answer[0] == '\0')
		strlcpy(answer, shard_ask_for_number("backend", ""), sizeof(answer));
	return strcmp(answer, "own") != 0;
}

/* The result of a function that describes the backend */
Datum
shard_value_of_backend(Oid function, FunctionCallInfo fcinfo)
{
	int			place = place_of(function);
	const char *word = answer;

	if (!knows_backend_at_home())
		return of_backend[place].own(fcinfo);
	for (int i = 0; i < place; i++)
	{
		if ((word = strchr(word, ' ')) == NULL)
			PG_RETURN_NULL();
		word++;
	}
	return DirectFunctionCall1(of_backend[place].input, CStringGetDatum(pnstrdup(word, strcspn(word, " "))));
}

/* Code may look for the id that it has got from pg_backend_pid() among this server's processes. */
int32
shard_process_here(int32 pid)
{
	return pid > 0 && pid == atoi(answer) ? MyProcPid : pid;
}

/* Is its first argument the id of one of this server's processes? */
bool
shard_takes_process(Oid function)
{
	return function == F_PG_CANCEL_BACKEND || function == F_PG_TERMINATE_BACKEND || function == F_PG_BLOCKING_PIDS ||
		function == F_PG_SAFE_SNAPSHOT_BLOCKING_PIDS || function == F_PG_STAT_GET_ACTIVITY || function == F_PG_LOG_BACKEND_MEMORY_CONTEXTS;
}

/* Names what the function uses, if only home has that.  It goes by names, because PostgreSQL 17 lacks some of these functions. */
static const char *
state_at_home(const char *name)
{
	if (strncmp(name, "lo_", 3) == 0 || strcmp(name, "loread") == 0 || strcmp(name, "lowrite") == 0 || strcmp(name, "has_largeobject_privilege") == 0)
		return "large objects";
	if (strcmp(name, "pg_sequence_last_value") == 0 || strcmp(name, "pg_get_sequence_data") == 0)
		return "sequences";
	return strcmp(name, "pg_listening_channels") == 0 ? "notifications" : NULL;
}

/* The executor is about to look up a built-in function.  The gateway sends a statement that names one of these home. */
void
shard_check_built_in(Oid function)
{
	Oid			caller = shard_watched_function();
	const char *state;

	if (!OidIsValid(caller) || !shard_acts_for_home() || func_volatile(function) == PROVOLATILE_IMMUTABLE)
		return;
	state = state_at_home(get_func_name(function));
	if (state != NULL && get_func_namespace(caller) != this_shard.schema)
		shard_require_home(state);
}

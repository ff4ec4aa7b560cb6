/*-------------------------------------------------------------------------
 *
 * depth.c
 *	  Run code at the trigger depth that it would have on one server.
 *
 * Triggers use pg_trigger_depth() to stop their own recursion, and to tell a cascade
 * from a direct write.  So work that one shard does for a trigger on another must count
 * that shard's triggers.  PostgreSQL raises the depth only while it fires a trigger, so
 * we make one up for each level.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "utils/fmgroids.h"
#include "utils/fmgrprotos.h"

#include "sharding/callers/callers.h"

typedef struct Descent
{
	int			depth;
	void		(*run) (void *);
	void	   *argument;
	MemoryContext memory;
} Descent;

int
shard_trigger_depth(void)
{
	return DatumGetInt32(DirectFunctionCall1(pg_trigger_depth, 0));
}

static Datum
go_one_deeper(PG_FUNCTION_ARGS)
{
	Descent    *descent = fcinfo->flinfo->fn_extra;

	MemoryContextSwitchTo(descent->memory);
	shard_run_at_depth(descent->depth, descent->run, descent->argument);
	return PointerGetDatum(NULL);
}

/* It never lowers the depth.  "run" gets the caller's memory context. */
void
shard_run_at_depth(int depth, void (*run) (void *), void *argument)
{
	Descent		descent = {depth, run, argument, CurrentMemoryContext};
	Trigger		trigger = {.tgfoid = F_PG_TRIGGER_DEPTH, .tgenabled = TRIGGER_FIRES_ALWAYS,
	.tgtype = TRIGGER_TYPE_BEFORE | TRIGGER_TYPE_TRUNCATE};
	TriggerDesc triggers = {.triggers = &trigger, .numtriggers = 1, .trig_truncate_before_statement = true};
	FmgrInfo	function = {.fn_addr = go_one_deeper, .fn_oid = trigger.tgfoid, .fn_stats = TRACK_FUNC_ALL, .fn_extra = &descent};
	EState	   *state;

	check_stack_depth();
	if (shard_trigger_depth() >= depth)
	{
		run(argument);
		return;
	}
	state = CreateExecutorState();
	ExecBSTruncateTriggers(state, &(ResultRelInfo) {.ri_TrigDesc = &triggers, .ri_TrigFunctions = &function});
	FreeExecutorState(state);
}

/*-------------------------------------------------------------------------
 *
 * scans.c
 *	  Step in between a scan and its caller.
 *
 * A plan's node has no room for an extension's data.  So all watched scans of the
 * backend are in one list, and each leaves it when its query's memory is freed.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "lib/ilist.h"

#include "sharding/locality/locality.h"

typedef struct Watch
{
	dlist_node	link;
	PlanState  *scan;
	ExecProcNodeMtd next_row;
	RowCheck	check;
	void	   *argument;
	MemoryContextCallback at_end;
} Watch;

/* The one that was used last comes first. */
static dlist_head watches = DLIST_STATIC_INIT(watches);

static Watch *
watch_of(PlanState *scan)
{
	dlist_iter	each;

	dlist_foreach(each, &watches)
	{
		Watch	   *watch = dlist_container(Watch, link, each.cur);

		if (watch->scan == scan)
		{
			dlist_move_head(&watches, each.cur);
			return watch;
		}
	}
	elog(ERROR, "a scan has lost its watch");
}

static TupleTableSlot *
next_watched_row(PlanState *scan)
{
	Watch	   *watch = watch_of(scan);
	TupleTableSlot *row = watch->next_row(scan);

	if (!watch->check(watch->argument, row))
		ExecSetExecProcNode(scan, watch->next_row);
	return row;
}

static void
end_watch(void *watch)
{
	dlist_delete(&((Watch *) watch)->link);
}

/* The query has started.  Several nodes may have the same subplan, so a second call for a scan does nothing. */
void
shard_check_rows(PlanState *scan, RowCheck check, void *argument)
{
	Watch	   *watch;

	if (scan->ExecProcNodeReal == next_watched_row)
		return;
	watch = MemoryContextAlloc(scan->state->es_query_cxt, sizeof(Watch));
	*watch = (Watch) {.scan = scan,.next_row = scan->ExecProcNodeReal,.check = check,.argument = argument,.at_end = {end_watch, watch}};
	dlist_push_head(&watches, &watch->link);
	MemoryContextRegisterResetCallback(scan->state->es_query_cxt, &watch->at_end);
	ExecSetExecProcNode(scan, next_watched_row);
}

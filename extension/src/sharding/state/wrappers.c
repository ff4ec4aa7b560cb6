/*-------------------------------------------------------------------------
 *
 * wrappers.c
 *	  Step in between a node of a running plan and its caller.
 *
 * A plan's node has no room for an extension's data.  So all wrappers of the backend
 * are in one list, and each leaves it when its query's memory is freed.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"

#include "sharding/state/state.h"

/* The one that was used last comes first. */
static dlist_head wrappers = DLIST_STATIC_INIT(wrappers);

static void
end_wrapper(void *wrapper)
{
	dlist_delete(&((NodeWrapper *) wrapper)->link);
}

/*
 * Has the executor call "outer" for the rows of this node, whose query has started.  "argument" must last as long as
 * that query.  Several nodes may have the same subplan, so this does nothing if "outer" is already in place.
 */
void
shard_wrap_node(PlanState *node, ExecProcNodeMtd outer, void *argument)
{
	NodeWrapper *wrapper;

	if (node->ExecProcNodeReal == outer)
		return;
	wrapper = MemoryContextAlloc(node->state->es_query_cxt, sizeof(NodeWrapper));
	*wrapper = (NodeWrapper) {node, outer, node->ExecProcNodeReal, argument,.at_end = {end_wrapper, wrapper}};
	dlist_push_head(&wrappers, &wrapper->link);
	MemoryContextRegisterResetCallback(node->state->es_query_cxt, &wrapper->at_end);
	ExecSetExecProcNode(node, outer);
}

/* Gives "outer" its argument, and the function that it has replaced. */
NodeWrapper *
shard_wrapper_of(PlanState *node, ExecProcNodeMtd outer)
{
	dlist_iter	each;

	dlist_foreach(each, &wrappers)
	{
		NodeWrapper *wrapper = dlist_container(NodeWrapper, link, each.cur);

		if (wrapper->node == node && wrapper->outer == outer)
		{
			dlist_move_head(&wrappers, each.cur);
			return wrapper;
		}
	}
	elog(ERROR, "a node of a plan has lost its wrapper");
}

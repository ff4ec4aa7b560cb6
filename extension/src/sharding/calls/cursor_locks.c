/*-------------------------------------------------------------------------
 *
 * cursor_locks.c
 *	  A cursor with FOR UPDATE locks its rows when they are fetched.
 *
 * Each shard keeps the plan of the cursor's locking piece open (executor/locks.c),
 * and nothing is staged for it in advance.  When the rest needs rows of that piece,
 * it makes the call "lock CURSOR COUNT".  The gateway then lets the shards lock so many
 * rows in the order of the query, and answers with their chunks.  So a client, a
 * portal and a function all lock just the rows that they would on one server.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "nodes/nodeFuncs.h"
#include "utils/memutils.h"
#include "utils/tuplestore.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* A DataRow has its type, its length, the number of its values and the length of the first one before that value. */
#define DATA_ROW_HEAD	(1 + 4 + 2 + 4)

/* Adds the rows of the answer to the store.  Each DataRow is a chunk of one row, see executor/output.c. */
static void
store_chunks(StringInfo answer, NamedTuplestoreScanState *scan)
{
	RowCoder   *coder = shard_row_coder(scan->tupdesc, false);
	Datum	   *values = palloc_array(Datum, scan->tupdesc->natts);
	bool	   *nulls = palloc_array(bool, scan->tupdesc->natts);

	while (answer->cursor < answer->len)
	{
		(void) pq_getmsgbytes(answer, DATA_ROW_HEAD + 1 + SHAPE_LENGTH + 4);
		for (int rows = pq_getmsgint(answer, 4); rows > 0; rows--)
		{
			shard_read_row(coder, answer, values, nulls);
			tuplestore_putvalues(scan->relation, scan->tupdesc, values, nulls);
		}
	}
}

/* Replaces the rows of the store, which have all been read.  Returns false if no more could be locked. */
static bool
lock_next_rows(NamedTuplestoreScanState *scan, LateLocks *locks)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate call", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	uint64		count = locks->wanted == 0 ? 0 : locks->wanted - scan->ss.ps.state->es_processed;
	Call		call = {.text = psprintf("lock %d " UINT64_FORMAT, locks->cursor, count), .shard = NameStr(this_shard.name),
	.only_reads = true, .effect = EFFECT_READS};

	if (!shard_may_call() || shard_is_in_call || !shard_call(&call))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a cursor that locks rows of other shards cannot be read here"),
					 errhint("Fetch its rows in a statement of its own."));
	tuplestore_clear(scan->relation);
	store_chunks(&call.rows, scan);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
	return tuplestore_tuple_count(scan->relation) > 0;
}

static TupleTableSlot *
next_locked_row(PlanState *node)
{
	NodeWrapper *wrapper = shard_wrapper_of(node, next_locked_row);
	LateLocks  *locks = wrapper->argument;
	TupleTableSlot *row = wrapper->inner(node);

	while (TupIsNull(row) && !locks->is_drained)
	{
		locks->is_drained = !lock_next_rows((NamedTuplestoreScanState *) node, locks);
		row = wrapper->inner(node);
	}
	return row;
}

static bool
wrap_scan(PlanState *node, LateLocks *locks)
{
	if (IsA(node, NamedTuplestoreScanState) && ((NamedTuplestoreScanState *) node)->relation == locks->rows)
		shard_wrap_node(node, next_locked_row, locks);
	return planstate_tree_walker(node, wrap_scan, locks);
}

/* A rest has started.  If one of its pieces has yet to lock its rows, the scan of that piece will ask for them. */
void
shard_lock_when_fetched(QueryDesc *rest)
{
	LateLocks  *locks = shard_late_locks_of(rest);

	if (locks != NULL)
		(void) wrap_scan(rest->planstate, locks);
}

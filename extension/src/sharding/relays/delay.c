/*-------------------------------------------------------------------------
 *
 * delay.c
 *	  Decide whether the triggers of a single table may fire late, as they do for a relay.
 *
 * Those triggers would see what the inserting shard has done meanwhile, so such an insert
 * becomes a call.  But other shards can't hide the row of a call from a STABLE function
 * whose statement has begun before it, whereas a relay arrives only after that statement.
 * So it stays a relay while any expression with such a function is alive.  The executor
 * asks for the right to execute each function that it prepares, which is how we hear of them.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "storage/proc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"

/* A transaction relays again if the triggers of so many inserts have used nothing of this shard. */
#define MAX_NEEDLESS_CALLS	64

/* Of the calls that have taken the place of relays */
static struct
{
	int			count;
	bool		are_needed;
}			calls;
ENDS_WITH_TRANSACTION(calls);

/* How many calls of functions that keep their statement's snapshot this transaction has prepared, and not yet freed */
static int	snapshot_readers = 0;
ENDS_WITH_TRANSACTION(snapshot_readers);

/* A cache may keep the expression beyond its transaction. */
static void
forget_reader(void *transaction)
{
	if (snapshot_readers > 0 && MyProc != NULL && (uintptr_t) transaction == MyProc->vxid.lxid)
		snapshot_readers--;
}

/* The executor is preparing a call of this function, in the present memory context. */
void
shard_note_prepared_function(Oid function)
{
	MemoryContextCallback *freed;
	Oid			language;

	if (function < FirstNormalObjectId || func_volatile(function) == PROVOLATILE_VOLATILE || get_func_namespace(function) == this_shard.schema)
		return;
	language = GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function));
	if (language == ClanguageId || language == INTERNALlanguageId)
		return;
	freed = palloc_object(MemoryContextCallback);
	*freed = (MemoryContextCallback) {forget_reader, (void *) (uintptr_t) MyProc->vxid.lxid};
	MemoryContextRegisterResetCallback(CurrentMemoryContext, freed);
	snapshot_readers++;
}

/* Should this insert be a call, because the table's triggers might notice a relay?  One whose effects are sorted can't be. */
bool
shard_must_avoid_delay(Oid relation)
{
	Relation	table;
	bool		has_triggers;

	if (snapshot_readers > 0 || (calls.count >= MAX_NEEDLESS_CALLS && !calls.are_needed) || shard_position().phase != PHASE_NONE)
		return false;
	table = RelationIdGetRelation(relation);
	has_triggers = shard_has_insert_triggers(table);
	RelationClose(table);
	return has_triggers;
}

/* Such a call has ended, or was declined. */
void
shard_note_call_for_relay(bool has_used_this_shard)
{
	calls.count = Min(calls.count + 1, MAX_NEEDLESS_CALLS);
	calls.are_needed |= has_used_this_shard;
}

/*-------------------------------------------------------------------------
 *
 * setvals.c
 *	  Count the calls of setval() on this server.
 *
 * After a setval(), home may give a value again.  So unique/marks.c compares this
 * counter, and takes a value that was drawn before such a call for a given one.
 *
 * Runs in backends of a shard.  Locks: none; an atomic in shared memory.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "port/atomics.h"
#include "storage/shmem.h"

#include "sharding/session/session.h"

static pg_atomic_uint32 *setvals = NULL;

/* Returns the counter.  "adds": the caller has just called setval(). */
uint32
shard_count_setvals(bool adds)
{
	if (setvals == NULL)
		return 0;
	return adds ? pg_atomic_add_fetch_u32(setvals, 1) : pg_atomic_read_membarrier_u32(setvals);
}

Size
shard_setvals_size(void)
{
	return sizeof(pg_atomic_uint32);
}

void
shard_attach_setvals(void)
{
	bool		found;

	setvals = ShmemInitStruct("quorate setvals", shard_setvals_size(), &found);
	if (!found)
		pg_atomic_init_u32(setvals, 0);
}

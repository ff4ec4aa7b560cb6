/*-------------------------------------------------------------------------
 *
 * lease.c
 *	  Whether the leader's last proof of leadership still counts.
 *
 * A lease assumes that the clock runs, and that of a paused virtual machine may
 * stand still.  Such a pause leaves two signs: the members have closed their
 * connections, and the time of day is set forward.  Either one ends the lease, so
 * that the next read waits for a new heartbeat.  A false alarm costs a round trip.
 *
 * Runs in client backends, and in the WAL senders of members.  No locks; atomics.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"
#include "replication/quorum.h"
#include "storage/ipc.h"
#include "storage/lwlock.h"
#include "storage/shmem.h"
#include "utils/timestamp.h"

#include "quorum/lease.h"

/* NTP slews both clocks alike, so only a step changes their difference. */
#define MIN_STEP_US 50000

typedef struct Lease
{
	pg_atomic_uint64 ended_at;	   /* by QuorumClock(); older proofs don't count */
	pg_atomic_uint64 clock_offset; /* the time of day minus QuorumClock() */
} Lease;

static Lease *lease;
static shmem_request_hook_type next_request;
static shmem_startup_hook_type next_startup;

static uint64
clock_offset(void)
{
	return (uint64) GetCurrentTimestamp() - QuorumClock();
}

void
quorate_end_lease(void)
{
	pg_atomic_monotonic_advance_u64(&lease->ended_at, QuorumClock());
}

bool
quorate_lease_holds(int lease_ms)
{
	uint64 offset = clock_offset();
	int64 step = (int64) (offset - pg_atomic_read_u64(&lease->clock_offset));
	uint64 proven;
	uint64 now;

	/* In this order, so that whoever sees the new offset also sees the end. */
	if (step > MIN_STEP_US || step < -MIN_STEP_US)
	{
		quorate_end_lease();
		pg_atomic_write_membarrier_u64(&lease->clock_offset, offset);
	}
	pg_read_barrier();
	proven = QuorumProven();
	now = QuorumClock();
	return proven >= pg_atomic_read_u64(&lease->ended_at) && (proven >= now || now - proven <= (uint64) lease_ms * 1000);
}

static void
request_lease(void)
{
	if (next_request)
		next_request();
	RequestAddinShmemSpace(sizeof(Lease));
}

static void
attach_lease(void)
{
	bool found;

	if (next_startup)
		next_startup();
	LWLockAcquire(AddinShmemInitLock, LW_EXCLUSIVE);
	lease = ShmemInitStruct("quorate lease", sizeof(Lease), &found);
	if (!found)
	{
		pg_atomic_init_u64(&lease->ended_at, 0);
		pg_atomic_init_u64(&lease->clock_offset, clock_offset());
	}
	LWLockRelease(AddinShmemInitLock);
}

void
quorate_install_lease(void)
{
	next_request = shmem_request_hook;
	shmem_request_hook = request_lease;
	next_startup = shmem_startup_hook;
	shmem_startup_hook = attach_lease;
}

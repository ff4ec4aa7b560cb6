/*-------------------------------------------------------------------------
 *
 * quorumheartbeat.c
 *	  Heartbeats: proof of leadership, and the age of a follower's contents.
 *
 * Members echo the time at which the leader sent a heartbeat.  The durability
 * rule, applied to these times, yields the latest time at which no other server
 * can have led (see quorum.h).  The leader sends the age of that proof along
 * with the commit LSN, and a follower derives from it how old its contents are.
 * The same clock tells how long a write of WAL has been under way.
 *
 * Processes: walsenders and the module's process evaluate the echoes, backends
 * wait for a proof, and the walreceiver notes what it hears.
 *
 * Locks: QuorumCtl->mutex, under which a proof is published and what a follower
 * has heard is kept.  Those who wait for a proof sleep on provenCv.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorumheartbeat.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <time.h>

#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "replication/walsender.h"
#include "storage/condition_variable.h"
#include "storage/spin.h"
#include "utils/wait_event.h"

uint64
QuorumClock(void)
{
	struct timespec now;

#ifdef CLOCK_BOOTTIME
	/* a suspended machine must not believe that no time has passed */
	clock_gettime(CLOCK_BOOTTIME, &now);
#else
	clock_gettime(CLOCK_MONOTONIC, &now);
#endif
	return (uint64) now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

uint64
QuorumProven(void)
{
	uint64		proven = pg_atomic_read_u64(&QuorumCtl->proven);

	/* fenced: another one may lead by now */
	pg_read_barrier();
	return quorum_state() == QUORUM_LEADER ? proven : 0;
}

/* A member has confirmed a heartbeat: see what that proves. */
void
QuorumProofGiven(void)
{
	QuorumPeer	peers[QUORUM_MAX_PEERS];
	TimeLineID	tli;
	uint64		proven;
	bool		news = false;
	int			n;

	if (quorum_state() != QUORUM_LEADER)
		return;
	SpinLockAcquire(&QuorumCtl->mutex);
	tli = QuorumCtl->electedTli;
	SpinLockRelease(&QuorumCtl->mutex);

	/* the durability rule, with times in place of positions */
	n = quorum_collect_peers(peers, QUORUM_MAX_PEERS, true, tli);
	for (int i = 0; i < n; i++)
		peers[i].flush = peers[i].confirmed;
	proven = quorum_routine->evaluate(tli, PG_UINT64_MAX, n, peers);

	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_LEADER && QuorumCtl->electedTli == tli &&
		proven > pg_atomic_read_u64(&QuorumCtl->proven))
	{
		pg_atomic_write_u64(&QuorumCtl->proven, proven);
		news = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	if (news && pg_atomic_read_u64(&QuorumCtl->wanted) != 0)
		ConditionVariableBroadcast(&QuorumCtl->provenCv);
}

/* The time for which somebody waits for proof; of interest to walsenders. */
uint64
QuorumProofWanted(void)
{
	return pg_atomic_read_u64(&QuorumCtl->wanted);
}

bool
QuorumProve(uint64 since, int timeoutMs)
{
	uint64		deadline = QuorumClock() + (uint64) timeoutMs * 1000;
	bool		result;

	if (pg_atomic_read_u32(&QuorumCtl->selfSufficient))
		QuorumProofGiven();
	pg_atomic_monotonic_advance_u64(&QuorumCtl->wanted, since);
	WalSndWakeup(true, false);

	ConditionVariablePrepareToSleep(&QuorumCtl->provenCv);
	for (;;)
	{
		uint64		now;

		result = QuorumProven() >= since;
		if (result || quorum_state() != QUORUM_LEADER)
			break;
		now = QuorumClock();
		if (now >= deadline)
			break;
		/* the state may change without a broadcast: look again at times */
		ConditionVariableTimedSleep(&QuorumCtl->provenCv,
									Min((deadline - now) / 1000 + 1, 100),
									WAIT_EVENT_QUORUM_PROOF);
	}
	ConditionVariableCancelSleep();
	return result;
}

/* The holder of WALWriteLock, or the walreceiver, begins or ends a write. */
void
QuorumWritingWAL(bool begins)
{
	if (QuorumEnabled())
		pg_atomic_write_u64(&QuorumCtl->writingSince, begins ? QuorumClock() : 0);
}

/* A walreceiver begins: nothing was heard over this connection yet. */
void
QuorumReceiverStarted(void)
{
	SpinLockAcquire(&QuorumCtl->mutex);
	QuorumCtl->heardAt = 0;
	SpinLockRelease(&QuorumCtl->mutex);
}

/* A follower has heard from its leader. */
void
QuorumHeard(XLogRecPtr commitLsn, int64 proofAge)
{
	XLogRecPtr	replayed = GetXLogReplayRecPtr(NULL);
	uint64		now = QuorumClock();

	SpinLockAcquire(&QuorumCtl->mutex);
	QuorumCtl->heardAt = now;
	if (proofAge < 0)
	{
		/* its word is worth nothing */
	}
	else if (QuorumCtl->heardAsOf == 0 || replayed >= QuorumCtl->heardLsn)
	{
		QuorumCtl->freshAsOf = QuorumCtl->heardAsOf;
		QuorumCtl->heardLsn = commitLsn;
		QuorumCtl->heardAsOf = now - Min(proofAge, now - 1);
	}
	SpinLockRelease(&QuorumCtl->mutex);
}

int64
QuorumStaleness(void)
{
	XLogRecPtr	replayed;
	uint64		asOf;

	if (!RecoveryInProgress())
	{
		asOf = QuorumProven();
		if (asOf == PG_UINT64_MAX)
			return 0;
	}
	else
	{
		replayed = GetXLogReplayRecPtr(NULL);
		SpinLockAcquire(&QuorumCtl->mutex);
		asOf = replayed >= QuorumCtl->heardLsn ?
			QuorumCtl->heardAsOf : QuorumCtl->freshAsOf;
		SpinLockRelease(&QuorumCtl->mutex);
	}
	return asOf == 0 ? -1 : (int64) (QuorumClock() - asOf);
}

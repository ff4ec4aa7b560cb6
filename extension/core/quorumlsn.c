/*-------------------------------------------------------------------------
 *
 * quorumlsn.c
 *	  The commit LSN of a leader, and the replay limit of a server in recovery.
 *
 * A leader passes the positions that its members have reported to the module's
 * rule, and publishes the result as the commit LSN.  That wakes all who wait
 * for it.  A server in recovery replays up to the highest commit LSN that it
 * has learnt: its replay limit.  See quorum.c for the design.
 *
 * Processes: whoever may have completed the quorum evaluates the rule: a
 * walsender after a reply, any process after its flush, the startup process in
 * an election, and the module when the rule changes.  The walreceiver and the
 * startup process move the replay limit, and so does whoever publishes on a
 * server that is elected.  A walsender also decides here whether commits need
 * its member.
 *
 * Locks: both positions are atomics, and are read without a lock.  The commit
 * LSN is published under SyncRepLock, with QuorumCtl->mutex inside.  A peer is
 * copied under the spinlock of its walsender.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorumlsn.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "postmaster/pgarch.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/condition_variable.h"
#include "storage/lwlock.h"
#include "storage/spin.h"

XLogRecPtr
QuorumReplayLimit(void)
{
	if (!QuorumEnabled())
		return PG_UINT64_MAX;
	return pg_atomic_read_u64(&QuorumCtl->replayLimit);
}

void
QuorumInitReplayLimit(XLogRecPtr lsn)
{
	pg_atomic_write_u64(&QuorumCtl->replayLimit, lsn);
	ereport(LOG,
			(errmsg("replay is limited to %X/%X until a leader commits more",
					LSN_FORMAT_ARGS(lsn))));
}

void
QuorumAdvanceReplayLimit(XLogRecPtr lsn)
{
	if (!QuorumEnabled())
		return;
	if (lsn > pg_atomic_read_u64(&QuorumCtl->replayLimit))
	{
		pg_atomic_monotonic_advance_u64(&QuorumCtl->replayLimit, lsn);
		WakeupRecovery();
	}
}

/*
 * The timeline that we replay forks off at "fork" from the one for which the
 * limit was set.  The commit LSN counts bytes, so the limit may lie within a
 * record that was never complete, and of which nothing is left on the new
 * timeline.  Whatever is complete and committed is found on both.
 */
void
QuorumCutReplayLimit(XLogRecPtr fork)
{
	XLogRecPtr	limit = pg_atomic_read_u64(&QuorumCtl->replayLimit);

	if (limit != PG_UINT64_MAX && fork < limit)
		pg_atomic_write_u64(&QuorumCtl->replayLimit, fork);
}

/* What may be shown to those who are not members. */
XLogRecPtr
QuorumVisibleLSN(void)
{
	if (!QuorumEnabled())
		return PG_UINT64_MAX;
	if (RecoveryInProgress())
		return pg_atomic_read_u64(&QuorumCtl->replayLimit);
	return pg_atomic_read_u64(&QuorumCtl->commitLsn);
}

/* Wake the archiver when that is committed, and if it is already. */
void
QuorumWakeArchiverAt(XLogRecPtr lsn)
{
	pg_atomic_write_u64(&QuorumCtl->archiveAt, lsn);
	pg_memory_barrier();
	if (QuorumIsCommitted(lsn))
		PgArchWakeup();
}

bool
QuorumIsCommitted(XLogRecPtr lsn)
{
	return lsn <= pg_atomic_read_u64(&QuorumCtl->commitLsn);
}

void
QuorumSetSelfSufficient(bool on)
{
	pg_atomic_write_u32(&QuorumCtl->selfSufficient, on ? 1 : 0);
}

/*
 * Collect the peers.  With "current" only members that are sent the timeline
 * "tli", and that have reported a position on it.
 */
int
quorum_collect_peers(QuorumPeer *peers, int max, bool current, TimeLineID tli)
{
	int			n = 0;

	for (int i = 0; i < max_wal_senders && n < max; i++)
	{
		WalSnd	   *w = &WalSndCtl->walsnds[i];
		QuorumSender *q = &QuorumSenders[i];

		if (w->pid == 0)
			continue;
		SpinLockAcquire(&w->mutex);
		if (w->pid != 0 && w->kind == REPLICATION_KIND_PHYSICAL &&
			(!current || (q->member && q->tli == tli &&
						  w->flush != InvalidXLogRecPtr)))
		{
			memcpy(peers[n].name, q->name, QUORUM_NAME_LEN);
			peers[n].member = q->member;
			peers[n].spare = q->spare;
			peers[n].pid = w->pid;
			peers[n].tli = q->tli;
			peers[n].write = w->write;
			peers[n].flush = w->flush;
			peers[n].apply = w->apply;
			peers[n].confirmed = q->confirmed;
			peers[n].begun = q->begun;
			peers[n].identity = q->identity;
			peers[n].replyTime = w->replyTime;
			n++;
		}
		SpinLockRelease(&w->mutex);
	}
	return n;
}

int
QuorumGetPeers(QuorumPeer *peers, int max)
{
	return quorum_collect_peers(peers, max, false, 0);
}

/* A batch is worthwhile if a member could flush so often during the delay. */
#define FLUSHES_PER_BATCH	4

static void
set_spare(bool spare)
{
	SpinLockAcquire(&MyWalSnd->mutex);
	MyQuorumSender->spare = spare;
	SpinLockRelease(&MyWalSnd->mutex);
}

/*
 * Called by a walsender whose member has just reported more WAL as flushed,
 * "lag" microseconds after it was sent (-1: unknown).
 *
 * The member is spare if the rule was already met for that position by members
 * that are not spare.  No commit has waited for it then, so under load it gets
 * its WAL in batches, with one flush for several commits (see WalSndLoop()).
 * It stops being spare with the first reply that comes before theirs.  So the
 * quickest members serve the commits, and a spare one takes over when one of
 * them stalls.
 *
 * Members whose disk or network is slow are never spare.  They flush too rarely
 * for batches to save much, and commits gain most from a race among them.  The
 * quickest reply of the last second tells, because busy processors delay many.
 *
 * This only decides when WAL is sent.  The replies of a spare member count like
 * all others, so a wrong decision costs one delay and nothing else.
 */
void
QuorumDecideSpare(XLogRecPtr flushed, TimeOffset lag)
{
	static uint64 quickUntil = 0;
	QuorumPeer	peers[QUORUM_MAX_PEERS];
	TimeLineID	tli = MyQuorumSender->tli;
	uint64		now = QuorumClock();
	int			n;

	if (lag >= 0 && lag * FLUSHES_PER_BATCH < (int64) quorum_batch_delay_ms * 1000)
		quickUntil = now + USECS_PER_SEC;
	if (now >= quickUntil)
	{
		set_spare(false);
		return;
	}

	/* First, so that two walsenders can't each rely on the other one. */
	set_spare(true);

	n = quorum_collect_peers(peers, QUORUM_MAX_PEERS, true, tli);
	for (int i = 0; i < n; i++)
	{
		if (peers[i].spare)
			peers[i].flush = InvalidXLogRecPtr;
	}

	/* Members are compared with each other, so our own disk is left out. */
	if (!pg_atomic_read_u32(&QuorumCtl->selfSufficient) &&
		quorum_routine->evaluate(tli, PG_UINT64_MAX, n, peers) < flushed)
		set_spare(false);
}

/*
 * Evaluate the rule, publish what it yields and wake those who wait in
 * QuorumWaitForLSN().  Returns whether there was anything new.
 */
bool
quorum_publish(void)
{
	QuorumPeer	peers[QUORUM_MAX_PEERS];
	int			n;
	XLogRecPtr	local;
	XLogRecPtr	lsn;
	XLogRecPtr	termStart;
	XLogRecPtr	before = InvalidXLogRecPtr;
	TimeLineID	tli;
	QuorumState state;
	bool		published = false;

	if (!QuorumEnabled())
		return false;

	SpinLockAcquire(&QuorumCtl->mutex);
	state = quorum_state();
	tli = QuorumCtl->electedTli;
	termStart = QuorumCtl->termStart;
	SpinLockRelease(&QuorumCtl->mutex);

	if (state == QUORUM_ELECTED)
		local = termStart;
	else if (state == QUORUM_LEADER)
		local = GetFlushRecPtr(NULL);
	else
		return false;

	n = quorum_collect_peers(peers, QUORUM_MAX_PEERS, true, tli);
	lsn = quorum_routine->evaluate(tli, local, n, peers);

	/*
	 * I2: members may be ahead of our disk.  But a coordinator that recruits
	 * us needs none of them, so what we commit must be in our own log.
	 */
	if (lsn > local)
		lsn = local;

	/*
	 * I2: records of earlier terms are committed by a record of this one, never
	 * on their own: their presence on a quorum now doesn't say that a later
	 * election can't overwrite them.
	 */
	if (lsn < termStart || lsn <= pg_atomic_read_u64(&QuorumCtl->commitLsn))
		return false;

	LWLockAcquire(SyncRepLock, LW_EXCLUSIVE);
	/* I1: QuorumFence() waits for this lock; publish only if not fenced before */
	SpinLockAcquire(&QuorumCtl->mutex);
	state = quorum_state();
	if ((state == QUORUM_ELECTED || state == QUORUM_LEADER) &&
		QuorumCtl->electedTli == tli &&
		lsn > pg_atomic_read_u64(&QuorumCtl->commitLsn))
	{
		/* I3: it only rises */
		before = pg_atomic_read_u64(&QuorumCtl->commitLsn);
		pg_atomic_write_u64(&QuorumCtl->commitLsn, lsn);
		published = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	if (published)
		quorum_wake_waiting(lsn);
	LWLockRelease(SyncRepLock);

	if (published)
	{
		if (state == QUORUM_ELECTED)
			QuorumAdvanceReplayLimit(lsn);
		WalSndWakeupCommitted();

		/* writers that were held up may go on */
		if (pg_atomic_exchange_u32(&QuorumCtl->throttling, 0) != 0)
			ConditionVariableBroadcast(&QuorumCtl->throttleCv);

		/* the archiver doesn't take segments that aren't committed */
		if (XLogArchivingActive() &&
			(before / wal_segment_size != lsn / wal_segment_size ||
			 lsn >= pg_atomic_read_u64(&QuorumCtl->archiveAt)))
		{
			pg_atomic_write_u64(&QuorumCtl->archiveAt, PG_UINT64_MAX);
			PgArchWakeup();
		}
	}
	return published;
}

void
QuorumEvaluate(void)
{
	if (quorum_publish())
		quorum_release_commits();
}

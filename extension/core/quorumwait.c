/*-------------------------------------------------------------------------
 *
 * quorumwait.c
 *	  The wait for the commit LSN.
 *
 * On a leader XLogFlush() ends with this wait, so no page is written and no
 * file is removed before the quorum has the record.  Commits that become
 * visible in the order of their records wait in quorumcommit.c instead.  See
 * quorum.c for the design.
 *
 * Processes: any child of the postmaster that flushes WAL, also in a critical
 * section and while it holds LWLocks.
 *
 * Locks: the waiting queue works like those of SyncRep, and shares their lock
 * and their fields of PGPROC.  SyncRepLock is released before the process
 * sleeps.  After a wait for a page or a file, ControlFileLock is taken to
 * advance minRecoveryPoint.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorumwait.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>
#include <unistd.h>

#include "access/xlog.h"
#include "miscadmin.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "replication/syncrep.h"
#include "storage/latch.h"
#include "storage/lwlock.h"
#include "storage/proc.h"
#include "utils/wait_event.h"

bool
QuorumNeedsFlush(XLogRecPtr lsn)
{
	if (!QuorumEnabled() || !IsUnderPostmaster || !QuorumPageGate)
		return false;
	return lsn > pg_atomic_read_u64(&QuorumCtl->commitLsn);
}

/*
 * A record that ends at lsn is known to be committed.  If data pages or files
 * are going to be changed on the strength of that, pg_control must know.
 */
void
quorum_record_committed(XLogRecPtr lsn, bool files)
{
	/* I2, I3: nobody shows or does anything before the quorum has its record */
	Assert(lsn <= pg_atomic_read_u64(&QuorumCtl->commitLsn));

	if (lsn > pg_atomic_read_u64(&QuorumCtl->committedRecord))
		pg_atomic_monotonic_advance_u64(&QuorumCtl->committedRecord, lsn);
	if (files)
		XLogPersistMinRecoveryPoint(lsn,
									pg_atomic_read_u64(&QuorumCtl->committedRecord));
}

/*
 * The postmaster has died while this process waits.  Whether its record
 * survives is unknown, and no other process may see the answer.  So this
 * process exits without releasing its locks.  A process that waits for one of
 * them would hang, so all others must exit, too.
 */
void
quorum_abandon(void)
{
	for (uint32 i = 0; i < ProcGlobal->allProcCount; i++)
	{
		int			pid = ProcGlobal->allProcs[i].pid;

		if (pid != 0 && pid != MyProcPid)
			kill(pid, SIGQUIT);
	}
	_exit(2);
}

/*
 * How far to wait before a page that was changed at lsn is written.
 *
 * Followers acknowledge a large flush in many small steps.  Bulk work that
 * went on at the first of them would soon wait again, and sync pg_control
 * after each.  So it waits for more, but only for a part of its ring of
 * buffers: the rest is sent while it works.
 */
static XLogRecPtr
awaited_for_page(XLogRecPtr lsn)
{
	const uint64 large = 1024 * 1024;
	XLogRecPtr	flushed = GetFlushRecPtr(NULL);

	return flushed < lsn + large ? lsn : Min(flushed, lsn + 8 * large);
}

/* Take our place in the queue, usually at its end.  Caller holds SyncRepLock. */
static void
begin_waiting(XLogRecPtr lsn)
{
	dlist_iter	iter;

	MyProc->waitLSN = lsn;
	MyProc->syncRepState = SYNC_REP_WAITING;
	dlist_reverse_foreach(iter, &QuorumCtl->waiting)
	{
		if (dlist_container(PGPROC, syncRepLinks, iter.cur)->waitLSN <= lsn)
		{
			dlist_insert_after(iter.cur, &MyProc->syncRepLinks);
			return;
		}
	}
	dlist_push_head(&QuorumCtl->waiting, &MyProc->syncRepLinks);
}

/* The commit LSN has risen to lsn.  Caller holds SyncRepLock. */
void
quorum_wake_waiting(XLogRecPtr lsn)
{
	dlist_mutable_iter iter;

	Assert(LWLockHeldByMeInMode(SyncRepLock, LW_EXCLUSIVE));
	dlist_foreach_modify(iter, &QuorumCtl->waiting)
	{
		PGPROC	   *proc = dlist_container(PGPROC, syncRepLinks, iter.cur);

		if (proc->waitLSN > lsn)
			break;
		dlist_delete_thoroughly(&proc->syncRepLinks);

		/* It reads its state without the lock, and may then queue again. */
		pg_write_barrier();
		proc->syncRepState = SYNC_REP_WAIT_COMPLETE;
		SetLatch(&proc->procLatch);
	}
}

/*
 * Wait until everything up to lsn is committed by the quorum.
 *
 * Like the wait for synchronous replication, but before the commit becomes
 * visible instead of after, and not interruptible.  The record of a waiting
 * process is in the log and may or may not survive, so neither success nor
 * failure could be reported.  Only an immediate shutdown or the postmaster's
 * death ends the wait early, and then no client has seen the transaction.
 *
 * "commit" says that the caller merely commits, that is, will not write or
 * remove data pages or files on the strength of this wait.  In all other cases
 * the position must also be recorded in pg_control: this server restarts as a
 * follower, and a follower is consistent only when it has replayed everything
 * that may have left traces on its disk.
 */
void
QuorumWaitForLSN(XLogRecPtr lsn, bool commit)
{
	XLogRecPtr	awaited = lsn;

	if (!QuorumEnabled() || !IsUnderPostmaster)
		return;
	if (!commit && !QuorumPageGate)
		return;
	if (lsn <= pg_atomic_read_u64(&QuorumCtl->commitLsn))
		goto done;
	if (RecoveryInProgress() || MyProc == NULL)
		return;

	pg_atomic_fetch_add_u64(&QuorumCtl->nwaits, 1);
	if (!commit)
	{
		pg_atomic_fetch_add_u64(&QuorumCtl->npagewaits, 1);
		awaited = awaited_for_page(lsn);
	}

	/*
	 * The flush that precedes this may have been all that was missing.  We
	 * can't end the commits that it covers, because we may hold locks that
	 * come after ProcArrayLock.  Their own backends can.
	 */
	if (quorum_publish())
		quorum_wake_committed();

	HOLD_INTERRUPTS();
	LWLockAcquire(SyncRepLock, LW_EXCLUSIVE);
	if (awaited <= pg_atomic_read_u64(&QuorumCtl->commitLsn))
	{
		LWLockRelease(SyncRepLock);
		RESUME_INTERRUPTS();
		goto done;
	}
	begin_waiting(awaited);
	LWLockRelease(SyncRepLock);
	pg_atomic_fetch_add_u32(&QuorumCtl->nwaiting, 1);

	for (;;)
	{
		int			rc;

		ResetLatch(MyLatch);
		if (MyProc->syncRepState == SYNC_REP_WAIT_COMPLETE)
			break;
		rc = WaitLatch(MyLatch, WL_LATCH_SET | WL_POSTMASTER_DEATH, -1,
					   WAIT_EVENT_QUORUM_WAIT);
		if (rc & WL_POSTMASTER_DEATH)
			quorum_abandon();
	}
	pg_read_barrier();
	MyProc->syncRepState = SYNC_REP_NOT_WAITING;
	MyProc->waitLSN = 0;
	pg_atomic_fetch_sub_u32(&QuorumCtl->nwaiting, 1);

	/* we may have eaten somebody else's wakeup */
	SetLatch(MyLatch);
	RESUME_INTERRUPTS();

done:
	if (RecoveryInProgress())
		return;
	quorum_record_committed(lsn, !commit);
}

/*
 * This transaction is given something that is no transaction's, such as the
 * next number of a sequence, and that the WAL up to "lsn" vouches for.  If it
 * isn't committed yet, the end of this transaction waits for it.
 */
void
QuorumSee(XLogRecPtr lsn)
{
	if (QuorumEnabled() && lsn > QuorumSeenLSN && !RecoveryInProgress() &&
		!QuorumIsCommitted(lsn))
		QuorumSeenLSN = lsn;
}

/*-------------------------------------------------------------------------
 *
 * quorum.c
 *	  Two-phase replication: shared state, grants, and the wait for the quorum.
 *
 * In two-phase replication a follower writes and flushes WAL but replays it
 * only when the leader has told it that the quorum has it.  The highest such
 * position is the commit LSN.  On the leader, XLogFlush() returns only when
 * its argument is at or below the commit LSN; as every write of a data page,
 * of commit status and every removal of a file goes through XLogFlush(),
 * nothing beyond the commit LSN becomes visible or reaches the disk, on any
 * node.  A tail that missed the quorum can therefore be thrown away without
 * rewinding anything.
 *
 * The rule that says what a quorum is belongs to a module (QuorumRoutine), as
 * does the protocol that elects leaders.  What this file guarantees:
 *
 * - A server that has just been started holds no grant: it receives nothing,
 *	 acknowledges nothing and publishes no commit LSN.
 * - A grant is for one term.  Fencing at a higher term withdraws it.
 * - A commit LSN is published only by an elected node or a leader, in its own
 *	 term, from positions that members reported for the timeline of that term,
 *	 and not below the end of that term's first record.
 *
 * "I1" to "I9" are the invariants of the protocol, named where they are kept;
 * the module's documentation has the list.
 *
 * Locks: QuorumCtl->mutex protects everything but the atomics.  Transitions
 * of the state are made in this file only, under that spinlock.  The waiting
 * queue is SyncRep's fourth, protected by SyncRepLock.  SyncRepLock may be
 * taken first and the spinlock inside, never the other way round.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorum.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <signal.h>
#include <time.h>
#include <unistd.h>

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "miscadmin.h"
#include "postmaster/pgarch.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "replication/syncrep.h"
#include "replication/walreceiver.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/condition_variable.h"
#include "storage/latch.h"
#include "storage/lwlock.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/wait_event.h"

#define QUORUM_MAX_PEERS	64

QuorumCtlData *QuorumCtl = NULL;

const QuorumRoutine *quorum_routine = NULL;

int			quorum_heartbeat_ms = 250;
int			quorum_max_uncommitted_wal = 0;
bool		QuorumThrottleExempt = false;
volatile sig_atomic_t QuorumThrottlePending = false;
bool		QuorumPageGate = true;
bool		QuorumCommitOrder = true;
bool		QuorumCommitBegun = false;
XLogRecPtr	QuorumSeenLSN = InvalidXLogRecPtr;

/*
 * Transitions of the state.  Anything not listed here is a bug.
 */
static bool
transition_allowed(QuorumState from, QuorumState to)
{
	switch (to)
	{
		case QUORUM_FENCED:
			return true;
		case QUORUM_FOLLOWER:
		case QUORUM_FETCHING:
		case QUORUM_CANDIDATE:
			return from == QUORUM_FENCED || from == QUORUM_FOLLOWER ||
				from == QUORUM_FETCHING;
		case QUORUM_ELECTED:
			return from == QUORUM_CANDIDATE;
		case QUORUM_LEADER:
			return from == QUORUM_ELECTED;
	}
	return false;
}

/* Caller holds the mutex. */
static bool
set_state(QuorumState to)
{
	QuorumState from = (QuorumState) pg_atomic_read_u32(&QuorumCtl->state);

	if (!transition_allowed(from, to))
		return false;
	pg_atomic_write_u32(&QuorumCtl->state, to);
	pg_atomic_fetch_add_u64(&QuorumCtl->generation, 1);
	return true;
}

Size
QuorumShmemSize(void)
{
	Size		size = MAXALIGN(sizeof(QuorumCtlData));
	int			n = MaxBackends + NUM_AUXILIARY_PROCS;

	size = add_size(size, mul_size(n, sizeof(pg_atomic_uint64)));
	size = add_size(size, mul_size(n, sizeof(TransactionId)));
	size = add_size(size, mul_size(n, sizeof(ProcNumber)));
	return size;
}

void
QuorumShmemInit(void)
{
	bool		found;

	QuorumCtl = ShmemInitStruct("QuorumCtl", QuorumShmemSize(), &found);
	if (!found)
	{
		memset(QuorumCtl, 0, sizeof(QuorumCtlData));
		pg_atomic_init_u64(&QuorumCtl->commitLsn, 0);
		pg_atomic_init_u64(&QuorumCtl->replayLimit, PG_UINT64_MAX);
		pg_atomic_init_u64(&QuorumCtl->archiveAt, PG_UINT64_MAX);
		pg_atomic_init_u64(&QuorumCtl->committedRecord, 0);
		pg_atomic_init_u64(&QuorumCtl->proven, 0);
		pg_atomic_init_u64(&QuorumCtl->wanted, 0);
		ConditionVariableInit(&QuorumCtl->provenCv);
		pg_atomic_init_u64(&QuorumCtl->countAt, 0);
		pg_atomic_init_u64(&QuorumCtl->fullAt, PG_UINT64_MAX);
		pg_atomic_init_u32(&QuorumCtl->throttling, 0);
		ConditionVariableInit(&QuorumCtl->throttleCv);
		pg_atomic_init_u64(&QuorumCtl->writingSince, 0);
		pg_atomic_init_u64(&QuorumCtl->flushingLsn, 0);
		pg_atomic_init_u64(&QuorumCtl->flushWanted, 0);
		pg_atomic_init_u32(&QuorumCtl->hasFlusher, 0);
		pg_atomic_init_u32(&QuorumCtl->knownXid, InvalidTransactionId);
		pg_atomic_init_u64(&QuorumCtl->nwaits, 0);
		pg_atomic_init_u64(&QuorumCtl->npagewaits, 0);
		pg_atomic_init_u32(&QuorumCtl->nwaiting, 0);
		pg_atomic_init_u32(&QuorumCtl->state, QUORUM_FENCED);
		pg_atomic_init_u64(&QuorumCtl->generation, 1);
		pg_atomic_init_u32(&QuorumCtl->selfSufficient, 0);
		pg_atomic_init_u32(&QuorumCtl->conflictProc, (uint32) INVALID_PROC_NUMBER);
		SpinLockInit(&QuorumCtl->mutex);

		QuorumCtl->nslots = MaxBackends + NUM_AUXILIARY_PROCS;
		QuorumCtl->commits = (pg_atomic_uint64 *)
			((char *) QuorumCtl + MAXALIGN(sizeof(QuorumCtlData)));
		QuorumCtl->latestXid = (TransactionId *)
			(QuorumCtl->commits + QuorumCtl->nslots);
		QuorumCtl->batch = (ProcNumber *)
			(QuorumCtl->latestXid + QuorumCtl->nslots);
		for (int i = 0; i < QuorumCtl->nslots; i++)
			pg_atomic_init_u64(&QuorumCtl->commits[i], 0);
	}
}

void
QuorumChanged(void)
{
	if (quorum_routine && quorum_routine->changed)
		quorum_routine->changed();
}

void
QuorumGetInfo(QuorumInfo *info)
{
	uint64		heardAt;

	memset(info, 0, sizeof(*info));
	SpinLockAcquire(&QuorumCtl->mutex);
	info->state = quorum_state();
	info->fenceTerm = QuorumCtl->fenceTerm;
	info->term = QuorumCtl->term;
	memcpy(info->leader, QuorumCtl->leader, QUORUM_NAME_LEN);
	info->termStart = QuorumCtl->termStart;
	info->logTli = QuorumCtl->logTli;
	info->logEnd = QuorumCtl->logEnd;
	heardAt = QuorumCtl->heardAt;
	SpinLockRelease(&QuorumCtl->mutex);
	info->replayLimit = pg_atomic_read_u64(&QuorumCtl->replayLimit);
	info->commitLsn = Max(pg_atomic_read_u64(&QuorumCtl->commitLsn),
						  info->replayLimit == PG_UINT64_MAX ? 0 : info->replayLimit);
	info->committedRecord = pg_atomic_read_u64(&QuorumCtl->committedRecord);
	info->heardAt = heardAt;
	info->writingSince = pg_atomic_read_u64(&QuorumCtl->writingSince);
	info->selfSufficient = pg_atomic_read_u32(&QuorumCtl->selfSufficient) != 0;
	info->nwaits = pg_atomic_read_u64(&QuorumCtl->nwaits);
	info->npagewaits = pg_atomic_read_u64(&QuorumCtl->npagewaits);
	info->nwaiting = (int) pg_atomic_read_u32(&QuorumCtl->nwaiting);
}

/* ------------------------------------------------------------------------
 * Grants
 * ------------------------------------------------------------------------
 */

/*
 * End the walreceiver, if there is one, without waiting.  It must not be
 * allowed to acknowledge anything under a grant that was withdrawn; what it
 * acknowledged before is part of the log that we are going to report.
 */
static void
terminate_walreceiver(void)
{
	pid_t		pid;

	SpinLockAcquire(&WalRcv->mutex);
	pid = WalRcv->pid;
	SpinLockRelease(&WalRcv->mutex);
	if (pid != 0)
		kill(pid, SIGTERM);
}

QuorumResult
QuorumFence(uint32 term)
{
	bool		withdrawn = false;
	QuorumResult result = QUORUM_OK;

	SpinLockAcquire(&QuorumCtl->mutex);
	/* I4: a promise is never lowered */
	if (term < QuorumCtl->fenceTerm)
		result = QUORUM_STALE_TERM;
	else
	{
		QuorumCtl->fenceTerm = term;
		if (QuorumCtl->term < term)
		{
			withdrawn = quorum_state() != QUORUM_FENCED;
			(void) set_state(QUORUM_FENCED);
			QuorumCtl->term = 0;
			QuorumCtl->electedTli = 0;
			pg_atomic_write_u64(&QuorumCtl->proven, 0);
			QuorumCtl->leader[0] = '\0';
			QuorumCtl->conninfo[0] = '\0';
		}
	}
	SpinLockRelease(&QuorumCtl->mutex);

	if (result == QUORUM_OK && withdrawn)
	{
		/*
		 * Wait for an evaluation that may be under way: it publishes while
		 * it holds SyncRepLock, after having looked at the state.
		 */
		LWLockAcquire(SyncRepLock, LW_EXCLUSIVE);
		LWLockRelease(SyncRepLock);
		terminate_walreceiver();
		WakeupRecovery();
		QuorumChanged();
	}
	return result;
}

QuorumResult
QuorumFollow(uint32 term, const char *leader, const char *conninfo,
			 TimeLineID fetchTli)
{
	QuorumState to = fetchTli != 0 ? QUORUM_FETCHING : QUORUM_FOLLOWER;
	QuorumResult result = QUORUM_OK;
	bool		same = false;

	SpinLockAcquire(&QuorumCtl->mutex);
	if (term < QuorumCtl->fenceTerm)
		result = QUORUM_STALE_TERM;
	else if (QuorumCtl->recoveryEnded)
		result = QUORUM_RESTART_REQUIRED;
	else if (QuorumCtl->term == term && quorum_state() == to &&
			 QuorumCtl->fetchTli == fetchTli &&
			 strcmp(QuorumCtl->leader, leader) == 0 &&
			 strcmp(QuorumCtl->conninfo, conninfo) == 0)
		same = true;
	else if (!set_state(to))
		result = QUORUM_WRONG_STATE;
	else
	{
		QuorumCtl->fenceTerm = term;
		QuorumCtl->term = term;
		QuorumCtl->fetchTli = fetchTli;
		QuorumCtl->logTli = 0;
		QuorumCtl->logEnd = InvalidXLogRecPtr;
		strlcpy(QuorumCtl->leader, leader, QUORUM_NAME_LEN);
		strlcpy(QuorumCtl->conninfo, conninfo, QUORUM_CONNINFO_LEN);
	}
	SpinLockRelease(&QuorumCtl->mutex);

	if (result == QUORUM_OK && !same)
	{
		terminate_walreceiver();
		WakeupRecovery();
		QuorumEndConflictWait();
		QuorumChanged();
	}
	return result;
}

QuorumResult
QuorumElect(uint32 term)
{
	QuorumResult result = QUORUM_OK;

	SpinLockAcquire(&QuorumCtl->mutex);
	if (term < QuorumCtl->fenceTerm)
		result = QUORUM_STALE_TERM;
	else if (QuorumCtl->recoveryEnded)
		result = QUORUM_RESTART_REQUIRED;
	else if (!set_state(QUORUM_CANDIDATE))
		result = QUORUM_WRONG_STATE;
	else
	{
		QuorumCtl->fenceTerm = term;
		QuorumCtl->term = term;
		QuorumCtl->termStart = InvalidXLogRecPtr;
		QuorumCtl->leader[0] = '\0';
		QuorumCtl->conninfo[0] = '\0';
	}
	SpinLockRelease(&QuorumCtl->mutex);

	if (result == QUORUM_OK)
	{
		terminate_walreceiver();
		WakeupRecovery();
		QuorumEndConflictWait();
		QuorumChanged();
	}
	return result;
}

/* Term for which an election was asked and not yet begun, or 0. */
TimeLineID
QuorumElectionRequested(void)
{
	TimeLineID	tli = 0;

	if (quorum_state() != QUORUM_CANDIDATE)
		return 0;
	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_CANDIDATE)
		tli = QuorumCtl->term;
	SpinLockRelease(&QuorumCtl->mutex);
	return tli;
}

/*
 * The startup process has written the first record of timeline "tli", which
 * ends at "end".  If we were fenced in the meantime the record is just a dead
 * tail.
 */
void
QuorumElectionDone(TimeLineID tli, XLogRecPtr end)
{
	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_CANDIDATE && QuorumCtl->term == tli)
	{
		QuorumCtl->termStart = end;
		QuorumCtl->electedTli = tli;
		QuorumCtl->logTli = tli;
		QuorumCtl->logEnd = end;
		(void) set_state(QUORUM_ELECTED);
	}
	SpinLockRelease(&QuorumCtl->mutex);

	/* serve it; and the rule may be content with us alone */
	WalSndWakeup(true, true);
	QuorumEvaluate();
	QuorumChanged();
}

void
QuorumElectionFailed(void)
{
	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_CANDIDATE)
	{
		(void) set_state(QUORUM_FENCED);
		QuorumCtl->term = 0;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	QuorumChanged();
}

/* Are we elected, but still in recovery? */
bool
QuorumElected(TimeLineID *tli, XLogRecPtr *end)
{
	bool		result = false;

	if (!QuorumEnabled() || quorum_state() != QUORUM_ELECTED)
		return false;
	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_ELECTED)
	{
		*tli = QuorumCtl->electedTli;
		*end = QuorumCtl->termStart;
		result = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	return result;
}

/*
 * The term's record is committed and replayed: may recovery end?  From here
 * on this server can't become a follower without a restart.
 */
bool
QuorumLeaveRecovery(void)
{
	bool		result = false;

	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_ELECTED)
	{
		/* I6: nobody writes here before the quorum has the term's record */
		Assert(pg_atomic_read_u64(&QuorumCtl->commitLsn) >= QuorumCtl->termStart);
		QuorumCtl->recoveryEnded = true;
		QuorumCtl->leftTli = QuorumCtl->electedTli;
		QuorumCtl->leftEnd = QuorumCtl->termStart;
		result = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	return result;
}

/*
 * What QuorumLeaveRecovery() granted.  Being fenced since then doesn't undo
 * it: the server goes on out of recovery, but won't be a leader.
 */
bool
QuorumLeftRecovery(TimeLineID *tli, XLogRecPtr *end)
{
	bool		result;

	SpinLockAcquire(&QuorumCtl->mutex);
	result = QuorumCtl->leftTli != 0;
	*tli = QuorumCtl->leftTli;
	*end = QuorumCtl->leftEnd;
	SpinLockRelease(&QuorumCtl->mutex);
	return result;
}

/* Recovery has ended on timeline "tli". */
void
QuorumRecoveryEnded(TimeLineID tli)
{
	SpinLockAcquire(&QuorumCtl->mutex);
	QuorumCtl->recoveryEnded = true;
	if (quorum_state() == QUORUM_ELECTED && QuorumCtl->electedTli == tli)
	{
		(void) set_state(QUORUM_LEADER);
		QuorumCtl->logTli = 0;
		QuorumCtl->logEnd = InvalidXLogRecPtr;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	QuorumEvaluate();
	QuorumChanged();
}

void
QuorumSetLogEnd(TimeLineID tli, XLogRecPtr end)
{
	SpinLockAcquire(&QuorumCtl->mutex);
	if (quorum_state() == QUORUM_FENCED)
	{
		QuorumCtl->logTli = tli;
		QuorumCtl->logEnd = end;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	WalSndWakeup(true, false);
}

/*
 * The log that a server in recovery offers to members, beyond what it has
 * replayed: all of it when its end is known and can't move.
 */
bool
QuorumServedLog(TimeLineID *tli, XLogRecPtr *end)
{
	bool		result = false;

	if (!QuorumEnabled())
		return false;
	SpinLockAcquire(&QuorumCtl->mutex);
	if (QuorumCtl->logTli != 0 &&
		(quorum_state() == QUORUM_FENCED || quorum_state() == QUORUM_ELECTED))
	{
		*tli = QuorumCtl->logTli;
		*end = QuorumCtl->logEnd;
		result = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	return result;
}

uint64
QuorumGeneration(void)
{
	return pg_atomic_read_u64(&QuorumCtl->generation);
}

/*
 * Where to stream from, if the grant allows it.  "target" is the timeline
 * that the sender must be on: a term's leader writes the timeline of that
 * name.
 */
bool
QuorumStreamSource(char *conninfo, TimeLineID *target, uint64 *generation)
{
	bool		result = false;

	SpinLockAcquire(&QuorumCtl->mutex);
	*generation = pg_atomic_read_u64(&QuorumCtl->generation);
	if (quorum_state() == QUORUM_FOLLOWER || quorum_state() == QUORUM_FETCHING)
	{
		memcpy(conninfo, QuorumCtl->conninfo, QUORUM_CONNINFO_LEN);
		*target = quorum_state() == QUORUM_FOLLOWER ?
			QuorumCtl->term : QuorumCtl->fetchTli;
		result = true;
	}
	SpinLockRelease(&QuorumCtl->mutex);
	return result;
}

/*
 * I8: only the startup process begins terms and starts walreceivers, and the
 * quorum may depend on either.  Is it needed for that, or to replay what a new
 * leader must have replayed?  Then it can't wait for queries that are in the
 * way of replay.  Called by the startup process before each such wait.
 */
bool
QuorumNeedsStartup(void)
{
	if (!QuorumEnabled())
		return false;

	/* first, so that whoever needs it from here on ends the wait */
	pg_atomic_write_membarrier_u32(&QuorumCtl->conflictProc, (uint32) MyProcNumber);
	switch (quorum_state())
	{
		case QUORUM_CANDIDATE:
		case QUORUM_ELECTED:
			return true;
		case QUORUM_FOLLOWER:
		case QUORUM_FETCHING:
			return !WalRcvStreaming();
		case QUORUM_FENCED:
		case QUORUM_LEADER:
			break;
	}
	return false;
}

bool
QuorumIsFenced(void)
{
	return QuorumEnabled() && quorum_state() == QUORUM_FENCED;
}

/* Does the quorum wait for this server to replay the log and lead? */
bool
QuorumIsElected(void)
{
	return QuorumEnabled() && quorum_state() == QUORUM_ELECTED;
}

/*
 * Is there something for the startup process to do that can't wait until it has
 * replayed what it has?
 */
bool
QuorumInterruptsReplay(void)
{
	QuorumState state;

	if (!QuorumEnabled())
		return false;
	state = quorum_state();
	return state == QUORUM_CANDIDATE ||
		((state == QUORUM_FOLLOWER || state == QUORUM_FETCHING) && !WalRcvStreaming());
}

/* Let the startup process look again whether it may wait for a query. */
void
QuorumEndConflictWait(void)
{
	ProcNumber	procno;

	if (!QuorumEnabled())
		return;
	procno = (ProcNumber) pg_atomic_read_membarrier_u32(&QuorumCtl->conflictProc);
	if (procno != INVALID_PROC_NUMBER)
		SetLatch(&GetPGProcByNumber(procno)->procLatch);
}

/* Does the grant under which a walreceiver was started still stand? */
bool
QuorumMayReceive(uint64 generation)
{
	QuorumState state = quorum_state();

	return (state == QUORUM_FOLLOWER || state == QUORUM_FETCHING) &&
		QuorumGeneration() == generation;
}

bool
QuorumMayAcknowledge(uint64 generation)
{
	return quorum_state() == QUORUM_FOLLOWER && QuorumGeneration() == generation;
}

/* ------------------------------------------------------------------------
 * The replay limit and the commit LSN
 * ------------------------------------------------------------------------
 */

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

bool
QuorumNeedsFlush(XLogRecPtr lsn)
{
	if (!QuorumEnabled() || !IsUnderPostmaster || !QuorumPageGate)
		return false;
	return lsn > pg_atomic_read_u64(&QuorumCtl->commitLsn);
}

void
QuorumSetSelfSufficient(bool on)
{
	pg_atomic_write_u32(&QuorumCtl->selfSufficient, on ? 1 : 0);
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
	const int	mode = SYNC_REP_WAIT_QUORUM;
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
	MyProc->waitLSN = awaited;
	MyProc->syncRepState = SYNC_REP_WAITING;
	SyncRepQueueInsert(mode);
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

/*
 * Collect the peers.  With "current" only members that are sent the timeline
 * "tli", and that have reported a position on it.
 */
static int
collect_peers(QuorumPeer *peers, int max, bool current, TimeLineID tli)
{
	int			n = 0;

	for (int i = 0; i < max_wal_senders && n < max; i++)
	{
		WalSnd	   *w = &WalSndCtl->walsnds[i];

		if (w->pid == 0)
			continue;
		SpinLockAcquire(&w->mutex);
		if (w->pid != 0 && w->kind == REPLICATION_KIND_PHYSICAL &&
			(!current || (w->member && w->tli == tli &&
						  w->flush != InvalidXLogRecPtr)))
		{
			memcpy(peers[n].name, w->name, QUORUM_NAME_LEN);
			peers[n].member = w->member;
			peers[n].pid = w->pid;
			peers[n].tli = w->tli;
			peers[n].write = w->write;
			peers[n].flush = w->flush;
			peers[n].apply = w->apply;
			peers[n].confirmed = w->confirmed;
			peers[n].begun = w->begun;
			peers[n].identity = w->identity;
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
	return collect_peers(peers, max, false, 0);
}

/* ------------------------------------------------------------------------
 * Heartbeats
 * ------------------------------------------------------------------------
 */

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
	n = collect_peers(peers, QUORUM_MAX_PEERS, true, tli);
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

	n = collect_peers(peers, QUORUM_MAX_PEERS, true, tli);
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
	{
		WalSndCtl->lsn[SYNC_REP_WAIT_QUORUM] = lsn;
		(void) SyncRepWakeQueue(false, SYNC_REP_WAIT_QUORUM);
	}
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

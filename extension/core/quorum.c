/*-------------------------------------------------------------------------
 *
 * quorum.c
 *	  Two-phase replication: shared state, grants and elections.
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
 * does the protocol that elects leaders.  What the core guarantees:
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
 * This file holds the state and makes all its transitions.  quorumlsn.c
 * publishes the commit LSN, quorumwait.c and quorumcommit.c wait for it, and
 * quorumheartbeat.c proves that a leader still leads.  What concerns the files
 * of the log begins in access/transam/xlogquorum.c.
 *
 * Processes: the module's process gives and withdraws grants.  The startup
 * process carries out an election.  It, the walreceiver and the walsenders ask
 * what the grant allows.
 *
 * Locks: QuorumCtl->mutex protects everything but the atomics.  Transitions
 * are made under that spinlock.  SyncRepLock may be taken first and the
 * spinlock inside, never the other way round.
 *
 * Portions Copyright (c) 2026, PostgreSQL Global Development Group
 *
 * IDENTIFICATION
 *	  src/backend/replication/quorum.c
 *
 *-------------------------------------------------------------------------
 */
#include "postgres.h"

#include <poll.h>
#include <signal.h>
#include <sys/socket.h>

#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "libpq/libpq-be.h"
#include "miscadmin.h"
#include "portability/instr_time.h"
#include "replication/quorum.h"
#include "replication/quorum_private.h"
#include "replication/walreceiver.h"
#include "replication/walsender.h"
#include "storage/condition_variable.h"
#include "storage/latch.h"
#include "storage/lwlock.h"
#include "storage/pmsignal.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/wait_event.h"

QuorumCtlData *QuorumCtl = NULL;
QuorumSender *QuorumSenders = NULL;
ConditionVariable *QuorumWalOnlyCv = NULL;

const QuorumRoutine *quorum_routine = NULL;

int			quorum_heartbeat_ms = 250;
int			quorum_batch_delay_ms = 0;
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

	size = add_size(size, mul_size(max_wal_senders, sizeof(QuorumSender)));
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
	QuorumSenders = (QuorumSender *)
		((char *) QuorumCtl + MAXALIGN(sizeof(QuorumCtlData)));
	QuorumWalOnlyCv = &QuorumCtl->walOnlyCv;
	if (!found)
	{
		memset(QuorumCtl, 0, QuorumShmemSize());
		LWLockInitialize(QuorumCommitLock, LWLockNewTrancheId());
		dlist_init(&QuorumCtl->waiting);
		ConditionVariableInit(&QuorumCtl->walOnlyCv);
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
		QuorumCtl->commits = (pg_atomic_uint64 *) (QuorumSenders + max_wal_senders);
		QuorumCtl->latestXid = (TransactionId *)
			(QuorumCtl->commits + QuorumCtl->nslots);
		QuorumCtl->batch = (ProcNumber *)
			(QuorumCtl->latestXid + QuorumCtl->nslots);
		for (int i = 0; i < QuorumCtl->nslots; i++)
			pg_atomic_init_u64(&QuorumCtl->commits[i], 0);
	}
	LWLockRegisterTranche(QuorumCommitLock->tranche, "QuorumCommit");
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
 * way of replay.  The startup process asks before each such wait.
 */
bool
QuorumNeedsStartup(void)
{
	if (!QuorumEnabled())
		return false;

	/* first, so that whoever needs it from here on ends the wait */
	if (AmStartupProcess())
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

/* A client that reads within this time gets an ordinary error for a conflict. */
#define STALLED_CLIENT_MS 1000

static double
monotonic_ms(void)
{
	instr_time	now;

	INSTR_TIME_SET_CURRENT(now);
	return INSTR_TIME_GET_MILLISEC(now);
}

/*
 * Replay waits for this backend, which waits for its client to read.  Returns
 * when the write can be tried again.  If the quorum needs the startup process
 * meanwhile, we shut the socket down: the write then fails, and the backend
 * ends as with any lost client.  That also works while an error is being sent,
 * when no interrupt is accepted.
 */
void
QuorumWaitForStalledClient(void)
{
	static double began_ms = 0;
	static double returned_ms = 0;

	if (!QuorumEnabled() || MyProcPort == NULL)
		return;

	/* A client that reads a large row slowly brings us here again and again. */
	if (monotonic_ms() - returned_ms > STALLED_CLIENT_MS)
		began_ms = monotonic_ms();
	pgstat_report_wait_start(WAIT_EVENT_CLIENT_WRITE);
	while (RecoveryInProgress() && PostmasterIsAlive() &&
		   !(ProcDiePending && InterruptHoldoffCount == 0))
	{
		struct pollfd client = {.fd = MyProcPort->sock,.events = POLLOUT};

		if (monotonic_ms() - began_ms >= STALLED_CLIENT_MS && QuorumNeedsStartup())
		{
			shutdown(MyProcPort->sock, SHUT_RDWR);

			/* ereport() would raise the conflict in the middle of a message. */
			HOLD_INTERRUPTS();
			ereport(COMMERROR,
					(errmsg("closing the connection because its client does not read, and its query keeps this server from leading or following")));
			RESUME_INTERRUPTS();
			break;
		}
		if (poll(&client, 1, 100) > 0)
		{
			/* A barrier is signalled only once, and the write may block again. */
			SetLatch(MyLatch);
			break;
		}
	}
	pgstat_report_wait_end();
	returned_ms = monotonic_ms();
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

/*-------------------------------------------------------------------------
 *
 * quiesce.c
 *	  Hold new transactions at their first statement.
 *
 * For a planned change of the leader: transactions in flight end, new ones
 * wait, so that no client sees an error.  A client backend declares each
 * transaction before its first statement (admitted[] = its local transaction
 * id) and only then looks whether the server is quiesced; the control worker
 * sets the flag first and looks at the declarations afterwards.  With a full
 * barrier on both sides one of them sees the other.
 *
 * On a shard, a transaction in flight may wait, on another shard, for one that
 * has yet to begin here.  Only gateways know which these are, and they hold all
 * others themselves.  So their sessions in sharded databases pass until nothing
 * is in flight.  Then the control worker seals the gate, in the same way as it
 * has closed it.
 *
 * Before that, it waits a short time for the vouchers of the processes that
 * listen for gateways (clients/listeners.c).  One that is asked passes, too,
 * until that time is over.
 *
 * Quiescing ends by itself after its timeout, because the coordinator that
 * asked for it may be gone, and the sidecar may be frozen.
 *
 * A transaction that waits has not begun to do anything; it can be cancelled
 * and terminated, and statement_timeout holds.  When this server is fenced, it
 * will never begin here: the session ends with 57P01, and before the server is
 * stopped, which would leave open what has become of it.  The request may have
 * committed other transactions before, as a procedure can; clients/outcome.c says so.
 * Walsenders, background workers and sessions with "quorate.control" don't take
 * part, nor do function calls over the fast path.
 *
 * Locks: none; atomics and a condition variable in shared memory.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"
#include "replication/walsender.h"
#include "storage/proc.h"
#include "storage/procnumber.h"
#include "tcop/dest.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "quorum/quorum.h"
#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* the transaction that this backend declared last */
static LocalTransactionId declared = InvalidLocalTransactionId;

/* What IdleReportCount was then.  Until that goes up, the same request is under way. */
static uint64 declared_in_request = PG_UINT64_MAX;

static uint32 wait_event = 0;

#define GATE_OPEN			0
#define GATE_CLOSED			1	/* except for the gateways of shards, and listeners */
#define GATE_SEALED			2

#define QUIESCE_LOOK_MS		1000	/* if there's no time limit */
#define VOUCHERS_WAIT_MS	1000

/* Control worker: when it stops waiting for vouchers, or 0 if it hasn't asked since it closed the gate */
static uint64 vouchers_until = 0;

/* How long to sleep until the gate may have opened by itself */
static long
until_look_ms(void)
{
	uint64		until = pg_atomic_read_u64(&quorate_shared->quiesced_until);
	uint64		now = QuorumClock();

	if (until == 0)
		return QUIESCE_LOOK_MS;
	return until <= now ? 1 : (long) ((until - now) / 1000 + 1);
}

void
quorate_end_if_fenced(const char *detail)
{
	QuorumInfo	info;

	QuorumGetInfo(&info);
	if (info.state != QUORUM_LEADER)
		ereport(FATAL,
				(errcode(ERRCODE_ADMIN_SHUTDOWN),
				 errmsg("terminating connection because this server no longer leads"),
				 detail ? errdetail("%s", detail) : 0));
}

static bool
is_held(void)
{
	return quorate_is_quiesced() &&
		!(((shard_has_shown_key && shard_possible) || quorate_is_asked_for_voucher()) &&
		  pg_atomic_read_u32(&quorate_shared->quiesced) == GATE_CLOSED);
}

static void
wait_for_admission(pg_atomic_uint32 *slot)
{
	if (wait_event == 0)
		wait_event = WaitEventExtensionNew("QuorateQuiesce");

	/* Not in flight as long as we wait, nor if the wait is cancelled. */
	pg_atomic_write_u32(slot, InvalidLocalTransactionId);
	quorate_held = MyProc->vxid.lxid;

	/* A procedure may have acted outside of the database in a transaction that it has rolled back. */
	if (declared_in_request != IdleReportCount)
		quorate_report_held(true);

	ConditionVariablePrepareToSleep(&quorate_shared->quiesce_cv);
	for (;;)
	{
		if (!is_held())
		{
			pg_atomic_write_u32(slot, MyProc->vxid.lxid);
			pg_memory_barrier();
			if (!is_held())
				break;
			pg_atomic_write_u32(slot, InvalidLocalTransactionId);
		}
		quorate_end_if_fenced("The transaction was not begun.");
		(void) ConditionVariableTimedSleep(&quorate_shared->quiesce_cv,
										   until_look_ms(), wait_event);
	}
	ConditionVariableCancelSleep();
	quorate_held = InvalidLocalTransactionId;
	quorate_report_held(false);
}

/* Before each statement: declares its transaction, and waits while the server is quiesced. */
void
quorate_admit(void)
{
	LocalTransactionId lxid = MyProc->vxid.lxid;
	pg_atomic_uint32 *slot;

	if (likely(lxid == declared))
		return;
	if (!AmRegularBackendProcess() || am_walsender ||
		lxid == InvalidLocalTransactionId ||
		MyProcNumber >= quorate_shared->nadmitted)
		return;

	slot = &quorate_shared->admitted[MyProcNumber];
	pg_atomic_write_u32(slot, lxid);
	pg_memory_barrier();
	if (unlikely(is_held()) && !quorate_control)
		wait_for_admission(slot);
	declared = lxid;
	declared_in_request = IdleReportCount;
}

/* Returns false for the utility statements that must not be held. */
bool
quorate_needs_admission(Node *statement)
{
	/* Gateways send it in front of a client's request.  It touches no data. */
	if (IsA(statement, DiscardStmt))
		return castNode(DiscardStmt, statement)->target != DISCARD_SEQUENCES;

	/* Transactions in flight may be waiting for a prepared branch's locks. */
	if (IsA(statement, TransactionStmt))
	{
		TransactionStmt *end = castNode(TransactionStmt, statement);

		if (end->kind == TRANS_STMT_COMMIT_PREPARED ||
			end->kind == TRANS_STMT_ROLLBACK_PREPARED)
			return !is_branch_name(end->gid);
	}
	return true;
}

bool
quorate_is_quiesced(void)
{
	uint64		until;

	if (likely(pg_atomic_read_u32(&quorate_shared->quiesced) == GATE_OPEN))
		return false;
	until = pg_atomic_read_u64(&quorate_shared->quiesced_until);
	return until == 0 || QuorumClock() < until;
}

/*
 * Control worker: close the gate for so long (0: until it's opened), or open
 * it.
 */
void
quorate_quiesce(bool on, int timeout_ms)
{
	/* An earlier coordinator may rely on the seal. */
	uint32		closed = quorate_is_quiesced() ? pg_atomic_read_u32(&quorate_shared->quiesced) : GATE_CLOSED;

	if (!quorate_is_quiesced())
		vouchers_until = 0;
	if (on)
		pg_atomic_write_u64(&quorate_shared->quiesced_until, timeout_ms == 0 ? 0 :
							QuorumClock() + (uint64) timeout_ms * 1000);
	pg_write_barrier();
	pg_atomic_write_u32(&quorate_shared->quiesced, on ? closed : GATE_OPEN);
	pg_memory_barrier();
	if (!on)
		ConditionVariableBroadcast(&quorate_shared->quiesce_cv);
}

/*
 * Control worker: how many admitted transactions are in flight?  The local
 * transaction id of a backend is read without lock: it's one aligned word,
 * and an id never comes back while the server runs.
 */
int
quorate_in_flight(void)
{
	int			n = 0;

	pg_memory_barrier();
	for (int i = 0; i < quorate_shared->nadmitted; i++)
	{
		LocalTransactionId lxid = pg_atomic_read_u32(&quorate_shared->admitted[i]);

		if (lxid != InvalidLocalTransactionId &&
			*(volatile LocalTransactionId *) &GetPGProcByNumber(i)->vxid.lxid == lxid)
			n++;
	}
	return n;
}

/* The vouchers never get more than half of the time that is left. */
static bool
waits_for_vouchers(bool asks)
{
	uint64		until = pg_atomic_read_u64(&quorate_shared->quiesced_until);
	uint64		now = QuorumClock();

	if (vouchers_until == 0)
	{
		vouchers_until = now + VOUCHERS_WAIT_MS * 1000;
		if (until != 0)
			vouchers_until = Min(vouchers_until, (now + until) / 2);
	}
	return now < vouchers_until && quorate_lacks_vouchers(asks ? vouchers_until : 0);
}

/* Control worker: if nothing is in flight, nothing begins any more. */
bool
quorate_seal(void)
{
	uint32		closed = GATE_CLOSED;

	if (quorate_in_flight() > 0)
		return false;
	if (pg_atomic_read_u32(&quorate_shared->quiesced) == GATE_CLOSED && waits_for_vouchers(true))
	{
		ConditionVariableBroadcast(&quorate_shared->quiesce_cv);
		return false;
	}
	if (!pg_atomic_compare_exchange_u32(&quorate_shared->quiesced, &closed, GATE_SEALED) ||
		(quorate_in_flight() == 0 && !waits_for_vouchers(false)))
		return true;

	/* One has just passed.  It may wait for others, or may have notified. */
	pg_atomic_write_u32(&quorate_shared->quiesced, GATE_CLOSED);
	ConditionVariableBroadcast(&quorate_shared->quiesce_cv);
	return false;
}

/* Control worker: fence, and tell those who wait for admission. */
QuorumResult
quorate_fence(uint32 term)
{
	QuorumResult result = QuorumFence(term);

	if (pg_atomic_read_u32(&quorate_shared->quiesced) != GATE_OPEN)
		ConditionVariableBroadcast(&quorate_shared->quiesce_cv);
	return result;
}

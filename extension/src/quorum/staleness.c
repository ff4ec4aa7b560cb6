/*-------------------------------------------------------------------------
 *
 * staleness.c
 *	  Is this follower fresh enough for a read?
 *
 * "quorate.max_staleness" bounds the age of what is read.  So does a level of
 * "quorate.read" that was set in the present transaction: a gateway provides
 * the level that a transaction begins with, but can't act in the middle of it.
 *
 * The wait, up to "quorate.staleness_timeout", comes before the snapshot is
 * taken, because a snapshot doesn't show what is replayed later.  The error
 * comes only when a read uses the snapshot, so that statements about the
 * session, such as DISCARD, work on a follower that lags.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#include "quorum/quorum.h"

#define POLL_MS 5

static int	max_staleness_ms = 0;
static int	staleness_timeout_ms = 5000;

/* The transaction that has set a level, when it did, and the level's bound. */
static LocalTransactionId level_lxid = InvalidLocalTransactionId;
static uint64 level_set_at = 0;
static int	level_bound_ms = 0;

/* The transaction whose newest snapshot was taken while the data was too old. */
static LocalTransactionId stale_lxid = InvalidLocalTransactionId;

static before_snapshot_hook_type next_before_snapshot = NULL;

static inline bool
is_present(LocalTransactionId lxid)
{
	return lxid != InvalidLocalTransactionId && lxid == MyProc->vxid.lxid;
}

/* A bound of 0 asks for everything that is committed by now, and -1 for nothing. */
void
quorate_note_read_level(int bound_ms)
{
	level_lxid = bound_ms >= 0 && MyProc != NULL ? MyProc->vxid.lxid : InvalidLocalTransactionId;
	level_set_at = QuorumClock();
	level_bound_ms = bound_ms;
}

static bool
is_younger_than(int64 microseconds)
{
	int64		age = QuorumStaleness();

	return age >= 0 && age <= microseconds;
}

static bool
meets_limit(void)
{
	return max_staleness_ms == 0 || is_younger_than((int64) max_staleness_ms * 1000);
}

static bool
meets_limit_and_level(void)
{
	if (!meets_limit())
		return false;
	return !is_present(level_lxid) ||
		is_younger_than(level_bound_ms > 0 ? (int64) level_bound_ms * 1000 : (int64) (QuorumClock() - level_set_at));
}

static bool
wait_until(bool (*is_fresh) (void), int timeout_ms)
{
	uint64		deadline = QuorumClock() + (uint64) timeout_ms * 1000;

	while (!is_fresh())
	{
		if (QuorumClock() >= deadline)
			return false;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
						 POLL_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	return true;
}

static inline bool
wants_fresh_data(void)
{
	return max_staleness_ms != 0 || is_present(level_lxid);
}

static void
wait_before_snapshot(void)
{
	if (next_before_snapshot)
		next_before_snapshot();
	if (unlikely(wants_fresh_data()) && quorate_answers_client() && RecoveryInProgress())
	{
		/* A statement takes several snapshots, and must not wait in vain for each of them. */
		bool		is_fresh = wait_until(meets_limit_and_level, is_present(stale_lxid) ? 0 : staleness_timeout_ms);

		stale_lxid = is_fresh ? InvalidLocalTransactionId : MyProc->vxid.lxid;
	}
}

/* Called when a read on a follower is about to use its snapshot. */
void
quorate_check_staleness(void)
{
	if (!wants_fresh_data())
		return;
	/* The limit may have been set after the snapshot was taken. */
	if (is_present(stale_lxid) || !wait_until(meets_limit, staleness_timeout_ms))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_CANNOT_READ),
				 is_present(level_lxid) ?
				 errmsg("the data on this server may be older than \"quorate.read\" allows") :
				 errmsg("the data on this server may be older than \"quorate.max_staleness\""),
				 errdetail("It did not become fresh enough within \"quorate.staleness_timeout\"."),
				 errhint("Read on the leader, or raise the limit.")));
}

void
quorate_install_staleness(void)
{
	DefineCustomIntVariable("quorate.max_staleness",
							"How old a follower's data may be for a read.",
							"Counted from the moment when a proven leader announced what is visible here. 0: no limit.",
							&max_staleness_ms, 0, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
	DefineCustomIntVariable("quorate.staleness_timeout",
							"How long a read on a follower waits for fresh enough data.",
							"\"quorate.max_staleness\" sets the limit.",
							&staleness_timeout_ms, 5000, 0, INT_MAX,
							PGC_USERSET, GUC_UNIT_MS,
							NULL, NULL, NULL);
	next_before_snapshot = before_snapshot_hook;
	before_snapshot_hook = wait_before_snapshot;
}

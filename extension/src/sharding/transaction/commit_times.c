/*-------------------------------------------------------------------------
 *
 * commit_times.c
 *	  Tell whether a row of another shard was committed after a snapshot.
 *
 * Above READ COMMITTED, ON CONFLICT DO NOTHING must fail if the conflicting row
 * is newer than the transaction's snapshot.  A transaction for one key has no
 * snapshot on the shard of that row.  To fail in all such cases would refuse an
 * old row for ever.  So each leader remembers when its recent transactions
 * became visible, and the asker compares that with the time of its snapshot.
 *
 * A busy shard reuses those slots within seconds.  So for some hours it also keeps
 * one xmin for each second, and a long transaction can still tell that a row is old.
 *
 * The answer compares two ages, so it doesn't depend on the difference between
 * the clocks, unless the commit and the snapshot are closer together than one
 * probe takes.  In that case the row counts as older only if no distributed
 * transaction could show that it isn't.
 *
 * Runs in backends of a shard's leader.  Locks: a spinlock for each slot.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "port/atomics.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

#define SLOTS			16384
#define SECONDS			16384
#define NOT_YET			DT_NOEND

/* For the IDs with one remainder */
typedef struct Slot
{
	slock_t		mutex;
	TransactionId xid;			/* the last one that began to commit */
	TransactionId top;			/* its whole transaction, whose slot has the time */
	TimestampTz began_at;		/* its commit or its prepare */
	TimestampTz visible_at;
	TimestampTz others_by;		/* when the earlier ones were visible, at the latest */
} Slot;

typedef struct CommitTimes
{
	pg_atomic_uint64 leads_since;	/* everything that isn't in a slot is older */
	Slot		slots[SLOTS];
	pg_atomic_uint64 horizons[SECONDS]; /* a second in the upper half, and an xmin of that second */
} CommitTimes;

static CommitTimes *times = NULL;

/* The transaction that is about to commit in this backend */
static TransactionId committing = InvalidTransactionId;

static void
take_slot(TransactionId xid, TransactionId top, TimestampTz now)
{
	Slot	   *slot = &times->slots[xid % SLOTS];

	SpinLockAcquire(&slot->mutex);
	slot->others_by = Max(slot->others_by, slot->visible_at == NOT_YET ? now : slot->visible_at);
	slot->xid = xid;
	slot->top = top;
	slot->began_at = now;
	slot->visible_at = NOT_YET;
	SpinLockRelease(&slot->mutex);
}

/* Writers may overwrite each other, because each of their values is true. */
static void
note_horizon(TimestampTz now)
{
	uint32		second = now / USECS_PER_SEC;
	pg_atomic_uint64 *horizon = &times->horizons[second % SECONDS];

	if (pg_atomic_read_u64(horizon) >> 32 != second)
		pg_atomic_write_u64(horizon, (uint64) second << 32 | RecentXmin);
}

/* The transaction was visible at "known".  Gives an earlier time, if a horizon proves one. */
static TimestampTz
earliest_proof(TransactionId xid, TimestampTz known, TimestampTz now)
{
	for (int64 second = now / USECS_PER_SEC - SECONDS + 1; (second + 1) * USECS_PER_SEC < known; second++)
	{
		uint64		horizon = pg_atomic_read_u64(&times->horizons[(uint32) second % SECONDS]);

		if (horizon >> 32 == (uint32) second && TransactionIdPrecedes(xid, (TransactionId) horizon))
			return (second + 1) * USECS_PER_SEC;
	}
	return known;
}

/*
 * The transaction or subtransaction has ended.  Gives the time by which it was
 * visible.  The first caller sets that, and is usually the one that has ended it.
 */
TimestampTz
shard_commit_time(TransactionId xid)
{
	Slot	   *slot = &times->slots[xid % SLOTS];
	TimestampTz now = GetCurrentTimestamp();
	TimestampTz time;
	TransactionId top = xid;
	bool		has_slot;

	if (!TransactionIdIsNormal(xid))
		return 0;
	SpinLockAcquire(&slot->mutex);
	if (slot->xid == xid && slot->top != xid)
		top = slot->top;
	else if (slot->xid == xid && slot->visible_at == NOT_YET)
		slot->visible_at = now;
	has_slot = slot->xid == xid;
	time = has_slot ? slot->visible_at : slot->others_by;
	SpinLockRelease(&slot->mutex);
	if (!has_slot)
		time = earliest_proof(xid, time, now);
	return top != xid ? shard_commit_time(top) : Max(time, (TimestampTz) pg_atomic_read_u64(&times->leads_since));
}

/* The transaction or subtransaction has committed.  Returns true if it may have begun to do so on this leader after that time. */
bool
began_commit_after(TransactionId xid, TimestampTz time)
{
	Slot	   *slot = &times->slots[xid % SLOTS];
	bool		has_slot;
	TimestampTz latest;

	SpinLockAcquire(&slot->mutex);
	has_slot = slot->xid == xid;
	latest = has_slot ? slot->began_at : slot->others_by;
	SpinLockRelease(&slot->mutex);
	return latest > time && (has_slot || earliest_proof(xid, latest, GetCurrentTimestamp()) > time);
}

/* When this server began to lead, or 0 on a follower */
TimestampTz
shard_leads_since(void)
{
	return (TimestampTz) pg_atomic_read_u64(&times->leads_since);
}

/* Before a commit, in any database.  On a shard, takes the slots for the times of the transaction and its children. */
void
shard_begin_commit_time(void)
{
	TransactionId top = GetTopTransactionIdIfAny();
	TransactionId *children;
	TimestampTz now;

	/* The sidecar's first query sets it. */
	if (unlikely(pg_atomic_read_u64(&times->leads_since) == 0) && !RecoveryInProgress())
		pg_atomic_write_u64(&times->leads_since, GetCurrentTimestamp());
	if (likely(!shard_known) || !TransactionIdIsValid(top))
		return;
	now = GetCurrentTimestamp();
	for (int i = xactGetCommittedChildren(&children); i > 0; i--)
		take_slot(children[i - 1], top, now);
	take_slot(top, top, now);
	note_horizon(now);
	mark_changes(now);
	committing = top;
}

/* Notes when the transaction has ended.  stamps.c does that for a prepared part. */
void
shard_end_commit_time(bool is_prepared)
{
	if (TransactionIdIsValid(committing) && !is_prepared)
		(void) shard_commit_time(committing);
	committing = InvalidTransactionId;
}

/*
 * Another shard has said that a row was visible at "visible_at", when its clock
 * showed "answered_at".  We asked it at "asked_at", by our own clock.
 */
bool
shard_follows_snapshot(TimestampTz visible_at, TimestampTz answered_at, TimestampTz asked_at)
{
	TimestampTz now = GetCurrentTimestamp();
	int64		age = answered_at - visible_at;

	if (now - age <= shard_snapshot_time())
		return false;
	return Min(Max(answered_at, asked_at), now) - age > shard_snapshot_time() ||
		shard_shows_more_stamps(NULL, GetTransactionSnapshot());
}

Size
commit_times_size(void)
{
	return sizeof(CommitTimes);
}

void
attach_commit_times(void)
{
	bool		found;

	times = ShmemInitStruct("quorate commit times", commit_times_size(), &found);
	if (found)
		return;
	memset(times, 0, commit_times_size());
	pg_atomic_init_u64(&times->leads_since, 0);
	for (int i = 0; i < SLOTS; i++)
		SpinLockInit(&times->slots[i].mutex);
	for (int i = 0; i < SECONDS; i++)
		pg_atomic_init_u64(&times->horizons[i], 0);
}

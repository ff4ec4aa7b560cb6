/*-------------------------------------------------------------------------
 *
 * borrowed.c
 *	  A follower has no clock, so it borrows the snapshot as of a stamp from its leader.
 *
 *	1. The follower registers a snapshot of its own.  From then on, replay can't
 *	   remove a row that any later snapshot needs without a recovery conflict.
 *	2. Its gateway calls quorate.lend_snapshot() on the leader, which takes the
 *	   snapshot like any reader (snapshots.c), and keeps nothing.
 *	3. The follower waits until it has replayed all that this snapshot shows.
 *	4. It takes another snapshot, and hides in it what the leader's doesn't show.
 *
 * Step 4 only hides.  So whatever the leader has sent, no running transaction is
 * taken for an aborted one, which would leave wrong hint bits.
 * See docs/internals/decisions.md#0064-shards-sleep-and-lend.
 *
 * Runs in client backends of a shard.  Locks: none of its own.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/subtrans.h"
#include "access/transam.h"
#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "lib/qunique.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/transaction/borrowed.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

#define LONGEST_PAUSE_MS	16

PG_FUNCTION_INFO_V1(quorate_sql_lend_snapshot);

/* ------------------------------------------------------------------------
 * The leader
 * ------------------------------------------------------------------------
 */

/*
 * An overflowed snapshot relies on pg_subtrans, where a follower lacks two kinds of
 * subtransactions.  The last ones of a transaction are in no assignment record.  The
 * first ones may be from before the follower's start, if they hadn't overflowed then.
 */
static void
append_outer_subtransactions(StringInfo text, Snapshot snapshot)
{
	TransactionId *tops = palloc_array(TransactionId, snapshot->xcnt);
	TransactionId *last = palloc0_array(TransactionId, snapshot->xcnt * PGPROC_MAX_CACHED_SUBXIDS);
	uint32	   *counts = palloc0_array(uint32, snapshot->xcnt);

	for (int i = 0; i < snapshot->xcnt; i++)
		tops[i] = snapshot->xip[i];
	qsort(tops, snapshot->xcnt, sizeof(TransactionId), xidComparator);
	for (TransactionId xid = snapshot->xmin; xid != snapshot->xmax;)
	{
		TransactionId top = SubTransGetTopmostTransaction(xid);
		TransactionId *found = top == xid ? NULL : bsearch(&top, tops, snapshot->xcnt, sizeof(TransactionId), xidComparator);

		CHECK_FOR_INTERRUPTS();
		if (found != NULL && !TransactionIdDidAbort(xid))
		{
			uint32		number = counts[found - tops]++;

			if (number < PGPROC_MAX_CACHED_SUBXIDS)
				appendStringInfo(text, " %u", xid);
			else
				last[(found - tops) * PGPROC_MAX_CACHED_SUBXIDS + number % PGPROC_MAX_CACHED_SUBXIDS] = xid;
		}
		TransactionIdAdvance(xid);
	}
	for (int i = 0; i < snapshot->xcnt * PGPROC_MAX_CACHED_SUBXIDS; i++)
	{
		if (TransactionIdIsValid(last[i]))
			appendStringInfo(text, " %u", last[i]);
	}
}

/*
 * Returns numbers: the clock, and unless it is too late for the stamp also the repeats, the
 * position, the system identifier, the timeline, the map's version, xmin, xmax, whether
 * subtransactions have overflowed, and the running transactions.
 */
Datum
quorate_sql_lend_snapshot(PG_FUNCTION_ARGS)
{
	StringInfo	text = makeStringInfo();
	Snapshot	snapshot;
	int64		clock;

	shard_require_gateways_call();
	if (RecoveryInProgress() || shard_snapshot == SHARD_SNAPSHOT_LOCAL)
		elog(ERROR, "this session cannot lend a snapshot");
	snapshot = shard_snapshot_as_of(PG_GETARG_INT64(0), true, &clock);
	appendStringInfo(text, INT64_FORMAT, clock);
	if (snapshot == NULL)
		PG_RETURN_TEXT_P(cstring_to_text(text->data));

	AcceptInvalidationMessages();
	shard_require_shard();
	appendStringInfo(text, " %d " UINT64_FORMAT " " UINT64_FORMAT " %u " INT64_FORMAT " %u %u %d",
					 shard_repeats_for_part(), quorate_visible_here(), GetSystemIdentifier(), GetWALInsertionTimeLine(),
					 this_shard.version, snapshot->xmin, snapshot->xmax, snapshot->suboverflowed);
	for (int i = 0; i < snapshot->xcnt; i++)
		appendStringInfo(text, " %u", snapshot->xip[i]);
	for (int i = 0; !snapshot->suboverflowed && i < snapshot->subxcnt; i++)
		appendStringInfo(text, " %u", snapshot->subxip[i]);
	if (snapshot->suboverflowed)
		append_outer_subtransactions(text, snapshot);
	UnregisterSnapshotFromOwner(snapshot, TopTransactionResourceOwner);
	PG_RETURN_TEXT_P(cstring_to_text(text->data));
}

/* ------------------------------------------------------------------------
 * The follower
 * ------------------------------------------------------------------------
 */

bool
can_borrow_snapshot(void)
{
	return RecoveryInProgress() && shard_can_probe() && is_shard();
}

static uint64
next_number(char **text)
{
	char	   *start = *text;
	uint64		number = strtou64(start, text, 10);

	if (*text == start)
		elog(ERROR, "the snapshot of the leader is incomplete");
	return number;
}

/* Returns for how many milliseconds we may wait for replay, followed by the leader's answer. */
static char *
ask_leader(int64 stamp)
{
	StringInfo	question = makeStringInfo();
	char	   *answer;

	appendStringInfo(question, INT64_FORMAT " %d", stamp, LockTimeout);
	answer = shard_ask_gateway("borrow", question, "")->data;
	if (strncmp(answer, "error ", 6) == 0 && strlen(answer) > 12)
		ereport(ERROR,
				(errcode(MAKE_SQLSTATE(answer[6], answer[7], answer[8], answer[9], answer[10])),
				 errmsg_internal("%s", answer + 12),
				 errcontext("while a follower of shard \"%s\" asked its leader for a snapshot", NameStr(this_shard.name))));
	return answer;
}

static void
await_replay(XLogRecPtr position, int64 limit_ms)
{
	TimestampTz until = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), limit_ms);

	for (int rounds = 0; RecoveryInProgress() && GetXLogReplayRecPtr(NULL) < position; rounds++)
	{
		if (GetCurrentTimestamp() >= until)
			ereport(ERROR,
					(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
					 errmsg("a follower of shard \"%s\" has not caught up with the snapshot of the other shards in time",
							NameStr(this_shard.name)),
					 errhint("Repeat the transaction, or read on the leaders.")));
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, Min(1 + rounds / 4, LONGEST_PAUSE_MS),
						 WaitEventExtensionNew("QuorateWaitForLsn"));
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
}

/* Step 4.  "lent" begins with the xmin.  In recovery, "subxip" lists all running transactions. */
static Snapshot
narrowed(Snapshot present, TransactionId protected_xmin, char *lent)
{
	SnapshotData result = *present;
	TransactionId xmin = next_number(&lent);
	TransactionId xmax = next_number(&lent);

	/* A follower may replay the end of a transaction just before its leader shows that. */
	if (TransactionIdPrecedes(xmin, protected_xmin))
		return NULL;
	result.copied = false;
	result.snapXactCompletionCount = 0;
	result.speculativeToken = TOKEN_SHARED;
	result.xmin = protected_xmin;
	result.xmax = TransactionIdOlder(xmax, present->xmax);
	result.suboverflowed |= next_number(&lent) != 0;
	result.subxip = palloc_array(TransactionId, present->subxcnt + strlen(lent) / 2);
	for (int i = 0; i < present->subxcnt; i++)
		result.subxip[i] = present->subxip[i];
	while (*lent != '\0')
		result.subxip[result.subxcnt++] = next_number(&lent);
	qsort(result.subxip, result.subxcnt, sizeof(TransactionId), xidComparator);
	result.subxcnt = qunique(result.subxip, result.subxcnt, sizeof(TransactionId), xidComparator);
	/* Parallel workers copy the list into an array of the usual size. */
	return result.subxcnt > GetMaxSnapshotSubxidCount() ? NULL : RegisterSnapshotOnOwner(&result, TopTransactionResourceOwner);
}

/* Like shard_snapshot_as_of().  Whatever another attempt may cure counts as being late. */
Snapshot
borrow_snapshot(int64 stamp, int64 *clock, int *repeats)
{
	Snapshot	protection = RegisterSnapshot(GetLatestSnapshot());
	uint64		map_version = this_shard.version;
	char	   *lent = ask_leader(stamp);
	int64		limit_ms = next_number(&lent);
	Snapshot	result = NULL;

	*clock = next_number(&lent);
	if (*lent != '\0')
	{
		Snapshot	present;
		TimeLineID	timeline;

		*repeats = next_number(&lent);
		await_replay(next_number(&lent), limit_ms);
		present = GetLatestSnapshot();
		(void) GetXLogReplayRecPtr(&timeline);

		/*
		 * A later leader may use transaction IDs again that the lender has never logged.
		 * Under another map, the rows may not be where the statement expects them.
		 */
		if (present->takenDuringRecovery && next_number(&lent) == GetSystemIdentifier() &&
			next_number(&lent) == timeline && next_number(&lent) == map_version)
			result = narrowed(present, protection->xmin, lent);
	}
	UnregisterSnapshot(protection);
	/* A transaction asks again without taking a lock, and must then have the new map. */
	if (result == NULL)
		AcceptInvalidationMessages();
	return result;
}

static bool
shows_commit(Snapshot snapshot, TransactionId xid)
{
	return !XidInMVCCSnapshot(xid, snapshot) && TransactionIdDidCommit(xid);
}

static bool
shows_more(Snapshot one, Snapshot other)
{
	bool		shows = false;

	for (int i = 0; !shows && i < other->subxcnt; i++)
		shows = shows_commit(one, other->subxip[i]);
	for (TransactionId xid = other->xmax; !shows && TransactionIdPrecedes(xid, one->xmax);)
	{
		CHECK_FOR_INTERRUPTS();
		shows = shows_commit(one, xid);
		TransactionIdAdvance(xid);
	}
	return shows;
}

/* Like keep_snapshot_as_of().  A follower doesn't know which commits concern other shards, so all count. */
bool
keep_on_follower(Snapshot snapshot, int64 stamp, int64 *clock)
{
	Snapshot	present = shard_snapshot_as_of(stamp, true, clock);
	bool		differs;

	if (present == NULL)
		return false;
	differs = !present->takenDuringRecovery || shows_more(present, snapshot) || shows_more(snapshot, present);
	UnregisterSnapshotFromOwner(present, TopTransactionResourceOwner);
	if (differs)
		ereport(ERROR,
				(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
				 errmsg("could not serialize access: the snapshot of this transaction is too old to be extended to another shard"),
				 errdetail("Shard \"%s\" has committed since the snapshot was taken on its follower.", NameStr(this_shard.name)),
				 errhint("Repeat the transaction, or set \"quorate.snapshot\" to \"always\".")));
	return true;
}

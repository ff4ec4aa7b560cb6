/*-------------------------------------------------------------------------
 *
 * awaited.c
 *	  Once a client has seen one part of a distributed commit, it sees all parts (S8).
 *
 * A distributed transaction is visible somewhere only after all of its other
 * parts have been prepared.  So a statement on one shard can miss only a part
 * that was prepared before its snapshot was taken.  Those parts are the
 * snapshot's awaited ones.
 *
 * A statement doesn't wait for all of them, because then every distributed
 * commit would hold up the whole shard.  It waits when it meets a row that one
 * of them has written, which scans.c finds out.  A part that has committed is
 * then added to the snapshot.  The snapshot stays consistent for two reasons:
 *
 *	- No row of that part has been read with it so far.
 *	- The part had done all its work before the snapshot was taken, so the
 *	  snapshot shows everything that the part has seen.
 *
 * That isn't enough if both transactions are SERIALIZABLE.  The part may come
 * after a transaction that the snapshot lacks, because it has overwritten on
 * another shard what that one has read.  So such a part is excluded: a reader that
 * needs its rows waits, and fails if the part commits (rule 5 of serializable.c).
 *
 * A snapshot's token names its list of awaited parts, so copies share the list.
 * See docs/internals/decisions.md#0046-readers-wait-at-the-row.
 *
 * Runs in a gateway's backends on a shard's leader.  Locks: the LWLock of the
 * stamps, shared, which is released before a wait for a transaction ID.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/subtrans.h"
#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "miscadmin.h"
#include "port/pg_lfind.h"
#include "replication/walsender.h"
#include "storage/latch.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/* A resolver finishes a part within this time, if the decider has a leader. */
#define RESOLVED_WITHIN_MS	5000

/* Readers of a part that has long been in doubt fail quickly.  Otherwise they would take up all connections. */
#define SHORTEST_WAIT_MS	100

/* The number in a token is one of these, or FIRST_LIST plus a place in "lists". */
#define NOT_LOOKED_UP		0
#define NONE_AWAITED		1
#define FIRST_LIST			2

/* Of Awaited, for the snapshots of this transaction.  In TopTransactionContext. */
static List *lists = NIL;
ENDS_WITH_TRANSACTION(lists);

/* The tables that this transaction has read with SKIP LOCKED while it awaited a part.  In the same context. */
static List *skipping = NIL;
ENDS_WITH_TRANSACTION(skipping);

/* When the statement began that took the snapshot of this transaction, above READ COMMITTED */
static TimestampTz snapshot_time = 0;
ENDS_WITH_TRANSACTION(snapshot_time);

/* It may be read without a lock: callers only need some recent value. */
uint64
present_xmax(void)
{
	return U64FromFullTransactionId(((volatile TransamVariablesData *) TransamVariables)->latestCompletedXid) + 1;
}

/* Of a recent ID */
uint64
full_xid(TransactionId xid)
{
	uint64		present = present_xmax();

	return present - (int32) ((TransactionId) present - xid);
}

/* A snapshot leaves out its own transaction, and may list one twice that is just being prepared. */
static int
count_running(Snapshot snapshot)
{
	TransactionId own = GetTopTransactionIdIfAny();
	int			count = TransactionIdIsValid(own) && TransactionIdPrecedes(own, snapshot->xmax);

	for (int i = 0; i < snapshot->xcnt; i++)
		count += !pg_lfind32(snapshot->xip[i], snapshot->xip, i);
	return count;
}

Moment
present_moment(void)
{
	Snapshot	snapshot = GetLatestSnapshot();

	return (Moment) {full_xid(snapshot->xmax), count_running(snapshot)};
}

/* "taken" is the snapshot's moment.  Its count is negative until it is needed. */
static bool
is_awaited(const Stamp *stamp, Snapshot snapshot, Moment *taken)
{
	if (stamp->kind != FLIGHT_PREPARED || stamp->database != MyDatabaseId || stamp->prepared.xmax > taken->xmax ||
		!is_running_in(snapshot, stamp->xid))
		return false;
	if (stamp->prepared.xmax < taken->xmax)
		return true;
	if (taken->running < 0)
		taken->running = count_running(snapshot);
	return stamp->prepared.running >= taken->running;
}

static Awaited *
add_part(Awaited *awaited, const Stamp *stamp, const Flight *flight)
{
	int			count = awaited != NULL ? awaited->count : 0;
	Size		size = offsetof(Awaited, parts) + (count + 1) * sizeof(Part);

	Assert(LWLockHeldByMe(stamps->lock));
	Assert(stamp->kind == FLIGHT_PREPARED);
	awaited = awaited != NULL ? repalloc(awaited, size) : MemoryContextAlloc(TopTransactionContext, size);
	awaited->count = count + 1;
	awaited->parts[count] = (Part) {.xid = stamp->xid,.latest = stamp->latest,.state = PART_COMMITTED};
	awaited->parts[count].is_excluded = stamp->is_serializable && IsolationIsSerializable();
	if (flight != NULL)
	{
		awaited->parts[count].state = PART_PREPARED;
		awaited->parts[count].since = flight->since;
		awaited->parts[count].locker = flight->locker;
	}
	return awaited;
}

static bool
has_same_parts(Awaited *one, Awaited *other)
{
	bool		is_same = one->count == other->count;

	for (int i = 0; is_same && i < one->count; i++)
		is_same = one->parts[i].xid == other->parts[i].xid;
	return is_same;
}

/*
 * Finds the parts that this snapshot awaits, and stores the number of their list
 * in its token.  A part may have committed since the snapshot was taken, so the
 * ring of recent commits is searched, too.
 */
static void
look_up(Snapshot snapshot)
{
	Moment		taken = {full_xid(snapshot->xmax), -1};
	Awaited    *awaited = NULL;

	/* A shared snapshot must stay equal to those of the other shards, and a static one is overwritten. */
	Assert(snapshot->copied && !has_token(snapshot, TOKEN_SHARED));
	Assert((snapshot->speculativeToken & TOKEN_NUMBER) == NOT_LOOKED_UP);
	LWLockAcquire(stamps->lock, LW_SHARED);
	for (int i = 0; i < stamps->nflights; i++)
	{
		if (is_awaited(&stamps->flights[i].stamp, snapshot, &taken))
			awaited = add_part(awaited, &stamps->flights[i].stamp, &stamps->flights[i]);
	}
	for (uint64 i = stamps->ncommitted; i > 0 && stamps->ncommitted - i < RECENT_COMMITS; i--)
	{
		Stamp	   *stamp = &stamps->recent[(i - 1) % RECENT_COMMITS];

		if (stamp->commit_xmax < taken.xmax)
			break;
		if (is_awaited(stamp, snapshot, &taken))
			awaited = add_part(awaited, stamp, NULL);
	}
	LWLockRelease(stamps->lock);

	if (awaited != NULL && lists != NIL && has_same_parts(awaited, llast(lists)))
		pfree(awaited);
	else if (awaited != NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

		lists = lappend(lists, awaited);
		MemoryContextSwitchTo(old);
	}
	set_token(snapshot, TOKEN_NUMBER, awaited == NULL ? NONE_AWAITED : FIRST_LIST + list_length(lists) - 1);
}

/* NULL: the snapshot lacks no part, or it is of another kind. */
Awaited *
awaited_by(Snapshot snapshot)
{
	uint32		number = snapshot->speculativeToken & TOKEN_NUMBER;

	if (snapshot->snapshot_type != SNAPSHOT_MVCC || has_token(snapshot, TOKEN_SHARED) ||
		number < FIRST_LIST || number >= FIRST_LIST + list_length(lists))
		return NULL;
	return list_nth(lists, number - FIRST_LIST);
}

static Awaited *
add_parts(Snapshot snapshot, bool also_excluded)
{
	Awaited    *awaited = awaited_by(snapshot);
	TransactionId *shown = NULL;
	TransactionId xmax = snapshot->xmax;
	int			nshown = 0;
	bool		lacks_some = false;

	if (awaited == NULL)
		return NULL;
	for (Part *part = awaited->parts; part < awaited->parts + awaited->count; part++)
	{
		if (part->state == PART_PREPARED && !TransactionIdIsInProgress(part->xid))
			part->state = TransactionIdDidCommit(part->xid) ? PART_COMMITTED : PART_ABORTED;
		lacks_some |= part->state == PART_PREPARED;
		if (part->state != PART_COMMITTED || !is_running_in(snapshot, part->xid))
			continue;
		if (part->is_excluded && !also_excluded)
		{
			lacks_some = true;
			continue;
		}
		if (shown == NULL)
			shown = palloc_array(TransactionId, awaited->count);
		shown[nshown++] = part->xid;
		if (TransactionIdFollowsOrEquals(part->latest, xmax))
		{
			xmax = part->latest;
			TransactionIdAdvance(xmax);
		}
	}
	if (shown != NULL)
	{
		Snapshot	wider = also_showing(snapshot, shown, nshown, xmax);

		/* Each ID below the new xmax belongs to a transaction that had begun before the snapshot. */
		if (wider == NULL)
			elog(ERROR, "a snapshot has no room for the transactions that were running when it was taken");
		shard_overwrite_snapshot(snapshot, wider);
		UnregisterSnapshotFromOwner(wider, TopTransactionResourceOwner);
		pfree(shown);
	}
	if (!lacks_some)
		set_token(snapshot, TOKEN_NUMBER, NONE_AWAITED);
	return lacks_some ? awaited : NULL;
}

/* Adds the parts that have committed by now.  Gives the list if the reader must still watch for some. */
Awaited *
add_committed_parts(Snapshot snapshot)
{
	return add_parts(snapshot, false);
}

/* Before the snapshot becomes a shared one, to which nothing can be added.  Rule 5 doesn't apply to those. */
void
add_all_parts(Snapshot snapshot)
{
	Awaited    *awaited = awaited_by(snapshot);

	for (int i = 0; awaited != NULL && i < awaited->count; i++)
		wait_for_flights(&(Stamp) {.xid = awaited->parts[i].xid}, 1, LONGEST_WAIT_MS, "a snapshot over several shards");
	(void) add_parts(snapshot, true);
}

/* "awaited" is what add_committed_parts() has returned. */
bool
lacks_committed_part(const Awaited *awaited)
{
	for (int i = 0; awaited != NULL && i < awaited->count; i++)
	{
		if (awaited->parts[i].is_excluded && awaited->parts[i].state == PART_COMMITTED)
			return true;
	}
	return false;
}

static bool
needs_look_up(Snapshot snapshot)
{
	return snapshot->copied && !has_token(snapshot, TOKEN_SHARED) &&
		(snapshot->speculativeToken & TOKEN_NUMBER) == NOT_LOOKED_UP;
}

/*
 * Later statements get copies of the transaction's snapshot, but the first one has
 * its copy already.  If that were looked up separately, it could get a part that was
 * prepared just in between, and show rows that the next statement doesn't show.
 */
static void
update_transaction_snapshot(Snapshot statement)
{
	Snapshot	first = GetTransactionSnapshot();

	if (needs_look_up(first))
	{
		look_up(first);
		if (needs_look_up(statement) && statement->xmax == first->xmax && statement->xcnt == first->xcnt)
			set_token(statement, TOKEN_NUMBER, first->speculativeToken & TOKEN_NUMBER);
	}
	(void) add_committed_parts(first);
}

/*
 * Must be called before anything is read with this snapshot.  Returns the parts
 * whose rows the reader must watch for, or NULL if there are none.
 */
Awaited *
begin_reading(Snapshot snapshot, Patience patience)
{
	static bool knows_prepared = false;

	if (shard_gateway_map[0] == '\0' || snapshot == NULL || snapshot->snapshot_type != SNAPSHOT_MVCC ||
		!snapshot->copied || snapshot->takenDuringRecovery || IsParallelWorker() || am_walsender)
		return NULL;
	if (IsolationUsesXactSnapshot() && snapshot_time == 0)
		snapshot_time = quorate_request_time();
	if (shard_snapshot == SHARD_SNAPSHOT_LOCAL || !is_shard())
		return NULL;

	/* A new leader learns of the parts that its predecessor has prepared when its clock is first used. */
	if (unlikely(!knows_prepared) && prepared_parts() != NIL)
		(void) shard_ceiling_for(0);
	knows_prepared = true;

	if (IsolationUsesXactSnapshot())
		update_transaction_snapshot(snapshot);
	set_token(snapshot, TOKEN_PATIENCE, (uint32) patience << TOKEN_PATIENCE_SHIFT);
	if (needs_look_up(snapshot))
		look_up(snapshot);
	return add_committed_parts(snapshot);
}

TimestampTz
shard_snapshot_time(void)
{
	return snapshot_time != 0 ? snapshot_time : quorate_request_time();
}

/* The awaited part that this transaction or subtransaction belongs to, if the snapshot still lacks it */
Part *
part_of(Awaited *awaited, Snapshot snapshot, TransactionId xid)
{
	if (!TransactionIdIsNormal(xid) || !XidInMVCCSnapshot(xid, snapshot))
		return NULL;
	xid = SubTransGetTopmostTransaction(xid);
	for (Part *part = awaited->parts; part < awaited->parts + awaited->count; part++)
	{
		if (part->xid == xid && part->state != PART_ABORTED)
			return part;
	}
	return NULL;
}

static int
age_in_ms(const Part *part)
{
	instr_time	age;

	INSTR_TIME_SET_CURRENT(age);
	INSTR_TIME_SUBTRACT(age, part->since);
	return Min(INSTR_TIME_GET_MILLISEC(age), PG_INT32_MAX);
}

/*
 * Waits until the part has ended, or has been prepared for "age_ms".  Reaching
 * that age is not an error.
 */
void
wait_until_age(const Part *part, int age_ms)
{
	while (part->state == PART_PREPARED && age_in_ms(part) < age_ms && TransactionIdIsInProgress(part->xid))
	{
		(void) WaitLatch(MyLatch, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, 1, PG_WAIT_LOCK | LOCKTAG_TRANSACTION);
		CHECK_FOR_INTERRUPTS();
	}
}

/*
 * Lets SKIP LOCKED pass over rows in doubt of this table.  It must not do so in
 * the statement's other tables, where it would return the old version of a row
 * instead of no row.
 */
void
allow_skipping(Oid table)
{
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

	skipping = list_append_unique_oid(skipping, table);
	MemoryContextSwitchTo(old);
}

/* The snapshot's reader has met a row of this part in that table, and holds no lock on a buffer. */
void
await_part(Snapshot snapshot, Part *part, Oid table)
{
	Patience	patience = (snapshot->speculativeToken & TOKEN_PATIENCE) >> TOKEN_PATIENCE_SHIFT;
	int			limit_ms = patience == PATIENCE_NOWAIT ? RESOLVED_WITHIN_MS : LONGEST_WAIT_MS;

	/* Holding a buffer's content lock, or any other LWLock, would make this count positive. */
	Assert(InterruptHoldoffCount == 0);
	if (part->state == PART_PREPARED)
	{
		if (patience == PATIENCE_WRITER)
			XactLockTableWait(part->xid, NULL, NULL, XLTW_None);
		else if (patience == PATIENCE_SKIP_LOCKED && list_member_oid(skipping, table))
			wait_until_age(part, RESOLVED_WITHIN_MS);
		else
			wait_for_flights(&(Stamp) {.xid = part->xid}, 1, Max(limit_ms - age_in_ms(part), SHORTEST_WAIT_MS),
							 "this statement");
	}
	(void) add_committed_parts(snapshot);
	if (part->is_excluded && part->state == PART_COMMITTED)
		shard_fail_serialization("a transaction on several shards was committing a row of this statement when the snapshot was taken", false);
}

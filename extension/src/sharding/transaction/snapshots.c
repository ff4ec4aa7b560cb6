/*-------------------------------------------------------------------------
 *
 * snapshots.c
 *	  The reader's side of stamps: make a snapshot as of a stamp.
 *
 * A reader takes an ordinary snapshot, waits for the transactions in flight
 * that may be below its stamp, and adds those that are.  stamps.c has the
 * whole protocol, and the side of the writers.
 *
 * Runs in client backends of a shard.  Locks: the LWLock of the stamps, which
 * is released before a reader waits for transaction IDs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/subtrans.h"
#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "miscadmin.h"
#include "port/pg_lfind.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/borrowed.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/* A gateway acknowledges a commit with a part that is still prepared only after this time, see unfinished.ts. */
#define UNFINISHED_MS		500

/* See shard_repeats_for_part(). */
static int	repeats = 0;

/* Does the snapshot take this transaction for running?  "xid" must be a top-level transaction ID. */
bool
is_running_in(Snapshot snapshot, TransactionId xid)
{
	Assert(TransactionIdIsNormal(xid));
	return TransactionIdFollowsOrEquals(xid, snapshot->xmax) || pg_lfind32(xid, snapshot->xip, snapshot->xcnt);
}

/* Could the snapshot show a transaction whose stamp is above this one? */
static bool
shows_later(Snapshot snapshot, int64 stamp, bool orders_sessions)
{
	bool		shows;

	LWLockAcquire(stamps->lock, LW_SHARED);
	shows = stamps->ended > stamp || (orders_sessions && stamps->ended_following > stamp);
	for (int i = 0; i < stamps->nflights && !shows; i++)
	{
		Flight	   *flight = &stamps->flights[i];

		shows = flight->stamp.database == MyDatabaseId && flight->stamp.high > stamp &&
			(orders_sessions || !flight->stamp.only_follows) && !is_running_in(snapshot, flight->stamp.xid);
	}
	LWLockRelease(stamps->lock);
	return shows;
}

/* Does the one show a distributed transaction that the other doesn't?  If "newer" is NULL, it shows all. */
bool
shard_shows_more_stamps(Snapshot newer, Snapshot older)
{
	bool		shows = false;
	int			ncommitted;

	LWLockAcquire(stamps->lock, LW_SHARED);
	ncommitted = Min(stamps->ncommitted, RECENT_COMMITS);

	/*
	 * The ring may have lost one that is newer than the snapshot.  Its xmin can't tell,
	 * because any long transaction holds that back.  Added parts may have raised its
	 * xmax a little, so we look at the middle of the ring instead of its oldest entry.
	 */
	shows = stamps->ncommitted > RECENT_COMMITS &&
		stamps->recent[(stamps->ncommitted - RECENT_COMMITS / 2) % RECENT_COMMITS].commit_xmax >= full_xid(older->xmax);
	for (int i = 0; i < ncommitted + stamps->nflights && !shows; i++)
	{
		Stamp	   *each = i < ncommitted ? &stamps->recent[i] : &stamps->flights[i - ncommitted].stamp;

		shows = TransactionIdFollowsOrEquals(each->xid, older->xmin) && each->database == MyDatabaseId &&
			each->kind != FLIGHT_PROBED && is_running_in(older, each->xid) &&
			(newer == NULL || !is_running_in(newer, each->xid));
	}
	LWLockRelease(stamps->lock);
	return shows;
}

/* A probe has found a value free because of this committed transaction.  The asker hasn't got our clock yet. */
void
shard_note_freer(TransactionId xid)
{
	Freer		freer = {xid, GetCurrentTimestamp()};

	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	if (stamps->nfreers == 0 || stamps->freers[(stamps->nfreers - 1) % FREERS].xid != xid)
		stamps->freers[stamps->nfreers++ % FREERS] = freer;
	LWLockRelease(stamps->lock);
}

/*
 * Does "older" still show a unique value that another shard may have taken since?
 * The write that has taken it has a stamp only on that shard.  Here it has left
 * nothing but its probe, and the transaction that has freed the value has no stamp.
 */
bool
shard_shows_more_freers(Snapshot newer, Snapshot older)
{
	TransactionId *freers = palloc_array(TransactionId, FREERS);
	int			count;
	bool		shows;

	LWLockAcquire(stamps->lock, LW_SHARED);
	count = Min(stamps->nfreers, FREERS);
	for (int i = 0; i < count; i++)
		freers[i] = stamps->freers[i].xid;
	/* The ring may have lost one that matters. */
	shows = stamps->nfreers > FREERS && stamps->freers[stamps->nfreers % FREERS].probed_at >= GetCurrentTransactionStartTimestamp();
	LWLockRelease(stamps->lock);

	for (int i = 0; i < count && !shows; i++)
		shows = XidInMVCCSnapshot(freers[i], older) && !XidInMVCCSnapshot(freers[i], newer);
	pfree(freers);
	return shows;
}

/*
 * Does "older" lack a transaction that a write on another shard may depend on?  The
 * writer's branch here has only read, so it has left no stamp.  Unlike the counter
 * of keep_snapshot_as_of(), this needs nothing from the time before the snapshot.
 */
bool
shard_shows_more_causes(Snapshot newer, Snapshot older)
{
	uint64		read_below;
	bool		shows;

	LWLockAcquire(stamps->lock, LW_SHARED);
	read_below = stamps->read_below[MyDatabaseId % READER_COUNTERS];
	LWLockRelease(stamps->lock);

	shows = read_below > full_xid(older->xmax);
	for (int i = 0; !shows && i < older->xcnt; i++)
		shows = full_xid(older->xip[i]) < read_below && !is_running_in(newer, older->xip[i]);
	return shows;
}

/*
 * Could the client already have been told that this prepared transaction is
 * committed?  Then a reader with an older stamp must not leave it out.
 */
static bool
may_be_acknowledged(Flight *flight)
{
	instr_time	age;

	INSTR_TIME_SET_CURRENT(age);
	INSTR_TIME_SUBTRACT(age, flight->since);
	return INSTR_TIME_GET_MILLISEC(age) >= UNFINISHED_MS;
}

/* It fails after "limit_ms", or after "lock_timeout".  "waiter" is for the message. */
void
wait_for_flights(const Stamp *awaited, int count, int limit_ms, const char *waiter)
{
	int			usual_ms = LockTimeout;
	int			max_ms = usual_ms > 0 ? Min(usual_ms, limit_ms) : limit_ms;
	TimestampTz until = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), max_ms);
	MemoryContext context = CurrentMemoryContext;

	/* The awaited transactions need this lock in order to end. */
	Assert(!LWLockHeldByMe(stamps->lock));
	PG_TRY();
	{
		for (int i = 0; i < count; i++)
		{
			LockTimeout = Max(1, TimestampDifferenceMilliseconds(GetCurrentTimestamp(), until));
			XactLockTableWait(awaited[i].xid, NULL, NULL, XLTW_None);
		}
	}
	PG_CATCH();
	{
		LockTimeout = usual_ms;
		if (geterrcode() != ERRCODE_LOCK_NOT_AVAILABLE)
			PG_RE_THROW();
		MemoryContextSwitchTo(context);
		FlushErrorState();
		ereport(ERROR,
				(errcode(ERRCODE_LOCK_NOT_AVAILABLE),
				 errmsg("%s has waited too long for a transaction in doubt on shard \"%s\"",
						waiter, NameStr(this_shard.name)),
				 errhint("Check that all shards have a leader. To read without waiting, set \"quorate.snapshot\" to \"local\".")));
	}
	PG_END_TRY();
	LockTimeout = usual_ms;
}

/*
 * Returns what is known by now about a committed transaction's stamp.  Only the
 * ring's entries from position "since" on can be newer than the caller's copy.
 */
static Stamp
final_stamp(Stamp stamp, uint64 since)
{
	Flight	   *flight;

	LWLockAcquire(stamps->lock, LW_SHARED);
	flight = flight_of(stamp.xid);
	if (flight != NULL)
		stamp = flight->stamp;
	for (uint64 i = stamps->ncommitted; flight == NULL && i > since && stamps->ncommitted - i < RECENT_COMMITS; i--)
	{
		if (stamps->recent[(i - 1) % RECENT_COMMITS].xid == stamp.xid)
		{
			stamp = stamps->recent[(i - 1) % RECENT_COMMITS];
			break;
		}
	}
	LWLockRelease(stamps->lock);
	return stamp;
}

/* Lists an ID as running, unless it belongs to one of "shown".  False: there is no room. */
static bool
keep_running(Snapshot snapshot, TransactionId xid, TransactionId top, TransactionId *shown, int nshown)
{
	if (pg_lfind32(top, shown, nshown))
		return true;
	if (xid == top)
	{
		if (snapshot->xcnt == GetMaxSnapshotXidCount())
			return false;
		snapshot->xip[snapshot->xcnt++] = xid;
	}
	else if (snapshot->subxcnt == GetMaxSnapshotSubxidCount())
		snapshot->suboverflowed = true;
	else
		snapshot->subxip[snapshot->subxcnt++] = xid;
	return true;
}

/*
 * A registered copy that also shows these committed transactions, or NULL.  All
 * their IDs are below "xmax".  Every other ID between the old and the new xmax
 * must be listed: a reader would mark its rows as aborted.  Parallel workers
 * copy the lists into arrays of the usual size.
 */
Snapshot
also_showing(Snapshot base, TransactionId *shown, int nshown, TransactionId xmax)
{
	SnapshotData wider = *base;
	uint32		more = xmax - base->xmax;
	Snapshot	result;
	bool		fits = true;

	Assert(base->snapshot_type == SNAPSHOT_MVCC && !base->takenDuringRecovery);
	Assert(TransactionIdFollowsOrEquals(xmax, base->xmax));
	for (int i = 0; i < nshown; i++)
		Assert(TransactionIdPrecedes(shown[i], xmax));
	wider.xmax = xmax;
	wider.xip = palloc_array(TransactionId, Min(base->xcnt + more, GetMaxSnapshotXidCount()));
	wider.subxip = palloc_array(TransactionId, Min(base->subxcnt + more, GetMaxSnapshotSubxidCount()));
	wider.xcnt = 0;
	wider.subxcnt = 0;
	wider.copied = false;
	for (int i = 0; i < base->xcnt; i++)
		fits &= keep_running(&wider, base->xip[i], base->xip[i], shown, nshown);
	for (int i = 0; !base->suboverflowed && i < base->subxcnt; i++)
	{
		TransactionId xid = base->subxip[i];

		if (TransactionIdPrecedes(xid, base->xmax))
			fits &= keep_running(&wider, xid, SubTransGetTopmostTransaction(xid), shown, nshown);
	}
	for (TransactionId xid = base->xmax; fits && xid != xmax;)
	{
		CHECK_FOR_INTERRUPTS();
		fits = keep_running(&wider, xid, SubTransGetTopmostTransaction(xid), shown, nshown);
		TransactionIdAdvance(xid);
	}
	if (wider.suboverflowed)
		wider.subxcnt = 0;
	result = fits ? RegisterSnapshotOnOwner(&wider, TopTransactionResourceOwner) : NULL;
	pfree(wider.xip);
	pfree(wider.subxip);
	return result;
}

/* Waits for "awaited", and adds those up to the stamp.  NULL: late. */
static Snapshot
complete(Snapshot base, int64 stamp, const Stamp *awaited, int count, uint64 since)
{
	TransactionId *shown;
	TransactionId xmax = base->xmax;
	int			nshown = 0;

	/* Otherwise the base snapshot would change during the wait. */
	Assert(base->regd_count > 0);
	if (count == 0)
		return RegisterSnapshotOnOwner(base, TopTransactionResourceOwner);
	wait_for_flights(awaited, count, LONGEST_WAIT_MS, "a snapshot over several shards");
	shown = palloc_array(TransactionId, count);
	for (int i = 0; i < count; i++)
	{
		Stamp		known;

		if (!TransactionIdDidCommit(awaited[i].xid))
			continue;
		known = final_stamp(awaited[i], since);
		if (known.low > stamp)
		{
			repeats = Max(repeats, 1);
			continue;
		}
		if (known.high > stamp)
			return NULL;
		shown[nshown++] = known.xid;
		if (TransactionIdFollowsOrEquals(known.latest, xmax))
		{
			xmax = known.latest;
			TransactionIdAdvance(xmax);
		}
	}
	return also_showing(base, shown, nshown, xmax);
}

/*
 * A snapshot that is registered with TopTransactionResourceOwner, or NULL if it
 * is too late for this stamp.  It raises the clock, so the caller must know that
 * the stamp comes from a gateway.  Without "orders_sessions", it may show a
 * session's commit whose predecessor another shard's snapshot lacks.
 */
Snapshot
shard_snapshot_as_of(int64 stamp, bool orders_sessions, int64 *clock)
{
	Stamp	   *awaited;
	int			count = 0;
	uint64		since;
	Snapshot	base;
	Snapshot	result = NULL;
	bool		is_behind = false;

	*clock = 0;
	repeats = 0;
	if (shard_snapshot == SHARD_SNAPSHOT_LOCAL)
		return RegisterSnapshotOnOwner(GetTransactionSnapshot(), TopTransactionResourceOwner);
	if (!is_shard() || stamp < 0 || stamp > HIGHEST_STAMP)
		elog(ERROR, "cannot take a snapshot as of " INT64_FORMAT " here", stamp);
	if (can_borrow_snapshot())
		return borrow_snapshot(stamp, clock, &repeats);

	lock_and_raise(stamp, 0);
	awaited = palloc_array(Stamp, stamps->nflights);
	for (int i = 0; i < stamps->nflights; i++)
	{
		Flight	   *flight = &stamps->flights[i];

		if (flight->stamp.database != MyDatabaseId || flight->stamp.kind == FLIGHT_PROBED)
			continue;
		if (flight->stamp.low <= stamp)
			awaited[count++] = flight->stamp;
		else if (flight->stamp.kind == FLIGHT_PREPARED)
		{
			is_behind |= may_be_acknowledged(flight);
			repeats = 2;
		}
	}
	since = stamps->ncommitted;
	LWLockRelease(stamps->lock);

	/* While it is registered, VACUUM keeps what the awaited ones have deleted. */
	base = RegisterSnapshot(GetLatestSnapshot());
	if (!is_behind && !shows_later(base, stamp, orders_sessions))
		result = complete(base, stamp, awaited, count, since);
	if (result != NULL)
		result->speculativeToken = TOKEN_SHARED;
	UnregisterSnapshot(base);
	pfree(awaited);

	LWLockAcquire(stamps->lock, LW_SHARED);
	*clock = stamps->clock;
	LWLockRelease(stamps->lock);
	Assert(*clock >= stamp);
	return result;
}

/* A function on another shard has read here.  Its transaction may write there, and commit without a branch here. */
void
shard_note_function_read(void)
{
	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	stamps->nreaders[MyDatabaseId % READER_COUNTERS]++;
	LWLockRelease(stamps->lock);
}

/* How often this database has been read here by a transaction that may write on another shard */
uint64
count_reading_branches(void)
{
	uint64		count;

	LWLockAcquire(stamps->lock, LW_SHARED);
	count = stamps->nreaders[MyDatabaseId % READER_COUNTERS];
	LWLockRelease(stamps->lock);
	return count;
}

static bool
shows_anything_more(Snapshot newer, Snapshot older)
{
	bool		shows = newer->xmax != older->xmax;

	for (int i = 0; !shows && i < older->xcnt; i++)
		shows = !is_running_in(newer, older->xip[i]);
	return shows;
}

/*
 * The transaction has read with this snapshot, and now needs another shard, which
 * gets a snapshot as of the stamp.  Ours can stand for the one as of that stamp if
 * it lacks only transactions that the other shards know nothing of.  They know
 * those that have a part here, and those that such a part or a probe has seen.
 *
 * "readers_before" is what count_reading_branches() gave before the snapshot was
 * taken.  Returns false if it is too late for this stamp.
 */
bool
keep_snapshot_as_of(Snapshot snapshot, uint64 readers_before, int64 stamp, int64 *clock)
{
	Snapshot	present;
	bool		is_overtaken;

	if (snapshot->takenDuringRecovery)
		return keep_on_follower(snapshot, stamp, clock);
	add_all_parts(snapshot);
	present = shard_snapshot_as_of(stamp, true, clock);
	if (present == NULL)
		return false;
	/* A branch that is counted after this gets a stamp above ours, because the clock is already raised. */
	is_overtaken = shows_anything_more(present, snapshot) &&
		(count_reading_branches() != readers_before || shard_shows_more_stamps(present, snapshot) ||
		 shard_shows_more_freers(present, snapshot));
	if (!is_overtaken)
		shard_tell_lacking_commits(present, snapshot);
	UnregisterSnapshotFromOwner(present, TopTransactionResourceOwner);
	if (is_overtaken)
		ereport(ERROR,
				(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
				 errmsg("could not serialize access: the snapshot of this transaction is too old to be extended to another shard"),
				 errdetail("A transaction on several shards has used shard \"%s\" since the snapshot was taken there.",
						   NameStr(this_shard.name)),
				 errhint("Repeat the transaction. It will then take its snapshot on these shards together.")));
	return true;
}

/*
 * The last snapshot as of a stamp may have left out a part that was prepared
 * before it.  If the read includes that part's decider, the transaction wasn't
 * visible anywhere, or the read would be late there.  But a read of only some
 * shards may follow one that has seen it elsewhere (S8).  So its gateway repeats
 * it so many times: once if our clock now includes that stamp, and twice if the
 * next attempt must first wait for it.
 */
int
shard_repeats_for_part(void)
{
	return repeats;
}

static TransactionId *
copy_ids(const TransactionId *ids, int count)
{
	Size		size = count * sizeof(TransactionId);

	return count == 0 ? NULL : memcpy(MemoryContextAlloc(TopTransactionContext, size), ids, size);
}

/*
 * Makes "snapshot" show what "newer" shows.  Its xmin must stay, because
 * registered snapshots are sorted by it.  That is safe, because an xmin that is
 * too low hides no row.
 */
void
shard_overwrite_snapshot(Snapshot snapshot, Snapshot newer)
{
	int			subxcnt = newer->suboverflowed && !newer->takenDuringRecovery ? 0 : newer->subxcnt;
	TransactionId *xip = copy_ids(newer->xip, newer->xcnt);

	Assert(snapshot->snapshot_type == SNAPSHOT_MVCC && newer->snapshot_type == SNAPSHOT_MVCC);
	snapshot->subxip = copy_ids(newer->subxip, subxcnt);
	snapshot->subxcnt = subxcnt;
	snapshot->suboverflowed = newer->suboverflowed;
	snapshot->takenDuringRecovery = newer->takenDuringRecovery;
	snapshot->xip = xip;
	snapshot->xcnt = newer->xcnt;
	snapshot->xmax = newer->xmax;
}

static bool
waits_for_commits(void)
{
	return shard_is_spread() || (shard_snapshot == SHARD_SNAPSHOT_STRICT && shard_gateway_map[0] != '\0');
}

/* Waits for the parts of distributed transactions that are prepared here at this moment. */
void
shard_await_prepared_parts(void)
{
	Stamp	   *awaited;
	int			count = 0;

	lock_and_raise(0, 0);
	awaited = palloc_array(Stamp, stamps->nflights);
	for (int i = 0; i < stamps->nflights; i++)
	{
		/* A decider commits before all others. */
		if (stamps->flights[i].stamp.database == MyDatabaseId && stamps->flights[i].stamp.kind == FLIGHT_PREPARED)
			awaited[count++] = stamps->flights[i].stamp;
	}
	LWLockRelease(stamps->lock);
	wait_for_flights(awaited, count, LONGEST_WAIT_MS, "a snapshot over several shards");
	pfree(awaited);
}

/*
 * A transaction becomes visible on one shard after the other.  One that has been
 * on another shard may have seen it there, or have got a lock that it has held.
 * So in READ COMMITTED it waits for all that are in flight, and its statement's
 * snapshot is taken again.  Unlike awaited.c, this also covers the catalogs.
 */
void
shard_see_commits(Snapshot snapshot)
{
	Snapshot	newer;

	if (!waits_for_commits() || IsolationUsesXactSnapshot() || shard_snapshot == SHARD_SNAPSHOT_LOCAL ||
		(snapshot != NULL && has_token(snapshot, TOKEN_SHARED)) || RecoveryInProgress() || IsInParallelMode() || !is_shard())
		return;
	shard_await_prepared_parts();
	newer = GetLatestSnapshot();
	if (snapshot != NULL && (newer->xmax != snapshot->xmax || newer->xcnt != snapshot->xcnt))
		shard_overwrite_snapshot(snapshot, newer);
}

/*
 * Calls shard_see_commits() for the client's own statement.  Pieces already have
 * their snapshot.  The gateway's own calls are exempt, because two deciders would
 * otherwise wait for each other.
 */
void
shard_see_commits_in_plan(QueryDesc *query)
{
	PlannedStmt *plan = query->plannedstmt;

	if (waits_for_commits() && (plan->permInfos != NIL || plan->invalItems != NIL) && !shard_in_own_code &&
		query->snapshot != NULL && query->snapshot->copied && shard_is_clients_text(query->sourceText) &&
		shard_executed_text == NULL && !shard_is_preparation(query))
		shard_see_commits(query->snapshot);
}

/*-------------------------------------------------------------------------
 *
 * stamps.c
 *	  One snapshot over all shards (S4).
 *
 * Each transaction on several shards has one stamp.  A snapshot "as of T" shows
 * exactly those whose stamp is at most T, so it shows the same ones on all
 * shards.  A transaction on one shard has no stamp, unless it has probed a unique
 * value, which may be free only because another shard has deleted it, or has read
 * another shard in some other way (causes.c), or may follow a session's commit on
 * another shard (session_order.c).
 *
 *	participant		draws a bound from the clock just before its PREPARE
 *	decider			draws the stamp just before its commit, above all bounds
 *	after a probe	the bound or stamp is above the clocks of the shards that answered
 *	COMMIT PREPARED	brings the stamp, which raises the clock before the commit
 *
 * A reader raises the clock to T, so whatever draws later is above T.  It takes
 * an ordinary snapshot.  If that shows a stamp above T, the reader is late, and
 * its gateway tries a later T.  Else it waits for those in flight whose bound is
 * at most T, and adds those to the snapshot whose stamp is at most T.  They had
 * done all their work before the snapshot, so it shows all that they have seen.
 * snapshots.c does that.  See docs/internals/decisions.md#0018-one-snapshot-over-shards.
 *
 * A gateway gives its orders by SET LOCAL quorate.stamp = 'verb number':
 *
 *	hold T		keep a snapshot for shard_take_held_snapshot()
 *	copy T		keep one for the next COPY TO
 *	open T		make it the snapshot of this REPEATABLE READ or SERIALIZABLE transaction
 *	keep T		check that the snapshot which that transaction has is as good
 *	since N A	that transaction has had its first query on another shard, see later_commits.c
 *	decide B	this commit draws a stamp above B
 *
 * orders.c takes all orders, and passes each to its feature.
 *
 * The name in COMMIT PREPARED ends with ":at:" and the stamp, or with ":by:" and
 * a value that the stamp doesn't exceed.  The answers are messages as in
 * session/session.c: "clock N" or "late N".  A number may follow, which is that of
 * shard_repeats_for_part().
 *
 * Runs in client backends of a shard.  Locks: one LWLock for the clock and the
 * transactions in flight.  A reader waits for their transaction IDs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/relation.h"
#include "access/table.h"
#include "access/transam.h"
#include "access/twophase.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_class.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "storage/shmem.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/borrowed.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"
#include "workflows/workflows.h"

#define STAMPS_TRANCHE		"quorate stamps"
#define UNKNOWN_STAMP		PG_INT64_MAX

PG_FUNCTION_INFO_V1(quorate_sql_clock);

/* The notice "wish" sends these numbers, so their order must not change. */
typedef enum SharingMode
{
	SHARING_NONE,
	SHARING_IF_NEEDED,			/* shared, if its first query needs several shards */
	SHARING_AT_ONCE,
	SHARING_NEVER,				/* not before its first query */
} SharingMode;

/* A second number in that notice has these bits. */
#define CAN_KEEP_SNAPSHOT	1	/* it takes the orders "open" and "keep" after its first query, too */
#define CHECKS_READS		2	/* it follows the rules of serializable.c */
#define TAKES_SINCE			4	/* it is REPEATABLE READ on a leader, and takes the order "since" */

/* Of the open transaction.  All zero between transactions. */
static struct
{
	bool		in_use;
	char		gid[GIDSIZE];	/* it is about to be prepared */
	bool		decides;
	int64		bound;
	int64		relied;			/* the highest clock of the shards that it has read without a branch, or 0 */
	bool		only_follows;	/* "relied" is only the clock of a session's earlier commit */
	TransactionId in_flight_xid;		/* its own, or the prepared one that it finishes */
	Snapshot	held;
	int64		held_stamp;
	bool		held_for_copy;
	bool		held_has_command;	/* a call has come in between, whose writes it must not show */
	SubTransactionId held_in;
	bool		is_shared;
	uint64		readers_before; /* see keep_snapshot_as_of() */
	TimestampTz ordered_at;		/* when BEGIN or the last order for its snapshot came */
	SharingMode told;
	int			told_abilities;
}			own;

Stamps	   *stamps = NULL;

/* ------------------------------------------------------------------------
 * The clock, and the transactions in flight
 * ------------------------------------------------------------------------
 */

static int
max_in_flight(void)
{
	return MaxBackends + max_prepared_xacts;
}

static Size
stamps_size(void)
{
	return add_size(offsetof(Stamps, flights), mul_size(max_in_flight(), sizeof(Flight)));
}

void
shard_request_stamps(void)
{
	RequestAddinShmemSpace(stamps_size());
	RequestAddinShmemSpace(commit_times_size());
	RequestNamedLWLockTranche(STAMPS_TRANCHE, 1);
}

void
shard_attach_stamps(void)
{
	bool		found;

	attach_commit_times();
	stamps = ShmemInitStruct("quorate stamps", stamps_size(), &found);
	if (found)
		return;
	memset(stamps, 0, offsetof(Stamps, flights));
	for (int i = 0; i < CHANGE_MARKS; i++)
		pg_atomic_init_u64(&stamps->marked_at[i], 0);
	stamps->lock = &GetNamedLWLockTranche(STAMPS_TRANCHE)->lock;
	if (!pg_strong_random(&stamps->life, sizeof(stamps->life)))
		elog(FATAL, "could not generate a random number");
}

/* A server leads at most once in a life. */
int64
shard_life(void)
{
	return stamps->life;
}

/* Takes the lock, and raises the clock to at least "least", and then by "step". */
void
lock_and_raise(int64 least, int step)
{
	int64		wanted = least + step;

	Assert(!LWLockHeldByMe(stamps->lock));
	Assert(least >= 0 && (step == 0 || step == 1));
	for (;;)
	{
		int64		ceiling = shard_ceiling_for(wanted);

		LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
		wanted = Max(stamps->clock, least) + step;
		if (wanted <= ceiling)
			break;
		LWLockRelease(stamps->lock);
	}
	/* The clock never goes back, and never falls below the stamp of a commit. */
	Assert(wanted >= stamps->clock && wanted >= stamps->ended);
	stamps->clock = wanted;
}

int64
shard_read_clock(void)
{
	int64		clock;

	lock_and_raise(0, 0);
	clock = stamps->clock;
	LWLockRelease(stamps->lock);
	return clock;
}

/* Sends the gateway a notice that consists of a word and a number. */
static void
tell_stamps(const char *what, int64 clock)
{
	ereport_on_channel(INFO, CHANNEL_CLOCK, (errcode(ERRCODE_QUORATE_CODE_HAS_RUN), errmsg_internal("%s " INT64_FORMAT, what, clock)));
}

/* The answer to an order that asks for a snapshot */
static void
tell_snapshot(bool is_late, int64 clock, int repeats)
{
	if (is_late || repeats == 0)
		tell_stamps(is_late ? "late" : "clock", clock);
	else
		tell_stamps(psprintf("clock " INT64_FORMAT, clock), repeats);
}

/*
 * For a member that has only read.  The stamp must be above those of all that it has seen.
 * "has_dependents": its transaction may write on another shard what it has read here.
 */
void
shard_tell_clock(bool has_dependents)
{
	int64		clock;

	if (!is_shard() || RecoveryInProgress())
		return;
	lock_and_raise(own.relied, 0);
	if (has_dependents)
	{
		stamps->nreaders[MyDatabaseId % READER_COUNTERS]++;
		stamps->read_below[MyDatabaseId % READER_COUNTERS] = present_xmax();
	}
	clock = stamps->clock;
	LWLockRelease(stamps->lock);
	tell_stamps("clock", clock);
}

/* After a decision is visible here, its stamp is at most this. */
Datum
quorate_sql_clock(PG_FUNCTION_ARGS)
{
	if (!is_shard())
		PG_RETURN_NULL();
	PG_RETURN_INT64(shard_read_clock());
}

/* The next three need the lock. */
static Flight *
add_flight(Stamp stamp, const char *gid)
{
	Flight	   *flight;

	Assert(LWLockHeldByMeInMode(stamps->lock, LW_EXCLUSIVE));
	Assert(TransactionIdIsNormal(stamp.xid) && flight_of(stamp.xid) == NULL);
	Assert(stamp.low <= stamp.high);
	Assert((stamp.kind == FLIGHT_PREPARED) == (gid[0] != '\0'));
	if (stamps->nflights == max_in_flight())
		elog(ERROR, "too many distributed transactions are in flight");
	flight = &stamps->flights[stamps->nflights++];
	flight->stamp = stamp;
	flight->stamp.database = MyDatabaseId;
	INSTR_TIME_SET_CURRENT(flight->since);
	SetInvalidVirtualTransactionId(flight->locker);
	strlcpy(flight->gid, gid, GIDSIZE);
	return flight;
}

Flight *
flight_of(TransactionId xid)
{
	Assert(LWLockHeldByMe(stamps->lock));
	for (int i = 0; i < stamps->nflights; i++)
	{
		if (stamps->flights[i].stamp.xid == xid)
			return &stamps->flights[i];
	}
	return NULL;
}

/* A second PREPARE of a name is in flight, too, until it fails.  The first one has the lower bound. */
static Flight *
flight_named(const char *gid)
{
	Flight	   *found = NULL;

	Assert(LWLockHeldByMe(stamps->lock));
	for (int i = 0; i < stamps->nflights; i++)
	{
		Flight	   *flight = &stamps->flights[i];

		if (flight->stamp.database == MyDatabaseId && strcmp(flight->gid, gid) == 0 &&
			(found == NULL || flight->stamp.low < found->stamp.low))
			found = flight;
	}
	return found;
}

/* The transaction has ended, and snapshots show that. */
static void
finish_in_flight(TransactionId xid, bool committed)
{
	Flight	   *flight;

	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	flight = flight_of(xid);
	if (flight != NULL)
	{
		Stamp		stamp = flight->stamp;
		int64	   *ended = stamp.only_follows ? &stamps->ended_following : &stamps->ended;

		if (committed)
		{
			/* A person has committed it, without a stamp.  At least the readers that were here are late. */
			*ended = Max(*ended, stamp.high == UNKNOWN_STAMP ? stamps->clock + 1 : stamp.high);
			stamps->clock = Max(stamps->clock, stamps->ended);
			stamp.commit_xmax = present_xmax();
			if (stamp.kind != FLIGHT_PROBED)
				stamps->recent[stamps->ncommitted++ % RECENT_COMMITS] = stamp;
		}
		*flight = stamps->flights[--stamps->nflights];
	}
	LWLockRelease(stamps->lock);
}

static void
finish_if_ended(TransactionId xid)
{
	if (TransactionIdIsInProgress(xid))
		return;
	(void) shard_commit_time(xid);
	finish_in_flight(xid, TransactionIdDidCommit(xid));
}

/*
 * A Flight for each branch that is prepared in this database, of which nothing
 * else is known.  Its subtransactions are older than any snapshot's xmax if an
 * earlier leader has prepared it.
 */
List *
prepared_parts(void)
{
	List	   *parts = NIL;

	foreach_ptr(PreparedTransaction, prepared, quorate_prepared_transactions())
	{
		Flight	   *part;

		if (prepared->database != MyDatabaseId || !is_branch_name(prepared->gid))
			continue;
		part = palloc0_object(Flight);
		part->stamp = (Stamp) {prepared->xid, prepared->xid, 0, UNKNOWN_STAMP,.kind = FLIGHT_PREPARED,.is_serializable = is_shard()};
		strlcpy(part->gid, prepared->gid, GIDSIZE);
		parts = lappend(parts, part);
	}
	return parts;
}

/*
 * The first use of this database in the server's life.  Any stamp up to the
 * ceiling may be visible, and the bounds of prepared transactions are lost.
 */
void
shard_resume_stamps(int64 ceiling)
{
	foreach_ptr(Flight, part, prepared_parts())
	{
		LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
		if (flight_of(part->stamp.xid) == NULL)
			(void) add_flight(part->stamp, part->gid);
		LWLockRelease(stamps->lock);
	}

	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	stamps->clock = Max(stamps->clock, ceiling);
	stamps->ended = Max(stamps->ended, ceiling);
	LWLockRelease(stamps->lock);
}

/* ------------------------------------------------------------------------
 * Writers
 * ------------------------------------------------------------------------
 */

/*
 * The transaction has learned something on a shard with this clock, for example that
 * a value is free.  A reader that was there before that became true has a stamp up
 * to the clock, and must not see this transaction.
 */
void
shard_rely_on_clock(int64 clock)
{
	own.in_use = true;
	own.relied = Max(own.relied, Min(clock, HIGHEST_STAMP));
	own.only_follows = false;
}

/* The same for the clock of a session's earlier commit.  A reader that can't take another stamp disregards that. */
void
follow_clock(int64 clock)
{
	bool		only_follows = own.relied == 0;

	shard_rely_on_clock(clock);
	own.only_follows = only_follows;
}

/*
 * Deferred triggers have run, so the transaction sees nothing new from here on.
 *
 * Only readers of the probed shards matter to FLIGHT_PROBED.  So its stamp needn't
 * be above this shard's own clock, which would make more readers late.
 */
static void
register_in_flight(FlightKind kind, bool is_serializable)
{
	TransactionId xid = GetTopTransactionId();
	TransactionId *children;
	int			nchildren = xactGetCommittedChildren(&children);
	Stamp		stamp = {xid, TransactionIdLatest(xid, nchildren, children), 0, UNKNOWN_STAMP,.kind = kind,.is_serializable = is_serializable};
	Flight	   *flight;

	if (kind == FLIGHT_PREPARED)
		stamp.prepared = present_moment();
	stamp.only_follows = kind == FLIGHT_PROBED && own.only_follows;
	if (stamp.only_follows)
	{
		/* If its stamp raised the clock, the session would have news for its next shard, and so on for ever. */
		(void) shard_ceiling_for(own.relied + 1);
		lock_and_raise(own.relied, 0);
	}
	else if (kind == FLIGHT_PROBED)
		lock_and_raise(own.relied + 1, 0);
	else
		lock_and_raise(Max(kind == FLIGHT_DECIDER ? own.bound : 0, own.relied), 1);
	stamp.low = kind == FLIGHT_PROBED ? own.relied + 1 : stamps->clock;
	if (kind != FLIGHT_PREPARED)
		stamp.high = stamp.low;
	/* A stamp is above the bounds of all participants, and above the clocks that its probes have relied on. */
	Assert(kind != FLIGHT_DECIDER || stamp.low > own.bound);
	Assert(stamp.low > own.relied);
	flight = add_flight(stamp, kind == FLIGHT_PREPARED ? own.gid : "");
	GET_VXID_FROM_PGPROC(flight->locker, *MyProc);
	own.in_flight_xid = xid;
	LWLockRelease(stamps->lock);
	if (kind != FLIGHT_PROBED)
		shard_tell_with_answer(psprintf("clock " INT64_FORMAT, stamp.low));
}

static void
drop_held(void)
{
	Snapshot	held = own.held;

	own.held = NULL;
	if (held != NULL)
		UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
}

static bool
is_in_two_phase_commit(void)
{
	return own.gid[0] != '\0' || (own.decides && GetConfigOption("quorate.deciding", false, false)[0] != '\0');
}

/* Before a commit or a prepare: checks SERIALIZABLE, and registers the transaction as in flight if other shards depend on it. */
void
shard_stamp_transaction(bool prepares)
{
	bool		is_serializable = IsolationIsSerializable() && is_shard() && shard_check_serializable(is_in_two_phase_commit());

	if (likely(!own.in_use))
		return;
	drop_held();
	if (prepares && own.gid[0] != '\0' && is_shard())
		register_in_flight(FLIGHT_PREPARED, is_serializable);
	else if (!prepares && (own.decides || own.relied > 0) && is_shard())
		register_in_flight(own.decides ? FLIGHT_DECIDER : FLIGHT_PROBED, is_serializable);
}

/* The transaction has ended in the given way.  It is no longer in flight, unless it is prepared. */
void
shard_end_stamp(XactEvent event)
{
	if (likely(!own.in_use))
		return;
	if (TransactionIdIsValid(own.in_flight_xid))
	{
		if (own.in_flight_xid != GetTopTransactionIdIfAny())
			finish_if_ended(own.in_flight_xid);
		else if (event != XACT_EVENT_PREPARE)
			finish_in_flight(own.in_flight_xid, event == XACT_EVENT_COMMIT);
	}
	memset(&own, 0, sizeof(own));
}

/* Drops a held snapshot, because the statement that it was held for has failed. */
void
shard_undo_held_snapshot(SubTransactionId ending)
{
	if (own.held != NULL && ending <= own.held_in)
		drop_held();
}

/* Fails unless the whole text is a stamp. */
int64
shard_parse_stamp(const char *text)
{
	size_t		digits = strspn(text, "0123456789");
	uint64		stamp = digits <= 19 ? strtou64(text, NULL, 10) : PG_UINT64_MAX;

	if (digits == 0 || text[digits] != '\0' || stamp > HIGHEST_STAMP)
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("\"%s\" is not a stamp", text)));
	return stamp;
}

/* Before COMMIT PREPARED or ROLLBACK PREPARED.  Takes the stamp off the name. */
static void
begin_finishing(TransactionStmt *statement)
{
	char	   *exact = strstr(statement->gid, ":at:");
	char	   *suffix = exact != NULL ? exact : strstr(statement->gid, ":by:");
	int64		stamp = suffix != NULL ? shard_parse_stamp(suffix + 4) : 0;
	Flight	   *flight;

	if (suffix != NULL)
		*suffix = '\0';
	lock_and_raise(stamp, 0);
	flight = flight_named(statement->gid);
	if (flight != NULL)
	{
		own.in_use = true;
		own.in_flight_xid = flight->stamp.xid;
		if (suffix != NULL)
			flight->stamp.high = Min(flight->stamp.high, stamp);
		if (exact != NULL)
			flight->stamp.low = stamp;
	}
	LWLockRelease(stamps->lock);
	if (flight != NULL && suffix == NULL && statement->kind == TRANS_STMT_COMMIT_PREPARED && shard_gateway_map[0] == '\0')
		ereport(WARNING,
				(errmsg("this commit has no stamp, so a read of several shards that is running now may see only a part of the transaction"),
				 errhint("End the name with \":by:\" and the highest quorate.read_clock() of all shards.")));
}

/* It looks again: a slow PREPARE may have come in since begin_finishing(). */
static void
end_finishing(TransactionStmt *statement)
{
	TransactionId xid = own.in_flight_xid;
	Flight	   *flight;

	own.in_flight_xid = InvalidTransactionId;
	LWLockAcquire(stamps->lock, LW_SHARED);
	flight = flight_named(statement->gid);
	if (flight != NULL && !TransactionIdIsValid(xid))
		xid = flight->stamp.xid;
	LWLockRelease(stamps->lock);
	if (TransactionIdIsValid(xid))
		finish_if_ended(xid);
}

/* ------------------------------------------------------------------------
 * This transaction's snapshot
 * ------------------------------------------------------------------------
 */

static Snapshot
take_held(bool for_copy)
{
	Snapshot	held = own.held;

	if (held == NULL || own.held_for_copy != for_copy)
		return NULL;
	own.held = NULL;
	if (!own.held_has_command)
		held->curcid = GetCurrentCommandId(false);
	return held;
}

/* Puts the held snapshot aside while a request of another statement runs, see calls/serve.c. */
HeldSnapshot
shard_swap_held_snapshot(HeldSnapshot next)
{
	HeldSnapshot last = {own.held, own.held_stamp, own.held_for_copy, own.held_in};

	if (own.held != NULL && !own.held_has_command)
		own.held->curcid = GetCurrentCommandId(false);
	own.in_use = true;
	own.held = next.snapshot;
	own.held_stamp = next.stamp;
	own.held_for_copy = next.is_for_copy;
	own.held_in = next.made_in;
	own.held_has_command = true;
	return last;
}

/* What the order "hold" has left, or NULL.  The caller unregisters it from TopTransactionResourceOwner. */
Snapshot
shard_take_held_snapshot(void)
{
	return take_held(false);
}

int64
shard_held_stamp(void)
{
	return own.held_stamp;
}

bool
shard_holds_snapshot(void)
{
	return own.held != NULL;
}

/* The transaction has one snapshot on all of its shards. */
bool
shard_shares_transaction_snapshot(void)
{
	return IsolationUsesXactSnapshot() && has_token(GetTransactionSnapshot(), TOKEN_SHARED);
}

/* The same, but it doesn't count a snapshot that a transaction on one shard has imported. */
bool
shard_reads_with_others(void)
{
	return own.is_shared || (shard_is_spread() && shard_shares_transaction_snapshot());
}

/* Returns false if it is too late for this stamp. */
static bool
replace_snapshot_as_of(int64 stamp, int64 *clock)
{
	Snapshot	first;
	Snapshot	shared;

	if (IsolationIsSerializable())
		shard_track_reads();
	first = GetTransactionSnapshot();
	own.readers_before = count_reading_branches();
	shared = shard_snapshot_as_of(stamp, true, clock);
	if (shared == NULL)
		return false;
	shard_overwrite_snapshot(first, shared);
	UnregisterSnapshotFromOwner(shared, TopTransactionResourceOwner);
	return true;
}

/* The orders "open" and "keep".  A gateway sends "open" only if its client has seen nothing of the old snapshot. */
static void
share_as_of(int64 stamp, bool keeps)
{
	int64		clock;
	bool		is_in_time;

	if (!IsolationUsesXactSnapshot() || (IsolationIsSerializable() && !is_shard()))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_TRANSACTION_STATE),
				 errmsg("only a REPEATABLE READ or SERIALIZABLE transaction can share its snapshot with other shards")));
	is_in_time = keeps ? keep_snapshot_as_of(GetTransactionSnapshot(), own.readers_before, stamp, &clock) :
		replace_snapshot_as_of(stamp, &clock);
	if (is_in_time)
	{
		GetTransactionSnapshot()->speculativeToken = TOKEN_SHARED;
		own.is_shared = true;
	}
	own.ordered_at = GetCurrentTimestamp();
	tell_snapshot(!is_in_time, clock, shard_repeats_for_part());
}

/*
 * The orders "hold" and "copy".  Above READ COMMITTED a statement has its transaction's snapshot.  With the
 * stamp 0 we hold a copy of that, so that a write doesn't meet the rows that an earlier shard ships here.
 */
static void
hold_as_of(int64 stamp, bool for_copy)
{
	int64		clock = 0;

	drop_held();
	if (!IsolationUsesXactSnapshot())
		own.held = shard_snapshot_as_of(stamp, true, &clock);
	else if (stamp == 0)
	{
		PushCopiedSnapshot(GetTransactionSnapshot());
		own.held = RegisterSnapshotOnOwner(GetActiveSnapshot(), TopTransactionResourceOwner);
		PopActiveSnapshot();
	}
	own.held_stamp = stamp;
	own.held_for_copy = for_copy;
	own.held_has_command = false;
	own.held_in = GetCurrentSubTransactionId();
	tell_snapshot(own.held == NULL && !IsolationUsesXactSnapshot(), clock, own.held != NULL ? shard_repeats_for_part() : 0);
}

/* Returns true if the snapshot surely shows the present row of this relation in pg_class, which saves a search. */
static bool
is_older_than(Snapshot snapshot, Oid relation)
{
	HeapTuple	row = SearchSysCache1(RELOID, ObjectIdGetDatum(relation));
	bool		is_older;

	if (row == NULL)
		return false;
	is_older = TransactionIdPrecedes(HeapTupleHeaderGetXmin(row->t_data), snapshot->xmin);
	ReleaseSysCache(row);
	return is_older;
}

/*
 * TRUNCATE and a rewrite leave nothing for older snapshots, so this shard would
 * show another moment than the others.  The relation must be locked.
 */
void
shard_check_unchanged(Snapshot snapshot, Oid relation)
{
	Relation	table;
	Relation	classes;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	if (shard_rows_of(relation).kind == ROWS_LOCAL)
		return;
	shard_check_not_moved(snapshot, relation);
	Assert(CheckRelationOidLockedByMe(relation, AccessShareLock, true));
	table = relation_open(relation, NoLock);
	if (RELKIND_HAS_TABLE_AM(table->rd_rel->relkind) && !is_older_than(snapshot, relation))
	{
		classes = table_open(RelationRelationId, AccessShareLock);
		ScanKeyInit(&key, Anum_pg_class_oid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(relation));
		scan = systable_beginscan(classes, ClassOidIndexId, true, snapshot, 1, &key);
		row = systable_getnext(scan);
		/* A new partition has only newer rows.  A new table may have taken the name of another. */
		if (row == NULL ? !table->rd_rel->relispartition :
			((Form_pg_class) GETSTRUCT(row))->relfilenode != table->rd_rel->relfilenode)
			ereport(ERROR,
					(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
					 errmsg("table \"%s\" was created, truncated or rewritten after the snapshot was taken",
							RelationGetRelationName(table)),
					 errhint("Repeat the transaction.")));
		systable_endscan(scan);
		table_close(classes, AccessShareLock);
	}
	relation_close(table, NoLock);
}

/* A plan has its locks.  Checks of foreign keys may bring newer snapshots, which pass. */
void
shard_check_shared_plan(QueryDesc *query)
{
	if (likely(!own.is_shared) || shard_in_own_code || query->snapshot == NULL || !IsMVCCSnapshot(query->snapshot))
		return;
	foreach_node(RangeTblEntry, entry, query->plannedstmt->rtable)
	{
		if (entry->rtekind == RTE_RELATION && CheckRelationOidLockedByMe(entry->relid, AccessShareLock, true))
			shard_check_unchanged(query->snapshot, entry->relid);
	}
}

/* COPY TO has locked its table.  True: it has pushed a snapshot, which the caller pops. */
bool
shard_begin_copy_to(Oid relation)
{
	Snapshot	held = take_held(true);

	if (held != NULL)
	{
		PushActiveSnapshot(held);
		UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
	}
	shard_await_rows_of(GetActiveSnapshot(), relation);
	check_no_later_commits(relation);
	if (own.is_shared || (held != NULL && shard_snapshot != SHARD_SNAPSHOT_LOCAL))
		shard_check_unchanged(GetActiveSnapshot(), relation);
	return held != NULL;
}

/* ------------------------------------------------------------------------
 * Statements
 * ------------------------------------------------------------------------
 */

/* Returns the order's stamp. */
static int64
begin_order(const char *argument)
{
	int64		stamp = shard_parse_stamp(argument);

	own.in_use = true;
	return stamp;
}

/* Runs an order about a snapshot or a stamp.  Returns false, and does nothing, for any other order. */
bool
shard_run_stamp_order(const char *order)
{
	if (strncmp(order, "check ", 6) == 0)
	{
		/* A follower doesn't know the order of sessions' commits, so it must assume the worst. */
		if (RecoveryInProgress())
			tell_snapshot(true, 0, 0);
		else
			tell_snapshot(follows_lacking_commit(order + 6), shard_read_clock(), 0);
	}
	else if (strncmp(order, "hold ", 5) == 0 || strncmp(order, "copy ", 5) == 0)
		hold_as_of(begin_order(order + 5), order[0] == 'c');
	else if (strncmp(order, "open ", 5) == 0 || strncmp(order, "keep ", 5) == 0)
		share_as_of(begin_order(order + 5), order[0] == 'k');
	else if (strncmp(order, "since ", 6) == 0)
		watch_later_commits(order + 6, own.ordered_at);
	else if (strncmp(order, "decide ", 7) == 0)
	{
		own.bound = begin_order(order + 7);
		own.decides = true;
	}
	else
		return false;
	return true;
}

/* A DEFERRABLE transaction is promised that it never fails, which the rules for several shards can't keep. */
static int
abilities_in(SharingMode mode)
{
	if (mode == SHARING_IF_NEEDED || (mode == SHARING_AT_ONCE && FirstSnapshotSet))
		return RecoveryInProgress() ? CAN_KEEP_SNAPSHOT : CAN_KEEP_SNAPSHOT | TAKES_SINCE;
	if (mode == SHARING_NEVER && can_borrow_snapshot())
		return CAN_KEEP_SNAPSHOT;
	if (mode != SHARING_NEVER || !IsolationIsSerializable() || !is_shard())
		return 0;
	return shard_snapshot == SHARD_SNAPSHOT_LOCAL || (XactReadOnly && XactDeferrable) ?
		CHECKS_READS : CHECKS_READS | CAN_KEEP_SNAPSHOT;
}

/*
 * Only a server knows a transaction's modes, because they may be defaults of the
 * role.  A gateway waits for BEGIN anyway, so it hears them before the first
 * query.  On a follower a shared snapshot needs the leaders, so by default a
 * transaction gets one only when it needs a second shard.
 */
static void
tell_sharing_mode(void)
{
	SharingMode mode = SHARING_NONE;
	int			abilities;

	if (XactIsoLevel == XACT_REPEATABLE_READ && shard_snapshot != SHARD_SNAPSHOT_LOCAL &&
		shard_gateway_map[0] != '\0' && IsTransactionBlock() &&
		(!RecoveryInProgress() || (shard_snapshot >= SHARD_SNAPSHOT_ALWAYS && can_borrow_snapshot())))
		mode = XactReadOnly || shard_snapshot >= SHARD_SNAPSHOT_ALWAYS ? SHARING_AT_ONCE : SHARING_IF_NEEDED;
	else if (IsolationUsesXactSnapshot() && !(XactReadOnly && shard_snapshot == SHARD_SNAPSHOT_LOCAL) &&
			 shard_gateway_map[0] != '\0' && IsTransactionBlock())
		mode = SHARING_NEVER;
	if (mode != SHARING_NONE && !FirstSnapshotSet)
	{
		own.readers_before = count_reading_branches();
		own.ordered_at = quorate_request_time();
		note_extensible_snapshot();
	}
	abilities = abilities_in(mode);
	if (mode == own.told && abilities == own.told_abilities)
		return;
	own.in_use = true;
	own.told = mode;
	own.told_abilities = abilities;
	if (abilities == 0)
		tell_stamps("wish", mode);
	else
		tell_stamps(psprintf("wish %d", mode), abilities);
}

/* Gives the statement that is to run.  shard_check_branch() has accepted it. */
PlannedStmt *
shard_before_control(PlannedStmt *pstmt)
{
	TransactionStmt *statement = castNode(TransactionStmt, pstmt->utilityStmt);

	if (statement->gid == NULL || !is_branch_name(statement->gid) || !IsTransactionState() ||
		RecoveryInProgress() || !is_shard())
		return pstmt;
	if (statement->kind == TRANS_STMT_PREPARE)
	{
		own.in_use = true;
		strlcpy(own.gid, statement->gid, GIDSIZE);
		return pstmt;
	}
	if (IsTransactionBlock())
		return pstmt;			/* it fails */
	pstmt = copyObject(pstmt);
	begin_finishing(castNode(TransactionStmt, pstmt->utilityStmt));
	return pstmt;
}

/* A statement of the client has succeeded.  Returns true if it has left a gateway's order in "shard_stamp_order". */
bool
shard_after_utility(Node *node)
{
	shard_note_early_id();
	if (IsA(node, TransactionStmt))
	{
		TransactionStmt *statement = (TransactionStmt *) node;

		if (statement->kind == TRANS_STMT_BEGIN || statement->kind == TRANS_STMT_START)
			tell_sharing_mode();
		else if (statement->kind == TRANS_STMT_COMMIT_PREPARED || statement->kind == TRANS_STMT_ROLLBACK_PREPARED)
			end_finishing(statement);
	}
	else if (IsA(node, VariableSetStmt))
	{
		VariableSetStmt *set = (VariableSetStmt *) node;

		/* An imported snapshot must stay what its exporter has, which may be the start of a change feed. */
		if (set->kind == VAR_SET_MULTI && strcmp(set->name, "TRANSACTION SNAPSHOT") == 0)
			GetTransactionSnapshot()->speculativeToken = TOKEN_SHARED;
		if (set->kind != VAR_SET_VALUE || pg_strcasecmp(set->name, "quorate.stamp") != 0)
			tell_sharing_mode();
		else
			return shard_stamp_order[0] != '\0' && is_shard();
	}
	return false;
}

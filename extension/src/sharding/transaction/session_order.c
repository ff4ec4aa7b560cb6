/*-------------------------------------------------------------------------
 *
 * session_order.c
 *	  Order a session's commit after its earlier commits on other shards (S4).
 *
 * A read that shows a session's later transaction must show its earlier ones.
 * The gateway passes on what is needed for that, without a round trip:
 *
 *	"wrote CLOCK SERVER XID"	a notice with the answer to each commit that has written
 *	"after CLOCK SERVER XID..."	an order in front of the session's next request for another shard
 *
 * The clock is read when the commit is already visible, so a reader that has missed
 * the commit has a stamp up to that clock.  The next commit on the other shard gets
 * a higher stamp, which makes such a reader late there.  It doesn't matter which
 * session commits first, so the order is kept for the whole server.
 *
 * That doesn't help a reader which has taken its snapshot without a stamp, and now
 * extends it.  Failing all such readers that lack any commit would be too strict,
 * so we ask whether a new shard really shows something that follows such a commit:
 *
 *	"lacks SERVER XID AGE"		a notice: the snapshot lacks commits from this ID on
 *	"check SERVER XID AGE"		an order for each new shard, after it has its snapshot
 *
 * That is for REPEATABLE READ and SERIALIZABLE, whose clients expect 40001.  In READ
 * COMMITTED, a STABLE function that asks for a shard only after its statement has read
 * (kept.c) disregards this order.  It can't take another snapshot, and with pooled
 * sessions that write for changing tenants, nearly every such statement would fail.
 *
 * XID is 0 in "wrote" while no such transaction is open here.  The clock moves only with
 * reads and commits on several shards.  So without those, the notice stays the same, and
 * the gateway has nothing to pass on.
 *
 * A new leader starts above the clocks that its predecessor was told.  It doesn't
 * know the IDs, so it fails the check of a transaction that is older than its term.
 *
 * Runs in client backends of a shard.  Locks: the LWLock of the stamps.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

#define AFTER_ORDER		"after "

/* The full ID of the transaction that is committing, if its gateway is to hear of that.  Otherwise 0. */
static uint64 committing = 0;

/* This transaction is counted in "nextensible". */
static bool is_extensible = false;

/* The name alone isn't enough, because a new shard may get the name of a removed one, and counts its IDs anew. */
static uint64
own_server(void)
{
	return hash_bytes_extended((const unsigned char *) NameStr(this_shard.name), strlen(NameStr(this_shard.name)), GetSystemIdentifier());
}

/* Each shard updates its SQL by itself, so the gateway must still expect that another one refuses our orders. */
static bool
is_ordering(void)
{
	return shard_gateway_has_numbers();
}

/* Reads three numbers, and advances "text" past them. */
static void
parse_numbers(const char **text, uint64 numbers[3])
{
	for (int i = 0; i < 3; i++)
	{
		char	   *end;

		numbers[i] = strtou64(*text, &end, 10);
		if (end == *text)
			ereport(ERROR,
					(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
					 errmsg("an order about earlier commits needs three numbers for each shard")));
		*text = end;
	}
}

static Predecessor *
find_predecessor(uint64 server)
{
	SessionOrder *order = &stamps->order;

	Assert(LWLockHeldByMe(stamps->lock));
	for (int i = 0; i < order->count; i++)
	{
		if (order->predecessors[i].server == server && order->predecessors[i].database == MyDatabaseId)
			return &order->predecessors[i];
	}
	return NULL;
}

/*
 * Writers
 */

static void
note_predecessor(int64 clock, uint64 server, uint64 xid)
{
	SessionOrder *order = &stamps->order;
	Predecessor *known;

	lock_and_raise(clock, 0);
	order->clock = Max(order->clock, clock);
	known = find_predecessor(server);
	if (known == NULL)
	{
		if (order->count == PREDECESSORS)
		{
			order->count = 0;
			order->forgotten_at = GetCurrentTimestamp();
		}
		known = &order->predecessors[order->count++];
		*known = (Predecessor) {server, MyDatabaseId};
	}
	known->announced = Max(known->announced, xid);
	order->has_announced = true;
	LWLockRelease(stamps->lock);
}

/*
 * Carries out "SET quorate.stamp = 'after ...'", and returns false for any other statement.  The
 * order comes between a client's transactions, so it bypasses the setting and leaves nothing behind.
 */
bool
shard_take_earlier_commits(Node *statement)
{
	VariableSetStmt *set = (VariableSetStmt *) statement;
	A_Const    *value;
	const char *text;

	if (!IsA(set, VariableSetStmt) || set->kind != VAR_SET_VALUE || strcmp(set->name, "quorate.stamp") != 0)
		return false;
	value = linitial(set->args);
	if (!IsA(value, A_Const) || !IsA(&value->val, String) || strncmp(strVal(&value->val), AFTER_ORDER, strlen(AFTER_ORDER)) != 0 ||
		!is_shard() || !shard_is_trusted())
		return false;
	for (text = strVal(&value->val) + strlen(AFTER_ORDER); *text != '\0';)
	{
		uint64		numbers[3];

		parse_numbers(&text, numbers);
		note_predecessor(Min(numbers[0], HIGHEST_STAMP), numbers[1], numbers[2]);
	}
	return true;
}

/* This transaction may be the one that a session has announced, so from now on the shard may show that. */
static void
follow_predecessors(void)
{
	SessionOrder *order = &stamps->order;
	int64		clock;

	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	for (int i = 0; order->has_announced && i < order->count; i++)
		order->predecessors[i].followed = order->predecessors[i].announced;
	order->has_announced = false;
	/* Once a commit with a higher stamp has ended, those readers are late anyway. */
	clock = order->clock >= Max(stamps->ended, stamps->ended_following) ? order->clock : 0;
	LWLockRelease(stamps->lock);
	if (clock > 0)
		follow_clock(clock);
}

/* The notice for a commit that is visible already */
static char *
notice_of_commit(uint64 full_xid)
{
	int64		clock;
	uint64		xid;

	LWLockAcquire(stamps->lock, LW_SHARED);
	clock = stamps->clock;
	xid = stamps->order.nextensible > 0 ? full_xid : 0;
	LWLockRelease(stamps->lock);
	return psprintf("wrote " INT64_FORMAT " " UINT64_FORMAT " " UINT64_FORMAT, clock, own_server(), xid);
}

/* Returns the same notice for a commit whose answer was lost, or NULL if this database is no shard. */
char *
shard_describe_commit(TransactionId xid)
{
	if (!TransactionIdIsValid(xid) || !is_shard())
		return NULL;
	(void) shard_read_clock();	/* starts the clock of a new leader */
	return notice_of_commit(U64FromFullTransactionId(FullTransactionIdFromAllowableAt(ReadNextFullTransactionId(), xid)));
}

static void
set_extensible(bool is_now)
{
	if (is_extensible == is_now)
		return;
	LWLockAcquire(stamps->lock, LW_EXCLUSIVE);
	stamps->order.nextensible += is_now ? 1 : -1;
	LWLockRelease(stamps->lock);
	is_extensible = is_now;
}

/* A transaction is counted before it takes its snapshot, so every commit that the snapshot lacks tells its ID. */
void
note_extensible_snapshot(void)
{
	set_extensible(true);
}

/* Before a commit or a prepare: orders a transaction that has written after its session's earlier commits. */
void
shard_follow_session_order(bool prepares)
{
	set_extensible(false);
	if (likely(!shard_known) || !TransactionIdIsValid(GetTopTransactionIdIfAny()) || !shard_gateway_has_numbers())
		return;
	follow_predecessors();
	if (!prepares && shard_snapshot != SHARD_SNAPSHOT_LOCAL && is_ordering())
	{
		/* A new leader must first start its clock, which isn't possible after the commit. */
		(void) shard_ceiling_for(0);
		committing = U64FromFullTransactionId(GetTopFullTransactionId());
	}
}

/* The transaction has ended.  Tells the gateway of a commit that the session's later ones must follow. */
void
shard_end_session_order(bool has_committed)
{
	set_extensible(false);
	if (unlikely(committing != 0) && has_committed)
		shard_tell_with_answer(notice_of_commit(committing));
	committing = 0;
}

/*
 * Readers
 */

/* The snapshot "older" is to stand for "newer" on this shard.  If it lacks a commit, the gateway checks the other shards. */
void
shard_tell_lacking_commits(Snapshot newer, Snapshot older)
{
	uint64		lowest = newer->xmax != older->xmax ? full_xid(older->xmax) : PG_UINT64_MAX;

	for (int i = 0; i < older->xcnt; i++)
	{
		if (!is_running_in(newer, older->xip[i]))
			lowest = Min(lowest, full_xid(older->xip[i]));
	}
	/* If the transaction wasn't counted in time, the commits that it lacks may have told 0. */
	if (lowest != PG_UINT64_MAX && !is_extensible)
		lowest = 0;
	if (lowest != PG_UINT64_MAX && is_ordering())
		shard_tell_with_answer(psprintf("lacks " UINT64_FORMAT " " UINT64_FORMAT " %ld", own_server(), lowest,
								  TimestampDifferenceMilliseconds(GetCurrentTransactionStartTimestamp(), GetCurrentTimestamp())));
}

/* The order "check": may this shard show a transaction that follows a commit which the reader lacks? */
bool
follows_lacking_commit(const char *text)
{
	TimestampTz now = GetCurrentTimestamp();
	bool		follows = false;

	while (*text != '\0')
	{
		uint64		numbers[3];
		Predecessor *known;

		parse_numbers(&text, numbers);
		LWLockAcquire(stamps->lock, LW_SHARED);
		known = find_predecessor(numbers[0]);
		follows |= (known != NULL && known->followed >= numbers[1]) ||
			TimestampDifferenceMilliseconds(Max(shard_leads_since(), stamps->order.forgotten_at), now) < numbers[2];
		LWLockRelease(stamps->lock);
	}
	return follows;
}

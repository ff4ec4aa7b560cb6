/*-------------------------------------------------------------------------
 *
 * opening.c
 *	  Tell the gateway what it must know when a transaction reaches a second shard.
 *
 * The second shard needs the transaction's time and name, and the gateway needs
 * its level and timeouts.  The notice "begun" has all of that.  It goes out with
 * the answer to the first query, so it costs no request, and again whenever a
 * statement has changed one of the values.
 *
 * The name is the one that this shard uses until it is given "quorate.branch".
 * So the gateway needn't send that setting before its next request here.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/builtins.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

typedef struct Opening
{
	LocalTransactionId transaction;
	int			has_one_snapshot;
	int			lock_timeout;
	int			idle_timeout;
} Opening;

static Opening told = {InvalidLocalTransactionId};
static SubTransactionId told_in = InvalidSubTransactionId;

/* A name begins with the transaction's start, see gateway/src/shards/transactions/deadlocks.ts. */
char *
shard_local_name(TimestampTz begun, int pid)
{
	NameData	name;
	int64		unix_us = begun + UNIX_EPOCH_US;

	namestrcpy(&name, psprintf(INT64_FORMAT ".%06d on %s: %d", unix_us / USECS_PER_SEC, (int) (unix_us % USECS_PER_SEC),
							   NameStr(this_shard.name), pid));
	return pstrdup(NameStr(name));
}

/*
 * The name of a backend that has no "quorate.branch", or NULL.  One that waits for a lock gets
 * none.  Its transaction is on one shard, because the request would have brought the setting
 * otherwise.  No gateway watches such a transaction, so it must not be chosen to end a deadlock.
 */
char *
shard_name_of_holder(int pid)
{
	volatile PGPROC *process = BackendPidGetProc(pid);
	TimestampTz begun;

	if (process == NULL || process->waitLock != NULL || process->databaseId != MyDatabaseId || !is_shard() ||
		!shard_has_entered(GetNumberFromPGProc((PGPROC *) process), &begun))
		return NULL;
	return shard_local_name(begun, pid);
}

/* A statement has ended, or has returned the rows that were asked for. */
void
shard_tell_opening(const char *text)
{
	Opening		now = {
		MyProc->vxid.lxid, IsolationUsesXactSnapshot() && !(XactReadOnly && shard_snapshot == SHARD_SNAPSHOT_LOCAL),
		LockTimeout, IdleInTransactionSessionTimeout
	};
	TimestampTz begun;

	/* Before the first query, a pool may still repeat the transaction on a new leader, where it gets another time. */
	if (!shard_known || !IsTransactionBlock() || !FirstSnapshotSet || memcmp(&now, &told, sizeof(now)) == 0 ||
		!shard_gateway_answers() || shard_is_spread() || shard_is_in_call || !shard_is_clients_text(text) ||
		!shard_has_entered(MyProcNumber, &begun))
		return;
	told = now;
	told_in = GetCurrentSubTransactionId();
	shard_tell_with_answer(psprintf("begun %d %d %d %s", now.has_one_snapshot, now.lock_timeout, now.idle_timeout,
									shard_local_name(begun, MyProcPid)));
}

/* This subtransaction is being rolled back.  Its settings are restored only later, so we can't tell the new values yet. */
void
shard_retract_opening(SubTransactionId aborted)
{
	if (told.transaction != MyProc->vxid.lxid || told_in < aborted)
		return;
	told.transaction = InvalidLocalTransactionId;
	told_in = InvalidSubTransactionId;
	shard_tell_with_answer("begun");
}

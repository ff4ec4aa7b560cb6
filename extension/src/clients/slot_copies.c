/*-------------------------------------------------------------------------
 *
 * slot_copies.c
 *	  Have the followers copy every permanent logical slot.
 *
 * PostgreSQL's slot sync worker copies only slots that were made with the option
 * "failover".  It has no hook, so we stand in front of the function through which
 * it asks the leader for its slots, and widen that question.  The leader takes no
 * part, so it doesn't matter how or when a slot was made.
 *
 * PostgreSQL also begins a new copy at the follower's present position, and keeps
 * it temporary until the consumer has read that far, because it can't tell which
 * older catalog rows the follower still has.  We can: a follower has removed only
 * what its leader has removed, and the leader has kept all that a valid slot needs.
 * So we move a temporary copy back to the leader's slot.  That comes before the
 * worker's own question.  If the answer shows the slot as valid, then the leader has
 * protected the rows until the copy took over that duty.
 *
 * Runs in the slot sync worker, and in pg_sync_replication_slots().  Takes the locks
 * of slots and ProcArrayLock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <unistd.h>

#include "access/timeline.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "executor/tuptable.h"
#include "miscadmin.h"
#include "replication/slot.h"
#include "replication/slotsync.h"
#include "replication/walreceiver.h"
#include "utils/builtins.h"
#include "utils/pg_lsn.h"

#include "clients/logical.h"

/* These are parts of the query in synchronize_slots(). */
#define FAILOVER_COLUMN " failover,"
#define FAILOVER_FILTER " WHERE failover and NOT temporary"

#define LOGICAL_FILTER " WHERE slot_type = 'logical' AND NOT temporary"

typedef struct LeadersSlot
{
	char *name;
	char *database;
	char *plugin;
	XLogRecPtr restart_lsn;
	TransactionId catalog_xmin;
} LeadersSlot;

static WalReceiverFunctionsType receiver_functions;
static walrcv_exec_fn next_exec;

/* Returns the timelines of this node's log, the newest first. */
static List *
replayed_timelines(void)
{
	TimeLineID timeline;

	(void) GetXLogReplayRecPtr(&timeline);
	return readTimeLineHistory(timeline);
}

static bool
has_wal_at(XLogRecPtr position)
{
	XLogSegNo segment;
	XLogRecPtr next_segment;
	char path[MAXPGPATH];

	XLByteToSeg(position, segment, wal_segment_size);
	XLogSegNoOffsetToRecPtr(segment + 1, 0, wal_segment_size, next_segment);
	XLogFilePath(path, tliOfPointInHistory(next_segment - 1, replayed_timelines()), segment, wal_segment_size);
	return access(path, F_OK) == 0;
}

/* The copy belongs to this process.  Without the WAL, it has to wait for the consumer after all. */
static void
move_back(ReplicationSlot *copy, const LeadersSlot *original)
{
	bool needs_wal = original->restart_lsn < copy->data.restart_lsn;
	bool needs_rows = TransactionIdPrecedes(original->catalog_xmin, copy->data.catalog_xmin);

	/* A restartpoint takes this lock to find out which WAL the slots need. */
	LWLockAcquire(ReplicationSlotAllocationLock, LW_EXCLUSIVE);
	if ((needs_wal || needs_rows) && has_wal_at(original->restart_lsn))
	{
		SpinLockAcquire(&copy->mutex);
		if (needs_wal)
			copy->data.restart_lsn = original->restart_lsn;
		if (needs_rows)
			copy->effective_catalog_xmin = copy->data.catalog_xmin = original->catalog_xmin;
		SpinLockRelease(&copy->mutex);
		ReplicationSlotsComputeRequiredLSN();
		ReplicationSlotsComputeRequiredXmin(false);
	}
	LWLockRelease(ReplicationSlotAllocationLock);
}

/*
 * A former leader still has the original of a slot whose copy has taken over.  With "failover", patch 0088 turns it
 * into a copy.  A slot that was read in this term has a consumer on this follower, and stays its own.
 */
static void
give_up_original(ReplicationSlot *own, const LeadersSlot *successor)
{
	const TimeLineHistoryEntry *term = linitial(replayed_timelines());
	Oid database = get_database_oid(successor->database, true);

	SpinLockAcquire(&own->mutex);
	if (own->active_pid == 0 && own->data.database == database && own->data.confirmed_flush <= term->begin &&
		namestrcmp(&own->data.plugin, successor->plugin) == 0)
		own->data.failover = true;
	SpinLockRelease(&own->mutex);
}

static void
prepare_copy(const LeadersSlot *leaders)
{
	ReplicationSlot *slot = SearchNamedReplicationSlot(leaders->name, true);

	if (slot == NULL || !SlotIsLogical(slot))
		return;
	if (slot->data.synced && slot->data.persistency == RS_TEMPORARY && slot->active_pid == MyProcPid)
		move_back(slot, leaders);
	else if (!slot->data.synced && !slot->data.failover)
		give_up_original(slot, leaders);
}

static void
prepare_copies(WalReceiverConn *leader)
{
	static const Oid types[] = {TEXTOID, TEXTOID, TEXTOID, LSNOID, XIDOID};
	static const char *const query =
		"SELECT slot_name, database, plugin, restart_lsn, catalog_xmin FROM pg_catalog.pg_replication_slots" LOGICAL_FILTER
		" AND invalidation_reason IS NULL AND (database, restart_lsn, confirmed_flush_lsn, catalog_xmin) IS NOT NULL";
	WalRcvExecResult *result = next_exec(leader, query, lengthof(types), types);

	/* The worker's own query reports a failure. */
	if (result->status == WALRCV_OK_TUPLES)
	{
		TupleTableSlot *row = MakeSingleTupleTableSlot(result->tupledesc, &TTSOpsMinimalTuple);

		while (tuplestore_gettupleslot(result->tuplestore, true, false, row))
		{
			slot_getallattrs(row);
			prepare_copy(&(LeadersSlot){
				.name = TextDatumGetCString(row->tts_values[0]),
				.database = TextDatumGetCString(row->tts_values[1]),
				.plugin = TextDatumGetCString(row->tts_values[2]),
				.restart_lsn = DatumGetLSN(row->tts_values[3]),
				.catalog_xmin = DatumGetTransactionId(row->tts_values[4]),
			});
		}
		ExecDropSingleTupleTableSlot(row);
	}
	walrcv_clear_result(result);
}

static WalRcvExecResult *
ask_for_all_slots(WalReceiverConn *leader, const char *query, const int ncolumns, const Oid *types)
{
	const char *column = strstr(query, FAILOVER_COLUMN);
	const char *filter = strstr(query, FAILOVER_FILTER);
	const char *between;

	if (!IsSyncingReplicationSlots() || column == NULL || filter == NULL)
		return next_exec(leader, query, ncolumns, types);
	between = column + strlen(FAILOVER_COLUMN);
	prepare_copies(leader);
	return next_exec(leader,
					 psprintf("%.*s true,%.*s" LOGICAL_FILTER, (int) (column - query), query, (int) (filter - between), between),
					 ncolumns, types);
}

void
quorate_install_slot_copies(void)
{
	load_file("libpqwalreceiver", false);
	receiver_functions = *WalReceiverFunctions;
	next_exec = receiver_functions.walrcv_exec;
	receiver_functions.walrcv_exec = ask_for_all_slots;
	WalReceiverFunctions = &receiver_functions;
}

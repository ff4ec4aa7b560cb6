/*-------------------------------------------------------------------------
 *
 * handovers.c
 *	  Tell a gateway what change feeds must give before a probed value.
 *
 * A value may be free because this shard has given it up.  If another
 * transaction did that, vacuum may have left no trace.  So while a feed exists,
 * each "free" asks for a mark.  If the asker's own transaction did it, the row is
 * still here, and the answer says how far this branch must come first.  See
 * gateway/src/feed/handovers.ts.
 *
 * Runs in client backends of a shard.  Locks: ReplicationSlotControlLock, shared;
 * at home AccessShareLock on quorate.feeds.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "miscadmin.h"
#include "replication/slot.h"
#include "storage/bufmgr.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/unique/unique.h"

#define PART_PREFIX		"quorate_feed_"

/* After this backend's last delete or update */
static WritePoint last_freeing;

WritePoint
shard_write_point(void)
{
	return (WritePoint) {XactLastRecEnd, quorate_request_time()};
}

void
shard_note_freeing(void)
{
	last_freeing = shard_write_point();
}

static bool
has_slot(const char *prefix)
{
	bool		found = false;

	LWLockAcquire(ReplicationSlotControlLock, LW_SHARED);
	for (int i = 0; !found && i < max_replication_slots; i++)
	{
		ReplicationSlot *slot = &ReplicationSlotCtl->replication_slots[i];

		found = slot->in_use && slot->data.database == MyDatabaseId &&
			strncmp(NameStr(slot->data.name), prefix, strlen(prefix)) == 0;
	}
	LWLockRelease(ReplicationSlotControlLock);
	return found;
}

/* As quorate.live_feeds, but the transaction's snapshot may be old. */
static bool
has_live_feed(void)
{
	Oid			oid = get_relname_relid("feeds", this_shard.schema);
	bool		found = false;
	Relation	feeds;
	TableScanDesc scan;
	TupleTableSlot *row;

	if (!OidIsValid(oid))
		return false;
	feeds = table_open(oid, AccessShareLock);
	row = table_slot_create(feeds, NULL);
	scan = table_beginscan(feeds, SnapshotSelf, 0, NULL);
	while (!found && table_scan_getnextslot(scan, ForwardScanDirection, row))
	{
		bool		is_null;
		Name		name = DatumGetName(slot_getattr(row, get_attnum(oid, "name"), &is_null));

		found = SearchNamedReplicationSlot(NameStr(*name), true) != NULL;
	}
	table_endscan(scan);
	ExecDropSingleTupleTableSlot(row);
	table_close(feeds, AccessShareLock);
	return found;
}

/* A feed that comes later begins after all that this shard has written so far. */
bool
shard_has_feeds(void)
{
	return this_shard.is_home ? has_slot("") && has_live_feed() : has_slot(PART_PREFIX);
}

/* The transaction that has deleted or updated this version of a row, if there is one */
TransactionId
shard_ender_of(TupleTableSlot *row)
{
	Buffer		buffer;
	HeapTupleHeader header;
	TransactionId ender = InvalidTransactionId;

	if (!TTS_IS_BUFFERTUPLE(row))
		return InvalidTransactionId;
	buffer = ((BufferHeapTupleTableSlot *) row)->buffer;
	header = ((BufferHeapTupleTableSlot *) row)->base.tuple->t_data;
	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	if ((header->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(header->t_infomask))
		ender = HeapTupleHeaderGetUpdateXid(header);
	LockBuffer(buffer, BUFFER_LOCK_UNLOCK);
	return ender;
}

/*
 * The end of a "free": nothing, "feeds", or "feeds lsn" if this branch has freed
 * a value before that place.  Then "unprobed": rows before it still await their
 * own probe.
 */
const char *
shard_text_for_feeds(bool has_freed)
{
	const WritePoint *unprobed = shard_first_postponed();

	if (!has_freed)
		return shard_has_feeds() ? " feeds" : "";
	return psprintf(" feeds %X/%X%s", LSN_FORMAT_ARGS(last_freeing.lsn),
					unprobed != NULL && (unprobed->lsn <= last_freeing.lsn || unprobed->statement == last_freeing.statement) ?
					" unprobed" : "");
}

/*-------------------------------------------------------------------------
 *
 * clock.c
 *	  The clock that gives distributed transactions their stamps.
 *
 * It is a counter of the whole server, and never goes back.  That must hold
 * across a change of the leader, too.  So each database has a ceiling in
 * quorate.clock, and uses no value above the ceiling that the quorum has.  The
 * next leader begins at the ceiling.
 *
 * The row is overwritten in place.  That needs no transaction ID, works in a
 * read-only transaction, and no rollback takes it back.  The row also names the
 * life of the server that has written it, so a backend can tell whether its
 * database has been used since the start.
 *
 * Runs in client backends of a leader.  Locks: a lock on quorate.clock as an
 * object, while its row is read or written.  stamps.c has the counter.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xlog.h"
#include "catalog/pg_class.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/transaction/transaction.h"

/* Gateways count microseconds, so a ceiling lasts for 19 hours. */
#define CEILING_STEP	(INT64CONST(1) << 36)

/* The row of quorate.clock */
typedef struct ClockRow
{
	int64		ceiling;
	int64		life;
} ClockRow;

/*
 * The ceiling that this backend has last seen durable on a quorum.  Another
 * backend may have raised it since.
 */
static int64 known_ceiling = -1;
static Oid	known_table = InvalidOid;

static void
refuse_without_row(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 errmsg("table \"quorate.clock\" has no row")));
}

static ClockRow
read_clock_row(Relation table, BlockNumber *block)
{
	SysScanDesc scan = systable_beginscan(table, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	tuple = systable_getnext(scan);
	ClockRow	row;

	if (tuple == NULL)
		refuse_without_row();
	row = *(ClockRow *) GETSTRUCT(tuple);
	*block = ItemPointerGetBlockNumber(&tuple->t_self);
	systable_endscan(scan);
	return row;
}

static void
write_clock_row(Relation table, ClockRow row)
{
	HeapTuple	tuple;
	void	   *state;

	systable_inplace_update_begin(table, InvalidOid, false, NULL, 0, NULL, &tuple, &state);
	if (tuple == NULL)
		refuse_without_row();
	*(ClockRow *) GETSTRUCT(tuple) = row;
	systable_inplace_update_finish(state, tuple);
}

/*
 * Waits until a quorum has the row.  We do that also if another backend has
 * written it, because that backend may have been terminated during its own wait.
 */
static void
wait_for_quorum(Relation table, BlockNumber block)
{
	Buffer		buffer = ReadBuffer(table, block);
	XLogRecPtr	lsn;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	lsn = BufferGetLSNAtomic(buffer);
	UnlockReleaseBuffer(buffer);
	XLogFlush(lsn);
}

/* Gives a ceiling that the quorum has, and that is at least "wanted". */
int64
shard_ceiling_for(int64 wanted)
{
	Oid			relation = get_relname_relid("clock", this_shard.schema);
	Relation	table;
	BlockNumber block;
	ClockRow	row;

	if (likely(wanted <= known_ceiling && relation == known_table))
		return known_ceiling;
	if (RecoveryInProgress())
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a follower of shard \"%s\" cannot share a snapshot with other shards",
						NameStr(this_shard.name)),
				 errhint("Read on the leaders, or set \"quorate.snapshot\" to \"local\".")));

	table = table_open(relation, AccessShareLock);
	LockDatabaseObject(RelationRelationId, relation, 0, ExclusiveLock);
	row = read_clock_row(table, &block);
	if (row.life != shard_life() || row.ceiling < wanted)
	{
		if (row.life != shard_life())
			shard_resume_stamps(row.ceiling);
		row.ceiling = Max(row.ceiling, wanted) + CEILING_STEP;
		row.life = shard_life();
		write_clock_row(table, row);
	}
	UnlockDatabaseObject(RelationRelationId, relation, 0, ExclusiveLock);
	wait_for_quorum(table, block);
	table_close(table, AccessShareLock);

	Assert(row.ceiling >= wanted && row.life == shard_life());
	known_table = relation;
	known_ceiling = row.ceiling;
	return known_ceiling;
}

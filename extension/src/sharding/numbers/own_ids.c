/*-------------------------------------------------------------------------
 *
 * own_ids.c
 *	  The transaction ids that a shard gave to clients before all got home's.
 *
 * Before version 1.2 of the extension's SQL, each shard gave clients its own ids.  A
 * program that has stored those expects later ids to be higher, and snapshots to show
 * the old ones as ended.  The update to version 1.3 notes in quorate.own_ids how far
 * they may go, and the shard's sidecar has home skip them before the next update
 * (sidecar/src/extensions/update-rounds.ts).
 *
 * Home skips an id by giving it to an empty subtransaction.  Setting the counter would
 * be quicker, but followers take each id of a gap for a running transaction, and have
 * room for only a few thousand.  The skipped ids also count as committed, which is true
 * of all ids that are stored in rows.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on our table, for a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "utils/resowner.h"

#include "sharding/catalog/catalog.h"
#include "sharding/numbers/numbers.h"

/* One transaction skips at most so many. */
#define IDS_AT_ONCE		20000
#define IDS_PER_LOG_LINE	1000000

/* Skipping pauses at this age of the oldest id, so that it can't outrun vacuum and stop home's writes. */
#define HIGHEST_AGE		1000000000

/* Of quorate.own_ids */
enum
{
	OWN_IDS_BELOW = 1, OWN_IDS_IS_EXACT
};

PG_FUNCTION_INFO_V1(quorate_sql_skip_ids);
PG_FUNCTION_INFO_V1(quorate_sql_has_id_of_first_version);

/* The update to version 1.2 calls this to fill a table that the update to 1.4 drops. */
Datum
quorate_sql_has_id_of_first_version(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(false);
}

/* (up to), at home: takes at least one id.  Returns the number after the last one, or null if vacuum must come first. */
Datum
quorate_sql_skip_ids(PG_FUNCTION_ARGS)
{
	int64		wanted = PG_GETARG_INT64(0);
	MemoryContext memory = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	int64		first;
	int64		next;

	shard_require_shard();
	next = first = U64FromFullTransactionId(GetTopFullTransactionId()) + 1;
	if (next < wanted && (TransactionId) next - TransamVariables->oldestXid > HIGHEST_AGE)
		PG_RETURN_NULL();
	for (int i = 0; i < IDS_AT_ONCE && next < wanted; i++)
	{
		CHECK_FOR_INTERRUPTS();
		BeginInternalSubTransaction(NULL);
		next = U64FromFullTransactionId(GetCurrentFullTransactionId()) + 1;
		ReleaseCurrentSubTransaction();
		MemoryContextSwitchTo(memory);
		CurrentResourceOwner = owner;
	}
	if (next / IDS_PER_LOG_LINE != first / IDS_PER_LOG_LINE)
		ereport(LOG,
				(errmsg("skipping the transaction ids that another shard gave before an upgrade: " INT64_FORMAT " are left", Max(wanted - next, 0)),
				 errhidestmt(true)));
	PG_RETURN_INT64(next);
}

OwnIds
shard_own_ids(void)
{
	static OwnIds known;
	static bool is_known = false;

	if (!is_known)
	{
		TupleDesc	columns;
		HeapTuple	row = shard_read_own_row("own_ids", InvalidOid, &columns);

		if (row != NULL)
			known = (OwnIds) {DatumGetInt64(shard_column(row, columns, OWN_IDS_BELOW)),
			DatumGetBool(shard_column(row, columns, OWN_IDS_IS_EXACT))};
		is_known = true;
	}
	return known;
}

/* Only this shard knows what has become of that transaction. */
bool
shard_gave_own_id(uint64 id)
{
	return shard_own_ids().is_exact && id < shard_own_ids().below && id < U64FromFullTransactionId(ReadNextFullTransactionId());
}

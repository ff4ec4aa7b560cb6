/*-------------------------------------------------------------------------
 *
 * own_ids.c
 *	  Let home's counter pass the transaction ids that another shard has given.
 *
 * Before version 1.2 of the extension's SQL, each shard gave clients its own ids.  A
 * program that has stored those expects later ids to be higher, and snapshots to show
 * the old ones as ended.  So before such a shard first hands on a number of home, it
 * has home skip the ids up to its own of that time (catalog/earlier_rules.c).  A
 * database in which nobody asks for ids pays nothing.
 *
 * Home skips an id by giving it to an empty subtransaction.  Setting the counter would
 * be quicker, but followers take each id of a gap for a running transaction, and have
 * room for only a few thousand.  The skipped ids also count as committed, which is true
 * of all ids that are stored in rows.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "utils/resowner.h"
#include "utils/wait_event.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/numbers/numbers.h"
#include "sharding/state/state.h"

/* One transaction skips at most so many. */
#define IDS_AT_ONCE		20000
#define IDS_PER_LOG_LINE	1000000

/* Skipping pauses at this age of the oldest id, so that it can't outrun vacuum and stop home's writes. */
#define HIGHEST_AGE		1000000000

#define PAUSE_MS		100
#define MOST_PAUSES		300

PG_FUNCTION_INFO_V1(quorate_sql_skip_ids);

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

/*
 * Returns home's snapshot, which it has taken after quorate.skip_ids().  "next" becomes the result of that, or 0 if
 * home or the gateway couldn't call it.
 */
char *
shard_ask_to_skip_ids(uint64 wanted, uint64 *next)
{
	char	   *answer = shard_ask_for_number("snapshot", psprintf(UINT64_FORMAT, wanted));
	char	   *rest = strchr(answer, ' ');

	*next = rest != NULL ? strtou64(rest, NULL, 10) : 0;
	if (rest != NULL)
		*rest = '\0';
	return answer;
}

/*
 * Returns when home's counter has reached this number.  If home can't skip ids yet, a database that has already used
 * home's ids goes on as before, because waiting would repair nothing that its programs haven't met already.
 */
void
shard_let_home_reach(uint64 number)
{
	static uint64 reached = 0;

	for (int pauses = 0; reached < number;)
	{
		uint64		next;

		CHECK_FOR_INTERRUPTS();
		pfree(shard_ask_to_skip_ids(number, &next));
		reached = Max(reached, next);
		if (next != 0)
			continue;
		if (!shard_own_ids().is_exact)
			return;
		if (++pauses > MOST_PAUSES)
			shard_refuse(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
						 errmsg("shard \"%s\" cannot yet give transaction ids above those that shard \"%s\" gave before the upgrade",
								NameStr(this_shard.home), NameStr(this_shard.name)),
						 errhint("Upgrade all gateways, and wait until \"quorate status\" shows no pending update. Then see whether \"quorate vacuum\" shows old transaction ids on shard \"%s\".",
								 NameStr(this_shard.home)));
		shard_pause(PAUSE_MS, PG_WAIT_EXTENSION);
	}
}

/* Only this shard knows what has become of that transaction. */
bool
shard_gave_own_id(uint64 id)
{
	return shard_own_ids().is_exact && id < shard_own_ids().below && id < U64FromFullTransactionId(ReadNextFullTransactionId());
}

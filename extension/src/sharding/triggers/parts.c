/*-------------------------------------------------------------------------
 *
 * parts.c
 *	  Recognize a part of a write, and give all parts one command.
 *
 * The gateway sends an UPDATE or a DELETE to one shard after the other, and an INSERT in
 * runs of rows.  It ends the text of each such part with a comment that has its number
 * for the write.  A shard may get many runs.  The later ones take the command of the first,
 * so a STABLE function sees none of the statement's rows, and an upsert can't change one twice.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/guards/guards.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* See markForParts() in gateway/src/shards/transactions/waiting-triggers.ts. */
#define PART_MARK	"\n/* quorate: a part of write "

typedef struct Write
{
	SubTransactionId made_in;
	uint64		number;
	CommandId	command;
} Write;

/* The inserts whose first run has come, by rising numbers.  A call may run further ones between the runs of another. */
static List *writes = NIL;
SHORTENED_BY_ROLLBACK(writes, Write, NULL);

/* Will the gateway fire the triggers that wait?  PEER(0.3): Such a gateway doesn't.  And it needs quorate.far_step(). */
bool
shard_can_keep_triggers(void)
{
	return IsTransactionBlock() && shard_gateway_has_calls() && shard_gateway_tells_session() &&
		OidIsValid(get_relname_relid("far_keys", this_shard.schema));
}

/* Returns 0 unless the query is such a part. */
static uint64
number_of_write(QueryDesc *query)
{
	const char *end = query->sourceText != NULL && IsTransactionBlock() ? strrchr(query->sourceText, '\n') : NULL;

	if (likely(end == NULL || strncmp(end, PART_MARK, strlen(PART_MARK)) != 0) ||
		!shard_is_clients_text(query->sourceText) || !shard_can_keep_triggers())
		return 0;
	return strtou64(end + strlen(PART_MARK), NULL, 10);
}

/* An INSERT has started. */
void
shard_continue_command(QueryDesc *query)
{
	uint64		number = number_of_write(query);
	MemoryContext old;

	/* Otherwise the AFTER triggers of earlier runs have fired, and this one may have to change their rows. */
	if (likely(number == 0) || shard_reach_of(query->plannedstmt).cannot_wait)
		return;
	while (writes != NIL && ((Write *) llast(writes))->number > number)
		writes = list_delete_last(writes);
	if (writes != NIL && ((Write *) llast(writes))->number == number)
	{
		query->estate->es_snapshot->curcid = query->estate->es_output_cid = ((Write *) llast(writes))->command;
		/* Otherwise a call of an earlier run would keep this one's STABLE functions from reading other shards. */
		shard_forget_written_by_call();
		return;
	}
	old = MemoryContextSwitchTo(TopTransactionContext);
	writes = lappend(writes, palloc_object(Write));
	*(Write *) llast(writes) = (Write) {GetCurrentSubTransactionId(), number, query->estate->es_output_cid};
	MemoryContextSwitchTo(old);
}

/*
 * Must the AFTER triggers of this query wait until the other parts are written?  A function in the statement
 * could see an earlier part's cascades, too.  The plan has an item for each one that isn't built in.
 */
bool
shard_part_must_wait(QueryDesc *query)
{
	TriggerReach reach;

	if (likely(number_of_write(query) == 0))
		return false;
	reach = shard_reach_of(query->plannedstmt);
	return !reach.cannot_wait &&
		(reach.has_user_code || (query->operation != CMD_INSERT && query->plannedstmt->invalItems != NIL) ||
		 (reach.has_second_path && shard_has_far_keys()));
}

/*-------------------------------------------------------------------------
 *
 * orders.c
 *	  What happens when a gateway gives an order, or stages rows.
 *
 * A gateway gives an order by SET LOCAL quorate.stamp = 'verb argument'.  This file
 * passes each to its feature, as hooks.c does with the steps of a statement.
 * gateway/shard-protocol.md says what the orders mean.
 *
 * Runs in client backends of a shard.  Locks: those of the features.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "varatt.h"

#include "sharding/calls/calls.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/far/far.h"
#include "sharding/hooks.h"
#include "sharding/locality/locality.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"

PG_FUNCTION_INFO_V1(quorate_sql_stage);

static void
fire_with_calls(void)
{
	AfterTriggerFireDeferred();
	shard_queue_parted_rows(shard_queue_child);
}

/*
 * The order "fire": runs the deferred triggers now, as the commit would, and tells the copies' digests.
 * Unlike after SET CONSTRAINTS, what the triggers write is checked after them.
 * PostgreSQL recycles the events, so no subtransaction may bring them back.
 */
static void
fire_deferred(bool may_call)
{
	if (IsSubTransaction())
		elog(ERROR, "cannot run deferred triggers in a subtransaction");
	if (may_call)
	{
		shard_fire_before_commit(fire_with_calls);
		return;
	}
	AfterTriggerFireDeferred();
	shard_reserve_deleted_parents();
	shard_raise_caught_refusal();
	shard_tell_copies();
}

/* The order "begin": the STABLE functions of a write on several shards may ask for the rows from before it. */
static void
begin_write(uint64 number)
{
	shard_note_begun_write(number);
	if (shard_keeps_snapshots())
		shard_keep_held_snapshot();
}

/* Runs the order that a top-level SET has put into "quorate.stamp".  The setting's check has made sure that a gateway has sent it. */
void
shard_run_order(const char *order)
{
	const char *space = strchr(order, ' ');
	int64		number;

	if (strncmp(order, "relay ", 6) == 0)
	{
		shard_open_parcels(space + 1, shard_receive_rows);
		return;
	}
	if (strncmp(order, "try ", 4) == 0)
	{
		shard_try_next_write(space + 1);
		return;
	}
	if (shard_run_stamp_order(order))
		return;
	number = shard_parse_stamp(space != NULL ? space + 1 : "");
	if (strncmp(order, "fire ", 5) == 0)
		fire_deferred(number == 1);
	else if (strncmp(order, "relayed ", 8) == 0)
		shard_confirm_relays(number);
	else if (strncmp(order, "begin ", 6) == 0)
		begin_write(number);
	else if (strncmp(order, "lead ", 5) == 0)
		shard_lead_next_write();
	else if (strncmp(order, "turn ", 5) == 0 && number <= TURN_LAST)
		shard_take_turn((TurnKind) number);
	else if (strncmp(order, "block ", 6) == 0)
		shard_lead_next_block();
	else
		elog(ERROR, "unknown order \"%s\"", order);
}

/* (chunks): rows of pieces, or orders about locks and about rows that move */
Datum
quorate_sql_stage(PG_FUNCTION_ARGS)
{
	bytea	   *values = DatumGetByteaPP(shard_arguments_of("SELECT quorate.stage()", (Oid[]) {BYTEAOID}, 1)->value);
	StringInfoData all;

	initReadOnlyStringInfo(&all, VARDATA_ANY(values), VARSIZE_ANY_EXHDR(values));
	shard_stage_chunks(&all, shard_follow_relocation_order);
	PG_RETURN_NULL();
}

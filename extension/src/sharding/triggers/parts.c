/*-------------------------------------------------------------------------
 *
 * parts.c
 *	  Recognize a part of a write, and give all parts one command.
 *
 * The gateway ends the text of each part with a comment.  Usually a shard gets one part.  But
 * an INSERT may come in many runs of rows, whose comments have numbers for the run and for
 * the write.  The later runs take the command of the first, so a STABLE function sees none
 * of the statement's rows, and an upsert can't change one twice.  The same holds for the
 * writes of a statement that the gateway runs one after the other.  Only a shard's first run
 * has BEFORE statement triggers.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "common/string.h"
#include "utils/memutils.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* See commentFor() in gateway/src/shards/transactions/waiting-triggers.ts. */
#define RUN_MARK	"\n/* quorate: run "
#define WRITE_MARK	" of write "

typedef struct Write
{
	SubTransactionId made_in;
	uint64		number;
	CommandId	command;
	uint64		in_runs;		/* its last write that has come in runs, or 0 */
} Write;

/* The statements whose first part has come, by rising numbers.  A call may run further ones between the runs of another. */
static List *writes = NIL;
SHORTENED_BY_ROLLBACK(writes, Write, NULL);

/* The number of the last COPY, if it has come in runs */
static uint64 last_copy = 0;
ENDS_WITH_TRANSACTION(last_copy);

/* Will the gateway fire the triggers that wait? */
bool
shard_can_keep_triggers(void)
{
	return IsTransactionBlock() && shard_gateway_has_calls();
}

WritePart
shard_part_in(const char *text)
{
	const char *line = text != NULL && IsTransactionBlock() ? strrchr(text, '\n') : NULL;
	bool		is_run = line != NULL && strncmp(line, RUN_MARK, strlen(RUN_MARK)) == 0;
	WritePart	part = {true};
	char	   *rest;

	if (likely(line == NULL || !(is_run || pg_str_endswith(line, PART_MARK))) || !shard_is_clients_text(text) || !shard_can_keep_triggers())
		return (WritePart) {false};
	if ((rest = strstr(line, STATEMENT_MARK)) != NULL)
		part.statement = strtou64(rest + strlen(STATEMENT_MARK), NULL, 10);
	if (is_run)
	{
		part.run = strtoi64(line + strlen(RUN_MARK), &rest, 10);
		part.write = strncmp(rest, WRITE_MARK, strlen(WRITE_MARK)) == 0 ? strtou64(rest + strlen(WRITE_MARK), NULL, 10) : 0;
	}
	return part;
}

/* A write has started. */
void
shard_continue_command(QueryDesc *query)
{
	WritePart	part = shard_part_in(query->sourceText);
	uint64		number = part.statement != 0 ? part.statement : part.write;
	MemoryContext old;

	/* Otherwise the AFTER triggers of earlier runs have fired, and this one may have to change their rows. */
	if (likely(number == 0) || shard_reach_of(query->plannedstmt).cannot_wait)
		return;
	while (writes != NIL && ((Write *) llast(writes))->number > number)
		writes = list_delete_last(writes);
	if (writes != NIL && ((Write *) llast(writes))->number == number)
	{
		Write	   *own = llast(writes);

		query->estate->es_snapshot->curcid = query->estate->es_output_cid = own->command;
		if (part.write != 0 && own->in_runs == part.write && IsA(query->planstate, ModifyTableState) && query->queryEnv == NULL)
			shard_skip_statement_triggers((ModifyTableState *) query->planstate, true);
		own->in_runs = part.write;
		/* Otherwise a call of an earlier run would keep this one's STABLE functions from reading other shards. */
		if (part.run > 0)
			shard_forget_written_by_call();
		return;
	}
	old = MemoryContextSwitchTo(TopTransactionContext);
	writes = lappend(writes, palloc_object(Write));
	*(Write *) llast(writes) = (Write) {GetCurrentSubTransactionId(), number, query->estate->es_output_cid, part.write};
	MemoryContextSwitchTo(old);
}

/*
 * Must the AFTER triggers of this query wait until the other parts are written?  A function in the statement
 * could see an earlier part's cascades, too.  The plan has an item for each one that isn't built in.  But all
 * copies of a reference table must decide alike, although only one may get the function.
 */
bool
shard_part_must_wait(QueryDesc *query)
{
	WritePart	part = shard_part_in(query->sourceText);
	const Writes *all;
	TriggerReach reach;

	if (likely(!part.is_marked))
		return false;

	/* A foreign key can tell, too, whether another write of the statement has been done.  A run must wait even if that one can't. */
	all = shard_writes_around(query, &(int) {0});
	reach = all != NULL && part.run == 0 ? shard_reach_of_tables(all->tables) : shard_reach_of(query->plannedstmt);
	return !reach.cannot_wait &&
		(all != NULL || part.statement != 0 || reach.has_user_code || (part.run > 0 && reach.fires_after) ||
		 (query->operation != CMD_INSERT && query->plannedstmt->invalItems != NIL && !shard_everywhere) ||
		 (reach.has_second_path && (reach.has_unvalidated_key || shard_has_far_keys())));
}

/*
 * Are the rows written in an order that one server could have taken, while the AFTER triggers wait?  Runs
 * keep the order of their statement, and UPDATE and DELETE have none.
 */
bool
shard_part_has_any_order(QueryDesc *query)
{
	return (query->operation == CMD_UPDATE || query->operation == CMD_DELETE || shard_part_in(query->sourceText).run > 0) &&
		shard_part_must_wait(query);
}

/* A COPY FROM begins.  Has this shard had an earlier run of it? */
bool
shard_continues_copy(const char *text)
{
	uint64		earlier = last_copy;

	last_copy = shard_part_in(text).write;
	return last_copy != 0 && last_copy == earlier;
}

/* The same as shard_part_must_wait() for a COPY FROM.  Waiting slows it down, so the checks of other tables' keys are no reason. */
bool
shard_copy_must_wait(Oid table, const char *text)
{
	TriggerReach reach;

	if (likely(!shard_part_in(text).is_marked))
		return false;
	reach = shard_reach_of_copy(table);
	return !reach.cannot_wait && reach.fires_after;
}

/*-------------------------------------------------------------------------
 *
 * errands.c
 *	  Tell a gateway what only a shard can see of a statement.
 *
 * Some effects of a statement must hold on all shards of its transaction.  The
 * shard words them as SQL, and the gateway runs that on the others before it
 * answers its client (gateway/src/shards/transactions/errands.ts).  Such an errand is sent
 * when the client's statement ends, unless an EXCEPTION block has undone it.
 *
 *	"set" SQL		a function's SET CONSTRAINTS
 *	"lock" SQL		locks the other copies of rows of a reference table
 *
 * More messages tell the gateway what it must know to act as one server would:
 *
 *	"fires" name, "trigger" name	see callers/statement_triggers.c
 *	"skipped"		see guards/trigger_calls.c
 *	"link" JSON		see orphans/orphans.c
 *	"loose", "apart"	see orphans/loose_links.c
 *	"copies" ...	see transaction/copies.c
 *
 * gateway/shard-protocol.md lists all of them.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "common/string.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/*
 * To save messages, a condition is added to one of the last few errands, as long
 * as that is shorter than this.
 */
#define ERRAND_BYTES		16384
#define ERRANDS_JOINED		8

typedef struct Errand
{
	SubTransactionId made_in;
	char	   *head;
	StringInfoData conditions;
	int			last;			/* where the last condition begins */
	char	   *tail;
} Errand;

static MemoryContext memory = NULL;
static List *errands = NIL;
SHORTENED_BY_ROLLBACK(errands, Errand, NULL);

/*
 * Does this statement need errands?  It doesn't outside of a transaction block,
 * where no other shard takes part, nor if it runs on all shards anyway, nor if it
 * is itself an errand.
 */
bool
shard_takes_errands(void)
{
	return shard_gateway_map[0] != '\0' && IsTransactionBlock() && !shard_everywhere && !IsParallelWorker() &&
		debug_query_string != NULL && !pg_str_endswith(debug_query_string, OWN_QUESTION);
}

/* Drops the errands that have not been sent. */
void
shard_drop_errands(void)
{
	if (errands != NIL)
		MemoryContextReset(memory);
	errands = NIL;
}

static void
add_errand(const char *head, const char *condition, const char *tail)
{
	MemoryContext old;
	Errand	   *errand;

	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate errands", ALLOCSET_DEFAULT_SIZES);
	if (errands == NIL)
		MemoryContextReset(memory);
	old = MemoryContextSwitchTo(memory);
	errand = palloc0_object(Errand);
	errand->made_in = GetCurrentSubTransactionId();
	errand->head = pstrdup(head);
	errand->tail = pstrdup(tail);
	initStringInfo(&errand->conditions);
	appendStringInfoString(&errand->conditions, condition);
	errands = lappend(errands, errand);
	MemoryContextSwitchTo(old);
}

void
shard_add_lock_errand(const char *table, const char *condition, const char *clause)
{
	char	   *head = psprintf("lock SELECT FROM %s WHERE", table);

	for (int i = list_length(errands) - 1; i >= Max(0, list_length(errands) - ERRANDS_JOINED); i--)
	{
		Errand	   *errand = list_nth(errands, i);

		if (errand->made_in != GetCurrentSubTransactionId() || errand->conditions.len > ERRAND_BYTES ||
			strcmp(errand->head, head) != 0 || strcmp(errand->tail, clause) != 0)
			continue;
		/* A join meets the same row again and again. */
		if (strcmp(errand->conditions.data + errand->last, condition) != 0)
		{
			appendStringInfoString(&errand->conditions, " OR ");
			errand->last = errand->conditions.len;
			appendStringInfoString(&errand->conditions, condition);
		}
		return;
	}
	add_errand(head, condition, clause);
}

/* Notes a SET CONSTRAINTS that a function has run, so that the gateway repeats it on the other shards. */
void
shard_add_constraints_errand(ConstraintsSetStmt *statement)
{
	StringInfoData names;

	if (!shard_takes_errands())
		return;
	initStringInfo(&names);
	foreach_node(RangeVar, name, statement->constraints)
		appendStringInfo(&names, "%s%s", names.len > 0 ? ", " : "", quote_qualified_identifier(name->schemaname, name->relname));
	add_errand("set SET CONSTRAINTS", names.len > 0 ? names.data : "ALL", statement->deferred ? "DEFERRED" : "IMMEDIATE");
}

/* Returns the reports that shard_flush_errands() would send for these subtransactions, so that a call can carry them. */
List *
shard_errands_between(SubTransactionId from, SubTransactionId before)
{
	List	   *reports = NIL;

	foreach_ptr(Errand, errand, errands)
	{
		if (errand->made_in >= from && errand->made_in < before)
			reports = lappend(reports, psprintf("%s %s %s", errand->head, errand->conditions.data, errand->tail));
	}
	return reports;
}

bool
shard_has_errands(void)
{
	return errands != NIL;
}

/* Sends the errands, and forgets them. */
void
shard_flush_errands(void)
{
	foreach_ptr(Errand, errand, errands)
	{
		char	   *message = psprintf("%s %s %s", errand->head, errand->conditions.data, errand->tail);

		shard_report(message);
		pfree(message);
	}
	shard_drop_errands();
}

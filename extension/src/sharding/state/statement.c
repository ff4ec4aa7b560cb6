/*-------------------------------------------------------------------------
 *
 * statement.c
 *	  What the running statement is.
 *
 * All features ask these questions, so the answers are kept here, although each
 * variable is set by the file that starts that kind of statement.
 *
 * A query is the client's own if it has the text that the client sent.  Every
 * other query is nested, whatever has started it.
 *
 * Runs in any backend.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"

#include "sharding/state/state.h"

WrittenTables shard_written_tables;
INHERITED_BY_FRAME(shard_written_tables);

/* The text of the prepared statement that the client's EXECUTE is running, or NULL. */
const char *shard_executed_text = NULL;
BELONGS_TO_FRAME(shard_executed_text);

/* The client's statement, while its executor runs */
QueryDesc  *shard_running_query = NULL;
BELONGS_TO_FRAME(shard_running_query);

/* While statement_timestamp() is that of another shard (session/context.c): its own value.  Otherwise 0. */
TimestampTz shard_request_time = 0;

/* executor/pieces.c is running.  Code of the user must not call it in the gateway's name, nor run the rest meanwhile. */
bool		shard_is_in_call = false;

/* The policy of an arriving row is being checked, and needs only rows with its key.  The sender may be unable to answer. */
bool		shard_checks_own_key = false;

/* The request that calls/serve.c is running.  All zero if there is none. */
static struct
{
	Portal	   *unnamed_portal;
	bool		is_signed;
}			served;

BELONGS_TO_FRAME(served);

/* The innermost running statement that changes definitions, or NULL.  Only ddl/definitions.c knows its fields. */
struct Definition *shard_definition = NULL;

/* The starting query, if choice/choice.c has proven that it needs only this shard's rows */
QueryDesc  *shard_proven_local = NULL;

/* The transition tables of the running trigger have the rows of all shards (triggers/transitions.c). */
bool		shard_reads_joined_rows = false;
BELONGS_TO_FRAME(shard_reads_joined_rows);

/* Rows have left or arrived in this transaction (shipping/). */
static bool has_shipped_rows = false;
ENDS_WITH_TRANSACTION(has_shipped_rows);

static bool
same_text(const char *one, const char *other)
{
	return one != NULL && other != NULL && (one == other || strcmp(one, other) == 0);
}

/*
 * SPI has no function that tells whether it is connected, so we make a call that
 * does nothing and read its error code.
 */
static bool
is_in_spi(void)
{
	return SPI_unregister_relation("") != SPI_ERROR_UNCONNECTED;
}

/*
 * Is this the text of the client's own statement?  Equal text isn't enough inside
 * SPI, because a function may run the same text with other parameters.
 */
bool
shard_is_clients_text(const char *text)
{
	return (same_text(text, debug_query_string) && (text == debug_query_string || !is_in_spi())) ||
		same_text(text, shard_executed_text);
}

/* The query is about to run.  If it is the client's, it is "shard_running_query" until its overrides are undone. */
void
shard_note_running_query(QueryDesc *query)
{
	if (shard_is_clients_text(query->sourceText))
		override_variable(shard_running_query, query);
}

/* When this backend got its present request.  It tells one request from the next, also inside another context. */
TimestampTz
quorate_request_time(void)
{
	return shard_request_time != 0 ? shard_request_time : GetCurrentStatementStartTimestamp();
}

/* Is this the text of the rest of a statement over shards (executor/staged.c)? */
bool
shard_is_rest(const char *text)
{
	return strstr(text, REST_MARK) != NULL;
}

/* Until the present frame ends, this backend serves a request of a call, which keeps its unnamed portal at that address. */
void
shard_begin_serving(Portal *unnamed_portal, bool is_signed)
{
	served.unnamed_portal = unnamed_portal;
	served.is_signed = is_signed;
}

bool
shard_is_serving(void)
{
	return served.unnamed_portal != NULL;
}

bool
shard_is_serving_signed(void)
{
	return served.is_signed;
}

/* The real unnamed portal is in use by the interrupted statement, so a served one has a generated name. */
bool
shard_is_unnamed_portal(Portal portal)
{
	return portal->name[0] == '\0' || (shard_is_serving() && portal == *served.unnamed_portal);
}

/* Unlike shard_is_defining(), this is also true while a query fills a new table. */
bool
shard_is_in_definition(void)
{
	return shard_definition != NULL;
}

/* The guards ask this while the query starts. */
bool
shard_is_proven_local(QueryDesc *query)
{
	return query == shard_proven_local;
}

bool
shard_has_shipped_rows(void)
{
	return has_shipped_rows;
}

void
shard_note_shipped_rows(void)
{
	has_shipped_rows = true;
}

/* True the first time in a request that it gets this variable, which starts as 0. */
bool
shard_is_first_in_request(TimestampTz *last)
{
	bool		is_first = *last != quorate_request_time();

	*last = quorate_request_time();
	return is_first;
}

/* Sleeps so long, or until the latch is set.  A cancel request ends the statement here. */
void
shard_pause(long milliseconds, uint32 event)
{
	(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, milliseconds, event);
	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
}

/*-------------------------------------------------------------------------
 *
 * admission.c
 *	  What every statement must pass before it runs, in any database.
 *
 * sharding/hooks.c calls these functions, because their place is between its
 * stages: a query that becomes a call to other shards doesn't run here, and the
 * guards of a shard look only at statements that have been admitted.
 *
 * Runs in any backend.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"

#include "clients/clients.h"
#include "quorum/quorum.h"

/* Before the executor starts.  It waits during a switchover, and raises an error if this server must not run the query. */
void
quorate_before_query(QueryDesc *query, int eflags)
{
	quorate_admit();
	if ((eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	if (query->operation == CMD_SELECT && !query->plannedstmt->hasModifyingCTE)
		quorate_check_read();
	else
	{
		quorate_check_write();
		quorate_check_room_for_plan(query->plannedstmt);
		quorate_note_write(query->plannedstmt);
	}
}

/* The same for a utility statement.  quorate_note_utility_done() must follow if it succeeds. */
void
quorate_before_utility(Node *statement)
{
	if (quorate_needs_admission(statement))
		quorate_admit();
	quorate_check_utility(statement);
	quorate_keep_bound_over_reset(statement);
	quorate_check_room_for_utility(statement);
	quorate_note_utility(statement);
}

/*-------------------------------------------------------------------------
 *
 * notes.c
 *	  Keep what the planner hook has found out with the plan.
 *
 * A plan has no field for extensions, and the plan cache copies it.  So a note is an entry
 * at the end of its range table, to which no node refers.  The entry's name tells which
 * feature has made it.  PostgreSQL copies all fields of an entry, whatever its kind, so the
 * feature may use those of other kinds.  A parallel worker gets only the name.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "nodes/makefuncs.h"
#include "parser/parsetree.h"

#include "sharding/planner/planner.h"

RangeTblEntry *
shard_new_note(const char *name)
{
	RangeTblEntry *note = shard_unused_entry();

	note->eref = makeAlias(name, NIL);
	return note;
}

/* The plan must be finished, because the planner would clear the note's fields.  "note" may be NULL. */
void
shard_attach_note(PlannedStmt *plan, RangeTblEntry *note)
{
	if (note != NULL)
		plan->rtable = lappend(plan->rtable, note);
}

/* Returns the last note with this name, or NULL.  A query can give that name to an entry too, but its fields are then empty. */
RangeTblEntry *
shard_note_in(PlannedStmt *plan, const char *name)
{
	for (int number = list_length(plan->rtable); number > 0; number--)
	{
		RangeTblEntry *entry = rt_fetch(number, plan->rtable);

		if (entry->rtekind != RTE_RESULT)
			break;
		if (strcmp(entry->eref->aliasname, name) == 0)
			return entry;
	}
	return NULL;
}

/*-------------------------------------------------------------------------
 *
 * twin.c
 *	  Let a major upgrade copy each shard as if it were a plain database.
 *
 * For a superuser's session with "quorate_sharding.as_plain", the database is no
 * shard.  It has no guards, and sees only these rows.
 *
 * The twins of all shards must give each type the same id.  While
 * "quorate_sharding.type_ids" has the id of a function, that chooses one for each
 * type that a statement has created, and types.c puts it in place.
 *
 * Runs in client backends.  Locks: those of types.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/objectaccess.h"
#include "tcop/utility.h"
#include "utils/guc.h"

#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

static char *type_ids = NULL;

/* Of the innermost statement */
typedef struct Made
{
	MemoryContext memory;
	List	   *objects;
} Made;

static Made *made = NULL;

/* Notes the objects that the statement of a twin's session creates. */
void
shard_note_twins_object(ObjectAccessType access, Oid catalog, Oid object, int part)
{
	if (unlikely(made != NULL) && access == OAT_POST_CREATE && part == 0)
		shard_add_created(&made->objects, made->memory, catalog, object);
}

/* Returns true if the statement's new types need given ids.  Then shard_end_twins_statement() must follow it. */
bool
shard_begin_twins_statement(Node *statement, ProcessUtilityContext context)
{
	if (likely(!shard_as_plain) || type_ids[0] == '\0' || context == PROCESS_UTILITY_SUBCOMMAND ||
		IsA(statement, TransactionStmt))
		return false;
	override_variable(made, palloc0_object(Made));
	made->memory = CurrentMemoryContext;
	return true;
}

/* Gives those types their ids. */
void
shard_end_twins_statement(Node *statement)
{
	List	   *objects = made->objects;

	restore_variable(made);
	shard_renumber_types(statement, objects, atooid(type_ids));
}

void
shard_define_twin(void)
{
	DefineCustomBoolVariable("quorate_sharding.as_plain",
							 "For this session of a major upgrade, the database is no shard.",
							 NULL,
							 &shard_as_plain, false,
							 PGC_SU_BACKEND, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							 NULL, NULL, NULL);
	DefineCustomStringVariable("quorate_sharding.type_ids",
							   "The function that chooses the ids of new types in such a session.",
							   NULL,
							   &type_ids, "",
							   PGC_SUSET, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

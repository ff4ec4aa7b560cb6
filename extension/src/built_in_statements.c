/*-------------------------------------------------------------------------
 *
 * built_in_statements.c
 *	  Let CREATE EXTENSION pg_stat_statements replace the one that a database comes with.
 *
 * A new cluster has the extension in pg_catalog, with the ids of built-in
 * objects (sidecar/src/statement-statistics.ts).  But programs and dumps create
 * it themselves, and then expect it in the schema that they have named.  So a
 * superuser's command drops the built-in one first, unless something depends on
 * it.  The counters are in shared memory, and stay.
 *
 * Runs in client backends.  Locks: those of DROP EXTENSION.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/transam.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_extension.h"
#include "commands/defrem.h"
#include "commands/extension.h"
#include "miscadmin.h"
#include "tcop/utility.h"

static ProcessUtility_hook_type next_ProcessUtility = NULL;

/* A user's view or function needs it.  An extension's members have higher ids than the extension. */
static bool
is_in_use(Oid extension)
{
	Relation	catalog = table_open(DependRelationId, AccessShareLock);
	SysScanDesc scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	row;
	bool		is_used = false;

	while (!is_used && (row = systable_getnext(scan)) != NULL)
	{
		Form_pg_depend use = (Form_pg_depend) GETSTRUCT(row);

		if (use->objid >= FirstNormalObjectId && use->refobjid >= extension && use->refobjid < FirstNormalObjectId)
			is_used = use->refclassid == ExtensionRelationId ? use->refobjid == extension :
				getExtensionOfObject(use->refclassid, use->refobjid) == extension;
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return is_used;
}

static void
make_room_for(CreateExtensionStmt *statement)
{
	ObjectAddress built_in;

	if (strcmp(statement->extname, "pg_stat_statements") != 0 || XactReadOnly || !superuser())
		return;
	foreach_node(DefElem, option, statement->options)
	{
		if (strcmp(option->defname, "schema") == 0 && strcmp(defGetString(option), "pg_catalog") == 0)
			return;
	}
	ObjectAddressSet(built_in, ExtensionRelationId, get_extension_oid(statement->extname, true));
	if (OidIsValid(built_in.objectId) && built_in.objectId < FirstNormalObjectId && !is_in_use(built_in.objectId))
	{
		performDeletion(&built_in, DROP_RESTRICT, PERFORM_DELETION_INTERNAL | PERFORM_DELETION_QUIETLY);
		CommandCounterIncrement();
	}
}

static void
process_utility(PlannedStmt *plan, const char *text, bool is_read_only, ProcessUtilityContext context,
				ParamListInfo params, QueryEnvironment *environment, DestReceiver *receiver, QueryCompletion *completion)
{
	if (IsA(plan->utilityStmt, CreateExtensionStmt))
		make_room_for((CreateExtensionStmt *) plan->utilityStmt);
	(next_ProcessUtility ? next_ProcessUtility : standard_ProcessUtility) (plan, text, is_read_only, context, params,
																		   environment, receiver, completion);
}

void
quorate_install_built_in_statements(void)
{
	next_ProcessUtility = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
}

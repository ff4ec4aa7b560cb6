/*-------------------------------------------------------------------------
 *
 * materialized_guards.c
 *	  Those guards of materialised tables that no trigger can be.
 *
 * Nobody reads such a table while it is incomplete.  Its row in
 * quorate.materialized says whether it is.  A reader looks at that row with
 * the snapshot of its statement, so the answer holds for the rows that it sees.
 *
 * DETACH PARTITION ... CONCURRENTLY commits its first half, which hides the
 * partition's rows, before an event trigger could refuse it.
 *
 * Processes: backends.  Locks: AccessShareLock on quorate.materialized, for a
 * moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/table.h"
#include "access/tableam.h"
#include "catalog/namespace.h"
#include "catalog/partition.h"
#include "catalog/pg_trigger.h"
#include "commands/dbcommands.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "tcop/utility.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/regproc.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/calls/calls.h"
#include "workflows/workflows.h"

/* Of quorate.materialized. */
#define COLUMN_SOURCE	3
#define COLUMN_TARGET	4
#define COLUMN_IS_WHOLE	7
#define COLUMN_DATABASE	9

static ExecutorCheckPerms_hook_type next_check;
static ProcessUtility_hook_type next_utility;

/* Without the extension, anybody may have made a schema of that name. */
static Oid
own_schema(void)
{
	return OidIsValid(get_extension_oid("quorate_materialized", true)) ? get_namespace_oid("quorate", false) : InvalidOid;
}

/* A database that was made from a template has no workflow.  Version 1.0 doesn't tell. */
static void
check_database(TupleTableSlot *row, Oid table)
{
	const char *followed;

	if (row->tts_tupleDescriptor->natts < COLUMN_DATABASE)
		return;
	slot_getsomeattrs(row, COLUMN_DATABASE);
	followed = NameStr(*DatumGetName(row->tts_values[COLUMN_DATABASE - 1]));
	if (strcmp(followed, get_database_name(MyDatabaseId)) != 0)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the materialised table \"%s\" is kept up to date only in database \"%s\"", get_rel_name(table), followed),
				 errhint("If this database was renamed, give it that name again. In a copy, query the table's source.")));
}

/* Whether a row of quorate.materialized has this table in that column. */
static bool
is_listed(Oid schema, int column, Oid table, bool only_whole, Snapshot snapshot)
{
	Relation	list = try_table_open(get_relname_relid("materialized", schema), AccessShareLock);
	TupleTableSlot *row;
	TableScanDesc scan;
	bool		found = false;

	if (list == NULL)
		return false;
	row = table_slot_create(list, NULL);
	scan = table_beginscan(list, snapshot, 0, NULL);
	while (!found && table_scan_getnextslot(scan, ForwardScanDirection, row))
	{
		slot_getsomeattrs(row, COLUMN_IS_WHOLE);
		found = DatumGetObjectId(row->tts_values[column - 1]) == table &&
			(!only_whole || DatumGetBool(row->tts_values[COLUMN_IS_WHOLE - 1]));
	}
	if (found && only_whole)
		check_database(row, table);
	table_endscan(scan);
	ExecDropSingleTupleTableSlot(row);
	table_close(list, AccessShareLock);
	return found;
}

/*
 * An old snapshot may lack the table's row, so its trigger tells.  That names
 * the workflow's ledger, which a restored dump doesn't have.
 */
static bool
is_materialised(Oid table)
{
	Relation	relation = RelationIdGetRelation(table);
	bool		found = false;

	if (relation == NULL)
		return false;
	for (int at = 0; !found && relation->trigdesc != NULL && at < relation->trigdesc->numtriggers; at++)
	{
		Trigger    *trigger = &relation->trigdesc->triggers[at];
		Oid			function = trigger->tgfoid;
		char	   *ledger;

		if (trigger->tgnargs == 0 || !TRIGGER_FOR_INSERT(trigger->tgtype) || strncmp(trigger->tgname, "quorate_", 8) != 0)
			continue;
		/* A look at the catalogs may replace the triggers in the cache. */
		ledger = pstrdup(trigger->tgargs[0]);
		found = get_func_namespace(function) == own_schema() && strcmp(get_func_name(function), "guard_materialized") == 0 &&
			OidIsValid(get_relname_relid(strVal(llast(stringToQualifiedNameList(ledger, NULL))), own_schema()));
	}
	RelationClose(relation);
	return found;
}

/* As quorate.guard_materialized() asks it. */
static bool
is_stream(void)
{
	const char *applying = GetConfigOption("quorate_stream.applying", true, false);

	return applying != NULL && strcmp(applying, "on") == 0 && superuser_arg(GetSessionUserId());
}

/* Each execution of a plan comes here, and COPY.  The leader has looked for its workers. */
static bool
check_reads(List *range_table, List *tables, bool complains)
{
	foreach_node(RTEPermissionInfo, table, tables)
	{
		if (table->relid >= FirstNormalObjectId && (table->requiredPerms & ACL_SELECT) != 0 && !IsParallelWorker() &&
			is_materialised(table->relid) && !is_stream() &&
			!is_listed(own_schema(), COLUMN_TARGET, table->relid, true, GetActiveSnapshot()))
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("the materialised table \"%s\" is incomplete", get_rel_name(table->relid)),
					 errhint("Try again in a new transaction when its workflow has copied it. \"quorate workflow list\" shows how far it is.")));
	}
	return next_check == NULL || next_check(range_table, tables, complains);
}

static void
check_detach(AlterTableStmt *statement)
{
	AlterTableCmd *command = linitial_node(AlterTableCmd, statement->cmds);
	Oid			schema;
	Oid			parent;

	if (command->subtype != AT_DetachPartition || !castNode(PartitionCmd, command->def)->concurrent)
		return;
	schema = own_schema();
	parent = RangeVarGetRelid(statement->relation, NoLock, true);
	if (!OidIsValid(schema) || !OidIsValid(parent))
		return;
	foreach_oid(table, lcons_oid(parent, get_partition_ancestors(parent)))
	{
		if (is_listed(schema, COLUMN_SOURCE, table, false, GetActiveSnapshot()))
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_IN_USE),
					 errmsg("cannot detach a partition of \"%s\", which is the source of a materialised table", get_rel_name(table)),
					 errhint("Cancel its workflow first, which drops that table. \"quorate workflow list\" shows it.")));
	}
}

static void
check_utility(PlannedStmt *pstmt, const char *text, bool readOnlyTree,
			  ProcessUtilityContext context, ParamListInfo params,
			  QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	if (IsA(pstmt->utilityStmt, AlterTableStmt) && shard_utility_context(pstmt, context) == PROCESS_UTILITY_TOPLEVEL)
		check_detach((AlterTableStmt *) pstmt->utilityStmt);
	next_utility(pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc);
}

void
quorate_install_materialized_guards(void)
{
	next_check = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_reads;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = check_utility;
}

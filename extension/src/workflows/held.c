/*-------------------------------------------------------------------------
 *
 * held.c
 *	  The guards of shadows and held tables, in a database without shards.
 *
 * Such a database has the extension quorate_sharding only while a workflow
 * changes columns, and quorate.shard stays empty.  So none of a shard's rules
 * applies.  These hooks call the checks of shadows.c, which a shard calls from
 * its own guards.
 *
 * A switch may need several tables, which transactions lock in any order.  It
 * would never get them all while new transactions keep coming.  So BEGIN waits
 * while a switch has locked quorate.shards.  It has no locks of its own yet.
 * See services/materializer/src/shards/plain.ts.
 *
 * Runs in all backends of such a database.  Locks: AccessShareLock on our
 * tables while they are read; RowShareLock on quorate.shards, for a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "parser/parse_relation.h"
#include "storage/lmgr.h"
#include "tcop/utility.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "workflows/workflows.h"

static ExecutorCheckPerms_hook_type next_check;
static ProcessUtility_hook_type next_utility;
static object_access_hook_type next_access;
static needs_fmgr_hook_type next_needs_fmgr;

static void
check_table(RangeTblEntry *entry, List *tables)
{
	AclMode		needs = entry->perminfoindex == 0 ? ACL_SELECT : getRTEPermissionInfo(tables, entry)->requiredPerms;

	shard_check_shadow(entry->relid);
	if ((needs & (ACL_INSERT | ACL_UPDATE | ACL_DELETE)) != 0)
		shard_check_own_table(entry->relid);
	/* COPY FROM takes its snapshot before it waits for the switch, and reads nothing. */
	if (needs != ACL_INSERT && ActiveSnapshotSet() && IsMVCCSnapshot(GetActiveSnapshot()))
		shard_check_not_moved(GetActiveSnapshot(), entry->relid);
}

/* Each execution of a plan comes here, and COPY.  The leader has looked for its workers. */
static bool
check_tables(List *range_table, List *tables, bool complains)
{
	if (is_plain_with_shadows() && !shard_in_own_code && !IsParallelWorker())
	{
		foreach_node(RangeTblEntry, entry, range_table)
		{
			if (entry->rtekind == RTE_RELATION && entry->relid >= FirstNormalObjectId)
				check_table(entry, tables);
		}
	}
	return next_check == NULL || next_check(range_table, tables, complains);
}

static void
check_access(ObjectAccessType access, Oid catalog, Oid object, int part, void *arg)
{
	if (access == OAT_FUNCTION_EXECUTE)
	{
		if (unlikely(shard_in_own_code) && object >= FirstNormalObjectId && is_plain_with_shadows())
			shard_check_trusted(object);
	}
	else if (access != OAT_NAMESPACE_SEARCH && !shard_in_own_code && !shard_known && is_plain_with_shadows())
		shard_check_moving_object(access, catalog, object, arg);
	if (next_access)
		next_access(access, catalog, object, part, arg);
}

/* The body of an inlined function would be parsed past shard_check_trusted(). */
static bool
needs_watching(Oid function)
{
	if (unlikely(shard_in_own_code) && function >= FirstNormalObjectId && shard_has_no_row)
		return true;
	return next_needs_fmgr != NULL && next_needs_fmgr(function);
}

/* Streams are superusers, and apply the last changes meanwhile. */
static void
wait_for_switch(TransactionStmt *statement)
{
	Oid			gate;

	if ((statement->kind != TRANS_STMT_BEGIN && statement->kind != TRANS_STMT_START) ||
		FirstSnapshotSet || !is_plain_with_shadows() || superuser_arg(GetSessionUserId()))
		return;
	gate = get_relname_relid("shards", this_shard.schema);
	if (!OidIsValid(gate))
		return;
	LockRelationOid(gate, RowShareLock);
	UnlockRelationOid(gate, RowShareLock);
}

/* Some commands of ALTER TABLE, such as REPLICA IDENTITY, call no hook. */
static void
check_altered(Node *statement)
{
	Oid			table;

	if (!IsA(statement, AlterTableStmt) || !is_plain_with_shadows())
		return;
	table = RangeVarGetRelid(((AlterTableStmt *) statement)->relation, NoLock, true);
	shard_check_shadow(table);
	shard_check_not_held(table);
}

/* See quorate.premises_of().  A new table, view or index is none. */
static bool
may_change_premises(Node *statement)
{
	return !IsA(statement, CreateStmt) && !IsA(statement, CreateTableAsStmt) && !IsA(statement, ViewStmt) &&
		!IsA(statement, IndexStmt) && !IsA(statement, ExplainStmt) && !IsA(statement, ExecuteStmt) &&
		!IsA(statement, PrepareStmt) && !XactReadOnly && GetCommandLogLevel(statement) == LOGSTMT_DDL;
}

static void
check_utility(PlannedStmt *pstmt, const char *text, bool readOnlyTree,
			  ProcessUtilityContext context, ParamListInfo params,
			  QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Node	   *statement = pstmt->utilityStmt;
	bool		is_checked = !IsA(statement, TransactionStmt) && !shard_in_own_code && !creating_extension &&
		context != PROCESS_UTILITY_SUBCOMMAND;

	if (IsA(statement, TransactionStmt))
		wait_for_switch((TransactionStmt *) statement);
	if (is_checked)
		check_altered(statement);
	next_utility(pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc);
	if (!is_checked || !is_plain_with_shadows() || !may_change_premises(statement) || !shard_holds_tables())
		return;
	/* It may have waited for the workflow's lock. */
	check_altered(statement);
	CommandCounterIncrement();
	shard_run_own("SELECT quorate.check_premises()", 0, NULL, NULL, NULL);
}

void
quorate_install_held_guards(void)
{
	next_check = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_tables;
	next_access = object_access_hook;
	object_access_hook = check_access;
	next_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_watching;
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = check_utility;
}

/*-------------------------------------------------------------------------
 *
 * own_locks.c
 *	  Keep users from holding locks on our tables.
 *
 * A common restore point locks quorate.decisions against writers.  PostgreSQL
 * locks the target of a statement when it parses it, and checks the rights only
 * when it runs.  So any role could keep all restore points from being made.  An
 * error gives the lock up.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "commands/vacuum.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "storage/lmgr.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "workflows/workflows.h"

static bool
is_user(void)
{
	return !shard_in_own_code && IsTransactionState() && is_shard() && !superuser_arg(GetSessionUserId()) && !superuser();
}

static void
refuse(const char *table)
{
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("only a superuser can write or lock \"quorate.%s\"", table)));
}

/* A gateway's decision has the lock by right. */
static void
check_decisions(LOCKMODE least)
{
	if (is_user() && CheckRelationOidLockedByMe(get_relname_relid("decisions", this_shard.schema), least, true) &&
		GetConfigOption("quorate.deciding", false, false)[0] == '\0')
		refuse("decisions");
}

/* A query has been parsed, and has locked its tables.  Refuses a user's write to the decisions. */
void
shard_check_parsed_locks(Query *query)
{
	if (query->commandType != CMD_SELECT || query->hasModifyingCTE)
		check_decisions(RowExclusiveLock);
}

/* Before it waits for its locks.  Members of pg_write_all_data may lock any table. */
void
shard_check_lock(LockStmt *statement)
{
	foreach_node(RangeVar, name, statement->relations)
	{
		Oid			table = RangeVarGetRelid(name, NoLock, true);

		if (statement->mode > AccessShareLock && is_user() && get_rel_namespace(table) == this_shard.schema &&
			!shard_is_shadow(table))
			refuse(name->relname);
	}
}

/*
 * The owner of a database may analyze all its tables, and in a transaction
 * keeps their locks.  So such an ANALYZE gets a list of all tables but ours.
 */
PlannedStmt *
shard_analyze_without_own(PlannedStmt *pstmt, bool is_top_level)
{
	VacuumStmt *statement = castNode(VacuumStmt, pstmt->utilityStmt);
	Relation	classes;
	TableScanDesc scan;
	HeapTuple	row;

	if (statement->is_vacuumcmd || statement->rels != NIL || !is_user() || !IsInTransactionBlock(is_top_level))
		return pstmt;
	pstmt = copyObject(pstmt);
	statement = castNode(VacuumStmt, pstmt->utilityStmt);
	classes = table_open(RelationRelationId, AccessShareLock);
	scan = table_beginscan_catalog(classes, 0, NULL);
	while ((row = heap_getnext(scan, ForwardScanDirection)) != NULL)
	{
		Form_pg_class class = (Form_pg_class) GETSTRUCT(row);

		/* Merely opening another session's temporary table keeps the transaction from being prepared. */
		if (class->relnamespace != this_shard.schema && !isOtherTempNamespace(class->relnamespace) &&
			(class->relkind == RELKIND_RELATION || class->relkind == RELKIND_MATVIEW ||
			 class->relkind == RELKIND_PARTITIONED_TABLE) &&
			vacuum_is_permitted_for_relation(class->oid, class, VACOPT_ANALYZE))
			statement->rels = lappend(statement->rels, makeVacuumRelation(NULL, class->oid, NIL));
	}
	table_endscan(scan);
	table_close(classes, AccessShareLock);
	return pstmt;
}

/* A rule or the body of a function has been parsed.  A write to a view is turned into one to its table later. */
void
shard_check_own_locks(Node *statement)
{
	check_decisions(IsA(statement, ViewStmt) ? AccessShareLock : RowExclusiveLock);
}

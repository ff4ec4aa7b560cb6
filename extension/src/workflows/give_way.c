/*-------------------------------------------------------------------------
 *
 * give_way.c
 *	  Automatic resharding gives way to schema changes.
 *
 * A migration can't wait until the workflow has been cancelled, because it may
 * hold locks that the cancellation needs.  So a statement that the move could
 * refuse first ends the move, in its own transaction.  If that rolls back, the
 * move continues.  See docs/internals/decisions.md#0063-automatic-growth.
 *
 * A transaction that begins such a move, or adds a shard for it, has an
 * ExclusiveLock on quorate.moves.  A statement that meets this lock ends that
 * session.
 *
 * Runs in client backends of a shard.  Locks: RowShareLock on quorate.moves
 * until the transaction ends, and those of quorate.give_way().
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/namespace.h"
#include "catalog/pg_type.h"
#include "commands/defrem.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "tcop/pquery.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"
#include "workflows/give_way.h"
#include "workflows/rights.h"

PG_FUNCTION_INFO_V1(quorate_sql_keep_growth_out);
PG_FUNCTION_INFO_V1(quorate_sql_run_on_newest);

static bool
is_held(RangeVar *name)
{
	Oid			relation = RangeVarGetRelid(name, NoLock, true);

	return OidIsValid(relation) && shard_is_held(shard_table_of(relation));
}

static bool
any_is_held(List *names)
{
	foreach_node(RangeVar, name, names)
	{
		if (is_held(name))
			return true;
	}
	return false;
}

/* "elements" are columns and constraints.  A foreign key adds triggers to the table that it refers to. */
static bool
refers_to_held(List *elements)
{
	foreach_ptr(Node, element, elements)
	{
		if (IsA(element, ColumnDef) && refers_to_held(((ColumnDef *) element)->constraints))
			return true;
		if (IsA(element, Constraint) && ((Constraint *) element)->pktable != NULL &&
			is_held(((Constraint *) element)->pktable))
			return true;
	}
	return false;
}

static bool
alters_held(AlterTableStmt *alter)
{
	if (alter->objtype != OBJECT_TABLE || is_held(alter->relation))
		return true;
	foreach_node(AlterTableCmd, command, alter->cmds)
	{
		if (command->subtype == AT_AddConstraint || command->subtype == AT_AddColumn ?
			refers_to_held(list_make1(command->def)) : command->subtype != AT_ColumnDefault)
			return true;
	}
	return false;
}

static bool
index_exists(IndexStmt *index)
{
	Oid			schema = get_rel_namespace(RangeVarGetRelid(index->relation, NoLock, true));

	return index->if_not_exists && OidIsValid(get_relname_relid(index->idxname, schema));
}

/*
 * In doubt it does, because a needless cancellation only costs time.  The
 * exceptions are what applications run often, for example at each start.  The
 * checks after a definition also give way, as for a new table that is sharded.
 */
static bool
may_disturb_move(Node *node)
{
	switch (nodeTag(node))
	{
		case T_CreateStmt:
			{
				CreateStmt *create = (CreateStmt *) node;

				if (create->if_not_exists &&
					OidIsValid(get_relname_relid(create->relation->relname, RangeVarGetCreationNamespace(create->relation))))
					return false;
				return any_is_held(create->inhRelations) || refers_to_held(create->tableElts);
			}
		case T_AlterTableStmt:
			return alters_held((AlterTableStmt *) node);
		case T_IndexStmt:
			return is_held(((IndexStmt *) node)->relation) && !index_exists((IndexStmt *) node);
		case T_TruncateStmt:
			return ((TruncateStmt *) node)->behavior == DROP_CASCADE || any_is_held(((TruncateStmt *) node)->relations);
		case T_CreateSchemaStmt:
			return ((CreateSchemaStmt *) node)->schemaElts != NIL;
		case T_AlterDatabaseSetStmt:
		case T_AlterDefaultPrivilegesStmt:
		case T_AlterEnumStmt:
		case T_AlterRoleSetStmt:
		case T_AlterRoleStmt:
		case T_CommentStmt:
		case T_CompositeTypeStmt:
		case T_CreateDomainStmt:
		case T_CreateEnumStmt:
		case T_CreateExtensionStmt:
		case T_CreateFunctionStmt:
		case T_CreateRoleStmt:
		case T_CreateSeqStmt:
		case T_CreateTableAsStmt:
		case T_DropRoleStmt:
		case T_GrantRoleStmt:
		case T_GrantStmt:
		case T_ViewStmt:
			return false;
		default:
			return true;
	}
}

/* These change no definition, but give tables or indexes new files. */
static bool
replaces_files(Node *node)
{
	foreach_node(DefElem, option, IsA(node, VacuumStmt) ? ((VacuumStmt *) node)->options : NIL)
	{
		if (strcmp(option->defname, "full") == 0)
			return defGetBoolean(option);
	}
	return IsA(node, TruncateStmt) || IsA(node, ClusterStmt) || IsA(node, ReindexStmt);
}

/*
 * No automatic move begins, and no shard is added for one, until this transaction
 * ends.  Returns false if nothing can give way here.
 */
static bool
keep_growth_out(void)
{
	if (!shard_everywhere || XactReadOnly || !is_shard())
		return false;
	if (!ConditionalLockRelationOid(get_relname_relid("moves", this_shard.schema), RowShareLock))
		shard_run_own("SELECT quorate.interrupt_growth()", 0, NULL, NULL, NULL);
	return true;
}

/* quorate.lease_oids() calls it, so that the shards can't change between a gateway's lease and its statement. */
Datum
quorate_sql_keep_growth_out(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(keep_growth_out());
}

/* (statement).  Like the check of a foreign key, it sees what has committed after the transaction's snapshot. */
Datum
quorate_sql_run_on_newest(PG_FUNCTION_ARGS)
{
	char	   *sql = text_to_cstring(PG_GETARG_TEXT_PP(0));
	SPIPlanPtr	plan;
	bool		found;

	SPI_connect();
	plan = SPI_prepare(sql, 0, NULL);
	if (SPI_execute_snapshot(plan, NULL, NULL, GetLatestSnapshot(), InvalidSnapshot, false, true, 0) < 0)
		elog(ERROR, "could not run \"%s\"", sql);
	found = SPI_processed > 0;
	SPI_finish();
	PG_RETURN_BOOL(found);
}

static void
end_automatic_move(void)
{
	/* A switch that has closed the gate goes first, and the gateway repeats the statement. */
	shard_compare_map();
	shard_run_own("SELECT quorate.give_way()", 0, NULL, NULL, NULL);
	CommandCounterIncrement();
}

/* DROP INDEX CONCURRENTLY refuses a transaction that has written anything. */
static void
commit_before_concurrent_drop(bool is_top_level)
{
	MemoryContext memory = CurrentMemoryContext;

	PreventInTransactionBlock(is_top_level, "DROP INDEX CONCURRENTLY");
	ForgetPortalSnapshots();
	CommitTransactionCommand();
	StartTransactionCommand();
	EnsurePortalSnapshotExists();
	MemoryContextSwitchTo(memory);
}

/* The whole application would queue behind a LOCK that waits for a comparison. */
static void
make_way_for_lock(LockStmt *lock)
{
	/* LOCK must not fix the transaction's snapshot, as our query would. */
	if (lock->mode != AccessExclusiveLock || (IsolationUsesXactSnapshot() && !FirstSnapshotSet) || RecoveryInProgress() ||
		!is_shard() || !shard_holds_tables())
		return;
	foreach_node(RangeVar, name, lock->relations)
	{
		Oid			table = RangeVarGetRelid(name, NoLock, true);

		if (OidIsValid(table) && shard_is_held(table) &&
			pg_class_aclcheck(table, GetUserId(), ACL_MAINTAIN | ACL_UPDATE | ACL_DELETE | ACL_TRUNCATE) == ACLCHECK_OK)
			shard_run_own("SELECT quorate.interrupt_reading($1)", 1, (Oid[]) {REGCLASSOID}, (Datum[]) {ObjectIdGetDatum(table)}, NULL);
	}
}

/* Before a client's utility statement takes any lock */
void
shard_make_way_for(Node *statement, const char *text, bool is_top_level)
{
	if (IsA(statement, LockStmt))
		make_way_for_lock((LockStmt *) statement);
	if (!shard_everywhere ||
		!(replaces_files(statement) || (shard_changes_definitions(statement) && !shard_is_about_temporary(statement, text))) ||
		!keep_growth_out() || !shard_holds_tables() || !may_disturb_move(statement) || !shard_may_have_rights(statement))
		return;
	end_automatic_move();
	if (IsA(statement, DropStmt) && ((DropStmt *) statement)->concurrent && !shard_holds_tables())
		commit_before_concurrent_drop(is_top_level);
}

/* Before a function gives this table another place */
void
shard_make_way_for_table(Oid table)
{
	if (keep_growth_out() && shard_is_held(table))
		end_automatic_move();
}

/*-------------------------------------------------------------------------
 *
 * filled.c
 *	  Tables and materialized views that a query fills.
 *
 * Their rows are at home.  CREATE is a definition, but only home runs its
 * query: the other shards add WITH NO DATA.  REFRESH changes only rows, so no
 * other shard gets it.  If the query needs other shards, a gateway stages their
 * rows at home first, and the statement is the rest (staged.c).
 *
 * PostgreSQL runs the query of a materialized view as its owner, in a
 * security-restricted operation with a safe search path.  So do its pieces, and
 * so does quorate.stage(), which may check the constraints of domains.
 *
 * Runs in client backends of a shard.  Locks: that of REFRESH, earlier; on other
 * shards AccessShareLock on the view.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "catalog/namespace.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "commands/tablecmds.h"
#include "miscadmin.h"
#include "parser/analyze.h"
#include "rewrite/rewriteHandler.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/state/state.h"

/* Of the materialized view whose pieces have run last, and what to go back to */
static struct
{
	Oid			owner;
	UserContext outer;
}			acting;

/* An extension's script fills its tables on all shards. */
bool
shard_is_filling(Node *statement)
{
	return IsA(statement, CreateTableAsStmt) && !((CreateTableAsStmt *) statement)->into->skipData &&
		!creating_extension;
}

/* Then its query doesn't run.  Other shards can't tell for a temporary table. */
static bool
exists_already(RangeVar *name)
{
	return name->relpersistence != RELPERSISTENCE_TEMP && OidIsValid(RangeVarGetRelid(name, NoLock, true)) &&
		OidIsValid(get_relname_relid(name->relname, RangeVarGetCreationNamespace(name)));
}

static void
check_place(CreateTableAsStmt *create)
{
	Query	   *query = castNode(Query, create->query);
	List	   *given = create->into->colNames;
	ArrayBuildState *names = initArrayResult(TEXTOID, CurrentMemoryContext, false);
	Oid			types[2] = {OIDOID, TEXTARRAYOID};
	Datum		values[2];

	foreach_node(TargetEntry, target, query->targetList)
	{
		int			at = foreach_current_index(target);

		if (!target->resjunk)
			accumArrayResult(names, CStringGetTextDatum(at < list_length(given) ? strVal(list_nth(given, at)) : target->resname),
							 false, TEXTOID, CurrentMemoryContext);
	}
	values[0] = ObjectIdGetDatum(RangeVarGetCreationNamespace(create->into->rel));
	values[1] = makeArrayResult(names, CurrentMemoryContext);
	shard_run_own("SELECT quorate.check_stays_home($1, $2)", 2, types, values, NULL);
}

/* What this shard runs in the place of a statement that shard_is_filling() */
PlannedStmt *
shard_own_part_of_filling(PlannedStmt *pstmt)
{
	CreateTableAsStmt *create = (CreateTableAsStmt *) pstmt->utilityStmt;

	if (!this_shard.is_home)
	{
		pstmt = copyObject(pstmt);
		((CreateTableAsStmt *) pstmt->utilityStmt)->into->skipData = true;
	}
	else if (create->objtype == OBJECT_TABLE && !exists_already(create->into->rel))
		check_place(create);
	return pstmt;
}

/* At home with the statement's own lock: two that raise theirs would be a deadlock. */
static Oid
lock_view(RefreshMatViewStmt *refresh)
{
	LOCKMODE	mode = !this_shard.is_home ? AccessShareLock : refresh->concurrent ? ExclusiveLock : AccessExclusiveLock;
	Oid			view = RangeVarGetRelidExtended(refresh->relation, mode, 0, RangeVarCallbackMaintainsTable, NULL);

	shard_compare_map_for(view);
	return view;
}

void
shard_check_refresh(RefreshMatViewStmt *refresh)
{
	if (creating_extension)
		return;
	if (shard_nested == NESTED_ALLOW)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot refresh a materialized view from only one shard"),
					 errhint("Send the statement through a gateway, without \"quorate.shard\"."));
	shard_require_home("materialized views");
	(void) lock_view(refresh);
}

static Query *
query_to_refresh(RefreshMatViewStmt *refresh)
{
	Relation	view = table_open(lock_view(refresh), NoLock);
	Query	   *query;

	if (view->rd_rel->relkind != RELKIND_MATVIEW)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("\"%s\" is not a materialized view", RelationGetRelationName(view))));
	query = copyObject(linitial_node(Query, view->rd_rules->rules[0]->actions));
	acting.owner = view->rd_rel->relowner;
	table_close(view, NoLock);
	AcquireRewriteLocks(query, true, false);
	return query;
}

/*
 * Analyses the part of a statement that has its pieces.  If they are those of a
 * materialized view, we are its owner afterwards, until shard_end_as_owner().
 */
Query *
shard_analyse_part(ParseState *state, Node *statement, Node *part, bool *runs)
{
	Query	   *query;

	acting.owner = InvalidOid;
	query = IsA(part, RefreshMatViewStmt) ? query_to_refresh((RefreshMatViewStmt *) part) : transformStmt(state, part);
	if (IsA(statement, CreateTableAsStmt))
	{
		*runs &= !exists_already(((CreateTableAsStmt *) statement)->into->rel);
		if (((CreateTableAsStmt *) statement)->objtype == OBJECT_MATVIEW)
			acting.owner = GetUserId();
	}
	shard_begin_as_owner();
	return query;
}

/* An abort ends it, too. */
void
shard_begin_as_owner(void)
{
	if (!OidIsValid(acting.owner))
		return;
	acting.outer = shard_act_as(acting.owner, SECURITY_RESTRICTED_OPERATION);
	RestrictSearchPath();
}

void
shard_end_as_owner(void)
{
	if (OidIsValid(acting.owner))
		RestoreUserContext(&acting.outer);
}

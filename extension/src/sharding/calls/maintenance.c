/*-------------------------------------------------------------------------
 *
 * maintenance.c
 *	  Let a function maintain a table or an index on all shards.
 *
 * REINDEX, CLUSTER, ANALYZE and functions such as gin_clean_pending_list() work on
 * one server's pages.  A gateway repeats them on each shard, so in a function they
 * become calls.  Where that isn't possible they run here and give a warning, because
 * no query's answer depends on them.
 *
 * Code that runs for a key makes no such call.  A statement trigger fires on each
 * shard, and would be refused if it had effects on the others.
 *
 * Runs in all backends and background workers of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "libpq/pqformat.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

static bool
is_also_elsewhere(Oid relation)
{
	if (get_rel_relkind(relation) == RELKIND_INDEX || get_rel_relkind(relation) == RELKIND_PARTITIONED_INDEX)
		relation = IndexGetRelation(relation, true);
	return get_rel_relkind(relation) != '\0' && !shard_has_all_keys() && shard_others_have_rows(relation);
}

/* NULL stands for the tables of a schema or of the database. */
static bool
names_rows_elsewhere(RangeVar *name)
{
	return name == NULL ? !shard_has_all_keys() : is_also_elsewhere(RangeVarGetRelid(name, NoLock, true));
}

/* There is no warning if the client has chosen this shard, or if all shards run the same code. */
static void
warn_of_one_shard(const char *what)
{
	static TimestampTz warned_in = 0;

	if (!shard_is_gateways_session() || shard_in_own_code || shard_wants_a_part() || (shard_everywhere && !shard_leads_block()) ||
		!shard_is_first_in_request(&warned_in))
		return;
	ereport(WARNING,
			(errmsg("%s runs only on shard \"%s\"", what, NameStr(this_shard.name)),
			 errhint("To reach all shards, send it as a statement of its own, or call the procedure after BEGIN.")));
}

/*
 * Statements
 */

bool
shard_maintains_rows_elsewhere(Node *statement)
{
	if (IsA(statement, ReindexStmt))
		return names_rows_elsewhere(((ReindexStmt *) statement)->relation);
	if (IsA(statement, ClusterStmt))
		return names_rows_elsewhere(((ClusterStmt *) statement)->relation);
	if (!IsA(statement, VacuumStmt))
		return false;
	foreach_node(VacuumRelation, table, ((VacuumStmt *) statement)->rels)
	{
		if (names_rows_elsewhere(table->relation))
			return true;
	}
	return ((VacuumStmt *) statement)->rels == NIL && names_rows_elsewhere(NULL);
}

/* PostgreSQL itself refuses the other forms in a function. */
bool
shard_is_nestable_maintenance(Node *statement)
{
	return (IsA(statement, ReindexStmt) && ((ReindexStmt *) statement)->relation != NULL) ||
		(IsA(statement, ClusterStmt) && ((ClusterStmt *) statement)->relation != NULL) ||
		(IsA(statement, VacuumStmt) && !((VacuumStmt *) statement)->is_vacuumcmd);
}

/* A gateway refuses a list that has both temporary and permanent tables. */
bool
shard_wants_maintenance_call(Node *statement)
{
	foreach_node(VacuumRelation, table, IsA(statement, VacuumStmt) ? ((VacuumStmt *) statement)->rels : NIL)
	{
		if (isTempNamespace(get_rel_namespace(RangeVarGetRelid(table->relation, NoLock, true))))
			return false;
	}
	return !shard_runs_for_key(true) && shard_maintains_rows_elsewhere(statement);
}

/* A function is about to run this statement without a call. */
void
shard_warn_of_maintenance(Node *statement)
{
	if (shard_is_nestable_maintenance(statement) && shard_maintains_rows_elsewhere(statement))
		warn_of_one_shard(CreateCommandName(statement));
}

/*
 * Functions
 */

bool
shard_maintains_index(Oid function)
{
	return function == F_GIN_CLEAN_PENDING_LIST || function == F_BRIN_SUMMARIZE_NEW_VALUES ||
		function == F_BRIN_SUMMARIZE_RANGE || function == F_BRIN_DESUMMARIZE_RANGE;
}

/*
 * Calls such a function in the form that gateway/src/shards/execution/index-upkeep.ts runs on all
 * shards.  Returns false if the function has to run here instead.
 */
bool
shard_maintain_index_by_call(Oid function, NullableDatum *arguments, Datum *result)
{
	Oid			index = DatumGetObjectId(arguments[0].value);
	Call		call = {.formats = list_make1_int(1), .only_reads = true, .effect = EFFECT_DEFINES, .is_optional = true};
	int			length;

	if (!is_also_elsewhere(index))
		return false;
	call.text = psprintf("SELECT pg_catalog.%s(%s%s)", get_func_name(function),
						 quote_literal_cstr(quote_qualified_identifier(get_namespace_name(get_rel_namespace(index)), get_rel_name(index))),
						 get_func_nargs(function) > 1 ? psprintf(", '" INT64_FORMAT "'", DatumGetInt64(arguments[1].value)) : "");
	if (shard_runs_for_key(true) || !shard_may_call() || shard_is_in_call || !shard_call(&call))
	{
		warn_of_one_shard(get_func_name(function));
		return false;
	}
	(void) pq_getmsgbytes(&call.rows, 1 + 4 + 2);	/* the DataRow's type, its length and the number of its values */
	length = pq_getmsgint(&call.rows, 4);
	*result = length == 8 ? Int64GetDatum(pq_getmsgint64(&call.rows)) : length == 4 ? Int32GetDatum(pq_getmsgint(&call.rows, 4)) : (Datum) 0;
	return true;
}

/*-------------------------------------------------------------------------
 *
 * substitutes.c
 *	  Redirect the calls of functions that would answer for one shard alone.
 *
 * Before a query is planned, each call of such a function becomes a call of
 * quorate.shared_NAME() with the same arguments (numbers/numbers.c).  Plans are
 * cached, so the choice depends only on the query and on the shard.  Whatever
 * depends on the session is decided when the substitute runs.
 *
 * Two kinds of calls keep the shard's own number, because they are compared with
 * other numbers of this server: an id or a snapshot that meets xmin, and a WAL
 * position in a query that also reads this server's slots or senders.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "catalog/pg_type.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/planner/planner.h"

static const Substitute substitutes[] = {
	{F_PG_CURRENT_XACT_ID, "pg_current_xact_id", FOR_ID},
	{F_TXID_CURRENT, "txid_current", FOR_ID},
	{F_PG_CURRENT_XACT_ID_IF_ASSIGNED, "pg_current_xact_id_if_assigned", FOR_ID},
	{F_TXID_CURRENT_IF_ASSIGNED, "txid_current_if_assigned", FOR_ID},
	{F_PG_CURRENT_SNAPSHOT, "pg_current_snapshot", FOR_SNAPSHOT},
	{F_TXID_CURRENT_SNAPSHOT, "txid_current_snapshot", FOR_SNAPSHOT},
	{F_PG_XACT_STATUS, "pg_xact_status", FOR_STATUS},
	{F_TXID_STATUS, "txid_status", FOR_STATUS},
	{F_PG_CURRENT_WAL_LSN, "pg_current_wal_lsn", FOR_POSITION},
	{F_PG_CURRENT_WAL_FLUSH_LSN, "pg_current_wal_flush_lsn", FOR_POSITION},
	{F_PG_CURRENT_WAL_INSERT_LSN, "pg_current_wal_insert_lsn", FOR_POSITION},
	{F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_TEXT_BOOL, "pg_logical_emit_message", FOR_MESSAGE},
	{F_PG_LOGICAL_EMIT_MESSAGE_BOOL_TEXT_BYTEA_BOOL, "pg_logical_emit_message", FOR_MESSAGE},
	{F_PG_CREATE_LOGICAL_REPLICATION_SLOT, "pg_create_logical_replication_slot", FOR_SLOT},
	{F_PG_DROP_REPLICATION_SLOT, "pg_drop_replication_slot", FOR_SLOT},
	{F_STATEMENT_TIMESTAMP, "statement_timestamp", FOR_TIME},
};

typedef struct Walk
{
	Node	   *whole;
	Query	   *query;			/* the innermost one, or NULL */
	bool		wants_own_id;
	bool		has_changed;
	bool		reads_xmin;
	bool		gives_position;
	List	   *judges;			/* the calls that give a snapshot or a status */
} Walk;

static const Substitute *
substitute_of(Oid function)
{
	for (int i = 0; i < lengthof(substitutes); i++)
	{
		if (substitutes[i].function == function)
			return &substitutes[i];
	}
	return NULL;
}

/* Home's ids and messages are the database's already, and only home makes slots.  But it doesn't know who else has written. */
static bool
applies_here(const Substitute *substitute)
{
	return substitute->purpose == FOR_POSITION || substitute->purpose == FOR_TIME || substitute->function == F_PG_CURRENT_XACT_ID_IF_ASSIGNED ||
		substitute->function == F_TXID_CURRENT_IF_ASSIGNED || (substitute->purpose == FOR_SLOT) == this_shard.is_home;
}

/* InvalidOid: the extension's SQL is older than this substitute. */
static Oid
function_of(const Substitute *substitute)
{
	Oid		   *types = (Oid[]) {BOOLOID};
	int			count = 1;

	if (substitute->purpose != FOR_ID)
		(void) get_func_signature(substitute->function, &types, &count);
	return shard_own_function(psprintf("shared_%s", substitute->name), types, count);
}

bool
shard_has_substitute(Oid function)
{
	const Substitute *substitute = substitute_of(function);

	return substitute != NULL && OidIsValid(function_of(substitute));
}

/* Finds the entry whose place this function of ours takes. */
const Substitute *
shard_substituted_by(Oid function)
{
	for (int i = 0; i < lengthof(substitutes); i++)
	{
		if (function_of(&substitutes[i]) == function)
			return &substitutes[i];
	}
	elog(ERROR, "function %u is no substitute", function);
}

bool
shard_is_id_function(Oid function)
{
	const Substitute *substitute = substitute_of(function);

	return substitute != NULL && substitute->purpose == FOR_ID;
}

static bool
calls_id_function(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return calls_id_function((Node *) ((Query *) node)->targetList, context);
	return (IsA(node, FuncExpr) && shard_is_id_function(((FuncExpr *) node)->funcid)) ||
		expression_tree_walker(node, calls_id_function, context);
}

/* In PL/pgSQL, OLD.xmin is a parameter. */
static bool
reads_xid(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return ((IsA(node, Var) || IsA(node, Param) || IsA(node, FieldSelect)) && exprType(node) == XIDOID) ||
		expression_tree_walker(node, reads_xid, context);
}

/* As in "xmin = pg_current_xact_id()::xid".  Only the shard of the row can answer that. */
bool
shard_tests_own_version(Node *node)
{
	return (IsA(node, OpExpr) || IsA(node, DistinctExpr)) && exprType(node) == BOOLOID &&
		reads_xid(node, NULL) && calls_id_function(node, NULL);
}

/* It calls a function whose positions are those of this server's log. */
static bool
describes_server(Node *node, void *context)
{
	static const char *const beginnings[] = {
		"pg_get_replication_", "pg_stat_get_", "pg_control_", "pg_walfile_", "pg_replication_", "pg_show_replication_",
		"pg_switch_wal", "pg_get_wal_", "pg_ls_", "pg_logical_slot_", "pg_backup_", "pg_create_restore_point"
	};

	if (IsA(node, FuncExpr))
	{
		Oid			function = ((FuncExpr *) node)->funcid;
		char	   *name = get_func_name(function);

		if (get_func_namespace(function) == this_shard.schema && strncmp(name, "shared_", 7) != 0 &&
			strncmp(name, "next_", 5) != 0 && strcmp(name, "drawn_uuid") != 0)
			return true;
		for (int i = 0; i < lengthof(beginnings); i++)
		{
			if (strncmp(name, beginnings[i], strlen(beginnings[i])) == 0)
				return true;
		}
	}
	return false;
}

/* A gateway writes reference tables in a savepoint, so xmin is the id of a subtransaction that the client knows nothing of. */
static Node *
without_savepoints(Node *node, Query *query)
{
	Var		   *var = (Var *) node;

	if (node == NULL || IsA(node, Query))
		return node;
	if (IsA(node, Var) && var->varattno == MinTransactionIdAttributeNumber && var->varlevelsup == 0 &&
		shard_rows_of(rt_fetch(var->varno, query->rtable)->relid).kind == ROWS_REFERENCE)
	{
		Oid			function = shard_own_function("top_xid", (Oid[]) {XIDOID}, 1);

		if (OidIsValid(function))
			return (Node *) makeFuncExpr(function, XIDOID, list_make1(var), InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	}
	return expression_tree_mutator(node, without_savepoints, query);
}

static void
redirect_call(FuncExpr *call, Walk *walk)
{
	const Substitute *substitute = substitute_of(call->funcid);
	Oid			ours;

	if (substitute == NULL || !applies_here(substitute) ||
		(substitute->purpose == FOR_POSITION && contains_node(walk->whole, describes_server, NULL)) ||
		!OidIsValid(ours = function_of(substitute)))
		return;
	call->funcid = ours;
	walk->gives_position |= substitute->purpose == FOR_POSITION;
	if (substitute->purpose == FOR_ID)
		call->args = list_make1(makeBoolConst(walk->wants_own_id, false));
	walk->has_changed = true;
}

static bool
judges_ids(Oid function)
{
	const Substitute *substitute = substitute_of(function);

	return substitute != NULL && (substitute->purpose == FOR_SNAPSHOT || substitute->purpose == FOR_STATUS);
}

/* Of a list of values that may be xmin after some casts */
static Node *
as_fetched(Node *node, Query *query)
{
	Var		   *var = (Var *) node;

	if (node != NULL && IsA(node, Var) && var->varattno == MinTransactionIdAttributeNumber && var->varlevelsup == 0 &&
		shard_rows_of(rt_fetch(var->varno, query->rtable)->relid).kind != ROWS_REFERENCE)
	{
		Oid			function = shard_own_function("fetched_xid", (Oid[]) {XIDOID}, 1);

		if (OidIsValid(function))
			return (Node *) makeFuncExpr(function, XIDOID, list_make1(copyObject(var)), InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	}
	if (node != NULL && (IsA(node, List) || IsA(node, CoerceViaIO) || IsA(node, RelabelType) ||
						 (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcformat != COERCE_EXPLICIT_CALL)))
		return expression_tree_mutator(node, as_fetched, query);
	return copyObject(node);
}

/* In "xmin = $1", the value is a version or an id that the program has fetched.  The transaction's own rows match both. */
static Node *
matching_fetched_id(OpExpr *test, Query *query)
{
	char	   *name = get_opname(test->opno);
	Node	   *other;

	if (list_length(test->args) != 2 || (strcmp(name, "=") != 0 && strcmp(name, "<>") != 0) ||
		(contain_var_clause(linitial(test->args)) && contain_var_clause(lsecond(test->args))) ||
		contain_subplans((Node *) test) || contain_volatile_functions((Node *) test) ||
		equal(other = expression_tree_mutator((Node *) test, as_fetched, query), test))
		return (Node *) test;
	return (Node *) makeBoolExpr(name[0] == '=' ? OR_EXPR : AND_EXPR, list_make2(test, other), -1);
}

/* See numbers/copy_versions.c.  The context: the queries around the node, the innermost first. */
static Node *
with_homes_versions(Node *node, List *queries)
{
	Var		   *var = (Var *) node;

	if (node == NULL ||
		(IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == shard_own_function("top_xid", (Oid[]) {XIDOID}, 1)))
		return node;
	if (IsA(node, Query))
		return (Node *) query_tree_mutator((Query *) node, with_homes_versions, lcons(node, list_copy(queries)), QTW_DONT_COPY_QUERY);
	if (IsA(node, Var) && var->varattno == MinTransactionIdAttributeNumber && var->varlevelsup < list_length(queries))
	{
		Query	   *query = list_nth_node(Query, queries, var->varlevelsup);
		RangeTblEntry *entry = rt_fetch(var->varno, query->rtable);
		Oid			function = shard_own_function("version_at_home", (Oid[]) {XIDOID, OIDOID, TIDOID}, 3);
		Var		   *table = copyObject(var);
		Var		   *place = copyObject(var);

		if (entry->rtekind != RTE_RELATION || shard_rows_of(entry->relid).kind != ROWS_REFERENCE ||
			var->varno == query->resultRelation || !OidIsValid(function))
			return node;
		table->varattno = table->varattnosyn = TableOidAttributeNumber;
		table->vartype = OIDOID;
		place->varattno = place->varattnosyn = SelfItemPointerAttributeNumber;
		place->vartype = TIDOID;
		return (Node *) makeFuncExpr(function, XIDOID, list_make3(var, table, place), InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	}
	node = expression_tree_mutator(node, with_homes_versions, queries);
	return IsA(node, OpExpr) && exprType(node) == BOOLOID ? matching_fetched_id((OpExpr *) node, linitial(queries)) : node;
}

static bool
redirect_calls(Node *node, Walk *walk)
{
	Query	   *outer = walk->query;
	bool		wanted_own_id = walk->wants_own_id;

	if (node == NULL)
		return false;
	if (IsA(node, Var))
		walk->reads_xmin |= ((Var *) node)->varattno == MinTransactionIdAttributeNumber;
	else if (IsA(node, FuncExpr) && judges_ids(((FuncExpr *) node)->funcid))
		walk->judges = walk->wants_own_id ? walk->judges : lappend(walk->judges, node);
	else if (IsA(node, FuncExpr))
		redirect_call((FuncExpr *) node, walk);
	if (shard_tests_own_version(node))
	{
		walk->wants_own_id = true;
		if (outer != NULL)
			((OpExpr *) node)->args = (List *) without_savepoints((Node *) ((OpExpr *) node)->args, outer);
	}
	else if ((IsA(node, FuncExpr) || IsA(node, CoerceViaIO)) && exprType(node) == XIDOID)
		walk->wants_own_id = true;

	if (IsA(node, Query))
	{
		walk->query = (Query *) node;
		(void) query_tree_walker((Query *) node, redirect_calls, walk, 0);
	}
	else
		(void) expression_tree_walker(node, redirect_calls, walk);
	walk->query = outer;
	walk->wants_own_id = wanted_own_id;
	return false;
}

/* Changes a query or an expression in place.  Returns whether it has redirected a call. */
bool
shard_substitute_calls(Node *node)
{
	Walk		walk = {.whole = node};

	(void) redirect_calls(node, &walk);
	if (IsA(node, Query))
	{
		shard_check_whole_snapshot((Query *) node, walk.gives_position);
		if (walk.reads_xmin && shard_check_versions((Query *) node, false))
			walk.judges = NIL;
	}
	foreach_node(FuncExpr, call, walk.judges)
		redirect_call(call, &walk);
	if (IsA(node, Query) && walk.reads_xmin && !this_shard.is_home)
	{
		(void) with_homes_versions(node, NIL);
		shard_watch_given_versions((Query *) node);
	}
	return walk.has_changed;
}

/* A quick look at SQL in lower case, or at the text of a stored expression */
bool
shard_may_have_call(const char *text, bool is_sql)
{
	for (int i = 0; i < lengthof(substitutes); i++)
	{
		char		call[32];

		snprintf(call, sizeof(call), ":funcid %u ", substitutes[i].function);
		if (applies_here(&substitutes[i]) && strstr(text, is_sql ? substitutes[i].name : call) != NULL)
			return true;
	}
	return false;
}

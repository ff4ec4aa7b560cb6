/*-------------------------------------------------------------------------
 *
 * sequence_calls.c
 *	  Redirect the calls of sequence functions to ours.
 *
 * Away from home, nextval() and identity columns must draw from blocks.  At
 * home, currval() and setval() need a check.  A planner hook replaces these
 * calls by the functions of sequences.c.  In an INSERT into a sharded
 * table all draws pass our functions, so that unique/marks.c knows them.
 *
 * COPY has no plan, and no hook.  It takes the defaults from this backend's
 * relation cache, so they are replaced there while it runs.  The catalog keeps
 * what the application has defined.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_coerce.h"
#include "parser/parsetree.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/sequences/sequences.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* A running COPY.  Both lists have a text for each default of its table. */
typedef struct Copy
{
	struct Copy *outer;
	Relation	table;
	List	   *stored;
	List	   *redirected;
} Copy;

static Copy *running_copy = NULL;

/* The name of our function that takes the place of this call, or NULL */
static const char *
substitute_for(Node *node)
{
	if (!IsA(node, FuncExpr))
		return NULL;
	switch (((FuncExpr *) node)->funcid)
	{
		case F_NEXTVAL:
			return this_shard.is_home ? NULL : "next_id";
		case F_CURRVAL:
			return this_shard.is_home || shard_gateway_has_calls() ? "checked_currval" : NULL;
		case F_SETVAL_REGCLASS_INT8:
		case F_SETVAL_REGCLASS_INT8_BOOL:
			return this_shard.is_home ? "checked_setval" : NULL;
		default:
			return NULL;
	}
}

static bool
must_be_redirected(Node *node, void *context)
{
	return (IsA(node, NextValueExpr) && !this_shard.is_home) || substitute_for(node) != NULL;
}

/* One of the functions of sequences.c and unique/marks.c that take the place of a draw */
static Oid
own_function(const char *name, int nargs)
{
	Oid			types[] = {REGCLASSOID, INT8OID, BOOLOID};

	if (strcmp(name, "drawn_uuid") == 0)
		types[0] = UUIDOID;
	if (strcmp(name, "next_identity") == 0 || strcmp(name, "drawn_uuid") == 0)
		types[1] = INTERNALOID;
	return shard_own_function(name, types, nargs);
}

static Node *
redirect_identity(NextValueExpr *next)
{
	Const	   *sequence = shard_make_id(REGCLASSOID, next->seqid);
	FuncExpr   *call = makeFuncExpr(own_function("next_identity", 2), INT8OID,
									list_make2(sequence, makeNullConst(INTERNALOID, -1, InvalidOid)),
									InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);

	return coerce_to_target_type(NULL, (Node *) call, INT8OID, next->typeId, -1,
								 COERCION_ASSIGNMENT, COERCE_IMPLICIT_CAST, -1);
}

static Node *
redirect(Node *node, void *context)
{
	if (node == NULL)
		return NULL;
	if (IsA(node, Query))
		return (Node *) query_tree_mutator((Query *) node, redirect, context, 0);
	if (IsA(node, NextValueExpr) && !this_shard.is_home)
		return redirect_identity((NextValueExpr *) node);
	node = expression_tree_mutator(node, redirect, context);
	if (substitute_for(node) != NULL)
	{
		FuncExpr   *call = (FuncExpr *) node;

		call->funcid = own_function(substitute_for(node), list_length(call->args));
	}
	return node;
}

/* Away from home, sequences are redirected already. */
static Node *
note_draws(Node *node, void *context)
{
	FuncExpr   *call;

	if (node != NULL && IsA(node, NextValueExpr))
		return redirect_identity((NextValueExpr *) node);
	if (node == NULL || IsA(node, Query))
		return node;
	node = expression_tree_mutator(node, note_draws, context);
	call = (FuncExpr *) node;
	if (IsA(node, FuncExpr) && call->funcid == F_NEXTVAL)
		call->funcid = own_function("next_id", 1);
	else if (IsA(node, FuncExpr) && call->funcresulttype == UUIDOID && shard_is_random_uuid(call->funcid))
		return (Node *) makeFuncExpr(own_function("drawn_uuid", 2), UUIDOID, list_make2(call, makeNullConst(INTERNALOID, -1, InvalidOid)),
									 InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	return node;
}

/* Makes an INSERT note the ids and UUIDs that it draws, in place.  A default is in the target list, or in the rows of VALUES. */
void
shard_note_draws_of(Query *query)
{
	foreach_node(CommonTableExpr, each, query->cteList)
		shard_note_draws_of(castNode(Query, each->ctequery));
	if (query->commandType != CMD_INSERT ||
		shard_rows_of(rt_fetch(query->resultRelation, query->rtable)->relid).kind != ROWS_SHARDED)
		return;
	query->targetList = (List *) note_draws((Node *) query->targetList, NULL);
	foreach_node(RangeTblEntry, entry, query->rtable)
		entry->values_lists = (List *) note_draws((Node *) entry->values_lists, NULL);
}

/* A function's pg_notify() works on any shard, see relays/relays.c.  "ours": InvalidOid until it is needed. */
static bool
redirect_notify(Node *node, Oid *ours)
{
	if (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_PG_NOTIFY)
	{
		if (!OidIsValid(*ours))
			*ours = shard_own_function("notify_listeners", (Oid[]) {TEXTOID, TEXTOID}, 2);
		((FuncExpr *) node)->funcid = *ours;
	}
	return false;
}

/* Returns the query with our functions in place of nextval(), currval() and setval(), where this shard needs them. */
Query *
shard_redirect_sequences(Query *query)
{
	return contains_node(query, must_be_redirected, NULL) ? (Query *) redirect((Node *) query, NULL) : query;
}

/* Replaces pg_notify() in the query of a function, in place. */
void
shard_redirect_notify(Query *query, const char *text)
{
	if (!shard_is_clients_text(text))
		(void) contains_node(query, redirect_notify, &(Oid) {InvalidOid});
}

static void
replace_defaults(Relation table, List *from, List *to)
{
	TupleConstr *constraints = RelationGetDescr(table)->constr;

	for (int i = 0; constraints != NULL && i < Min(constraints->num_defval, list_length(from)); i++)
	{
		char	   *old = constraints->defval[i].adbin;

		if (list_nth(from, i) == list_nth(to, i) || strcmp(old, list_nth(from, i)) != 0)
			continue;
		constraints->defval[i].adbin = MemoryContextStrdup(CacheMemoryContext, list_nth(to, i));
		pfree(old);
	}
}

/* ANALYZE may make PostgreSQL read the table's defaults again, before COPY has taken them. */
static void
redirect_again(Datum arg, Oid relation)
{
	for (Copy *copy = running_copy; copy != NULL; copy = copy->outer)
		replace_defaults(copy->table, copy->stored, copy->redirected);
}

/* Runs a COPY into this table, which is locked.  No planner sees its defaults, so we redirect their calls here. */
void
shard_copy_with_blocks(Oid relation, void (*copy) (void *), void *argument)
{
	static bool listens = false;
	Copy		own = {running_copy, table_open(relation, NoLock), NIL, NIL};
	TupleConstr *constraints = RelationGetDescr(own.table)->constr;

	for (int i = 0; constraints != NULL && i < constraints->num_defval; i++)
		own.stored = lappend(own.stored, pstrdup(constraints->defval[i].adbin));
	foreach_ptr(char, text, own.stored)
	{
		Node	   *value = stringToNode(text);
		bool		changes = shard_substitute_calls(value) || contains_node(value, must_be_redirected, NULL);

		own.redirected = lappend(own.redirected, changes ? nodeToString(redirect(value, NULL)) : text);
	}
	if (!listens)
		CacheRegisterRelcacheCallback(redirect_again, (Datum) 0);
	listens = true;

	running_copy = &own;
	PG_TRY();
	{
		replace_defaults(own.table, own.stored, own.redirected);
		copy(argument);
	}
	PG_FINALLY();
	{
		running_copy = own.outer;
		replace_defaults(own.table, own.redirected, own.stored);
	}
	PG_END_TRY();
	table_close(own.table, NoLock);
}

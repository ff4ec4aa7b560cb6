/*-------------------------------------------------------------------------
 *
 * constraints.c
 *	  Prepare a sharded table's constraint for the executor.
 *
 * PostgreSQL parses and plans the constraints of a table anew for each
 * statement that writes it.  Ours is on every sharded table, so that work is
 * saved where it can be.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"

/* Like ours: a function of two columns.  Other expressions can crash the executor if they aren't planned. */
static bool
needs_no_planning(Expr *expression)
{
	FuncExpr   *call = (FuncExpr *) expression;

	return IsA(expression, FuncExpr) && list_length(call->args) == 2 && get_func_nargs(call->funcid) == 2 &&
		IsA(linitial(call->args), Var) && IsA(lsecond(call->args), Var);
}

/* Ours has one such text for each position and type of a key.  NULL: it is another constraint. */
static Expr *
constraint_of(const char *stored)
{
	static List *known = NIL;	/* of pairs: text, expression */
	MemoryContext old;

	foreach_ptr(List, pair, known)
	{
		if (strcmp(linitial(pair), stored) == 0)
			return lsecond(pair);
	}
	if (!needs_no_planning(stringToNode(stored)))
		return NULL;
	old = MemoryContextSwitchTo(TopMemoryContext);
	known = lappend(known, list_make2(pstrdup(stored), stringToNode(stored)));
	MemoryContextSwitchTo(old);
	return lsecond(llast(known));
}

/*
 * PostgreSQL parses and plans a table's constraints for each statement that
 * writes it, which takes a tenth of a short one.  If ours is the only one, we
 * give the executor what it would make of it.  Its name proves nothing:
 * quorate.check_guards() comes only after a definition, which can run functions.
 */
void
shard_prepare_constraints(EState *estate)
{
	if ((estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 || shard_is_defining())
		return;
	foreach_ptr(ResultRelInfo, target, estate->es_opened_result_relations)
	{
		TupleConstr *constraints = RelationGetDescr(target->ri_RelationDesc)->constr;
		Expr	   *check;
		MemoryContext old;

		if (shard_rows_of(RelationGetRelid(target->ri_RelationDesc)).kind != ROWS_SHARDED ||
			constraints == NULL || constraints->num_check != 1 ||
			strcmp(constraints->check->ccname, "quorate_here") != 0)
			continue;
		check = constraint_of(constraints->check->ccbin);
		if (check == NULL)
			continue;
		old = MemoryContextSwitchTo(estate->es_query_cxt);
		target->ri_CheckConstraintExprs = palloc_object(ExprState *);
		*target->ri_CheckConstraintExprs = ExecInitExpr(check, NULL);
		MemoryContextSwitchTo(old);
	}
}

/*-------------------------------------------------------------------------
 *
 * operators.c
 *	  Keep a query's operators when it is turned into text.
 *
 * PostgreSQL writes the schema of an operator if the search path would find another
 * one.  But some syntax has no place for a schema: IS DISTINCT FROM, NULLIF, CASE with an
 * operand, USING, and the later columns of a comparison of rows.  A stored body or a
 * policy was resolved with another path, so its text may mean other operators, such
 * as those of text for citext.
 *
 * Where that is so, we write the expression in a form that names each operator.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/stratnum.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_type.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parse_oper.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteManip.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "sharding/planner/planner.h"

static bool
finds(List *name, Oid operator, Node *left, Node *right)
{
	Operator	found = oper(NULL, name, exprType(left), exprType(right), true, -1);
	bool		is_same = found != NULL && oprid(found) == operator;

	if (found != NULL)
		ReleaseSysCache(found);
	return is_same;
}

/* "has_casts": the text shows the implicit casts of the operands. */
static bool
is_found_by_name(OpExpr *test, bool has_casts)
{
	Node	   *left = linitial(test->args);
	Node	   *right = lsecond(test->args);

	return finds(list_make1(makeString(get_opname(test->opno))), test->opno,
				 has_casts ? left : strip_implicit_coercions(left), has_casts ? right : strip_implicit_coercions(right));
}

static bool
are_found_by_name(List *tests)
{
	foreach_ptr(Node, test, tests)
	{
		if (IsA(test, OpExpr) && !is_found_by_name((OpExpr *) test, false))
			return false;
	}
	return true;
}

/* The text of a comparison of rows has only the name of the first operator, with its schema if that one needs it. */
static bool
are_found_by_first(List *operators, List *lefts, List *rights)
{
	Oid			first = linitial_oid(operators);
	List	   *name = list_make1(makeString(get_opname(first)));

	if (!finds(name, first, linitial(lefts), linitial(rights)))
		name = lcons(makeString(get_namespace_name(GetSysCacheOid1(OPEROID, Anum_pg_operator_oprnamespace, ObjectIdGetDatum(first)))), name);
	foreach_oid(operator, operators)
	{
		if (!finds(name, operator, list_nth(lefts, foreach_current_index(operator)), list_nth(rights, foreach_current_index(operator))))
			return false;
	}
	return true;
}

static bool
loses_operator(Node *node)
{
	List	   *tests = NIL;

	switch (nodeTag(node))
	{
		case T_DistinctExpr:
		case T_NullIfExpr:
			return !is_found_by_name((OpExpr *) node, true);
		case T_CaseExpr:
			foreach_node(CaseWhen, when, ((CaseExpr *) node)->arg != NULL ? ((CaseExpr *) node)->args : NIL)
				tests = lappend(tests, when->expr);
			return !are_found_by_name(tests);
		case T_JoinExpr:
			return ((JoinExpr *) node)->usingClause != NIL && !are_found_by_name(make_ands_implicit((Expr *) ((JoinExpr *) node)->quals));
		case T_RowCompareExpr:
			return !are_found_by_first(((RowCompareExpr *) node)->opnos, ((RowCompareExpr *) node)->largs, ((RowCompareExpr *) node)->rargs);
		case T_SubLink:
			{
				Node	   *test = ((SubLink *) node)->testexpr;
				List	   *operators = NIL;
				List	   *sides[2] = {NIL, NIL};

				if (test == NULL || !IsA(test, BoolExpr))
					return test != NULL && IsA(test, RowCompareExpr) && loses_operator(test);
				foreach_node(OpExpr, column, ((BoolExpr *) test)->args)
				{
					operators = lappend_oid(operators, column->opno);
					sides[0] = lappend(sides[0], linitial(column->args));
					sides[1] = lappend(sides[1], lsecond(column->args));
				}
				return !are_found_by_first(operators, sides[0], sides[1]);
			}
		default:
			return false;
	}
}

/* Would the text of this query or expression mean other operators? */
bool
shard_text_loses_operators(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, shard_text_loses_operators, context, 0);
	return loses_operator(node) || expression_tree_walker(node, shard_text_loses_operators, context);
}

static Expr *
make_test(Oid operator, Node *left, Node *right, Oid collation)
{
	Expr	   *test = make_opclause(operator, BOOLOID, false, copyObject((Expr *) left), copyObject((Expr *) right), InvalidOid, collation);

	set_opfuncid((OpExpr *) test);
	return test;
}

static Expr *
make_choice(Expr *test, Expr *result, Expr *otherwise)
{
	CaseExpr   *choice = makeNode(CaseExpr);
	CaseWhen   *when = makeNode(CaseWhen);

	when->expr = test;
	when->result = result;
	choice->casetype = exprType((Node *) otherwise);
	choice->casecollid = exprCollation((Node *) otherwise);
	choice->args = list_make1(when);
	choice->defresult = otherwise;
	return (Expr *) choice;
}

static Expr *
make_either(List *values, NullTestType kind)
{
	List	   *tests = NIL;

	foreach_ptr(Expr, value, values)
	{
		NullTest   *test = makeNode(NullTest);

		test->arg = copyObject(value);
		test->nulltesttype = kind;
		tests = lappend(tests, test);
	}
	return make_orclause(tests);
}

/* The operand of a CASE stands below the implicit casts of its test's left side. */
static Node *
with_operand(Node *node, Node *operand)
{
	if (node == NULL)
		return NULL;
	return IsA(node, CaseTestExpr) ? copyObject(operand) : expression_tree_mutator(node, with_operand, operand);
}

/* The first columns that differ decide.  Returns NULL if a column has no equality. */
static Expr *
compare_from(RowCompareExpr *rows, int column)
{
	Node	   *left = list_nth(rows->largs, column);
	Node	   *right = list_nth(rows->rargs, column);
	Oid			operator = list_nth_oid(rows->opnos, column);
	Oid			collation = list_nth_oid(rows->inputcollids, column);
	Oid			types[2];
	Oid			equality;
	Expr	   *rest;

	if (column + 1 == list_length(rows->opnos))
		return make_test(operator, left, right, collation);
	op_input_types(operator, &types[0], &types[1]);
	equality = get_opfamily_member(list_nth_oid(rows->opfamilies, column), types[0], types[1], BTEqualStrategyNumber);
	rest = OidIsValid(equality) ? compare_from(rows, column + 1) : NULL;
	return rest == NULL ? NULL : make_choice(make_test(equality, left, right, collation), rest, make_test(operator, left, right, collation));
}

/* Returns NULL if the node has no other form.  Each form has its operands twice, so they must not be volatile. */
static Expr *
other_form(Node *node)
{
	OpExpr	   *test = (OpExpr *) node;
	CaseExpr   *choice = (CaseExpr *) node;
	Node	   *operands = IsA(node, CaseExpr) ? (Node *) choice->arg : node;

	if (IsA(node, SubLink) || contain_volatile_functions(operands) || expression_returns_set(operands))
		return NULL;
	if (IsA(node, RowCompareExpr))
		return compare_from((RowCompareExpr *) node, 0);
	if (IsA(node, DistinctExpr))
		return make_choice(make_either(test->args, IS_NULL), make_either(test->args, IS_NOT_NULL),
						   make_notclause(make_test(test->opno, linitial(test->args), lsecond(test->args), test->inputcollid)));
	if (IsA(node, NullIfExpr))
		return make_choice(make_test(test->opno, linitial(test->args), lsecond(test->args), test->inputcollid),
						   (Expr *) makeNullConst(exprType(node), exprTypmod(node), exprCollation(node)), linitial(test->args));
	foreach_node(CaseWhen, when, choice->args)
	{
		if (!IsA(when->expr, OpExpr) || IsA(linitial(((OpExpr *) when->expr)->args), ArrayCoerceExpr))
			return NULL;
		linitial(((OpExpr *) when->expr)->args) = with_operand(linitial(((OpExpr *) when->expr)->args), operands);
	}
	choice->arg = NULL;
	return (Expr *) choice;
}

/*
 * Joins with ON instead of USING
 *
 * Such a join merges no columns.  So the whole query must name the columns of the joined
 * tables themselves, and then its joins need no names of their own.
 */

typedef struct Unmerging
{
	Query	   *query;
	int			depth;			/* of the present subquery below that one */
	bool		is_impossible;
} Unmerging;

static bool
has_join_that_loses(Node *node, void *context)
{
	return node != NULL && ((IsA(node, JoinExpr) && loses_operator(node)) || expression_tree_walker(node, has_join_that_loses, context));
}

static Node *
without_join_columns(Node *node, Unmerging *unmerging)
{
	Var		   *var = (Var *) node;
	RangeTblEntry *entry;

	if (node != NULL && IsA(node, Query))
	{
		unmerging->depth++;
		node = (Node *) query_tree_mutator((Query *) node, without_join_columns, unmerging, 0);
		unmerging->depth--;
		return node;
	}
	if (node == NULL || !IsA(node, Var) || var->varlevelsup != unmerging->depth)
		return expression_tree_mutator(node, without_join_columns, unmerging);
	entry = rt_fetch(var->varno, unmerging->query->rtable);
	if (entry->rtekind == RTE_JOIN && var->varattno > 0)
	{
		node = copyObject((Node *) list_nth(entry->joinaliasvars, var->varattno - 1));
		IncrementVarSublevelsUp(node, unmerging->depth, 0);
		return without_join_columns(node, unmerging);
	}
	unmerging->is_impossible |= entry->rtekind == RTE_JOIN;
	var = copyObject(var);
	var->varnosyn = var->varno;
	var->varattnosyn = var->varattno;
	return (Node *) var;
}

/* Gives the join all columns of one of its sides, and returns their numbers there. */
static List *
add_side(Query *query, RangeTblEntry *join, Node *side)
{
	int			index = IsA(side, JoinExpr) ? ((JoinExpr *) side)->rtindex : castNode(RangeTblRef, side)->rtindex;
	List	   *numbers = NIL;

	foreach_node(String, name, rt_fetch(index, query->rtable)->eref->colnames)
	{
		numbers = lappend_int(numbers, foreach_current_index(name) + 1);
		join->eref->colnames = lappend(join->eref->colnames, name);
		join->joinaliasvars = lappend(join->joinaliasvars, NULL);
	}
	return numbers;
}

static void
unmerge_join(Query *query, Node *node)
{
	JoinExpr   *join = (JoinExpr *) node;
	RangeTblEntry *entry;

	if (!IsA(node, JoinExpr))
		return;
	unmerge_join(query, join->larg);
	unmerge_join(query, join->rarg);
	entry = rt_fetch(join->rtindex, query->rtable);
	join->isNatural = false;
	join->usingClause = entry->joinaliasvars = NIL;
	join->alias = join->join_using_alias = entry->alias = entry->join_using_alias = NULL;
	entry->eref = makeAlias(entry->eref->aliasname, NIL);
	entry->joinmergedcols = 0;
	entry->joinleftcols = add_side(query, entry, join->larg);
	entry->joinrightcols = add_side(query, entry, join->rarg);
}

/* False: the query uses the whole row of a join, which has no other form. */
static bool
unmerge_joins(Query *query)
{
	Unmerging	unmerging = {query};

	(void) query_tree_mutator(query, without_join_columns, &unmerging, QTW_DONT_COPY_QUERY | QTW_IGNORE_JOINALIASES);
	foreach_ptr(Node, item, query->jointree->fromlist)
		unmerge_join(query, item);
	return !unmerging.is_impossible;
}

static Node *
name_operators(Node *node, bool *is_impossible)
{
	Expr	   *other;

	if (node == NULL)
		return NULL;
	if (IsA(node, Query) && has_join_that_loses((Node *) ((Query *) node)->jointree, NULL))
		*is_impossible |= !unmerge_joins((Query *) node);
	if (IsA(node, Query))
		return (Node *) query_tree_mutator((Query *) node, name_operators, is_impossible, QTW_DONT_COPY_QUERY);
	*is_impossible |= IsA(node, SubLink) && loses_operator(node);
	if (*is_impossible)
		return node;
	node = expression_tree_mutator(node, name_operators, is_impossible);
	if (!loses_operator(node))
		return node;
	other = other_form(node);
	*is_impossible |= other == NULL;
	return other != NULL ? (Node *) other : node;
}

/* Returns a tree whose text means the same operators, or NULL if there is none.  Queries are changed in place. */
Node *
shard_name_operators(Node *node)
{
	bool		is_impossible = false;

	if (shard_text_loses_operators(node, NULL))
		node = name_operators(node, &is_impossible);
	return is_impossible ? NULL : node;
}

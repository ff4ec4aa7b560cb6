/*-------------------------------------------------------------------------
 *
 * locks.c
 *	  Make a piece of each query that locks rows of a sharded table.
 *
 * A row is locked on its own shard, and only that shard can check the query's
 * conditions again if the row has changed.  So the piece has the whole FROM and
 * WHERE of the query.  If those need rows of other shards, every shard first
 * gets them as shared rows, as for a write (rounds.c).
 *
 * The piece's first columns are the sort keys.  Without LIMIT each shard locks
 * all its rows at once.  With LIMIT the shards take turns (executor/locks.c),
 * and lock exactly the rows that one server would.  In both cases the rest only
 * sorts the locked rows, skips those of OFFSET, and computes the result columns
 * that the shards can't.
 *
 * A piece runs to its end before anything reads its rows, whereas PostgreSQL
 * locks only the rows that the outer query asks for.  So we refuse the forms
 * whose purpose is to leave some of those rows unread.  The exception is a cursor
 * that only passes the locked rows on, whose piece locks them as they are fetched.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_collation.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/tlist.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteManip.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"

/* The result columns of a piece, while they are collected */
typedef struct Columns
{
	List	   *keys;
	List	   *values;
	int			depth;			/* of the Vars that are being looked at */
} Columns;

/* Does this level lock rows of a sharded table?  Its clause also applies to the views and subqueries in its FROM. */
bool
shard_locks_sharded_rows(Query *query)
{
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		RangeTblEntry *entry = rt_fetch(mark->rti, query->rtable);

		if (entry->rtekind == RTE_SUBQUERY ? shard_locks_sharded_rows(entry->subquery) :
			shard_rows_of(entry->relid).kind == ROWS_SHARDED)
			return true;
	}
	return false;
}

/* The same for any level in the node */
bool
shard_has_sharded_locks(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, shard_has_sharded_locks, context);
	return shard_locks_sharded_rows((Query *) node) || query_tree_walker((Query *) node, shard_has_sharded_locks, context, 0);
}

/*
 * The whole statement
 */

/* Will the planner merge this subquery into the outer one?  See is_simple_subquery() in prepjointree.c. */
static bool
is_merged(RangeTblEntry *entry)
{
	Query	   *query = entry->subquery;

	return !query->hasForUpdate && !entry->security_barrier && query->sortClause == NIL && query->cteList == NIL &&
		query->limitCount == NULL && query->limitOffset == NULL && !contain_volatile_functions((Node *) query->targetList);
}

/* A subquery that isn't merged locks its rows itself, as if the clause were written in it. */
static bool
move_clauses_down(Node *node, void *context)
{
	Query	   *query = (Query *) node;

	if (!IsA(node, Query))
		return false;
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		RangeTblEntry *entry = rt_fetch(mark->rti, query->rtable);

		if (entry->rtekind == RTE_SUBQUERY && !is_merged(entry) && shard_locks_sharded_rows(entry->subquery))
		{
			entry->subquery->hasForUpdate = true;
			query->rowMarks = foreach_delete_current(query->rowMarks, mark);
		}
	}
	return false;
}

static bool
has_own_locks(Query *query)
{
	return query->hasForUpdate && shard_locks_sharded_rows(query);
}

/* "queries": the entry's query and those around it, the innermost first.  They become the same for the result. */
static Query *
source_of(RangeTblEntry *entry, List **queries)
{
	Query	   *source = entry->rtekind == RTE_SUBQUERY ? entry->subquery : NULL;

	if (entry->rtekind == RTE_CTE && !entry->self_reference)
	{
		*queries = list_copy_tail(*queries, entry->ctelevelsup);
		foreach_node(CommonTableExpr, cte, linitial_node(Query, *queries)->cteList)
			source = strcmp(cte->ctename, entry->ctename) == 0 ? (Query *) cte->ctequery : source;
	}
	*queries = lcons(source, list_copy(*queries));
	return source;
}

/* The query "cut" stops after some rows.  The first of "queries" is that query, or one from which it reads. */
static void
check_sources_of_cut(Query *cut, List *queries)
{
	Query	   *query = linitial(queries);

	check_stack_depth();
	CHECK_FOR_INTERRUPTS();
	if (query->commandType != CMD_SELECT || query->hasAggs || query->groupClause != NIL)
		return;
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		List	   *inner = queries;
		Query	   *source = source_of(entry, &inner);

		if (source == NULL)
			continue;
		if (!has_own_locks(source))
			check_sources_of_cut(cut, inner);
		else if (source->limitCount == NULL ||
				 (cut->sortClause == NIL && (list_length(cut->rtable) > 1 || !equal(cut->limitCount, source->limitCount))))
			shard_cannot_split("LIMIT or EXISTS outside of the subquery that locks the rows",
							   "Put ORDER BY and LIMIT into the query that has FOR UPDATE or FOR SHARE. Otherwise it would lock rows that nothing reads.");
	}
}

/* PostgreSQL would apply such a condition before it locks.  It doesn't do so across a LIMIT, or in a WITH query. */
static void
check_outer_conditions(Query *query)
{
	List	   *members = NIL;
	List	   *conditions = NIL;

	shard_flatten_joins((Node *) query->jointree, &members, &conditions);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		Bitmapset  *own = bms_make_singleton(foreach_current_index(entry) + 1);

		if (entry->rtekind != RTE_SUBQUERY || !has_own_locks(entry->subquery) ||
			entry->subquery->limitCount != NULL || entry->subquery->limitOffset != NULL)
			continue;
		foreach_ptr(Node, condition, list_concat(shard_implied_conditions(conditions, conditions), conditions))
		{
			if (bms_equal(pull_varnos(NULL, condition), own))
				shard_cannot_split("a condition outside of the subquery that locks the rows",
								   "Put it into the query that has FOR UPDATE or FOR SHARE. Otherwise that would also lock the rows which fail it.");
		}
	}
}

/* The parts of COALESCE and CASE that are computed only if an earlier part says so */
static Node *
optional_parts_of(Node *node)
{
	CaseExpr   *choice = (CaseExpr *) node;
	List	   *parts = NIL;

	if (IsA(node, CoalesceExpr))
		return (Node *) list_copy_tail(((CoalesceExpr *) node)->args, 1);
	if (!IsA(node, CaseExpr))
		return NULL;
	/* PostgreSQL's walker knows a CaseWhen only as a part of its CASE. */
	foreach_node(CaseWhen, branch, choice->args)
		parts = lappend(lappend(parts, branch->expr), branch->result);
	return (Node *) lappend(list_delete_first(parts), choice->defresult);
}

/* The context: the queries around the node, the innermost first */
static bool
check_all_are_read(Node *node, List *queries)
{
	Query	   *query = (Query *) node;

	if (node == NULL)
		return false;
	if (shard_has_sharded_locks(optional_parts_of(node), NULL))
		shard_cannot_split("a subquery that locks rows in a branch of CASE or COALESCE",
						   "Run it as a statement of its own. Otherwise it would lock its rows also when another branch is taken.");
	if (IsA(node, SubLink) && ((SubLink *) node)->subLinkType == EXISTS_SUBLINK)
		check_sources_of_cut((Query *) ((SubLink *) node)->subselect, lcons(((SubLink *) node)->subselect, list_copy(queries)));
	if (!IsA(node, Query))
		return expression_tree_walker(node, check_all_are_read, queries);
	queries = lcons(query, list_copy(queries));
	if (query->limitCount != NULL)
		check_sources_of_cut(query, queries);
	check_outer_conditions(query);
	return query_tree_walker(query, check_all_are_read, queries, 0);
}

/* Must be called before anything of the statement is cut. */
void
shard_prepare_locks(Query *statement)
{
	if (!shard_has_sharded_locks((Node *) statement, NULL))
		return;
	(void) contains_node(statement, move_clauses_down, NULL);
	(void) check_all_are_read((Node *) statement, NIL);
}

/*
 * One query
 */

/* Each shard can take a shared lock on its own copy of a reference table.  Any other row has its one place elsewhere. */
static void
check_locked_tables(Query *query)
{
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		RangeTblEntry *entry = rt_fetch(mark->rti, query->rtable);
		RowsKind	kind = shard_rows_of(entry->relid).kind;

		if (entry->rtekind == RTE_SUBQUERY)
			check_locked_tables(entry->subquery);
		else if (kind != ROWS_SHARDED && (kind != ROWS_REFERENCE || mark->strength >= LCS_FORNOKEYUPDATE))
			shard_cannot_split(psprintf("locking rows of a sharded table together with those of \"%s\"", get_rel_name(entry->relid)),
							   "Lock only the sharded table, with FOR UPDATE OF. Lock the other table in a statement of its own.");
	}
}

/* All locked rows that make one row of the result must be on one shard. */
static void
check_locked_join(Query *query)
{
	Level		level = {.query = query};
	List	   *members = NIL;
	List	   *conditions = NIL;

	shard_flatten_joins((Node *) query->jointree, &members, &conditions);
	members = NIL;
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		if (rt_fetch(mark->rti, query->rtable)->rtekind == RTE_SUBQUERY)
			shard_cannot_split("locking through a view or subquery, in a query that also needs rows of other shards,",
							   "Name the table itself in FROM.");
		members = list_concat(members, shard_from_one(mark->rti)->fromlist);
	}
	if (shard_place_of_join(&level, members, conditions).share != SHARE_PART)
		shard_cannot_split("locking rows of several tables that are not joined on their keys",
						   "Join them on their keys, or lock only one of them, with FOR UPDATE OF.");
}

static bool
check_function(Oid function, void *context)
{
	Level		level = {.allows_random = true, .is_locking = true};

	if (!shard_can_call(&level, function))
		shard_cannot_split(psprintf("choosing the rows to lock by %s()", get_func_name(function)),
						   "Each shard would call it by itself, also for rows that it doesn't lock. Compute the value first, or call the function in the result columns.");
	return false;
}

static bool
check_functions(Node *node, Splitter *splitter)
{
	if (node == NULL || shard_is_policy(splitter, node))
		return false;
	if (IsA(node, Query))
	{
		shard_note_policies(splitter, (Query *) node);
		return query_tree_walker((Query *) node, check_functions, splitter, 0);
	}
	if (IsA(node, Param) && shard_is_object_id(exprType(node)))
		shard_cannot_split("choosing the rows to lock by the OID of an object", "Each shard has its own OIDs. Compare names instead.");
	return check_functions_in_node(node, check_function, NULL) || expression_tree_walker(node, check_functions, splitter);
}

static TargetEntry *
new_column(Columns *columns, Expr *expression)
{
	if (!shard_can_travel(exprType((Node *) expression)))
		shard_cannot_split("a value of type record in a query that locks rows", "Cast it to a named type, or give its fields.");
	return makeTargetEntry(copyObject(expression), list_length(columns->keys) + list_length(columns->values) + 1, NULL, false);
}

/* The piece delivers this value.  Gives the column that has it in the rest. */
static Var *
value_column(Columns *columns, Expr *expression)
{
	TargetEntry *column = contain_volatile_functions((Node *) expression) ? NULL : tlist_member(expression, columns->values);

	if (column == NULL)
	{
		column = new_column(columns, expression);
		columns->values = lappend(columns->values, column);
	}
	return makeVarFromTargetEntry(1, column);
}

static Node *
use_value_columns(Node *node, Columns *columns)
{
	if (node == NULL)
		return NULL;
	if (IsA(node, Var) && ((Var *) node)->varlevelsup == columns->depth)
	{
		Var		   *var = copyObject((Var *) node);

		var->varlevelsup = 0;
		var = value_column(columns, (Expr *) var);
		var->varlevelsup = columns->depth;
		return (Node *) var;
	}
	if (!IsA(node, Query))
		return expression_tree_mutator(node, use_value_columns, columns);
	columns->depth++;
	node = (Node *) query_tree_mutator((Query *) node, use_value_columns, columns, 0);
	columns->depth--;
	return node;
}

/* The piece gets one key for each clause of ORDER BY. */
static void
add_keys(Query *own, Columns *columns)
{
	foreach_node(SortGroupClause, clause, own->sortClause)
	{
		TargetEntry *key = new_column(columns, get_sortgroupclause_tle(clause, own->targetList)->expr);

		key->ressortgroupref = clause->tleSortGroupRef = key->resno;
		columns->keys = lappend(columns->keys, key);
	}
	own->targetList = columns->keys;
}

/*
 * The result columns of the rest.  A shard computes a column also for candidates
 * that it never locks, so the rest gets every one that may have an effect.
 * "level" is NULL if the piece is to deliver only the columns of its tables.
 *
 * A sort key is delivered twice if it is in the result: after a wait the result
 * has the row's new value, but as in PostgreSQL the row keeps its position.
 */
static List *
targets_of_rest(Query *query, Level *level, Columns *columns)
{
	List	   *targets = NIL;

	foreach_node(TargetEntry, target, query->targetList)
	{
		TargetEntry *own = flatCopyTargetEntry(target);
		SortGroupClause *clause = get_sortgroupref_clause_noerr(target->ressortgroupref, query->sortClause);

		if (target->resjunk)
			continue;
		own->ressortgroupref = 0;
		if (clause != NULL && contain_volatile_functions((Node *) target->expr))
			own->expr = (Expr *) makeVarFromTargetEntry(1, tlist_member(target->expr, columns->keys));
		else if (level != NULL && shard_can_travel(exprType((Node *) target->expr)) && shard_can_compute(level, (Node *) target->expr))
			own->expr = (Expr *) value_column(columns, target->expr);
		else
			own->expr = (Expr *) use_value_columns((Node *) target->expr, columns);
		targets = lappend(targets, own);
	}
	foreach_node(TargetEntry, key, columns->keys)
	{
		targets = lappend(targets, makeTargetEntry((Expr *) makeVarFromTargetEntry(1, key), list_length(targets) + 1, NULL, true));
		llast_node(TargetEntry, targets)->ressortgroupref = key->ressortgroupref;
	}
	return targets;
}

static void
check_query(Splitter *splitter, Query *query)
{
	if (splitter->one_round)
		shard_cannot_split("this use of FOR UPDATE or FOR SHARE in a function", "Send the statement by itself.");
	if (shard_depends_on_outer(query))
		shard_cannot_split("locking rows in a subquery that depends on the outer query",
						   "Such a subquery refers to an outer row or to an outer WITH query. Write it as a join with FOR UPDATE OF, or name one key.");
	if (query->hasModifyingCTE)
		shard_cannot_split("locking rows of a sharded table after a write of another kind of table in WITH",
						   "Write that table in a statement of its own.");
	if (contain_volatile_functions(query->limitOffset))
		shard_cannot_split("a volatile OFFSET in a query that locks rows", "Compute the number first.");
}

/* The query has a locking clause.  It becomes one that reads the staged rows that were locked. */
void
shard_split_locks(Splitter *splitter, Query *query)
{
	Query	   *own = copyObject(query);
	Level		level = {.query = own, .allows_random = true, .is_locking = true};
	Columns		columns = {NIL};
	bool		is_cut = false;
	bool		is_whole;
	List	   *computed;		/* what the rest computes */
	List	   *targets;
	Piece	   *piece;

	check_query(splitter, query);
	/* Each shard would run it, but the rows of other tables must be locked once. */
	if (!shard_locks_sharded_rows(query))
	{
		(void) shard_share_query(splitter, query);
		return;
	}
	check_locked_tables(query);
	add_keys(own, &columns);
	is_whole = shard_place_below_cut(&level, &is_cut).share == SHARE_PART;
	level.allows_random = level.is_locking = false;
	targets = targets_of_rest(query, is_whole ? &level : NULL, &columns);
	computed = list_make2(targets, query->limitOffset);
	if (query->cteList != NIL && checkExprHasSubLink((Node *) computed))
		shard_cannot_split("a subquery in the result columns or the OFFSET of a locking query that has WITH",
						   "Move the locking query into a subquery.");
	if (splitter->on_each && (contain_mutable_functions((Node *) computed) || checkExprHasSubLink((Node *) computed)))
	{
		(void) shard_share_query(splitter, query);
		return;
	}

	own->targetList = list_concat_copy(columns.keys, columns.values);
	own->canSetTag = true;
	if (own->limitCount == NULL)
		own->limitOffset = NULL;
	if (!is_whole)
	{
		check_locked_join(own);
		shard_share_sources(splitter, own);
		(void) check_functions((Node *) own, splitter);
	}
	piece = shard_add_piece(splitter, own);
	piece->takes_turns = own->limitCount != NULL;
	foreach_node(TargetEntry, column, own->targetList)
		(void) shard_staged_column(piece, 1, column);

	*query = (Query) {
		.type = T_Query, .commandType = CMD_SELECT, .querySource = query->querySource, .queryId = query->queryId,
		.canSetTag = query->canSetTag, .hasSubLinks = query->hasSubLinks,
		.rtable = list_make1(piece->staged), .jointree = shard_from_one(1), .targetList = targets,
		.sortClause = copyObject(own->sortClause), .limitOffset = query->limitOffset, .limitOption = LIMIT_OPTION_COUNT,
		.stmt_location = query->stmt_location, .stmt_len = query->stmt_len
	};
	(void) query_tree_walker(query, shard_split_subqueries, splitter, 0);
}

/*
 * Cursors
 */

/* Returns the piece from which the query reads all its rows, if that locks rows for the gatherer alone. */
static Piece *
locking_piece_of(Query *query, List *pieces)
{
	int			number = list_length(query->rtable) == 1 ? shard_piece_number(linitial(query->rtable)) : -1;
	Piece	   *piece = number >= 0 ? list_nth(pieces, number) : NULL;

	return piece != NULL && piece->query->rowMarks != NIL && !piece->is_shared ? piece : NULL;
}

/* Does the query make at most one row of each row of its only source, without reading ahead or stopping early? */
static bool
passes_rows_on(Query *query)
{
	return query != NULL && list_length(query->rtable) == 1 && !query->hasAggs && !query->hasWindowFuncs && !query->hasTargetSRFs &&
		query->groupClause == NIL && query->groupingSets == NIL && query->havingQual == NULL && query->distinctClause == NIL &&
		query->sortClause == NIL && query->limitCount == NULL;
}

/* If a cursor's rest only passes the rows of a locking piece on, that piece will lock them as they are fetched. */
void
shard_lock_late(Query *rest, List *pieces)
{
	List	   *queries = list_make1(rest);
	Query	   *query = rest;
	Piece	   *piece = NULL;

	while (query != NULL && (piece = locking_piece_of(query, pieces)) == NULL)
		query = passes_rows_on(query) ? source_of(linitial(query->rtable), &queries) : NULL;
	if (piece == NULL)
		return;
	piece->takes_turns = piece->locks_late = true;
	/* The rows come in their order, and a sort would ask for all of them. */
	query->sortClause = NIL;
	query->limitOption = LIMIT_OPTION_COUNT;
}

typedef struct Skipping
{
	List	   *pieces;
	Oid			function;
} Skipping;

/*
 * Moves the query's scan, sort and result columns into a subquery, and returns the column that has "number"
 * there.  PostgreSQL also computes a row's columns before it locks or skips the row.  The subquery's
 * OFFSET keeps the planner from moving our condition into it.
 */
static Var *
move_into_subquery(Query *query, TargetEntry *number)
{
	RangeTblEntry *entry = makeNode(RangeTblEntry);
	Query	   *inner = makeNode(Query);

	inner->commandType = CMD_SELECT;
	inner->hasSubLinks = query->hasSubLinks;
	inner->rtable = query->rtable;
	inner->jointree = query->jointree;
	inner->sortClause = copyObject(query->sortClause);
	inner->limitOffset = (Node *) shard_make_bigint(0);
	inner->targetList = lappend(copyObject(query->targetList),
								makeTargetEntry((Expr *) makeVarFromTargetEntry(1, number), list_length(query->targetList) + 1, NULL, false));
	entry->rtekind = RTE_SUBQUERY;
	entry->subquery = inner;
	entry->eref = makeAlias("locked", NIL);
	entry->inFromCl = true;
	foreach_node(TargetEntry, column, inner->targetList)
	{
		column->resjunk = false;
		entry->eref->colnames = lappend(entry->eref->colnames, makeString(psprintf("column%d", column->resno)));
	}
	foreach_node(TargetEntry, target, query->targetList)
		target->expr = (Expr *) makeVarFromTargetEntry(1, target);
	query->rtable = list_make1(entry);
	query->jointree = shard_from_one(1);
	return makeVarFromTargetEntry(1, llast(inner->targetList));
}

/* What has become of a locking query reads nothing but its piece. */
static bool
skip_changed_rows(Node *node, Skipping *skipping)
{
	Query	   *query = (Query *) node;
	Piece	   *piece;
	Var		   *row_number;

	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, skip_changed_rows, skipping);
	(void) query_tree_walker(query, skip_changed_rows, skipping, 0);
	piece = locking_piece_of(query, skipping->pieces);
	if (piece == NULL || piece->locks_late)
		return false;
	if (!piece->numbers_rows)
	{
		TargetEntry *column = makeTargetEntry((Expr *) makeNullConst(TEXTOID, -1, DEFAULT_COLLATION_OID),
											  list_length(piece->query->targetList) + 1, NULL, false);

		piece->query->targetList = lappend(piece->query->targetList, column);
		(void) shard_staged_column(piece, 1, column);
		piece->numbers_rows = true;
	}
	query->rtable = list_make1(copyObject(piece->staged));
	row_number = move_into_subquery(query, llast(piece->query->targetList));
	query->jointree->quals = (Node *)
		makeFuncExpr(skipping->function, BOOLOID,
					 list_make2(row_number, makeBoolConst(piece->takes_turns, false)),
					 InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	return false;
}

/* Makes a cursor's rest check each row that was locked in advance when it gets there, see executor/changed_rows.c. */
void
shard_skip_changed_rows(Query *rest, List *pieces)
{
	Oid			function = shard_own_function("is_unchanged", (Oid[]) {TEXTOID, BOOLOID}, 2);

	/* Only a gateway can answer the function's question. */
	if (shard_gateway_has_numbers())
		(void) skip_changed_rows((Node *) rest, &(Skipping) {pieces, function});
}

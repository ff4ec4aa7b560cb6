/*-------------------------------------------------------------------------
 *
 * split.c
 *	  Cut a query into pieces that each shard answers by itself, and the rest.
 *
 * Every shard does this with the same statement and the same definitions, and
 * must find the same pieces.  So nothing here may depend on statistics, or on
 * the ids of objects.  A piece is a Query, never a text: it keeps the rights of
 * a view's owner, row security, and the exact types of its constants.
 *
 * For each level of the query, from the outside, the first that fits:
 *
 *	1. All of it is a piece.  The rest repeats its DISTINCT, ORDER BY and LIMIT.
 *	2. Its FROM and WHERE are a piece, which may also begin its aggregates, or
 *	   keep only the first rows.
 *	3. Each set of tables that are joined on their keys is a piece, with the
 *	   conditions that concern only them.
 *
 * A level that locks rows of a sharded table is always one piece (locks.c).
 *
 * With "quorate.push_down" off each table is a piece, without any condition.
 * In the rest, a named tuplestore takes the place of each piece.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "catalog/namespace.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/prep.h"
#include "optimizer/tlist.h"
#include "parser/parse_relation.h"
#include "parser/parsetree.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "varatt.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

/* Raise it when the same query gets other pieces: during an upgrade, shards run different code. */
#define SPLIT_VERSION	2

/* A piece that stands for some relations of one level */
typedef struct Cut
{
	Piece	   *piece;
	Bitmapset  *replaced;		/* with their joins */
	int			relation;		/* of its staged rows */
	Level		level;
	Place		place;
} Cut;

/* The work on one level's FROM */
typedef struct Cutter
{
	Splitter   *splitter;
	Query	   *query;
	Bitmapset  *bound;			/* subqueries with records that can't travel */
	Bitmapset  *locked;			/* tables that stay, because each shard locks its own rows of them */
	List	   *cuts;
	List	   *taken;			/* the conditions that pieces apply */
	int			depth;			/* of the Vars that are being looked at */
} Cutter;

static Node *cut_tree(Cutter *cutter, Node *tree, List *inherited);

void
shard_cannot_split(const char *what, const char *hint)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("%s is not supported in a statement over several shards", what),
			 errhint("%s", hint)));
}

/*
 * Preparing
 */

static Node *
without_join_vars(Node *node, Query *query)
{
	return node == NULL ? NULL : flatten_join_alias_vars(NULL, query, node);
}

/* Joins can be taken apart only if nothing refers to their own columns. */
static bool
remove_join_vars(Node *node, void *context)
{
	Query	   *query = (Query *) node;
	bool		has_joins = false;

	if (!IsA(node, Query))
		return false;
	foreach_node(RangeTblEntry, entry, query->rtable)
		has_joins |= entry->rtekind == RTE_JOIN;
	if (has_joins)
		(void) query_tree_mutator(query, without_join_vars, query, QTW_DONT_COPY_QUERY | QTW_IGNORE_JOINALIASES);
	foreach_node(RangeTblEntry, entry, query->rtable)
		entry->joinaliasvars = NIL;
	return false;
}

/*
 * Pieces
 */

RangeTblEntry *
shard_unused_entry(void)
{
	RangeTblEntry *entry = makeNode(RangeTblEntry);

	entry->rtekind = RTE_RESULT;
	entry->eref = makeAlias("unused", NIL);
	return entry;
}

static bool
find_table(Node *node, const char **name)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;

	if (!IsA(node, RangeTblEntry) || entry->rtekind != RTE_RELATION || shard_rows_of(entry->relid).kind == ROWS_REFERENCE)
		return false;
	*name = get_rel_name(entry->relid);
	return true;
}

Piece *
shard_add_piece(Splitter *splitter, Query *query)
{
	Piece	   *piece = palloc0_object(Piece);

	splitter->pieces = lappend(splitter->pieces, piece);
	piece->query = query;
	piece->is_shared = splitter->on_each;
	(void) contains_node(query, find_table, &piece->table);
	piece->staged = makeNode(RangeTblEntry);
	piece->staged->rtekind = RTE_NAMEDTUPLESTORE;
	piece->staged->enrname = psprintf("%s%d", piece->is_shared ? SHARED_NAME : "piece", list_length(splitter->pieces));
	piece->staged->eref = makeAlias(piece->staged->enrname, NIL);
	piece->staged->inFromCl = true;
	return piece;
}

/* Of the piece whose staged rows these are, from 0.  Else -1, also for a trigger's transition table. */
int
shard_piece_number(RangeTblEntry *entry)
{
	if (entry->rtekind != RTE_NAMEDTUPLESTORE || entry->enrtuples == STAND_IN_ROWS || OidIsValid(entry->relid))
		return -1;
	return atoi(strpbrk(entry->enrname, "123456789")) - 1;
}

Var *
shard_staged_column(Piece *piece, int relation, TargetEntry *target)
{
	RangeTblEntry *staged = piece->staged;
	Var		   *column = makeVarFromTargetEntry(relation, target);

	if (target->resno > list_length(staged->coltypes))
	{
		staged->eref->colnames = lappend(staged->eref->colnames,
										 makeString(target->resname ? target->resname : psprintf("column%d", target->resno)));
		staged->coltypes = lappend_oid(staged->coltypes, column->vartype);
		staged->coltypmods = lappend_int(staged->coltypmods, column->vartypmod);
		staged->colcollations = lappend_oid(staged->colcollations, column->varcollid);
	}
	return column;
}

/* The piece delivers this value.  Gives the column that has it in the rest. */
Var *
shard_piece_column(Piece *piece, int relation, Expr *expression)
{
	Query	   *query = piece->query;
	TargetEntry *target = tlist_member(expression, query->targetList);
	Var		   *var = (Var *) expression;

	if (target == NULL)
	{
		target = makeTargetEntry(copyObject(expression), list_length(query->targetList) + 1, NULL, false);
		if (IsA(var, Var) && var->varattno > 0)
			target->resname = get_rte_attribute_name(rt_fetch(var->varno, query->rtable), var->varattno);
		query->targetList = lappend(query->targetList, target);
	}
	return shard_staged_column(piece, relation, target);
}

/* LEAST and GREATEST leave nulls out. */
static Node *
bounded(MinMaxOp op, Node *value, int64 bound)
{
	MinMaxExpr *result = makeNode(MinMaxExpr);

	result->minmaxtype = INT8OID;
	result->op = op;
	result->args = list_make2(copyObject(value), shard_make_bigint(bound));
	result->location = -1;
	return (Node *) result;
}

/* Any shard may have all the rows that OFFSET skips.  The rest says what is wrong with a number. */
static void
limit_piece(Query *piece, Query *query)
{
	const int64 most = PG_INT64_MAX / 2;

	piece->limitOption = query->limitOption;
	piece->limitOffset = NULL;
	piece->limitCount = copyObject(query->limitCount);
	if (query->limitCount != NULL && query->limitOffset != NULL)
		piece->limitCount = (Node *)
			makeFuncExpr(F_INT8PL, INT8OID,
						 list_make2(bounded(IS_LEAST, query->limitCount, most),
									bounded(IS_LEAST, bounded(IS_GREATEST, query->limitOffset, 0), most)),
						 InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
}

FromExpr *
shard_from_one(int relation)
{
	RangeTblRef *reference = makeNode(RangeTblRef);

	reference->rtindex = relation;
	return makeFromExpr(list_make1(reference), NULL);
}

/* Each shard can lock its own rows, if none of them is cut off afterwards: there is no LIMIT, or only one shard has any. */
static bool
can_lock_in_piece(Query *query)
{
	bool		is_cut = query->limitCount != NULL;

	for (int relation = 1; is_cut && relation <= list_length(query->rtable); relation++)
		is_cut = !shard_names_one_row(query, relation);
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		RangeTblEntry *entry = rt_fetch(mark->rti, query->rtable);

		if (is_cut || entry->rtekind != RTE_RELATION ||
			shard_rows_of(entry->relid).kind != ROWS_SHARDED)
			return false;
	}
	return true;
}

static bool
is_one_piece(Splitter *splitter, Query *query, bool *is_cut)
{
	Level		level = {.query = query, .allows_random = query == splitter->statement};

	return (shard_push_down || query->rowMarks != NIL) &&
		(query->rowMarks == NIL || (query == splitter->statement && can_lock_in_piece(query))) &&
		shard_place_below_cut(&level, is_cut).share == SHARE_PART &&
		!contain_volatile_functions((Node *) list_make2(query->limitCount, query->limitOffset));
}

/* Step 1.  False: it doesn't fit. */
static bool
push_query(Splitter *splitter, Query *query, bool needs_one_row)
{
	bool		is_cut = false;
	Piece	   *piece;
	Query		rest = {.type = T_Query};

	/* A second sort would mix the rows that a function has made of one. */
	if ((query->hasTargetSRFs && query->sortClause != NIL) || !is_one_piece(splitter, query, &is_cut))
		return false;
	foreach_node(TargetEntry, target, query->targetList)
	{
		if (!shard_can_travel(exprType((Node *) target->expr)))
			return false;
	}
	piece = shard_add_piece(splitter, copyObject(query));
	piece->is_statement = query == splitter->statement;
	limit_piece(piece->query, query);
	if (needs_one_row && query->limitCount == NULL && query->limitOffset == NULL)
		piece->query->limitCount = (Node *) shard_make_bigint(1);
	if (query->limitCount == NULL && query->distinctClause == NIL && query->rowMarks == NIL)
		piece->query->sortClause = NIL;
	foreach_node(TargetEntry, target, piece->query->targetList)
		target->resjunk = false;
	foreach_node(TargetEntry, target, query->targetList)
		target->expr = (Expr *) shard_staged_column(piece, 1, target);

	rest.commandType = CMD_SELECT;
	rest.querySource = query->querySource;
	rest.queryId = query->queryId;
	rest.canSetTag = query->canSetTag;
	rest.hasSubLinks = query->hasSubLinks;
	rest.rtable = list_make1(piece->staged);
	rest.jointree = shard_from_one(1);
	rest.targetList = query->targetList;
	rest.distinctClause = query->distinctClause;
	rest.hasDistinctOn = query->hasDistinctOn;
	rest.sortClause = query->sortClause;
	rest.limitOffset = query->limitOffset;
	rest.limitCount = query->limitCount;
	rest.limitOption = query->limitOption;
	rest.stmt_location = query->stmt_location;
	rest.stmt_len = query->stmt_len;
	*query = rest;
	return true;
}

/*
 * FROM and WHERE
 */

static Bitmapset *
relations_of(List *members)
{
	return get_relids_in_jointree((Node *) makeFromExpr(members, NULL), true, true);
}

static Node *
all_of(List *conditions)
{
	return conditions == NIL ? NULL : (Node *) make_ands_explicit(conditions);
}

/* Whether each shard can join these members by itself.  Fills in what the cut knows of them. */
static bool
can_join(Cutter *cutter, List *members, List *conditions, Cut *cut)
{
	*cut = (Cut) {.replaced = relations_of(members), .level = {.query = cutter->query}};
	if (!bms_overlap(cut->replaced, cutter->bound) && !bms_overlap(cut->replaced, cutter->locked))
		cut->place = shard_place_of_join(&cut->level, members, conditions);
	return cut->place.share == SHARE_PART;
}

/* Gives what stands for the members in the rest. */
static Node *
make_cut(Cutter *cutter, Cut found, List *members, List *conditions)
{
	Query	   *query = cutter->query;
	Query	   *piece = makeNode(Query);
	Cut		   *cut = palloc_object(Cut);
	List	   *taken = NIL;

	*cut = found;
	foreach_node(RowMarkClause, mark, query->rowMarks)
	{
		if (bms_is_member(mark->rti, cut->replaced))
			shard_cannot_split(psprintf("locking rows of \"%s\", which is on another shard than the rest of the query,",
										rt_fetch(mark->rti, query->rtable)->eref->aliasname),
							   "Lock that table in a statement of its own.");
	}
	foreach_ptr(Node, condition, conditions)
	{
		if (shard_push_down && !list_member_ptr(cutter->taken, condition) && shard_can_filter(&cut->level, condition))
			taken = lappend(taken, condition);
	}
	cutter->taken = list_concat(cutter->taken, taken);

	piece->commandType = CMD_SELECT;
	piece->canSetTag = true;
	piece->hasSubLinks = query->hasSubLinks;
	piece->hasRowSecurity = query->hasRowSecurity;
	piece->rteperminfos = copyObject(query->rteperminfos);
	piece->jointree = copyObject(makeFromExpr(members, all_of(taken)));
	foreach_node(RangeTblEntry, entry, query->rtable)
		piece->rtable = lappend(piece->rtable, bms_is_member(foreach_current_index(entry) + 1, cut->replaced) ?
								copyObject(entry) : shard_unused_entry());
	cut->piece = shard_add_piece(cutter->splitter, piece);
	query->rtable = lappend(query->rtable, cut->piece->staged);
	cut->relation = list_length(query->rtable);
	cutter->cuts = lappend(cutter->cuts, cut);
	appendStringInfo(&cutter->splitter->shape, "%s%d", bmsToString(cut->replaced), list_length(taken));
	return linitial(shard_from_one(cut->relation)->fromlist);
}

static Node *
left_over(Cutter *cutter, List *conditions)
{
	return all_of(list_difference_ptr(conditions, cutter->taken));
}

/* Conditions from above may remove rows of a preserved side, and its own ones those of the other side. */
static Node *
cut_outer_join(Cutter *cutter, JoinExpr *join, List *inherited)
{
	List	   *own = shard_conjuncts(join->quals);
	List	   *matching = list_concat(shard_implied_conditions(own, inherited), own);
	JoinType	type = join->jointype;

	join->larg = cut_tree(cutter, join->larg, type == JOIN_LEFT ? inherited : type == JOIN_RIGHT ? matching : NIL);
	join->rarg = cut_tree(cutter, join->rarg, type == JOIN_RIGHT ? inherited : type == JOIN_LEFT ? matching : NIL);
	join->quals = left_over(cutter, own);
	return (Node *) join;
}

/* A member that is no part of a sharded piece */
static Node *
cut_member(Cutter *cutter, Node *member, List *conditions)
{
	Splitter   *splitter = cutter->splitter;
	Cut			cut = {.level = {.query = cutter->query}};
	RangeTblEntry *entry;
	Rows		rows;
	const char *place;

	if (IsA(member, JoinExpr))
		return cut_outer_join(cutter, (JoinExpr *) member, conditions);
	entry = rt_fetch(castNode(RangeTblRef, member)->rtindex, cutter->query->rtable);
	if ((entry->rtekind != RTE_RELATION && entry->enrtuples != STAND_IN_ROWS) ||
		((RangeTblRef *) member)->rtindex == cutter->query->resultRelation ||
		bms_is_member(((RangeTblRef *) member)->rtindex, cutter->locked))
		return member;
	/* Home answers for catalogs and temporary tables. */
	rows = shard_rows_of(entry->relid);
	place = NameStr(*(rows.kind == ROWS_LOCAL ? &this_shard.home : &rows.place));
	if (rows.kind == ROWS_REFERENCE ||
		(rows.kind != ROWS_SHARDED && !splitter->on_each && (rows.kind == ROWS_LOCAL || strcmp(place, splitter->gatherer) == 0)))
		return member;
	if (rows.kind == ROWS_SHARDED || entry->tablesample != NULL)
		shard_cannot_split("this TABLESAMPLE", "Sample a sharded table by SYSTEM or BERNOULLI, with constant arguments.");
	cut.replaced = cut.level.relations = relations_of(list_make1(member));
	member = make_cut(cutter, cut, list_make1(member), conditions);
	((Cut *) llast(cutter->cuts))->piece->shard = pstrdup(place);
	return member;
}

static bool
is_table(Cutter *cutter, Node *member)
{
	return IsA(member, RangeTblRef) &&
		rt_fetch(((RangeTblRef *) member)->rtindex, cutter->query->rtable)->rtekind == RTE_RELATION;
}

/* The chosen ones in their own order, which LATERAL relies on */
static List *
in_order(List *members, List *chosen)
{
	return list_difference_ptr(members, list_difference_ptr(members, chosen));
}

/* What every shard has in full could multiply the rows, so it joins them in the rest. */
static List *
joined_on_keys(Cutter *cutter, Node *first, List *members, List *conditions, Cut *cut)
{
	List	   *chosen = list_make1(first);
	int			before;

	do
	{
		before = list_length(chosen);
		foreach_ptr(Node, member, list_difference_ptr(members, chosen))
		{
			List	   *more = in_order(members, lappend(list_copy(chosen), member));
			Cut			larger;

			(void) can_join(cutter, list_make1(member), NIL, &larger);
			if (larger.place.share != SHARE_ALL && can_join(cutter, more, conditions, &larger))
			{
				chosen = more;
				*cut = larger;
			}
		}
	} while (list_length(chosen) > before);
	return chosen;
}

static bool
can_join_all(Cutter *cutter, List *members, List *conditions, List *own, Cut *cut)
{
	if (!shard_push_down || !can_join(cutter, members, conditions, cut))
		return false;
	foreach_ptr(Node, condition, own)
	{
		if (!shard_can_filter(&cut->level, condition))
			return false;
	}
	return true;
}

/* Step 3.  "inherited": conditions from above that may remove rows here. */
static Node *
cut_tree(Cutter *cutter, Node *tree, List *inherited)
{
	List	   *members = NIL;
	List	   *own = NIL;
	List	   *conditions;
	List	   *rest = NIL;
	Cut			cut;

	shard_flatten_joins(tree, &members, &own);
	conditions = list_concat_copy(own, inherited);
	if (can_join_all(cutter, members, conditions, own, &cut))
		return (Node *) makeFromExpr(list_make1(make_cut(cutter, cut, members, conditions)), NULL);
	conditions = list_concat(conditions, shard_implied_conditions(conditions, conditions));
	while (members != NIL)
	{
		Node	   *first = linitial(members);
		List	   *chosen = list_make1(first);

		if ((shard_push_down || is_table(cutter, first)) && can_join(cutter, chosen, conditions, &cut))
		{
			if (shard_push_down)
				chosen = joined_on_keys(cutter, first, members, conditions, &cut);
			rest = lappend(rest, make_cut(cutter, cut, chosen, conditions));
		}
		else
			rest = lappend(rest, cut_member(cutter, first, conditions));
		members = list_difference_ptr(members, chosen);
	}
	return (Node *) makeFromExpr(rest, left_over(cutter, own));
}

static bool
find_bound(Node *node, Cutter *cutter)
{
	Var		   *var = (Var *) node;

	if (node == NULL)
		return false;
	if (IsA(node, Var) && var->varlevelsup == cutter->depth && !shard_can_travel(var->vartype))
		cutter->bound = bms_add_member(cutter->bound, var->varno);
	if (!IsA(node, Query))
		return expression_tree_walker(node, find_bound, cutter);
	cutter->depth++;
	(void) query_tree_walker((Query *) node, find_bound, cutter, 0);
	cutter->depth--;
	return false;
}

static Expr *
relabelled(Var *var, Oid type)
{
	return (Expr *) makeRelabelType((Expr *) var, type, -1, InvalidOid, COERCE_IMPLICIT_CAST);
}

/*
 * Outer joins within a piece have made their nulls there, and the others make them in the rest.
 * A tableoid travels as a regclass, see system_columns.c.
 */
static Node *
use_staged_columns(Node *node, Cutter *cutter)
{
	Var		   *var = (Var *) node;

	if (node == NULL)
		return NULL;
	if (IsA(node, Query))
	{
		cutter->depth++;
		node = (Node *) query_tree_mutator((Query *) node, use_staged_columns, cutter, 0);
		cutter->depth--;
		return node;
	}
	if (IsA(node, FuncExpr) && shard_describes_storage(((FuncExpr *) node)->funcid))
		var = linitial(((FuncExpr *) node)->args);
	foreach_ptr(Cut, cut, cutter->cuts)
	{
		if (IsA(var, Var) && var->varlevelsup == cutter->depth && bms_is_member(var->varno, cut->replaced))
		{
			Expr	   *value = (Expr *) copyObject(node);
			Var		   *inside = IsA(value, Var) ? (Var *) value : linitial(((FuncExpr *) value)->args);
			bool		is_table_id = IsA(value, Var) && var->varattno == TableOidAttributeNumber;
			Var		   *column;

			inside->varlevelsup = 0;
			inside->varnullingrels = bms_intersect(var->varnullingrels, cut->replaced);
			column = shard_piece_column(cut->piece, cut->relation, is_table_id ? relabelled(inside, REGCLASSOID) : value);
			column->varlevelsup = var->varlevelsup;
			column->varnullingrels = bms_difference(var->varnullingrels, cut->replaced);
			return is_table_id ? (Node *) relabelled(column, OIDOID) : (Node *) column;
		}
	}
	return expression_tree_mutator(node, use_staged_columns, cutter);
}

static bool
needs_later_rows(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, WindowFunc))
	{
		Oid			function = ((WindowFunc *) node)->winfnoid;

		return function != F_ROW_NUMBER && function != F_RANK_ && function != F_DENSE_RANK_;
	}
	return expression_tree_walker(node, needs_later_rows, context);
}

/* A row's rank in the query's own order depends only on the rows before it, which LIMIT keeps too. */
static bool
only_ranks_rows(Query *query)
{
	foreach_node(WindowClause, window, query->windowClause)
	{
		if (window->partitionClause != NIL || window->orderClause == NIL || !equal(window->orderClause, query->sortClause))
			return false;
	}
	return !needs_later_rows((Node *) query->targetList, NULL);
}

/* For a query that only its result columns keep from being one piece: what it sorts by, if the piece can cut it. */
static bool
can_keep_top(Level *level, List **sorted)
{
	Query	   *query = level->query;

	*sorted = NIL;
	foreach_node(SortGroupClause, clause, query->sortClause)
		*sorted = list_append_unique(*sorted, get_sortgroupclause_tle(clause, query->targetList));
	*sorted = copyObject(*sorted);
	return query->limitCount != NULL && (!query->hasWindowFuncs || only_ranks_rows(query)) && !query->hasTargetSRFs &&
		query->distinctClause == NIL && shard_can_compute(level, (Node *) list_make3(*sorted, query->limitCount, query->limitOffset));
}

static void
keep_top(Query *piece, Query *query, List *sorted)
{
	foreach_node(TargetEntry, target, sorted)
	{
		target->resno = list_length(piece->targetList) + 1;
		target->resjunk = true;
		piece->targetList = lappend(piece->targetList, target);
	}
	piece->sortClause = copyObject(query->sortClause);
	limit_piece(piece, query);
}

/* The cut that has all of FROM and WHERE, or NULL */
static Cut *
only_cut(Cutter *cutter)
{
	FromExpr   *from = cutter->query->jointree;
	Cut		   *cut = linitial(cutter->cuts);

	return shard_push_down && cutter->query->commandType == CMD_SELECT && from->quals == NULL &&
		equal(from->fromlist, shard_from_one(cut->relation)->fromlist) ? cut : NULL;
}

/* Steps 2 and 3 */
static void
cut_from(Splitter *splitter, Query *query)
{
	Cutter		cutter = {.splitter = splitter, .query = query};
	Bitmapset  *gone = get_relids_in_jointree((Node *) query->jointree, true, true);
	bool		groups = query->hasAggs || query->groupClause != NIL || query->groupingSets != NIL || query->havingQual != NULL;
	List	   *sorted = NIL;
	bool		has_top = false;
	Cut		   *only;
	int			relation = -1;

	foreach_node(RowMarkClause, mark, shard_locks_sharded_rows(query) ? query->rowMarks : NIL)
		cutter.locked = bms_add_member(cutter.locked, mark->rti);
	(void) query_tree_walker(query, find_bound, &cutter, 0);
	query->jointree = (FromExpr *) cut_tree(&cutter, (Node *) query->jointree, NIL);
	gone = bms_del_members(gone, get_relids_in_jointree((Node *) query->jointree, true, true));
	while ((relation = bms_next_member(gone, relation)) >= 0)
		lfirst(list_nth_cell(query->rtable, relation - 1)) = shard_unused_entry();
	if (cutter.cuts == NIL)
		return;

	only = only_cut(&cutter);
	if (only != NULL && groups)
		(void) shard_split_aggregates(&only->level, only->place, only->piece, only->relation);
	else if (only != NULL)
		has_top = can_keep_top(&only->level, &sorted);
	(void) query_tree_mutator(query, use_staged_columns, &cutter, QTW_DONT_COPY_QUERY);
	if (has_top)
		keep_top(only->piece->query, query, sorted);

	/* The mutator has copied the entries while they got their columns. */
	foreach_ptr(Cut, cut, cutter.cuts)
	{
		lfirst(list_nth_cell(query->rtable, cut->relation - 1)) = cut->piece->staged;
		cut->piece->query->hasSubLinks = true;
	}
}

/*
 * Statements
 */

/* Before the query is walked */
void
shard_note_policies(Splitter *splitter, Query *query)
{
	foreach_node(RangeTblEntry, entry, query->rtable)
		splitter->policies = list_concat(splitter->policies, entry->securityQuals);
}

/* A gateway doesn't see policies.  So it may not have asked the shard of a table that they read. */
bool
shard_is_policy(Splitter *splitter, Node *node)
{
	return IsA(node, WithCheckOption) || list_member_ptr(splitter->policies, node);
}

bool
shard_split_subqueries(Node *node, Splitter *splitter)
{
	if (node == NULL || shard_is_policy(splitter, node))
		return false;
	if (IsA(node, SubLink) && ((SubLink *) node)->subLinkType == EXISTS_SUBLINK)
		shard_split_query(splitter, (Query *) ((SubLink *) node)->subselect, true);
	else if (IsA(node, Query))
		shard_split_query(splitter, (Query *) node, false);
	else
		return expression_tree_walker(node, shard_split_subqueries, splitter);
	return false;
}

void
shard_split_query(Splitter *splitter, Query *query, bool needs_one_row)
{
	check_stack_depth();
	if (query->commandType == CMD_MERGE && !IsA(linitial(query->jointree->fromlist), RangeTblRef))
		shard_cannot_split("MERGE with a join as its source", "Put the join into a subquery.");
	if (query->commandType == CMD_SELECT && push_query(splitter, query, needs_one_row))
		return;
	if (query->rowMarks == NIL || !(splitter->on_each || shard_locks_sharded_rows(query)))
	{
		shard_split_sources(splitter, query);
		return;
	}
	/* EXISTS reads only one row, so it locks no more. */
	if (needs_one_row)
	{
		query->limitCount = query->limitCount == NULL ? (Node *) shard_make_bigint(1) : bounded(IS_LEAST, query->limitCount, 1);
		query->limitOption = LIMIT_OPTION_COUNT;
	}
	shard_split_locks(splitter, query);
}

/* Makes pieces of what the query reads.  The query itself stays. */
void
shard_split_sources(Splitter *splitter, Query *query)
{
	/* These come first, whether they belong to an INSERT or to its source. */
	(void) shard_split_subqueries((Node *) query->cteList, splitter);
	/* An INSERT has at most a subquery there.  executor/pieces.c may see only that. */
	if (query->commandType != CMD_INSERT)
		cut_from(splitter, query);
	shard_note_policies(splitter, query);
	(void) query_tree_walker(query, shard_split_subqueries, splitter, QTW_IGNORE_CTE_SUBQUERIES);
}

typedef struct Namer
{
	StringInfo	shape;
	const char *views;			/* around the node */
	bool		names_tables;
} Namer;

static const char *
name_of(Oid relation)
{
	return quote_qualified_identifier(get_namespace_name_or_temp(get_rel_namespace(relation)), get_rel_name(relation));
}

/* Only home knows temporary tables, and what temporary views read. */
static bool
add_names(Node *node, Namer *namer)
{
	Query	   *query = (Query *) node;

	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, add_names, namer);
	(void) add_names((Node *) query->cteList, namer);
	(void) query_tree_walker(query, add_names, namer, QTW_IGNORE_RC_SUBQUERIES);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		Namer		inner = *namer;

		inner.names_tables &= !OidIsValid(entry->relid) || !isTempNamespace(get_rel_namespace(entry->relid));
		if (entry->rtekind == RTE_SUBQUERY)
		{
			if (OidIsValid(entry->relid))
				inner.views = psprintf("%s/%s", namer->views, name_of(entry->relid));
			(void) add_names((Node *) entry->subquery, &inner);
		}
		else if (shard_piece_number(entry) >= 0)
			appendStringInfo(namer->shape, " %s@%s", entry->enrname, namer->views);
		else if (entry->rtekind == RTE_RELATION && entry->perminfoindex != 0 && inner.names_tables)
		{
			Oid			reader = getRTEPermissionInfo(query->rteperminfos, entry)->checkAsUser;

			appendStringInfo(namer->shape, " %s=%s", name_of(entry->relid),
							 quote_identifier(GetUserNameFromId(OidIsValid(reader) ? reader : GetUserId(), false)));
		}
	}
	return false;
}

/*
 * A user's function can change what names mean, on one shard or before the rest
 * is cut.  A piece's rows must still reach only the views that it was cut from.
 * Users choose those names, and must not find two with the same hash.
 */
static void
hash_shape(Splitter *splitter, Query *rest, char *into)
{
	StringInfo	shape = &splitter->shape;
	Namer		namer = {shape, "", false};
	Datum		hash;

	appendStringInfo(shape, ";%d,%d", SPLIT_VERSION, shard_push_down);
	(void) add_names((Node *) rest, &namer);
	namer.names_tables = true;
	foreach_ptr(Piece, piece, splitter->pieces)
	{
		appendStringInfo(shape, ";%d,%d", list_length(piece->query->groupClause), piece->is_shared);
		foreach_oid(type, piece->staged->coltypes)
			appendStringInfo(shape, ",%u", type);
		(void) add_names((Node *) piece->query, &namer);
	}
	hash = DirectFunctionCall1(sha256_bytea, CStringGetTextDatum(shape->data));
	hex_encode(VARDATA_ANY(DatumGetByteaPP(hash)), SHAPE_LENGTH / 2, into);
	into[SHAPE_LENGTH] = '\0';
}

/* A piece that reads staged rows runs in the round after theirs. */
static bool
find_round(Node *node, Splitter *splitter)
{
	int			number = IsA(node, RangeTblEntry) ? shard_piece_number((RangeTblEntry *) node) : -1;

	if (number >= 0)
		splitter->round = Max(splitter->round, ((Piece *) list_nth(splitter->pieces, number))->round + 1);
	return false;
}

static void
note_write(Writes *writes, Query *query)
{
	if (query->commandType == CMD_SELECT)
		return;
	writes->count++;
	writes->tables = lappend(writes->tables, getRTEPermissionInfo(query->rteperminfos, rt_fetch(query->resultRelation, query->rtable)));
}

/*
 * The query becomes the rest.  Its WITH queries must have been inlined.
 * "may_be_final": a piece's rows can go to the client as they are.
 * "is_statement": it isn't the source of an INSERT.
 */
Split
shard_split(Query *query, const char *gatherer, bool may_be_final, bool is_statement, bool one_round, Fetching fetching)
{
	Split		split = {.kind = SPLIT_STAGED, .on_each = shard_written_rows(query).kind == ROWS_SHARDED, .rounds = 1};
	Splitter	splitter = {is_statement ? query : NULL, gatherer, one_round};
	bool		is_cut = false;

	initStringInfo(&splitter.shape);
	(void) contains_node(query, remove_join_vars, NULL);
	shard_prepare_system_columns(query);
	(void) shard_check_versions(query, true);
	shard_prepare_locks(query);
	if (may_be_final && is_one_piece(&splitter, query, &is_cut) && !is_cut)
	{
		(void) shard_add_piece(&splitter, query);
		split.kind = SPLIT_FINAL;
	}
	else if (!shard_split_statement(&splitter, query))
		return (Split) {.kind = SPLIT_APART, .rounds = 1};
	if (shard_tests_staged_version((Node *) query, NIL))
		shard_cannot_split("this comparison of xmin with the transaction's id, or its age()", "Name one key, or compare them in a condition on that table alone.");
	if (fetching == FETCH_LOCKING && split.kind == SPLIT_STAGED)
		shard_lock_late(query, splitter.pieces);
	if (fetching != FETCH_AT_ONCE && split.kind == SPLIT_STAGED)
		shard_skip_changed_rows(query, splitter.pieces);
	foreach_ptr(Piece, piece, splitter.pieces)
	{
		splitter.round = 0;
		(void) contains_node(piece->query, find_round, &splitter);
		piece->round = splitter.round;
		split.rounds = Max(split.rounds, piece->round + 1);
		note_write(&split.writes, piece->query);
		if (piece->is_unread)
			split.writes.unread = bms_add_member(split.writes.unread, foreach_current_index(piece));
	}
	if (split.kind == SPLIT_STAGED)
		note_write(&split.writes, query);
	split.one_round = one_round;
	split.fetching = fetching;
	split.pieces = splitter.pieces;
	hash_shape(&splitter, query, split.shape);
	return split;
}

/*-------------------------------------------------------------------------
 *
 * rounds.c
 *	  Plan statements that need several rounds, because pieces use the results of other pieces.
 *
 * A query that is shared runs once, on the gatherer, over its own pieces.  Then
 * every shard gets its rows, and may use them like a reference table.  We share
 *
 *	- a subquery of one value in a condition, so that shards can filter by it,
 *	- such a subquery in a distance that a query with LIMIT sorts by, so that
 *	  each shard finds its nearest rows in its index,
 *	- what a write on several shards reads, if each might compute other rows,
 *	- the WITH queries of such a write,
 *	- what a query that locks rows needs of other shards (locks.c).
 *
 * A write of a sharded table runs on each shard, with all rows of its sources.
 * In WITH it is a piece.  All rounds have one snapshot, so as in PostgreSQL no
 * part of a statement sees what another one has written.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "catalog/pg_amop.h"
#include "catalog/pg_type.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/prep.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteManip.h"
#include "utils/catcache.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

static bool share_values(Node *node, Splitter *splitter);

/*
 * WITH
 */

typedef struct Inliner
{
	CommonTableExpr *cte;
	Piece	   *piece;			/* has its rows.  NULL: its query takes its place. */
	int			depth;
} Inliner;

static bool
inline_cte(Node *node, Inliner *inliner)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		inliner->depth++;
		(void) query_tree_walker((Query *) node, inline_cte, inliner, QTW_EXAMINE_RTES_AFTER);
		inliner->depth--;
		return false;
	}
	if (!IsA(node, RangeTblEntry))
		return expression_tree_walker(node, inline_cte, inliner);
	if (entry->rtekind != RTE_CTE || entry->ctelevelsup != inliner->depth ||
		strcmp(entry->ctename, inliner->cte->ctename) != 0)
		return false;
	if (inliner->piece != NULL)
	{
		Alias	   *names = entry->eref;

		*entry = *copyObject(inliner->piece->staged);
		entry->eref = names;
	}
	else
	{
		*entry = (RangeTblEntry) {
			.type = T_RangeTblEntry, .rtekind = RTE_SUBQUERY, .alias = entry->alias, .eref = entry->eref,
			.inFromCl = entry->inFromCl, .subquery = (Query *) copyObject(inliner->cte->ctequery)
		};
		IncrementVarSublevelsUp((Node *) entry->subquery, inliner->depth, 1);
	}
	return false;
}

static bool
has_effects(Node *node, void *context)
{
	return IsA(node, Query) && (((Query *) node)->commandType != CMD_SELECT || ((Query *) node)->rowMarks != NIL);
}

static bool
inline_all(Node *node, void *context)
{
	Query	   *query = (Query *) node;

	if (!IsA(node, Query))
		return false;
	foreach_node(CommonTableExpr, cte, query->cteList)
	{
		Inliner		inliner = {cte, NULL, -1};
		bool		is_used_once = cte->cterefcount == 1 && cte->ctematerialized != CTEMaterializeAlways &&
			!cte->cterecursive && !contain_volatile_functions(cte->ctequery);

		if (cte->cterefcount == 0 ? ((Query *) cte->ctequery)->commandType == CMD_SELECT : is_used_once && !contains_node(cte->ctequery, has_effects, NULL))
		{
			query->cteList = foreach_delete_current(query->cteList, cte);
			(void) inline_cte(node, &inliner);
		}
	}
	return false;
}

/* WITH queries become subqueries where the planner would make them that.  Unused ones go. */
void
shard_inline_ctes(Query *query)
{
	(void) contains_node(query, inline_all, NULL);
}

/*
 * Sharing
 */

static bool
refers_outward(Node *node, int *depth)
{
	bool		found;

	if (node == NULL)
		return false;
	if (IsA(node, Var))
		return ((Var *) node)->varlevelsup > *depth;
	if ((IsA(node, Aggref) && ((Aggref *) node)->agglevelsup > *depth) ||
		(IsA(node, GroupingFunc) && ((GroupingFunc *) node)->agglevelsup > *depth) || IsA(node, MergeSupportFunc))
		return true;
	if (IsA(node, RangeTblEntry))
		return ((RangeTblEntry *) node)->ctelevelsup > *depth;
	if (!IsA(node, Query))
		return expression_tree_walker(node, refers_outward, depth);
	++*depth;
	found = query_tree_walker((Query *) node, refers_outward, depth, QTW_EXAMINE_RTES_BEFORE);
	--*depth;
	return found;
}

static bool
can_all_travel(List *targets)
{
	foreach_node(TargetEntry, target, targets)
	{
		if (!target->resjunk && !shard_can_travel(exprType((Node *) target->expr)))
			return false;
	}
	return true;
}

bool
shard_depends_on_outer(Query *query)
{
	return refers_outward((Node *) query, &(int) {-1});
}

static bool
can_share(Query *query)
{
	return can_all_travel(query->targetList) && !shard_depends_on_outer(query) && !contains_node(query, has_effects, NULL);
}

/* Gives the staged columns, as the targets of a query whose first relation they are. */
static List *
deliver(Piece *piece, List *targets)
{
	List	   *columns = NIL;

	if (!can_all_travel(targets))
		shard_cannot_split("a column of type record in a write", "Cast it to a named type, or give its fields.");
	foreach_node(TargetEntry, target, targets)
	{
		if (!target->resjunk)
			columns = lappend(columns, makeTargetEntry((Expr *) shard_staged_column(piece, 1, target),
													   target->resno, target->resname, false));
	}
	return columns;
}

/* The query then only reads the staged rows. */
Piece *
shard_share_query(Splitter *splitter, Query *query)
{
	Query	   *own = copyObject(query);
	bool		on_each = splitter->on_each;
	Piece	   *piece;

	splitter->on_each = false;
	(void) share_values((Node *) own, splitter);
	shard_split_query(splitter, own, false);
	splitter->on_each = true;
	piece = shard_add_piece(splitter, own);
	splitter->on_each = on_each;
	piece->shard = splitter->gatherer;
	*query = (Query) {.type = T_Query, .commandType = CMD_SELECT, .canSetTag = true, .jointree = shard_from_one(1)};
	query->targetList = deliver(piece, own->targetList);
	query->rtable = list_make1(piece->staged);
	return piece;
}

bool
shard_reads_rows(Node *node, RowsKind *kind)
{
	if (node == NULL)
		return false;
	if (IsA(node, RangeTblEntry))
		return ((RangeTblEntry *) node)->rtekind == RTE_RELATION && shard_rows_of(((RangeTblEntry *) node)->relid).kind == *kind;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, shard_reads_rows, kind, QTW_EXAMINE_RTES_BEFORE);
	return expression_tree_walker(node, shard_reads_rows, kind);
}

/* A second row is an error, but only if the value is needed. */
static bool
share_in_condition(Node *node, Splitter *splitter)
{
	SubLink    *link = (SubLink *) node;
	Level		nowhere = {0};

	if (node == NULL || IsA(node, Query))
		return false;
	if (IsA(node, SubLink) &&
		(link->subLinkType == EXPR_SUBLINK || link->subLinkType == EXISTS_SUBLINK || link->subLinkType == ARRAY_SUBLINK) &&
		can_share((Query *) link->subselect) && !contain_volatile_functions(node) && !shard_can_compute(&nowhere, node))
	{
		Query	   *query = (Query *) link->subselect;

		if (query->limitCount == NULL && link->subLinkType != ARRAY_SUBLINK)
			query->limitCount = (Node *) shard_make_bigint(2);
		(void) shard_share_query(splitter, query);
	}
	return expression_tree_walker(node, share_in_condition, splitter);
}

/* Whether an index can return its rows in the order of this expression, as for pgvector's and PostGIS's <-> */
static bool
is_distance(Expr *expression)
{
	CatCList   *uses;
	bool		found = false;

	if (!IsA(expression, OpExpr))
		return false;
	uses = SearchSysCacheList1(AMOPOPID, ObjectIdGetDatum(((OpExpr *) expression)->opno));
	for (int i = 0; i < uses->n_members; i++)
		found |= ((Form_pg_amop) GETSTRUCT(&uses->members[i]->tuple))->amoppurpose == AMOP_ORDER;
	ReleaseSysCacheList(uses);
	return found;
}

/* As in "ORDER BY embedding <-> (SELECT ...) LIMIT 5" */
static void
share_in_distance(Query *query, Splitter *splitter)
{
	TargetEntry *first;

	if (query->limitCount == NULL || query->sortClause == NIL || query->rowMarks != NIL)
		return;
	first = get_sortgroupclause_tle(linitial(query->sortClause), query->targetList);
	if (is_distance(first->expr))
		(void) share_in_condition((Node *) first->expr, splitter);
}

/* Only where there are sharded rows to filter */
static bool
share_values(Node *node, Splitter *splitter)
{
	Query	   *query = (Query *) node;
	RowsKind	sharded = ROWS_SHARDED;

	if (node == NULL || !shard_push_down || splitter->one_round ||
		(shard_is_policy(splitter, node) && shard_reads_rows(node, &sharded)))
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, share_values, splitter);
	shard_note_policies(splitter, query);
	/* First, as in shard_split_query() */
	(void) share_values((Node *) query->cteList, splitter);
	if (query->commandType == CMD_SELECT && range_table_walker(query->rtable, shard_reads_rows, &sharded, QTW_EXAMINE_RTES_BEFORE))
	{
		(void) share_in_condition((Node *) query->jointree, splitter);
		share_in_distance(query, splitter);
	}
	return query_tree_walker(query, share_values, splitter, QTW_IGNORE_CTE_SUBQUERIES);
}

/*
 * Writes
 */

static bool
picks_rows(Node *node, void *context)
{
	return (IsA(node, Aggref) && !shard_ignores_order((Aggref *) node)) || IsA(node, TableSampleClause) ||
		(IsA(node, SubLink) && ((SubLink *) node)->subLinkType == ARRAY_SUBLINK) ||
		(IsA(node, Query) && shard_picks_rows((Query *) node));
}

/* All shards get the same staged rows in the same order.  But each copy of a reference table has its own. */
static bool
varies(Node *subquery)
{
	RowsKind	reference = ROWS_REFERENCE;

	return contain_volatile_functions(subquery) || (contains_node(subquery, picks_rows, NULL) && shard_reads_rows(subquery, &reference));
}

static bool
share_what_varies(Node *node, Splitter *splitter)
{
	Query	   *query = (Query *) (node != NULL && IsA(node, SubLink) ? ((SubLink *) node)->subselect : node);

	if (node == NULL || shard_is_policy(splitter, node))
		return false;
	if (IsA(query, Query) && varies(node) && can_share(query))
		(void) shard_share_query(splitter, query);
	if (!IsA(node, Query))
		return expression_tree_walker(node, share_what_varies, splitter);
	shard_note_policies(splitter, query);
	return query_tree_walker(query, share_what_varies, splitter, 0);
}

/* What couldn't be shared.  The write's own expressions run once for each row, on that row's shard. */
static bool
has_varying_source(Node *node, void *context)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;

	if (node == NULL)
		return false;
	if (IsA(node, RangeTblEntry))
		return entry->tablesample != NULL ||
			contain_volatile_functions((Node *) list_make3(entry->functions, entry->tablefunc, entry->values_lists));
	if (IsA(node, Query) || (IsA(node, SubLink) && ((SubLink *) node)->subLinkType == ARRAY_SUBLINK))
		return varies(node);
	return expression_tree_walker(node, has_varying_source, context);
}

/* Each shard will run this query for its own rows of the tables that it locks, and gets all other rows that it reads. */
void
shard_share_sources(Splitter *splitter, Query *query)
{
	bool		on_each = splitter->on_each;

	splitter->on_each = true;
	shard_note_policies(splitter, query);
	(void) query_tree_walker(query, share_what_varies, splitter, 0);
	shard_split_sources(splitter, query);
	splitter->on_each = on_each;
	if (query_tree_walker(query, has_varying_source, NULL, QTW_EXAMINE_RTES_BEFORE))
		shard_cannot_split("locking rows by a source that could give each shard other rows",
						   "Put that source into a subquery that doesn't depend on the locked row.");
}

Rows
shard_written_rows(Query *query)
{
	return shard_rows_of(query->resultRelation == 0 ? InvalidOid : rt_fetch(query->resultRelation, query->rtable)->relid);
}

/* "types": as the function declares them */
static Node *
own_call(const char *name, const Oid *types, int count, Oid result, List *arguments)
{
	Oid			function = shard_own_function(name, types, count);

	return (Node *) makeFuncExpr(function, result, copyObject(arguments), get_typcollation(result), InvalidOid, COERCE_EXPLICIT_CALL);
}

/* True on one shard, which takes the rows that have no key. */
static Node *
takes_keyless_rows(void)
{
	return own_call("takes_follower", (Oid[]) {ANYELEMENTOID, TEXTARRAYOID}, 2, BOOLOID,
					list_make2(makeNullConst(INT4OID, -1, InvalidOid), makeNullConst(TEXTARRAYOID, -1, get_typcollation(TEXTARRAYOID))));
}

/* quorate.is_here() is true for a null on all shards. */
static Node *
is_here(Expr *key)
{
	NullTest   *has_key = makeNode(NullTest);

	has_key->arg = copyObject(key);
	has_key->nulltesttype = IS_NOT_NULL;
	has_key->location = -1;
	return make_and_qual(own_call("is_here", (Oid[]) {ANYELEMENTOID}, 1, BOOLOID, list_make1(key)),
						 (Node *) make_orclause(list_make2(has_key, takes_keyless_rows())));
}

static Query *
query_over(RangeTblEntry *staged, List *targets)
{
	Query	   *query = makeNode(Query);

	*query = (Query) {.type = T_Query, .commandType = CMD_SELECT, .canSetTag = true, .jointree = shard_from_one(1),
	.rtable = list_make1(copyObject(staged)), .targetList = targets};
	return query;
}

/* In one more round each shard tells all which parents it has.  See executor/new_rows.c. */
static Node *
has_parent_here(Splitter *splitter, Query *insert, RangeTblEntry *source, AttrNumber follows)
{
	TargetEntry *given = get_tle_by_resno(insert->targetList, follows);
	Oid			table = rt_fetch(insert->resultRelation, insert->rtable)->relid;
	Node	   *value = given != NULL ? (Node *) given->expr : (Node *) makeNullConst(get_atttype(table, follows), -1, InvalidOid);
	Node	   *own = copyObject(value);
	Node	   *name = (Node *) shard_make_id(REGCLASSOID, table);
	SubLink    *parents = makeNode(SubLink);
	List	   *targets;
	Piece	   *piece;

	if (IsA(own, Var))
		((Var *) own)->varno = ((Var *) own)->varnosyn = 1;
	targets = list_make1(makeTargetEntry((Expr *) own_call("find_parent", (Oid[]) {REGCLASSOID, ANYELEMENTOID}, 2, TEXTOID,
														   list_make2(name, own)), 1, "parent", false));
	piece = shard_add_piece(splitter, query_over(source, targets));
	piece->finds_parents = true;
	targets = deliver(piece, targets);
	*parents = (SubLink) {.xpr.type = T_SubLink, .subLinkType = ARRAY_SUBLINK, .subselect = (Node *) query_over(piece->staged, targets), .location = -1};
	insert->hasSubLinks = true;
	return own_call("takes_follower", (Oid[]) {ANYELEMENTOID, TEXTARRAYOID}, 2, BOOLOID, list_make2(value, parents));
}

/*
 * Of new rows with one value, DO NOTHING keeps the first.  But shards write one
 * after the other, so the later rows are left out.  That is the same only with
 * one arbiter, and with no trigger that may change or skip a row.
 */
static Node *
if_first(Query *insert, Node *condition)
{
	OnConflictExpr *conflict = insert->onConflict;
	Relation	table;
	bool		has_triggers;
	List	   *values = NIL;
	CaseExpr   *choice = makeNode(CaseExpr);
	CaseWhen   *first = makeNode(CaseWhen);

	if (conflict == NULL || conflict->action != ONCONFLICT_NOTHING || conflict->arbiterElems == NIL || conflict->arbiterWhere != NULL)
		return condition;
	table = relation_open(rt_fetch(insert->resultRelation, insert->rtable)->relid, NoLock);
	has_triggers = table->trigdesc != NULL && table->trigdesc->trig_insert_before_row;
	relation_close(table, NoLock);
	foreach_node(InferenceElem, element, conflict->arbiterElems)
	{
		TargetEntry *given = IsA(element->expr, Var) ? get_tle_by_resno(insert->targetList, ((Var *) element->expr)->varattno) : NULL;

		if (given == NULL || has_triggers || given->resno == shard_written_rows(insert).key)
			return condition;
		values = lappend(values, given->expr);
	}
	first->expr = (Expr *) own_call("is_first", (Oid[]) {ANYOID}, 1, BOOLOID, values);
	first->result = (Expr *) condition;
	choice->casetype = BOOLOID;
	choice->args = list_make1(first);
	choice->defresult = (Expr *) makeBoolConst(false, false);
	return (Node *) choice;
}

/* Every shard has the whole source.  Only that of a row's key can tell that it has no match. */
static void
insert_only_here(Query *merge, MergeAction *action, Rows rows)
{
	TargetEntry *value = get_tle_by_resno(action->targetList, rows.key);

	if (rows.follows != InvalidAttrNumber)
		shard_cannot_split("this MERGE", "It inserts into a table that follows its parent. Use INSERT with ON CONFLICT, or an UPDATE and then an INSERT.");
	if (value == NULL || !shard_is_only_key(merge->mergeJoinCondition, merge->resultRelation, rows.key, (Node *) value->expr))
		shard_cannot_split("this MERGE", "Compare the key in ON with the value that it gets in INSERT.");
	action->qual = make_and_qual(is_here(value->expr), action->qual);
}

/* Each row of the INSERT is made on the shard that it belongs to. */
static bool
inserts_in_place(Query *insert)
{
	TargetEntry *key = get_tle_by_resno(insert->targetList, shard_written_rows(insert).key);
	Level		outer = {.query = insert};
	Level		level = {.outer = &outer, .allows_random = true};
	RangeTblEntry *source;
	bool		is_cut = false;
	Place		place;
	Key		   *given;
	int			relation;

	if (key == NULL || list_length(insert->jointree->fromlist) != 1 || insert->cteList != NIL)
		return false;
	relation = linitial_node(RangeTblRef, insert->jointree->fromlist)->rtindex;
	source = rt_fetch(relation, insert->rtable);
	if (source->rtekind != RTE_SUBQUERY || source->subquery->rowMarks != NIL)
		return false;
	level.query = source->subquery;
	place = shard_place_below_cut(&level, &is_cut);
	foreach_ptr(Key, each, place.keys)
		each->relation = relation;
	given = place.share == SHARE_PART && !is_cut ? shard_key_in(&outer, place.keys, (Node *) key->expr) : NULL;
	/* An outer join gives nulls on any shard. */
	return given != NULL && !(given->nullable && shard_key_may_be_null(rt_fetch(insert->resultRelation, insert->rtable)->relid));
}

/* The gatherer computes whole rows, with their defaults.  Gives them as they are staged. */
static RangeTblEntry *
share_new_rows(Splitter *splitter, Query *insert)
{
	Query	   *source = makeNode(Query);
	Bitmapset  *relations = get_relids_in_jointree((Node *) insert->jointree, true, true);
	Piece	   *piece;

	source->commandType = CMD_SELECT;
	source->canSetTag = true;
	source->hasSubLinks = true;
	source->hasTargetSRFs = insert->hasTargetSRFs;
	source->jointree = insert->jointree;
	source->cteList = insert->cteList;
	foreach_node(RangeTblEntry, entry, insert->rtable)
	{
		bool		is_read = bms_is_member(foreach_current_index(entry) + 1, relations);

		source->rtable = lappend(source->rtable, is_read ? entry : shard_unused_entry());
		if (is_read)
			lfirst(list_nth_cell(insert->rtable, foreach_current_index(entry))) = shard_unused_entry();
	}
	foreach_node(TargetEntry, target, insert->targetList)
		source->targetList = lappend(source->targetList,
									 makeTargetEntry(target->expr, foreach_current_index(target) + 1, target->resname, false));
	piece = shard_share_query(splitter, source);

	insert->hasTargetSRFs = false;
	insert->rtable = lappend(insert->rtable, piece->staged);
	insert->jointree = shard_from_one(list_length(insert->rtable));
	foreach_node(TargetEntry, target, insert->targetList)
	{
		target->expr = list_nth_node(TargetEntry, source->targetList, foreach_current_index(target))->expr;
		((Var *) target->expr)->varno = ((Var *) target->expr)->varnosyn = list_length(insert->rtable);
	}
	return piece->staged;
}

/* Each shard takes those that belong to it.  One gets those without a key, which a trigger may store elsewhere. */
static void
take_own_rows(Splitter *splitter, Query *insert, RangeTblEntry *source, Rows rows)
{
	TargetEntry *key = get_tle_by_resno(insert->targetList, rows.key);

	if (rows.follows != InvalidAttrNumber)
		insert->jointree->quals = if_first(insert, has_parent_here(splitter, insert, source, rows.follows));
	else
		insert->jointree->quals = key != NULL ? if_first(insert, is_here(key->expr)) : takes_keyless_rows();
}

/* It will run on each shard of its table. */
static void
split_write(Splitter *splitter, Query *write, bool is_in_place)
{
	Rows		rows = shard_written_rows(write);
	int			flags = is_in_place ? QTW_IGNORE_RT_SUBQUERIES : 0;
	RangeTblEntry *source = NULL;

	if (rows.kind != ROWS_SHARDED && rows.kind != ROWS_SINGLE)
		shard_cannot_split("writing a reference table, a view or a temporary table together with a sharded table",
						   "Write each in a statement of its own.");
	if (write->commandType == CMD_INSERT && !is_in_place)
		source = share_new_rows(splitter, write);
	foreach_node(MergeAction, action, write->mergeActionList)
	{
		if (rows.kind == ROWS_SHARDED && action->commandType == CMD_INSERT)
			insert_only_here(write, action, rows);
	}
	splitter->on_each = true;
	shard_note_policies(splitter, write);
	(void) query_tree_walker(write, share_what_varies, splitter, flags);
	if (is_in_place)
		(void) query_tree_walker(write, shard_split_subqueries, splitter, flags);
	else
	{
		(void) share_values((Node *) write, splitter);
		shard_split_query(splitter, write, false);
	}
	if (query_tree_walker(write, has_varying_source, NULL, is_in_place ? flags : QTW_EXAMINE_RTES_BEFORE))
		shard_cannot_split("a write whose source could give each shard other rows",
						   "Put that source into a subquery that doesn't depend on the written row.");
	if (source != NULL && rows.kind == ROWS_SHARDED)
		take_own_rows(splitter, write, source, rows);
	splitter->on_each = false;
}

static bool
can_insert_in_place(Query *write)
{
	return write->commandType == CMD_INSERT && shard_written_rows(write).kind == ROWS_SHARDED && inserts_in_place(write);
}

/* NULL: the query now reads only shared rows, and takes the place of each reference to it. */
static Piece *
piece_for_cte(Splitter *splitter, Query *query, bool is_shared)
{
	Rows		rows = shard_written_rows(query);
	Piece	   *piece;

	/* The locked rows go to all shards at once, which saves a queue the round through the gatherer. */
	if (shard_locks_sharded_rows(query))
	{
		splitter->on_each = true;
		(void) share_values((Node *) query, splitter);
		shard_split_query(splitter, query, false);
		splitter->on_each = false;
		return NULL;
	}
	if (query->commandType == CMD_SELECT)
		return shard_share_query(splitter, query);
	split_write(splitter, query, can_insert_in_place(query));
	query->canSetTag = true;
	splitter->on_each = is_shared;
	piece = shard_add_piece(splitter, query);
	splitter->on_each = false;
	piece->shard = rows.kind == ROWS_SINGLE ? pstrdup(NameStr(rows.place)) : NULL;
	(void) deliver(piece, query->returningList);
	return piece;
}

static bool
writes_sharded_table(Query *query)
{
	foreach_node(CommonTableExpr, cte, query->cteList)
	{
		if (shard_written_rows((Query *) cte->ctequery).kind == ROWS_SHARDED)
			return true;
	}
	return shard_written_rows(query).kind == ROWS_SHARDED;
}

/* False: it is an INSERT whose rows belong to other shards.  The gateway may not have asked those. */
bool
shard_split_statement(Splitter *splitter, Query *query)
{
	bool		has_other_writes = query->hasModifyingCTE;
	bool		is_in_place;

	if (writes_sharded_table(query) && query->hasRecursive && has_other_writes)
		shard_cannot_split("a write in WITH RECURSIVE", "Move the recursion into a subquery.");
	if (writes_sharded_table(query) && !query->hasRecursive)
	{
		while (query->cteList != NIL)
		{
			Inliner		inliner = {linitial(query->cteList), NULL, -1};

			query->cteList = list_delete_first(query->cteList);
			inliner.piece = piece_for_cte(splitter, (Query *) inliner.cte->ctequery,
										  query->commandType != CMD_SELECT || query->cteList != NIL ||
										  shard_has_sharded_locks((Node *) query, NULL));
			if (inliner.piece != NULL)
				inliner.piece->is_unread = inliner.cte->cterefcount == 0;
			(void) inline_cte((Node *) query, &inliner);
		}
		query->hasModifyingCTE = false;
	}
	if (shard_written_rows(query).kind != ROWS_SHARDED)
	{
		(void) share_values((Node *) query, splitter);
		shard_split_query(splitter, query, false);
		return true;
	}
	if (query->commandType == CMD_INSERT)
		(void) share_values((Node *) query, splitter);
	is_in_place = can_insert_in_place(query);
	if (query->commandType == CMD_INSERT && !is_in_place && !has_other_writes)
		return false;
	split_write(splitter, query, is_in_place);
	return true;
}

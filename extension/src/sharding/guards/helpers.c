/*-------------------------------------------------------------------------
 *
 * helpers.c
 *	  Keep an undeclared function that declared code calls to its caller's rows.
 *
 * Such a helper reads only this shard's rows, like its caller (promises.c).  But
 * nobody has promised that for the helper, so each of its scans of a sharded table
 * must show that it is about one key.  It does so if it
 *
 *	- names a key,
 *	- looks up an id: a column of a unique index or of a link, or
 *	- is joined by a foreign key to a scan that does one of these.
 *
 * An id may belong to another key.  So a look-up fails if it finds a row of another
 * key.  It also fails if it finds none, because the row may be on another shard.
 * Helpers that were made with release 0.1 get the empty result, as they did there.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the tables of the
 * plan, which it holds already.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/pg_index.h"
#include "executor/executor.h"
#include "lib/ilist.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/guards/guards.h"
#include "sharding/planner/planner.h"

/* A column of an entry of the range table */
typedef struct Column
{
	Index		entry;
	AttrNumber	number;
} Column;

/* The query needs only those rows of "to" that have a partner in "from". */
typedef struct Pairing
{
	Column		from;
	Column		to;
} Pairing;

/* A value that a nested loop passes to its inner side */
typedef struct Passed
{
	int			parameter;
	Column		column;
	bool		keeps_outer;	/* outer rows without a partner count, too */
} Passed;

typedef struct Survey
{
	EState	   *state;
	List	   *scans;			/* of sharded tables */
	List	   *passed;
	List	   *pairings;
} Survey;

/* A scan that looks up an id.  It is in the memory of its query. */
typedef struct LookUp
{
	dlist_node	link;
	ScanState  *scan;
	ExecProcNodeMtd next_row;
	int64		own_hash;
	AttrNumber	key;			/* in the scan's slot, if that has it */
	List	   *values;			/* of ExprState */
	bool		must_find;
	MemoryContextCallback at_end;
} LookUp;

static dlist_head look_ups = DLIST_STATIC_INIT(look_ups);

pg_noreturn static void
refuse(ScanState *scan, const char *detail)
{
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_ONLY_A_PART),
			 errmsg("an undeclared function would see only one shard's rows of \"%s\"",
					RelationGetRelationName(scan->ss_currentRelation)),
			 errdetail_internal("%s", detail),
			 errhint("Pass the key to the function, and compare the table's key with it. Or call the function in a statement of its own."),
			 shard_note_refusal()));
}

static Rows
rows_of(ScanState *scan)
{
	return shard_rows_of(RelationGetRelid(scan->ss_currentRelation));
}

static Index
entry_of(ScanState *scan)
{
	return ((Scan *) scan->ps.plan)->scanrelid;
}

/*
 * Conditions
 */

static Bitmapset *
ids_of(ScanState *scan)
{
	Bitmapset  *ids = NULL;

	foreach_oid(index, RelationGetIndexList(scan->ss_currentRelation))
	{
		HeapTuple	row = SearchSysCacheCopy1(INDEXRELID, ObjectIdGetDatum(index));
		Form_pg_index form = row != NULL ? (Form_pg_index) GETSTRUCT(row) : NULL;

		for (int i = 0; form != NULL && form->indisunique && i < form->indnkeyatts; i++)
			ids = bms_add_member(ids, Max(form->indkey.values[i], 0));
	}
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(scan->ss_currentRelation)))
	{
		for (int i = 0; i < key->nkeys && shard_rows_of(key->confrelid).kind == ROWS_SHARDED && !shard_is_far(key->conoid); i++)
			ids = bms_add_member(ids, key->conkey[i]);
	}
	return bms_del_member(ids, 0);
}

static Passed *
passed_as(Survey *survey, Node *value)
{
	Param	   *param = (Param *) shard_without_casts(value);

	foreach_ptr(Passed, passed, IsA(param, Param) && param->paramkind == PARAM_EXEC ? survey->passed : NIL)
	{
		if (passed->parameter == param->paramid)
			return passed;
	}
	return NULL;
}

/* The two sides of "a = b" or of "a = ANY (b)", or NIL */
static List *
sides_of(Node *node)
{
	OpExpr	   *one = (OpExpr *) node;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) node;

	if (IsA(node, OpExpr) && shard_is_key_equality(one->opno, one->inputcollid))
		return one->args;
	return IsA(node, ScalarArrayOpExpr) && any->useOr && shard_is_key_equality(any->opno, any->inputcollid) ? any->args : NIL;
}

/*
 * Whether only rows with given values in one of these columns can pass.  Adds those
 * values.  A list means AND.  With a survey, a value of a nested loop is not given.
 */
static bool
is_limited(ScanState *scan, Node *node, Bitmapset *columns, Survey *survey, List **values)
{
	Param	   *tested = node != NULL && IsA(node, NullTest) ? (Param *) ((NullTest *) node)->arg : NULL;
	List	   *sides = node != NULL ? sides_of(node) : NIL;
	bool		is_null;

	check_stack_depth();
	if (node == NULL)
		return false;
	/* Only a generic plan still has the first part of "$1 IS NULL OR key = $1". */
	if (tested != NULL && IsA(tested, Param) && tested->paramkind == PARAM_EXTERN)
		return !DatumGetBool(ExecEvalExpr(ExecInitExprWithParams((Expr *) node, scan->ps.state->es_param_list_info),
										  scan->ps.ps_ExprContext, &is_null));
	for (int side = 0; sides != NIL && side < (IsA(node, OpExpr) ? 2 : 1); side++)
	{
		Node	   *value = list_nth(sides, 1 - side);

		if (bms_is_member(shard_scanned_column(scan, list_nth(sides, side)), columns) && !contain_var_clause(value) &&
			!contain_subplans(value) && !contain_volatile_functions(value) && (survey == NULL || passed_as(survey, value) == NULL))
		{
			*values = lappend(*values, value);
			return true;
		}
	}
	if (!IsA(node, List) && !is_andclause(node) && !is_orclause(node))
		return false;
	foreach_ptr(Node, part, IsA(node, List) ? (List *) node : ((BoolExpr *) node)->args)
	{
		if (is_limited(scan, part, columns, survey, values) != is_orclause(node))
			return !is_orclause(node);
	}
	return is_orclause(node);
}

static bool
names_key(ScanState *scan, Survey *survey)
{
	AttrNumber	key = rows_of(scan).key;

	return key != InvalidAttrNumber &&
		is_limited(scan, (Node *) shard_scan_conditions(scan->ps.plan), bms_make_singleton(key), survey, &(List *) {NIL});
}

/*
 * Joins
 */

/* In a finished plan only varnosyn still says which table a value is from. */
static Column
column_above(Node *node)
{
	Var		   *var = (Var *) shard_without_casts(node);

	return IsA(var, Var) ? (Column) {var->varnosyn, var->varattnosyn} : (Column) {0};
}

static void
pair(Survey *survey, Column from, Column to)
{
	Pairing    *pairing = palloc_object(Pairing);

	*pairing = (Pairing) {from, to};
	survey->pairings = lappend(survey->pairings, pairing);
}

/* The rows of this side count also if they have no partner. */
static bool
keeps_side(Join *join, bool is_outer)
{
	return join->jointype == JOIN_FULL ||
		(is_outer ? join->jointype == JOIN_LEFT || join->jointype == JOIN_ANTI : join->jointype == JOIN_RIGHT || join->jointype == JOIN_RIGHT_ANTI);
}

static void
survey_join(Survey *survey, Join *join)
{
	List	   *own = IsA(join, HashJoin) ? ((HashJoin *) join)->hashclauses : IsA(join, MergeJoin) ? ((MergeJoin *) join)->mergeclauses : NIL;

	foreach_ptr(Node, condition, list_concat_copy(own, join->joinqual))
	{
		List	   *sides = IsA(condition, OpExpr) ? sides_of(condition) : NIL;

		for (int side = 0; side < list_length(sides); side++)
		{
			Var		   *to = (Var *) shard_without_casts(list_nth(sides, side));

			if (IsA(to, Var) && !keeps_side(join, to->varno == OUTER_VAR))
				pair(survey, column_above(list_nth(sides, 1 - side)), column_above((Node *) to));
		}
	}
	foreach_node(NestLoopParam, param, IsA(join, NestLoop) ? ((NestLoop *) join)->nestParams : NIL)
	{
		Passed	   *passed = palloc_object(Passed);

		*passed = (Passed) {param->paramno, column_above((Node *) param->paramval), keeps_side(join, true)};
		survey->passed = lappend(survey->passed, passed);
	}
}

/* A nested loop has its conditions in the scan of its inner side. */
static void
survey_scan(Survey *survey, ScanState *scan)
{
	survey->scans = list_append_unique_ptr(survey->scans, scan);
	foreach_ptr(Node, condition, shard_scan_conditions(scan->ps.plan))
	{
		List	   *sides = IsA(condition, OpExpr) ? sides_of(condition) : NIL;

		for (int side = 0; side < list_length(sides); side++)
		{
			Column		own = {entry_of(scan), shard_scanned_column(scan, list_nth(sides, side))};
			Passed	   *passed = passed_as(survey, list_nth(sides, 1 - side));

			if (passed != NULL)
				pair(survey, passed->column, own);
			if (passed != NULL && !passed->keeps_outer)
				pair(survey, own, passed->column);
		}
	}
}

static bool
survey_plan(PlanState *node, Survey *survey)
{
	Plan	   *plan = node->plan;

	if (IsA(plan, NestLoop) || IsA(plan, MergeJoin) || IsA(plan, HashJoin))
		survey_join(survey, (Join *) plan);
	else if ((IsA(plan, SeqScan) || IsA(plan, SampleScan) || IsA(plan, IndexScan) || IsA(plan, IndexOnlyScan) ||
			  IsA(plan, BitmapHeapScan)) && rows_of((ScanState *) node).kind == ROWS_SHARDED)
		survey_scan(survey, (ScanState *) node);
	return planstate_tree_walker(node, survey_plan, survey);
}

/* A partition stands for the table that the query names. */
static Column
as_named(Survey *survey, Column column)
{
	foreach_node(AppendRelInfo, member, survey->state->es_plannedstmt->appendRelations)
	{
		if (member->child_relid == column.entry && OidIsValid(member->parent_reloid))
			return as_named(survey, (Column) {member->parent_relid,
							column.number > 0 && column.number <= member->num_child_cols ? member->parent_colnos[column.number - 1] : 0});
	}
	return column;
}

static Oid
sharded_table_of(Survey *survey, Column column)
{
	RangeTblEntry *entry = column.entry > 0 && column.entry <= survey->state->es_range_table_size ?
		exec_rt_fetch(column.entry, survey->state) : NULL;

	return entry != NULL && entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED ? entry->relid : InvalidOid;
}

static bool
refers_to(Survey *survey, Column child, Column parent)
{
	Oid			tables[] = {sharded_table_of(survey, child), sharded_table_of(survey, parent)};
	Relation	table;
	bool		refers = false;

	if (!OidIsValid(tables[0]) || !OidIsValid(tables[1]))
		return false;
	table = table_open(tables[0], AccessShareLock);
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		for (int i = 0; key->confrelid == tables[1] && i < key->nkeys && !shard_is_far(key->conoid); i++)
			refers |= key->conkey[i] == child.number && key->confkey[i] == parent.number;
	}
	table_close(table, AccessShareLock);
	return refers;
}

/* Adds the entries that foreign keys lead to from these. */
static Bitmapset *
with_joined(Survey *survey, Bitmapset *entries)
{
	for (int before = -1; before < bms_num_members(entries);)
	{
		before = bms_num_members(entries);
		foreach_ptr(Pairing, pairing, survey->pairings)
		{
			Column		from = as_named(survey, pairing->from);
			Column		to = as_named(survey, pairing->to);

			if (bms_is_member(from.entry, entries) && !bms_is_member(to.entry, entries) &&
				(refers_to(survey, from, to) || refers_to(survey, to, from)))
				entries = bms_add_member(entries, to.entry);
		}
	}
	return entries;
}

/*
 * Look-ups
 */

static LookUp *
look_up_of(PlanState *scan)
{
	dlist_iter	each;

	dlist_foreach(each, &look_ups)
	{
		LookUp	   *look_up = dlist_container(LookUp, link, each.cur);

		if (&look_up->scan->ps == scan)
			return look_up;
	}
	elog(ERROR, "a scan has lost its look-up");
}

/* No shard has a row for a null. */
static bool
seeks_nothing(LookUp *look_up)
{
	bool		is_null = true;

	foreach_node(ExprState, value, look_up->values)
	{
		if (is_null)
			(void) ExecEvalExprSwitchContext(value, look_up->scan->ps.ps_ExprContext, &is_null);
	}
	return is_null;
}

static bool
has_other_key(LookUp *look_up)
{
	TupleTableSlot *row = look_up->scan->ss_ScanTupleSlot;
	bool		is_null;
	Datum		key;

	if (look_up->key == InvalidAttrNumber || look_up->own_hash == ANY_KEY_HERE)
		return false;
	key = slot_getattr(row, look_up->key, &is_null);
	return !is_null && shard_hash_of_key(key, TupleDescAttr(row->tts_tupleDescriptor, look_up->key - 1)->atttypid) != look_up->own_hash;
}

static TupleTableSlot *
next_found_row(PlanState *scan)
{
	LookUp	   *look_up = look_up_of(scan);
	TupleTableSlot *row = look_up->next_row(scan);

	if (TupIsNull(row) && look_up->must_find && !seeks_nothing(look_up))
		refuse(look_up->scan, "Declared code has called it. This shard has no row with the id that it looks up, but another shard may have one.");
	if (!TupIsNull(row) && has_other_key(look_up))
		refuse(look_up->scan, "Declared code has called it, and it has found a row of another key than its caller's.");
	look_up->must_find = false;
	return row;
}

static void
end_look_up(void *look_up)
{
	dlist_delete(&((LookUp *) look_up)->link);
}

static AttrNumber
key_in_slot(ScanState *scan)
{
	AttrNumber	key = rows_of(scan).key;

	if (!IsA(scan->ps.plan, IndexOnlyScan) || key == InvalidAttrNumber)
		return key;
	foreach_node(TargetEntry, column, ((IndexOnlyScan *) scan->ps.plan)->indextlist)
	{
		if (!column->resjunk && shard_scanned_column(scan, (Node *) column->expr) == key)
			return column->resno;
	}
	return InvalidAttrNumber;
}

/* An id that comes from another scan is that of a row on this shard. */
static void
watch_look_up(Survey *survey, ScanState *scan, List *values, int64 own_hash)
{
	LookUp	   *look_up = palloc_object(LookUp);
	Plan	   *plan = scan->ps.plan;

	*look_up = (LookUp) {.scan = scan, .next_row = scan->ps.ExecProcNodeReal, .own_hash = own_hash, .key = key_in_slot(scan),
	.at_end = {end_look_up, look_up}};
	look_up->must_find = bms_is_empty(plan->extParam) && !shard_is_of_first_version(shard_watched_function());
	foreach_ptr(Node, value, look_up->must_find ? values : NIL)
		look_up->values = lappend(look_up->values, ExecInitExprWithParams((Expr *) value, survey->state->es_param_list_info));
	dlist_push_head(&look_ups, &look_up->link);
	MemoryContextRegisterResetCallback(CurrentMemoryContext, &look_up->at_end);
	ExecSetExecProcNode(&scan->ps, next_found_row);
}

static Index
named_entry_of(Survey *survey, ScanState *scan)
{
	return as_named(survey, (Column) {entry_of(scan)}).entry;
}

/* Returns a scan that breaks the rules, or NULL.  With "own_hash", it also watches the look-ups. */
static ScanState *
find_unlimited_scan(QueryDesc *query, int64 *own_hash)
{
	Survey		survey = {query->estate};
	Bitmapset  *limited = NULL;
	List	   *others = NIL;

	(void) survey_plan(query->planstate, &survey);
	foreach_ptr(ScanState, scan, survey.scans)
	{
		List	   *values = NIL;

		if (names_key(scan, &survey))
			limited = bms_add_member(limited, named_entry_of(&survey, scan));
		else if (names_key(scan, NULL))
			continue;			/* that of an outer row, whose own scan must pass */
		else if (is_limited(scan, (Node *) shard_scan_conditions(scan->ps.plan), ids_of(scan), &survey, &values))
		{
			limited = bms_add_member(limited, named_entry_of(&survey, scan));
			if (own_hash != NULL)
				watch_look_up(&survey, scan, values, *own_hash);
		}
		else
			others = lappend(others, scan);
	}
	limited = others != NIL ? with_joined(&survey, limited) : limited;
	foreach_ptr(ScanState, scan, others)
	{
		if (!bms_is_member(named_entry_of(&survey, scan), limited))
			return scan;
	}
	return NULL;
}

/* After ExecutorStart(), in the memory of the query.  "own_hash": of the caller's key. */
void
shard_watch_helper(QueryDesc *query, int64 own_hash)
{
	ScanState  *scan = find_unlimited_scan(query, &own_hash);

	if (scan != NULL)
		refuse(scan, "Declared code has called it, and its statement names no key or id of that table.");
}

/* Before ExecutorStart().  A query that keeps the rules needs no call, even if calls/pins.c can't prove that. */
bool
shard_helper_is_limited(QueryDesc *query)
{
	QueryDesc	trial = *query;
	bool		is_limited;

	standard_ExecutorStart(&trial, EXEC_FLAG_EXPLAIN_ONLY | EXEC_FLAG_SKIP_TRIGGERS);
	is_limited = find_unlimited_scan(&trial, NULL) == NULL;
	standard_ExecutorEnd(&trial);
	return is_limited;
}

/*-------------------------------------------------------------------------
 *
 * plans.c
 *	  Find the limits of a helper's query that only its plan shows.
 *
 * The planner moves conditions into views and subqueries, inlines functions, and drops
 * the alternatives that are constant.  conditions.c does none of that.  So if it finds no
 * limit for the query of a helper (promises.c), the plan is asked.  There each scan of a
 * sharded table must name a key or an id, or be joined by a foreign key to one that does.
 *
 * Runs in backends of a shard.  Locks: AccessShareLock on the tables of the plan, which
 * it holds already.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "nodes/nodeFuncs.h"
#include "nodes/pathnodes.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/locality/locality.h"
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

/* The two sides of "a = b", or NIL */
static List *
sides_of(Node *node)
{
	OpExpr	   *test = (OpExpr *) node;

	return IsA(test, OpExpr) && shard_is_key_equality(test->opno, test->inputcollid) ? test->args : NIL;
}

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
		List	   *sides = sides_of(condition);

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
		List	   *sides = sides_of(condition);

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
	Id			from = {sharded_table_of(survey, child), child.number};
	Id			to = {sharded_table_of(survey, parent), parent.number};

	return OidIsValid(from.table) && OidIsValid(to.table) && shard_refers_to(from, to);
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

static Index
named_entry_of(Survey *survey, ScanState *scan)
{
	return as_named(survey, (Column) {entry_of(scan)}).entry;
}

static PlanLimit
limit_of_scans(Survey *survey)
{
	Bitmapset  *joined = NULL;
	Bitmapset  *all = NULL;
	Bitmapset  *own = NULL;
	Bitmapset  *limited = NULL;
	Bitmapset  *unlimited = NULL;

	foreach_ptr(Passed, passed, survey->passed)
		joined = bms_add_member(joined, passed->parameter);
	foreach_ptr(ScanState, scan, survey->scans)
	{
		PlanLimit	limit = shard_limit_of_scan(scan, joined);
		Index		entry = named_entry_of(survey, scan);

		all = bms_add_member(all, entry);
		if (limit == LIMIT_OWN_KEYS)
			own = bms_add_member(own, entry);
		if (limit <= LIMIT_CHECKED)
			limited = bms_add_member(limited, entry);
		if (limit == LIMIT_NONE)
			unlimited = bms_add_member(unlimited, entry);
	}
	if (bms_is_subset(all, with_joined(survey, own)))
		return LIMIT_OWN_KEYS;
	return bms_is_subset(unlimited, with_joined(survey, limited)) ? LIMIT_CHECKED : LIMIT_NONE;
}

/* The query hasn't started.  This starts a copy as EXPLAIN does, which reads no rows. */
PlanLimit
shard_limit_of_plan(QueryDesc *query)
{
	QueryDesc	trial = *query;
	Survey		survey = {0};
	MemoryContext old;
	PlanLimit	limit;

	standard_ExecutorStart(&trial, EXEC_FLAG_EXPLAIN_ONLY | EXEC_FLAG_SKIP_TRIGGERS);
	survey.state = trial.estate;
	old = MemoryContextSwitchTo(trial.estate->es_query_cxt);
	(void) survey_plan(trial.planstate, &survey);
	limit = limit_of_scans(&survey);
	MemoryContextSwitchTo(old);
	standard_ExecutorEnd(&trial);
	return limit;
}

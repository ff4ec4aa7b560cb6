/*-------------------------------------------------------------------------
 *
 * hidden_rows.c
 *	  Find the queries of the catalogs that would see the session's temporary objects at home.
 *
 * This shard's catalogs lack the rows of those objects (hidden_tables.c).  So we make up each
 * such row, and try the conditions of the plan's scans on it.  A query is refused if they let that
 * row pass, and an equality keeps out that of an unrelated permanent object.  Any other query lists
 * objects, or joins them by their OIDs, and such code needn't care for temporary ones.
 *
 * The query itself might never apply a condition to that row, so we try only those that can't fail on it.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* In each of the catalogs below */
#define OID_COLUMN		1
#define NAME_COLUMN		2
#define SCHEMA_COLUMN	3

/* No schema has it. */
#define OTHER_SCHEMA	(FirstNormalObjectId - 1)

/* What we know of a row */
typedef struct Row
{
	const char *name;
	Oid			schema;
	char		persistence;
} Row;

typedef struct Trial
{
	Scan	   *scan;
	Oid			catalog;
	Row			row;
	bool		is_unknown;		/* the condition needs more than the row tells, or could fail */
	bool		tries_only_equalities;
} Trial;

static List *
add_scans(List *scans, Plan *plan)
{
	if (plan == NULL)
		return scans;
	if (IsA(plan, SeqScan) || IsA(plan, IndexScan) || IsA(plan, IndexOnlyScan) || IsA(plan, BitmapHeapScan))
		return lappend(scans, plan);
	foreach_ptr(Plan, part, IsA(plan, Append) ? ((Append *) plan)->appendplans : IsA(plan, MergeAppend) ? ((MergeAppend *) plan)->mergeplans :
				IsA(plan, SubqueryScan) ? list_make1(((SubqueryScan *) plan)->subplan) : NIL)
		scans = add_scans(scans, part);
	return add_scans(add_scans(scans, plan->lefttree), plan->righttree);
}

/* Returns 0 if the node is no column. */
static AttrNumber
column_of(Node *node, Scan *scan)
{
	if (IsA(node, Var) && ((Var *) node)->varno == INDEX_VAR)
		node = (Node *) list_nth_node(TargetEntry, ((IndexOnlyScan *) scan)->indextlist, ((Var *) node)->varattno - 1)->expr;
	return IsA(node, Var) ? ((Var *) node)->varattno : 0;
}

static bool
may_fail(Oid function, void *context)
{
	return !get_func_leakproof(function) && function != F_LOWER_TEXT && function != F_UPPER_TEXT &&
		function != F_NAMELIKE && function != F_NAMENLIKE && function != F_NAMEREGEXEQ && function != F_NAMEREGEXNE;
}

static bool
can_try(Node *node)
{
	if (IsA(node, Var) || IsA(node, SubPlan) || (IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN))
		return false;
	/* current_schemas(true) lacks the temporary schema here. */
	if (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_CURRENT_SCHEMAS)
		return equal(linitial(((FuncExpr *) node)->args), makeBoolConst(false, false));
	return !(IsA(node, CoerceToDomain) || check_functions_in_node(node, may_fail, NULL)) || !contain_var_clause(node);
}

static bool
is_equality(Node *condition)
{
	return IsA(condition, OpExpr) ? get_oprrest(((OpExpr *) condition)->opno) == F_EQSEL :
		IsA(condition, ScalarArrayOpExpr) && get_oprrest(((ScalarArrayOpExpr *) condition)->opno) == F_EQSEL;
}

static Node *
with_row(Node *node, Trial *trial)
{
	AttrNumber	column = node != NULL ? column_of(node, trial->scan) : 0;
	Var		   *var = (Var *) node;
	Datum		value;

	if (node == NULL)
		return NULL;
	if (column == NAME_COLUMN)
		value = DirectFunctionCall1(namein, CStringGetDatum(trial->row.name));
	else if (column == SCHEMA_COLUMN && trial->catalog != NamespaceRelationId)
		value = ObjectIdGetDatum(trial->row.schema);
	else if (column == Anum_pg_class_relpersistence && trial->catalog == RelationRelationId)
		value = CharGetDatum(trial->row.persistence);
	else if (column == Anum_pg_class_relispartition && trial->catalog == RelationRelationId)
		value = BoolGetDatum(false);
	else
	{
		trial->is_unknown |= !can_try(node);
		return trial->is_unknown ? node : expression_tree_mutator(node, with_row, trial);
	}
	return (Node *) makeConst(var->vartype, -1, var->varcollid, get_typlen(var->vartype), value, false, get_typbyval(var->vartype));
}

/* An OID that the code knows already, such as TG_RELID, is that of an object of this shard. */
static bool
asks_for_oid(Node *condition, Trial trial)
{
	List	   *sides = IsA(condition, OpExpr) && ((OpExpr *) condition)->opfuncid == F_OIDEQ ? ((OpExpr *) condition)->args : NIL;

	foreach_ptr(Node, side, trial.catalog != NamespaceRelationId ? sides : NIL)
	{
		if (column_of(side, trial.scan) == OID_COLUMN)
			return with_row(list_nth(sides, 1 - foreach_current_index(side)), &trial) != NULL && !trial.is_unknown;
	}
	return false;
}

static bool
may_pass(Trial trial, Row row, ExprContext *context)
{
	trial.row = row;
	foreach_ptr(Node, condition, shard_scan_conditions(&trial.scan->plan))
	{
		Node	   *test;
		bool		is_null;

		trial.is_unknown = false;
		if (asks_for_oid(condition, trial))
			return false;
		test = with_row(condition, &trial);
		if (trial.is_unknown || contain_volatile_functions(test) || (trial.tries_only_equalities && !is_equality(condition)))
			continue;
		if (!DatumGetBool(ExecEvalExpr(ExecInitExprWithParams((Expr *) test, context->ecxt_param_list_info), context, &is_null)) || is_null)
			return false;
	}
	return true;
}

/* No scan shows a name that is joined with the catalog, so we also look among the query's constants and variables. */
static bool
has_name(QueryDesc *query, const char *name)
{
	ParamListInfo params = copyParamList(query->params);
	bool		found = strstr(query->sourceText, psprintf("'%s'", name)) != NULL;

	for (int i = 0; params != NULL && i < params->numParams; i++)
	{
		ParamExternData *param = &params->params[i];

		if (!param->isnull && (param->ptype == TEXTOID || param->ptype == VARCHAROID || param->ptype == NAMEOID))
			found |= strcmp(param->ptype == NAMEOID ? NameStr(*DatumGetName(param->value)) : TextDatumGetCString(param->value), name) == 0;
	}
	return found;
}

/* If a permanent table has the name too, the query is taken to mean that one, unless it asks for temporary ones. */
static bool
singles_out(QueryDesc *query, Trial trial, const char *name, ExprContext *context)
{
	Oid			own = trial.catalog != ProcedureRelationId ? RelnameGetRelid(name) : InvalidOid;
	Oid			own_schema;
	Oid			toast_schema;

	GetTempNamespaceState(&own_schema, &toast_schema);
	if ((OidIsValid(own) && get_rel_persistence(own) == RELPERSISTENCE_TEMP) ||
		!(may_pass(trial, (Row) {name, own_schema, RELPERSISTENCE_TEMP}, context) ||
		  may_pass(trial, (Row) {name, shard_temporary_schema(), RELPERSISTENCE_TEMP}, context)))
		return false;
	trial.tries_only_equalities = true;
	return !may_pass(trial, (Row) {OidIsValid(own) ? name : "unrelated", OTHER_SCHEMA, RELPERSISTENCE_PERMANENT}, context) ||
		(OidIsValid(own) ? strstr(query->sourceText, "pg_my_temp_schema") != NULL && has_name(query, name) : has_name(query, name));
}

/* A query is about to start. */
void
shard_check_catalog_query(QueryDesc *query, int eflags)
{
	PlannedStmt *plan = query->plannedstmt;
	List	   *scans;
	List	   *trials = NIL;
	ExprContext *context;
	bool		has_temporary_schema = true;

	if (likely(!shard_may_miss_objects()) || shard_in_own_code || (eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 || query->sourceText == NULL)
		return;
	scans = add_scans(NIL, plan->planTree);
	foreach_ptr(Plan, part, plan->subplans)
		scans = add_scans(scans, part);
	foreach_ptr(Scan, scan, scans)
	{
		Trial		trial = {scan, rt_fetch(scan->scanrelid, plan->rtable)->relid};

		if (trial.catalog == RelationRelationId || trial.catalog == TypeRelationId || trial.catalog == ProcedureRelationId ||
			trial.catalog == NamespaceRelationId)
			trials = lappend(trials, memcpy(palloc_object(Trial), &trial, sizeof(trial)));
	}
	if (trials == NIL || strstr(query->sourceText, OWN_QUESTION) != NULL)
		return;

	context = CreateStandaloneExprContext();
	context->ecxt_param_list_info = query->params;
	foreach_ptr(Trial, trial, trials)
		has_temporary_schema &= trial->catalog != NamespaceRelationId || may_pass(*trial, (Row) {"pg_temp_1"}, context);
	foreach_ptr(Trial, trial, has_temporary_schema ? trials : NIL)
	{
		foreach_ptr(char, name, shard_missed_names(trial->catalog))
		{
			if (singles_out(query, *trial, name, context))
				shard_refuse_temporary(name);
		}
	}
	FreeExprContext(context, true);
}

/*-------------------------------------------------------------------------
 *
 * early_rows.c
 *	  Notice when rows that were read early no longer fit the context.
 *
 * One server reads a row when its query needs it, with the role and the settings of
 * that moment.  Other shards must read all rows when the query starts.  The two differ
 * if a cursor is fetched by another role, or if the statement itself calls set_config().
 *
 * So we remember the context of the early read, and what in the query can see it.  An
 * expression that depends on no row is compared by its values in both contexts, which
 * is exact.  For any other, a change that its function might see counts.  A volatile
 * function is never run for a comparison, because it may write.  What an application's
 * function might see is judged by the words of its definition.
 *
 * The check comes when a scan begins.  Whether one server would see a change in the
 * middle of a scan depends on its plan, so no program can rely on that.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the tables and views that
 * a function names, once the context has changed.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/transam.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_coerce.h"
#include "parser/scansup.h"
#include "rewrite/rowsecurity.h"
#include "utils/builtins.h"
#include "utils/catcache.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

struct EarlyRows
{
	Context		context;
	List	   *values;			/* expressions that depend on the context, and on no row */
	int			sees;			/* the set of ContextChange that the other expressions may see */
	List	   *functions;		/* the application's functions in those, whose bodies may see more */
	List	   *relations;		/* the tables and views that those bodies name */
	bool		acts;			/* the bodies may do more than use those, or in a way that their words don't show */
	bool		locks_rows;		/* they may change or lock existing rows */
};

/* In the memory of its query */
typedef struct Watch
{
	ScanCheck	check;
	void	   *argument;
} Watch;

/*
 * What a query can see, and what it can change
 */

static bool
may_set(Oid function, void *context)
{
	return function == F_SET_CONFIG || (function >= FirstNormalObjectId && func_volatile(function) == PROVOLATILE_VOLATILE);
}

/* May this query change the context while it runs? */
bool
shard_may_change_context(Query *query)
{
	return shard_calls_function(query, may_set, NULL);
}

static bool
may_see_context(Oid function, void *context)
{
	char		volatility = func_volatile(function);

	return volatility != PROVOLATILE_IMMUTABLE && function != F_NOW && function != F_TRANSACTION_TIMESTAMP &&
		(volatility != PROVOLATILE_VOLATILE || function >= FirstNormalObjectId);
}

/* Might a setting change how such a value is read, written or converted? */
static bool
is_formatted(Oid type)
{
	return !list_member_oid(list_make5_oid(BOOLOID, INT2OID, INT4OID, INT8OID, NUMERICOID), type) &&
		!list_member_oid(list_make5_oid(UUIDOID, JSONOID, JSONBOID, UNKNOWNOID, VOIDOID), type) &&
		TypeCategory(type) != TYPCATEGORY_STRING && TypeCategory(type) != TYPCATEGORY_ENUM;
}

static bool
has_format(Oid type)
{
	return shard_type_contains(type, is_formatted);
}

/* Might an operand or the result of this call have a format? */
static bool
handles_formats(Node *call)
{
	if (IsA(call, CoerceViaIO))
		return has_format(exprType(call)) || has_format(exprType((Node *) ((CoerceViaIO *) call)->arg));
	if (!IsA(call, FuncExpr) && !IsA(call, OpExpr))
		return true;
	foreach_ptr(Node, operand, IsA(call, FuncExpr) ? ((FuncExpr *) call)->args : ((OpExpr *) call)->args)
	{
		if (has_format(exprType(operand)))
			return true;
	}
	return has_format(exprType(call));
}

/* Such a built-in function, as concat() is, depends on settings only through the types that it gets. */
static bool
takes_any_type(Oid function)
{
	Oid		   *types;
	int			count;

	(void) get_func_signature(function, &types, &count);
	while (count > 0 && get_typtype(types[count - 1]) != TYPTYPE_PSEUDO)
		count--;
	return count > 0;
}

/* Notes what the function may see, whichever values it gets. */
static bool
note_function(Oid function, void *argument)
{
	EarlyRows  *early = argument;

	if (!may_see_context(function, NULL))
		return false;
	if (function >= FirstNormalObjectId)
		early->functions = list_append_unique_oid(early->functions, function);
	else if (function == F_CURRENT_SETTING_TEXT || function == F_CURRENT_SETTING_TEXT_BOOL)
		early->sees |= CHANGE_ANY;
	else if (function == F_CURRENT_USER)
		early->sees |= CHANGE_ROLE;
	else if (strstr(get_func_name(function), "has_") != NULL)
		early->sees |= CHANGE_ROLE | CHANGE_PATH;
	else if (!takes_any_type(function))
		early->sees |= CHANGE_FORMATS;
	return false;
}

static bool
is_volatile(Oid function, void *context)
{
	return func_volatile(function) == PROVOLATILE_VOLATILE;
}

static bool
lacks_one_value(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return IsA(node, Var) || IsA(node, SubLink) || IsA(node, Aggref) || IsA(node, WindowFunc) || IsA(node, GroupingFunc) ||
		IsA(node, MergeSupportFunc) || IsA(node, CaseTestExpr) || IsA(node, NextValueExpr) ||
		(IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
		check_functions_in_node(node, is_volatile, context) || expression_tree_walker(node, lacks_one_value, context);
}

static bool
collect(Node *node, EarlyRows *early)
{
	bool		may_see;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, collect, early, 0);
	may_see = check_functions_in_node(node, may_see_context, NULL);
	if (IsA(node, SQLValueFunction) || (may_see && !lacks_one_value(node, NULL) && !expression_returns_set(node)))
	{
		early->values = list_append_unique(early->values, copyObject(node));
		return false;
	}
	early->sees |= may_see && handles_formats(node) ? CHANGE_FORMATS : CHANGE_NONE;
	(void) check_functions_in_node(node, note_function, early);
	return expression_tree_walker(node, collect, early);
}

/* These rewritten queries run now, and their rows are used later.  Returns NULL if they don't depend on the context. */
EarlyRows *
shard_note_early_rows(List *queries)
{
	EarlyRows  *early = palloc0_object(EarlyRows);

	(void) collect((Node *) queries, early);
	if (early->values == NIL && early->functions == NIL && early->sees == CHANGE_NONE)
		return NULL;
	early->context = shard_own_context();
	return early;
}

/*
 * The bodies of functions
 *
 * Only running a body tells what its names mean.  So a word counts as every object of that
 * name, also in a comment.  Code that only an operator, a default or a trigger calls is missed.
 */

/* With its arguments and its result.  Returns NULL if we can't read its language. */
static char *
definition_of(Oid function)
{
	HeapTuple	row = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(function));
	Oid			language = row != NULL ? ((Form_pg_proc) GETSTRUCT(row))->prolang : InvalidOid;

	if (row == NULL || (language != SQLlanguageId && strcmp(get_language_name(language, false), "plpgsql") != 0))
		return NULL;
	return TextDatumGetCString(DirectFunctionCall1(pg_get_functiondef, ObjectIdGetDatum(function)));
}

static Const *
make_text(const char *text)
{
	return makeConst(TEXTOID, -1, DEFAULT_COLLATION_OID, -1, CStringGetTextDatum(text), false, false);
}

/* Of the text after "current_setting".  Returns an equal call if that names a custom setting by a constant, and else NULL. */
static FuncExpr *
call_of_setting(const char *arguments)
{
	const char *end;
	char	   *name;

	if (strncmp(arguments, "('", 2) != 0 || (end = strchr(arguments + 2, '\'')) == NULL)
		return NULL;
	name = pnstrdup(arguments + 2, end - arguments - 2);
	end += strncmp(end, "'::text", 7) == 0 ? 7 : 1;
	if (strchr(name, '.') == NULL || (*end != ',' && *end != ')'))
		return NULL;
	return makeFuncExpr(F_CURRENT_SETTING_TEXT_BOOL, TEXTOID, list_make2(make_text(name), makeBoolConst(true, false)),
						DEFAULT_COLLATION_OID, DEFAULT_COLLATION_OID, COERCE_EXPLICIT_CALL);
}

static void note_text(const char *text, bool uses_path, EarlyRows *early);

/* A view sees what its query sees.  A table sees what its policies see, and the role chooses those. */
static void
note_relation(Oid id, EarlyRows *early)
{
	Relation	relation = list_member_oid(early->relations, id) ? NULL : try_relation_open(id, AccessShareLock);
	List	   *texts = NIL;

	if (relation == NULL)
		return;
	early->relations = lappend_oid(early->relations, id);
	early->sees |= has_format(relation->rd_rel->reltype) ? CHANGE_FORMATS : CHANGE_NONE;
	early->sees |= relation->rd_rel->relrowsecurity ? CHANGE_ROLE : CHANGE_NONE;
	if (relation->rd_rel->relkind == RELKIND_VIEW)
		texts = list_make1(TextDatumGetCString(DirectFunctionCall1(pg_get_viewdef, ObjectIdGetDatum(id))));
	if (relation->rd_rsdesc != NULL)
	{
		List	   *conditions = NIL;

		/* Writing the text may rebuild the relation's policies. */
		foreach_ptr(RowSecurityPolicy, policy, relation->rd_rsdesc->policies)
			conditions = lappend(conditions, copyObject(policy->qual));
		foreach_ptr(Node, condition, conditions)
			texts = lappend(texts, deparse_expression(condition, deparse_context_for(get_rel_name(id), id), false, false));
	}
	relation_close(relation, AccessShareLock);
	foreach_ptr(char, text, texts)
		note_text(text, false, early);
}

/* Each table and view is also a type.  "uses_path": the caller's search path chooses among those of this name. */
static void
note_types(const char *word, bool uses_path, EarlyRows *early)
{
	CatCList   *types = SearchSysCacheList1(TYPENAMENSP, CStringGetDatum(word));

	if (uses_path && types->n_members > 1)
		early->values = list_append_unique(early->values, makeFuncExpr(F_TO_REGTYPE, REGTYPEOID, list_make1(make_text(psprintf("\"%s\"", word))),
																	   InvalidOid, DEFAULT_COLLATION_OID, COERCE_EXPLICIT_CALL));
	for (int i = 0; i < types->n_members; i++)
	{
		Form_pg_type type = (Form_pg_type) GETSTRUCT(&types->members[i]->tuple);

		if (isOtherTempNamespace(type->typnamespace))
			continue;
		if (OidIsValid(type->typrelid))
			note_relation(type->typrelid, early);
		else if (type->typtype != TYPTYPE_PSEUDO && has_format(type->oid))
			early->sees |= CHANGE_FORMATS;
	}
	ReleaseSysCacheList(types);
}

static int
seen_by_keyword(const char *word)
{
	char	   *spaced = psprintf(" %s ", word);

	if (strstr(" current_user current_role user session_user ", spaced) != NULL)
		return CHANGE_ROLE;
	if (strstr(" current_date current_time current_timestamp localtime localtimestamp zone float double real ", spaced) != NULL)
		return CHANGE_FORMATS;
	if (strcmp(word, "current_schema") == 0)
		return CHANGE_ROLE | CHANGE_PATH;
	return strstr(" execute show ", spaced) != NULL ? CHANGE_ANY : CHANGE_NONE;
}

/* "rest": the text after the word. */
static void
note_word(const char *word, const char *rest, bool uses_path, EarlyRows *early)
{
	FuncExpr   *setting = strcmp(word, "current_setting") == 0 ? call_of_setting(rest) : NULL;
	CatCList   *functions;

	if (setting != NULL)
	{
		early->values = list_append_unique(early->values, setting);
		return;
	}
	early->sees |= seen_by_keyword(word);
	note_types(word, uses_path, early);
	if (rest[strspn(rest, "\" \t\r\n")] != '(')
		return;
	functions = SearchSysCacheList1(PROCNAMEARGSNSP, CStringGetDatum(word));
	for (int i = 0; i < functions->n_members; i++)
	{
		Form_pg_proc function = (Form_pg_proc) GETSTRUCT(&functions->members[i]->tuple);

		(void) note_function(function->oid, early);
		early->acts |= function->oid < FirstNormalObjectId && function->provolatile == PROVOLATILE_VOLATILE &&
			strstr(" clock_timestamp gen_random_uuid uuidv4 uuidv7 ", psprintf(" %s ", word)) == NULL;
		if (get_typtype(function->prorettype) != TYPTYPE_PSEUDO && has_format(function->prorettype))
			early->sees |= CHANGE_FORMATS;
	}
	ReleaseSysCacheList(functions);
}

/* "last": the previous word, or a semicolon.  An exception ends the statement, so its moment doesn't matter. */
static bool
has_effect(const char *word, const char *last)
{
	char	   *spaced = psprintf(" %s ", word);

	return strstr(" execute notify ", spaced) != NULL ||
		(strcmp(last, "raise") == 0 && strstr(" debug log info notice warning ", spaced) != NULL) ||
		(strstr(" set reset lock ", spaced) != NULL && strstr(" ; begin then else loop function ", psprintf(" %s ", last)) != NULL);
}

static void
note_text(const char *text, bool uses_path, EarlyRows *early)
{
	const char *last = "";
	size_t		length;

	check_stack_depth();
	for (const char *at = text; *at != '\0'; at += Max(length, 1))
	{
		char		before = at > text ? at[-1] : ' ';
		char	   *word;

		CHECK_FOR_INTERRUPTS();
		last = *at == ';' ? ";" : last;
		if ((length = shard_word_length(at)) == 0)
			continue;
		word = before == '"' ? pnstrdup(at, length) : downcase_identifier(at, length, false, false);
		truncate_identifier(word, length, false);
		early->acts |= (before == '"' && at[length] != '"') || has_effect(word, last);
		early->locks_rows |= strstr(" update delete merge share ", psprintf(" %s ", word)) != NULL;
		last = word;
		note_word(word, at + length, uses_path && before != '.', early);
	}
}

/* Returns a copy that includes what the bodies may see.  Their words add to the list of functions while we go through it. */
static EarlyRows *
with_bodies(EarlyRows *noted, int changes)
{
	EarlyRows  *early = palloc_object(EarlyRows);

	*early = (EarlyRows) {noted->context, list_copy(noted->values), noted->sees, list_copy(noted->functions)};
	for (int i = 0; i < list_length(early->functions) && (early->sees & changes) == 0; i++)
	{
		const char *text = definition_of(list_nth_oid(early->functions, i));

		if (text == NULL)
			early->sees = CHANGE_ANY;
		else
			note_text(text, strstr(text, "\n SET search_path ") == NULL, early);
		early->acts |= text == NULL;
	}
	return early;
}

/* Do these functions surely do nothing but compute values, and use the relations that this lists? */
bool
shard_only_uses_relations(List *functions, List **relations, bool *locks_rows)
{
	EarlyRows  *early = with_bodies(&(EarlyRows) {.functions = functions}, CHANGE_NONE);

	*relations = early->relations;
	*locks_rows = early->locks_rows;
	return !early->acts;
}

/*
 * Comparing
 */

typedef struct Evaluation
{
	List	   *values;
	EState	   *state;
	List	   *results;		/* of Const */
} Evaluation;

static void
evaluate(void *argument)
{
	Evaluation *evaluation = argument;

	foreach_ptr(Node, value, evaluation->values)
	{
		Const	   *result = makeNode(Const);
		int16		length;

		get_typlenbyval(exprType(value), &length, &result->constbyval);
		result->constlen = length;
		result->constvalue = ExecEvalExpr(ExecPrepareExpr((Expr *) value, evaluation->state),
										  GetPerTupleExprContext(evaluation->state), &result->constisnull);
		if (!result->constisnull && length == -1)
			result->constvalue = PointerGetDatum(PG_DETOAST_DATUM_COPY(result->constvalue));
		evaluation->results = lappend(evaluation->results, result);
	}
}

/* Calls "run" in the context in which the rows were read. */
void
shard_run_as_early(EarlyRows *early, void (*run) (void *), void *argument)
{
	Context		context = early->context;

	context.initial = shard_initial_settings();
	context.is_signed = true;
	shard_run_in_context(&context, run, argument);
}

/* Might the rows be others if they were read now? */
bool
shard_are_rows_outdated(EarlyRows *early, ParamListInfo params)
{
	EState	   *state = CreateExecutorState();
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);
	int			changes = shard_changes_since(&early->context);
	bool		is_outdated;

	if (changes != CHANGE_NONE)
		early = with_bodies(early, changes);
	is_outdated = (changes & early->sees) != 0;
	state->es_param_list_info = params;
	if (changes != CHANGE_NONE && !is_outdated && early->values != NIL)
	{
		Evaluation	then = {early->values, state};
		Evaluation	now = {early->values, state};

		evaluate(&now);
		shard_run_as_early(early, evaluate, &then);
		is_outdated = !equal(then.results, now.results);
	}
	MemoryContextSwitchTo(old);
	FreeExecutorState(state);
	return is_outdated;
}

void
shard_refuse_outdated_rows(void)
{
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("a query over several shards cannot depend on a setting or role that changes after its start"),
				 errdetail("It has already chosen its shards, or read their rows, with the earlier value."),
				 errhint("Change the setting or role in a statement of its own, before the query starts or its cursor is opened."));
}

/*
 * The beginning of a scan
 */

static TupleTableSlot *first_row(PlanState *scan);

/* ExecReScan() shuts the scan's expression context down, which is how we learn that it begins again. */
static void
await_beginning(Datum scan)
{
	ExecSetExecProcNode((PlanState *) DatumGetPointer(scan), first_row);
}

static TupleTableSlot *
first_row(PlanState *scan)
{
	NodeWrapper *wrapper = shard_wrapper_of(scan, first_row);
	Watch	   *watch = wrapper->argument;
	TupleTableSlot *row;

	watch->check(watch->argument);
	ExecSetExecProcNode(scan, wrapper->inner);
	row = wrapper->inner(scan);
	RegisterExprContextCallback(scan->ps_ExprContext, await_beginning, PointerGetDatum(scan));
	return row;
}

static bool
watch_scans(PlanState *node, Watch *watch)
{
	bool		is_scan = IsA(node, NamedTuplestoreScanState) || IsA(node, SeqScanState) || IsA(node, SampleScanState) ||
		IsA(node, IndexScanState) || IsA(node, IndexOnlyScanState) || IsA(node, BitmapHeapScanState) ||
		IsA(node, TidScanState) || IsA(node, TidRangeScanState);

	if (is_scan)
		shard_wrap_node(node, first_row, watch);
	return planstate_tree_walker(node, watch_scans, watch);
}

/* Has "check" called whenever a scan of this started query begins, or begins again. */
void
shard_watch_scans(QueryDesc *query, ScanCheck check, void *argument)
{
	Watch	   *watch = MemoryContextAlloc(query->estate->es_query_cxt, sizeof(Watch));

	*watch = (Watch) {check, argument};
	(void) watch_scans(query->planstate, watch);
}

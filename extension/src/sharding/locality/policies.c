/*-------------------------------------------------------------------------
 *
 * policies.c
 *	  Find the key to which row-level security confines a statement, and check
 *	  that it stays on this shard.
 *
 * A policy "pins" a use of a sharded table if it lets only rows of one key pass,
 * and the session determines that key, as in
 *
 *		USING (org_id = current_setting('app.tenant')::bigint)
 *
 * We look at the rewritten query.  It has exactly the conditions that PostgreSQL
 * applies to this role, this command and these views, so we need no rules of our
 * own about owners, FORCE or BYPASSRLS.  conditions.c finds the pins, as it does
 * for a function's query.  We call all of them "premises" here: the key's value, and
 * conditions that must not be true, such as the second half of "... OR is_admin()".
 *
 * A gateway asks quorate.policy_key() which tables of a statement are pinned, and
 * to which key.  It then sends the statement to that key's shard, with a comment
 * that names the answer.  The answer may be outdated by then, so nothing relies
 * on it.  The planner hook finds the pins again, and stores the premises in the
 * plan.  They are evaluated before the plan runs, and whenever a scan has found no
 * further row, because a function may have changed a setting meanwhile.  A row
 * that a scan does return has passed the policy, so its key is here.
 *
 * A policy may read other sharded tables if it needs only rows that are on the
 * shard of its own row.  planner/places.c decides that.
 *
 * docs/internals/decisions.md#0052-policies-route has the reasons.
 *
 * Runs in client backends of a shard.  Locks: those of the statement's tables,
 * which quorate.policy_key() releases before it returns.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/xact.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "nodes/nodeFuncs.h"
#include "parser/analyze.h"
#include "parser/parse_relation.h"
#include "parser/parser.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "tcop/utility.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/json.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/ruleutils.h"

#include "gateway_protocol.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_policy_key);
PG_FUNCTION_INFO_V1(quorate_sql_is_local_policy);

/* A statement that was routed by policies ends with this, the name of its pins, and the end of the comment. */
#define POLICY_MARK			"\n/* quorate: routed by policies "
#define POLICY_MARK_END		" */"
#define PINS_NAME_LENGTH	16

/* The name of the unused entry of a plan's range table that holds the premises */
#define PREMISES_ENTRY		"quorate premises"

/* Results of key_of_premise() besides hashes */
#define NO_KEY		(-1)
#define ALL_KEYS	(-2)

/* What the policies of a statement say about its sharded tables */
typedef struct Uses
{
	List	   *tables;			/* one for each pinned use */
	List	   *premises;		/* a list for each of those */
	List	   *unpinned;		/* tables with a use that isn't pinned */
	List	   *policies;		/* conditions whose subqueries are no uses of the statement */
} Uses;

/* In the memory of a query that was routed by policies */
typedef struct Watch
{
	List	   *premises;
	List	   *states;			/* of the premises' expressions */
	ExprContext *context;
} Watch;

/* Whether any query has read a table since this was cleared */
static bool has_read_table = false;

/*
 * Pins
 */

/* The policies' conditions for this table.  New rows that fail theirs are refused on every shard. */
static List *
policies_of(Query *query, int relation, bool with_all_checks)
{
	List	   *conditions = list_copy(rt_fetch(relation, query->rtable)->securityQuals);

	foreach_node(WithCheckOption, check, relation == query->resultRelation ? query->withCheckOptions : NIL)
	{
		if (with_all_checks ? check->kind != WCO_VIEW_CHECK : query->commandType == CMD_INSERT && check->kind == WCO_RLS_INSERT_CHECK)
			conditions = lappend(conditions, check->qual);
	}
	return conditions;
}

/* EXCLUDED has the kind of a composite type. */
static bool
is_table(RangeTblEntry *entry)
{
	return entry->rtekind == RTE_RELATION && entry->relkind != RELKIND_COMPOSITE_TYPE;
}

static bool
find_pins(Node *node, Uses *pins)
{
	Query	   *query = (Query *) node;

	if (node == NULL || list_member_ptr(pins->policies, node))
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, find_pins, pins);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		int			relation = foreach_current_index(entry) + 1;
		List	   *premises;

		if (!is_table(entry) || shard_rows_of(entry->relid).kind != ROWS_SHARDED)
			continue;
		pins->policies = list_concat(pins->policies, policies_of(query, relation, true));
		premises = shard_policy_pins(query, relation, policies_of(query, relation, false));
		if (premises != NIL)
		{
			pins->tables = lappend_oid(pins->tables, entry->relid);
			pins->premises = lappend(pins->premises, premises);
		}
		else
			pins->unpinned = lappend_oid(pins->unpinned, entry->relid);
	}
	return query_tree_walker(query, find_pins, pins, 0);
}

/* Returns the tables whose uses are all pinned, as a JSON array of schemas and names.  That is the same on all shards. */
static char *
pinned_tables(Query *query, List **premises, bool *has_policies)
{
	Uses		pins = {NIL};
	List	   *named = NIL;
	StringInfoData json;

	(void) find_pins((Node *) query, &pins);
	*has_policies = pins.policies != NIL;
	initStringInfo(&json);
	appendStringInfoChar(&json, '[');
	foreach_oid(table, pins.tables)
	{
		if (list_member_oid(pins.unpinned, table))
			continue;
		*premises = list_concat_unique(*premises, list_nth(pins.premises, foreach_current_index(table)));
		if (list_member_oid(named, table))
			continue;
		appendStringInfoString(&json, named == NIL ? "[" : ",[");
		escape_json(&json, get_namespace_name(get_rel_namespace(table)));
		appendStringInfoChar(&json, ',');
		escape_json(&json, get_rel_name(table));
		appendStringInfoChar(&json, ']');
		named = lappend_oid(named, table);
	}
	appendStringInfoChar(&json, ']');
	return json.data;
}

/* It is a hash, because the name of a table could end the comment. */
static char *
name_of_pins(const char *tables)
{
	return psprintf("%016llx", (unsigned long long) hash_bytes_extended((const unsigned char *) tables, strlen(tables), 0));
}

/*
 * Premises
 */

static List *
prepare_premises(List *premises, EState *estate)
{
	List	   *states = NIL;

	foreach_node(List, premise, premises)
		states = lappend(states, ExecPrepareExpr((Expr *) shard_read_pin(premise).value, estate));
	return states;
}

/* Evaluates a premise.  Unless it lets no key or all keys pass, it gives the key and its type. */
static int64
key_of_premise(List *premise, ExprState *state, ExprContext *context, Datum *key, Oid *type)
{
	Pin			pin = shard_read_pin(premise);
	bool		is_null;

	*key = ExecEvalExpr(state, context, &is_null);
	*type = pin.type;
	if (is_null || !shard_parse_key(&pin, key))
		return NO_KEY;
	if (pin.form == FORM_PREMISE)
		return DatumGetBool(*key) ? ALL_KEYS : NO_KEY;
	return shard_hash_of_key(*key, *type);
}

/* The gateway repeats the statement if it can.  Otherwise its client gets this message with 40001. */
static void
refuse_route(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_OTHER_MAP),
			 errmsg("row-level security no longer confines this statement to shard \"%s\"", NameStr(this_shard.name)),
			 err_generic_string(PG_DIAG_DATATYPE_NAME, CONDITION_OTHER_PINS)));
}

static void
check_premises(Watch *watch)
{
	MemoryContext old = MemoryContextSwitchTo(watch->context->ecxt_per_tuple_memory);

	foreach_node(List, premise, watch->premises)
	{
		Datum		key;
		Oid			type;
		int64		hash = key_of_premise(premise, list_nth(watch->states, foreach_current_index(premise)), watch->context, &key, &type);

		if (hash == ALL_KEYS || (hash != NO_KEY && !shard_key_is_here(key, type)))
			refuse_route();
	}
	MemoryContextSwitchTo(old);
	ResetExprContext(watch->context);
}

static TupleTableSlot *
check_at_end(PlanState *scan)
{
	NodeWrapper *wrapper = shard_wrapper_of(scan, check_at_end);
	TupleTableSlot *row = wrapper->inner(scan);

	if (TupIsNull(row))
		check_premises(wrapper->argument);
	return row;
}

/* An Append may leave out all of its scans, if it prunes partitions by the key. */
static bool
watch_scans(PlanState *node, Watch *watch)
{
	bool		is_scan = IsA(node, AppendState) || IsA(node, MergeAppendState) || IsA(node, SeqScanState) || IsA(node, SampleScanState) ||
		IsA(node, IndexScanState) || IsA(node, IndexOnlyScanState) || IsA(node, BitmapHeapScanState) ||
		IsA(node, TidScanState) || IsA(node, TidRangeScanState) || IsA(node, CustomScanState);

	if (is_scan)
		shard_wrap_node(node, check_at_end, watch);
	return planstate_tree_walker(node, watch_scans, watch);
}

/* Called after ExecutorStart(), when the plan hasn't done anything yet. */
void
shard_watch_policies(QueryDesc *query)
{
	RangeTblEntry *note = shard_note_in(query->plannedstmt, PREMISES_ENTRY);
	MemoryContext old;
	Watch	   *watch;

	has_read_table |= query->plannedstmt->permInfos != NIL;
	if (note == NULL || note->values_lists == NIL)
		return;
	old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	watch = palloc_object(Watch);
	*watch = (Watch) {note->values_lists, prepare_premises(note->values_lists, query->estate), CreateExprContext(query->estate)};
	(void) watch_scans(query->planstate, watch);
	MemoryContextSwitchTo(old);
	check_premises(watch);
}

/*
 * Planning
 */

/* Returns the name of the pins that a gateway has relied on, or NULL. */
static const char *
pins_named_in(const char *text)
{
	size_t		length = text != NULL ? strlen(text) : 0;
	size_t		whole = strlen(POLICY_MARK) + PINS_NAME_LENGTH + strlen(POLICY_MARK_END);

	if (length < whole || strncmp(text + length - whole, POLICY_MARK, strlen(POLICY_MARK)) != 0)
		return NULL;
	return text + length - whole + strlen(POLICY_MARK);
}

/* The policies of a table are checked when the transaction that has changed definitions commits.  Until then we check here. */
static bool
check_new_policies(Node *node, void *context)
{
	Query	   *query = (Query *) node;

	if (!IsA(node, Query))
		return false;
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		int			relation = foreach_current_index(entry) + 1;

		foreach_ptr(Node, condition, is_table(entry) && shard_rows_of(entry->relid).kind != ROWS_LOCAL ? policies_of(query, relation, true) : NIL)
		{
			if (!shard_is_local_policy(query, relation, condition))
				shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
							 errmsg("a policy of \"%s\" needs rows that may be on another shard", get_rel_name(entry->relid)),
							 errhint("Join its subqueries to the row by the key, or by a validated foreign key."));
		}
	}
	return false;
}

/* Before planning: refuses a route that the policies don't justify.  Returns an entry for the plan with its premises, or NULL. */
RangeTblEntry *
shard_premises_of_route(Query *query, const char *text)
{
	const char *named = unlikely(shard_known) ? pins_named_in(text) : NULL;
	List	   *premises = NIL;
	bool		has_policies;
	RangeTblEntry *entry;

	if (query->hasRowSecurity && !shard_in_own_code && shard_has_changed_definitions())
		(void) contains_node(query, check_new_policies, NULL);
	if (named != NULL && strncmp(named, name_of_pins(pinned_tables(query, &premises, &has_policies)), PINS_NAME_LENGTH) != 0)
		refuse_route();
	if (premises == NIL)
		return NULL;
	entry = shard_new_note(PREMISES_ENTRY);
	entry->values_lists = premises;
	return entry;
}

/*
 * Questions
 */

/* Returns NULL unless the text becomes exactly one query. */
static Query *
rewritten(const char *text, ArrayType *types)
{
	List	   *statements = raw_parser(text, RAW_PARSE_DEFAULT);
	RawStmt    *statement;
	Query	   *query;
	List	   *queries;

	if (list_length(statements) != 1 || array_contains_nulls(types))
		return NULL;
	statement = linitial_node(RawStmt, statements);
	if (IsA(statement->stmt, ExplainStmt))
		statement->stmt = ((ExplainStmt *) statement->stmt)->query;
	if (IsA(statement->stmt, CopyStmt) && ((CopyStmt *) statement->stmt)->query != NULL)
		statement->stmt = ((CopyStmt *) statement->stmt)->query;
	query = parse_analyze_fixedparams(statement, text, (Oid *) ARR_DATA_PTR(types), ArrayGetNItems(ARR_NDIM(types), ARR_DIMS(types)), NULL);
	if (query->commandType == CMD_UTILITY && (query = UtilityContainsQuery(query->utilityStmt)) == NULL)
		return NULL;
	queries = QueryRewrite(query);
	return list_length(queries) == 1 ? linitial_node(Query, queries) : NULL;
}

/* gateway/shard-protocol.md describes the answer. */
static char *
describe_pins(const char *text, ArrayType *types)
{
	Query	   *query = rewritten(text, types);
	List	   *premises = NIL;
	bool		has_policies = true;
	char	   *tables = query != NULL ? pinned_tables(query, &premises, &has_policies) : "[]";
	EState	   *estate = CreateExecutorState();
	List	   *states = prepare_premises(premises, estate);
	int64		found = NO_KEY;
	char	   *shown = NULL;
	StringInfoData json;

	initStringInfo(&json);
	appendStringInfo(&json, "{\"tables\":%s,\"name\":\"%s\",\"hasPolicies\":%s,\"premises\":[",
					 tables, name_of_pins(tables), has_policies ? "true" : "false");
	has_read_table = false;
	foreach_node(List, premise, premises)
	{
		int			at = foreach_current_index(premise);
		Pin			pin = shard_read_pin(premise);
		Datum		key;
		Oid			type;
		int64		hash = key_of_premise(premise, list_nth(states, at), GetPerTupleExprContext(estate), &key, &type);

		if (hash != NO_KEY)
			found = found == NO_KEY || found == hash ? hash : ALL_KEYS;
		if (hash != NO_KEY && hash != ALL_KEYS)
			shown = shard_output_text(key, type);
		appendStringInfoString(&json, at == 0 ? "" : ",");
		escape_json(&json, psprintf("%d %s", pin.form, deparse_expression(pin.value, NIL, false, false)));
	}
	appendStringInfo(&json, "],\"readsTables\":%s,\"hashes\":%s", has_read_table ? "true" : "false",
					 found == ALL_KEYS ? "null" : found == NO_KEY ? "[]" : psprintf("[" INT64_FORMAT "]", found));
	if (shown != NULL && found != ALL_KEYS)
	{
		appendStringInfoString(&json, ",\"key\":");
		escape_json(&json, shown);
	}
	appendStringInfoChar(&json, '}');
	FreeExecutorState(estate);
	return json.data;
}

/*
 * (statement, types of its parameters).  The result is null if the statement or a premise
 * raises an error, because the question must not fail a transaction.  The statement
 * then reports that error by itself, if it gets that far.
 */
Datum
quorate_sql_policy_key(PG_FUNCTION_ARGS)
{
	char	   *statement = text_to_cstring(PG_GETARG_TEXT_PP(0));
	ArrayType  *types = PG_GETARG_ARRAYTYPE_P(1);
	MemoryContext memory = CurrentMemoryContext;
	ResourceOwner owner = CurrentResourceOwner;
	char	   *volatile answer = NULL;
	ErrorData  *volatile error = NULL;

	shard_require_shard();
	BeginInternalSubTransaction(NULL);
	MemoryContextSwitchTo(memory);
	PG_TRY();
	{
		answer = describe_pins(statement, types);
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(memory);
		error = CopyErrorData();
		FlushErrorState();
	}
	PG_END_TRY();
	RollbackAndReleaseCurrentSubTransaction();
	MemoryContextSwitchTo(memory);
	CurrentResourceOwner = owner;
	/* These end a wait, which the statement would only begin again. */
	if (error != NULL && (error->sqlerrcode == ERRCODE_QUERY_CANCELED || error->sqlerrcode == ERRCODE_LOCK_NOT_AVAILABLE ||
						  ERRCODE_TO_CATEGORY(error->sqlerrcode) == ERRCODE_TRANSACTION_ROLLBACK))
		ReThrowError(error);
	if (answer == NULL)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(answer));
}

/* (table, condition of one of its policies): does that need only rows on the shard of its own row? */
Datum
quorate_sql_is_local_policy(PG_FUNCTION_ARGS)
{
	/* Our SQL has just changed the map, and this backend may not have read that. */
	shard_require_shard();
	shard_announce_change();
	PG_RETURN_BOOL(shard_is_local_stored_policy(PG_GETARG_OID(0), stringToNode(text_to_cstring(PG_GETARG_TEXT_PP(1))), true));
}

/*-------------------------------------------------------------------------
 *
 * blocks.c
 *	  A DO block that changes definitions, and also uses rows.
 *
 * No shard could run it by itself: each would see other rows.  So only home runs
 * it, after the order "block".  Its queries ask the other shards as those of any
 * function do.  Each of its definitions, and each write of a sharded or reference
 * table, is then forwarded to them, and the block waits for that.  The gateway
 * (gateway/src/shards/ddl/blocks.ts) gets these requests:
 *
 *	"check"		may each shard run this write for its own rows?
 *	"write"		run it; the answer is the number of rows that only they have
 *	"define"	run this definition, LOCK or SET CONSTRAINTS
 *	"save"		make a savepoint, because an EXCEPTION block has begun
 *	"back"		go back to it
 *
 * A write that can't be forwarded is left to the guards, which refuse it.
 *
 * Runs in client backends of home.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "common/keywords.h"
#include "executor/executor.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "parser/scanner.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/plancache.h"
#include "utils/ruleutils.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* The plan's note that has a write's text */
#define TEXT_ENTRY		"quorate: to forward"

static bool is_ordered = false;
ENDS_WITH_TRANSACTION(is_ordered);

static ExecProcNodeMtd modify_table = NULL;

/* The order "block" */
void
shard_lead_next_block(void)
{
	is_ordered = true;
}

static void
catch_up(void)
{
	SubTransactionId savepoint = shard_block->back_to;

	shard_block->back_to = InvalidSubTransactionId;
	if (savepoint != InvalidSubTransactionId)
		(void) shard_forward("back", psprintf("%u", savepoint), NULL);
}

static int64
forward(const char *request, const char *text)
{
	SubTransactionId current = GetCurrentSubTransactionId();
	StringInfoData parcel;

	catch_up();
	if (current != shard_block->begun_in && (shard_block->savepoints == NIL || llast_xid(shard_block->savepoints) < current))
	{
		MemoryContext old = MemoryContextSwitchTo(shard_block->memory);

		shard_block->savepoints = lappend_xid(shard_block->savepoints, current);
		MemoryContextSwitchTo(old);
		(void) shard_forward("save", psprintf("%u", current), NULL);
	}
	shard_begin_parcel(&parcel, PARCEL_STATEMENT);
	shard_add_field(&parcel, text);
	return shard_forward(request, text, parcel.data);
}

/* After a rollback to a savepoint, notes how far the other shards must roll back when they next catch up. */
void
shard_undo_block(SubTransactionId ending)
{
	is_ordered = false;
	while (shard_block != NULL && shard_block->savepoints != NIL && llast_xid(shard_block->savepoints) >= ending)
	{
		shard_block->back_to = llast_xid(shard_block->savepoints);
		shard_block->savepoints = list_delete_last(shard_block->savepoints);
	}
}

/* Runs the client's DO.  With custom plans, the planner sees the values of variables. */
void
shard_run_block(void (*run) (void *), void *argument)
{
	LedBlock	own = {CurrentMemoryContext, GetCurrentSubTransactionId()};
	int			mode = plan_cache_mode;

	if (!is_ordered)
	{
		run(argument);
		return;
	}
	is_ordered = false;
	shard_block = &own;
	plan_cache_mode = PLAN_CACHE_MODE_FORCE_CUSTOM_PLAN;
	PG_TRY();
	{
		run(argument);
		catch_up();
	}
	PG_FINALLY();
	{
		shard_block = NULL;
		if (plan_cache_mode == PLAN_CACHE_MODE_FORCE_CUSTOM_PLAN)
			plan_cache_mode = mode;
	}
	PG_END_TRY();
}

/* Its own part of a text that may have several.  NULL: a function's body that is stored as a tree. */
char *
shard_text_of_statement(const char *text, int location, int length)
{
	if (text == NULL || location < 0 || strlen(text) < location + Max(length, 1))
		return NULL;
	return length > 0 ? pnstrdup(text + location, length) : pstrdup(text + location);
}

/* A statement of the block that is no query: here, and then on the other shards. */
void
shard_run_and_forward(void (*run) (void *), void *argument, const char *text)
{
	List	   *built;

	shard_block->built = NIL;
	with_override(shard_block->is_busy, true, run(argument));
	built = shard_block->built;
	(void) forward("define", text);
	foreach_oid(relation, built)
		shard_check_built(relation);
}

/*
 * Writes
 */

/* True: one of them isn't a plain name in the text. */
static bool
find_variables(Node *node, List **found)
{
	if (IsA(node, FieldSelect) && IsA(((FieldSelect *) node)->arg, Param))
		return true;
	if (IsA(node, Param) && ((Param *) node)->paramkind == PARAM_EXTERN)
		*found = lappend(*found, node);
	return false;
}

/* What a statement does with the ids of tables, functions and the like, which differ between shards.  Those of types don't. */
typedef struct IdUse
{
	List	   *named;			/* the casts of variables to regclass and its kin */
	bool		has_number;		/* it has another variable of type oid */
	bool		looks_up;		/* it uses a catalog, or a function that may */
	bool		casts_value;	/* it casts another number that is computed from variables */
} IdUse;

static bool
is_oid(Oid type)
{
	type = getBaseType(type);
	return type == OIDOID || type == OIDARRAYOID;
}

static bool
has_variables(Node *node)
{
	List	   *found = NIL;

	return contains_node(node, find_variables, &found) || found != NIL;
}

static bool
find_id_uses(Node *node, IdUse *use)
{
	Node	   *cast;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, find_id_uses, use, QTW_EXAMINE_RTES_BEFORE);
	if (IsA(node, RangeTblEntry))
	{
		use->looks_up |= ((RangeTblEntry *) node)->rtekind == RTE_RELATION && ((RangeTblEntry *) node)->relid < FirstNormalObjectId;
		return false;
	}
	cast = IsA(node, RelabelType) ? (Node *) ((RelabelType *) node)->arg :
		IsA(node, FuncExpr) && ((FuncExpr *) node)->funcformat != COERCE_EXPLICIT_CALL && ((FuncExpr *) node)->args != NIL ?
		linitial(((FuncExpr *) node)->args) : NULL;
	if (cast != NULL && shard_is_object_id(exprType(node)) && exprType(node) != OIDOID &&
		(is_oid(exprType(cast)) || shard_is_integer(getBaseType(exprType(cast)))))
	{
		if (IsA(node, RelabelType) && IsA(cast, Param) && ((Param *) cast)->paramkind == PARAM_EXTERN)
		{
			use->named = lappend(use->named, node);
			return false;
		}
		use->casts_value |= exprType(node) != REGTYPEOID && has_variables(cast);
	}
	use->has_number |= IsA(node, Param) && is_oid(exprType(node));
	use->looks_up |= IsA(node, ArrayCoerceExpr) && shard_is_object_id(get_element_type(exprType(node)));
	foreach_ptr(Node, argument, IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid != F_FORMAT_TYPE &&
				func_volatile(((FuncExpr *) node)->funcid) != PROVOLATILE_IMMUTABLE ? ((FuncExpr *) node)->args : NIL)
		use->looks_up |= is_oid(exprType(argument));
	return expression_tree_walker(node, find_id_uses, use);
}

/* Would the statement take a variable's value for the OID of an object?  Another shard has other OIDs. */
bool
shard_uses_local_ids(Query *query)
{
	IdUse		ids = {NIL};

	(void) find_id_uses((Node *) query, &ids);
	return ids.casts_value || (ids.has_number && ids.looks_up);
}

/*
 * An id that is cast to regclass or its kin travels as a name.  A subquery gives the
 * value its collation without making that explicit, so it ranks like a variable's.
 */
static char *
text_of_variable(Param *variable, ParamExternData *value, IdUse *ids)
{
	char	   *text = shard_literal(value->value, value->isnull, value->ptype, true);

	foreach_node(RelabelType, cast, ids->named)
	{
		if (((Param *) cast->arg)->location == variable->location)
			return shard_literal(value->value, value->isnull, cast->resulttype, true);
	}
	if (OidIsValid(variable->paramcollid) && variable->paramcollid != get_typcollation(value->ptype))
		return psprintf("(SELECT %s COLLATE %s)::%s", text, generate_collation_name(variable->paramcollid),
						format_type_extended(value->ptype, -1, FORMAT_TYPE_TYPEMOD_GIVEN | FORMAT_TYPE_FORCE_QUALIFY));
	return text;
}

static int
compare_locations(const ListCell *one, const ListCell *other)
{
	return lfirst_node(Param, one)->location - lfirst_node(Param, other)->location;
}

/* Of $1, a name, or names with dots: up to the token that follows */
static int
length_of_variable(const char *text)
{
	core_yy_extra_type extra;
	core_yyscan_t scanner = scanner_init(text, &extra, &ScanKeywords, ScanKeywordTokens);
	core_YYSTYPE value;
	YYLTYPE		end = 0;
	int			token;

	do
	{
		(void) core_yylex(&value, &end, scanner);
		token = core_yylex(&value, &end, scanner);
	} while (token == '.');
	scanner_finish(scanner);
	return token == 0 ? strlen(text) : end;
}

/* The statement, with values in the place of its variables.  NULL: it has no such text. */
static char *
text_to_forward(Query *query, const char *source, ParamListInfo params)
{
	char	   *own = shard_text_of_statement(source, query->stmt_location, query->stmt_len);
	List	   *variables = NIL;
	IdUse		ids = {NIL};
	StringInfoData text;
	int			done = 0;
	int			last = -1;

	if (own == NULL || contains_node(query, find_variables, &variables) || (variables != NIL && params == NULL))
		return NULL;
	(void) find_id_uses((Node *) query, &ids);
	if (ids.casts_value || (ids.has_number && ids.looks_up))
		return NULL;
	list_sort(variables, compare_locations);
	initStringInfo(&text);
	foreach_node(Param, variable, variables)
	{
		int			at = variable->location - query->stmt_location;
		ParamExternData space;
		ParamExternData *value;

		if (at >= 0 && at == last)
			continue;
		if (at < done || at >= strlen(own) || variable->paramid > params->numParams)
			return NULL;
		value = params->paramFetch != NULL ? params->paramFetch(params, variable->paramid, false, &space) :
			&params->params[variable->paramid - 1];
		if (value->ptype != variable->paramtype)
			return NULL;
		appendBinaryStringInfo(&text, own + done, at - done);
		appendStringInfo(&text, "(%s) ", text_of_variable(variable, value, &ids));
		last = at;
		done = at + length_of_variable(own + at);
	}
	appendStringInfoString(&text, own + done);
	return text.data;
}

static bool
writes_other_shards(Query *query)
{
	RowsKind	kind = query->resultRelation > 0 ? shard_rows_of(rt_fetch(query->resultRelation, query->rtable)->relid).kind : ROWS_NONE;

	return (kind == ROWS_SHARDED || kind == ROWS_REFERENCE) && query->querySource == QSRC_ORIGINAL &&
		query->returningList == NIL && !query->hasModifyingCTE;
}

/* Before planning: returns an entry for the plan with the text that the other shards must run, or NULL. */
RangeTblEntry *
shard_text_for_forwarding(Query *query, const char *source, ParamListInfo params)
{
	char	   *text = unlikely(shard_leads_block()) && !shard_in_own_code && writes_other_shards(query) ?
		text_to_forward(query, source, params) : NULL;
	RangeTblEntry *entry;

	if (text == NULL)
		return NULL;
	entry = shard_new_note(TEXT_ENTRY);
	entry->enrname = text;
	return entry;
}

static const char *
text_in(PlannedStmt *plan)
{
	RangeTblEntry *note = shard_note_in(plan, TEXT_ENTRY);

	return note != NULL ? note->enrname : NULL;
}

/* Each shard cascades by itself, in queries that fire no triggers. */
bool
shard_forwards_write(QueryDesc *query, int eflags)
{
	return shard_leads_block() && (eflags & (EXEC_FLAG_SKIP_TRIGGERS | EXEC_FLAG_EXPLAIN_ONLY)) == 0 &&
		text_in(query->plannedstmt) != NULL;
}

static void
check_write(const char *text)
{
	List	   *path = fetch_search_path(false);
	StringInfoData schemas;

	initStringInfo(&schemas);
	foreach_oid(schema, path)
		appendStringInfo(&schemas, "%s%s", schemas.len > 0 ? "\n" : "", get_namespace_name(schema));
	(void) shard_forward("check", text, schemas.data);
}

/* In the place of ExecModifyTable().  Without RETURNING it is called once. */
static TupleTableSlot *
write_everywhere(PlanState *node)
{
	const char *text = text_in(node->state->es_plannedstmt);

	check_write(text);
	with_override(shard_block->is_busy, true, (void) modify_table(node));
	node->state->es_processed += forward("write", text);
	return NULL;
}

/* Before a query of a block that this shard leads, the other shards catch up with it. */
void
shard_catch_up_with_block(void)
{
	if (unlikely(shard_leads_block()) && !shard_in_own_code)
		catch_up();
}

/* The query has started.  If it is such a block's write, makes the other shards run it, too. */
void
shard_forward_write(QueryDesc *query, int eflags)
{
	if (unlikely(shard_forwards_write(query, eflags)))
	{
		modify_table = query->planstate->ExecProcNodeReal;
		ExecSetExecProcNode(query->planstate, write_everywhere);
	}
}

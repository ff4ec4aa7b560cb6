/*-------------------------------------------------------------------------
 *
 * relayed_conflicts.c
 *	  The ON CONFLICT clause of an insert that is relayed (relays.c).
 *
 * The table's shard decides what becomes of the row, after the function has
 * ended.  So the function must not ask how many rows it has written.  DO UPDATE
 * travels as text, with the values of the function's variables in it.  It must
 * give the same there and then as it would here and now.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the arbiter.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "common/keywords.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/scanner.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"

/* The scanner's first number for a token, which parser/scanner.h promises */
#define IDENTIFIER	258

/* "from": only the text from this offset on counts. */
static bool
asks_for_count(const char *source, int from)
{
	core_yy_extra_type extra;
	core_yyscan_t scanner = scanner_init(source, &extra, &ScanKeywords, ScanKeywordTokens);
	core_YYSTYPE value;
	YYLTYPE		place;
	int			token;
	bool		asks = false;

	extra.escape_string_warning = false;
	while (!asks && (token = core_yylex(&value, &place, scanner)) != 0)
		asks = place >= from && token == IDENTIFIER && (strcmp(value.str, "found") == 0 || strcmp(value.str, "row_count") == 0);
	scanner_finish(scanner);
	return asks;
}

/* We don't see each function that begins.  If the last one lacks the statement, it is another's. */
static bool
ignores_count(const char *statement)
{
	HeapTuple	function = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(shard_watched_function()));
	char	   *language = function != NULL ? get_language_name(((Form_pg_proc) GETSTRUCT(function))->prolang, false) : "";
	char	   *source;

	if (strcmp(language, "plpgsql") != 0 && strcmp(language, "sql") != 0)
		return false;
	source = TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, function, Anum_pg_proc_prosrc));
	return statement != NULL && strstr(source, statement) != NULL && !asks_for_count(source, 0);
}

static bool
begins_with_one_of(const char *text, const char *words)
{
	char	   *word = pnstrdup(text, strspn(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"));

	for (char *at = word; *at != '\0'; at++)
		*at = pg_ascii_tolower(*at);
	return strstr(words, psprintf(" %s ", word)) != NULL;
}

/* After the statement at this offset, another one sets FOUND and ROW_COUNT before the code reads them or branches. */
static bool
replaces_count(const char *source, int from)
{
	core_yy_extra_type extra;
	core_yyscan_t scanner = scanner_init(source, &extra, &ScanKeywords, ScanKeywordTokens);
	core_YYSTYPE value;
	YYLTYPE		place;
	int			token;
	int			position = -1;	/* of the token in its statement.  Negative: that is still the first statement. */
	bool		sets = false;
	bool		ends = false;

	extra.escape_string_warning = false;
	while ((token = core_yylex(&value, &place, scanner)) != 0)
	{
		if (place < from || (position < 0 && token != ';'))
			continue;
		if ((token == ';' && sets) ||
			(token == IDENTIFIER && (strcmp(value.str, "found") == 0 || strcmp(value.str, "row_count") == 0)) ||
			(position == 1 && ends && !begins_with_one_of(source + place, " if ")) ||
			(position == 0 && (source[place] == '<' ||
							   begins_with_one_of(source + place, " if elsif elseif else case when loop for foreach while begin declare exception exit continue "))))
			break;
		if (position == 0)
		{
			sets = begins_with_one_of(source + place, " select perform insert update delete ");
			ends = begins_with_one_of(source + place, " end ");
		}
		position = token == ';' ? 0 : position + 1;
	}
	scanner_finish(scanner);
	return token == ';' && sets;
}

/* The running function may ask how many rows this statement has written. */
bool
shard_may_use_count(const char *statement)
{
	HeapTuple	function = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(shard_watched_function()));
	char	   *source;
	char	   *own;

	if (function == NULL || strcmp(get_language_name(((Form_pg_proc) GETSTRUCT(function))->prolang, false), "plpgsql") != 0)
		return false;
	source = TextDatumGetCString(SysCacheGetAttrNotNull(PROCOID, function, Anum_pg_proc_prosrc));
	own = statement != NULL ? strstr(source, statement) : NULL;
	if (own == NULL)
		return asks_for_count(source, 0);
	for (; own != NULL; own = strstr(own + 1, statement))
	{
		if (asks_for_count(source, own - source) && !replaces_count(source, own - source))
			return true;
	}
	return false;
}

static bool
may_differ(Oid function, void *context)
{
	return func_volatile(function) == PROVOLATILE_VOLATILE ||
		(function >= FirstNormalObjectId && func_volatile(function) != PROVOLATILE_IMMUTABLE);
}

static bool
cannot_travel(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return IsA(node, SubPlan) || IsA(node, FieldStore) || IsA(node, NextValueExpr) ||
		(IsA(node, SubscriptingRef) && ((SubscriptingRef *) node)->refassgnexpr != NULL) ||
		(IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
		check_functions_in_node(node, may_differ, context) || expression_tree_walker(node, cannot_travel, context);
}

/* For a role that the session can't take, a parcel has only values. */
bool
shard_can_relay_conflicts(QueryDesc *query)
{
	ModifyTable *insert = (ModifyTable *) query->plannedstmt->planTree;

	if (insert->onConflictAction == ONCONFLICT_NONE)
		return true;
	if (insert->onConflictAction != ONCONFLICT_NOTHING &&
		(!member_can_set_role(GetSessionUserId(), GetUserId()) ||
		 cannot_travel((Node *) list_make2(insert->onConflictSet, insert->onConflictWhere), NULL) ||
		 shard_text_loses_operators((Node *) list_make2(insert->onConflictSet, insert->onConflictWhere), NULL)))
		return false;
	return !IsolationIsSerializable() && ignores_count(query->sourceText);
}

/* A check of a length becomes that of the assignment again.  Written as a cast, it would cut the value. */
static Node *
with_values(Node *node, ParamListInfo params)
{
	Param	   *param = (Param *) node;
	FuncExpr   *call = (FuncExpr *) node;
	ParamExternData space;
	ParamExternData *given;
	int16		length;
	bool		by_value;

	if (node == NULL)
		return NULL;
	if (IsA(node, FuncExpr) && call->funcformat == COERCE_IMPLICIT_CAST && exprIsLengthCoercion(node, NULL))
		return with_values(linitial(call->args), params);
	/* The id of a table travels as its name. */
	if (IsA(node, RelabelType) && shard_is_object_id(exprType(node)) && exprType(node) != OIDOID)
	{
		Const	   *id = (Const *) with_values((Node *) ((RelabelType *) node)->arg, params);

		if (IsA(id, Const))
			return (Node *) makeConst(exprType(node), -1, InvalidOid, sizeof(Oid), id->constvalue, id->constisnull, true);
	}
	if (!IsA(node, Param))
		return expression_tree_mutator(node, with_values, params);
	given = params->paramFetch != NULL ? params->paramFetch(params, param->paramid, false, &space) : &params->params[param->paramid - 1];
	get_typlenbyval(param->paramtype, &length, &by_value);
	return (Node *) makeConst(param->paramtype, -1, param->paramcollid, length, given->value, given->isnull, by_value);
}

/* What follows DO UPDATE.  There the table is called "t". */
static char *
text_of_update(PlannedStmt *plan, ParamListInfo params, Oid table)
{
	ModifyTable *insert = (ModifyTable *) plan->planTree;
	List	   *names = NIL;
	List	   *context;
	StringInfoData text;

	for (int i = 1; i <= list_length(plan->rtable); i++)
		names = lappend(names, i == insert->exclRelRTI ? "excluded" : i == linitial_int(insert->resultRelations) ? "t" : NULL);
	context = set_deparse_context_plan(deparse_context_for_plan_tree(plan, names), &insert->plan, NIL);
	initStringInfo(&text);
	foreach_node(TargetEntry, entry, insert->onConflictSet)
		appendStringInfo(&text, "%s%s = %s", text.len == 0 ? "SET " : ", ",
						 quote_identifier(get_attname(table, list_nth_int(insert->onConflictCols, foreach_current_index(entry)), false)),
						 deparse_expression(with_values((Node *) entry->expr, params), context, true, false));
	if (insert->onConflictWhere != NULL)
		appendStringInfo(&text, " WHERE %s",
						 deparse_expression(with_values((Node *) make_ands_explicit((List *) insert->onConflictWhere), params), context, true, false));
	return text.data;
}

/* Two fields: the name of an arbiter, or "" for all, or null without the clause; and what follows DO UPDATE, or null. */
void
shard_add_conflicts(StringInfo parcel, PlannedStmt *plan, ParamListInfo params, Oid table)
{
	ModifyTable *insert = (ModifyTable *) plan->planTree;
	char	   *update = NULL;

	if (insert->onConflictAction == ONCONFLICT_UPDATE)
	{
		int			level = shard_use_plain_settings();

		update = text_of_update(plan, params, table);
		AtEOXact_GUC(true, level);
	}
	shard_add_field(parcel, insert->onConflictAction == ONCONFLICT_NONE ? NULL :
					insert->arbiterIndexes == NIL ? "" : get_rel_name(linitial_oid(insert->arbiterIndexes)));
	shard_add_field(parcel, update);
}

/* On the table's shard: what names this index behind ON CONFLICT */
char *
shard_conflict_target(Oid table, const char *name)
{
	Oid			oid = get_relname_relid(name, get_rel_namespace(table));
	Relation	index;
	char	   *target;

	if (!OidIsValid(oid))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_COLUMN_REFERENCE),
				 errmsg("\"%s\" lacks the index \"%s\" that another shard has", get_rel_name(table), name)));
	index = index_open(oid, AccessShareLock);
	if (OidIsValid(get_index_constraint(oid)))
		target = psprintf("ON CONSTRAINT %s", quote_identifier(name));
	else
	{
		List	   *predicate = RelationGetIndexPredicate(index);

		target = psprintf("(%s) WHERE %s", pg_get_indexdef_columns(oid, false),
						  deparse_expression((Node *) make_ands_explicit(predicate), deparse_context_for("t", table), false, false));
	}
	index_close(index, NoLock);
	return target;
}

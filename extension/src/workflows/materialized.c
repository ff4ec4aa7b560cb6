/*-------------------------------------------------------------------------
 *
 * materialized.c
 *	  Takes the query of a materialised table apart.
 *
 * A stream keeps such a table equal to its query by looking only at the rows
 * that change.  So each part must depend on nothing but one row, for ever:
 * only PostgreSQL's own immutable functions pass, and only types that run no
 * code of a user.  Whatever else is refused here, with a reason.
 *
 * Reading a constant can run the check of a domain.  So the query is analysed
 * as the owner of its table.  sql/quorate_materialized/ does the rest.
 *
 * Processes: backends.  Locks: ShareUpdateExclusiveLock on the query's table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "access/table.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "funcapi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/analyze.h"
#include "parser/parser.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"

PG_FUNCTION_INFO_V1(quorate_sql_query_parts);

#define FORM_HINT	"Write SELECT ... FROM one table, with WHERE and GROUP BY if you need them. Do the rest when you read the table."

typedef struct Parts
{
	ReturnSetInfo *result;
	Relation	source;
} Parts;

static void
refuse_if(bool condition, const char *what, const char *hint)
{
	if (condition)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("the query of a materialised table cannot have %s", what),
				 errhint("%s", hint)));
}

static void
check_type(Oid type)
{
	Oid			base = getBaseType(type);
	Oid			element = type_is_array(base) ? get_element_type(base) : base;
	char		kind = get_typtype(element);
	bool		is_own_range = element < FirstNormalObjectId && (kind == TYPTYPE_RANGE || kind == TYPTYPE_MULTIRANGE);

	refuse_if(kind != TYPTYPE_BASE && kind != TYPTYPE_ENUM && !is_own_range,
			  psprintf("a value of the type %s", format_type_be(type)),
			  "Leave out composite types, arrays of domains, and range types of your own.");
}

static bool
check_function(Oid function, void *context)
{
	char	   *what = psprintf("the function %s()", get_func_name(function));

	refuse_if(function >= FirstNormalObjectId, what,
			  "Only PostgreSQL's own functions and operators are sure to stay as they are.");
	refuse_if(func_volatile(function) != PROVOLATILE_IMMUTABLE, what,
			  "It is not immutable. For the day of a timestamptz write (x AT TIME ZONE 'UTC')::date.");
	return false;
}

static bool
check_node(Node *node, void *context)
{
	if (node == NULL)
		return false;
	refuse_if(IsA(node, Var) && ((Var *) node)->varattno <= 0, "a system column or a whole row", "Name the columns.");
	refuse_if(IsA(node, CoerceToDomain), "a cast to a domain", "Cast to its base type.");
	if (IsA(node, Var) || IsA(node, Const))
		check_type(exprType(node));
	check_functions_in_node(node, check_function, NULL);
	return expression_tree_walker(node, check_node, NULL);
}

/* Domains count as their base types, so that no constraint can stop a stream. */
static void
put_part(Parts *parts, const char *role, const char *name, Node *expression)
{
	Oid			source = RelationGetRelid(parts->source);
	int32		modifier = exprTypmod(expression);
	Oid			type = getBaseTypeAndTypmod(exprType(expression), &modifier);
	List	   *names = deparse_context_for(RelationGetRelationName(parts->source), source);
	Datum		values[7];
	bool		nulls[7] = {0};

	check_node(expression, NULL);
	check_type(type);
	refuse_if(contain_mutable_functions(expression), "a value that depends on the time or on settings",
			  "Use only columns, constants and immutable functions.");
	values[0] = ObjectIdGetDatum(source);
	values[1] = CStringGetTextDatum(role);
	values[2] = CStringGetTextDatum(name);
	values[3] = CStringGetTextDatum(deparse_expression(expression, names, false, false));
	values[4] = ObjectIdGetDatum(type);
	values[5] = Int32GetDatum(modifier);
	values[6] = ObjectIdGetDatum(exprCollation(expression));
	tuplestore_putvalues(parts->result->setResult, parts->result->setDesc, values, nulls);
}

static void
put_aggregate(Parts *parts, const char *name, Aggref *call)
{
	char	   *function = get_func_name(call->aggfnoid);

	refuse_if(call->aggfnoid >= FirstNormalObjectId || (strcmp(function, "count") != 0 && strcmp(function, "sum") != 0),
			  psprintf("the aggregate %s()", function), "Only count() and sum() work. For an average, divide them when you read.");
	refuse_if(call->aggdistinct != NIL || call->aggorder != NIL || call->aggfilter != NULL,
			  "DISTINCT, ORDER BY or FILTER in an aggregate", "Instead of FILTER, use CASE in its argument.");
	put_part(parts, function, name,
			 call->aggstar ? makeBoolConst(true, false) : (Node *) linitial_node(TargetEntry, call->args)->expr);
}

static void
put_columns(Parts *parts, Query *query, List *columns)
{
	foreach_node(TargetEntry, column, columns)
	{
		bool		is_group = get_sortgroupref_clause_noerr(column->ressortgroupref, query->groupClause) != NULL;

		refuse_if(column->resjunk, "a group that is not among its columns", "Select all that GROUP BY names.");
		if (IsA(column->expr, Aggref))
			put_aggregate(parts, column->resname, (Aggref *) column->expr);
		else
		{
			refuse_if(query->groupClause != NIL && !is_group, "a column that is no group, count() or sum()",
					  "Compute it when you read the table.");
			put_part(parts, is_group ? "group" : "value", column->resname, (Node *) column->expr);
		}
	}
}

static void
put_reads(Parts *parts, Node *expressions)
{
	Bitmapset  *read = NULL;

	pull_varattnos(expressions, 1, &read);
	for (int at = -1; (at = bms_next_member(read, at)) >= 0;)
	{
		Form_pg_attribute column = TupleDescAttr(RelationGetDescr(parts->source), at + FirstLowInvalidHeapAttributeNumber - 1);

		put_part(parts, "read", NameStr(column->attname),
				 (Node *) makeVar(1, column->attnum, column->atttypid, column->atttypmod, column->attcollation, 0));
	}
}

static RangeVar *
table_of(List *statements)
{
	Node	   *statement = list_length(statements) == 1 ? linitial_node(RawStmt, statements)->stmt : NULL;
	SelectStmt *select = (SelectStmt *) statement;

	refuse_if(statement == NULL || !IsA(statement, SelectStmt) || select->op != SETOP_NONE || select->intoClause != NULL,
			  "anything but one SELECT", FORM_HINT);
	refuse_if(list_length(select->fromClause) != 1 || !IsA(linitial(select->fromClause), RangeVar),
			  "anything but one table after FROM", FORM_HINT);
	refuse_if(!linitial_node(RangeVar, select->fromClause)->inh, "ONLY", FORM_HINT);
	refuse_if(select->targetList == NIL, "no columns", FORM_HINT);
	refuse_if(select->withClause != NULL, "WITH", FORM_HINT);
	refuse_if(select->distinctClause != NIL, "DISTINCT", "Use GROUP BY.");
	refuse_if(select->havingClause != NULL, "HAVING", FORM_HINT);
	refuse_if(select->sortClause != NIL, "ORDER BY", FORM_HINT);
	refuse_if(select->limitCount != NULL || select->limitOffset != NULL, "LIMIT or OFFSET", FORM_HINT);
	refuse_if(select->lockingClause != NIL, "FOR UPDATE or FOR SHARE", FORM_HINT);
	return linitial(select->fromClause);
}

/* After an error, the abort of the transaction restores the user. */
static Query *
analyse_as(Oid owner, RawStmt *statement, const char *text)
{
	int			level = NewGUCNestLevel();
	Oid			user;
	int			context;
	Query	   *query;

	GetUserIdAndSecContext(&user, &context);
	SetUserIdAndSecContext(owner, context | SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION);
	(void) set_config_option("search_path", "public", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	query = parse_analyze_fixedparams(statement, text, NULL, 0, NULL);
	AtEOXact_GUC(false, level);
	SetUserIdAndSecContext(user, context);
	return query;
}

/* (query).  The parts are written for the caller's search path. */
Datum
quorate_sql_query_parts(PG_FUNCTION_ARGS)
{
	char	   *sql = text_to_cstring(PG_GETARG_TEXT_PP(0));
	List	   *statements = raw_parser(sql, RAW_PARSE_DEFAULT);
	RangeVar   *name = table_of(statements);
	Parts		parts = {(ReturnSetInfo *) fcinfo->resultinfo};
	Query	   *query;
	Node	   *columns;
	Node	   *condition;

	InitMaterializedSRF(fcinfo, 0);
	if (name->schemaname == NULL)
		name->schemaname = "public";
	parts.source = table_openrv(name, ShareUpdateExclusiveLock);
	query = analyse_as(parts.source->rd_rel->relowner, linitial(statements), sql);
	refuse_if(query->hasSubLinks, "a subquery", FORM_HINT);
	refuse_if(query->hasWindowFuncs, "a window function", FORM_HINT);
	refuse_if(query->hasTargetSRFs, "a function that returns a set", FORM_HINT);
	refuse_if(query->groupingSets != NIL, "grouping sets", FORM_HINT);
	refuse_if(query->hasAggs && query->groupClause == NIL, "an aggregate without GROUP BY",
			  "Group by some column, and add up the groups when you read.");

	columns = without_group_vars(query, (Node *) query->targetList);
	condition = query->jointree->quals != NULL ? query->jointree->quals : makeBoolConst(true, false);
	put_columns(&parts, query, (List *) columns);
	put_part(&parts, "where", "", condition);
	put_reads(&parts, (Node *) list_make2(columns, condition));
	table_close(parts.source, NoLock);
	return (Datum) 0;
}

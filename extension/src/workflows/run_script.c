/*-------------------------------------------------------------------------
 *
 * run_script.c
 *	  Runs what pg_dump has written, without trusting the objects' owners.
 *
 * Much of such a script needs a superuser.  But PostgreSQL calls functions
 * while it makes a definition: it folds constants, checks the domains of
 * literals, and validates rows.  Whoever could make a table where the script
 * comes from would become a superuser here.  So statements with expressions
 * are analyzed and run as another role, as "quorate.act_as" does it.
 *
 * The script itself is trusted, and so is its server's superuser.
 *
 * Processes: backends.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_language.h"
#include "commands/defrem.h"
#include "commands/proclang.h"
#include "executor/spi.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "parser/parser.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/syscache.h"

#include "workflows/workflows.h"

PG_FUNCTION_INFO_V1(quorate_run_script);

static DefElem *
option_named(List *options, const char *name)
{
	foreach_node(DefElem, option, options)
		if (strcmp(option->defname, name) == 0)
			return option;
	return NULL;
}

static bool
only_superuser_makes(CreateFunctionStmt *function)
{
	DefElem    *language = option_named(function->options, "language");
	DefElem    *leakproof = option_named(function->options, "leakproof");
	HeapTuple	tuple;
	bool		is_trusted;

	if (option_named(function->options, "support") || (leakproof && defGetBoolean(leakproof)))
		return true;
	if (language == NULL)
		return false;
	tuple = SearchSysCache1(LANGOID, ObjectIdGetDatum(get_language_oid(defGetString(language), false)));
	is_trusted = ((Form_pg_language) GETSTRUCT(tuple))->lanpltrusted;
	ReleaseSysCache(tuple);
	return !is_trusted;
}

/* A body in quotes isn't read: the script switches check_function_bodies off. */
static bool
function_has_expressions(CreateFunctionStmt *function)
{
	foreach_node(FunctionParameter, parameter, function->parameters)
		if (parameter->defexpr != NULL)
			return true;
	return function->sql_body != NULL;
}

static bool
columns_have_expressions(List *elements)
{
	foreach_ptr(Node, element, elements)
	{
		List	   *constraints = IsA(element, ColumnDef) ? castNode(ColumnDef, element)->constraints : list_make1(element);

		foreach_node(Constraint, constraint, constraints)
			if (constraint->raw_expr != NULL)
				return true;
	}
	return false;
}

/* CREATE INDEX and REFRESH compute as the table's owner, but the first reads its expressions before that. */
static bool
may_call_owners_code(Node *statement)
{
	switch (nodeTag(statement))
	{
		case T_AlterDomainStmt:
		case T_CreateDomainStmt:
		case T_CreatePolicyStmt:
		case T_CreateStatsStmt:
		case T_CreateStmt:
		case T_CreateTableAsStmt:
		case T_CreateTrigStmt:
		case T_IndexStmt:
		case T_RuleStmt:
		case T_ViewStmt:
			return true;
		case T_AlterTableStmt:
			foreach_node(AlterTableCmd, command, castNode(AlterTableStmt, statement)->cmds)
				if (command->subtype != AT_ChangeOwner)
					return true;
			return false;
		case T_CreateForeignTableStmt:
			/* Some wrappers take their options only from a superuser. */
			return columns_have_expressions(castNode(CreateForeignTableStmt, statement)->base.tableElts);
		case T_CreateFunctionStmt:
			return function_has_expressions(castNode(CreateFunctionStmt, statement)) &&
				!only_superuser_makes(castNode(CreateFunctionStmt, statement));
		case T_DefineStmt:
			return option_named(castNode(DefineStmt, statement)->definition, "initcond") ||
				option_named(castNode(DefineStmt, statement)->definition, "minitcond");
		default:
			return false;
	}
}

/* (script text, role text).  It belongs to no extension: an import declares it in its session. */
Datum
quorate_run_script(PG_FUNCTION_ARGS)
{
	char	   *script = text_to_cstring(PG_GETARG_TEXT_PP(0));
	Oid			role = get_role_oid(text_to_cstring(PG_GETARG_TEXT_PP(1)), false);

	if (!superuser())
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("must be superuser to run a script as another role")));

	SPI_connect();
	foreach_node(RawStmt, raw, raw_parser(script, RAW_PARSE_DEFAULT))
	{
		char	   *start = script + raw->stmt_location;
		Acting		acting = {InvalidOid};
		int			result;

		if (may_call_owners_code(raw->stmt))
			acting = quorate_begin_acting(role);
		result = SPI_execute(raw->stmt_len > 0 ? pnstrdup(start, raw->stmt_len) : start, false, 0);
		if (result < 0)
			elog(ERROR, "could not run a statement of the script: %s", SPI_result_code_string(result));
		quorate_end_acting(acting);
	}
	SPI_finish();
	PG_RETURN_VOID();
}

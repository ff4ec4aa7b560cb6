/*-------------------------------------------------------------------------
 *
 * hidden_tables.c
 *	  Keep code away from home from missing a temporary object of the session.
 *
 * Only home has the temporary tables and functions, so the gateway tells the other shards
 * their names.  Code can learn in three ways that a name doesn't exist.  For one of those
 * names it gets home's answer instead, or an error that it can't catch:
 *
 *	by an error						refused, even if an EXCEPTION block awaits that error
 *	by to_regclass() or a relative	not null; refused if the value itself is used
 *	by a query of the catalogs		refused, see hidden_rows.c
 *
 * Code is also refused if it would take a permanent table with the same name for the temporary one.
 * A plan doesn't show whether a name had a schema, so we look for it in the statement's text.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_class.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/miscnodes.h"
#include "parser/scanner.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/regproc.h"
#include "utils/varlena.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"

/* The first token of PostgreSQL's scanner, see parser/scanner.h */
#define TOKEN_IDENTIFIER	258

#define REFUSAL_MESSAGE		"a trigger or function on shard \"%s\" cannot use the temporary %s \"%s\""
#define REFUSAL_DETAIL		"Temporary objects are on shard \"%s\"."
#define SETTING_HINT		"Give the code its values in settings, with set_config() and current_setting()."

#define FUNCTION_MARK	'('

/* Separated by commas, and quoted like identifiers.  The name of a function begins with the mark. */
char	   *shard_hidden_tables = NULL;

static bool
has_bare_name(const char *text, const char *name)
{
	core_yy_extra_type extra;
	core_yyscan_t scanner = scanner_init(text, &extra, &ScanKeywords, ScanKeywordTokens);
	int			keyword = ScanKeywordLookup(name, &ScanKeywords);
	bool		is_candidate = false;
	int			last = 0;

	extra.escape_string_warning = false;
	for (;;)
	{
		core_YYSTYPE value;
		YYLTYPE		place;
		int			token = core_yylex(&value, &place, scanner);

		if (token == 0 || (is_candidate && token != '.'))
			break;
		is_candidate = last != '.' &&
			(token == TOKEN_IDENTIFIER ? strcmp(value.str, name) == 0 : keyword >= 0 && token == ScanKeywordTokens[keyword]);
		last = token;
	}
	scanner_finish(scanner);
	return is_candidate;
}

/* Unless the search path lists "pg_temp", PostgreSQL searches it first. */
static bool
searches_temporary_before(Oid table)
{
	List	   *schemas;
	bool		has_passed = false;

	(void) SplitIdentifierString(pstrdup(namespace_search_path), ',', &schemas);
	foreach_ptr(char, schema, schemas)
	{
		if (strcmp(schema, "pg_temp") == 0)
			return !has_passed;
		has_passed |= get_namespace_oid(strcmp(schema, "$user") == 0 ? GetUserNameFromId(GetUserId(), false) : schema, true) == get_rel_namespace(table);
	}
	return true;
}

bool
shard_may_miss_objects(void)
{
	return shard_hidden_tables[0] != '\0' && shard_acts_for_home();
}

/* Lists the names that this shard lacks in that catalog.  Each table has a type, too. */
List *
shard_missed_names(Oid catalog)
{
	List	   *all;
	List	   *names = NIL;

	if (!shard_may_miss_objects() || !SplitIdentifierString(pstrdup(shard_hidden_tables), ',', &all))
		return NIL;
	foreach_ptr(char, name, all)
	{
		bool		is_function = name[0] == FUNCTION_MARK;

		if (is_function ? catalog == ProcedureRelationId : catalog == RelationRelationId || catalog == TypeRelationId)
			names = lappend(names, name + is_function);
	}
	return names;
}

static bool
is_missed(Oid catalog, const char *name)
{
	foreach_ptr(char, each, shard_missed_names(catalog))
	{
		if (strcmp(each, name) == 0)
			return true;
	}
	return false;
}

/* Makes the error that is being raised a refusal. */
static int
describe_refusal(const char *name, const char *hint)
{
	errcode(ERRCODE_QUORATE_NOT_HERE);
	errmsg(REFUSAL_MESSAGE, NameStr(this_shard.name), is_missed(ProcedureRelationId, name) ? "function" : "table", name);
	errdetail(REFUSAL_DETAIL, NameStr(this_shard.home));
	errhint("%s", hint);
	return shard_note_refusal();
}

void
shard_refuse_temporary(const char *name)
{
	ereport(ERROR, describe_refusal(name, SETTING_HINT));
}

/* PostgreSQL looks for a function in the temporary schema only if its name says so. */
static bool
is_about(ErrorData *error, Oid catalog, const char *name)
{
	if (error->sqlerrcode == ERRCODE_UNDEFINED_SCHEMA)
		return strstr(error->message, "\"pg_temp\"") != NULL &&
			(error->internalquery != NULL ? strcasestr(error->internalquery, name) != NULL : catalog == ProcedureRelationId);
	if (catalog == ProcedureRelationId)
		return error->sqlerrcode == ERRCODE_UNDEFINED_FUNCTION &&
			(strstr(error->message, psprintf("pg_temp.%s(", name)) != NULL || strstr(error->message, psprintf("pg_temp.%s\"", name)) != NULL);
	foreach_ptr(char, end, error->sqlerrcode != ERRCODE_UNDEFINED_FUNCTION ? list_make2("\"", "[]\"") : NIL)
	{
		if (strstr(error->message, psprintf("\"%s%s", name, end)) != NULL || strstr(error->message, psprintf("\"pg_temp.%s%s", name, end)) != NULL)
			return error->sqlerrcode == ERRCODE_UNDEFINED_TABLE || strcasestr(error->funcname, "type") != NULL;
	}
	return false;
}

/* PostgreSQL calls it for each message.  It turns the error for an object that only home has into a refusal. */
void
shard_watch_error(void *argument)
{
	int			code = geterrcode();
	MemoryContext old;
	ErrorData  *error;
	const char *missed = NULL;

	if ((code != ERRCODE_UNDEFINED_TABLE && code != ERRCODE_UNDEFINED_OBJECT && code != ERRCODE_UNDEFINED_FUNCTION &&
		 code != ERRCODE_UNDEFINED_SCHEMA) || !shard_may_miss_objects() || !IsTransactionState())
		return;
	old = MemoryContextSwitchTo(CurTransactionContext);
	error = CopyErrorData();
	foreach_oid(catalog, error->elevel == ERROR && error->funcname != NULL ? list_make2_oid(RelationRelationId, ProcedureRelationId) : NIL)
	{
		foreach_ptr(char, name, shard_missed_names(catalog))
			missed = missed == NULL && is_about(error, catalog, name) ? name : missed;
	}
	if (missed != NULL)
		(void) describe_refusal(missed, SETTING_HINT);
	FreeErrorData(error);
	MemoryContextSwitchTo(old);
}

/*
 * Code that may catch an error is about to run.  No hook sees a name that isn't found, so we become the outermost
 * callback of errors.  We can stay there, because each other callback restores the one that it has found.
 */
void
shard_watch_missing_tables(void)
{
	static ErrorContextCallback watcher = {.callback = shard_watch_error};
	ErrorContextCallback *outermost = error_context_stack;

	if (outermost == NULL || !shard_may_miss_objects())
		return;
	while (outermost->previous != NULL)
		outermost = outermost->previous;
	if (outermost != &watcher)
		outermost->previous = &watcher;
}

/* Gives the catalog in which the function looks for the name that is its first argument, or InvalidOid. */
Oid
shard_catalog_searched_by(Oid function, const char *input_type)
{
	if (function == F_PG_INPUT_IS_VALID && strncmp(input_type, "reg", 3) == 0)
		return strcmp(input_type, "regclass") == 0 ? RelationRelationId : strcmp(input_type, "regtype") == 0 ? TypeRelationId :
			strncmp(input_type, "regproc", 7) == 0 ? ProcedureRelationId : InvalidOid;
	return function == F_TO_REGCLASS ? RelationRelationId : function == F_TO_REGTYPE ? TypeRelationId :
		function == F_TO_REGPROC || function == F_TO_REGPROCEDURE ? ProcedureRelationId : InvalidOid;
}

/*
 * Would home find a temporary object by this name?  Its OID means nothing here, so it may only be tested for null.  Not even
 * that is enough for a function, whose arguments we don't know.  "is_found": this shard has an object with that name.
 */
bool
shard_means_hidden_object(Oid catalog, const char *given, bool is_found, bool is_only_tested)
{
	ErrorSaveContext errors = {T_ErrorSaveContext};
	size_t		length = catalog == RelationRelationId ? strlen(given) : strcspn(given, "([");
	List	   *parts = shard_may_miss_objects() ? stringToQualifiedNameList(pnstrdup(given, length), (Node *) &errors) : NIL;
	const char *schema = list_length(parts) > 1 ? strVal(list_nth(parts, list_length(parts) - 2)) : NULL;
	const char *name = parts != NIL ? strVal(llast(parts)) : NULL;

	if (name == NULL || (schema != NULL ? strcmp(schema, "pg_temp") != 0 : catalog == ProcedureRelationId) || !is_missed(catalog, name))
		return false;
	if (is_found)
	{
		Oid			own = schema == NULL && catalog == RelationRelationId ? RelnameGetRelid(name) : InvalidOid;

		if (!OidIsValid(own) || get_rel_persistence(own) == RELPERSISTENCE_TEMP || !searches_temporary_before(own))
			return false;
	}
	if (!is_only_tested || catalog == ProcedureRelationId)
		shard_refuse_temporary(name);
	shard_watch_missing_tables();
	return true;
}

/* The result of pg_my_temp_schema().  If only home has that schema, it is an OID that nothing has here. */
Oid
shard_temporary_schema(void)
{
	Oid			schema;
	Oid			toast_schema;

	GetTempNamespaceState(&schema, &toast_schema);
	return OidIsValid(schema) || !shard_may_miss_objects() ? schema : OID_MAX;
}

/* At home: the value of the setting for this backend's temporary objects, or NULL if it has never had any. */
char *
shard_own_temporary_tables(void)
{
	Oid			schema;
	Oid			toast_schema;
	StringInfoData names;

	GetTempNamespaceState(&schema, &toast_schema);
	if (!OidIsValid(schema))
		return NULL;
	initStringInfo(&names);
	foreach_ptr(ObjectAddress, object, shard_dependents_of(NamespaceRelationId, schema))
	{
		const char *name = object->classId == RelationRelationId ? get_rel_name(object->objectId) :
			object->classId == ProcedureRelationId ? psprintf("%c%s", FUNCTION_MARK, get_func_name(object->objectId)) : NULL;

		if (name != NULL)
			appendStringInfo(&names, "%s%s", names.len > 0 ? "," : "", quote_identifier(name));
	}
	return names.data;
}

/* Checks a statement of a function.  "plan" is NULL for a utility statement. */
void
shard_check_hidden_tables(const char *text, PlannedStmt *plan)
{
	List	   *names;

	if (this_shard.is_home || text == NULL || !SplitIdentifierString(pstrdup(shard_hidden_tables), ',', &names))
		return;
	foreach_ptr(char, name, names)
	{
		Oid			table = RelnameGetRelid(name);

		if (OidIsValid(table) && get_rel_persistence(table) != RELPERSISTENCE_TEMP && (plan == NULL || shard_plan_uses(plan, table)) &&
			searches_temporary_before(table) && has_bare_name(text, name))
			ereport(ERROR, describe_refusal(name, "If the code means the permanent table, write its schema, or give the temporary table another name."));
	}
}

void
shard_define_hidden_tables(void)
{
	DefineCustomStringVariable(HIDDEN_TABLES_NAME,
							   "The names of the session's temporary objects.",
							   NULL,
							   &shard_hidden_tables, "",
							   PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

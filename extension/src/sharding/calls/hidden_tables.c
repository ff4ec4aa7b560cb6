/*-------------------------------------------------------------------------
 *
 * hidden_tables.c
 *	  Keep code away from home from missing a temporary table of the session.
 *
 * Only home has those tables, so the gateway tells the other shards their names.  Code
 * that looks for one of them gets home's answer, or an error that it can't catch:
 *
 *	a permanent table has the same name		refused
 *	the name isn't found					refused, even if an EXCEPTION block awaits that
 *	to_regclass()							not null; refused if the value itself is used
 *	a query of the catalogs names it		refused
 *
 * A plan doesn't show whether a name had a schema, so we look for it in the statement's text.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_namespace.h"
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

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/session/session.h"

/* The first token of PostgreSQL's scanner, see parser/scanner.h */
#define TOKEN_IDENTIFIER	258

#define REFUSAL_MESSAGE		"a trigger or function on shard \"%s\" cannot use the temporary table \"%s\""
#define REFUSAL_DETAIL		"Temporary tables are on shard \"%s\"."
#define SETTING_HINT		"Give the code its values in settings, with set_config() and current_setting()."

/* Separated by commas, and quoted like identifiers */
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

static bool
uses_table(PlannedStmt *plan, Oid relation)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table->relid == relation)
			return true;
	}
	return false;
}

pg_noreturn static void
refuse(const char *name, const char *hint)
{
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_NOT_HERE),
			 errmsg(REFUSAL_MESSAGE, NameStr(this_shard.name), name),
			 errdetail(REFUSAL_DETAIL, NameStr(this_shard.home)),
			 errhint("%s", hint),
			 shard_note_refusal()));
}

/* Code that all shards run finds the tables in its run at home.  With SET quorate.shard, the client has chosen this shard. */
static bool
may_miss_tables(void)
{
	return shard_hidden_tables[0] != '\0' && shard_known && !this_shard.is_home && shard_nested != NESTED_ALLOW &&
		(!shard_everywhere || shard_is_in_sharded_trigger());
}

static List *
missed_names(void)
{
	List	   *names;

	return may_miss_tables() && SplitIdentifierString(pstrdup(shard_hidden_tables), ',', &names) ? names : NIL;
}

/* PostgreSQL calls it for each message.  It turns the error for a table that only home has into a refusal. */
static void
watch_error(void *argument)
{
	MemoryContext old;
	ErrorData  *error;

	if (geterrcode() != ERRCODE_UNDEFINED_TABLE || !may_miss_tables() || !IsTransactionState())
		return;
	old = MemoryContextSwitchTo(CurTransactionContext);
	error = CopyErrorData();
	foreach_ptr(char, name, error->elevel == ERROR ? missed_names() : NIL)
	{
		if (strstr(error->message, psprintf("\"%s\"", name)) == NULL && strstr(error->message, psprintf("\"pg_temp.%s\"", name)) == NULL)
			continue;
		errcode(ERRCODE_QUORATE_NOT_HERE);
		errmsg(REFUSAL_MESSAGE, NameStr(this_shard.name), name);
		errdetail(REFUSAL_DETAIL, NameStr(this_shard.home));
		errhint(SETTING_HINT);
		shard_note_refusal();
		break;
	}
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
	static ErrorContextCallback watcher = {.callback = watch_error};
	ErrorContextCallback *outermost = error_context_stack;

	if (outermost == NULL || !may_miss_tables())
		return;
	while (outermost->previous != NULL)
		outermost = outermost->previous;
	if (outermost != &watcher)
		outermost->previous = &watcher;
}

/* Would to_regclass() at home find a temporary table by this name?  Its OID means nothing here, so it may only be tested for null. */
bool
shard_means_hidden_table(text *name, bool is_only_tested)
{
	ErrorSaveContext errors = {T_ErrorSaveContext};
	List	   *parts = may_miss_tables() ? stringToQualifiedNameList(text_to_cstring(name), (Node *) &errors) : NIL;
	const char *schema = list_length(parts) > 1 ? strVal(list_nth(parts, list_length(parts) - 2)) : NULL;

	if (parts == NIL || (schema != NULL && strcmp(schema, "pg_temp") != 0))
		return false;
	foreach_ptr(char, hidden, missed_names())
	{
		Oid			own = strcmp(hidden, strVal(llast(parts))) == 0 ? RelnameGetRelid(hidden) : InvalidOid;

		if (strcmp(hidden, strVal(llast(parts))) != 0 ||
			(OidIsValid(own) && (get_rel_persistence(own) == RELPERSISTENCE_TEMP || (schema == NULL && !searches_temporary_before(own)))))
			continue;
		if (!is_only_tested)
			refuse(hidden, SETTING_HINT);
		shard_watch_missing_tables();
		return true;
	}
	return false;
}

static bool
reads_catalogs(PlannedStmt *plan)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table->relid < FirstNormalObjectId)
			return true;
	}
	return false;
}

/* Lists the values of the query's variables that could be names. */
static List *
texts_among(ParamListInfo params)
{
	List	   *texts = NIL;

	params = copyParamList(params);
	for (int i = 0; params != NULL && i < params->numParams; i++)
	{
		ParamExternData *param = &params->params[i];

		if (!param->isnull && (param->ptype == TEXTOID || param->ptype == VARCHAROID))
			texts = lappend(texts, TextDatumGetCString(param->value));
		else if (!param->isnull && param->ptype == NAMEOID)
			texts = lappend(texts, NameStr(*DatumGetName(param->value)));
	}
	return texts;
}

/* Checks a query of a function.  This shard's catalogs lack the session's temporary tables. */
void
shard_check_catalog_query(QueryDesc *query)
{
	const char *text = query->sourceText != NULL ? query->sourceText : "";
	bool		asks_for_schema = strstr(text, "pg_my_temp_schema") != NULL;

	if (!reads_catalogs(query->plannedstmt))
		return;
	foreach_ptr(char, name, missed_names())
	{
		Oid			own = RelnameGetRelid(name);
		bool		is_named = strstr(text, psprintf("'%s'", name)) != NULL || strstr(text, psprintf("'pg_temp.%s'", name)) != NULL;

		foreach_ptr(char, value, texts_among(query->params))
			is_named |= strcmp(value, name) == 0;
		/* If a permanent table has the name too, the query is taken to mean that one, unless it asks for the temporary schema. */
		if (is_named && (!OidIsValid(own) || (asks_for_schema && get_rel_persistence(own) != RELPERSISTENCE_TEMP)))
			refuse(name, SETTING_HINT);
	}
}

/* At home: the value of the setting for this backend's temporary tables, or NULL if it has never had any. */
char *
shard_own_temporary_tables(void)
{
	Oid			schema;
	Oid			toast_schema;
	Relation	depend;
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple	row;
	StringInfoData names;

	GetTempNamespaceState(&schema, &toast_schema);
	if (!OidIsValid(schema))
		return NULL;
	initStringInfo(&names);
	depend = table_open(DependRelationId, AccessShareLock);
	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(NamespaceRelationId));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(schema));
	scan = systable_beginscan(depend, DependReferenceIndexId, true, NULL, 2, keys);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Form_pg_depend form = (Form_pg_depend) GETSTRUCT(row);

		if (form->classid == RelationRelationId)
			appendStringInfo(&names, "%s%s", names.len > 0 ? "," : "", quote_identifier(get_rel_name(form->objid)));
	}
	systable_endscan(scan);
	table_close(depend, AccessShareLock);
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

		if (OidIsValid(table) && get_rel_persistence(table) != RELPERSISTENCE_TEMP && (plan == NULL || uses_table(plan, table)) &&
			searches_temporary_before(table) && has_bare_name(text, name))
			refuse(name, "If the code means the permanent table, write its schema, or give the temporary table another name.");
	}
}

void
shard_define_hidden_tables(void)
{
	DefineCustomStringVariable(HIDDEN_TABLES_NAME,
							   "The names of the session's temporary tables.",
							   NULL,
							   &shard_hidden_tables, "",
							   PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

/*-------------------------------------------------------------------------
 *
 * hidden_tables.c
 *	  Refuse code away from home that means a temporary table of the session.
 *
 * Only home has those tables.  If one of them hides a permanent table of the same
 * name, a function on another shard would silently use the permanent one.  So the
 * gateway tells the shards those names.  A plan doesn't show whether a name had a
 * schema, so we look for it in the statement's text.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "miscadmin.h"
#include "parser/scanner.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/varlena.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"

/* The first token of PostgreSQL's scanner, see parser/scanner.h */
#define TOKEN_IDENTIFIER	258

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
			ereport(ERROR,
					(errcode(ERRCODE_QUORATE_NOT_HERE),
					 errmsg("a trigger or function on shard \"%s\" cannot use the temporary table \"%s\"", NameStr(this_shard.name), name),
					 errdetail("Temporary tables are on shard \"%s\".", NameStr(this_shard.home)),
					 errhint("If the code means the permanent table, write its schema, or give the temporary table another name."),
					 shard_note_refusal()));
	}
}

void
shard_define_hidden_tables(void)
{
	DefineCustomStringVariable(HIDDEN_TABLES_NAME,
							   "The names of the session's temporary tables that permanent tables have, too.",
							   NULL,
							   &shard_hidden_tables, "",
							   PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NO_RESET_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

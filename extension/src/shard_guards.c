/*-------------------------------------------------------------------------
 *
 * shard_guards.c
 *	  Refuse statements whose answer would be wrong on this shard.
 *
 * A gateway plans by the text of a statement.  It may have an old map, and it
 * doesn't see what functions and triggers do.  So each plan is checked when it
 * has its locks and hasn't done anything yet:
 *
 *	QR010	the gateway has another map (shard.c)
 *	QR011	the rows of a table are on another shard
 *	QR012	a function would take this shard's rows for the whole table
 *	0A000	a reference table would be written only here
 *
 * A row in the wrong place is refused by the table's constraint.
 *
 * A query is the client's own if it has the text that the client sent.  Every
 * other query is nested, whatever has started it.
 *
 * Runs in all backends of a shard.  Locks: COPY's lock, a moment earlier.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/namespace.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "commands/copy.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "shard.h"

/* What a statement does with a table */
typedef struct Use
{
	bool		reads;			/* its effect depends on which rows there are */
	bool		writes;
	bool		nested;
} Use;

/* Of the prepared statement that the client's EXECUTE runs */
const char *shard_executed_text = NULL;

/* The functions of the triggers that are running, the innermost last */
static List *triggers = NIL;

static needs_fmgr_hook_type next_needs_fmgr = NULL;
static fmgr_hook_type next_fmgr = NULL;

static bool
same_text(const char *one, const char *other)
{
	return one != NULL && other != NULL && (one == other || strcmp(one, other) == 0);
}

bool
shard_is_clients_text(const char *text)
{
	return same_text(text, debug_query_string) || same_text(text, shard_executed_text);
}

static bool
has_gateway(void)
{
	return shard_gateway_map[0] != '\0';
}

void
shard_require_everywhere(const char *what)
{
	if (!shard_everywhere)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("cannot %s on only one shard", what),
				 errhint("Send the statement through a gateway, and not from a function or a DO block.")));
}

static void
require_here(Oid relation, Rows *rows)
{
	if (namestrcmp(&rows->place, NameStr(this_shard.name)) != 0)
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_NOT_HERE),
				 errmsg("\"%s\" is on shard \"%s\", not on \"%s\"", get_rel_name(relation),
						NameStr(rows->place), NameStr(this_shard.name)),
				 errhint("Use it in a statement of its own. A small table can become a reference table.")));
}

static void
check_nested_read(Oid relation)
{
	if (triggers != NIL)
	{
		if (!shard_is_declared(llast_oid(triggers)))
			ereport(ERROR,
					(errcode(ERRCODE_QUORATE_ONLY_A_PART),
					 errmsg("trigger function %s() would see only one shard's rows of \"%s\"",
							get_func_name(llast_oid(triggers)), get_rel_name(relation)),
					 errhint("If it needs only rows with the key of its own row, declare it with quorate.shard_function(function, NULL).")));
	}
	else if (!shard_allows_nested())
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_ONLY_A_PART),
				 errmsg("a function would see only one shard's rows of \"%s\"", get_rel_name(relation)),
				 errhint("If it needs only rows with one key, pass that key and declare the function with quorate.shard_function().")));
}

static void
check_use(Oid relation, Use use)
{
	Rows		rows = shard_rows_of(relation);

	if (rows.kind == ROWS_LOCAL)
		return;
	shard_compare_map_for(relation);
	if (rows.kind == ROWS_SINGLE)
	{
		/* An extension's script fills its tables on all shards. */
		if (!creating_extension)
			require_here(relation, &rows);
	}
	else if (rows.kind == ROWS_REFERENCE && use.writes)
		shard_require_everywhere(psprintf("write the reference table \"%s\"", get_rel_name(relation)));
	else if (rows.kind == ROWS_SHARDED && use.reads && use.nested)
		check_nested_read(relation);
}

/*
 * Only foreign keys run queries through SPI without firing triggers.  The rules
 * for definitions ensure that each shard can check its own rows.
 */
static bool
is_for_foreign_key(QueryDesc *query, int eflags)
{
	return (eflags & EXEC_FLAG_SKIP_TRIGGERS) != 0 && query->dest->mydest == DestSPI;
}

void
shard_check_plan(QueryDesc *query, int eflags)
{
	PlannedStmt *plan = query->plannedstmt;
	bool		only_inserts = plan->commandType == CMD_INSERT && !plan->hasModifyingCTE;
	Use			use;

	if (shard_in_own_code || plan->permInfos == NIL || is_for_foreign_key(query, eflags))
		return;
	use.nested = !shard_is_clients_text(query->sourceText);
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		/* ON CONFLICT meets only rows with the same key.  FOR UPDATE sets no column. */
		use.reads = !only_inserts || (table->requiredPerms & ACL_INSERT) == 0;
		use.writes = (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 &&
			((table->requiredPerms & (ACL_INSERT | ACL_DELETE)) != 0 ||
			 !bms_is_empty(table->updatedCols));
		check_use(table->relid, use);
	}
}

/* COPY draws these values past the planner, so from this shard's own sequence. */
static void
check_copied_identities(CopyStmt *copy, Relation table)
{
	TupleDesc	columns = RelationGetDescr(table);
	List	   *given = CopyGetAttnums(columns, table, copy->attlist);

	foreach_node(DefElem, option, copy->options)
	{
		if (strcmp(option->defname, "default") == 0)
			given = NIL;
	}
	for (int i = 0; i < columns->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(columns, i);

		if (column->attidentity != '\0' && !column->attisdropped && !list_member_int(given, i + 1))
			ereport(ERROR,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("COPY cannot draw values for identity column \"%s\" on several shards",
							NameStr(column->attname)),
					 errhint("Give the column's values, or use INSERT.")));
	}
}

/* COPY of a table has no plan. */
void
shard_check_copy(CopyStmt *copy, const char *text)
{
	Use			use = {!copy->is_from, copy->is_from, !shard_is_clients_text(text)};
	Relation	table = table_openrv(copy->relation, copy->is_from ? RowExclusiveLock : AccessShareLock);
	RowsKind	kind = shard_rows_of(RelationGetRelid(table)).kind;

	check_use(RelationGetRelid(table), use);
	if (copy->is_from && kind != ROWS_LOCAL && (kind != ROWS_SINGLE || !this_shard.is_home))
		check_copied_identities(copy, table);
	table_close(table, NoLock);
}

static void
check_truncate(Oid relation)
{
	Rows		rows = shard_rows_of(relation);

	if (rows.kind == ROWS_LOCAL)
		return;
	shard_compare_map();
	if (rows.kind != ROWS_SINGLE)
		shard_require_everywhere(psprintf("truncate \"%s\"", get_rel_name(relation)));
	else if (!shard_everywhere)
		require_here(relation, &rows);
}

static void
check_call(Oid function)
{
	if (shard_is_defining())
		shard_check_function_in_definition(function);
	else if (function >= FirstNormalObjectId)
	{
		/* Its own statements are checked, too.  But it could catch their errors. */
		if (has_gateway() && get_func_namespace(function) != this_shard.schema)
			shard_compare_map_for(InvalidOid);
	}
	else if (function == F_LASTVAL && has_gateway())
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("lastval() is not supported in a sharded database"),
				 errhint("Use INSERT ... RETURNING.")));
	else if (!this_shard.is_home &&
			 (function == F_NEXTVAL || function == F_CURRVAL ||
			  function == F_SETVAL_REGCLASS_INT8 || function == F_SETVAL_REGCLASS_INT8_BOOL))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_NOT_HERE),
				 errmsg("sequences are on shard \"%s\", not on \"%s\"",
						NameStr(this_shard.home), NameStr(this_shard.name)),
				 errhint("Call %s() in a statement of its own. quorate.next_id() works on all shards.",
						 get_func_name(function))));
}

void
shard_note_access(ObjectAccessType access, Oid catalog, Oid object, int part)
{
	if (shard_in_own_code)
		return;
	if (access == OAT_FUNCTION_EXECUTE && is_shard())
		check_call(object);
	else if (access == OAT_TRUNCATE && is_shard())
		check_truncate(object);
	else if (access == OAT_POST_CREATE && part == 0)
		shard_note_created(catalog, object);
}

/*
 * We must know when a trigger runs.  And the planner must not inline a function
 * that returns a set: its tables would look like the client's own.
 */
static bool
needs_watching(Oid function)
{
	if (unlikely(shard_known) && function >= FirstNormalObjectId)
	{
		HeapTuple	row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));

		if (HeapTupleIsValid(row))
		{
			Form_pg_proc proc = (Form_pg_proc) GETSTRUCT(row);
			bool		needs = proc->prorettype == TRIGGEROID ||
				(proc->proretset && proc->prolang == SQLlanguageId);

			ReleaseSysCache(row);
			if (needs)
				return true;
		}
	}
	return next_needs_fmgr != NULL && next_needs_fmgr(function);
}

static void
watch_call(FmgrHookEventType event, FmgrInfo *function, Datum *private)
{
	if (next_fmgr)
		next_fmgr(event, function, private);
	if (likely(!shard_known) && triggers == NIL)
		return;
	if (event != FHET_START)
	{
		if (triggers != NIL && llast_oid(triggers) == function->fn_oid)
			triggers = list_delete_last(triggers);
	}
	else if (get_func_rettype(function->fn_oid) == TRIGGEROID)
	{
		MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

		triggers = lappend_oid(triggers, function->fn_oid);
		MemoryContextSwitchTo(old);
	}
}

void
shard_install_guards(void)
{
	next_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_watching;
	next_fmgr = fmgr_hook;
	fmgr_hook = watch_call;
}

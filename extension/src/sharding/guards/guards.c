/*-------------------------------------------------------------------------
 *
 * guards.c
 *	  Refuse statements whose answer would be wrong on this shard.
 *
 * A gateway plans by the text of a statement.  It may have an old map, and it
 * doesn't see what functions and triggers do.  So each plan is checked when it
 * has its locks and hasn't done anything yet:
 *
 *	QR010	the gateway has another map (catalog/map.c)
 *	QR011	the rows of a table are on another shard
 *	QR012	a function or a session would take this shard's rows for the whole table
 *	0A000	a reference table would be written only here
 *
 * A row in the wrong place is refused by the table's guard (placement/rows.c).
 *
 * state/statement.c knows whether a query is the client's own, and callers/call_stack.c
 * which function runs it.  If a function catches a refusal, catalog/refusals.c raises it again.
 *
 * Runs in all backends of a shard.  Locks: the table of a COPY, shortly
 * before COPY itself takes the same lock.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "catalog/dependency.h"
#include "catalog/pg_aggregate.h"
#include "catalog/pg_language.h"
#include "catalog/pg_largeobject.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "commands/copy.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_expr.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/guards/guards.h"
#include "sharding/orphans/orphans.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/triggers/triggers.h"
#include "workflows/workflows.h"

/* What a statement does with a table */
typedef struct Use
{
	bool		reads;			/* its effect depends on which rows there are */
	bool		writes;
	bool		nested;
	bool		is_local;		/* choice/choice.c has proven that its rows of sharded tables are all here */
} Use;

/*
 * A function that runs on all shards may use only reference tables.  That excludes
 * temporary tables, because only home has them, and there they may hide a
 * permanent table of the same name.
 */
static void
check_use_in_same_call(Oid relation, RowsKind kind)
{
	if (shard_is_in_same_call() &&
		(kind == ROWS_SINGLE || kind == ROWS_SHARDED || get_rel_persistence(relation) == RELPERSISTENCE_TEMP))
		shard_refuse_in_same_call(psprintf("use \"%s\"", get_rel_name(relation)));
}

/*
 * Refuses the action unless it runs on all shards.  That can't be known inside a
 * function, which may run on only some of them, for instance as a row trigger.
 */
static void
require_same_on_all(const char *verb, Oid relation, bool nested)
{
	char	   *what = psprintf("%s \"%s\"", verb, get_rel_name(relation));

	shard_require_everywhere(what);
	if (nested && !creating_extension && !shard_is_in_same_call())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot %s in a function", what),
					 shard_is_in_sharded_trigger() ?
					 errhint("The trigger has fired for a statement that runs on all shards, such as a cascade from a reference table. First change the rows of the trigger's table, in a statement of its own.") :
					 errhint("Do that in a statement of its own, outside of the function."));
}

static void
require_here(Oid relation, Rows *rows)
{
	if (namestrcmp(&rows->place, NameStr(this_shard.name)) != 0)
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("\"%s\" is on shard \"%s\", not on \"%s\"", get_rel_name(relation),
							NameStr(rows->place), NameStr(this_shard.name)),
					 errhint("Use it in a statement of its own. A small table can become a reference table."));
	/* On the other shards the same code would make a call. */
	if (get_rel_relkind(relation) != RELKIND_SEQUENCE &&
		(shard_is_in_hidden_function() || shard_is_in_declared_function() || shard_running_query != NULL) && !shard_may_call())
		shard_refuse_for_key(psprintf("the single table \"%s\"", get_rel_name(relation)), true);
}

static void
check_nested_read(Oid relation)
{
	bool		is_of_policy = shard_is_in_hidden_function() && get_func_rettype(shard_hidden_function()) != TRIGGEROID;

	if (shard_has_shipped_rows() && shard_nested != NESTED_ALLOW && !is_of_policy)
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("a trigger or function would see only one shard's rows of \"%s\"", get_rel_name(relation)),
					 errdetail("The transaction has moved rows between shards, and this code can't ask other shards, for example because it is deferred."),
					 errhint("Let its query name the key, or run SET CONSTRAINTS ALL IMMEDIATE before the keys change."));
	if (shard_is_in_hidden_function())
	{
		Oid			function = shard_hidden_function();

		if (get_func_rettype(function) == TRIGGEROID && !shard_trigger_can_be_declared())
			shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
						 errmsg("function %s() would see only one shard's rows of \"%s\"",
								get_func_name(function), get_rel_name(relation)),
						 errdetail("The table of its trigger has no key."),
						 errhint("Shard that table by the same key, and declare the function. Or let the application do this."));
		/* Nobody has sent a policy's call to the shard of its argument. */
		if (!shard_use_of(function).declared || is_of_policy)
			shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
						 errmsg("function %s() would see only one shard's rows of \"%s\"",
								get_func_name(function), get_rel_name(relation)),
						 is_of_policy && shard_may_have_parted_rows() ?
						 errdetail("The transaction has changed the keys of rows that a foreign key joins, so until it ends, an id doesn't confine a statement to one shard.") : 0,
						 !is_of_policy ?
						 errhint("If it needs only rows with the key of its own row, declare it with quorate.shard_function(function, NULL).") :
						 errhint("The function of a policy cannot ask other shards in a statement over several shards. Let the statement use only the rows of one key. Or, if the function joins by the row's key, put its query into the policy."));
	}
	else if (!shard_functions_may_read())
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("a function would see only one shard's rows of \"%s\"", get_rel_name(relation)),
					 errdetail("Only a plain SELECT with the session's own rights can ask other shards from a function."),
					 errhint("If it needs only rows with one key, pass that key and declare the function with quorate.shard_function()."));
}

/* Members of pg_write_all_data need no grant, and could forge the map or a decision. */
void
shard_check_own_table(Oid relation)
{
	if (!superuser() && get_rel_namespace(relation) == this_shard.schema && !shard_is_shadow(relation))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a superuser can write \"quorate.%s\"", get_rel_name(relation))));
}

static void
check_use(Oid relation, Use use)
{
	Rows		rows = shard_rows_of(relation);

	check_use_in_same_call(relation, rows.kind);
	if (rows.kind == ROWS_LOCAL && use.writes)
		shard_check_own_table(relation);
	if (rows.kind == ROWS_LOCAL)
	{
		shard_check_shadow(relation);
		return;
	}
	shard_compare_map_for(relation);
	shard_check_rows_arrived(relation);
	if (rows.kind == ROWS_SHARDED && quorate_is_pooled() && !shard_has_gateway())
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("this session would see only one shard's rows of \"%s\"", get_rel_name(relation)),
					 errdetail("Its gateway does not know that the database has shards."),
					 errhint("Connect again, through a gateway whose configuration names the shards."));
	if (rows.kind == ROWS_SHARDED && !shard_has_gateway())
		shard_check_direct_use(relation);
	if (rows.kind == ROWS_SHARDED && (Transform_null_equals || !Array_nulls) && shard_has_gateway())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot use a sharded table with this value of \"%s\"",
							Array_nulls ? "transform_null_equals" : "array_nulls"),
					 errdetail("It changes which keys a statement names."),
					 errhint("Use the default of that setting."));
	if (rows.kind == ROWS_SINGLE)
	{
		/* An extension's script fills its tables on all shards. */
		if (!creating_extension)
			require_here(relation, &rows);
	}
	else if (rows.kind == ROWS_REFERENCE && use.writes)
	{
		require_same_on_all("write the reference table", relation, use.nested);
		shard_compare_shards();
		if (shard_has_gateway() && !creating_extension)
		{
			shard_forget_common_time();
			shard_note_copies_written();
		}
	}
	else if (use.is_local)
		return;
	else if (rows.kind == ROWS_SHARDED && use.reads && use.nested)
		check_nested_read(relation);
	else if (rows.kind == ROWS_SHARDED && use.writes && use.nested && !shard_is_in_declared_function())
		shard_check_nested_insert(relation);
	else if (rows.kind == ROWS_SHARDED && use.reads && (shard_nested == NESTED_NONE || shard_nested == NESTED_SAME))
		shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
					 errmsg("this statement would see only one shard's rows of \"%s\"", get_rel_name(relation)),
					 errdetail("The gateway did not find this table in the statement."),
					 errhint("Name the table itself, with its schema."));
}

/*
 * Does the plan use a temporary view, or a temporary table with rules or policies?
 * The map doesn't describe those, so the gateway hasn't seen their queries.
 */
static bool
has_temporary_query(PlannedStmt *plan)
{
	bool		found = false;

	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		Relation	relation;

		if (table->relid < FirstNormalObjectId || shard_rows_of(table->relid).kind != ROWS_LOCAL)
			continue;
		relation = RelationIdGetRelation(table->relid);
		if (!RelationIsValid(relation))
			continue;
		found |= RelationUsesLocalBuffers(relation) &&
			(relation->rd_rules != NULL || relation->rd_rel->relrowsecurity);
		RelationClose(relation);
	}
	return found;
}

void
shard_check_plan(QueryDesc *query, int eflags)
{
	PlannedStmt *plan = query->plannedstmt;
	bool		only_inserts = plan->commandType == CMD_INSERT && !plan->hasModifyingCTE;
	Use			use;
	List	   *told = NIL;
	RTEPermissionInfo *relayed;

	if (!shard_in_own_code && !shard_is_for_foreign_key(query, eflags))
		shard_check_query_of_trigger(plan, query);
	if (shard_in_own_code || plan->permInfos == NIL)
		return;
	/* A cascade writes one table, unless a rule has put another statement in its place. */
	if (shard_is_for_foreign_key(query, eflags) &&
		(plan->commandType == CMD_SELECT || list_length(plan->permInfos) == 1))
	{
		shard_announce_cascade(plan);
		return;
	}
	use.nested = !(shard_is_clients_text(query->sourceText) || shard_forwards_write(query, eflags)) || has_temporary_query(plan);
	use.is_local = shard_is_proven_local(query);
	if (!use.nested && (plan->commandType != CMD_SELECT || plan->hasModifyingCTE))
		shard_written_tables = (WrittenTables) {.has_any_order = shard_part_has_any_order(query)};
	relayed = shard_relayed_target(query);
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table == relayed || (relayed != NULL && table == shard_excluded_of(plan)))
		{
			shard_compare_map_for(table->relid);
			continue;
		}
		/* An INSERT doesn't count as a read, because ON CONFLICT meets only rows with the same key. */
		use.reads = !only_inserts || (table->requiredPerms & ACL_INSERT) == 0;
		use.writes = (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && shard_is_written(table);
		check_use(table->relid, use);
		shard_check_policies(plan, table);
		if (use.writes)
			shard_note_written(table->relid);
		if (use.writes && !use.nested && shard_rows_of(table->relid).kind != ROWS_REFERENCE &&
			shard_written_tables.count++ < MAX_WRITTEN_TABLES)
			shard_written_tables.tables[shard_written_tables.count - 1] = table->relid;
		if (use.writes && !use.nested)
			shard_announce_triggers(table->relid,
									((table->requiredPerms & ACL_INSERT) != 0 ? TRIGGER_TYPE_INSERT : 0) |
									((table->requiredPerms & ACL_DELETE) != 0 ? TRIGGER_TYPE_DELETE : 0) |
									(bms_is_empty(table->updatedCols) ? 0 : TRIGGER_TYPE_UPDATE), &told);
	}
	if (use.nested && !shard_everywhere && (eflags & EXEC_FLAG_EXPLAIN_ONLY) == 0 && shard_locks_copies(plan))
		shard_require_home("exclusive locks on rows of reference tables");
}

/*
 * COPY computes identity values without the planner, so it would take them from
 * this shard's own sequence.  "is_filled" means that a gateway has replaced the
 * DEFAULT marker by values.
 */
static void
check_copied_identities(CopyStmt *copy, Relation table, bool is_filled)
{
	TupleDesc	columns = RelationGetDescr(table);
	List	   *given = CopyGetAttnums(columns, table, copy->attlist);

	foreach_node(DefElem, option, copy->options)
	{
		if (strcmp(option->defname, "default") == 0 && !is_filled)
			given = NIL;
	}
	for (int i = 0; i < columns->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(columns, i);

		if (column->attidentity != '\0' && !column->attisdropped && !list_member_int(given, i + 1))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("COPY cannot draw values for identity column \"%s\" on several shards",
								NameStr(column->attname)),
						 errhint("Give the column's values, or use INSERT."));
	}
}

/* Checks a COPY of a table, which has no plan that shard_check_plan() could see.  Returns the table. */
Oid
shard_check_copy(CopyStmt *copy, const char *text)
{
	Use			use = {!copy->is_from, copy->is_from, !shard_is_clients_text(text)};
	Relation	table = table_openrv(copy->relation, copy->is_from ? RowExclusiveLock : AccessShareLock);
	Oid			relation = RelationGetRelid(table);
	RowsKind	kind = shard_rows_of(relation).kind;

	check_use(relation, use);
	if (copy->is_from)
		shard_note_copy(relation);
	if (copy->is_from)
		shard_note_unwatched_links(table);
	if (copy->is_from)
		shard_note_copied_identities(table);
	if (copy->is_from)
		shard_announce_deferred(table);
	if (copy->is_from && !use.nested)
		shard_written_tables = (WrittenTables) {1, {relation}, shard_part_in(text).run > 0 && !shard_reach_of_copy(relation).cannot_wait};
	if (copy->is_from && !use.nested)
		shard_announce_triggers(relation, TRIGGER_TYPE_INSERT, &(List *) {NIL});
	if (!copy->is_from)
		shard_check_not_moved(GetActiveSnapshot(), relation);
	if (copy->is_from && kind != ROWS_LOCAL && (kind != ROWS_SINGLE || !this_shard.is_home))
		check_copied_identities(copy, table,
								kind != ROWS_SINGLE && !use.nested && shard_has_gateway() && shard_nested != NESTED_ALLOW);
	table_close(table, NoLock);
	return relation;
}

static void
check_truncate(Oid relation)
{
	Rows		rows = shard_rows_of(relation);

	shard_refuse_in_same_call("run TRUNCATE");
	if (rows.kind == ROWS_LOCAL)
		return;
	shard_compare_map();
	shard_announce_triggers(relation, TRIGGER_TYPE_TRUNCATE, &(List *) {NIL});
	/* A restart must reach all shards, or the others would go on using their blocks of old values. */
	if (shard_restarts_identity && getOwnedSequences(relation) != NIL)
		require_same_on_all("restart the sequences of", relation, shard_truncates_nested);
	if (rows.kind != ROWS_SINGLE)
		require_same_on_all("truncate", relation, shard_truncates_nested);
	else if (!shard_everywhere)
		require_here(relation, &rows);
}

/*
 * Is the function's code out of our sight?  We see the calls that SQL and PL
 * functions make, but not those of built-in or C functions.  Our own C functions
 * draw sequence values for sharded tables, so they count only in a call that runs
 * on all shards.
 */
static bool
is_opaque(Oid function)
{
	Oid			language;

	if (function < FirstNormalObjectId)
		return true;
	language = GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function));
	return (language == ClanguageId || language == INTERNALlanguageId) &&
		(get_func_namespace(function) != this_shard.schema || (shard_is_in_same_call() && !shard_is_stand_in(function)));
}

/*
 * Can the aggregate's result depend on the order of its rows?  That is so for
 * floating-point aggregates, and we assume it of user-defined ones.  One with a
 * sort operator is min() or max(), where the order doesn't matter.
 */
static bool
depends_on_order(Oid function)
{
	HeapTuple	row = SearchSysCache1(AGGFNOID, ObjectIdGetDatum(function));
	Form_pg_aggregate aggregate;
	bool		depends;

	if (row == NULL)
		return false;
	aggregate = (Form_pg_aggregate) GETSTRUCT(row);
	depends = !OidIsValid(aggregate->aggsortop) &&
		(function >= FirstNormalObjectId || aggregate->aggtranstype == FLOAT4OID ||
		 aggregate->aggtranstype == FLOAT8OID || aggregate->aggtranstype == FLOAT8ARRAYOID);
	ReleaseSysCache(row);
	return depends;
}

/*
 * Refuses a call that could give each copy of a reference table another value.  A
 * gateway finds such calls in the statement and in defaults, but it doesn't see
 * into functions, and doesn't know the types of arguments.
 */
static void
check_same_for_copies(Oid function)
{
	if (!shard_everywhere || !shard_writes_copies() || shard_leads_write() || shard_is_starting_relay())
		return;
	if (depends_on_order(function))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("%s() could give each copy of a reference table another value", get_func_name(function)),
					 errdetail("Its result may depend on the order of rows, and each copy has its own."),
					 errhint("Compute the value first. Sums and averages of numeric don't depend on the order."));
	if (is_opaque(function) && function != F_SET_CONFIG && function != F_PG_NOTIFY &&
		!shard_takes_advisory_lock(function) && shard_function_varies(function))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("%s() could give each copy of a reference table another value", get_func_name(function)),
					 errhint("Use now(), which is the same on all shards, or compute the value first."));
}

static bool
is_users_sql_function(Oid function, void *context)
{
	return function >= FirstNormalObjectId && get_func_namespace(function) != this_shard.schema &&
		GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function)) == SQLlanguageId;
}

/*
 * Before planning.  A gateway may have sent the statement here because of what a function's former text did.
 * If the planner inlines the new text, check_call() doesn't see the function, and no table may be left to check.
 */
void
shard_check_inlined_functions(Query *query, const char *text)
{
	if (!this_shard.is_home && !shard_in_own_code && shard_has_gateway() && shard_is_clients_text(text) && !shard_is_defining() &&
		query->commandType == CMD_SELECT && shard_calls_function(query, is_users_sql_function, NULL) && !shard_reads_rows((Node *) query, &(RowsKind) {ROWS_SHARDED}))
		shard_compare_map_for(InvalidOid);
}

static void
check_call(Oid function)
{
	check_same_for_copies(function);
	if (function >= FirstNormalObjectId)
		shard_check_extension_call(function);
	if (function == F_NEXTVAL && this_shard.is_home)
		shard_note_unseen_draw();
	if (shard_is_in_hidden_function() && function >= FirstNormalObjectId && is_opaque(function) && shard_function_varies(function))
		shard_note_unknown_effect();
	shard_expect_helper((shard_is_in_declared_function() || shard_is_in_hidden_function()) && !is_opaque(function) ?
						function : InvalidOid);
	/*
	 * The planner has replaced every planned call of these (sequences/sequences.c),
	 * so this one has bypassed our check.
	 */
	if (this_shard.is_home &&
		(function == F_CURRVAL || function == F_SETVAL_REGCLASS_INT8 || function == F_SETVAL_REGCLASS_INT8_BOOL))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("%s() is not supported here in a sharded database", get_func_name(function)),
					 errhint("Call it in a SELECT or in PL/pgSQL, not in an argument of CALL or in a stored expression."));
	if (shard_is_defining())
		shard_check_function_in_definition(function);
	else if (function >= FirstNormalObjectId)
	{
		/*
		 * The function's statements compare the map, too, but the function could
		 * catch that error.  So we compare before it starts.
		 */
		if (shard_has_gateway() && get_func_namespace(function) != this_shard.schema)
			shard_compare_map_for(InvalidOid);
	}
	else if (function == F_SET_CONFIG)
		shard_note_set_config();
	else if (shard_draws_from_seed(function))
		shard_check_own_draw(function);
	else if (function == F_LO_UNLINK && !shard_is_in_hidden_function())
		shard_check_unlink();
	else if (function == F_PG_NOTIFY)
		shard_check_notify();
	else if (shard_takes_advisory_lock(function))
	{
		/* On the other shards the same code would make a call. */
		if (!shard_everywhere && !(this_shard.is_home && shard_may_call() && !shard_is_in_call))
			shard_require_home("advisory locks");
	}
	else if (function == F_LASTVAL && shard_has_gateway())
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("lastval() is not supported here in a sharded database"),
					 errhint("Use INSERT ... RETURNING."));
	else if (!this_shard.is_home &&
			 (function == F_NEXTVAL || function == F_CURRVAL ||
			  function == F_SETVAL_REGCLASS_INT8 || function == F_SETVAL_REGCLASS_INT8_BOOL))
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("sequences are on shard \"%s\", not on \"%s\"",
							NameStr(this_shard.home), NameStr(this_shard.name)),
					 errhint("Call %s() in a statement of its own. quorate.next_id() works on all shards.",
							 get_func_name(function)));
}

/*
 * Our own code alters users' tables as a superuser.  PostgreSQL then computes
 * the constant parts of their constraints, which must not run a user's code.
 */
void
shard_check_trusted(Oid function)
{
	Oid			owner = GetSysCacheOid1(PROCOID, Anum_pg_proc_proowner, ObjectIdGetDatum(function));

	if (!superuser_arg(owner))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("cannot call function %s() while a table gets its place", get_func_name(function)),
				 errhint("Make the key NOT NULL first, or add the constraint with this function afterwards.")));
}

void
shard_note_access(ObjectAccessType access, Oid catalog, Oid object, int part, void *arg)
{
	shard_note_touched(access, catalog, object);
	if (access == OAT_POST_CREATE && catalog == TriggerRelationId && is_shard())
		shard_note_new_trigger(object);
	if (!shard_in_own_code && shard_is_defining_temporary())
		shard_check_temporary_change(access, catalog, object, arg);
	if (!shard_in_own_code && access != OAT_FUNCTION_EXECUTE && access != OAT_NAMESPACE_SEARCH)
		shard_check_moving_object(access, catalog, object, arg);

	if (shard_in_own_code)
	{
		if (access == OAT_FUNCTION_EXECUTE && object >= FirstNormalObjectId)
			shard_check_trusted(object);
	}
	else if (access == OAT_FUNCTION_EXECUTE && is_shard())
		check_call(object);
	else if (access == OAT_TRUNCATE && is_shard())
		check_truncate(object);
	else if (access == OAT_POST_CREATE && catalog == LargeObjectRelationId)
		shard_require_home("large objects");
	else if (access == OAT_POST_CREATE && part == 0)
		shard_note_created(catalog, object);
}

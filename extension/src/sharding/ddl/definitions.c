/*-------------------------------------------------------------------------
 *
 * definitions.c
 *	  Keep the definitions of all shards the same.
 *
 * A statement that changes definitions (statements.c) runs only if a
 * gateway says that it sends it to all shards ("quorate.everywhere").  It
 *
 *	1. raises the schema version, which waits for other changes,
 *	2. runs,
 *	3. gives its types the ids that they get on all shards (types.c),
 *	4. calls quorate.check_changes() for what it has touched (touched.c),
 *	   which updates the map and refuses what one shard can't enforce.
 *
 * Step 4 looks at the catalogs, not at the statement.  So it doesn't matter by
 * which statement a forbidden state is reached.
 *
 * Runs in client backends of a shard.  Locks: see catalog/map.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "commands/prepare.h"
#include "commands/tablecmds.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "tcop/pquery.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/executor/executor.h"
#include "sharding/numbers/numbers.h"
#include "sharding/orphans/orphans.h"
#include "sharding/relays/relays.h"
#include "sharding/sequences/sequences.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"
#include "sharding/unique/unique.h"
#include "workflows/give_way.h"
#include "workflows/workflows.h"

/* The arguments of ProcessUtility(), and whom to pass them to */
typedef struct Utility
{
	ProcessUtility_hook_type next;
	CopyStages	copy;
	PlannedStmt *pstmt;
	const char *text;
	bool		readOnlyTree;
	ProcessUtilityContext context;
	ParamListInfo params;
	QueryEnvironment *queryEnv;
	DestReceiver *dest;
	QueryCompletion *qc;
	Oid			filled;			/* the table of a COPY FROM */
} Utility;

/* A statement that changes definitions and is running.  They can be nested. */
typedef struct Definition
{
	struct Definition *outer;
	MemoryContext memory;
	List	   *created;		/* of ObjectAddress, with those of inner ones */
	Oid			altered;		/* by ALTER TABLE */
	bool		fills;			/* it runs a query, which only home does */
	int			new_sequences;	/* of its new serial and identity columns, which it has yet to create */
	int			serial_calls;	/* how many calls of nextval() its serial columns have yet to prepare */
} Definition;

/* Also counts those that a statement about temporary objects hides. */
static int	definitions_running = 0;

static bool in_explain = false;

/* The innermost statement changes only temporary objects, as far as its names tell. */
static bool in_temporary = false;

/* TRUNCATE is running: with RESTART IDENTITY, and in a function or a DO block. */
bool		shard_restarts_identity = false;
bool		shard_truncates_nested = false;

static void
run(void *utility)
{
	Utility    *u = utility;

	u->next(u->pstmt, u->text, u->readOnlyTree, u->context, u->params, u->queryEnv, u->dest, u->qc);
}

static void
run_copy_from(void *utility)
{
	shard_copy_with_blocks(((Utility *) utility)->filled, run, utility);
}

static void
refuse(const char *what, const char *hint)
{
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("%s is not supported in a sharded database", what),
				 errhint("%s", hint));
}

/* It commits on its way, so check_definitions() would come too late.  True: it may need probes. */
static bool
check_concurrent_index(IndexStmt *index, Oid table)
{
	Rows		rows = shard_rows_of(table);
	char	   *key;

	shard_compare_map();
	if (!index->unique || rows.kind != ROWS_SHARDED)
		return false;
	key = rows.key > 0 ? get_attname(table, rows.key, false) : "";
	foreach_node(IndexElem, element, index->indexParams)
	{
		if (element->name != NULL && strcmp(element->name, key) == 0 &&
			element->collation == NIL && element->opclass == NIL)
			return false;
	}
	if (strcmp(index->accessMethod, "btree") == 0)
		return true;
	ereport(ERROR,
			(errcode(ERRCODE_INVALID_TABLE_DEFINITION),
			 errmsg("a unique index of the sharded table \"%s\" must contain its key", get_rel_name(table)),
			 errdetail("Other shards are asked only for a B-tree.")));
}

/*
 * IF NOT EXISTS goes on with an index that has failed on some shard.  PostgreSQL
 * would keep what is left of it, and clients see only home's catalog.  Nobody
 * else is building it, because we have locked its table.
 */
static void
build_concurrently(Utility *u, IndexStmt *index)
{
	Oid			table = RangeVarGetRelidExtended(index->relation, ShareUpdateExclusiveLock, 0,
												 RangeVarCallbackOwnsRelation, NULL);
	Oid			schema = get_rel_namespace(table);
	Oid			old = index->if_not_exists ? get_relname_relid(index->idxname, schema) : InvalidOid;
	bool		is_probed = check_concurrent_index(index, table);
	List	   *before = is_probed ? shard_before_concurrent_build(table, old) : NIL;

	if (get_rel_relkind(old) == RELKIND_INDEX && IndexGetRelation(old, false) == table && !get_index_isvalid(old))
	{
		ReindexStmt *again = makeNode(ReindexStmt);

		again->kind = REINDEX_OBJECT_INDEX;
		again->relation = makeRangeVar(get_namespace_name(schema), pstrdup(index->idxname), -1);
		again->params = list_make1(makeDefElem("concurrently", NULL, -1));
		u->pstmt = copyObject(u->pstmt);
		u->pstmt->utilityStmt = (Node *) again;
	}
	run(u);
	if (is_probed)
		shard_after_concurrent_build(table, before);
}

static bool
is_concurrent(Node *node)
{
	return (IsA(node, IndexStmt) && ((IndexStmt *) node)->concurrent) ||
		(IsA(node, DropStmt) && ((DropStmt *) node)->concurrent);
}

/* While home forwards the statements of a block, it can't answer. */
static bool
can_reserve_values(void)
{
	return shard_may_relocate() && !shard_runs_parcel();
}

static bool
is_serial(TypeName *type)
{
	static const char *const names[] = {"smallserial", "serial2", "serial", "serial4", "bigserial", "serial8"};

	for (int i = 0; i < lengthof(names) && list_length(type->names) == 1; i++)
	{
		if (strcmp(strVal(linitial(type->names)), names[i]) == 0)
			return true;
	}
	return false;
}

static bool
is_identity(ColumnDef *column)
{
	foreach_node(Constraint, constraint, column->constraints)
	{
		if (constraint->contype == CONSTR_IDENTITY)
			return true;
	}
	return false;
}

/* Before ALTER TABLE.  It adds columns first, so theirs are the first sequences that it creates. */
static void
count_new_sequences(AlterTableStmt *alter, Definition *own)
{
	if (this_shard.is_home || !shard_may_have_rows_away(own->altered) || !can_reserve_values())
		return;
	foreach_node(AlterTableCmd, command, alter->cmds)
	{
		ColumnDef  *column = (ColumnDef *) command->def;

		if (command->subtype != AT_AddColumn || get_attnum(own->altered, column->colname) != InvalidAttrNumber)
			continue;
		own->new_sequences += is_serial(column->typeName) || is_identity(column);
		foreach_oid(member, is_serial(column->typeName) ? find_all_inheritors(own->altered, NoLock, NULL) : NIL)
			own->serial_calls += get_rel_relkind(member) == RELKIND_RELATION;
	}
}

/* ALTER TABLE will fill a new column from this shard's own copy of the sequence, so that must give values that home has reserved. */
static void
prepare_new_sequence(Definition *alter, List *created)
{
	int64		rows = shard_count_rows(alter->altered);

	alter->new_sequences--;
	CommandCounterIncrement();
	foreach_ptr(ObjectAddress, object, created)
	{
		if (rows > 0 && object->classId == RelationRelationId)
			shard_reserve_values(object->objectId, rows);
	}
}

/* ALTER TABLE is about to compute values for the rows that the table has.  "from_own_sequence": other shards may draw the same. */
static void
check_new_values(Oid table, bool from_own_sequence)
{
	bool		is_copy = shard_rows_of(table).kind == ROWS_REFERENCE;

	if (!(is_copy || (from_own_sequence && shard_may_have_rows_away(table))) || shard_is_empty(table))
		return;
	if (is_copy && shard_may_relocate())
		shard_claim_copies(table);
	else
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("each shard would draw its own values for the rows of \"%s\"", get_rel_name(table)),
					 errhint("Add the column without a default, fill it, and then set the default."));
}

/* ALTER TYPE ... CASCADE alters the tables that were made OF the type. */
static List *
tables_altered_with(Oid relation)
{
	List	   *tables = NIL;

	if (get_rel_relkind(relation) != RELKIND_COMPOSITE_TYPE)
		return list_make1_oid(relation);
	foreach_ptr(HeapTupleData, row, shard_catalog_rows(RelationRelationId, InvalidOid, Anum_pg_class_reloftype, get_rel_type_id(relation)))
		tables = lappend_oid(tables, ((Form_pg_class) GETSTRUCT(row))->oid);
	return tables;
}

void
shard_check_function_in_definition(Oid function)
{
	if (OidIsValid(shard_definition->altered) && shard_function_varies(function))
	{
		List	   *tables = tables_altered_with(shard_definition->altered);
		bool		from_own_sequence = function == F_NEXTVAL && (this_shard.is_home ? !shard_may_relocate() : --shard_definition->serial_calls < 0);

		foreach_oid(table, tables)
			check_new_values(table, from_own_sequence);
	}
}

/* Afterwards: the statement has checked permissions, and has its lock. */
static void
check_new_identities(AlterTableStmt *alter, Oid table)
{
	foreach_node(AlterTableCmd, command, alter->cmds)
	{
		if (command->subtype == AT_AddColumn && is_identity(castNode(ColumnDef, command->def)))
			check_new_values(table, !can_reserve_values());
	}
}

static void
check_detach(AlterTableStmt *alter)
{
	foreach_node(AlterTableCmd, command, alter->cmds)
	{
		if (command->subtype == AT_DetachPartition && castNode(PartitionCmd, command->def)->concurrent)
			refuse("DETACH PARTITION CONCURRENTLY", "Leave out CONCURRENTLY.");
	}
}

/* A sharded table is always logged: see quorate.make_logged(). */
static PlannedStmt *
keep_logged(PlannedStmt *pstmt, Oid table)
{
	if (shard_rows_of(table).kind != ROWS_SHARDED || get_rel_relkind(table) != RELKIND_RELATION)
		return pstmt;
	pstmt = copyObject(pstmt);
	foreach_node(AlterTableCmd, command, castNode(AlterTableStmt, pstmt->utilityStmt)->cmds)
	{
		if (command->subtype != AT_SetUnLogged)
			continue;
		command->subtype = AT_SetLogged;
		ereport(NOTICE,
				(errmsg("the sharded table \"%s\" stays logged", get_rel_name(table)),
				 errdetail("Otherwise a failover of one shard would remove a part of its rows.")));
	}
	return pstmt;
}

bool
shard_is_defining(void)
{
	return shard_definition != NULL && !shard_definition->fills;
}

bool
shard_is_defining_temporary(void)
{
	return in_temporary && shard_definition == NULL;
}

void
shard_note_created(Oid catalog, Oid object)
{
	/* EXPLAIN ANALYZE runs a prepared SELECT INTO without ProcessUtility(). */
	if (in_explain && shard_definition == NULL && catalog == RelationRelationId)
	{
		Relation	relation = RelationIdGetRelation(object);

		if (!RelationUsesLocalBuffers(relation))
			refuse("EXPLAIN of a definition", "Explain its query.");
		RelationClose(relation);
	}

	if (shard_definition != NULL)
		shard_add_created(&shard_definition->created, shard_definition->memory, catalog, object);
}

static void
check_definitions(List *created, bool may_place)
{
	List	   *relations = NIL;

	CommandCounterIncrement();
	if (!is_shard())
		return;					/* DROP EXTENSION */
	foreach_ptr(ObjectAddress, object, created)
	{
		if (object->classId == RelationRelationId)
			relations = lappend_oid(relations, object->objectId);
	}
	shard_check_touched(relations, !shard_has_postponed_foreign_keys(), may_place);
	foreach_oid(relation, relations)
		shard_check_built(relation);
	shard_report_relocation();
}

/* Steps 2 and 4 for a function of declarations.c.  Its SQL gets the object and the argument as parameters. */
void
shard_run_declaration(const char *sql, Oid catalog, Oid object, NullableDatum *argument)
{
	Oid			types[2] = {OIDOID, TEXTOID};
	Datum		values[2] = {ObjectIdGetDatum(object), argument ? argument->value : (Datum) 0};

	if (definitions_running == 0)
		shard_begin_touching();
	shard_touch_object(catalog, object);
	shard_run_own(sql, 2, types, values, argument && !argument->isnull ? "  " : " n");
	check_definitions(NIL, false);
}

/* Runs it, and tells the code inside that this definition is running. */
static void
run_inside(Utility *u, Definition *own)
{
	if (own->fills)
	{
		u->pstmt = shard_own_part_of_filling(u->pstmt);
		/* The other shards have yet to run the block that it is in. */
		override_variable(shard_is_after_writes, shard_is_after_writes || (shard_everywhere && !shard_is_clients_text(u->text)));
		override_variable(shard_everywhere, false); /* for the functions of its query */
	}
	override_variable(shard_definition, own);
	override_variable(definitions_running, definitions_running + 1);
	run(u);
}

static void
run_definition(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;
	Definition	own = {shard_definition, CurrentMemoryContext, NIL, InvalidOid, shard_is_filling(node)};
	AlterTableStmt *alter = NULL;
	List	   *unguarded = NIL;
	List	   *unwatched = NIL;
	List	   *switched_off = NIL;
	List	   *rewritable = NIL;
	List	   *index_files = NIL;
	Oid			unused_before = shard_unused_type_id;
	List	   *unfinished = own.outer == NULL && IsA(node, AlterTableStmt) ? shard_unfinished_indexes() : NIL;

	if (own.outer == NULL)
	{
		PreventCommandIfReadOnly(CreateCommandName(node));
		shard_raise_schema_version();
		shard_allow_relocation(IsA(node, AlterTableStmt) || IsA(node, CreateStmt) || IsA(node, DropStmt) || IsA(node, DropOwnedStmt) ?
							   RELOCATES_UNPLACED : RELOCATES_NONE);
	}
	if (definitions_running == 0)
		shard_begin_touching();
	if (IsA(node, AlterTableStmt))
	{
		/* PostgreSQL takes the constraints out of the statement. */
		alter = copyObject((AlterTableStmt *) node);
		check_detach(alter);
		own.altered = RangeVarGetRelid(alter->relation, NoLock, true);
		/* Some of its commands, such as REPLICA IDENTITY, call no hook. */
		shard_check_shadow(own.altered);
		shard_check_not_held(own.altered);
		shard_note_copy(own.altered);
		u->pstmt = shard_spare_own_triggers(keep_logged(u->pstmt, own.altered));
		u->pstmt = shard_put_off_validation(u->pstmt, own.altered);
		count_new_sequences(alter, &own);
		rewritable = own.outer == NULL && OidIsValid(own.altered) ? tables_altered_with(own.altered) : NIL;
		index_files = shard_index_files(rewritable);
		unwatched = shard_unwatched_columns(alter, own.altered);
		switched_off = shard_keys_switched_off(alter, own.altered);
		unguarded = shard_lift_guards(alter);
	}

	undoing_overrides(run_inside(u, &own));

	if (IsA(node, CreateSeqStmt) && own.outer != NULL && own.outer->new_sequences > 0)
		prepare_new_sequence(own.outer, own.created);
	shard_number_triggers(node);
	shard_restore_guards(unguarded);
	shard_check_switched_on(own.altered, switched_off);
	if (OidIsValid(own.altered))
	{
		shard_touch_linked_tables(alter, own.altered);
		check_new_identities(alter, own.altered);
	}
	shard_renumber_types(node, own.created, InvalidOid);
	if (own.outer == NULL)
	{
		if (shard_unused_type_id != unused_before)
		{
			Oid			type = OIDOID;
			Datum		value = ObjectIdGetDatum(shard_unused_type_id);

			shard_run_own("UPDATE quorate.shard SET next_type_id = $1", 1, &type, &value, NULL);
		}
		shard_drop_borrowed_defaults(u->pstmt->utilityStmt);
		check_definitions(own.created, true);
		foreach_oid(index, unfinished)
			shard_check_built(index);
		shard_check_rebuilt(rewritable, index_files, false);
		shard_check_new_keys(own.altered, unwatched);
		shard_check_temporary_names();
		shard_check_temporary_uses();
		return;
	}
	foreach_ptr(ObjectAddress, object, own.created)
	{
		if (object->classId != TypeRelationId)
			shard_add_created(&own.outer->created, own.outer->memory, object->classId, object->objectId);
	}
}

/* What EXPLAIN or CREATE TABLE AS runs, if that is a utility statement */
static Node *
inner_utility(Node *node)
{
	Node	   *query = IsA(node, ExplainStmt) ? ((ExplainStmt *) node)->query :
		IsA(node, CreateTableAsStmt) ? ((CreateTableAsStmt *) node)->query : NULL;

	return query != NULL && IsA(query, Query) ? ((Query *) query)->utilityStmt : NULL;
}

static const char *
text_to_execute(Node *node)
{
	for (; node != NULL; node = inner_utility(node))
	{
		if (IsA(node, ExecuteStmt))
			return pstrdup(FetchPreparedStatement(((ExecuteStmt *) node)->name, true)->plansource->query_string);
	}
	return NULL;
}

/* Runs it, and tells the code inside what kind of statement that is. */
static void
run_as_other(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;
	bool		is_top_level = u->context == PROCESS_UTILITY_TOPLEVEL;

	if (is_top_level)
	{
		override_variable(shard_executed_text, text_to_execute(node));
		override_variable(shard_in_top_level_set, IsA(node, VariableSetStmt));
	}
	else
		shard_note_nested_utility(node, shard_changes_definitions(node));
	/* Temporary types keep their ids.  A DO block may define more. */
	override_variable(in_temporary, shard_changes_definitions(node));
	if (in_temporary)
		override_variable(shard_definition, NULL);
	override_variable(in_explain, in_explain || IsA(node, ExplainStmt));
	override_variable(shard_restarts_identity, IsA(node, TruncateStmt) && ((TruncateStmt *) node)->restart_seqs);
	override_variable(shard_truncates_nested, IsA(node, TruncateStmt) && !is_top_level);

	if (OidIsValid(u->filled))
		u->copy.watch(u->filled, &u->pstmt, u->text, run_copy_from, u);
	else if (IsA(node, DoStmt) && is_top_level)
		shard_run_block(run, u);
	else if (IsA(node, NotifyStmt) && !is_top_level)
		shard_notify(((NotifyStmt *) node)->conditionname, ((NotifyStmt *) node)->payload, shard_notify_by_call);
	else
		run(u);
}

/* A statement that leaves the definitions as they are */
static void
run_other(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;
	volatile bool has_snapshot = false;
	List	   *volatile reindexed = IsA(node, ReindexStmt) ? shard_reindexed_tables((ReindexStmt *) node) : NIL;
	List	   *volatile index_files = shard_index_files(reindexed);

	if (IsA(node, NotifyStmt) || shard_changes_definitions(node))
		shard_enter_block(u->text, NULL);
	if (u->context == PROCESS_UTILITY_TOPLEVEL && ActiveSnapshotSet() &&
		(IsA(node, CallStmt) || IsA(node, DoStmt) || IsA(node, CopyStmt)))
		shard_see_commits(GetActiveSnapshot());
	if (IsA(node, CopyStmt) && ((CopyStmt *) node)->relation != NULL)
	{
		Oid			table = u->copy.check((CopyStmt *) node, u->text);

		has_snapshot = !((CopyStmt *) node)->is_from && shard_begin_copy_to(table);
		u->filled = ((CopyStmt *) node)->is_from ? table : InvalidOid;
	}
	else if ((IsA(node, NotifyStmt) && u->context == PROCESS_UTILITY_TOPLEVEL) || IsA(node, ListenStmt))
		shard_check_notify();
	else if (IsA(node, RefreshMatViewStmt))
		shard_check_refresh((RefreshMatViewStmt *) node);
	else if (IsA(node, ReindexStmt))
		shard_check_reindex((ReindexStmt *) node);
	else if (IsA(node, LockStmt))
		shard_check_lock((LockStmt *) node);
	else if (IsA(node, DoStmt))
		shard_compare_map_for(InvalidOid);
	else if (IsA(node, ExplainStmt))
	{
		Node	   *inner = inner_utility(node);

		if (inner != NULL && shard_changes_definitions(inner) && !shard_is_about_temporary(inner, u->text))
			refuse("EXPLAIN of a definition", "Explain its query.");
	}

	undoing_overrides(run_as_other(u));
	if (has_snapshot)
		PopActiveSnapshot();
	if (shard_changes_definitions(node))
	{
		shard_check_still_temporary(node, u->text);
		shard_check_temporary_names();
	}
	if (IsA(node, ConstraintsSetStmt) && u->context != PROCESS_UTILITY_TOPLEVEL)
		shard_add_constraints_errand((ConstraintsSetStmt *) node);

	shard_check_subscription(node);
	shard_check_rebuilt(reindexed, index_files, true);

	/* Now they have their locks. */
	if (shard_everywhere && (IsA(node, TruncateStmt) || IsA(node, LockStmt)))
		shard_compare_map();
}

static void
run_again(void *utility)
{
	Utility    *u = utility;

	shard_run_utility(u->next, u->copy, u->pstmt, u->text, u->readOnlyTree, u->context, u->params, u->queryEnv, u->dest, u->qc);
}

/* In a block that only home runs.  All shards get the statement's own text, which is a part of their digests. */
static bool
is_forwarded(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;
	PlannedStmt *alone;

	if (!shard_leads_block() || shard_in_own_code || u->context == PROCESS_UTILITY_SUBCOMMAND ||
		!(IsA(node, LockStmt) || IsA(node, ConstraintsSetStmt) ||
		  (shard_changes_definitions(node) && !shard_is_about_temporary(node, u->text))))
		return false;
	u->text = shard_text_of_statement(u->text, u->pstmt->stmt_location, u->pstmt->stmt_len);
	if (u->text == NULL)
		refuse("changing definitions in this function", "Send the statement by itself.");
	alone = copyObject(u->pstmt);
	alone->stmt_location = alone->stmt_len = 0;
	u->pstmt = alone;
	shard_run_and_forward(run_again, u, u->text);
	return true;
}

static bool
is_variable(Node *node, void *context)
{
	return IsA(node, Param) && ((Param *) node)->paramkind == PARAM_EXTERN;
}

static bool
is_about_temporary_tables(List *names)
{
	foreach_node(RangeVar, name, names)
	{
		if (shard_rows_of(RangeVarGetRelid(name, NoLock, true)).kind != ROWS_LOCAL)
			return false;
	}
	return true;
}

static bool
names_table_of_others(List *names)
{
	foreach_node(RangeVar, name, names)
	{
		if (shard_others_have_rows(RangeVarGetRelid(name, NoLock, true)))
			return true;
	}
	return false;
}

/* Its unique indexes must be compared between the shards, so it becomes a call even in code that runs for a key. */
static bool
reindexes_sharded_table(ReindexStmt *statement)
{
	List	   *tables = shard_reindexed_tables(statement);

	return tables != NIL && shard_rows_of(linitial_oid(tables)).kind == ROWS_SHARDED;
}

static bool
concerns_other_shards(Node *node, const char *text)
{
	if (IsA(node, LockStmt))
		return names_table_of_others(((LockStmt *) node)->relations);
	/* It fires the deferred triggers of all shards in the transaction.  An errand would do that too late. */
	if (IsA(node, ConstraintsSetStmt))
		return !((ConstraintsSetStmt *) node)->deferred && GetConfigOption("quorate.branch", false, false)[0] != '\0';
	if (shard_is_nestable_maintenance(node))
		return shard_wants_maintenance_call(node) || (IsA(node, ReindexStmt) && reindexes_sharded_table((ReindexStmt *) node));
	if (IsA(node, TruncateStmt))
		return ((TruncateStmt *) node)->restart_seqs ? !is_about_temporary_tables(((TruncateStmt *) node)->relations) :
			names_table_of_others(((TruncateStmt *) node)->relations);
	return shard_changes_definitions(node) && !shard_is_about_temporary(node, text);
}

/*
 * Most often nothing fires, so the call doesn't keep STABLE functions from reading other shards.
 */
static Call
call_to_fire(ConstraintsSetStmt *statement)
{
	StringInfoData text;

	initStringInfo(&text);
	appendStringInfoString(&text, statement->constraints == NIL ? "set constraints all" : "set constraints");
	foreach_node(RangeVar, name, statement->constraints)
		appendStringInfo(&text, "%s %s", foreach_current_index(name) > 0 ? "," : "", quote_qualified_identifier(name->schemaname, name->relname));
	appendStringInfoString(&text, " immediate");
	return (Call) {text.data,.only_reads = true,.effect = EFFECT_WRITES,.is_optional = true,.needs_idle_shards = true};
}

/* Hands a function's statement to the gateway, which runs it on all shards, this one included. */
static bool
is_called(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;
	Call		call = {.effect = EFFECT_DEFINES, .is_optional = IsA(node, LockStmt) || IsA(node, TruncateStmt) || shard_is_nestable_maintenance(node)};

	if (u->context == PROCESS_UTILITY_TOPLEVEL || u->context == PROCESS_UTILITY_SUBCOMMAND || shard_in_own_code ||
		shard_is_in_call || !shard_may_call() || !concerns_other_shards(node, u->text))
		return false;
	/* Only the query of a new table can use the function's variables, and its text would lack their values. */
	if (IsA(node, CreateTableAsStmt) && contains_node(((CreateTableAsStmt *) node)->query, is_variable, NULL))
		return false;
	if (IsA(node, ConstraintsSetStmt))
		call = call_to_fire((ConstraintsSetStmt *) node);
	else
		call.text = shard_text_of_statement(u->text, u->pstmt->stmt_location, u->pstmt->stmt_len);
	if (call.text == NULL)
		return false;
	/* A lock changes no rows, so a trigger can take it while its statement has written only some shards. */
	if (IsA(node, LockStmt) && shard_runs_for_key(true))
	{
		call.effect = EFFECT_WRITES;
		call.only_reads = true;
	}
	shard_check_hidden_tables(call.text, NULL);
	shard_note_effect();
	if (!shard_call(&call))
		return false;
	if (call.only_reads)
		CommandCounterIncrement();
	if (u->qc != NULL && IsA(node, CreateTableAsStmt))
		SetQueryCompletion(u->qc, CMDTAG_SELECT, call.count);
	return true;
}

/* No call has taken the lock.  If only this shard took it, it wouldn't exclude the same code for a key of another shard. */
static void
check_lock_of_one_shard(Utility *u)
{
	Node	   *node = u->pstmt->utilityStmt;

	if (IsA(node, LockStmt) && u->context != PROCESS_UTILITY_TOPLEVEL && !shard_in_own_code && !shard_everywhere &&
		shard_gateway_map[0] != '\0' && shard_runs_for_key(true) && names_table_of_others(((LockStmt *) node)->relations))
		refuse("LOCK in code that cannot ask other shards", "Lock the table in a statement of its own, before this one.");
}

/* Runs a utility statement on a shard by calling "next", or hands it to the other shards. */
void
shard_run_utility(ProcessUtility_hook_type next, CopyStages copy, PlannedStmt *pstmt, const char *text,
				  bool readOnlyTree, ProcessUtilityContext context, ParamListInfo params,
				  QueryEnvironment *queryEnv, DestReceiver *dest, QueryCompletion *qc)
{
	Utility		u = {next, copy, pstmt, text, readOnlyTree, context, params, queryEnv, dest, qc};
	Node	   *node = pstmt->utilityStmt;

	if (is_forwarded(&u) || is_called(&u))
		return;
	check_lock_of_one_shard(&u);
	shard_check_scheduled_maintenance(node);
	if (context != PROCESS_UTILITY_TOPLEVEL)
		shard_warn_of_maintenance(node);
	if (!shard_in_own_code && context != PROCESS_UTILITY_SUBCOMMAND)
		shard_make_way_for(node, text, context == PROCESS_UTILITY_TOPLEVEL);
	if (IsA(node, VacuumStmt))
		u.pstmt = shard_analyze_without_own(pstmt, context == PROCESS_UTILITY_TOPLEVEL);
	if (shard_in_own_code || (context == PROCESS_UTILITY_SUBCOMMAND && shard_definition == NULL))
		run(&u);
	else if (context == PROCESS_UTILITY_SUBCOMMAND)
		run_definition(&u);
	else if (!shard_changes_definitions(node) || shard_is_about_temporary(node, text))
		run_other(&u);
	else
	{
		shard_require_everywhere(psprintf("run %s", CreateCommandName(node)));
		/* All shards run a DO block that defines, or get its definitions (blocks.c). */
		if (context != PROCESS_UTILITY_TOPLEVEL && shard_definition == NULL && !shard_runs_parcel() &&
			(ActivePortal == NULL || ActivePortal->commandTag != CMDTAG_DO))
			refuse("changing definitions in a function", "Send the statement by itself.");
		if (context != PROCESS_UTILITY_TOPLEVEL && !creating_extension)
		{
			shard_note_nested_definition(node, text);
			u.pstmt = shard_with_common_salt(pstmt);
		}
		if (!is_concurrent(node))
			run_definition(&u);
		else
		{
			/* The map's version stays.  A gateway changes it before or afterwards, see unique/built.c. */
			shard_compare_map();
			if (IsA(node, IndexStmt))
				build_concurrently(&u, (IndexStmt *) node);
			else
			{
				shard_check_concurrent_drop((DropStmt *) node);
				run(&u);
			}
		}
	}
	if (shard_in_own_code)
		shard_number_triggers(node);
	shard_check_own_locks(node);
	if (context == PROCESS_UTILITY_TOPLEVEL)
	{
		shard_raise_caught_refusal();
		shard_send_errands(text);
		shard_tell_opening(text);
	}
}

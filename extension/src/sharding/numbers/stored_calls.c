/*-------------------------------------------------------------------------
 *
 * stored_calls.c
 *	  Substitutes in the expressions that have no plan.
 *
 * The executor reads CHECK constraints and the WHEN of triggers from the relation
 * cache, also for a partition that it opens in the middle of a statement.  So
 * before a write we redirect the calls in this backend's cache, for all tables
 * that have any.  Hardly any database has such a table, so we keep their list.
 *
 * CREATE TABLE copies constraints from that cache, so the cache is read again
 * before a definition, and left alone while that runs.
 *
 * The constraints of domains are in the type cache, and any statement may need
 * them.  ALTER TABLE evaluates the expressions of its own text, so we change the
 * calls there.
 *
 * Runs in backends of a shard.  Locks: those tables, briefly.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/relation.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_attrdef.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_func.h"
#include "parser/parse_type.h"
#include "parser/parser.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/numbers/numbers.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

static List *tables = NIL;		/* in CacheMemoryContext */
static bool is_listed = false;
static uint64 listed_at;
static int	definitions = 0;	/* that are running */

/* All domains if one of them has a call, because each has a copy of its base's constraints.  In CacheMemoryContext. */
static List *domains = NIL;
static bool has_listed_domains = false;

static List *
add_tables(List *found, Oid catalog, AttrNumber table_column, AttrNumber expression_column)
{
	Relation	rows = table_open(catalog, AccessShareLock);
	SysScanDesc scan = systable_beginscan(rows, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		bool		is_null;
		Oid			table = DatumGetObjectId(heap_getattr(row, table_column, RelationGetDescr(rows), &is_null));
		Datum		expression = heap_getattr(row, expression_column, RelationGetDescr(rows), &is_null);

		if (!is_null && OidIsValid(table) && shard_may_have_call(TextDatumGetCString(expression), false))
			found = list_append_unique_oid(found, table);
	}
	systable_endscan(scan);
	table_close(rows, AccessShareLock);
	return found;
}

static void
list_tables(void)
{
	uint64		now = shard_map_invalidations();
	List	   *found;
	MemoryContext old;

	if (is_listed && listed_at == now)
		return;
	found = add_tables(NIL, ConstraintRelationId, Anum_pg_constraint_conrelid, Anum_pg_constraint_conbin);
	found = add_tables(found, TriggerRelationId, Anum_pg_trigger_tgrelid, Anum_pg_trigger_tgqual);
	old = MemoryContextSwitchTo(CacheMemoryContext);
	list_free(tables);
	tables = list_copy(found);
	MemoryContextSwitchTo(old);
	is_listed = true;
	listed_at = now;
}

static void
redirect_text(char **text)
{
	char	   *old = *text;
	Node	   *expression;

	if (old == NULL || !shard_may_have_call(old, false) || !shard_substitute_calls(expression = stringToNode(old)))
		return;
	*text = MemoryContextStrdup(CacheMemoryContext, nodeToString(expression));
	pfree(old);
}

static void
redirect_stored_calls(void)
{
	if (definitions > 0 || !is_shard())
		return;
	list_tables();
	foreach_oid(each, tables)
	{
		Relation	table;

		/* The statement may not need this table, so it must not wait for it. */
		if (!ConditionalLockRelationOid(each, AccessShareLock))
			continue;
		if ((table = try_relation_open(each, NoLock)) != NULL)
		{
			for (int i = 0; table->rd_att->constr != NULL && i < table->rd_att->constr->num_check; i++)
				redirect_text(&table->rd_att->constr->check[i].ccbin);
			for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
				redirect_text(&table->trigdesc->triggers[i].tgqual);
			relation_close(table, NoLock);
		}
		UnlockRelationOid(each, AccessShareLock);
	}
}

static void
forget_domains(Datum arg, int cache, uint32 hash)
{
	has_listed_domains = false;
}

static bool
any_domain_has_call(void)
{
	Relation	catalog = table_open(ConstraintRelationId, AccessShareLock);
	bool		found = false;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_constraint_contypid, BTGreaterEqualStrategyNumber, F_OIDGE, ObjectIdGetDatum(FirstNormalObjectId));
	scan = systable_beginscan(catalog, ConstraintTypidIndexId, true, NULL, 1, &key);
	while (!found && (row = systable_getnext(scan)) != NULL)
	{
		bool		is_null;
		Datum		expression = heap_getattr(row, Anum_pg_constraint_conbin, RelationGetDescr(catalog), &is_null);

		found = !is_null && shard_may_have_call(TextDatumGetCString(expression), false);
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}

static void
list_domains(void)
{
	static bool listens = false;
	List	   *found = NIL;
	MemoryContext old;

	if (!listens)
	{
		CacheRegisterSyscacheCallback(CONSTROID, forget_domains, (Datum) 0);
		CacheRegisterSyscacheCallback(TYPEOID, forget_domains, (Datum) 0);
	}
	listens = true;
	has_listed_domains = true;
	if (any_domain_has_call())
	{
		Relation	catalog = table_open(TypeRelationId, AccessShareLock);
		SysScanDesc scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
		HeapTuple	row;

		while ((row = systable_getnext(scan)) != NULL)
		{
			if (((Form_pg_type) GETSTRUCT(row))->typtype == TYPTYPE_DOMAIN)
				found = lappend_oid(found, ((Form_pg_type) GETSTRUCT(row))->oid);
		}
		systable_endscan(scan);
		table_close(catalog, AccessShareLock);
	}
	old = MemoryContextSwitchTo(CacheMemoryContext);
	list_free(domains);
	domains = list_copy(found);
	MemoryContextSwitchTo(old);
}

/* Puts the substitutes into this backend's cached constraints of domains. */
void
shard_redirect_domain_calls(void)
{
	MemoryContext memory;

	if (likely(!shard_known) || !IsTransactionState())
		return;
	if (!has_listed_domains)
		list_domains();
	if (likely(domains == NIL))
		return;
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate domains", ALLOCSET_SMALL_SIZES);
	foreach_oid(domain, list_copy(domains))
	{
		DomainConstraintRef *cached = MemoryContextAlloc(memory, sizeof(DomainConstraintRef));

		if (!SearchSysCacheExists1(TYPEOID, ObjectIdGetDatum(domain)))
			continue;
		InitDomainConstraintRef(domain, cached, memory, false);
		foreach_node(DomainConstraintState, constraint, cached->constraints)
		{
			Node	   *check = (Node *) copyObject(constraint->check_expr);

			if (check != NULL && shard_substitute_calls(check))
			{
				MemoryContext old = MemoryContextSwitchTo(GetMemoryChunkContext(constraint));

				constraint->check_expr = (Expr *) copyObject(check);
				MemoryContextSwitchTo(old);
			}
		}
	}
	MemoryContextDelete(memory);
}

/* A row of a partition may go to any other one, so that counts, too. */
static bool
has_stored_expressions(Relation table)
{
	if (table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE || table->rd_rel->relispartition || table->rd_rel->relchecks > 0)
		return true;
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		if (table->trigdesc->triggers[i].tgqual != NULL)
			return true;
	}
	return false;
}

/*
 * After a schema change, the list of tables costs a scan of two catalogs.  So we ask for it only
 * if a written table can need it.  The extension's own tables, which each change writes, never do.
 */
static bool
may_evaluate_stored_calls(PlannedStmt *statement)
{
	foreach_int(index, statement->resultRelations)
	{
		Relation	table = relation_open(rt_fetch(index, statement->rtable)->relid, NoLock);
		bool		may = RelationGetNamespace(table) != this_shard.schema && has_stored_expressions(table);

		relation_close(table, NoLock);
		if (may)
			return true;
	}
	return false;
}

/* Before a query starts, puts the substitutes into the cached constraints and triggers that it may evaluate. */
void
shard_redirect_stored_calls(QueryDesc *query)
{
	shard_redirect_domain_calls();
	if (shard_known && may_evaluate_stored_calls(query->plannedstmt))
		redirect_stored_calls();
}

/* A definition may validate a constraint with the shard's own id. */
bool
shard_definition_takes_call(void)
{
	return definitions > 0;
}

/* Changes the calls of id functions in an expression that hasn't been analyzed yet, and counts them. */
static bool
redirect_raw_calls(Node *node, int *count)
{
	FuncCall   *call = (FuncCall *) node;
	Oid			function = node != NULL && IsA(node, FuncCall) && call->args == NIL ?
		LookupFuncName(call->funcname, 0, NULL, true) : InvalidOid;

	if (shard_is_id_function(function) && shard_has_substitute(function))
	{
		A_Const    *is_own = makeNode(A_Const);

		is_own->val.boolval = *makeBoolean(false);
		is_own->location = -1;
		call->funcname = list_make2(makeString("quorate"), makeString(psprintf("shared_%s", get_func_name(function))));
		call->args = list_make1(is_own);
		(*count)++;
		return false;
	}
	return node != NULL && raw_expression_tree_walker(node, redirect_raw_calls, count);
}

/* The same for nextval(), which would draw from this shard's own copy of the sequence. */
static bool
redirect_raw_draws(Node *node, int *count)
{
	FuncCall   *call = (FuncCall *) node;

	if (node != NULL && IsA(node, FuncCall) && LookupFuncName(call->funcname, 1, (Oid[]) {REGCLASSOID}, true) == F_NEXTVAL)
	{
		call->funcname = list_make2(makeString("quorate"), makeString("next_id"));
		(*count)++;
	}
	return node != NULL && raw_expression_tree_walker(node, redirect_raw_draws, count);
}

/* The values of a reference table's copy don't matter, because home's will replace them. */
static void
redirect_new_values(Node *expression, Oid table, int *count)
{
	RowsKind	kind = shard_rows_of(table).kind;

	(void) redirect_raw_calls(expression, count);
	if (kind == ROWS_SHARDED || kind == ROWS_SINGLE)
		(void) redirect_raw_draws(expression, count);
}

/* If a new column's only default is that of its domain and gives an id, the column gets it as its own for one statement. */
static void
borrow_default(ColumnDef *column)
{
	Constraint *borrowed;
	SelectStmt *select;
	Node	   *value;
	Oid			type;
	int			calls = 0;

	foreach_node(Constraint, each, column->constraints)
	{
		if (each->contype == CONSTR_DEFAULT || each->contype == CONSTR_GENERATED || each->contype == CONSTR_IDENTITY)
			return;
	}
	type = LookupTypeNameOid(NULL, column->typeName, true);
	value = OidIsValid(type) ? get_typdefault(type) : NULL;
	if (value == NULL || !shard_may_have_call(nodeToString(value), false))
		return;
	select = castNode(SelectStmt, linitial_node(RawStmt, raw_parser(psprintf("SELECT %s", deparse_expression(value, NIL, false, false)),
																	RAW_PARSE_DEFAULT))->stmt);
	borrowed = makeNode(Constraint);
	borrowed->contype = CONSTR_DEFAULT;
	borrowed->raw_expr = linitial_node(ResTarget, select->targetList)->val;
	borrowed->location = -1;
	(void) redirect_raw_calls(borrowed->raw_expr, &calls);
	if (calls > 0)
		column->constraints = lappend(column->constraints, borrowed);
}

/* The existing rows get home's id, as later ones will.  A new column then gets the default that the client has written. */
static void
redirect_alterations(AlterTableStmt *statement)
{
	Oid			table = RangeVarGetRelid(statement->relation, NoLock, true);
	List	   *commands = NIL;

	foreach_node(AlterTableCmd, command, statement->cmds)
	{
		ColumnDef  *column = (ColumnDef *) command->def;

		commands = lappend(commands, command);
		if (command->subtype == AT_AlterColumnType)
			redirect_new_values(column->raw_default, table, &(int) {0});
		if (command->subtype != AT_AddColumn || (command->missing_ok && get_attnum(table, column->colname) != InvalidAttrNumber))
			continue;
		foreach_node(Constraint, constraint, column->constraints)
		{
			AlterTableCmd *restore = makeNode(AlterTableCmd);
			int			calls = 0;

			restore->subtype = AT_ColumnDefault;
			restore->name = column->colname;
			restore->def = copyObject(constraint->raw_expr);
			if (constraint->contype == CONSTR_DEFAULT)
				redirect_new_values(constraint->raw_expr, table, &calls);
			if (calls > 0)
				commands = lappend(commands, restore);
		}
		if (statement->objtype == OBJECT_TABLE)
			borrow_default(column);
	}
	statement->cmds = commands;
}

static bool
calls_substitute(Node *node, void *context)
{
	Oid			function = node != NULL && IsA(node, FuncExpr) ? ((FuncExpr *) node)->funcid : InvalidOid;

	if (OidIsValid(function) && get_func_namespace(function) == this_shard.schema && strncmp(get_func_name(function), "shared_", 7) == 0)
		return true;
	return expression_tree_walker(node, calls_substitute, context);
}

static void
drop_borrowed_default(Oid relation, const char *name)
{
	Relation	table = relation_open(relation, AccessShareLock);
	AttrNumber	column = get_attnum(relation, name);
	bool		is_borrowed = column > 0 && TupleDescAttr(table->rd_att, column - 1)->atthasdef &&
		calls_substitute(build_column_default(table, column), NULL);

	relation_close(table, NoLock);
	if (is_borrowed)
		RemoveAttrDefault(relation, column, DROP_RESTRICT, false, true);
}

/* After a statement, and before its result is compared with home's.  It can be repeated. */
void
shard_drop_borrowed_defaults(Node *node)
{
	AlterTableStmt *statement = (AlterTableStmt *) node;

	if (!IsA(node, AlterTableStmt) || statement->objtype != OBJECT_TABLE || !is_shard() || this_shard.is_home)
		return;
	foreach_node(AlterTableCmd, command, statement->cmds)
	{
		Oid			table;

		if (command->subtype != AT_AddColumn)
			continue;
		CommandCounterIncrement();
		table = RangeVarGetRelid(statement->relation, NoLock, true);
		foreach_oid(each, OidIsValid(table) ? find_all_inheritors(table, AccessShareLock, NULL) : NIL)
			drop_borrowed_default(each, castNode(ColumnDef, command->def)->colname);
	}
}

/* The same for a utility statement.  Returns the statement to run, which is a copy if it has calls itself. */
PlannedStmt *
shard_redirect_utility_calls(PlannedStmt *statement)
{
	Node	   *node = statement->utilityStmt;

	if (IsA(node, CopyStmt) && ((CopyStmt *) node)->is_from)
		redirect_stored_calls();
	else if (IsA(node, CallStmt) && is_shard() && shard_may_have_call(nodeToString(((CallStmt *) node)->funcexpr), false))
	{
		statement = copyObject(statement);
		(void) shard_substitute_calls((Node *) castNode(CallStmt, statement->utilityStmt)->funcexpr);
	}
	else if (IsA(node, AlterTableStmt) && is_shard() && !this_shard.is_home)
	{
		statement = copyObject(statement);
		redirect_alterations(castNode(AlterTableStmt, statement->utilityStmt));
	}
	return statement;
}

/*
 * A definition must not copy our substitutes from the caches into the catalog.  If the statement
 * could, this takes them out and returns true.  They stay out until its overrides are undone.
 */
bool
shard_hide_substitutes_from(Node *node)
{
	if (!IsA(node, CreateStmt) && !IsA(node, CreateForeignTableStmt) && !IsA(node, AlterTableStmt) && !IsA(node, CreateTrigStmt) &&
		!IsA(node, AlterDomainStmt))
		return false;
	foreach_oid(each, tables)
		RelationCacheInvalidateEntry(each);
	override_variable(definitions, definitions + 1);
	/* The list isn't made again before the definition has ended, with or without an error. */
	is_listed = false;
	return true;
}

/*-------------------------------------------------------------------------
 *
 * tries.c
 *	  Run a client's write only if its rows are on this shard.
 *
 * A write may need the rows of only one key, and yet not name it.  Its gateway then
 * tries one shard after the other (gateway/src/shards/execution/tries.ts).  On the right
 * one it runs like a statement that names the key, so its code may make calls.  On any
 * other it must do nothing at all, not even fire a statement trigger.  The order "try"
 * says where the next write belongs:
 *
 *	try new							with the new rows of its first write in WITH
 *	try id VALUE TABLE COLUMN...	with the row that has this id.  Where the columns refer
 *									to a parent, that is looked up, because it has an index.
 *	try rows VALUE TABLE COLUMN...	with the rows that have this value in one of the columns
 *	try look VALUE TABLE COLUMN...	the same, but with the held snapshot, and it never runs
 *
 * VALUE is "$" and the number of a parameter, or "x" and a text.  Texts and names are in hex.
 * We look with the write's own snapshot, so it finds the row that we have found, or
 * fails like any write of a row that moves meanwhile.  The report "tried" has the answer:
 *
 *	here				It runs.
 *	elsewhere [HASH]	Another shard has the rows, or none.  HASH is that of their key.
 *	apart				The new rows have several keys, or none.
 *	never				No shard can tell this of the statement, whatever its values are.
 *
 * The look-ups ignore privileges and policies.  So only a gateway may give the order.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the table of an id, and on
 * the partitions of a written table.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/table.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "nodes/miscnodes.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/prep.h"
#include "parser/parsetree.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

typedef enum Answer
{
	ANSWER_HERE,
	ANSWER_ELSEWHERE,
	ANSWER_APART,
	ANSWER_NEVER,
} Answer;

typedef struct Order
{
	char	   *words;
	SubTransactionId made_in;
} Order;

/* Takes the values that place the new rows of an INSERT */
typedef struct Placer
{
	DestReceiver functions;
	Rows		rows;
	Snapshot	snapshot;
	MemoryContext row_memory;
	bool		has_rows;
	Answer		answer;
	int64		hash;			/* of the first key, or -1 */
} Placer;

/* The Order for the client's next write, if there is one */
static List *orders = NIL;
SHORTENED_BY_ROLLBACK(orders, Order, NULL);

/* The order "try", without that word */
void
shard_try_next_write(const char *words)
{
	orders = NIL;
	append_copy(TopTransactionContext, orders, (Order) {MemoryContextStrdup(TopTransactionContext, words), GetCurrentSubTransactionId()});
}

/*
 * Rows by a value
 */

static bool
stores_value(Relation table, AttrNumber column, Datum value, Snapshot snapshot)
{
	Form_pg_attribute attribute = TupleDescAttr(RelationGetDescr(table), column - 1);
	Oid			equality = lookup_type_cache(getBaseType(attribute->atttypid), TYPECACHE_EQ_OPR)->eq_opr;
	Relation	index = shard_index_for(table, column, equality);
	ScanKeyData key;
	SysScanDesc scan;
	bool		found;

	if (index != NULL)
		shard_await_rows_by(snapshot, index);
	else
		shard_await_rows_of(snapshot, RelationGetRelid(table));
	ScanKeyEntryInitialize(&key, 0, column, BTEqualStrategyNumber, InvalidOid, attribute->attcollation, get_opcode(equality), value);
	scan = systable_beginscan(table, index != NULL ? RelationGetRelid(index) : InvalidOid, index != NULL, snapshot, 1, &key);
	found = systable_getnext(scan) != NULL;
	systable_endscan(scan);
	if (index != NULL)
		index_close(index, AccessShareLock);
	return found;
}

/* It looks into partitions, too. */
static bool
has_value(Id place, Datum value, Oid type, Snapshot snapshot)
{
	List	   *tables = find_all_inheritors(place.table, AccessShareLock, NULL);
	char	   *name = get_attname(place.table, place.column, false);
	Oid			own_type = getBaseType(get_atttype(place.table, place.column));
	bool		found = false;

	if (getBaseType(type) != own_type)
	{
		ErrorSaveContext errors = {T_ErrorSaveContext};
		Oid			function;
		Oid			parameter;
		FmgrInfo	input;
		char	   *text;

		text = shard_output_text(value, type);
		getTypeInputInfo(own_type, &function, &parameter);
		fmgr_info(function, &input);
		if (!InputFunctionCallSafe(&input, text, parameter, -1, (Node *) &errors, &value))
			return false;
	}
	foreach_oid(each, tables)
	{
		Relation	table = table_open(each, NoLock);

		found = found || (table->rd_rel->relkind == RELKIND_RELATION && stores_value(table, get_attnum(each, name), value, snapshot));
		table_close(table, NoLock);
	}
	return found;
}

/* Returns InvalidOid unless the plan has exactly one sharded table of this name. */
static Oid
table_named(PlannedStmt *plan, const char *name)
{
	List	   *found = NIL;

	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (shard_rows_of(table->relid).kind == ROWS_SHARDED && strcmp(get_rel_name(table->relid), name) == 0)
			found = list_append_unique_oid(found, table->relid);
	}
	return list_length(found) == 1 ? linitial_oid(found) : InvalidOid;
}

/* "words": the value, and then tables and columns */
static Answer
find_rows(QueryDesc *query, char *words, bool by_parent, Snapshot snapshot)
{
	char	   *given = strsep(&words, " ");
	int			number = given[0] == '$' ? atoi(given + 1) : 0;
	ParamExternData value = {.ptype = TEXTOID};

	if (number == 0)
		value.value = CStringGetTextDatum(shard_from_hex(given + 1)->data);
	else if (query->params != NULL && number <= query->params->numParams && !query->params->params[number - 1].isnull)
		value = query->params->params[number - 1];
	else
		return ANSWER_APART;
	while (words != NULL)
	{
		Id			place = {table_named(query->plannedstmt, shard_from_hex(strsep(&words, " "))->data)};

		place.column = words != NULL ? get_attnum(place.table, shard_from_hex(strsep(&words, " "))->data) : InvalidAttrNumber;
		if (place.column <= 0)
			return ANSWER_NEVER;
		foreach_ptr(IdColumn, each, by_parent ? shard_id_columns(place.table) : NIL)
		{
			if (each->column != place.column)
				continue;
			place = each->id;
			break;
		}
		if (has_value(place, value.value, value.ptype, snapshot))
			return ANSWER_HERE;
	}
	return ANSWER_ELSEWHERE;
}

/*
 * New rows
 */

static bool
place_row(TupleTableSlot *row, DestReceiver *self)
{
	Placer	   *placer = (Placer *) self;
	Oid			type = TupleDescAttr(row->tts_tupleDescriptor, 0)->atttypid;
	bool		is_null;
	Datum		value = slot_getattr(row, 1, &is_null);
	MemoryContext old = MemoryContextSwitchTo(placer->row_memory);

	if (is_null)
		placer->answer = ANSWER_APART;
	else if (placer->rows.follows != InvalidAttrNumber)
	{
		if (!has_value((Id) {placer->rows.parent, placer->rows.referenced}, value, type, placer->snapshot))
			placer->answer = placer->has_rows ? ANSWER_APART : ANSWER_ELSEWHERE;
	}
	else if (!placer->has_rows)
	{
		placer->hash = shard_hash_of_key(value, type);
		placer->answer = shard_key_is_here(value, type) ? ANSWER_HERE : ANSWER_ELSEWHERE;
	}
	else if (shard_hash_of_key(value, type) != placer->hash)
		placer->answer = ANSWER_APART;
	placer->has_rows = true;
	MemoryContextSwitchTo(old);
	MemoryContextReset(placer->row_memory);
	return placer->answer == ANSWER_HERE || (placer->answer == ANSWER_ELSEWHERE && placer->hash >= 0);
}

/*
 * Makes a query for the keys or parents of the rows that the first write in WITH inserts.  The
 * rewriter has added the defaults.  Returns NULL if a second run could give other values.
 */
static Query *
query_for_places(Query *statement, Rows *rows)
{
	Query	   *query = makeNode(Query);
	Query	   *source = makeNode(Query);
	RangeTblEntry *entry = makeNode(RangeTblEntry);
	Query	   *insert = NULL;
	TargetEntry *place;
	Bitmapset  *read;

	foreach_node(CommonTableExpr, each, statement->hasRecursive ? NIL : statement->cteList)
	{
		if (((Query *) each->ctequery)->commandType != CMD_SELECT)
		{
			insert = (Query *) each->ctequery;
			break;
		}
		query->cteList = lappend(query->cteList, each);
	}
	if (insert == NULL || insert->commandType != CMD_INSERT || (*rows = shard_written_rows(insert)).kind != ROWS_SHARDED ||
		(place = get_tle_by_resno(insert->targetList, rows->follows != InvalidAttrNumber ? rows->follows : rows->key)) == NULL)
		return NULL;

	source->commandType = query->commandType = CMD_SELECT;
	source->canSetTag = query->canSetTag = true;
	source->hasSubLinks = insert->hasSubLinks;
	source->hasTargetSRFs = expression_returns_set((Node *) place->expr);
	source->hasRecursive = insert->hasRecursive;
	source->cteList = insert->cteList;
	source->jointree = insert->jointree;
	source->targetList = list_make1(makeTargetEntry(place->expr, 1, "place", false));
	read = get_relids_in_jointree((Node *) insert->jointree, true, true);
	foreach_node(RangeTblEntry, each, insert->rtable)
		source->rtable = lappend(source->rtable, bms_is_member(foreach_current_index(each) + 1, read) ? each : shard_unused_entry());

	/* As a subquery it is as far from the statement's WITH as it was. */
	entry->rtekind = RTE_SUBQUERY;
	entry->subquery = source;
	entry->eref = makeAlias("new rows", list_make1(makeString("place")));
	query->rtable = list_make1(entry);
	query->jointree = shard_from_one(1);
	query->targetList = list_make1(makeTargetEntry((Expr *) makeVarFromTargetEntry(1, linitial(source->targetList)), 1, "place", false));
	return contain_volatile_functions((Node *) query) ? NULL : query;
}

static Answer
find_new_rows(QueryDesc *write, int64 *hash)
{
	int			count = write->params != NULL ? write->params->numParams : 0;
	Oid		   *types = palloc_array(Oid, count);
	Placer		placer = {*None_Receiver,.snapshot = write->snapshot,.hash = -1};
	List	   *statements;
	Query	   *places;
	QueryDesc  *query;

	for (int i = 0; i < count; i++)
		types[i] = write->params->params[i].ptype;
	statements = pg_analyze_and_rewrite_fixedparams(linitial(pg_parse_query(write->sourceText)), write->sourceText, types, count, NULL);
	if (list_length(statements) != 1 || (places = query_for_places(linitial(statements), &placer.rows)) == NULL)
		return ANSWER_NEVER;
	placer.functions.receiveSlot = place_row;
	placer.row_memory = AllocSetContextCreate(CurrentMemoryContext, "quorate tried row", ALLOCSET_SMALL_SIZES);
	query = CreateQueryDesc(pg_plan_query(places, write->sourceText, 0, write->params), write->sourceText, write->snapshot,
							InvalidSnapshot, &placer.functions, write->params, NULL, 0);
	ExecutorStart(query, 0);
	ExecutorRun(query, ForwardScanDirection, 0);
	ExecutorFinish(query);
	ExecutorEnd(query);
	FreeQueryDesc(query);
	MemoryContextDelete(placer.row_memory);
	*hash = placer.hash;
	return placer.answer;
}

/*
 * The try
 */

/* Can a trigger of this table, or of one of its partitions, change a row before it is written? */
static bool
may_choose_key(Oid relation)
{
	bool		found = false;

	foreach_oid(each, find_all_inheritors(relation, AccessShareLock, NULL))
	{
		Relation	table = table_open(each, NoLock);

		for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		{
			Trigger    *trigger = &table->trigdesc->triggers[i];

			found |= !trigger->tgisinternal && TRIGGER_FOR_ROW(trigger->tgtype) && TRIGGER_FOR_BEFORE(trigger->tgtype) &&
				(TRIGGER_FOR_INSERT(trigger->tgtype) || TRIGGER_FOR_UPDATE(trigger->tgtype));
		}
		table_close(table, NoLock);
	}
	return found;
}

/* One shard refuses to join a row that a trigger sends away (shipping/watch.c), whereas pieces can do that. */
static bool
may_join_leaving_row(PlannedStmt *plan)
{
	int			tables = 0;
	List	   *written = NIL;

	foreach_node(RTEPermissionInfo, table, plan->hasModifyingCTE ? plan->permInfos : NIL)
	{
		if (shard_rows_of(table->relid).kind != ROWS_SHARDED)
			continue;
		tables++;
		if ((table->requiredPerms & (ACL_INSERT | ACL_UPDATE)) != 0)
			written = lappend_oid(written, table->relid);
	}
	foreach_oid(each, tables > 1 ? written : NIL)
	{
		if (may_choose_key(each))
			return true;
	}
	return false;
}

/* Is this the write that an order has announced? */
bool
shard_is_try(QueryDesc *query)
{
	return unlikely(orders != NIL) && (query->operation != CMD_SELECT || query->plannedstmt->hasModifyingCTE) &&
		shard_is_clients_text(query->sourceText);
}

/*
 * The query is a try, and has its final snapshot.  Returns true if it must not run.  It
 * still starts, as for EXPLAIN, so that the guards refuse an outdated map.
 */
bool
shard_misses_try(QueryDesc *query)
{
	static const char *const names[] = {"here", "elsewhere", "apart", "never"};
	PlannedStmt *plan = query->plannedstmt;
	char	   *words;
	char	   *how;
	Snapshot	held;
	Answer		answer;
	int64		hash = -1;

	words = ((Order *) linitial(orders))->words;
	orders = NIL;
	how = strsep(&words, " ");
	held = shard_take_held_snapshot();
	if (held != NULL)
		shard_check_files(held, plan->rtable);

	if (may_join_leaving_row(plan))
		answer = ANSWER_NEVER;
	else if (words == NULL)
		answer = find_new_rows(query, &hash);
	else
		answer = find_rows(query, words, strcmp(how, "id") == 0, held != NULL ? held : query->snapshot);
	UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
	shard_report(answer == ANSWER_ELSEWHERE && hash >= 0 ? psprintf("tried elsewhere " INT64_FORMAT, hash) : psprintf("tried %s", names[answer]));
	return answer != ANSWER_HERE || strcmp(how, "look") == 0;
}

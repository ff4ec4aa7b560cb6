/*-------------------------------------------------------------------------
 *
 * delay.c
 *	  Have a relayed insert delivered at once if the triggers of its table could notice the delay.
 *
 * Those triggers would see what the inserting shard has done meanwhile.  The gateway
 * delivers all relays before it runs a call, so a call that does nothing is enough.
 *
 * But other shards can't hide the row from a STABLE function whose statement has begun
 * before it, whereas a relay otherwise arrives only after that statement.  So it waits
 * while such a function may still run.  The executor asks for the right to execute each
 * function that it prepares, and to write each table, which is how we hear of them.
 * If it waits in the middle of a write, its triggers must not use the written table.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "nodes/nodeFuncs.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"
#include "sharding/far/far.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* A transaction lets its relays wait again if the triggers of so many inserts have used nothing of this shard. */
#define MAX_NEEDLESS_CALLS	64

static struct
{
	int			count;
	bool		are_needed;
}			calls;
ENDS_WITH_TRANSACTION(calls);

/* Something that may read with its statement's snapshot.  It lasts as long as the memory of its plan or expression. */
typedef struct Reader
{
	Oid			table;			/* whose triggers may be STABLE, or InvalidOid for a function that is */
	LocalTransactionId made_in; /* a cache may keep an expression beyond its transaction */
	dlist_node	link;
	MemoryContextCallback at_end;
} Reader;

/* The newest comes first. */
static dlist_head readers = DLIST_STATIC_INIT(readers);

static void
forget_reader(void *reader)
{
	dlist_delete(&((Reader *) reader)->link);
}

static void
add_reader(Oid table)
{
	Reader	   *reader = palloc_object(Reader);

	*reader = (Reader) {table, MyProc->vxid.lxid,.at_end = {forget_reader, reader}};
	dlist_push_head(&readers, &reader->link);
	MemoryContextRegisterResetCallback(CurrentMemoryContext, &reader->at_end);
}

static bool
reads_with_snapshot(Oid function, void *unused)
{
	Oid			language;

	if (function < FirstNormalObjectId || func_volatile(function) == PROVOLATILE_VOLATILE || get_func_namespace(function) == this_shard.schema)
		return false;
	language = GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function));
	return language != ClanguageId && language != INTERNALlanguageId;
}

/* The executor is preparing a call of this function, in the present memory context. */
void
shard_note_prepared_function(Oid function)
{
	if (reads_with_snapshot(function, NULL))
		add_reader(InvalidOid);
}

/* The same for a plan or a COPY with these permissions */
void
shard_note_prepared_writes(List *permissions)
{
	foreach_node(RTEPermissionInfo, table, permissions)
	{
		if (shard_is_written(table))
			add_reader(table->relid);
	}
}

static bool
calls_reader(Node *node, void *unused)
{
	return node != NULL && (check_functions_in_node(node, reads_with_snapshot, NULL) || expression_tree_walker(node, calls_reader, NULL));
}

/* The executor prepares CHECK constraints and the conditions of triggers only when the first row gets to them. */
static bool
has_reader_in_condition(Oid relation)
{
	Relation	table = RelationIdGetRelation(relation);
	TupleConstr *constraints;
	bool		found = false;

	/* A function may have copied into the table, and then have dropped it. */
	if (!RelationIsValid(table))
		return false;
	constraints = RelationGetDescr(table)->constr;
	for (int i = 0; constraints != NULL && i < constraints->num_check; i++)
		found |= calls_reader(stringToNode(constraints->check[i].ccbin), NULL);
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		found |= table->trigdesc->triggers[i].tgqual != NULL && calls_reader(stringToNode(table->trigdesc->triggers[i].tgqual), NULL);
	RelationClose(table);
	return found;
}

static bool
has_snapshot_readers(void)
{
	dlist_iter	each;

	dlist_foreach(each, &readers)
	{
		Reader	   *reader = dlist_container(Reader, link, each.cur);

		if (reader->made_in != MyProc->vxid.lxid)
			break;
		if (!OidIsValid(reader->table) || shard_may_fire_stable_trigger(reader->table) || has_reader_in_condition(reader->table))
			return true;
	}
	return false;
}

/*
 * The triggers must not find a write that has reached only some shards, and the gateway must sort the relays of
 * numbered rows.  Under a cascade from a reference table, the other shards are ahead anyway.
 */
static bool
may_deliver_now(void)
{
	return shard_may_call() && !shard_is_in_call && !shard_writes_numbered_rows() &&
		(shard_written_tables.count == 0 || !shard_part_in(debug_query_string).is_marked) &&
		shard_turn.cascaded == NULL && shard_cascades_of_callers() == NIL;
}

/* An insert is about to be relayed.  If it can't be delivered at once, returns the table that the client's statement is writing. */
RTEPermissionInfo *
shard_table_outdated_by_delay(void)
{
	PlannedStmt *plan = shard_running_query != NULL ? shard_running_query->plannedstmt : NULL;

	if (plan == NULL || plan->resultRelations == NIL || !shard_can_keep_triggers() || (may_deliver_now() && !has_snapshot_readers()))
		return NULL;
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (shard_is_written(table) && shard_rows_of(table->relid).kind == ROWS_SHARDED)
			return table;
	}
	return NULL;
}

/* A query that has relayed rows to this table has ended. */
void
shard_avoid_delay(Oid relation)
{
	Relation	table = RelationIdGetRelation(relation);
	bool		has_triggers = shard_has_insert_triggers(table);
	Rows		rows = shard_rows_of(relation);
	Call		call = {"SELECT", NameStr(rows.place),.only_reads = true,.effect = EFFECT_WRITES,.is_optional = true,
	.needs_idle_shards = shard_written_tables.count > 0 || !shard_written_tables.has_any_order};

	RelationClose(table);
	if (!has_triggers || (calls.count >= MAX_NEEDLESS_CALLS && !calls.are_needed) || !may_deliver_now() || has_snapshot_readers())
		return;
	if (shard_call(&call))
		CommandCounterIncrement();
	calls.count = Min(calls.count + 1, MAX_NEEDLESS_CALLS);
	calls.are_needed |= call.has_come_back;
}

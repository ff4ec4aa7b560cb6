/*-------------------------------------------------------------------------
 *
 * delay.c
 *	  Make a relayed insert a call if it could wait, or if the triggers of its table could notice the delay.
 *
 * The values are computed here in any case, because the gateway refuses some statements
 * whose values a shard can compute.  The call only inserts them.
 *
 * The delay can't be noticed if the triggers use nothing but their row and plain tables of
 * their own shard, because the gateway delivers all relays before this shard uses that one.
 *
 * An insert that waits for another transaction, or makes another one wait, must do so before
 * its function goes on.  Otherwise the function's next query misses what that transaction commits.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock for a moment on the table's
 * partitions, and on the tables that its triggers name.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/sysattr.h"
#include "access/xact.h"
#include "catalog/pg_index.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "rewrite/rewriteHandler.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/hsearch.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"
#include "sharding/unique/unique.h"

typedef struct Verdict
{
	Oid			table;
	int64		version;		/* of the map and the definitions */
	bool		may_notice;
	bool		may_wait;
	uint64		drawn;			/* COLUMN_BIT() of the columns whose defaults keep new rows from conflicting */
} Verdict;

#define COLUMN_BIT(number)	(UINT64CONST(1) << ((number) % 64))

static bool
note_function(Oid function, void *functions)
{
	if (function >= FirstNormalObjectId && get_func_namespace(function) != this_shard.schema && func_volatile(function) != PROVOLATILE_IMMUTABLE &&
		GetSysCacheOid1(PROCOID, Anum_pg_proc_prolang, ObjectIdGetDatum(function)) != ClanguageId)
		*(List **) functions = list_append_unique_oid(*(List **) functions, function);
	return false;
}

static bool
note_calls(Node *node, void *functions)
{
	return check_functions_in_node(node, note_function, functions);
}

/* Adds the user's functions that the table's defaults and CHECK constraints call. */
static List *
with_stored_calls(List *functions, Relation table)
{
	TupleConstr *constraints = RelationGetDescr(table)->constr;
	List	   *expressions = NIL;

	/* The look-ups may rebuild the table's description. */
	for (int i = 0; constraints != NULL && i < constraints->num_defval; i++)
		expressions = lappend(expressions, stringToNode(constraints->defval[i].adbin));
	for (int i = 0; constraints != NULL && i < constraints->num_check; i++)
		expressions = lappend(expressions, stringToNode(constraints->check[i].ccbin));
	(void) contains_node(expressions, note_calls, &functions);
	return functions;
}

/* Nothing but the statement itself writes such a table, or any other because of it. */
static bool
is_plain_neighbour(Oid relation, Oid target)
{
	Rows		rows = shard_rows_of(relation);
	Rows		own = shard_rows_of(target);
	Relation	table = try_relation_open(relation, AccessShareLock);
	bool		is_plain;

	if (table == NULL)
		return false;
	is_plain = rows.kind == ROWS_SINGLE && namestrcmp(&rows.place, NameStr(own.place)) == 0 &&
		table->trigdesc == NULL && table->rd_rules == NULL && !table->rd_rel->relhassubclass && with_stored_calls(NIL, table) == NIL;
	relation_close(table, AccessShareLock);
	return is_plain;
}

/* The column's default is a value that no other row has. */
static bool
is_drawn(Relation table, AttrNumber column)
{
	Node	   *value = column > 0 ? strip_implicit_coercions(build_column_default(table, column)) : NULL;

	if (value != NULL && IsA(value, FuncExpr))
		return ((FuncExpr *) value)->funcid == F_NEXTVAL || shard_is_random_uuid(((FuncExpr *) value)->funcid);
	return value != NULL && IsA(value, NextValueExpr);
}

/* A new row locks its parents and its unique values.  "member" is the table that has the defaults, or one of its partitions. */
static void
note_waits(Verdict *verdict, Relation table, Relation member)
{
	verdict->may_wait |= RelationGetFKeyList(member) != NIL;
	foreach_oid(id, RelationGetIndexList(member))
	{
		HeapTuple	row = SearchSysCacheCopy1(INDEXRELID, ObjectIdGetDatum(id));
		Form_pg_index index = row != NULL ? (Form_pg_index) GETSTRUCT(row) : NULL;
		uint64		drawn = 0;

		if (index == NULL || !(index->indisunique || index->indisexclusion))
			continue;
		for (int i = 0; !index->indisexclusion && drawn == 0 && i < index->indnkeyatts; i++)
		{
			AttrNumber	own = index->indkey.values[i];
			AttrNumber	column = own > 0 ? get_attnum(RelationGetRelid(table), get_attname(RelationGetRelid(member), own, false)) : 0;

			drawn = is_drawn(table, column) ? COLUMN_BIT(column) : 0;
		}
		verdict->drawn |= drawn;
		verdict->may_wait |= drawn == 0;
	}
}

/* We don't know which columns a trigger gives to such a table, so we assume that it leaves out those that are drawn. */
static bool
may_wait_for_neighbour(Oid relation)
{
	Relation	table = try_relation_open(relation, AccessShareLock);
	Verdict		verdict = {relation};

	if (table == NULL)
		return false;
	note_waits(&verdict, table, table);
	relation_close(table, AccessShareLock);
	return verdict.may_wait;
}

static void
judge(Verdict *verdict)
{
	Oid			target = verdict->table;
	Relation	root = relation_open(target, NoLock);
	List	   *functions = NIL;
	List	   *relations;
	bool		may_notice = false;
	bool		locks_rows;

	foreach_oid(member, find_all_inheritors(target, NoLock, NULL))
	{
		Relation	table = try_relation_open(member, AccessShareLock);
		TriggerDesc *all = table != NULL ? CopyTriggerDesc(table->trigdesc) : NULL;

		/* An upsert fires those for UPDATE, too. */
		for (int i = 0; all != NULL && i < all->numtriggers; i++)
		{
			Trigger    *trigger = &all->triggers[i];

			if (trigger->tgisinternal || !(TRIGGER_FOR_INSERT(trigger->tgtype) || TRIGGER_FOR_UPDATE(trigger->tgtype)))
				continue;
			functions = list_append_unique_oid(functions, trigger->tgfoid);
			may_notice |= !TRIGGER_FOR_ROW(trigger->tgtype) || (trigger->tgqual != NULL && contain_mutable_functions(stringToNode(trigger->tgqual)));
		}
		if (table == NULL)
			continue;
		functions = with_stored_calls(functions, table);
		note_waits(verdict, root, table);
		relation_close(table, AccessShareLock);
	}
	relation_close(root, NoLock);
	verdict->may_notice = may_notice || !shard_only_uses_relations(functions, &relations, &locks_rows);
	foreach_oid(relation, verdict->may_notice ? NIL : relations)
	{
		verdict->may_notice |= !is_plain_neighbour(relation, target);
		verdict->may_wait |= locks_rows || may_wait_for_neighbour(relation);
	}
}

/* A transaction raises the version only once, however many definitions it changes. */
static Verdict
verdict_on(Oid table)
{
	static HTAB *verdicts = NULL;
	Verdict		own = {table, this_shard.version + this_shard.schema_version};
	Verdict    *known;

	if (shard_has_changed_definitions())
	{
		judge(&own);
		return own;
	}
	if (verdicts == NULL)
		verdicts = hash_create("quorate audit tables", 16, &(HASHCTL) {.keysize = sizeof(Oid),.entrysize = sizeof(Verdict)},
							   HASH_ELEM | HASH_BLOBS);
	known = hash_search(verdicts, &table, HASH_FIND, NULL);
	if (known != NULL && known->version == own.version)
		return *known;
	judge(&own);
	*(Verdict *) hash_search(verdicts, &table, HASH_ENTER, NULL) = own;
	return own;
}

static bool
may_wait(const Verdict *verdict, RTEPermissionInfo *target)
{
	uint64		given = 0;

	for (int bit = -1; (bit = bms_next_member(target->insertedCols, bit)) >= 0;)
		given |= COLUMN_BIT(bit + FirstLowInvalidHeapAttributeNumber);
	return verdict->may_wait || (verdict->drawn & given) != 0;
}

/* The shards that have yet to run the statement couldn't hide the row from such a trigger. */
static bool
is_part_with_stable_trigger(void)
{
	return shard_running_query != NULL && shard_part_in(debug_query_string).is_marked &&
		shard_reach_of(shard_running_query->plannedstmt).has_stable_trigger;
}

/*
 * The triggers must not find a write that has reached only some shards, and the gateway must sort the relays of
 * numbered rows.  Under a cascade from a reference table, the other shards are ahead anyway.
 */
static bool
may_call_now(void)
{
	return shard_may_call() && !shard_is_in_call && !shard_writes_numbered_rows() &&
		(shard_written_tables.count == 0 || !shard_part_in(debug_query_string).is_marked) &&
		shard_turn.cascaded == NULL && shard_cascades_of_callers() == NIL && !is_part_with_stable_trigger();
}

/* The sharded table that the client's statement is writing, or NULL */
static RTEPermissionInfo *
table_being_written(void)
{
	if (shard_running_query == NULL && shard_reading_copy() != NULL && shard_written_tables.count > 0)
	{
		RTEPermissionInfo *copied = makeNode(RTEPermissionInfo);

		copied->relid = shard_written_tables.tables[0];
		copied->requiredPerms = ACL_INSERT;
		return copied;
	}
	foreach_node(RTEPermissionInfo, table, shard_running_query != NULL ? shard_running_query->plannedstmt->permInfos : NIL)
	{
		if (shard_is_written(table) && shard_rows_of(table->relid).kind == ROWS_SHARDED)
			return table;
	}
	return NULL;
}

/* An InsertAtOnce */
bool
shard_insert_at_once(RTEPermissionInfo *target, StringInfo parcel, bool needs_count, uint64 *count)
{
	Oid			table = target->relid;
	Rows		rows = shard_rows_of(table);
	Call		call = {.shard = NameStr(rows.place),.only_reads = true,.effect = EFFECT_WRITES,.is_optional = true,
	.needs_idle_shards = shard_written_tables.count > 0 || !shard_written_tables.has_any_order};
	Verdict		verdict;

	if (!shard_can_keep_triggers())
		return false;
	verdict = verdict_on(table);
	verdict.may_notice |= needs_count && shard_reach_of_copy(table).has_user_code;
	if (!verdict.may_notice && !may_wait(&verdict, target))
		return false;
	if (may_call_now())
	{
		call.text = shard_text_of_insert(parcel->data);
		if (shard_call(&call))
		{
			*count = call.count;
			return true;
		}
	}
	if (verdict.may_notice && table_being_written() != NULL)
		shard_add_outdated(parcel, table_being_written());
	return false;
}

/*-------------------------------------------------------------------------
 *
 * delay.c
 *	  Make a relayed insert a call if the triggers of its table could notice the delay.
 *
 * The values are computed here in any case, because the gateway refuses some statements
 * whose values a shard can compute.  The call only inserts them.
 *
 * The delay can't be noticed if the triggers use nothing but their row and plain tables of
 * their own shard, because the gateway delivers all relays before this shard uses that one.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock for a moment on the table's
 * partitions, and on the tables that its triggers name.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/xact.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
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

typedef struct Verdict
{
	Oid			table;
	int64		version;		/* of the map and the definitions */
	bool		may_notice;
} Verdict;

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

static bool
read_triggers(Oid target)
{
	List	   *functions = NIL;
	List	   *relations;
	bool		may_notice = false;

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
		relation_close(table, AccessShareLock);
	}
	if (may_notice || !shard_only_uses_relations(functions, &relations))
		return true;
	foreach_oid(relation, relations)
		may_notice |= !is_plain_neighbour(relation, target);
	return may_notice;
}

/* A transaction raises the version only once, however many definitions it changes. */
static bool
may_notice_delay(Oid table)
{
	static HTAB *verdicts = NULL;
	Verdict		own = {table, this_shard.version + this_shard.schema_version};
	Verdict    *known;

	if (shard_has_changed_definitions())
		return read_triggers(table);
	if (verdicts == NULL)
		verdicts = hash_create("quorate audit tables", 16, &(HASHCTL) {.keysize = sizeof(Oid),.entrysize = sizeof(Verdict)},
							   HASH_ELEM | HASH_BLOBS);
	known = hash_search(verdicts, &table, HASH_FIND, NULL);
	if (known != NULL && known->version == own.version)
		return known->may_notice;
	own.may_notice = read_triggers(table);
	*(Verdict *) hash_search(verdicts, &table, HASH_ENTER, NULL) = own;
	return own.may_notice;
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
shard_insert_at_once(Oid table, StringInfo parcel, bool needs_count, uint64 *count)
{
	Rows		rows = shard_rows_of(table);
	Call		call = {.shard = NameStr(rows.place),.only_reads = true,.effect = EFFECT_WRITES,.is_optional = true,
	.needs_idle_shards = shard_written_tables.count > 0 || !shard_written_tables.has_any_order};

	if (!shard_can_keep_triggers() || !((needs_count && shard_reach_of_copy(table).has_user_code) || may_notice_delay(table)))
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
	if (table_being_written() != NULL)
		shard_add_outdated(parcel, table_being_written());
	return false;
}

/*-------------------------------------------------------------------------
 *
 * outdated.c
 *	  Keep the triggers of a late insert from reading what its statement has written meanwhile.
 *
 * In the middle of some writes on several shards, no call is possible (choice/delay.c).
 * The parcel then names the written table, and the columns that the statement assigns.
 * BEFORE triggers may change further ones, which only their own shard knows.  So the names
 * travel on with the queries of the late triggers, and each shard checks for itself.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/sysattr.h"
#include "catalog/namespace.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/regproc.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* The names of the columns that BEFORE triggers have changed here in writes on several shards */
static List *changed_by_triggers = NIL;
ENDS_WITH_TRANSACTION(changed_by_triggers);

/* The value is the schema and the table, and then the columns unless rows come or go. */
void
shard_add_outdated(StringInfo parcel, RTEPermissionInfo *write)
{
	char	   *names = quote_qualified_identifier(get_namespace_name(get_rel_namespace(write->relid)), get_rel_name(write->relid));
	bool		keeps_rows = (write->requiredPerms & (ACL_INSERT | ACL_DELETE)) == 0;

	for (int bit = -1; keeps_rows && (bit = bms_next_member(write->updatedCols, bit)) >= 0;)
		names = psprintf("%s.%s", names, quote_identifier(get_attname(write->relid, bit + FirstLowInvalidHeapAttributeNumber, false)));
	shard_add_to_parcel(parcel, STATE_OUTDATED, names);
}

/* A BEFORE UPDATE trigger in such a write has returned another row than it has got. */
void
shard_note_changed_columns(TriggerData *event, HeapTuple result)
{
	TupleDesc	columns = RelationGetDescr(event->tg_relation);

	for (int number = 1; number <= columns->natts; number++)
	{
		Form_pg_attribute column = TupleDescAttr(columns, number - 1);
		bool		nulls[2];
		Datum		old = heap_getattr(event->tg_trigtuple, number, columns, &nulls[0]);
		Datum		new = heap_getattr(result, number, columns, &nulls[1]);
		MemoryContext memory;

		if ((nulls[0] == nulls[1] && (nulls[0] || datumIsEqual(old, new, column->attbyval, column->attlen))) ||
			list_member(changed_by_triggers, makeString(NameStr(column->attname))))
			continue;
		memory = MemoryContextSwitchTo(TopTransactionContext);
		changed_by_triggers = lappend(changed_by_triggers, makeString(pstrdup(NameStr(column->attname))));
		MemoryContextSwitchTo(memory);
	}
}

static bool
reads_any(RTEPermissionInfo *use, List *columns)
{
	for (int bit = -1; (bit = bms_next_member(use->selectedCols, bit)) >= 0;)
	{
		AttrNumber	number = bit + FirstLowInvalidHeapAttributeNumber;

		if (number <= 0 || get_attgenerated(use->relid, number) != '\0' || list_member(columns, makeString(get_attname(use->relid, number, false))))
			return true;
	}
	return false;
}

/* Before a query starts.  A row that has moved may be missed, whichever of its columns are read. */
void
shard_check_outdated(PlannedStmt *plan)
{
	const char *text = shard_item_of_caller(STATE_OUTDATED);
	List	   *names;
	Oid			table;

	if (likely(text == NULL) || shard_in_own_code)
		return;
	names = stringToQualifiedNameList(text, NULL);
	table = get_relname_relid(strVal(lsecond(names)), get_namespace_oid(strVal(linitial(names)), true));
	foreach_node(RTEPermissionInfo, use, plan->permInfos)
	{
		if (use->relid == table && (list_length(names) == 2 || shard_is_written(use) || shard_has_shipped_rows() ||
									reads_any(use, list_concat(list_copy_tail(names, 2), changed_by_triggers))))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("the trigger of a single table cannot use \"%s\" here, because it fires only after the statement has written that table",
								get_rel_name(table)),
						 errhint("Insert into the single table from an AFTER trigger, or pass the values in the inserted row."));
	}
}

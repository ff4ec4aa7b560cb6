/*-------------------------------------------------------------------------
 *
 * children.c
 *	  Find out for which row and foreign key PostgreSQL looks for a parent.
 *
 * That query names only the parent's table.  So a trigger of ours fires before
 * PostgreSQL's, and notes that the lookup is expected.  If it then finds nothing, it
 * is excused, and the other shards are asked later.  Each note serves one lookup.  If
 * an equal lookup for another foreign key takes it, the expected one fails instead,
 * so a mix-up can't let a row pass.
 *
 * The trigger of a near key also leaves a note if it has seen no parent.  The lookup may
 * find one that has come since, and its key has yet to be compared.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_check_far);

typedef struct Expected
{
	MemoryContext memory;
	SubTransactionId made_in;
	ForeignKey *key;
	ItemPointerData place;
	Oid			user;
	ParamListInfo values;
	bool		may_miss;		/* another shard may have the parent */
} Expected;

static void
release_lookup(void *lookup)
{
	MemoryContextDelete(((Expected *) lookup)->memory);
}

/* In TopTransactionContext */
static List *expected = NIL;
SHORTENED_BY_ROLLBACK(expected, Expected, release_lookup);

static TupleTableSlot *
new_row_of(TriggerData *event)
{
	return TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newslot : event->tg_trigslot;
}

/* Returns copies, or NULL if the row refers to nothing. */
static ParamListInfo
values_of(const ForeignKey *key, TupleTableSlot *row)
{
	ParamListInfo values = makeParamList(key->count);

	for (int i = 0; i < key->count; i++)
	{
		Form_pg_attribute column = TupleDescAttr(row->tts_tupleDescriptor, key->columns[i] - 1);
		bool		is_null;
		Datum		value = slot_getattr(row, key->columns[i], &is_null);

		if (is_null)
			return NULL;
		values->params[i] = (ParamExternData) {datumCopy(value, column->attbyval, column->attlen),.ptype = column->atttypid};
	}
	return values;
}

/* Finds PostgreSQL's trigger for the same foreign key and event.  Returns whether it has yet to check the row. */
static bool
is_check_due(TriggerData *event, Trigger *check)
{
	Relation	table = event->tg_relation;
	bool		is_update = TRIGGER_FIRED_BY_UPDATE(event->tg_event);
	char		fires = SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA ? TRIGGER_FIRES_ON_REPLICA : TRIGGER_FIRES_ON_ORIGIN;

	for (int i = 0; i < table->trigdesc->numtriggers; i++)
	{
		*check = table->trigdesc->triggers[i];
		if (check->tgconstraint != event->tg_trigger->tgconstraint || check->tgfoid != (is_update ? F_RI_FKEY_CHECK_UPD : F_RI_FKEY_CHECK_INS))
			continue;
		return (check->tgenabled == fires || check->tgenabled == TRIGGER_FIRES_ALWAYS) &&
			table_tuple_satisfies_snapshot(table, new_row_of(event), SnapshotSelf) &&
			(!is_update || RI_FKey_fk_upd_check_required(check, table, event->tg_trigslot, event->tg_newslot));
	}
	return false;
}

static void
expect_lookup(TriggerData *event, bool may_miss)
{
	MemoryContext memory = AllocSetContextCreate(TopTransactionContext, "quorate expected lookup", ALLOCSET_SMALL_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	ForeignKey *key = shard_read_foreign_key(event->tg_trigger->tgconstraint);
	Expected   *lookup = palloc_object(Expected);

	*lookup = (Expected) {memory, GetCurrentSubTransactionId(), key, new_row_of(event)->tts_tid, GetUserId(), values_of(key, new_row_of(event)), may_miss};
	MemoryContextSwitchTo(TopTransactionContext);
	if (lookup->values != NULL)
		expected = lappend(expected, lookup);
	else
		MemoryContextDelete(memory);
	MemoryContextSwitchTo(old);
}

/*
 * The trigger of a far key.  On a parent it does nothing.  It is there so that an earlier release,
 * which lacks this function, fails instead of leaving orphans on the other shards.
 */
Datum
quorate_sql_check_far(PG_FUNCTION_ARGS)
{
	TriggerData *event = shard_link_trigger(fcinfo);
	Trigger		check;

	if (strcmp(event->tg_trigger->tgargs[LINK_ROLE], "far child") == 0 && is_shard() && is_check_due(event, &check) &&
		!shard_has_all_rows(check.tgconstrrelid))
		expect_lookup(event, true);
	return PointerGetDatum(NULL);
}

/* For the trigger of a near key: may this row make the key far, if its parent has another key? */
bool
shard_may_cross(TriggerData *event)
{
	return shard_may_become_far() && is_check_due(event, &(Trigger) {0});
}

static void
check_not_joined(Oid constraint)
{
	if (shard_may_join_new_rows())
		ereport(ERROR,
				(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
				 errmsg("this statement cannot write the first row that refers to another shard by foreign key \"%s\"", get_constraint_name(constraint)),
				 errdetail("It reads sharded tables in WITH or RETURNING, and was planned for rows that are on the shard of their parent."),
				 errhint("Allow such rows first with quorate.far_foreign_key(), or write one with a plain statement.")));
}

/* The trigger of a near key has found no parent here.  A probe tells whether that is an ordinary violation. */
void
shard_expect_crossing(TriggerData *event)
{
	Trigger		check;
	bool		may_miss;

	if (!is_check_due(event, &check) || strcmp(event->tg_trigger->tgname, "RI_") > 0)
		return;
	/* In the row's own table, the statement may have yet to insert the parent on a later shard. */
	may_miss = shard_may_become_far() && !shard_has_all_rows(check.tgconstrrelid) &&
		(shard_has_crossing() || shard_is_far(check.tgconstraint) ||
		 (check.tgconstrrelid == shard_declared_key(check.tgconstraint)->conrelid && IsTransactionBlock() && !shard_may_join_new_rows()) ||
		 shard_may_have_parent_elsewhere(event->tg_relation, &check, new_row_of(event)));
	if (may_miss)
		check_not_joined(check.tgconstraint);
	expect_lookup(event, may_miss);
}

/* For links/followers.c, which fires PostgreSQL's checks early.  This one would fail without our trigger before it. */
bool
shard_must_await_turn(TriggerData *event, Trigger *check)
{
	return check->tgconstraint != event->tg_trigger->tgconstraint &&
		(shard_is_far(check->tgconstraint) ||
		 (shard_may_become_far() && shard_may_have_parent_elsewhere(event->tg_relation, check, new_row_of(event))));
}

bool
shard_expects_lookup(void)
{
	return expected != NIL;
}

static bool
is_lookup_for(Expected *lookup, ParamListInfo values, Oid parent, const char *conditions)
{
	bool		is_same = lookup->key->form->confrelid == parent && values->numParams == lookup->key->count;

	for (int i = 0; is_same && i < values->numParams; i++)
	{
		ParamExternData *own = &lookup->values->params[i];

		is_same = values->params[i].ptype == own->ptype &&
			datum_image_eq(values->params[i].value, own->value, get_typbyval(own->ptype), get_typlen(own->ptype));
	}
	return is_same && shard_names_columns(conditions, parent, lookup->key->referenced, lookup->key->count);
}

/* If a trigger in between has changed the row, PostgreSQL has skipped its check. */
static bool
is_still_due(Expected *lookup)
{
	Relation	table = table_open(lookup->key->form->conrelid, NoLock);
	TupleTableSlot *row = table_slot_create(table, NULL);
	bool		exists = table_tuple_fetch_row_version(table, &lookup->place, SnapshotSelf, row);

	ExecDropSingleTupleTableSlot(row);
	table_close(table, NoLock);
	return exists;
}

/* PostgreSQL has found a parent that the trigger of a near key has not seen. */
static void
check_late_parent(Expected *lookup)
{
	Form_pg_constraint form = lookup->key->form;
	Relation	table = table_open(form->conrelid, NoLock);
	TupleTableSlot *row = table_slot_create(table, NULL);

	if (table_tuple_fetch_row_version(table, &lookup->place, SnapshotSelf, row) && shard_is_parted(table, form->oid, row))
	{
		if (!shard_may_become_far())
			ereport(ERROR,
					(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
					 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", RelationGetRelationName(table), NameStr(form->conname)),
					 errhint("In a sharded database, a row and the row that it refers to must have equal keys."),
					 errtableconstraint(table, NameStr(form->conname))));
		shard_queue_crossing(form->oid);
	}
	ExecDropSingleTupleTableSlot(row);
	table_close(table, NoLock);
}

/* PostgreSQL has looked for a parent.  Returns true if it has found none, and the other shards will be asked. */
bool
shard_excuse_lookup(QueryDesc *query, Oid parent, const char *conditions)
{
	for (int i = list_length(expected) - 1; i >= 0; i--)
	{
		Expected   *lookup = list_nth(expected, i);
		bool		is_excused;

		if (!is_lookup_for(lookup, query->params, parent, conditions))
			continue;
		expected = list_delete_nth_cell(expected, i);
		is_excused = query->estate->es_processed == 0 && lookup->may_miss && is_still_due(lookup);
		if (is_excused)
			shard_queue_far(lookup->key, DUTY_NEW_CHILD, lookup->user, lookup->values);
		else if (query->estate->es_processed > 0 && !shard_is_far(lookup->key->form->oid))
			check_late_parent(lookup);
		MemoryContextDelete(lookup->memory);
		return is_excused;
	}
	return false;
}

/* For a row that no trigger checks */
void
shard_queue_child(Oid constraint, TupleTableSlot *row)
{
	ForeignKey *key = shard_read_foreign_key(constraint);
	ParamListInfo values = values_of(key, row);

	if (values != NULL)
		shard_queue_far(key, DUTY_NEW_CHILD, GetUserId(), values);
}

/*-------------------------------------------------------------------------
 *
 * children.c
 *	  Decide whether a child's parent may be on another shard.
 *
 * For a far key it always may.  For a near key, the trigger of its link decides that
 * if it sees no parent here, and leaves a note for PostgreSQL's lookup.  Its probe must
 * come before that lookup, or both could miss a parent that is moving to this shard.
 * If the lookup finds a parent that has come since, its key has yet to be compared.
 *
 * PostgreSQL also looks up an unchanged value, if the transaction has written the row before.
 * The trigger of a link that isn't deferrable doesn't fire then, so there is no note.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/tableam.h"
#include "access/xact.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

/* If a trigger in between changes the row, PostgreSQL skips its lookup, and the note stays unused. */
typedef struct Expected
{
	SubTransactionId made_in;
	Oid			constraint;
	ItemPointerData place;
	bool		may_miss;		/* another shard may have the parent */
} Expected;

/* In TopTransactionContext */
static List *expected = NIL;
SHORTENED_BY_ROLLBACK(expected, Expected, pfree);

static TupleTableSlot *
new_row_of(TriggerData *event)
{
	return TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newslot : event->tg_trigslot;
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
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);
	Expected   *lookup = palloc_object(Expected);

	*lookup = (Expected) {GetCurrentSubTransactionId(), event->tg_trigger->tgconstraint, new_row_of(event)->tts_tid, may_miss};
	expected = lappend(expected, lookup);
	MemoryContextSwitchTo(old);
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
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("this statement cannot write the first row that refers to another shard by foreign key \"%s\"", get_constraint_name(constraint)),
					 errdetail("It reads sharded tables in WITH or RETURNING, and was planned for rows that are on the shard of their parent."),
					 errhint("Allow such rows first with quorate.far_foreign_key(), or write one with a plain statement."));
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

/* For links/followers.c, which fires PostgreSQL's checks early.  This one may need other shards, which are asked only once. */
bool
shard_must_await_turn(TriggerData *event, Trigger *check)
{
	return check->tgconstraint != event->tg_trigger->tgconstraint &&
		(shard_is_far(check->tgconstraint) ||
		 (shard_may_become_far() && shard_may_have_parent_elsewhere(event->tg_relation, check, new_row_of(event))));
}

/* Removes the note for this lookup.  Returns false if there is none. */
static bool
take_note(Oid constraint, TupleTableSlot *row, bool *may_miss)
{
	for (int i = list_length(expected) - 1; i >= 0; i--)
	{
		Expected   *lookup = list_nth(expected, i);

		if (lookup->constraint != constraint || !ItemPointerEquals(&lookup->place, &row->tts_tid))
			continue;
		*may_miss = lookup->may_miss;
		expected = list_delete_nth_cell(expected, i);
		pfree(lookup);
		return true;
	}
	return false;
}

/* PostgreSQL has found a parent that the trigger of a near key has not seen. */
static void
check_late_parent(Oid constraint, Relation table, TupleTableSlot *row)
{
	if (!shard_is_parted(table, constraint, row))
		return;
	if (!shard_may_become_far())
		ereport(ERROR,
				(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
				 errmsg("insert or update on table \"%s\" violates foreign key constraint \"%s\"", RelationGetRelationName(table), get_constraint_name(constraint)),
				 errhint("In a sharded database, a row and the row that it refers to must have equal keys."),
				 errtableconstraint(table, get_constraint_name(constraint))));
	shard_queue_crossing(constraint);
}

/* For a lookup without a note.  The rows whose parents the running statement has packed may not be remembered yet. */
static bool
has_parted_parent(Relation table, Oid constraint, TupleTableSlot *row)
{
	if (!shard_names_parted_parent(table, constraint, row))
		shard_look_at_linked_rows();
	return shard_names_parted_parent(table, constraint, row);
}

/* The same question as in shard_expect_crossing().  A trigger may have changed a crossing row before or after its first check. */
static bool
may_cross_unchanged(Oid constraint, Relation table, TupleTableSlot *row)
{
	TriggerDesc *triggers = CopyTriggerDesc(table->trigdesc);

	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		if (triggers->triggers[i].tgconstraint == constraint && triggers->triggers[i].tgfoid == F_RI_FKEY_CHECK_UPD)
			return shard_has_crossing() || shard_names_parted_parent(table, constraint, row) ? shard_lacks_parent(table, constraint, row) :
				shard_may_have_parent_elsewhere(table, &triggers->triggers[i], row);
	}
	return false;
}

/* PostgreSQL's trigger has looked for a parent.  Returns true if it has found none, and the row will be checked later. */
bool
shard_excuse_lookup(Oid constraint, Relation table, TupleTableSlot *row, bool found)
{
	bool		may_miss = false;
	bool		has_note = take_note(constraint, row, &may_miss);
	ForeignKey *key;
	uint64		batch;

	if (has_note && found && !shard_is_far(constraint))
		check_late_parent(constraint, table, row);
	if (!has_note && !found && !shard_is_far(constraint))
	{
		/* The row may yet follow its parent.  But under a NOT VALID key, it may never have had one. */
		if (has_parted_parent(table, constraint, row) && shard_declared_key(constraint)->convalidated)
		{
			shard_remember_parted_rows(list_make1(shard_linked_row(table, constraint, &row->tts_tid)));
			return true;
		}
		may_miss = shard_may_become_far() && !shard_has_all_rows(shard_read_foreign_key(constraint)->form->confrelid) &&
			may_cross_unchanged(constraint, table, row);
		if (may_miss)
			check_not_joined(constraint);
	}
	if (found || !(may_miss || shard_is_far(constraint)))
		return false;
	key = shard_read_foreign_key(constraint);
	if (shard_has_all_rows(key->form->confrelid) || has_period(key->form))
		return false;
	batch = shard_queue_row(constraint, DUTY_NEW_CHILD, row);
	/* The first crossing row changes the schema, which must wait until its statement has ended. */
	if (batch != 0 && shard_is_far(constraint))
	{
		shard_note_due(key, DUTY_NEW_CHILD, batch);
		shard_settle_if_urgent();
	}
	return true;
}

/* Queues the values of a child, unless it refers to nothing.  Returns the number of their batch, or 0. */
uint64
shard_queue_row(Oid constraint, Duty duty, TupleTableSlot *row)
{
	ForeignKey *key = shard_read_foreign_key(constraint);
	Datum		values[INDEX_MAX_KEYS];
	bool		is_null;

	for (int i = 0; i < key->count; i++)
	{
		values[i] = slot_getattr(row, key->columns[i], &is_null);
		if (is_null)
			return 0;
	}
	return shard_queue_far(key, duty, values, NULL);
}

/* The other shards will be asked for the parent of this new or changed row. */
void
shard_queue_child(Oid constraint, TupleTableSlot *row)
{
	(void) shard_queue_row(constraint, DUTY_NEW_CHILD, row);
}

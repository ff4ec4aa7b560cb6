/*-------------------------------------------------------------------------
 *
 * carried.c
 *	  Remember the rows that have only moved along with their parents.
 *
 * PostgreSQL checks the foreign keys of an updated row again if the transaction has
 * written that row before, even if they haven't changed.  That check fails if the same
 * statement deletes the parent, whose action would have come next.  On one server
 * nobody has written a row that follows its parent to another key, so it must not get
 * that check here.
 *
 * Nothing is forgotten when a savepoint is rolled back.  Another row that gets such a
 * place has had its own check, which has locked its parent.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "commands/trigger.h"
#include "executor/tuptable.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/hsearch.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

typedef struct Place
{
	RelFileNumber file;
	BlockNumber block;
	uint32		offset;
} Place;

/* In the memory of the transaction */
static HTAB *carried = NULL;
ENDS_WITH_TRANSACTION(carried);

static Place
place_of(Relation table, TupleTableSlot *row)
{
	return (Place) {table->rd_locator.relNumber, ItemPointerGetBlockNumber(&row->tts_tid), ItemPointerGetOffsetNumber(&row->tts_tid)};
}

/* This row has arrived as an earlier transaction has written it. */
void
shard_note_carried(Relation table, TupleTableSlot *row)
{
	Place		place = place_of(table, row);

	if (carried == NULL)
		carried = hash_create("quorate carried rows", 64,
							  &(HASHCTL) {.keysize = sizeof(Place),.entrysize = sizeof(Place),.hcxt = TopTransactionContext},
							  HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	(void) hash_search(carried, &place, HASH_ENTER, NULL);
}

bool
shard_is_carried(Relation table, TupleTableSlot *row)
{
	Place		place = place_of(table, row);

	return carried != NULL && hash_search(carried, &place, HASH_FIND, NULL) != NULL;
}

/* Is this PostgreSQL's check of a foreign key, which it has queued only because the row was carried? */
bool
shard_is_needless_check(TriggerData *event)
{
	ForeignKey *key;

	if (likely(carried == NULL) || event->tg_trigger->tgfoid != F_RI_FKEY_CHECK_UPD || !shard_is_carried(event->tg_relation, event->tg_trigslot))
		return false;
	key = shard_read_foreign_key(event->tg_trigger->tgconstraint);
	for (int i = 0; i < key->count; i++)
	{
		Form_pg_attribute column = TupleDescAttr(RelationGetDescr(event->tg_relation), key->columns[i] - 1);
		bool		was_null;
		bool		is_null;
		Datum		old = slot_getattr(event->tg_trigslot, column->attnum, &was_null);
		Datum		new = slot_getattr(event->tg_newslot, column->attnum, &is_null);

		if (was_null || is_null || !datum_image_eq(old, new, column->attbyval, column->attlen))
			return false;
	}
	/* A deferred check of the arrival is void now, so this one must take its place. */
	return !event->tg_trigger->tgdeferrable;
}

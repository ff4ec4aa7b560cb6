/*-------------------------------------------------------------------------
 *
 * held_parcels.c
 *	  Keep the parcels that a shard makes for itself until their turn comes.
 *
 * While the rows of a dealt INSERT or COPY are numbered (row_order.c), the effects
 * of this shard's rows on its own single tables must wait for those of earlier rows
 * on other shards.  A bulk load may have any amount of them, so they don't travel
 * through the gateway's memory.  They stay here, in a store that spills to disk.
 *
 * The shard reports "held" when the statement ends.  The gateway then puts a parcel
 * of the kind PARCEL_HELD before each parcel of another shard, and one after the last.
 * It names the position up to which our own parcels are due (parcels.c).
 *
 * The store can't be cut back, so we remember which subtransactions have aborted,
 * and skip their parcels.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "catalog/pg_type.h"
#include "executor/tuptable.h"
#include "miscadmin.h"
#include "nodes/bitmapset.h"
#include "utils/builtins.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "utils/tuplestore.h"

#include "sharding/session/session.h"

enum
{
	COLUMN_MADE_IN, COLUMN_PHASE, COLUMN_ROW, COLUMN_PARCEL, COLUMNS
};

typedef struct Held
{
	MemoryContext memory;
	Tuplestorestate *parcels;	/* in the order of their positions */
	TupleTableSlot *next;		/* if it isn't empty: one that has been read, but isn't due yet */
	int64		count;			/* of those that are neither opened nor skipped */
	int64		last_row;
	bool		is_reported;
	SubTransactionId first_in;
	SubTransactionId highest_in;
	Bitmapset  *aborted;
} Held;

/* In the memory of the transaction, or NULL */
static Held *held = NULL;

static void
begin_holding(void)
{
	MemoryContext memory = AllocSetContextCreate(TopTransactionContext, "quorate held parcels", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	ResourceOwner owner = CurrentResourceOwner;
	TupleDesc	columns = CreateTemplateTupleDesc(COLUMNS);
	Held	   *own = palloc0_object(Held);

	for (int i = 0; i < COLUMNS; i++)
		TupleDescInitEntry(columns, i + 1, NULL, i == COLUMN_PARCEL ? TEXTOID : INT8OID, -1, 0);
	own->memory = memory;
	own->next = MakeSingleTupleTableSlot(columns, &TTSOpsMinimalTuple);
	own->first_in = GetCurrentSubTransactionId();
	CurrentResourceOwner = TopTransactionResourceOwner;
	own->parcels = tuplestore_begin_heap(false, false, work_mem);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(old);
	held = own;
}

static void
end_holding(void)
{
	Held	   *ended = held;

	held = NULL;
	tuplestore_end(ended->parcels);
	MemoryContextDelete(ended->memory);
}

void
shard_hold_parcel(const char *parcel, Position position)
{
	SubTransactionId made_in = GetCurrentSubTransactionId();
	Datum		values[COLUMNS] = {Int64GetDatum(made_in), Int64GetDatum(position.phase), Int64GetDatum(position.row), CStringGetTextDatum(parcel)};
	bool		nulls[COLUMNS] = {false};

	if (held == NULL)
		begin_holding();
	held->highest_in = Max(held->highest_in, made_in);
	if (position.row != LAST_POSITION)
		held->last_row = Max(held->last_row, position.row);
	tuplestore_putvalues(held->parcels, held->next->tts_tupleDescriptor, values, nulls);
	held->count++;
	pfree(DatumGetPointer(values[COLUMN_PARCEL]));
}

/* The transaction can't commit while it does. */
bool
shard_holds_parcels(void)
{
	return held != NULL;
}

/* When the client's statement ends.  Returns whether there was something to report. */
bool
shard_report_held_parcels(void)
{
	if (held == NULL || held->is_reported)
		return false;
	held->is_reported = true;
	shard_report(psprintf("held " INT64_FORMAT, held->last_row));
	return true;
}

/* Returns a copy of the next parcel, or NULL if there is none up to "position", which then becomes that parcel's. */
char *
shard_take_held_parcel(Position *position, SubTransactionId *made_in)
{
	Position	limit = *position;
	char	   *parcel = NULL;

	while (held != NULL && parcel == NULL)
	{
		Datum	   *values = held->next->tts_values;

		CHECK_FOR_INTERRUPTS();
		if (TupIsNull(held->next))
		{
			MemoryContext old = MemoryContextSwitchTo(held->memory);

			if (!tuplestore_gettupleslot(held->parcels, true, false, held->next))
				elog(ERROR, "a held parcel is missing");
			MemoryContextSwitchTo(old);
			slot_getallattrs(held->next);
		}
		*position = (Position) {DatumGetInt64(values[COLUMN_PHASE]), LAST_POSITION, DatumGetInt64(values[COLUMN_ROW])};
		*made_in = DatumGetInt64(values[COLUMN_MADE_IN]);
		if (position->phase > limit.phase || (position->phase == limit.phase && position->row > limit.row))
			break;
		if (!bms_is_member(*made_in, held->aborted))
			parcel = TextDatumGetCString(values[COLUMN_PARCEL]);
		ExecClearTuple(held->next);
		if (--held->count == 0)
			end_holding();
	}
	return parcel;
}

/* A subtransaction aborts, and with it those that have begun since.  InvalidSubTransactionId: the transaction ends. */
void
shard_drop_held_parcels(SubTransactionId ending)
{
	MemoryContext old;

	if (held == NULL || held->highest_in < ending)
		return;
	if (ending == InvalidSubTransactionId)
		held = NULL;			/* the transaction frees its memory and files */
	else if (held->first_in >= ending)
		end_holding();
	else
	{
		old = MemoryContextSwitchTo(held->memory);
		held->aborted = bms_add_range(held->aborted, ending, held->highest_in);
		MemoryContextSwitchTo(old);
	}
}

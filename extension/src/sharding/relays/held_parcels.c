/*-------------------------------------------------------------------------
 *
 * held_parcels.c
 *	  Keep the parcels that a shard makes for itself until their turn comes.
 *
 * While the rows of a write on several shards are numbered (row_order.c), the effects
 * of this shard's rows on its own single tables must wait for those of earlier rows
 * on other shards.  A bulk write may have any amount of them, so they don't travel
 * through the gateway's memory.  They stay here, in stores that spill to disk.
 *
 * Each store is in the order of positions.  The writes in WITH run one after the other,
 * but the BEFORE triggers of all of them come before any AFTER trigger.  So a new store
 * begins whenever the position goes back, and the stores are merged as they are read.
 *
 * The shard reports "held" when the statement ends.  The gateway then puts a parcel
 * of the kind PARCEL_HELD before each parcel of another shard, and one after the last.
 * It names the position up to which our own parcels are due (parcels.c).
 *
 * A store can't be cut back, so we remember which subtransactions have aborted,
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

#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"

enum
{
	COLUMN_MADE_IN, COLUMN_PHASE, COLUMN_WRITE, COLUMN_ROW, COLUMN_PARCEL, COLUMNS
};

typedef struct Held
{
	MemoryContext memory;
	Tuplestorestate *parcels;	/* in the order of their positions */
	TupleTableSlot *next;		/* if it isn't empty: one that has been read, but isn't due yet */
	int64		count;			/* of those that are neither opened nor skipped */
	Position	last;			/* of the newest parcel */
	int64		last_row;		/* the highest one of the main write */
	bool		is_reported;	/* it gets no more parcels, and the gateway says when they are due */
	SubTransactionId first_in;
	SubTransactionId highest_in;
	Bitmapset  *aborted;
} Held;

/* Of Held, the oldest first, in the memory of the transaction */
static List *stores = NIL;

static bool
comes_before(Position one, Position other)
{
	if (one.phase != other.phase)
		return one.phase < other.phase;
	return one.write != other.write ? one.write < other.write : one.row < other.row;
}

static Held *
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
	MemoryContextSwitchTo(TopTransactionContext);
	stores = lappend(stores, own);
	MemoryContextSwitchTo(old);
	return own;
}

static void
end_holding(Held *held)
{
	stores = list_delete_ptr(stores, held);
	tuplestore_end(held->parcels);
	MemoryContextDelete(held->memory);
}

void
shard_hold_parcel(const char *parcel, Position position)
{
	SubTransactionId made_in = GetCurrentSubTransactionId();
	Datum		values[COLUMNS] = {Int64GetDatum(made_in), Int64GetDatum(position.phase), Int64GetDatum(position.write),
	Int64GetDatum(position.row), CStringGetTextDatum(parcel)};
	bool		nulls[COLUMNS] = {false};
	Held	   *held = stores != NIL ? llast(stores) : NULL;

	if (held == NULL || held->is_reported || comes_before(position, held->last))
		held = begin_holding();
	held->last = position;
	held->highest_in = Max(held->highest_in, made_in);
	if (position.write == LAST_POSITION && position.row != LAST_POSITION)
		held->last_row = Max(held->last_row, position.row);
	tuplestore_putvalues(held->parcels, held->next->tts_tupleDescriptor, values, nulls);
	held->count++;
	pfree(DatumGetPointer(values[COLUMN_PARCEL]));
}

/* The transaction can't commit while it does. */
bool
shard_holds_parcels(void)
{
	return stores != NIL;
}

/*
 * When the client's statement ends, or a round of its pieces.  Returns whether the gateway
 * has one more relay to confirm.  It counts all reports until the delivery as one.
 */
bool
shard_report_held_parcels(void)
{
	int64		last_row = 0;
	bool		is_first = true;

	if (stores == NIL || ((Held *) llast(stores))->is_reported)
		return false;
	foreach_ptr(Held, held, stores)
	{
		last_row = Max(last_row, held->last_row);
		is_first &= !held->is_reported;
		held->is_reported = true;
	}
	shard_report(psprintf("held " INT64_FORMAT, last_row));
	return is_first;
}

/* Reads the store's next parcel into its slot, unless it is there already. */
static Position
next_position(Held *held)
{
	Datum	   *values = held->next->tts_values;

	if (TupIsNull(held->next))
	{
		MemoryContext old = MemoryContextSwitchTo(held->memory);

		if (!tuplestore_gettupleslot(held->parcels, true, false, held->next))
			elog(ERROR, "a held parcel is missing");
		MemoryContextSwitchTo(old);
		slot_getallattrs(held->next);
	}
	return (Position) {DatumGetInt64(values[COLUMN_PHASE]), DatumGetInt64(values[COLUMN_WRITE]), DatumGetInt64(values[COLUMN_ROW])};
}

/*
 * Returns a copy of the next parcel, or NULL if there is none up to "position", which then becomes that parcel's.
 * "is_reported" chooses between the parcels that the gateway knows of, and the others.
 */
char *
shard_take_held_parcel(bool is_reported, Position *position, SubTransactionId *made_in)
{
	Position	limit = *position;
	char	   *parcel = NULL;

	while (parcel == NULL)
	{
		Held	   *first = NULL;

		CHECK_FOR_INTERRUPTS();
		foreach_ptr(Held, held, stores)
		{
			if (held->is_reported == is_reported && (first == NULL || comes_before(next_position(held), next_position(first))))
				first = held;
		}
		if (first == NULL || comes_before(limit, next_position(first)))
			break;
		*position = next_position(first);
		*made_in = DatumGetInt64(first->next->tts_values[COLUMN_MADE_IN]);
		if (!bms_is_member(*made_in, first->aborted))
			parcel = TextDatumGetCString(first->next->tts_values[COLUMN_PARCEL]);
		ExecClearTuple(first->next);
		if (--first->count == 0)
			end_holding(first);
	}
	return parcel;
}

/* A subtransaction aborts, and with it those that have begun since.  InvalidSubTransactionId: the transaction ends. */
void
shard_drop_held_parcels(SubTransactionId ending)
{
	if (ending == InvalidSubTransactionId)
		stores = NIL;			/* the transaction frees their memory and files */
	for (int i = list_length(stores) - 1; i >= 0; i--)
	{
		Held	   *held = list_nth(stores, i);

		if (held->first_in >= ending)
			end_holding(held);
		else if (held->highest_in >= ending)
		{
			MemoryContext old = MemoryContextSwitchTo(held->memory);

			held->aborted = bms_add_range(held->aborted, ending, held->highest_in);
			MemoryContextSwitchTo(old);
		}
	}
}

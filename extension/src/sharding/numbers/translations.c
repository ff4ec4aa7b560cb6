/*-------------------------------------------------------------------------
 *
 * translations.c
 *	  What the numbers of home's snapshots stand for as bounds of this shard's xmin.
 *
 * A poller of one tenant may fetch a snapshot in one statement, and compare it with
 * xmin in the next.  That snapshot is home's.  But if this shard has handed it on, it
 * knows its own snapshot of that moment, and bounds.c uses that instead.
 *
 * Home's numbers may stay the same while this shard commits.  So whenever our xmin has
 * changed, home first takes an id, and the number after it is a "mark".  Nobody can
 * have got the mark, or a higher number, before our xmin had its present value.  So a
 * poller that goes on from that xmin misses no row.  A number below the mark, which
 * belongs to an open transaction, stands for what the nearest lower number does.
 *
 * The memory is a table in which a number overwrites an earlier one with the same
 * remainder.  It doesn't outlast the server.
 *
 * Runs in client backends of a leader other than home.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "port/atomics.h"
#include "storage/dsm_registry.h"

#include "sharding/numbers/numbers.h"

#define SLOTS			(1 << 18)

/* Each value has a number of home in its upper half, and then our xmin. */
typedef struct Memory
{
	pg_atomic_uint64 last_mark;
	pg_atomic_uint64 slots[SLOTS];
} Memory;

static void
make_memory(void *place)
{
	Memory	   *made = place;

	pg_atomic_init_u64(&made->last_mark, 0);
	for (int i = 0; i < SLOTS; i++)
		pg_atomic_init_u64(&made->slots[i], 0);
}

static Memory *
memory(void)
{
	static Memory *shared = NULL;
	bool		found;

	if (shared == NULL)
		shared = GetNamedDSMSegment("quorate translations", sizeof(Memory), make_memory, &found);
	return shared;
}

/* InvalidTransactionId: this shard doesn't remember having handed on that number. */
TransactionId
shard_translation_of(TransactionId number)
{
	uint64		slot = pg_atomic_read_u64(&memory()->slots[number % SLOTS]);

	return slot >> 32 == number ? (TransactionId) slot : InvalidTransactionId;
}

/* The mark that was taken while our xmin had this value, or InvalidTransactionId if a new one is needed */
TransactionId
shard_mark_of(TransactionId own)
{
	uint64		last = pg_atomic_read_u64(&memory()->last_mark);

	return (TransactionId) last == own ? last >> 32 : InvalidTransactionId;
}

/* The first translation stays, because a poller may have used it as an upper bound already. */
static void
note(TransactionId number, TransactionId own)
{
	pg_atomic_uint64 *slot = &memory()->slots[number % SLOTS];
	uint64		old = pg_atomic_read_u64(slot);

	if (old >> 32 != number)
		(void) pg_atomic_compare_exchange_u64(slot, &old, (uint64) number << 32 | own);
}

/* If we know no lower number, the poller must begin with the oldest row. */
static TransactionId
nearest_translation(TransactionId number)
{
	TransactionId found = InvalidTransactionId;

	for (int step = 0; step < SLOTS && !TransactionIdIsValid(found); step++)
		found = shard_translation_of(number - step);
	return TransactionIdIsValid(found) ? found : FirstNormalTransactionId;
}

/* A client gets a snapshot with this xmin and xmax.  "own": our xmin before home took the mark. */
void
shard_note_translations(TransactionId mark, TransactionId own, TransactionId xmin, TransactionId xmax)
{
	pg_atomic_write_u64(&memory()->last_mark, (uint64) mark << 32 | own);
	note(mark, own);
	note(xmin, TransactionIdPrecedes(xmin, mark) ? nearest_translation(xmin) : own);
	note(xmax, TransactionIdPrecedes(xmax, mark) ? nearest_translation(xmax) : own);
}

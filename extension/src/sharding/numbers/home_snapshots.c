/*-------------------------------------------------------------------------
 *
 * home_snapshots.c
 *	  pg_current_snapshot() away from home, in terms of home's ids.
 *
 * We get home's snapshot later than our own.  So it may show a transaction as
 * ended whose rows we don't see, and an outbox would skip those.  Therefore each
 * transaction notes here which id it has got from home, and we add the ids of
 * those that our own snapshot doesn't show to the ones in progress.
 *
 * The notes are a ring.  A note is overwritten one lap after its transaction was
 * found to have ended, and a snapshot from before then gets 40001.
 *
 * A program may also use such a snapshot as its next bound for this shard's xmin.  So we tell
 * translations.c what its numbers stand for here.
 *
 * A follower has no notes.  Its gateway has the shard's leader add the ids.
 *
 * Runs in client backends of a shard.  Locks: a heavyweight one for the ring.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/twophase.h"
#include "access/xact.h"
#include "catalog/pg_extension.h"
#include "common/int.h"
#include "miscadmin.h"
#include "storage/dsm_registry.h"
#include "storage/lmgr.h"
#include "storage/procarray.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/numbers/numbers.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

#define RING_NOTES		(16384 + MaxBackends + max_prepared_xacts)

PG_FUNCTION_INFO_V1(quorate_sql_add_unseen_ids);

typedef struct Note
{
	Oid			database;
	uint64		own;			/* 0: the note is unused */
	uint64		at_home;
	uint64		ended_before;	/* the next id when it was found to have ended, or 0 */
} Note;

typedef struct Ring
{
	uint64		made_before;	/* the next id when the ring was made */
	uint64		forgotten;		/* the highest "ended_before" that was overwritten */
	int			next;
	Note		notes[FLEXIBLE_ARRAY_MEMBER];
} Ring;

/* All calls under one snapshot must give the same answer.  An older answer only shows less.  The text is in TopTransactionContext. */
static struct
{
	TimestampTz statement;
	Snapshot	snapshot;
	char	   *text;
}			last;

ENDS_WITH_TRANSACTION(last);

static uint64
next_id(void)
{
	return U64FromFullTransactionId(ReadNextFullTransactionId());
}

static uint64
in_full(TransactionId id, uint64 next)
{
	return next + (int32) (id - (TransactionId) next);
}

static void
make_ring(void *memory)
{
	memset(memory, 0, offsetof(Ring, notes) + RING_NOTES * sizeof(Note));
	((Ring *) memory)->made_before = next_id();
}

static Ring *
lock_ring(LOCKMODE mode)
{
	bool		found;
	Ring	   *ring = GetNamedDSMSegment("quorate ids", offsetof(Ring, notes) + RING_NOTES * sizeof(Note), make_ring, &found);

	LockSharedObject(ExtensionRelationId, InvalidOid, 0, mode);
	return ring;
}

static void
unlock_ring(LOCKMODE mode)
{
	UnlockSharedObject(ExtensionRelationId, InvalidOid, 0, mode);
}

/* The loop ends, because the ring has more notes than there can be open transactions. */
void
shard_note_homes_id(uint64 id)
{
	uint64		own = U64FromFullTransactionId(GetTopFullTransactionId());
	Ring	   *ring = lock_ring(ExclusiveLock);
	Note	   *note;

	for (;;)
	{
		note = &ring->notes[ring->next];
		ring->next = (ring->next + 1) % RING_NOTES;
		if (note->own == 0 || note->ended_before != 0)
			break;
		if (note->own + PG_INT32_MAX < own || !TransactionIdIsInProgress((TransactionId) note->own))
			note->ended_before = next_id();
	}
	/* One that ended after a snapshot was taken has a mark that isn't below that snapshot's xmax. */
	ring->forgotten = Max(ring->forgotten, note->ended_before);
	*note = (Note) {MyDatabaseId, own, id, 0};

	/* Mark the note half a lap ahead, so that it has been known as ended for a while when its turn comes. */
	note = &ring->notes[(ring->next + RING_NOTES / 2) % RING_NOTES];
	if (note->own != 0 && note->ended_before == 0 &&
		(note->own + PG_INT32_MAX < own || !TransactionIdIsInProgress((TransactionId) note->own)))
		note->ended_before = next_id();
	unlock_ring(ExclusiveLock);
}

static int
compare_ids(const void *left, const void *right)
{
	return pg_cmp_u64(*(const uint64 *) left, *(const uint64 *) right);
}

/* Returns how many of home's ids below "xmax" it has added. */
static int
add_unseen(Snapshot own, bool is_followers, uint64 xmax, uint64 *ids)
{
	Ring	   *ring = lock_ring(ShareLock);
	uint64		next = next_id();
	uint64		xmin = in_full(own->xmin, next);
	bool		is_known = in_full(own->xmax, next) > ring->forgotten;
	int			count = 0;

	/* A transaction that was prepared before this server began has no note. */
	for (uint32 i = 0; i < own->xcnt; i++)
		is_known &= in_full(own->xip[i], next) >= ring->made_before || BackendXidGetPid(own->xip[i]) != 0;
	/* Nor has one of an earlier leader, which a follower may not have replayed yet. */
	for (uint64 id = in_full(own->xmax, next); is_followers && is_known && id < ring->made_before; id++)
		is_known = !TransactionIdIsInProgress((TransactionId) id) && !TransactionIdDidCommit((TransactionId) id);
	for (int i = 0; i < RING_NOTES; i++)
	{
		Note	   *note = &ring->notes[i];

		if (note->own >= xmin && note->database == MyDatabaseId && note->at_home < xmax &&
			XidInMVCCSnapshot((TransactionId) note->own, own))
			ids[count++] = note->at_home;
	}
	unlock_ring(ShareLock);
	if (!is_known)
		shard_refuse(ERRCODE_T_R_SERIALIZATION_FAILURE,
					 errmsg("shard \"%s\" no longer knows which transactions this snapshot contains", NameStr(this_shard.name)),
					 errhint("Repeat the transaction."));
	return count;
}

/* "rest": the text of home's snapshot */
static char *
merged_text(Snapshot own, bool is_followers, char *rest)
{
	uint64	   *ids = palloc_array(uint64, RING_NOTES + strlen(rest));
	uint64		xmin = strtou64(rest, &rest, 10);
	uint64		xmax = strtou64(rest + (*rest != '\0'), &rest, 10);
	int			count = add_unseen(own, is_followers, xmax, ids);
	StringInfoData text;

	while (rest[0] != '\0' && rest[1] != '\0')
		ids[count++] = strtou64(rest + 1, &rest, 10);
	qsort(ids, count, sizeof(uint64), compare_ids);
	initStringInfo(&text);
	appendStringInfo(&text, UINT64_FORMAT ":" UINT64_FORMAT ":", count > 0 ? Min(xmin, ids[0]) : xmin, xmax);
	for (int i = 0; i < count; i++)
		appendStringInfo(&text, "%s" UINT64_FORMAT, i > 0 ? "," : "", ids[i]);
	pfree(ids);
	return text.data;
}

/* In recovery, a snapshot has all running transactions among its subtransactions. */
static char *
text_for_leader(Snapshot own)
{
	StringInfoData text;

	initStringInfo(&text);
	appendStringInfo(&text, "%u %u", own->xmin, own->xmax);
	for (int i = 0; i < own->subxcnt; i++)
		appendStringInfo(&text, " %u", own->subxip[i]);
	return text.data;
}

/* (a follower's snapshot as text_for_leader() writes it, home's snapshot), on the leader */
Datum
quorate_sql_add_unseen_ids(PG_FUNCTION_ARGS)
{
	char	   *rest = text_to_cstring(PG_GETARG_TEXT_PP(0));
	SnapshotData own = {.snapshot_type = SNAPSHOT_MVCC,.xip = palloc_array(TransactionId, strlen(rest))};

	shard_require_shard();
	own.xmin = strtou64(rest, &rest, 10);
	own.xmax = strtou64(rest, &rest, 10);
	while (*rest == ' ')
		own.xip[own.xcnt++] = strtou64(rest + 1, &rest, 10);
	PG_RETURN_TEXT_P(cstring_to_text(merged_text(&own, true, text_to_cstring(PG_GETARG_TEXT_PP(1)))));
}

/* Returns home's snapshot.  Home takes an id before it, and "next" becomes the number after that id, or 0. */
static char *
ask_with_next_id(uint64 *next)
{
	char	   *answer = shard_ask_for_number("snapshot", "0");
	char	   *rest = strchr(answer, ' ');

	*next = rest != NULL ? strtou64(rest, NULL, 10) : 0;
	if (rest != NULL)
		*rest = '\0';
	return answer;
}

static char *
text_on_leader(Snapshot own)
{
	uint64		mark = shard_mark_of(own->xmin);
	char	   *text = merged_text(own, false, mark != 0 ? shard_ask_for_number("snapshot", "") : ask_with_next_id(&mark));
	char	   *rest;
	uint64		xmin = strtou64(text, &rest, 10);

	if (mark != 0)
		shard_note_translations(mark, own->xmin, xmin, strtou64(rest + 1, NULL, 10));
	return text;
}

Datum
shard_homes_snapshot(void)
{
	Snapshot	own = GetActiveSnapshot();
	TimestampTz statement = IsolationUsesXactSnapshot() ? 0 : quorate_request_time();

	if (last.text == NULL || last.statement != statement || (statement != 0 && last.snapshot != own))
	{
		last.text = MemoryContextStrdup(TopTransactionContext, own->takenDuringRecovery ?
										shard_ask_for_number("follower", text_for_leader(own)) : text_on_leader(own));
		shard_note_read_elsewhere();
		last.statement = statement;
		last.snapshot = own;
	}
	return OidInputFunctionCall(F_PG_SNAPSHOT_IN, last.text, InvalidOid, -1);
}

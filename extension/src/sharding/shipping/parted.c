/*-------------------------------------------------------------------------
 *
 * parted.c
 *	  Let a linked row and its parent get their new key one after the other.
 *
 * A row and the row that it refers to must have equal keys (placement/links.c).  But an
 * application changes the key of a project in one statement, and those of its tasks
 * in the next.  So the rows that shipping has parted are remembered, and must be with
 * their parents again at the commit.  Until then, the planners don't rely on links.
 *
 * The transaction has locked each such row, so only its own updates can replace the
 * version that we remember.  Nothing is forgotten when a savepoint is rolled back,
 * because it does no harm to check a row that is in order.
 *
 * Runs in backends of a shard.  Locks: FOR KEY SHARE on the parents.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "common/hashfn.h"
#include "executor/tuptable.h"
#include "miscadmin.h"
#include "utils/datum.h"
#include "utils/guc.h"
#include "utils/hsearch.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

typedef struct LinkedRow
{
	Oid			table;
	RelFileNumber file;
	Oid			constraint;
	ItemPointerData place;
} LinkedRow;

/* In the memory of the transaction */
static List *parted = NIL;
ENDS_WITH_TRANSACTION(parted);

/* The rows that have named one parent while they were parted */
typedef struct NamedParent
{
	uint64		hash;			/* of hash_reference() */
	List	   *rows;
} NamedParent;

static HTAB *references = NULL;
ENDS_WITH_TRANSACTION(references);

void *
shard_copy_linked_row(void *row)
{
	return memcpy(palloc_object(LinkedRow), row, sizeof(LinkedRow));
}

void *
shard_linked_row(Relation table, Oid constraint, ItemPointer place)
{
	return shard_copy_linked_row(&(LinkedRow) {RelationGetRelid(table), table->rd_locator.relNumber, constraint, *place});
}

/* The gateway has said so with a request.  From then on it sends the transaction's statements one at a time. */
bool
shard_is_told_of_parted_rows(void)
{
	const char *without_ids = shard_has_shipped_rows() ? GetConfigOption(WITHOUT_IDS_NAME, true, false) : NULL;

	return without_ids != NULL && strcmp(without_ids, "on") == 0;
}

/* Only the shard of the children has them in its list.  The gateway tells the others. */
bool
shard_may_have_parted_rows(void)
{
	return parted != NIL || shard_is_told_of_parted_rows();
}

/* Of the foreign key, and of the row's values in it */
static uint64
hash_reference(Oid constraint, TupleTableSlot *row)
{
	ForeignKey *key = shard_read_foreign_key(constraint);
	uint64		hash = constraint;

	for (int i = 0; i < key->count; i++)
	{
		Form_pg_attribute column = TupleDescAttr(row->tts_tupleDescriptor, key->columns[i] - 1);
		bool		is_null;
		Datum		value = slot_getattr(row, key->columns[i], &is_null);

		hash = hash_combine64(hash, is_null ? 0 : datum_image_hash(value, column->attbyval, column->attlen));
	}
	return hash;
}

static void
note_reference(Relation table, Oid constraint, TupleTableSlot *row)
{
	HASHCTL		options = {.keysize = sizeof(uint64),.entrysize = sizeof(NamedParent),.hcxt = TopTransactionContext};
	NamedParent *reference;
	MemoryContext old;
	bool		is_known;

	if (references == NULL)
		references = hash_create("quorate parted references", 16, &options, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	reference = hash_search(references, &(uint64) {hash_reference(constraint, row)}, HASH_ENTER, &is_known);
	if (!is_known)
		reference->rows = NIL;
	old = MemoryContextSwitchTo(TopTransactionContext);
	reference->rows = lappend(reference->rows, shard_linked_row(table, constraint, &row->tts_tid));
	MemoryContextSwitchTo(old);
}

/*
 * Does a row that has been parted still name the same parent as this one?  Otherwise that parent may have been
 * deleted or rolled back since.  After a rewrite of the table we can't tell, and leave it to the commit.
 */
bool
shard_names_parted_parent(Relation table, Oid constraint, TupleTableSlot *row)
{
	NamedParent *reference = references != NULL ? hash_search(references, &(uint64) {hash_reference(constraint, row)}, HASH_FIND, NULL) : NULL;
	TupleTableSlot *latest;
	bool		names = false;

	if (reference == NULL)
		return false;
	latest = table_slot_create(table, NULL);
	for (int i = list_length(reference->rows) - 1; i >= 0 && !names; i--)
	{
		LinkedRow  *other = list_nth(reference->rows, i);

		CHECK_FOR_INTERRUPTS();
		names = other->file != table->rd_locator.relNumber ||
			(shard_fetch_latest(table, other->place, latest) && hash_reference(constraint, latest) == reference->hash);
	}
	ExecDropSingleTupleTableSlot(latest);
	return names;
}

/* Returns whether the row is parted.  With "queue", the other shards are then asked for its parent, as for any row of a key that is far by now. */
static bool
look_at_row(Relation table, Oid constraint, TupleTableSlot *row, QueueChild queue)
{
	bool		found = shard_is_parted(table, constraint, row);

	if (found)
		note_reference(table, constraint, row);
	if (queue != NULL && (shard_is_far(constraint) || (found && shard_may_become_far())))
		queue(constraint, row);
	return found;
}

static bool
has_parted_row(Relation table, Oid constraint, TupleTableSlot *slot, QueueChild queue)
{
	TableScanDesc scan = table_beginscan(table, SnapshotSelf, 0, NULL);
	bool		found = false;

	while ((queue != NULL || !found) && table_scan_getnextslot(scan, ForwardScanDirection, slot))
		found |= look_at_row(table, constraint, slot, queue);
	table_endscan(scan);
	return found;
}

/* If the table has been rewritten since, all of its rows count.  "rewritten" has the foreign keys for which they have passed. */
static bool
is_parted(LinkedRow *row, List **rewritten, QueueChild queue)
{
	Relation	table = list_member_oid(*rewritten, row->constraint) ? NULL : try_table_open(row->table, AccessShareLock);
	MemoryContext memory;
	MemoryContext old;
	TupleTableSlot *slot;
	bool		is_rewritten;
	bool		found;

	CHECK_FOR_INTERRUPTS();
	if (table == NULL)
		return false;
	is_rewritten = table->rd_locator.relNumber != row->file;
	if (is_rewritten)
		*rewritten = lappend_oid(*rewritten, row->constraint);
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate parted row", ALLOCSET_SMALL_SIZES);
	old = MemoryContextSwitchTo(memory);
	slot = table_slot_create(table, NULL);
	found = is_rewritten ? has_parted_row(table, row->constraint, slot, queue) :
		shard_fetch_latest(table, row->place, slot) && look_at_row(table, row->constraint, slot, queue);
	ExecDropSingleTupleTableSlot(slot);
	table_close(table, NoLock);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
	return found;
}

pg_noreturn static void
refuse_parted(LinkedRow *row)
{
	Form_pg_constraint key = shard_declared_key(row->constraint);
	Relation	table = table_open(row->table, AccessShareLock);

	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("a change of a key violates foreign key constraint \"%s\" on table \"%s\"", NameStr(key->conname), RelationGetRelationName(table)),
			 errdetail("A row of \"%s\" would have another key than the row of \"%s\" that it refers to.",
					   RelationGetRelationName(table), get_rel_name(key->confrelid)),
			 errhint("In a sharded database, these rows must have equal keys. Change both in the same transaction."),
			 errtableconstraint(table, NameStr(key->conname))));
}

/* Before a commit: raises an error if a row is still on another shard than its parent. */
void
shard_check_parted_rows(QueueChild queue)
{
	List	   *rows = parted;
	List	   *rewritten = NIL;

	parted = NIL;
	if (likely(rows == NIL))
		return;
	PushActiveSnapshot(GetTransactionSnapshot());
	foreach_ptr(LinkedRow, row, rows)
	{
		/* Outside of a block, queuing has the statement repeated in one. */
		if (is_parted(row, &rewritten, IsTransactionBlock() ? NULL : queue))
			refuse_parted(row);
	}
	PopActiveSnapshot();
}

/* "rows" have arrived here, or their parents have left.  The ordinary triggers look after those that are with their parents now. */
void
shard_remember_parted_rows(List *rows)
{
	List	   *rewritten = NIL;
	int			before = list_length(parted);

	if (rows == NIL)
		return;
	PushActiveSnapshot(GetTransactionSnapshot());
	foreach_ptr(LinkedRow, row, rows)
	{
		MemoryContext old;

		if (!is_parted(row, &rewritten, false))
			continue;
		old = MemoryContextSwitchTo(TopTransactionContext);
		parted = lappend(parted, shard_copy_linked_row(row));
		MemoryContextSwitchTo(old);
	}
	PopActiveSnapshot();
	if (list_length(parted) == before)
		return;
	shard_report("apart");
	shard_announce_far_later();
}

/* The commit is about to begin.  The foreign keys of the rows that are still parted become far. */
void
shard_queue_parted_rows(QueueChild queue)
{
	List	   *rewritten = NIL;

	if (parted == NIL)
		return;
	PushActiveSnapshot(GetTransactionSnapshot());
	foreach_ptr(LinkedRow, row, parted)
		(void) is_parted(row, &rewritten, queue);
	PopActiveSnapshot();
}

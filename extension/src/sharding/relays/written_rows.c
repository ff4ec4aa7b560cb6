/*-------------------------------------------------------------------------
 *
 * written_rows.c
 *	  Find out where a write has stored each of its rows.
 *
 * PostgreSQL has no hook for a written row, and we can't add a trigger to a table
 * that COPY opens, or to a partition that is opened for its first row.  But until
 * the write fetches its next row, the last one is still in one of its slots.
 *
 * For a plan, the caller steps in before the node that gives the write its rows.
 * For COPY, guards/copied_rows.c does the same.
 *
 * A bulk load has any number of rows, so we keep one entry for each block.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "commands/copyfrom_internal.h"
#include "port/pg_bitutils.h"
#include "utils/memutils.h"

#include "sharding/relays/relays.h"

HTAB *
shard_new_written_rows(MemoryContext memory)
{
	return hash_create("quorate written rows", 64,
					   &(HASHCTL) {.keysize = offsetof(WrittenBlock, count),.entrysize = sizeof(WrittenBlock),.hcxt = memory},
					   HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
}

static bool
find_in_block(const WrittenBlock *block, OffsetNumber offset, int64 *number)
{
	for (int i = block->count - 1; i >= 0; i--)
	{
		const WrittenRun *run = &block->runs[i];

		if (offset >= run->offset && offset < run->offset + run->count)
		{
			*number = run->number + (offset - run->offset);
			return true;
		}
	}
	return false;
}

/* Returns false if the write hasn't stored that row. */
bool
shard_find_written_row(HTAB *rows, Oid table, ItemPointer place, int64 *number)
{
	WrittenBlock key = {table, ItemPointerGetBlockNumber(place)};
	WrittenBlock *block = hash_search(rows, &key, HASH_FIND, NULL);

	return block != NULL && find_in_block(block, ItemPointerGetOffsetNumber(place), number);
}

/* A slot that the last row hasn't used still has an earlier row, which keeps its number.  Returns false for that. */
static bool
remember_slot(HTAB *rows, TupleTableSlot *slot, int64 number)
{
	WrittenBlock key;
	WrittenBlock *block;
	WrittenRun *last;
	OffsetNumber offset;
	int64		known_number;
	bool		is_known;

	if (slot == NULL || !ItemPointerIsValid(&slot->tts_tid))
		return false;
	key = (WrittenBlock) {slot->tts_tableOid, ItemPointerGetBlockNumber(&slot->tts_tid)};
	offset = ItemPointerGetOffsetNumber(&slot->tts_tid);
	block = hash_search(rows, &key, HASH_ENTER, &is_known);
	if (!is_known)
	{
		block->count = 0;
		block->runs = MemoryContextAlloc(GetMemoryChunkContext(rows), sizeof(WrittenRun));
	}
	if (find_in_block(block, offset, &known_number))
		return false;
	last = block->count > 0 ? &block->runs[block->count - 1] : NULL;
	if (last != NULL && offset == last->offset + last->count && number == last->number + last->count)
		last->count++;
	else
	{
		block->runs = repalloc_array(block->runs, WrittenRun, pg_nextpower2_32(block->count + 1));
		block->runs[block->count++] = (WrittenRun) {offset, 1, number};
	}
	return true;
}

static bool
remember_slots(HTAB *rows, List *tables, int64 number)
{
	bool		found = false;

	foreach_ptr(ResultRelInfo, table, tables)
	{
		found |= remember_slot(rows, table->ri_newTupleSlot, number);
		found |= remember_slot(rows, table->ri_oldTupleSlot, number);
		found |= remember_slot(rows, table->ri_PartitionTupleSlot, number);
		found |= remember_slot(rows, table->ri_onConflict != NULL ? table->ri_onConflict->oc_ProjSlot : NULL, number);
	}
	return found;
}

/*
 * Adds the row that was just written.  Which slot has it depends on the action and the
 * partition.  An INSERT may have stored the very slot that its source has "given" it.
 * Returns false if the row was skipped.
 */
bool
shard_remember_written_row(HTAB *rows, ModifyTableState *write, TupleTableSlot *given, int64 number)
{
	bool		found = remember_slot(rows, write->operation == CMD_INSERT ? given : NULL, number);

	found |= remember_slots(rows, write->ps.state->es_opened_result_relations, number);
	found |= remember_slots(rows, write->ps.state->es_tuple_routing_result_relations, number);
	return remember_slot(rows, write->mt_root_tuple_slot, number) || found;
}

/* The innermost COPY that is reading its rows, or NULL.  Its AFTER triggers fire when it has read all of them. */
CopyFromState
shard_reading_copy(void)
{
	for (ErrorContextCallback *each = error_context_stack; each != NULL; each = each->previous)
	{
		if (each->callback == CopyFromErrorCallback)
			return each->arg;
	}
	return NULL;
}

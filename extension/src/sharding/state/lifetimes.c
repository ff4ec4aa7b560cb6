/*-------------------------------------------------------------------------
 *
 * lifetimes.c
 *	  Variables that end with the transaction, or belong to the running statement.
 *
 * The macros of state.h tell this file where such variables are.  They stay plain
 * variables of their own files.  So using one costs nothing and can't fail, also
 * during an abort or outside of a transaction, when there is no memory to hold it.
 *
 * A backend that waits for a call serves requests in the middle of its statement
 * (calls/serve.c).  Each of them runs in a frame: pushing it puts the variables
 * of the interrupted statement aside, and popping it brings them back.
 *
 * Runs in any backend.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "utils/resowner.h"

#include "sharding/state/state.h"

/* Their order is arbitrary, so nothing may depend on it. */
static Variable *variables[LIFETIME_COUNT];
static size_t frame_bytes = 0;

#define foreach_variable(each, lifetime) \
	for (Variable *each = variables[lifetime]; each != NULL; each = each->next)

/* Use the macros of state.h.  They call this before _PG_init(), so it must not use the server. */
void
shard_declare_variable(Lifetime lifetime, Variable *variable)
{
	variable->next = variables[lifetime];
	variables[lifetime] = variable;
	if (lifetime == LIFETIME_FRAME || lifetime == LIFETIME_INHERITED)
		frame_bytes += variable->size;
}

/* Zeroes the variables of the transaction that has ended.  It frees nothing, and can't fail. */
void
shard_clear_transaction_state(void)
{
	foreach_variable(each, LIFETIME_TRANSACTION)
		memset(each->address, 0, each->size);
	foreach_variable(each, LIFETIME_QUEUE)
		*(List **) each->address = NIL;
}

/* Removes the items of a subtransaction that is rolled back.  Those inside it have higher ids. */
void
shard_shorten_queues(SubTransactionId ending)
{
	foreach_variable(each, LIFETIME_QUEUE)
	{
		List	  **queue = each->address;

		while (*queue != NIL && *(SubTransactionId *) ((char *) llast(*queue) + each->made_in_offset) >= ending)
		{
			if (each->release != NULL)
				each->release(llast(*queue));
			*queue = list_delete_last(*queue);
		}
	}
}

/* Releases what this owner has, as an abort would, and deletes it.  tuplestore_end() would repeat a write that has failed. */
void
shard_drop_owner(ResourceOwner owner)
{
	ResourceOwnerRelease(owner, RESOURCE_RELEASE_BEFORE_LOCKS, false, false);
	ResourceOwnerRelease(owner, RESOURCE_RELEASE_LOCKS, false, false);
	ResourceOwnerRelease(owner, RESOURCE_RELEASE_AFTER_LOCKS, false, false);
	ResourceOwnerDelete(owner);
}

/* Begins a statement inside another.  The frame is in the current memory context, and must be popped also after an error. */
Frame *
shard_push_frame(void)
{
	Frame	   *frame = palloc(frame_bytes);
	char	   *value = (char *) frame;

	for (Lifetime lifetime = LIFETIME_FRAME; lifetime <= LIFETIME_INHERITED; lifetime++)
	{
		foreach_variable(each, lifetime)
		{
			memcpy(value, each->address, each->size);
			value += each->size;
			if (lifetime == LIFETIME_FRAME)
				memset(each->address, 0, each->size);
		}
	}
	return frame;
}

/* Returns to the statement that this frame has interrupted.  It can't fail. */
void
shard_pop_frame(Frame *frame)
{
	char	   *value = (char *) frame;

	for (Lifetime lifetime = LIFETIME_FRAME; lifetime <= LIFETIME_INHERITED; lifetime++)
	{
		foreach_variable(each, lifetime)
		{
			memcpy(each->address, value, each->size);
			value += each->size;
		}
	}
}

/* Use append_copy(). */
List *
shard_append_copy(MemoryContext memory, List *list, const void *item, size_t size)
{
	MemoryContext old = MemoryContextSwitchTo(memory);

	list = lappend(list, memcpy(palloc(size), item, size));
	MemoryContextSwitchTo(old);
	return list;
}

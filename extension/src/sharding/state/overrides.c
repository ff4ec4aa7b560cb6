/*-------------------------------------------------------------------------
 *
 * overrides.c
 *	  Give a variable another value while one of PostgreSQL's hooks runs.
 *
 * Many stages note something for the code that runs inside a statement, such as
 * whose triggers are firing.  The old value must come back afterwards, also after
 * an error.  The old values are on one stack, so that hooks.c can restore them
 * all without knowing the variables, and no stage has to wrap the later ones.
 *
 * Runs in any backend.  Locks: none.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "utils/memutils.h"

#include "sharding/state/state.h"

typedef struct Override
{
	void	   *variable;
	size_t		size;
	char		old_value[OVERRIDE_MAX_BYTES];
} Override;

/* In TopMemoryContext, because a procedure commits inside a hook */
static Override *overrides = NULL;
static int	count = 0;
static int	capacity = 0;

/* Use override_variable().  The variable must outlast the running hook. */
void
shard_save_variable(void *variable, size_t size)
{
	if (unlikely(count == capacity))
	{
		Size		bytes = (capacity * 2 + 16) * sizeof(Override);

		overrides = overrides == NULL ? MemoryContextAlloc(TopMemoryContext, bytes) : repalloc(overrides, bytes);
		capacity = bytes / sizeof(Override);
	}
	overrides[count].variable = variable;
	overrides[count].size = size;
	memcpy(overrides[count].old_value, variable, size);
	count++;
}

/* Use restore_variable(). */
void
shard_restore_variable(void *variable)
{
	if (count == 0 || overrides[count - 1].variable != variable)
		elog(ERROR, "the overrides of variables do not nest");
	shard_undo_overrides(count - 1);
}

/* Returns the number with which shard_undo_overrides() undoes all later overrides. */
int
shard_count_overrides(void)
{
	return count;
}

/* Restores the variables, the latest first, until so many overrides remain.  It can't fail. */
void
shard_undo_overrides(int remaining)
{
	while (count > remaining)
	{
		count--;
		memcpy(overrides[count].variable, overrides[count].old_value, overrides[count].size);
	}
}

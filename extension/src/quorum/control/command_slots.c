/*-------------------------------------------------------------------------
 *
 * command_slots.c
 *	  Command of the control socket: dropSlots.
 *
 * After a recovery that loses commits, the consumer of a logical slot may have
 * read beyond the end of the remaining log.  It would ask for what follows its
 * position, and skip new commits silently.  So each remaining node drops its
 * slots while it is fenced, before any of them leads.  SQL can't do that: it
 * refuses to drop the copy of a failover slot in recovery.
 *
 * Runs in the control worker; takes the locks of slots.
 *
 *-------------------------------------------------------------------------
 */
#include "quorum/control/operation.h"

#include <signal.h>

#include "replication/slot.h"

#include "quorum/quorum.h"

/*
 * A temporary slot ends with its session.  That has read only what this node
 * has applied, which no recovery with this node loses.
 */
static bool
find_logical_slot(ReplicationSlotPersistentData *data, pid_t *user)
{
	bool		found = false;

	LWLockAcquire(ReplicationSlotControlLock, LW_SHARED);
	for (int i = 0; i < max_replication_slots && !found; i++)
	{
		ReplicationSlot *slot = &ReplicationSlotCtl->replication_slots[i];

		if (!slot->in_use)
			continue;
		SpinLockAcquire(&slot->mutex);
		*data = slot->data;
		*user = slot->active_pid;
		SpinLockRelease(&slot->mutex);
		found = data->database != InvalidOid && data->persistency == RS_PERSISTENT;
	}
	LWLockRelease(ReplicationSlotControlLock);
	return found;
}

bool
step_drop_slots(Operation *op)
{
	ReplicationSlotPersistentData data;
	pid_t		user;

	while (find_logical_slot(&data, &user))
	{
		if (user != 0)
		{
			/* The copier of slots lets go by itself. */
			if (!data.synced)
				(void) kill(user, SIGTERM);
			return false;
		}
		acquire_slot(NameStr(data.name));
		ReplicationSlotDropAcquired();
		ereport(WARNING,
				(errmsg("dropped logical replication slot \"%s\"", NameStr(data.name)),
				 errdetail("The cluster goes on without commits that its consumer may have read.")));
	}
	respond_ok(op->client, op->id, "");
	return true;
}

void
execute_drop_slots(Request *request)
{
	uint32		term = term_field(request->json);
	uint64		timeout = number_field_or(request->json, "timeoutMs", 1, MAX_TIMEOUT_MS, 0);

	start_operation(request, OP_DROP_SLOTS, term, timeout);
}

/*-------------------------------------------------------------------------
 *
 * statement_end.c
 *	  Send the gateway what the client's statement has left for it.
 *
 * Several features keep their reports until then, because an EXCEPTION block may still
 * undo them.  A call carries the relays and errands earlier (call.c).
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/*
 * Sends the errands if "text" is the client's statement.  It is called when a
 * query has ended, or has returned the rows that were asked for.
 */
void
shard_send_errands(const char *text)
{
	bool		has_written = shard_everywhere && shard_writes_copies();

	if (shard_has_last_values() && shard_is_clients_text(text))
		shard_finish_last_values();
	if (likely(!shard_has_errands() && !has_written && !shard_has_relays()) || !shard_is_clients_text(text))
		return;
	if (has_written)
		shard_tell_changes();
	shard_send_relays();
	shard_flush_errands();
}

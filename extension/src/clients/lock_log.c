/*-------------------------------------------------------------------------
 *
 * lock_log.c
 *	  Log each wait for a lock once.
 *
 * With log_lock_waits, the core logs "still waiting" whenever the waiting
 * process wakes up, and client_connection_check_interval wakes it every two
 * seconds.  Each entry has the statement and the whole queue, so a pile-up
 * would push everything else out of the log.  The message is recognized by
 * its untranslated text, and the wait by the time at which it began.
 *
 * No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "storage/proc.h"

#include "clients/clients.h"

static emit_log_hook_type next_emit_log = NULL;
static uint64 logged_wait_start = 0;

static void
drop_repeated_wait(ErrorData *edata)
{
	if (edata->elevel == LOG && MyProc != NULL && edata->message_id != NULL &&
		strcmp(edata->message_id, "process %d still waiting for %s on %s after %ld.%03d ms") == 0)
	{
		uint64		wait_start = pg_atomic_read_u64(&MyProc->waitStart);

		if (wait_start != 0 && wait_start == logged_wait_start)
			edata->output_to_server = false;
		logged_wait_start = wait_start;
	}
	if (next_emit_log)
		next_emit_log(edata);
}

void
quorate_install_lock_log(void)
{
	next_emit_log = emit_log_hook;
	emit_log_hook = drop_repeated_wait;
}

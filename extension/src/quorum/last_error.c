/*-------------------------------------------------------------------------
 *
 * last_error.c
 *	  The latest error of the processes that an election needs.
 *
 * A coordinator only sees that a step of an election didn't finish.  The reason
 * is in the log of some node: its startup process can't replay, or its
 * walreceiver was refused, in which case the message quotes the other server.
 * The status has that message for a while, so that it reaches the operator,
 * also if nobody has foreseen it.
 *
 * Processes: the startup process and the walreceiver write, the control worker
 * reads.  Lock: quorate_shared->last_error_mutex.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "miscadmin.h"
#include "storage/spin.h"
#include "utils/json.h"

#include "quorum/quorum.h"

/* Elections are repeated more often than this, so an older message is about something else. */
#define LAST_ERROR_KEPT		(60 * UINT64CONST(1000000))

static emit_log_hook_type next_emit_log = NULL;

static void
note_error(ErrorData *edata)
{
	LastError	error;

	if (next_emit_log)
		next_emit_log(edata);

	/* Each fence ends the walreceiver with this code. */
	if (!(AmStartupProcess() || AmWalReceiverProcess()) || quorate_shared == NULL ||
		edata->elevel < ERROR || edata->message == NULL || edata->sqlerrcode == ERRCODE_ADMIN_SHUTDOWN)
		return;
	error.at = QuorumClock();
	snprintf(error.text, sizeof(error.text), "%s%s%s%s%s", edata->message,
			 edata->detail ? " DETAIL: " : "", edata->detail ? edata->detail : "",
			 edata->hint ? " HINT: " : "", edata->hint ? edata->hint : "");
	SpinLockAcquire(&quorate_shared->last_error_mutex);
	quorate_shared->last_error = error;
	SpinLockRelease(&quorate_shared->last_error_mutex);
}

void
quorate_install_last_error(void)
{
	next_emit_log = emit_log_hook;
	emit_log_hook = note_error;
}

/* ,"lastError":"could not connect to the primary server: ..." or nothing */
void
quorate_json_last_error(StringInfo buf)
{
	LastError	error;

	SpinLockAcquire(&quorate_shared->last_error_mutex);
	error = quorate_shared->last_error;
	SpinLockRelease(&quorate_shared->last_error_mutex);
	if (error.at == 0 || error.at + LAST_ERROR_KEPT < QuorumClock())
		return;
	appendStringInfoString(buf, ",\"lastError\":");
	escape_json(buf, error.text);
}

/*-------------------------------------------------------------------------
 *
 * log_context.c
 *	  Even a terse log says that a message came from within a function.
 *
 * A function can imitate any message of the server, with values from rows in
 * it.  The support bundle tells such a message by its CONTEXT, but
 * log_error_verbosity = terse suppresses that, and a parallel or autovacuum
 * worker's line then looks like one of the checkpointer.  So in a terse log
 * the message gets a fixed context.  Its real context, its detail and its
 * hint stay hidden, because the operator has asked for that.
 *
 * Runs in any process that calls functions.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "clients/clients.h"

static emit_log_hook_type next_emit_log = NULL;

/* The core has no way to change the verbosity for one message, so we write the message, and the core then doesn't. */
static void
log_with_context(ErrorData *edata)
{
	ErrorData	whole = *edata;
	emit_log_hook_type hook = emit_log_hook;

	edata->detail = edata->detail_log = edata->hint = edata->internalquery = edata->backtrace = NULL;
	edata->context = "a function was running";
	edata->output_to_client = false;
	emit_log_hook = NULL;
	Log_error_verbosity = PGERROR_DEFAULT;
	EmitErrorReport();
	Log_error_verbosity = PGERROR_TERSE;
	emit_log_hook = hook;
	*edata = whole;
	edata->output_to_server = false;
}

static void
mark_functions_message(ErrorData *edata)
{
	if (next_emit_log)
		next_emit_log(edata);
	/* Procedural languages name themselves in a context, as in "PL/pgSQL function". */
	if (Log_error_verbosity == PGERROR_TERSE && edata->output_to_server && edata->context != NULL &&
		strstr(edata->context, "PL/") != NULL)
		log_with_context(edata);
}

/* It must be installed before our other hooks, which call it after they have changed or dropped a message. */
void
quorate_install_log_context(void)
{
	next_emit_log = emit_log_hook;
	emit_log_hook = mark_functions_message;
}

/*-------------------------------------------------------------------------
 *
 * outcome.c
 *	  Say what is left of a request whose session is ended from outside.
 *
 * Whoever made the request may want to make it again elsewhere, and may do so
 * only if nothing of it was committed.  The SQLSTATE doesn't say that: a
 * procedure commits on its way, and so do some utility statements and several
 * statements in one message.  So errors of these kinds carry a condition
 * (gateway_protocol.h), and a DETAIL that ends with one of two sentences, which
 * are never translated:
 *
 *	Nothing of the request was committed.
 *	Part of the request was committed.
 *
 * They are 57P01 (the session is terminated), and whatever ends the wait of a
 * transaction that is held by quorum/quiesce.c.  An error without either sentence
 * leaves the question open.  A request is one message of the protocol: of those
 * before it, up to the last Sync, the client has the answers.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"

#include "clients/clients.h"

/* The transaction that is being held, see quorum/quiesce.c */
LocalTransactionId quorate_held = InvalidLocalTransactionId;

/* When the request began that has committed something last */
static TimestampTz committed_in = 0;

static emit_log_hook_type next_emit_log = NULL;

static void
note_commit(XactEvent event, void *arg)
{
	if (event == XACT_EVENT_COMMIT || event == XACT_EVENT_PREPARE)
		committed_in = quorate_request_time();
}

/* These end somebody else's transaction before their own. */
void
quorate_note_utility_done(Node *statement)
{
	if (IsA(statement, TransactionStmt) &&
		(castNode(TransactionStmt, statement)->kind == TRANS_STMT_COMMIT_PREPARED ||
		 castNode(TransactionStmt, statement)->kind == TRANS_STMT_ROLLBACK_PREPARED))
		committed_in = quorate_request_time();
}

bool
quorate_request_has_committed(void)
{
	return committed_in == quorate_request_time();
}

static void
tell_outcome(ErrorData *error)
{
	if (error->elevel >= ERROR && AmRegularBackendProcess() &&
		debug_query_string != NULL &&
		(error->sqlerrcode == ERRCODE_ADMIN_SHUTDOWN ||
		 (quorate_held != InvalidLocalTransactionId &&
		  quorate_held == MyProc->vxid.lxid)))
	{
		bool		has_committed = quorate_request_has_committed();
		const char *outcome = has_committed ? DETAIL_PARTLY_COMMITTED : DETAIL_NOTHING_COMMITTED;

		if (error->datatype_name == NULL)
			error->datatype_name = pstrdup(has_committed ? CONDITION_PARTLY_COMMITTED : CONDITION_NOTHING_COMMITTED);
		error->detail = error->detail == NULL ? pstrdup(outcome) :
			psprintf("%s %s", error->detail, outcome);
	}
	if (next_emit_log)
		next_emit_log(error);
}

void
quorate_install_outcome(void)
{
	RegisterXactCallback(note_commit, NULL);
	next_emit_log = emit_log_hook;
	emit_log_hook = tell_outcome;
}

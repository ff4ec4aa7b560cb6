/*-------------------------------------------------------------------------
 *
 * receipts.c
 *	  Put a request's answer into the log, in front of its commit record.
 *
 * A gateway whose connection is lost asks the leader for these receipts
 * (lost_requests.c), and can so give its client the answer that didn't come.
 * Every commit of such a connection has one, so a request without a receipt in
 * the final log has committed nothing.
 *
 * A receipt must belong to a transaction of its request, so these are all the
 * transactions that a backend begins by itself:
 *
 *	- Login triggers run before the connection has its number.
 *	- Those that catch up with invalidations or read notifications get no ID.
 *	- Procedures, VACUUM and the like begin theirs within the request.
 *	- The one that drops temporary tables at the exit commits after the request's
 *	  own has been aborted.  So an exiting process writes no receipt.
 *
 * A connection asks for this with quorate_own.receipts=on, and is told a random
 * number and a key at the end of its login.  The answer is encrypted with that
 * key, because a statement may return what no table stores, such as the clear
 * text of a new password.  Only the gateway and this process ever have the key.
 *
 * Before it is encrypted, the answer has these fields, in network byte order:
 *
 *	uint32	the bytes that the answer has so far
 *	uint16	the statements whose end it has reported so far
 *	byte	the status for ReadyForQuery, or 0 if the statement or the query
 *			continues after this commit
 *	byte	flags: 1 if the request may leave something in the session, and
 *			2 if the commit ends a simple query
 *	string	the tag that is sent after the commit, or an empty one
 *	rest	the last bytes of the answer so far: all that may not have been sent
 *
 * Runs in client backends.  No locks: only its owner writes an entry of the
 * list of connections.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <openssl/evp.h>

#include "access/xact.h"
#include "access/xlog.h"
#include "access/xloginsert.h"
#include "catalog/pg_control.h"
#include "executor/executor.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/guc.h"

#include "clients/clients.h"
#include "clients/receipts.h"
#include "sharding/catalog/catalog.h"

#define TICKET_PARAMETER	"quorate_own.ticket"
#define KEY_LENGTH			32
#define HEAD_LENGTH			8
#define STATUS_IDLE			'I'
#define STATUS_IN_BLOCK		'T'
#define STATUS_CONTINUES	0
#define MAY_LEAVE_STATE		1
#define ENDS_QUERY			2

/* PQ_SEND_BUFFER_SIZE of pqcomm.c.  Earlier bytes have been handed to the kernel. */
#define TAIL_LENGTH			8192

/* The answer to the present request */
static struct
{
	uint32		length;
	uint16		ends;

	/* A statement has run, and its CommandComplete is still to be sent. */
	QueryCompletion completion;
	char		status;
	bool		is_of_query;

	/* It also covers the request's transactions that wrote nothing, and so have no receipt. */
	bool		may_leave_state;

	/* It has twice the room, so that the tail is seldom moved. */
	size_t		kept;
	char		bytes[2 * TAIL_LENGTH];
}			answer;

static bool wants_receipts = false;
static bool may_notify = false;
static bool ends_prepared = false;
static Receipt next_receipt;
static EVP_CIPHER_CTX *cipher = NULL;

/* For each backend, the number of its connection, or 0 */
static pg_atomic_uint64 *connections = NULL;

static const PQcommMethods *socket_methods = NULL;
static PQcommMethods keeping_methods;
static ExecutorRun_hook_type next_ExecutorRun = NULL;
static ProcessUtility_hook_type next_ProcessUtility = NULL;

#define writes_receipts()	(next_receipt.connection != 0 && !proc_exit_inprogress)

/*
 * The connection
 */

Size
quorate_receipts_size(void)
{
	return mul_size(MaxBackends, sizeof(pg_atomic_uint64));
}

void
quorate_attach_receipts(void)
{
	bool		found;

	connections = ShmemInitStruct("quorate receipts", quorate_receipts_size(), &found);
	for (int i = 0; !found && i < MaxBackends; i++)
		pg_atomic_init_u64(&connections[i], 0);
}

/* Returns the number of this process's connection, or 0 if it writes no receipts. */
uint64
quorate_own_connection(void)
{
	return next_receipt.connection;
}

/* Returns the id of the process that may still commit for this connection, or 0 if this server has none. */
int
quorate_process_of_connection(uint64 connection)
{
	for (int i = 0; i < MaxBackends; i++)
	{
		int			pid = *(volatile int *) &GetPGProcByNumber(i)->pid;

		/* The entry may belong to a process that has begun since its id was read. */
		if (pg_atomic_read_membarrier_u64(&connections[i]) == connection)
			return pid != 0 ? pid : GetPGProcByNumber(i)->pid;
	}
	return 0;
}

static void
end_connection(int code, Datum arg)
{
	next_receipt.connection = 0;
	pg_atomic_write_membarrier_u64(&connections[MyProcNumber], 0);
}

/* Tells the gateway "CLUSTER POSITION CONNECTION KEY".  Without that, it knows that there are no receipts. */
static void
begin_connection(void)
{
	unsigned char key[KEY_LENGTH];
	char		ticket[sizeof(TICKET_PARAMETER) + 3 * (MAXINT8LEN + 1) + 2 * KEY_LENGTH + 1] = TICKET_PARAMETER;
	char	   *end = ticket + sizeof(TICKET_PARAMETER);
	uint64		connection;

	if (RecoveryInProgress() || !pg_strong_random(&connection, sizeof(connection)) || connection == 0 ||
		!pg_strong_random(key, sizeof(key)) || (cipher = EVP_CIPHER_CTX_new()) == NULL ||
		EVP_EncryptInit_ex(cipher, EVP_aes_256_ctr(), NULL, key, NULL) != 1)
		return;
	before_shmem_exit(end_connection, 0);
	next_receipt.connection = connection;
	pg_atomic_write_membarrier_u64(&connections[MyProcNumber], connection);

	end += sprintf(end, UINT64_FORMAT " " UINT64_FORMAT " " UINT64_FORMAT " ",
				   GetSystemIdentifier(), quorate_visible_here(), connection);
	end += hex_encode((char *) key, sizeof(key), end);
	*end++ = '\0';
	socket_methods->putmessage(PqMsg_ParameterStatus, ticket, end - ticket);
}

/*
 * The answer
 */

static inline void
keep(const char *bytes, size_t length)
{
	answer.length += length;
	if (length >= TAIL_LENGTH)
	{
		bytes += length - TAIL_LENGTH;
		length = TAIL_LENGTH;
		answer.kept = 0;
	}
	else if (answer.kept + length > sizeof(answer.bytes))
	{
		memmove(answer.bytes, answer.bytes + answer.kept - TAIL_LENGTH, TAIL_LENGTH);
		answer.kept = TAIL_LENGTH;
	}
	if (length > 0)
		memcpy(answer.bytes + answer.kept, bytes, length);
	answer.kept += length;
}

static int
keep_message(char type, const char *bytes, size_t length)
{
	char		header[5] = {type};
	uint32		with_itself = pg_hton32(length + 4);

	if (type == PqMsg_ReadyForQuery)
	{
		static bool is_logged_in = false;

		if (is_logged_in)
			next_receipt.request++;
		else
			begin_connection();
		is_logged_in = true;
		quorate_note_channels();
		answer.length = answer.ends = answer.kept = 0;
		answer.may_leave_state = false;
		answer.completion.commandTag = CMDTAG_UNKNOWN;
	}
	else
	{
		memcpy(header + 1, &with_itself, sizeof(with_itself));
		keep(header, sizeof(header));
		keep(bytes, length);
		if (type == PqMsg_CommandComplete || type == PqMsg_PortalSuspended)
		{
			answer.ends++;
			answer.completion.commandTag = CMDTAG_UNKNOWN;
		}
	}
	return socket_methods->putmessage(type, bytes, length);
}

/* A shard that serves a call collects that answer by itself, with other methods. */
static inline bool
answers_gateway(void)
{
	return writes_receipts() && PqCommMethods == &keeping_methods && ActivePortal != NULL;
}

/*
 * A simple query commits before it sends its last tag, so we work that tag out as PortalRun() does.  Its portal is
 * unnamed and invisible.  Statements in functions and triggers run under the same portal, but aren't in its list.
 */
static void
note_run(RUN_PARAMETERS)
{
	PlannedStmt *plan = query->plannedstmt;

	(next_ExecutorRun ? next_ExecutorRun : standard_ExecutorRun) (RUN_ARGUMENTS);
	if (!answers_gateway() || ActivePortal->name[0] != '\0' || !list_member_ptr(ActivePortal->stmts, plan))
		return;
	if (plan->canSetTag || answer.completion.commandTag == CMDTAG_UNKNOWN)
	{
		SetQueryCompletion(&answer.completion, ActivePortal->commandTag, plan->canSetTag ? query->estate->es_processed : 0);
		answer.status = STATUS_IDLE;
		answer.is_of_query = !ActivePortal->visible;
	}
}

/* Only spaces, semicolons and comments follow it. */
static bool
is_last_statement(PlannedStmt *plan, const char *text)
{
	int			depth = 0;

	if (plan->stmt_len <= 0 || plan->stmt_location < 0)
		return true;
	for (text += plan->stmt_location + plan->stmt_len; *text != '\0';)
	{
		if (strncmp(text, "/*", 2) == 0 || (depth > 0 && strncmp(text, "*/", 2) == 0))
		{
			depth += *text == '/' ? 1 : -1;
			text += 2;
		}
		else if (depth == 0 && strncmp(text, "--", 2) == 0)
			text += strcspn(text, "\r\n");
		else if (depth > 0 || strchr("; \t\r\n\f\v", *text) != NULL)
			text++;
		else
			return false;
	}
	return true;
}

/*
 * The receipt
 */

static void
write_receipt(char status, PreparedEnd *prepared)
{
	static char text[HEAD_LENGTH + COMPLETION_TAG_BUFSIZE + TAIL_LENGTH];
	uint32		length = pg_hton32(answer.length);
	uint16		ends = pg_hton16(answer.ends);
	uint32		counter[4] = {pg_hton32(next_receipt.request), pg_hton32(next_receipt.serial)};
	size_t		tail = status == STATUS_CONTINUES ? 0 : Min(answer.kept, TAIL_LENGTH);
	bool		has_written = XactLastRecEnd != InvalidXLogRecPtr;
	int			size = HEAD_LENGTH;

	memcpy(text, &length, sizeof(length));
	memcpy(text + 4, &ends, sizeof(ends));
	text[6] = status;
	text[7] = answer.may_leave_state || quorate_may_leave_state() ? MAY_LEAVE_STATE : 0;
	if (answer.completion.commandTag != CMDTAG_UNKNOWN)
	{
		text[7] |= answer.is_of_query ? ENDS_QUERY : 0;
		size += BuildQueryCompletionString(text + size, &answer.completion, false);
	}
	text[size++] = '\0';
	memcpy(text + size, answer.bytes + answer.kept - tail, tail);
	size += tail;
	if (EVP_EncryptInit_ex(cipher, NULL, NULL, NULL, (unsigned char *) counter) != 1 ||
		EVP_EncryptUpdate(cipher, (unsigned char *) text, &size, (unsigned char *) text, size) != 1)
		elog(ERROR, "could not encrypt the receipt of this transaction");

	XLogBeginInsert();
	XLogRegisterData(prepared != NULL ? PREPARED_MARK : RECEIPT_MARK, RECEIPT_MARK_LENGTH);
	XLogRegisterData(&next_receipt, sizeof(next_receipt));
	if (prepared != NULL)
		XLogRegisterData(prepared, sizeof(PreparedEnd));
	XLogRegisterData(text, size);
	(void) XLogInsert(RM_XLOG_ID, XLOG_NOOP);
	next_receipt.serial++;

	/* A transaction that has changed only temporary or unlogged tables still doesn't wait for a flush. */
	if (!has_written)
		XactLastRecEnd = InvalidXLogRecPtr;
}

/* PostgreSQL has no hook between finding a prepared transaction and ending it, so we find it first. */
static void
write_receipt_of_prepared(TransactionStmt *control, bool is_top_level)
{
	bool		commits = control->kind == TRANS_STMT_COMMIT_PREPARED;
	CommandTag	tag = commits ? CMDTAG_COMMIT_PREPARED : CMDTAG_ROLLBACK_PREPARED;
	PreparedEnd end = {InvalidTransactionId, commits ? XLOG_XACT_COMMIT_PREPARED : XLOG_XACT_ABORT_PREPARED};

	PreventInTransactionBlock(is_top_level, GetCommandTagName(tag));
	foreach_ptr(PreparedTransaction, prepared, quorate_prepared_transactions())
	{
		if (strcmp(prepared->gid, control->gid) == 0)
			end.xid = prepared->xid;
	}
	/* If it were prepared in the next moment, the command would end it without a receipt. */
	if (!TransactionIdIsValid(end.xid))
		ereport(ERROR,
				(errcode(ERRCODE_UNDEFINED_OBJECT),
				 errmsg("prepared transaction with identifier \"%s\" does not exist", control->gid)));
	SetQueryCompletion(&answer.completion, tag, 0);
	answer.is_of_query = !ActivePortal->visible;
	write_receipt(STATUS_IDLE, &end);
	answer.completion.commandTag = CMDTAG_UNKNOWN;
	ends_prepared = true;
}

static void
note_utility(PlannedStmt *plan, const char *text, bool is_read_only, ProcessUtilityContext context,
			 ParamListInfo params, QueryEnvironment *environment, DestReceiver *receiver, QueryCompletion *completion)
{
	TransactionStmt *control = IsA(plan->utilityStmt, TransactionStmt) ? (TransactionStmt *) plan->utilityStmt : NULL;
	bool		chains = control != NULL && control->chain;
	bool		commits = control != NULL && (control->kind == TRANS_STMT_COMMIT || control->kind == TRANS_STMT_PREPARE);

	may_notify |= IsA(plan->utilityStmt, NotifyStmt);

	if (control != NULL && writes_receipts() &&
		(control->kind == TRANS_STMT_COMMIT_PREPARED || control->kind == TRANS_STMT_ROLLBACK_PREPARED))
	{
		/* On a shard, only gateways prepare transactions, and they settle those by the decision. */
		if (answers_gateway() && !is_shard())
			write_receipt_of_prepared(control, context == PROCESS_UTILITY_TOPLEVEL);
		/* PEER(0.4): Such a leader knows only this receipt, which says that the command may have taken effect. */
		write_receipt(STATUS_CONTINUES, NULL);
	}

	(next_ProcessUtility ? next_ProcessUtility : standard_ProcessUtility) (plan, text, is_read_only, context, params,
																		   environment, receiver, completion);
	ends_prepared = false;
	if (context != PROCESS_UTILITY_TOPLEVEL || completion == NULL || !answers_gateway())
		return;
	if (completion->commandTag == CMDTAG_UNKNOWN)
		SetQueryCompletion(&answer.completion, ActivePortal->commandTag, 0);
	else
		CopyQueryCompletion(&answer.completion, completion);
	answer.status = commits && !is_last_statement(plan, text) ? STATUS_CONTINUES : chains ? STATUS_IN_BLOCK : STATUS_IDLE;
	answer.is_of_query = !ActivePortal->visible;
}

/* This transaction calls pg_notify(), or what a shard calls in its place. */
void
quorate_note_notification(void)
{
	may_notify = true;
}

/* What the gateway may say when this transaction has committed */
static char
status_after_commit(void)
{
	/* A procedure, VACUUM and the like commit in the middle of their statement. */
	if (ActivePortal != NULL)
		return STATUS_CONTINUES;
	if (answer.completion.commandTag != CMDTAG_UNKNOWN)
		return answer.status;
	/* There is no query at a Sync, and at the end of a function call. */
	return debug_query_string == NULL ? STATUS_IDLE : STATUS_CONTINUES;
}

static void
before_commit(XactEvent event, void *arg)
{
	bool		notifies = may_notify;

	may_notify = false;
	if (event == XACT_EVENT_ABORT)
	{
		answer.completion.commandTag = CMDTAG_UNKNOWN;
		/* Another session may still end the prepared transaction. */
		if (ends_prepared && writes_receipts())
			write_receipt(STATUS_CONTINUES, &(PreparedEnd) {InvalidTransactionId, 0});
		ends_prepared = false;
	}
	if (!writes_receipts() || (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE))
		return;
	answer.may_leave_state |= quorate_may_leave_state();
	/* A transaction that only notifies would get its ID after this callback. */
	if (notifies)
		(void) GetTopTransactionId();
	if (TransactionIdIsValid(GetTopTransactionIdIfAny()))
		write_receipt(status_after_commit(), NULL);
}

static void
assign_receipts(bool newval, void *extra)
{
	if (!newval || socket_methods != NULL || !AmRegularBackendProcess())
		return;
	socket_methods = PqCommMethods;
	keeping_methods = *PqCommMethods;
	keeping_methods.putmessage = keep_message;
	PqCommMethods = &keeping_methods;
}

/* Call this before any other callback is registered.  Ours then runs after the others, which may write and answer. */
void
quorate_install_receipts(void)
{
	DefineCustomBoolVariable("quorate_own.receipts",
							 "Logs the answer to each request that commits, for a gateway that loses this connection.",
							 NULL,
							 &wants_receipts, false,
							 PGC_BACKEND, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							 NULL, assign_receipts, NULL);
	RegisterXactCallback(before_commit, NULL);
}

/* Call this after our other hooks are installed, because those of shards may change a statement's count of rows. */
void
quorate_install_receipt_hooks(void)
{
	next_ExecutorRun = ExecutorRun_hook;
	ExecutorRun_hook = note_run;
	next_ProcessUtility = ProcessUtility_hook;
	ProcessUtility_hook = note_utility;
}

/*-------------------------------------------------------------------------
 *
 * lost_requests.c
 *	  Tell a gateway what its lost connections have committed.
 *
 * The gateway sets quorate_own.lost_requests for a transaction, and the value
 * that is then shown is the answer.  It is a setting, so that it works in a
 * database without the extension's SQL.  All numbers are decimal.
 *
 *	question	CLUSTER POSITION,CONNECTION REQUEST,CONNECTION REQUEST...
 *	answer		final,CONNECTION REQUEST SERIAL COMMIT_LSN HEX[ NOTICE],...
 *
 * The position lies before all those requests.  For the named request and each
 * later one of its connection, the answer has the last receipt (receipts.c)
 * whose transaction has committed.  It is final for two reasons:
 *
 *	- A process of this server that still has one of the connections is ended.
 *	- The search ends at a record of our own that the quorum has committed.  So
 *	  this server leads, and no earlier leader can add a commit to the log.
 *
 * A transaction is found by its commit record, and not by asking for the status
 * of an ID, because a new leader reuses IDs whose records were lost.
 *
 * Any role may ask.  It can't guess the number of a connection, and it couldn't
 * decrypt the answer.
 *
 * Runs in client backends; no locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include <signal.h>

#include "access/xact.h"
#include "access/xlog.h"
#include "access/xloginsert.h"
#include "access/xlogutils.h"
#include "catalog/pg_control.h"
#include "miscadmin.h"
#include "storage/latch.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/wait_event.h"

#include "clients/receipts.h"
#include "sharding/transaction/transaction.h"

#define LOOK_AGAIN_MS	5

/* A receipt in the log */
typedef struct Found
{
	Receipt		receipt;
	TransactionId xid;
	PreparedEnd prepared;		/* all zero for an ordinary receipt */
	XLogRecPtr	commit_end;
	char	   *hex;
} Found;

typedef struct LostConnection
{
	uint64		connection;
	uint32		request;		/* the first one without an answer */
	Found	   *pending;		/* its commit record may still come */
	List	   *committed;		/* of Found, one for each request */
} LostConnection;

static char *question = NULL;

static uint64
take_number(const char **text, char separator)
{
	char	   *end;
	uint64		number = strtou64(*text, &end, 10);

	if (end == *text || (*end != separator && !(separator == ',' && *end == '\0')))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("only a gateway sets parameter \"quorate_own.lost_requests\"")));
	*text = end + (*end != '\0');
	return number;
}

/* A process that waits for the quorum ends only when that has its commit. */
static void
end_process_of(uint64 connection)
{
	int			pid = quorate_process_of_connection(connection);

	if (pid == 0)
		return;
	(void) kill(pid, SIGTERM);
	while (quorate_process_of_connection(connection) != 0)
	{
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, LOOK_AGAIN_MS, WAIT_EVENT_BACKEND_TERMINATION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
}

/* Returns the end of a new record when the quorum has it.  Every flush waits for the quorum. */
static XLogRecPtr
commit_barrier(void)
{
	char		nothing = 0;
	XLogRecPtr	end;

	XLogBeginInsert();
	XLogRegisterData(&nothing, sizeof(nothing));
	end = XLogInsert(RM_XLOG_ID, XLOG_NOOP);
	XLogFlush(end);
	return end;
}

static void
note_committed(LostConnection *lost, XLogRecPtr end)
{
	Found	   *last = lost->committed == NIL ? NULL : llast(lost->committed);

	if (last != NULL && last->receipt.request == lost->pending->receipt.request)
	{
		lost->committed = list_delete_last(lost->committed);
		pfree(last->hex);
		pfree(last);
	}
	lost->pending->commit_end = end;
	lost->committed = lappend(lost->committed, lost->pending);
	lost->pending = NULL;
}

static void
read_receipt(XLogReaderState *record, List *asked)
{
	size_t		head = RECEIPT_MARK_LENGTH + sizeof(Receipt);
	const char *data = XLogRecGetData(record);
	size_t		length = XLogRecGetDataLen(record);
	bool		is_of_prepared = length >= head + sizeof(PreparedEnd) && memcmp(data, PREPARED_MARK, RECEIPT_MARK_LENGTH) == 0;
	Receipt		receipt;
	PreparedEnd prepared = {0};

	if (is_of_prepared)
	{
		memcpy(&prepared, data + head, sizeof(prepared));
		head += sizeof(prepared);
	}
	else if (length < head || memcmp(data, RECEIPT_MARK, RECEIPT_MARK_LENGTH) != 0)
		return;
	memcpy(&receipt, data + RECEIPT_MARK_LENGTH, sizeof(receipt));
	foreach_ptr(LostConnection, lost, asked)
	{
		/* The numbers of requests wrap around. */
		if (lost->connection != receipt.connection || (int32) (receipt.request - lost->request) < 0)
			continue;
		/* PEER(0.4): The receipt for a prepared transaction is followed by a vague one for such leaders. */
		if (!is_of_prepared && lost->pending != NULL && TransactionIdIsValid(lost->pending->prepared.xid))
			continue;
		lost->pending = palloc(sizeof(Found));
		*lost->pending = (Found) {receipt, is_of_prepared ? InvalidTransactionId : XLogRecGetXid(record), prepared, InvalidXLogRecPtr, palloc0(2 * (length - head) + 1)};
		hex_encode(data + head, length - head, lost->pending->hex);
		if (!is_of_prepared && !TransactionIdIsValid(lost->pending->xid))
			note_committed(lost, record->EndRecPtr);
	}
}

/* Returns the prepared transaction that this record ends. */
static TransactionId
prepared_xid_of(XLogReaderState *record, uint8 kind)
{
	xl_xact_parsed_commit commit;
	xl_xact_parsed_abort abort;

	if (kind == XLOG_XACT_COMMIT_PREPARED)
	{
		ParseCommitRecord(XLogRecGetInfo(record), (xl_xact_commit *) XLogRecGetData(record), &commit);
		return commit.twophase_xid;
	}
	ParseAbortRecord(XLogRecGetInfo(record), (xl_xact_abort *) XLogRecGetData(record), &abort);
	return abort.twophase_xid;
}

static void
read_end_of_transaction(XLogReaderState *record, List *asked)
{
	uint8		kind = XLogRecGetInfo(record) & XLOG_XACT_OPMASK;

	foreach_ptr(LostConnection, lost, asked)
	{
		Found	   *found = lost->pending;

		if (found == NULL)
			continue;
		if (TransactionIdIsValid(found->prepared.xid) ?
			kind == found->prepared.record && prepared_xid_of(record, kind) == found->prepared.xid :
			(kind == XLOG_XACT_COMMIT || kind == XLOG_XACT_PREPARE) &&
			TransactionIdIsValid(found->xid) && found->xid == XLogRecGetXid(record))
			note_committed(lost, record->EndRecPtr);
	}
}

/* Fails unless it has read every record between the two positions. */
static void
search_log(XLogRecPtr from, XLogRecPtr to, List *asked)
{
	ReadLocalXLogPageNoWaitPrivate end_of_log = {0};
	XLogReaderState *reader = XLogReaderAllocate(wal_segment_size, NULL,
												 XL_ROUTINE(.page_read = read_local_xlog_page_no_wait,
															.segment_open = wal_segment_open,
															.segment_close = wal_segment_close),
												 &end_of_log);

	if (reader == NULL)
		ereport(ERROR, (errcode(ERRCODE_OUT_OF_MEMORY), errmsg("out of memory")));
	PG_TRY();
	{
		bool		is_readable = from != InvalidXLogRecPtr && from < to &&
			XLogFindNextRecord(reader, from) != InvalidXLogRecPtr;
		char	   *why = NULL;

		while (is_readable && reader->EndRecPtr < to && (is_readable = XLogReadRecord(reader, &why) != NULL))
		{
			if (XLogRecGetRmid(reader) == RM_XACT_ID)
				read_end_of_transaction(reader, asked);
			else if (XLogRecGetRmid(reader) == RM_XLOG_ID && (XLogRecGetInfo(reader) & ~XLR_INFO_MASK) == XLOG_NOOP)
				read_receipt(reader, asked);
			CHECK_FOR_INTERRUPTS();
		}
		if (!is_readable)
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("could not read the WAL from %X/%X on", LSN_FORMAT_ARGS(from)),
					 why ? errdetail_internal("%s", why) : 0));
	}
	PG_FINALLY();
	{
		XLogReaderFree(reader);
	}
	PG_END_TRY();
}

static const char *
show_lost_requests(void)
{
	const char *text = question;
	List	   *asked = NIL;
	StringInfoData answer;
	XLogRecPtr	from;

	if (text[0] == '\0' || !AmRegularBackendProcess() || !IsTransactionState())
		return "";
	if (take_number(&text, ' ') != GetSystemIdentifier())
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("the requests were sent to another cluster")));
	PreventCommandDuringRecovery("a question about lost requests");
	from = take_number(&text, ',');
	while (text[0] != '\0')
	{
		LostConnection *lost = palloc0(sizeof(LostConnection));

		lost->connection = take_number(&text, ' ');
		lost->request = take_number(&text, ',');
		if (lost->connection != 0)
			asked = lappend(asked, lost);
	}

	foreach_ptr(LostConnection, lost, asked)
		end_process_of(lost->connection);
	search_log(from, commit_barrier(), asked);

	initStringInfo(&answer);
	appendStringInfoString(&answer, "final");
	foreach_ptr(LostConnection, lost, asked)
	{
		foreach_ptr(Found, found, lost->committed)
		{
			const char *notice = shard_describe_commit(found->xid);

			appendStringInfo(&answer, "," UINT64_FORMAT " %u %u " UINT64_FORMAT " %s%s%s", lost->connection,
							 found->receipt.request, found->receipt.serial, found->commit_end, found->hex,
							 notice ? " " : "", notice ? notice : "");
		}
	}
	return answer.data;
}

void
quorate_define_lost_requests(void)
{
	DefineCustomStringVariable("quorate_own.lost_requests",
							   "A gateway asks what its lost connections have committed.",
							   "It is shown as the answer.",
							   &question, "",
							   PGC_USERSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, show_lost_requests);
}

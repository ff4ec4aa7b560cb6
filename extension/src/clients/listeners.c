/*-------------------------------------------------------------------------
 *
 * listeners.c
 *	  Let a gateway prove that its listeners have missed nothing in a planned change of the leader.
 *
 * A "voucher" says that a connection of a gateway has been sent all
 * notifications of its database.  It is void as soon as another transaction of
 * that database may notify.
 *
 *	1. Before a leader seals its gate (quorum/quiesce.c), each process that
 *	   listens for a gateway reads the queue to its end, and logs a voucher.
 *	   Then it reports quorate_own.voucher: CONNECTION POSITION "channel",...
 *	2. A transaction that notifies all the same first logs that the vouchers of
 *	   its database are void, and waits until the quorum has that record.
 *	3. Replay keeps the vouchers, and the next term inherits them.  The term
 *	   after that doesn't, because an inherited voucher ends without a record.
 *	4. On the next leader the gateway listens again (quorate_own.listen), and
 *	   then redeems its vouchers (quorate_own.redeem).  Transactions that notify
 *	   wait a short time for that.  Then they void the remaining vouchers.
 *
 * So the waits only make success likely.  Safety depends on no clock.
 *
 * PostgreSQL doesn't tell NOTIFY from LISTEN and UNLISTEN before the commit, so
 * all three count as notifying.  That is why a gateway needs a setting to listen
 * again.  Both records are XLOG_NOOP, which stock PostgreSQL skips.
 *
 * Runs in every process that commits; the control worker asks for vouchers, and
 * the startup process replays them.  One lock covers the vouchers, their records
 * and the counts of notifying transactions.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "access/xloginsert.h"
#include "catalog/pg_control.h"
#include "commands/async.h"
#include "executor/executor.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/lwlock.h"
#include "storage/procsignal.h"
#include "storage/shmem.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"
#include "utils/varlena.h"
#include "utils/wait_event.h"

#include "clients/clients.h"
#include "clients/receipts.h"
#include "quorum/quorum.h"
#include "sharding/state/state.h"

#define TRANCHE				"quorate listeners"
#define VOUCHER_PARAMETER	"quorate_own.voucher"

/* How long after a term's first transaction others wait with their notifications */
#define REDEEM_WITHIN_MS	3000

/* A record of the log.  If "connection" is 0, it voids the vouchers of the database, or without one that of the place. */
typedef struct VoucherRecord
{
	char		mark[8];
	uint64		connection;
	Oid			database;
	int32		place;
} VoucherRecord;

#define VOUCHER_MARK		"qvouch1"

/* There is one for each process number.  Its voucher may be that of an earlier process, or of another server's. */
typedef struct Place
{
	/* Under the lock */
	uint64		connection;		/* 0: there is no voucher */
	Oid			database;
	XLogRecPtr	position;		/* the end of its record */
	bool		is_inherited;

	/* The process writes these, except that the control worker sets "asked_until". */
	pg_atomic_uint32 listener;	/* its id if it may listen for a gateway, or 0 */
	pg_atomic_uint64 asked_until;	/* QuorumClock(), or 0 */
	pg_atomic_uint64 reported;	/* the position of the last voucher that it has sent */
} Place;

typedef struct Listeners
{
	LWLock	   *lock;
	uint64		begun;			/* notifying transactions that have begun to commit */
	uint64		ended;
	XLogRecPtr	voided;			/* the end of the last record that voids vouchers */
	pg_atomic_uint64 redeem_until;	/* QuorumClock(), or 0 before the term's first transaction */
	ConditionVariable redeemed;
	int			nvouchers;
	Place		places[FLEXIBLE_ARRAY_MEMBER];
} Listeners;

static Listeners *shared = NULL;

static char *channels_to_listen = NULL;
static char *vouchers_to_redeem = NULL;

static bool is_counted = false;
static bool has_voucher = false;
static bool may_have_other_channels = false;

/* This process has been made to read the queue, at a time when "begun" and "ended" both had this value. */
static bool is_reading = false;
static uint64 reading_after;

#define my_place()	(&shared->places[MyProcNumber])

static Size
shared_size(void)
{
	return add_size(offsetof(Listeners, places), mul_size(MaxBackends, sizeof(Place)));
}

void
quorate_request_listeners(void)
{
	RequestAddinShmemSpace(shared_size());
	RequestNamedLWLockTranche(TRANCHE, 1);
}

void
quorate_attach_listeners(void)
{
	bool		found;

	shared = ShmemInitStruct(TRANCHE, shared_size(), &found);
	if (found)
		return;
	memset(shared, 0, shared_size());
	shared->lock = &GetNamedLWLockTranche(TRANCHE)->lock;
	pg_atomic_init_u64(&shared->redeem_until, 0);
	ConditionVariableInit(&shared->redeemed);
	for (int i = 0; i < MaxBackends; i++)
	{
		pg_atomic_init_u32(&shared->places[i].listener, 0);
		pg_atomic_init_u64(&shared->places[i].asked_until, 0);
		pg_atomic_init_u64(&shared->places[i].reported, InvalidXLogRecPtr);
	}
}

/*
 * The vouchers.  Callers hold the lock.
 */

static void
drop_voucher(Place *place)
{
	shared->nvouchers -= place->connection != 0;
	place->connection = 0;
}

static bool
is_vouched_for(Place *place)
{
	return place->connection != 0 && place->position == pg_atomic_read_u64(&place->reported);
}

static bool
has_vouchers(Oid database, bool are_inherited)
{
	for (int i = 0; shared->nvouchers > 0 && i < MaxBackends; i++)
	{
		Place	   *place = &shared->places[i];

		if (place->connection != 0 && place->database == database && place->is_inherited == are_inherited)
			return true;
	}
	return false;
}

static void
apply_record(const VoucherRecord *record, XLogRecPtr end)
{
	if (record->database != InvalidOid && record->connection == 0)
	{
		for (int i = 0; shared->nvouchers > 0 && i < MaxBackends; i++)
		{
			if (shared->places[i].database == record->database)
				drop_voucher(&shared->places[i]);
		}
	}
	else if (record->place >= 0 && record->place < MaxBackends)
	{
		Place	   *place = &shared->places[record->place];

		drop_voucher(place);
		shared->nvouchers += record->connection != 0;
		place->connection = record->connection;
		place->database = record->database;
		place->position = end;
		place->is_inherited = false;
	}
}

/* The caller flushes the record, so its transaction doesn't count as one that has written. */
static XLogRecPtr
write_record(VoucherRecord *record)
{
	XLogRecPtr	before = XactLastRecEnd;
	XLogRecPtr	end;

	XLogBeginInsert();
	XLogRegisterData(record, sizeof(*record));
	end = XLogInsert(RM_XLOG_ID, XLOG_NOOP);
	XactLastRecEnd = before;
	return end;
}

/* Called for each record of the resource manager XLOG that is replayed. */
void
quorate_redo_vouchers(XLogReaderState *reader)
{
	uint8		info = XLogRecGetInfo(reader) & ~XLR_INFO_MASK;
	VoucherRecord record;

	if (info == XLOG_END_OF_RECOVERY)
	{
		LWLockAcquire(shared->lock, LW_EXCLUSIVE);
		for (int i = 0; i < MaxBackends; i++)
		{
			if (shared->places[i].is_inherited)
				drop_voucher(&shared->places[i]);
			shared->places[i].is_inherited = true;
		}
		LWLockRelease(shared->lock);
	}
	else if (info == XLOG_NOOP && XLogRecGetDataLen(reader) == sizeof(record) &&
			 memcmp(XLogRecGetData(reader), VOUCHER_MARK, sizeof(record.mark)) == 0)
	{
		memcpy(&record, XLogRecGetData(reader), sizeof(record));
		LWLockAcquire(shared->lock, LW_EXCLUSIVE);
		apply_record(&record, reader->EndRecPtr);
		LWLockRelease(shared->lock);
	}
}

/*
 * The processes that listen
 */

/* Appends the channels of this process in double quotes.  It reads no catalog, so it needs no transaction. */
static void
append_channels(StringInfo list)
{
	MemoryContext scratch = AllocSetContextCreate(CurrentMemoryContext, "listening channels", ALLOCSET_SMALL_SIZES);
	MemoryContext before = MemoryContextSwitchTo(scratch);
	ReturnSetInfo set = {.type = T_ReturnSetInfo, .econtext = CreateStandaloneExprContext()};
	FmgrInfo	function;

	LOCAL_FCINFO(call, 0);
	fmgr_info(F_PG_LISTENING_CHANNELS, &function);
	for (const char *start = "\"";; start = ",\"")
	{
		Datum		channel;

		InitFunctionCallInfoData(*call, &function, 0, InvalidOid, NULL, (Node *) &set);
		channel = FunctionCallInvoke(call);
		if (set.isDone == ExprEndResult)
			break;
		appendStringInfoString(list, start);
		for (const char *at = TextDatumGetCString(channel); *at != '\0'; at++)
			appendBinaryStringInfo(list, *at == '"' ? "\"\"" : at, *at == '"' ? 2 : 1);
		appendStringInfoChar(list, '"');
	}
	MemoryContextSwitchTo(before);
	MemoryContextDelete(scratch);
}

static void
stop_listening(void)
{
	pg_atomic_write_u32(&my_place()->listener, 0);
	pg_atomic_write_u64(&my_place()->asked_until, 0);
	pg_atomic_write_u64(&my_place()->reported, InvalidXLogRecPtr);
}

/* If this leader isn't handing over, the next one shouldn't wait for the voucher of a process that has ended. */
static void
leave_place(int code, Datum arg)
{
	VoucherRecord record = {VOUCHER_MARK, 0, InvalidOid, MyProcNumber};
	QuorumInfo	info;

	stop_listening();
	if (!has_voucher || quorate_is_quiesced())
		return;
	QuorumGetInfo(&info);
	if (info.state != QUORUM_LEADER)
		return;
	LWLockAcquire(shared->lock, LW_EXCLUSIVE);
	if (my_place()->connection != 0)
	{
		/* The next transaction that notifies waits until the quorum has this record. */
		shared->voided = write_record(&record);
		apply_record(&record, InvalidXLogRecPtr);
	}
	LWLockRelease(shared->lock);
}

static void
report_voucher(const char *text)
{
	StringInfoData message;

	pq_beginmessage(&message, PqMsg_ParameterStatus);
	pq_sendstring(&message, VOUCHER_PARAMETER);
	pq_sendstring(&message, text);
	pq_endmessage(&message);
	has_voucher = text[0] != '\0';
}

/* The channels change only after the last callback of the commit, so until ReadyForQuery it counts as a listener. */
static void
expect_other_channels(void)
{
	static bool has_exit_callback = false;

	if (quorate_own_connection() == 0 || proc_exit_inprogress)
		return;
	if (!has_exit_callback)
		before_shmem_exit(leave_place, 0);
	has_exit_callback = may_have_other_channels = true;
	/* Anybody can ask for receipts, but only a gateway would redeem a voucher. */
	if (shard_is_trusted())
		pg_atomic_write_u32(&my_place()->listener, MyProcPid);
	if (has_voucher)
		report_voucher("");
}

/* ReadyForQuery is about to be sent to a gateway. */
void
quorate_note_channels(void)
{
	StringInfoData channels;

	if (likely(!may_have_other_channels))
		return;
	may_have_other_channels = false;
	initStringInfo(&channels);
	append_channels(&channels);
	if (channels.len == 0)
		stop_listening();
	pfree(channels.data);
}

/* This process has read the whole queue.  That counts if nobody has begun to notify since. */
static void
issue_voucher(void)
{
	VoucherRecord record = {VOUCHER_MARK, quorate_own_connection(), MyDatabaseId, MyProcNumber};
	XLogRecPtr	position = InvalidXLogRecPtr;
	StringInfoData text;

	LWLockAcquire(shared->lock, LW_EXCLUSIVE);
	if (shared->begun == reading_after)
	{
		position = write_record(&record);
		/* This voids the voucher of an earlier process, which may have been one of another database. */
		if (my_place()->connection != 0)
			shared->voided = position;
		apply_record(&record, position);
	}
	LWLockRelease(shared->lock);
	if (position == InvalidXLogRecPtr)
		return;
	XLogFlush(position);

	initStringInfo(&text);
	appendStringInfo(&text, UINT64_FORMAT " " UINT64_FORMAT " ", record.connection, position);
	/* A gateway can't share the notifications of other encodings.  It only redeems such a voucher. */
	if (pg_get_client_encoding() == PG_UTF8 && GetDatabaseEncoding() != PG_SQL_ASCII)
		append_channels(&text);
	report_voucher(text.data);
	pq_flush();
	pg_atomic_write_u64(&my_place()->reported, position);
}

/*
 * An idle process runs our code only in the transaction in which it reads the queue.  It does that for as long as
 * notifyInterruptPending is set, and clears the flag just before.  So when we find the flag cleared that we have set at an
 * earlier commit, the queue has been read since.
 */
static void
answer_control_worker(void)
{
	if (is_reading && !notifyInterruptPending)
	{
		is_reading = false;
		issue_voucher();
		pg_atomic_write_u64(&my_place()->asked_until, 0);
	}
	else if (!is_reading && quorate_is_asked_for_voucher())
	{
		LWLockAcquire(shared->lock, LW_SHARED);
		reading_after = shared->begun;
		is_reading = shared->ended == reading_after && !is_vouched_for(my_place());
		LWLockRelease(shared->lock);
		if (is_reading)
			notifyInterruptPending = true;
		else
			pg_atomic_write_u64(&my_place()->asked_until, 0);
	}
}

/* A process reads the queue only between transactions, so it mustn't be held in one. */
bool
quorate_is_asked_for_voucher(void)
{
	uint64		until = quorate_own_connection() == 0 ? 0 : pg_atomic_read_u64(&my_place()->asked_until);

	return until != 0 && QuorumClock() < until;
}

/* Control worker: returns whether a listener has yet to report a valid voucher, and asks it unless "ask_until" is 0. */
bool
quorate_lacks_vouchers(uint64 ask_until)
{
	bool		lacks = false;

	LWLockAcquire(shared->lock, LW_SHARED);
	for (int i = 0; i < MaxBackends; i++)
	{
		Place	   *place = &shared->places[i];
		int			pid = pg_atomic_read_u32(&place->listener);

		if (pid == 0 || is_vouched_for(place))
			continue;
		lacks = true;
		if (ask_until != 0)
		{
			pg_atomic_write_membarrier_u64(&place->asked_until, ask_until);
			(void) SendProcSignal(pid, PROCSIG_NOTIFY_INTERRUPT, i);
		}
	}
	LWLockRelease(shared->lock);
	return lacks;
}

/*
 * The transactions that notify
 */

/*
 * Whether this transaction has run NOTIFY, LISTEN or UNLISTEN, also from the C code of another extension.  Only the check
 * for PREPARE TRANSACTION tells that.  It does nothing but raise an error, so there is nothing to roll back.  The error is
 * never reported, so no log hook sees it.
 */
static bool
may_notify(void)
{
	MemoryContext context = CurrentMemoryContext;
	uint32		interrupts_held = InterruptHoldoffCount;
	uint32		cancels_held = QueryCancelHoldoffCount;
	bool		exits_on_error = ExitOnAnyError;
	volatile bool is_refused = false;

	PG_TRY();
	{
		ExitOnAnyError = false;
		error_context_stack = NULL; /* PG_END_TRY() restores it */
		AtPrepare_Notify();
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(context);
		FlushErrorState();
		InterruptHoldoffCount = interrupts_held;
		QueryCancelHoldoffCount = cancels_held;
		is_refused = true;
	}
	PG_END_TRY();
	ExitOnAnyError = exits_on_error;
	return is_refused;
}

/* For how many more milliseconds this database's notifications must wait for a gateway */
static long
left_to_redeem_ms(void)
{
	uint64		until = pg_atomic_read_u64(&shared->redeem_until);
	uint64		now = QuorumClock();
	bool		waits;

	if (now >= until)
		return 0;
	LWLockAcquire(shared->lock, LW_SHARED);
	waits = has_vouchers(MyDatabaseId, true);
	LWLockRelease(shared->lock);
	return waits ? (long) ((until - now) / 1000 + 1) : 0;
}

/* Before a commit.  A shard calls it earlier than our callback, so that it doesn't wait while readers wait for it. */
void
quorate_await_listeners(void)
{
	uint64		unset = 0;

	if (likely(shared->nvouchers == 0) || RecoveryInProgress())
		return;
	if (pg_atomic_read_u64(&shared->redeem_until) == 0)
		(void) pg_atomic_compare_exchange_u64(&shared->redeem_until, &unset, QuorumClock() + REDEEM_WITHIN_MS * 1000);
	if (left_to_redeem_ms() == 0 || !may_notify())
		return;
	for (long left_ms; (left_ms = left_to_redeem_ms()) > 0;)
		(void) ConditionVariableTimedSleep(&shared->redeemed, left_ms, WaitEventExtensionNew("QuorateListeners"));
	ConditionVariableCancelSleep();
}

static void
void_vouchers(void)
{
	VoucherRecord record = {VOUCHER_MARK, 0, MyDatabaseId, 0};
	XLogRecPtr	voided;

	LWLockAcquire(shared->lock, LW_EXCLUSIVE);
	if (has_vouchers(MyDatabaseId, false))
		shared->voided = write_record(&record);
	apply_record(&record, InvalidXLogRecPtr);
	voided = shared->voided;
	shared->begun++;
	is_counted = true;
	LWLockRelease(shared->lock);

	/* A transaction that only notifies doesn't wait for its commit record. */
	if (voided != InvalidXLogRecPtr && !QuorumIsCommitted(voided))
		XLogFlush(voided);
}

/*
 * The next leader
 */

/* Only SET LOCAL counts.  A gateway would copy a lasting value to other connections, without looking for channels. */
static bool
wants_to_listen_again(void)
{
	GucStack   *change;

	if (channels_to_listen[0] == '\0' || quorate_own_connection() == 0)
		return false;
	change = find_option("quorate_own.listen", false, false, ERROR)->stack;
	return change != NULL && change->state == GUC_LOCAL;
}

static void
listen_again(void)
{
	List	   *channels;

	if (!SplitIdentifierString(pstrdup(channels_to_listen), ',', &channels))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("only a gateway sets parameter \"%s\"", "quorate_own.listen")));
	foreach_ptr(char, channel, channels)
		Async_Listen(channel);
	quorate_note_listen();
}

/* The setting is "CONNECTION POSITION,...".  It is shown as "valid", followed by those of the vouchers that were. */
static const char *
show_redeemed(void)
{
	StringInfoData answer;

	if (vouchers_to_redeem[0] == '\0' || !AmRegularBackendProcess() || RecoveryInProgress())
		return "";
	initStringInfo(&answer);
	appendStringInfoString(&answer, "valid");
	for (char *at = vouchers_to_redeem; at != NULL; at = *at == ',' ? at + 1 : NULL)
	{
		uint64		connection = strtou64(at, &at, 10);
		XLogRecPtr	position = strtou64(at, &at, 10);

		CHECK_FOR_INTERRUPTS();
		LWLockAcquire(shared->lock, LW_EXCLUSIVE);
		for (int i = 0; connection != 0 && i < MaxBackends; i++)
		{
			Place	   *place = &shared->places[i];

			if (place->connection != connection || place->position != position || !place->is_inherited ||
				place->database != MyDatabaseId)
				continue;
			drop_voucher(place);
			appendStringInfo(&answer, "," UINT64_FORMAT " " UINT64_FORMAT, connection, position);
		}
		LWLockRelease(shared->lock);
	}
	ConditionVariableBroadcast(&shared->redeemed);
	return answer.data;
}

static void
follow_transaction(XactEvent event, void *arg)
{
	if (is_counted && (event == XACT_EVENT_COMMIT || event == XACT_EVENT_ABORT))
	{
		LWLockAcquire(shared->lock, LW_EXCLUSIVE);
		shared->ended++;
		LWLockRelease(shared->lock);
		is_counted = false;
	}
	if (event != XACT_EVENT_PRE_COMMIT || RecoveryInProgress())
		return;
	quorate_await_listeners();
	if (may_notify())
	{
		void_vouchers();
		expect_other_channels();
	}
	if (wants_to_listen_again())
	{
		listen_again();
		expect_other_channels();
		/* A voucher that it has had doesn't name these channels. */
		pg_atomic_write_u64(&my_place()->reported, InvalidXLogRecPtr);
	}
	else if (!is_counted && quorate_own_connection() != 0 && !proc_exit_inprogress)
		answer_control_worker();
}

/* Call this before the callbacks are registered that may notify, because ours must run after them. */
void
quorate_install_listeners(void)
{
	DefineCustomStringVariable("quorate_own.listen",
							   "The channels on which a gateway listens again when this transaction commits.",
							   NULL,
							   &channels_to_listen, "",
							   PGC_USERSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, NULL);
	DefineCustomStringVariable("quorate_own.redeem",
							   "A gateway asks whether its listeners have missed a notification.",
							   "It is shown as the answer.",
							   &vouchers_to_redeem, "",
							   PGC_USERSET, GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE | GUC_NO_SHOW_ALL,
							   NULL, NULL, show_redeemed);
	RegisterXactCallback(follow_transaction, NULL);
}

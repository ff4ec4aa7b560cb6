/*-------------------------------------------------------------------------
 *
 * ask.c
 *	  Ask the gateway a question in the middle of a request, and wait for its answer.
 *
 * The question is a notice.  Our connection is busy, so the gateway hands its answer
 * to quorate.answer_probes() on another one, which works while its pool is full.
 * That backend puts the answer into the asker's seat in shared memory.  A seat is
 * always there, so a short answer needs no segment.  A long one goes through delivery.c.
 *
 * gateway/shard-protocol.md lists the questions.
 *
 * Runs in client backends of a shard.  Locks: a spinlock for each seat.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/parallel.h"
#include "access/xlog.h"
#include "common/pg_prng.h"
#include "libpq/libpq.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "storage/spin.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/wait_event.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* "free" has up to 38 bytes for each of 63 other shards, four bounds and a clock. */
#define ANSWER_BYTES		2560

PG_FUNCTION_INFO_V1(quorate_sql_answer_probes);

/* Of a backend that awaits a short answer */
typedef struct Seat
{
	slock_t		mutex;
	bool		is_taken;
	uint64		question;
	char		answer[ANSWER_BYTES];	/* empty: none yet */
} Seat;

static Seat *seats = NULL;		/* by proc number */
static char *gateway_version;

#define own_seat	(&seats[MyProcNumber])

/* What pg_stat_activity shows while a backend awaits a short answer, or pauses between two probes */
uint32
shard_seat_wait_event(void)
{
	static uint32 event = 0;

	if (event == 0)
		event = WaitEventExtensionNew("QuorateUnique");
	return event;
}

/* A gateway has made this connection.  A direct session can't be asked anything, even if it sets "quorate.map". */
bool
shard_gateway_answers(void)
{
	return gateway_version != NULL && gateway_version[0] != '\0';
}

/* The present request comes from a gateway, so the backend may ask it questions. */
bool
shard_can_probe(void)
{
	return shard_gateway_answers() && seats != NULL && shard_is_gateways_session();
}

bool
shard_gateway_has_calls(void)
{
	return shard_gateway_answers() && shard_calls_enabled && shard_is_gateways_session() && !IsParallelWorker();
}

/* The session is a gateway's, on the leader of a shard. */
bool
shard_gateway_has_numbers(void)
{
	return is_shard() && shard_can_probe() && !RecoveryInProgress();
}

/* False: the library wasn't preloaded. */
bool
shard_has_seats(void)
{
	return seats != NULL;
}

/* "number" tells this question from the backend's earlier ones.  "last" is a waiter's name or a ticket. */
static void
send_question(const char *kind, StringInfo question, uint64 number, const char *last)
{
	char	   *hex = palloc0(2 * question->len + 1);

	hex_encode(question->data, question->len, hex);
	ereport_on_channel(INFO, CHANNEL_PROBE,
			(errcode(ERRCODE_QUORATE_CODE_HAS_RUN),
			 errmsg_internal("probe %s %d:" UINT64_FORMAT " %s %s %s", kind,
							 MyProcNumber, number, shard_ranges_text(), hex, last),
			 errhidecontext(true), errhidestmt(true)));
	pq_flush();
}

static void
take_seat(uint64 number)
{
	SpinLockAcquire(&own_seat->mutex);
	own_seat->is_taken = true;
	own_seat->question = number;
	own_seat->answer[0] = '\0';
	SpinLockRelease(&own_seat->mutex);
}

static void
leave_seat(int code, Datum arg)
{
	SpinLockAcquire(&own_seat->mutex);
	own_seat->is_taken = false;
	SpinLockRelease(&own_seat->mutex);
}

static void
await_in_seat(StringInfo answer)
{
	char		text[ANSWER_BYTES];

	for (;;)
	{
		SpinLockAcquire(&own_seat->mutex);
		strlcpy(text, own_seat->answer, ANSWER_BYTES);
		SpinLockRelease(&own_seat->mutex);
		if (text[0] != '\0')
			break;
		shard_wait_for_gateway(shard_seat_wait_event());
	}
	appendStringInfoString(answer, text);
}

/* The answers to these don't fit into a seat, so the gateway delivers them like that of a call. */
static bool
has_long_answer(const char *kind)
{
	return strcmp(kind, "borrow") == 0 || strcmp(kind, "statistics") == 0 || strcmp(kind, "text") == 0;
}

/*
 * Asks the gateway, and returns its answer in the current memory context.  The caller must have checked
 * shard_can_probe().  The wait ends with an error if the statement is cancelled or the gateway goes away.
 *
 * "kind" is one of the questions in extension/test/gateway-protocol.json.  "waiter" is empty, except for
 * a probe that has waited for a while: the gateway then looks for a deadlock of the transaction with that name.
 */
StringInfo
shard_ask_gateway(const char *kind, StringInfo question, const char *waiter)
{
	uint64		number = pg_prng_uint64(&pg_global_prng_state);
	StringInfo	answer = makeStringInfo();

	if (has_long_answer(kind))
	{
		StringInfo	ticket = makeStringInfo();
		StringInfoData bytes;
		Delivery	delivery;

		shard_open_delivery(&delivery);
		shard_append_ticket(ticket, &delivery);
		send_question(kind, question, number, ticket->data);
		bytes = shard_await_delivery(&delivery);
		appendBinaryStringInfo(answer, bytes.data, bytes.len);
		dsm_detach(delivery.segment);
		return answer;
	}

	PG_ENSURE_ERROR_CLEANUP(leave_seat, (Datum) 0);
	{
		take_seat(number);
		send_question(kind, question, number, waiter);
		await_in_seat(answer);
	}
	PG_END_ENSURE_ERROR_CLEANUP(leave_seat, (Datum) 0);
	leave_seat(0, (Datum) 0);
	return answer;
}

/* Returns the gateway's answer, or raises its error. */
char *
shard_ask_for_number(const char *purpose, const char *text)
{
	StringInfoData question;
	char	   *answer;

	initStringInfo(&question);
	appendStringInfoString(&question, text);
	answer = shard_ask_gateway(purpose, &question, "")->data;
	if (strncmp(answer, "error ", 6) == 0 && strlen(answer) > 12)
		shard_refuse(MAKE_SQLSTATE(answer[6], answer[7], answer[8], answer[9], answer[10]),
					 errmsg_internal("%s", answer + 12));
	return answer;
}

/* The text is a seat, a colon, the question's number, a space, and the verdict. */
static void
hand_over(char *rest, StringInfo taken)
{
	uint64		seat = strtou64(rest, &rest, 10);
	uint64		question = *rest == ':' ? strtou64(rest + 1, &rest, 10) : 0;
	bool		waits = false;

	/* Calls use this way, too, because it works while the pool is full.  Their answers don't fit into a seat. */
	if (strncmp(rest, "call ", 5) == 0)
	{
		appendStringInfoChar(taken, shard_deliver_text(rest + 5) ? 't' : 'f');
		return;
	}
	if (seat < MaxBackends && rest[0] == ' ' && rest[1] != '\0')
	{
		SpinLockAcquire(&seats[seat].mutex);
		waits = seats[seat].is_taken && seats[seat].question == question;
		if (waits)
			strlcpy(seats[seat].answer, rest + 1, ANSWER_BYTES);
		SpinLockRelease(&seats[seat].mutex);
	}
	if (waits)
		SetLatch(&GetPGProcByNumber(seat)->procLatch);
	appendStringInfoChar(taken, waits ? 't' : 'f');
}

/* (answers): gives "t" for each that a backend has waited for, and otherwise "f". */
Datum
quorate_sql_answer_probes(PG_FUNCTION_ARGS)
{
	return shard_answer_each(fcinfo, hand_over);
}

Size
shard_seats_size(void)
{
	return mul_size(MaxBackends, sizeof(Seat));
}

void
shard_attach_seats(void)
{
	bool		found;

	seats = ShmemInitStruct("quorate probes", shard_seats_size(), &found);
	if (found)
		return;
	memset(seats, 0, shard_seats_size());
	for (int i = 0; i < MaxBackends; i++)
		SpinLockInit(&seats[i].mutex);
}

/* Outside the prefix "quorate", so that any server accepts it.  updates.c checks the version. */
void
shard_define_probes(void)
{
	DefineCustomStringVariable("quorate_sharding.gateway",
							   "The version of this connection's gateway, which answers the shard's questions and calls.",
							   NULL,
							   &gateway_version, "",
							   PGC_BACKEND, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE | GUC_DISALLOW_IN_FILE,
							   NULL, NULL, NULL);
}

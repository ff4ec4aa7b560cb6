/*-------------------------------------------------------------------------
 *
 * bounds.c
 *	  Refuse a number of home as the bound for the xmin of another shard's rows.
 *
 * A poller passes a number from an earlier statement as its bound.  That is right
 * if the number came from this shard, as an xmin or as a part of its snapshot.
 * It is wrong if it is an id or a snapshot of home, and the number itself doesn't
 * tell which it is.  So each server remembers the numbers that it has given to
 * clients, and a bound is refused if
 *
 *	- home has given it more recently than this shard first gave it, or
 *	- it is a lower bound that this shard's counter hasn't reached.
 *
 * A bound that has passed is remembered as well, so a poller whose bound stays
 * the same asks home only once.  If home doesn't answer, the bound passes.
 * versions.c puts the calls into queries.
 *
 * The memory is a table in which a number overwrites an earlier one with the same
 * remainder.  It doesn't outlast the server.  An earlier leader may have given any
 * number, so what home gave before this server began to lead doesn't count.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_type.h"
#include "executor/executor.h"
#include "port/atomics.h"
#include "storage/dsm_registry.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/guards/guards.h"
#include "sharding/transaction/transaction.h"

#define SLOTS			(1 << 18)

/* A slot has the number in its upper half, then the time in milliseconds, and then this bit. */
#define IS_BOUND		1
#define TIME_MASK		0x7FFFFFFF

#define NEVER			PG_INT64_MAX

/* A bound may be a column, with another value in each row. */
#define MOST_QUESTIONS	8

PG_FUNCTION_INFO_V1(quorate_sql_given_xid);
PG_FUNCTION_INFO_V1(quorate_sql_given_ago);
PG_FUNCTION_INFO_V1(quorate_sql_checked_bound);

/* What one call in a plan remembers */
typedef struct Call
{
	Oid			type;
	FmgrInfo	output;
	int64		passed;
	int			questions;
} Call;

static pg_atomic_uint64 *slots = NULL;

/* The transaction has called a function that gives its id, which it may not have had then. */
static bool gives_id = false;

static ExecutorEnd_hook_type next_ExecutorEnd = NULL;

static void
make_slots(void *memory)
{
	for (int i = 0; i < SLOTS; i++)
		pg_atomic_init_u64((pg_atomic_uint64 *) memory + i, 0);
}

static pg_atomic_uint64 *
slot_of(TransactionId number)
{
	bool		found;

	if (slots == NULL)
		slots = GetNamedDSMSegment("quorate given numbers", SLOTS * sizeof(pg_atomic_uint64), make_slots, &found);
	return &slots[number % SLOTS];
}

static uint64
now_ms(void)
{
	return (GetCurrentTimestamp() / 1000) & TIME_MASK;
}

/* An xmin keeps the time at which it was first given. */
static void
note(TransactionId number, bool is_bound)
{
	if (TransactionIdIsNormal(number) && (is_bound || pg_atomic_read_u64(slot_of(number)) >> 32 != number))
		pg_atomic_write_u64(slot_of(number), (uint64) number << 32 | now_ms() << 1 | (is_bound ? IS_BOUND : 0));
}

/* Programs add or subtract one, so the number's neighbours count as well. */
static int64
given_ago_ms(TransactionId number)
{
	int64		least = NEVER;

	for (int step = -1; step <= 1; step++)
	{
		TransactionId each = number + step;
		uint64		slot = pg_atomic_read_u64(slot_of(each));

		if (slot != 0 && slot >> 32 == each)
			least = Min(least, (int64) ((now_ms() - (slot >> 1)) & TIME_MASK));
	}
	return least;
}

/* A function is about to give this server's own snapshot. */
void
shard_note_given_snapshot(void)
{
	if (!ActiveSnapshotSet())
		return;
	note(GetActiveSnapshot()->xmin, true);
	note(GetActiveSnapshot()->xmax, true);
}

/* The same for the transaction's id at home */
void
shard_note_given_id(void)
{
	(void) slot_of(0);			/* an abort can't attach the memory */
	gives_id = true;
}

static void
end_query(QueryDesc *query)
{
	if (unlikely(gives_id))
		note(GetTopTransactionIdIfAny(), true);
	(next_ExecutorEnd ? next_ExecutorEnd : standard_ExecutorEnd) (query);
}

static void
end_transaction(XactEvent event, void *arg)
{
	if (unlikely(gives_id))
		note(GetTopTransactionIdIfAny(), true);
	gives_id = false;
}

/* (xid): the xmin of a row that a query gives */
Datum
quorate_sql_given_xid(PG_FUNCTION_ARGS)
{
	note(PG_GETARG_TRANSACTIONID(0), false);
	return PG_GETARG_DATUM(0);
}

/* (number), at home: the milliseconds since it was given, or null */
Datum
quorate_sql_given_ago(PG_FUNCTION_ARGS)
{
	int64		ago = given_ago_ms((TransactionId) PG_GETARG_INT64(0));

	if (ago == NEVER)
		PG_RETURN_NULL();
	PG_RETURN_INT64(ago);
}

pg_noreturn static void
refuse(const char *bound, const char *detail)
{
	ereport(ERROR,
			(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
			 errmsg("%s is no bound for xmin on shard \"%s\"", bound, NameStr(this_shard.name)),
			 errdetail_internal("Each shard counts its own transactions. %s", detail),
			 errhint("Take the bound from the tenant's rows, or from a snapshot in the statement that compares their xmin. Or add a column with DEFAULT pg_current_xact_id(), and compare that."),
			 shard_note_refusal()));
}

/* A bound from before the counter's wraparound is higher than the counter too, but it is in its past. */
static bool
is_in_future(int64 number)
{
	uint64		next = U64FromFullTransactionId(ReadNextFullTransactionId()) + 1;

	return number > (number > PG_UINT32_MAX ? next : (uint32) next) && (int32) (number - next) > 0;
}

static bool
is_known_bound(TransactionId id)
{
	uint64		slot = pg_atomic_read_u64(slot_of(id));

	return slot >> 32 == id && (slot & IS_BOUND) != 0;
}

static void
check_bound(Call *call, int64 number, const char *text, bool is_lower)
{
	TransactionId id = (TransactionId) number;
	int64		own_ago = Min(given_ago_ms(id), (GetCurrentTimestamp() - shard_leads_since()) / 1000);
	char	   *answer;

	if (is_known_bound(id))
		return;
	if (is_lower && !RecoveryInProgress() && is_in_future(number))
		refuse(text, "This shard has not reached that number.");
	if (call->questions++ >= MOST_QUESTIONS)
		return;
	answer = shard_ask_for_number("given", psprintf("%u", id));
	if (strcmp(answer, "unknown") == 0)
		return;
	if (strcmp(answer, "never") != 0 && strtoi64(answer, NULL, 10) < own_ago)
		refuse(text, psprintf("An earlier statement has got that id or snapshot from shard \"%s\".", NameStr(this_shard.home)));
	note(id, true);
}

/* (bound, is a lower one): returns the bound, which is a number or a snapshot. */
Datum
quorate_sql_checked_bound(PG_FUNCTION_ARGS)
{
	Call	   *call = fcinfo->flinfo->fn_extra;
	char	   *text;
	char	   *rest;
	int64		number;
	Oid			function;

	if (call == NULL)
	{
		bool		is_varlena;

		call = MemoryContextAllocZero(fcinfo->flinfo->fn_mcxt, sizeof(Call));
		call->type = get_fn_expr_argtype(fcinfo->flinfo, 0);
		getTypeOutputInfo(call->type, &function, &is_varlena);
		fmgr_info_cxt(function, &call->output, fcinfo->flinfo->fn_mcxt);
		fcinfo->flinfo->fn_extra = call;
	}
	text = OutputFunctionCall(&call->output, PG_GETARG_DATUM(0));
	number = strtoi64(text, &rest, 10);
	if (*rest == ':')
		number = strtoi64(rest + 1, NULL, 10);
	else if (*rest != '\0' && *rest != '.')
		return PG_GETARG_DATUM(0);	/* a date, for example, beside an expression that has xmin in it */
	else if (shard_is_fetched_id(number))
	{
		/* The transaction got its id on this shard at the same moment as that of home. */
		Oid			parameter;

		if (is_known_bound((TransactionId) number) && (TransactionId) number != GetTopTransactionId())
			ereport(ERROR,
					(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
					 errmsg("%s is both this transaction's id and a bound for xmin on shard \"%s\"", text, NameStr(this_shard.name)),
					 errhint("Run the transaction again, so that it gets another id."),
					 shard_note_refusal()));
		getTypeInputInfo(call->type, &function, &parameter);
		return OidInputFunctionCall(function, psprintf("%u", GetTopTransactionId()), parameter, -1);
	}
	if (number != call->passed && number > 0 && TransactionIdIsNormal((TransactionId) number) && shard_can_ask_for_numbers())
		check_bound(call, number, text, PG_GETARG_BOOL(1));
	call->passed = number;
	return PG_GETARG_DATUM(0);
}

void
shard_install_bounds(void)
{
	next_ExecutorEnd = ExecutorEnd_hook;
	ExecutorEnd_hook = end_query;
	RegisterXactCallback(end_transaction, NULL);
}

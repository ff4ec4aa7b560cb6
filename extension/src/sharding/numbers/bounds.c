/*-------------------------------------------------------------------------
 *
 * bounds.c
 *	  Accept a bound for xmin only if there is evidence that it is this shard's number.
 *
 * A poller passes a number from an earlier statement as its bound.  That is right
 * if the number came from this shard, as an xmin or as a part of its snapshot.
 * It is wrong if it is an id or a snapshot of home, and the number itself doesn't
 * tell which it is.  So a bound is refused, unless
 *
 *	- this shard remembers having given it to a client,
 *	- a row of the same key has it as its xmin,
 *	- the statement returns the bound for the next poll (planner/versions.c),
 *	- it is from the time when this shard gave its own ids (own_ids.c), or
 *	- it is too low or too high to be a number of home.
 *
 * The last four need no memory, so they let a poller go on after a restart.
 * Any of them may hold for a number of home by chance.  Therefore home remembers its
 * numbers too, and a bound is also refused if home has given it more recently than
 * this shard first gave it.  So is a lower bound that this shard hasn't reached.
 *
 * A number of home that this shard has handed on in a snapshot isn't refused, but replaced
 * by the shard's own number of that moment (translations.c).
 *
 * A bound that was refused stays refused for that table and key, because evidence
 * may turn up by chance while the poller retries.  That ends when it begins again
 * from 0, since the shard may then give it the very same number.
 *
 * A bound that has passed is remembered as well, so a poller whose bound stays
 * the same is checked only once.  A follower also asks what its leader remembers.
 * planner/versions.c puts the calls into queries.
 *
 * The memory is a table in which a number overwrites an earlier one with the same
 * remainder.  It doesn't outlast the server.  An earlier leader may have given any
 * number, so what home gave before this shard's leader began to lead doesn't count.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the table that is searched.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_inherits.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "port/atomics.h"
#include "storage/dsm_registry.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/numbers/numbers.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

#define SLOTS			(1 << 18)

/* A slot has the number in its upper half, then the time in milliseconds, and then this bit. */
#define IS_BOUND		1
#define TIME_MASK		0x7FFFFFFF

/* So many refusals are remembered. */
#define REFUSALS		1024

#define NEVER			PG_INT64_MAX

/* A bound may be a column, with another value in each row. */
#define MOST_QUESTIONS	8

/* We assume that no program adds more than this to an id. */
#define LARGEST_OFFSET	1000000

PG_FUNCTION_INFO_V1(quorate_sql_given_xid);
PG_FUNCTION_INFO_V1(quorate_sql_recall_number);
PG_FUNCTION_INFO_V1(quorate_sql_checked_bound);

/* What one call in a plan remembers */
typedef struct Call
{
	Oid			type;
	FmgrInfo	output;
	int64		passed;
	TransactionId instead;		/* of that number, or InvalidTransactionId */
	int			questions;
} Call;

/* What a server knows about a number */
typedef struct Recollection
{
	int64		given_ms;		/* how long ago it gave the number, or NEVER */
	int64		leads_ms;		/* for how long it has been the leader */
	bool		is_bound;		/* the number is from its snapshot, or has passed as a bound */
	bool		is_far_ahead;	/* of its counter */
} Recollection;

typedef struct Memory
{
	pg_atomic_uint64 slots[SLOTS];
	pg_atomic_uint64 nrefusals;
	pg_atomic_uint64 refusals[REFUSALS];	/* a ring.  Each has poller_of() in its upper half, and then the number. */
} Memory;

static Memory *shared = NULL;

/* The transaction has called a function that gives its id, which it may not have had then. */
static bool gives_id = false;
ENDS_WITH_TRANSACTION(gives_id);

static void
make_memory(void *place)
{
	Memory	   *made = place;

	for (int i = 0; i < SLOTS; i++)
		pg_atomic_init_u64(&made->slots[i], 0);
	pg_atomic_init_u64(&made->nrefusals, 0);
	for (int i = 0; i < REFUSALS; i++)
		pg_atomic_init_u64(&made->refusals[i], 0);
}

static Memory *
memory(void)
{
	bool		found;

	if (shared == NULL)
		shared = GetNamedDSMSegment("quorate given numbers", sizeof(Memory), make_memory, &found);
	return shared;
}

static pg_atomic_uint64 *
slot_of(TransactionId number)
{
	return &memory()->slots[number % SLOTS];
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
	(void) memory();			/* an abort can't attach the memory */
	gives_id = true;
}

/* When a query or the transaction ends: notes the transaction's id, if a function may have given it to the client. */
void
shard_note_late_id(void)
{
	if (unlikely(gives_id))
		note(GetTopTransactionIdIfAny(), true);
}

/* (xid): the xmin of a row that a query gives */
Datum
quorate_sql_given_xid(PG_FUNCTION_ARGS)
{
	note(PG_GETARG_TRANSACTIONID(0), false);
	return PG_GETARG_DATUM(0);
}

/* The table that the planner has named in this call.  A search of it passes by all rights, so a client's own call has none. */
static Oid
table_of(FunctionCallInfo fcinfo)
{
	return castNode(FuncExpr, fcinfo->flinfo->fn_expr)->funcformat == COERCE_SQL_SYNTAX ? PG_GETARG_OID(3) : InvalidOid;
}

/* A hash of the database, the table and the key, as far as the call knows them */
static uint32
poller_of(FunctionCallInfo fcinfo)
{
	uint32		hash = hash_combine(murmurhash32(MyDatabaseId), murmurhash32(table_of(fcinfo)));
	int16		length;
	bool		is_by_value;

	if (shard_rows_of(table_of(fcinfo)).kind != ROWS_SHARDED || PG_ARGISNULL(4))
		return hash;
	get_typlenbyval(get_fn_expr_argtype(fcinfo->flinfo, 4), &length, &is_by_value);
	return hash_combine(hash, datum_image_hash(PG_GETARG_DATUM(4), is_by_value, length));
}

static int
count_refusals(void)
{
	uint64		count = pg_atomic_read_u64(&memory()->nrefusals);

	return Min(count, REFUSALS);
}

static bool
was_refused(FunctionCallInfo fcinfo, TransactionId number)
{
	int			count = count_refusals();
	uint64		wanted = count > 0 ? (uint64) poller_of(fcinfo) << 32 | number : 0;

	for (int i = 0; i < count; i++)
	{
		if (pg_atomic_read_u64(&shared->refusals[i]) == wanted)
			return true;
	}
	return false;
}

static void
forget_refusals(FunctionCallInfo fcinfo)
{
	int			count = count_refusals();
	uint32		poller = count > 0 ? poller_of(fcinfo) : 0;

	for (int i = 0; i < count; i++)
	{
		uint64		refusal = pg_atomic_read_u64(&shared->refusals[i]);

		if (refusal >> 32 == poller)
			(void) pg_atomic_compare_exchange_u64(&shared->refusals[i], &refusal, 0);
	}
}

/* The refusal of InvalidTransactionId isn't remembered. */
pg_noreturn static void
refuse(FunctionCallInfo fcinfo, TransactionId number, const char *bound, const char *detail)
{
	/* It is false if the statement already returns the next bound. */
	bool		needs_evidence = PG_GETARG_BOOL(2);

	if (TransactionIdIsValid(number) && !was_refused(fcinfo, number))
		pg_atomic_write_u64(&shared->refusals[pg_atomic_fetch_add_u64(&shared->nrefusals, 1) % REFUSALS],
							(uint64) poller_of(fcinfo) << 32 | number);
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("%s is no bound for xmin on shard \"%s\"", bound, NameStr(this_shard.name)),
				 errdetail_internal("Each shard counts its own transactions. %s", detail),
				 needs_evidence ?
				 errhint("Let this statement also return the next bound, as xmin, its max() or a snapshot, and begin with the bound 0. Or add a column with DEFAULT pg_current_xact_id(), and compare that.") :
				 errhint("Begin again with the bound 0, and take each later bound only from the result of this poll. Or add a column with DEFAULT pg_current_xact_id(), and compare that."));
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

static Recollection
recall(int64 number)
{
	return (Recollection) {given_ago_ms((TransactionId) number), (GetCurrentTimestamp() - shard_leads_since()) / 1000,
		is_known_bound((TransactionId) number), number > LARGEST_OFFSET && is_in_future(number - LARGEST_OFFSET)};
}

/* (number), on a leader: the fields of a Recollection, as text */
Datum
quorate_sql_recall_number(PG_FUNCTION_ARGS)
{
	Recollection known;

	shard_require_shard();
	known = recall(PG_GETARG_INT64(0));
	PG_RETURN_TEXT_P(cstring_to_text(psprintf(INT64_FORMAT " " INT64_FORMAT " %d %d",
											  known.given_ms, known.leads_ms, known.is_bound, known.is_far_ahead)));
}

/* Returns false if that server doesn't answer. */
static bool
ask_to_recall(const char *purpose, int64 number, Recollection *known)
{
	char	   *rest = shard_ask_for_number(purpose, psprintf(INT64_FORMAT, number));

	if (strcmp(rest, "unknown") == 0)
		return false;
	known->given_ms = strtoi64(rest, &rest, 10);
	known->leads_ms = strtoi64(rest, &rest, 10);
	known->is_bound = strtoi64(rest, &rest, 10) != 0;
	known->is_far_ahead = strtoi64(rest, &rest, 10) != 0;
	return true;
}

/* Searches the rows that have this key in the column, or all rows if there is no column. */
static SysScanDesc
begin_search(Relation table, const char *column, Datum key)
{
	Form_pg_attribute attribute;
	Oid			operator;
	Relation	index;
	ScanKeyData equality;
	SysScanDesc scan;

	if (column == NULL)
		return systable_beginscan(table, InvalidOid, false, GetActiveSnapshot(), 0, NULL);
	attribute = TupleDescAttr(RelationGetDescr(table), get_attnum(RelationGetRelid(table), column) - 1);
	operator = lookup_type_cache(getBaseType(attribute->atttypid), TYPECACHE_EQ_OPR)->eq_opr;
	index = shard_index_for(table, attribute->attnum, operator);
	ScanKeyEntryInitialize(&equality, 0, attribute->attnum, BTEqualStrategyNumber, InvalidOid, attribute->attcollation,
						   get_opcode(operator), key);
	scan = systable_beginscan(table, index != NULL ? RelationGetRelid(index) : InvalidOid, index != NULL, GetActiveSnapshot(), 1, &equality);
	if (index != NULL)
		index_close(index, AccessShareLock);
	return scan;
}

/* Whether a row has the id, or the one before or after it, as its xmin.  In a sharded table, only the key's rows count. */
static bool
has_row_of(TransactionId id, Oid relation, NullableDatum key)
{
	Rows		rows = shard_rows_of(relation);
	char	   *column = rows.kind == ROWS_SHARDED ? get_attname(relation, rows.key, false) : NULL;
	bool		found = false;

	foreach_oid(each, find_all_inheritors(relation, AccessShareLock, NULL))
	{
		Relation	table = table_open(each, NoLock);

		if (!found && table->rd_rel->relkind == RELKIND_RELATION)
		{
			SysScanDesc scan = begin_search(table, key.isnull ? NULL : column, key.value);
			HeapTuple	row;

			while (!found && (row = systable_getnext(scan)) != NULL)
			{
				CHECK_FOR_INTERRUPTS();
				found = (TransactionId) (HeapTupleHeaderGetRawXmin(row->t_data) - id + 1) <= 2 &&
					(!key.isnull || column == NULL || heap_attisnull(row, get_attnum(each, column), RelationGetDescr(table)));
			}
			systable_endscan(scan);
		}
		table_close(table, NoLock);
	}
	return found;
}

/*
 * A poller that returns its next bound, or a number that this shard has given too, may mean the shard's own number.
 * Only a translation to a lower one is safe then, because it can repeat rows but not miss any.
 */
static TransactionId
translation_for(TransactionId id, bool needs_evidence, bool was_given)
{
	TransactionId own = shard_translation_of(id);

	return (own <= id ? needs_evidence || !was_given : needs_evidence && !was_given) ? own : InvalidTransactionId;
}

static bool
is_from_before_update(TransactionId id)
{
	return shard_own_ids().below != 0 && TransactionIdPrecedes(id, (TransactionId) shard_own_ids().below);
}

/* Returns the number to use instead, or InvalidTransactionId. */
static TransactionId
check_bound(FunctionCallInfo fcinfo, int64 number, const char *text)
{
	Call	   *call = fcinfo->flinfo->fn_extra;
	TransactionId id = (TransactionId) number;
	bool		is_lower = PG_GETARG_BOOL(1);
	bool		needs_evidence = PG_GETARG_BOOL(2) && number >= LOWEST_GIVEN_ID && number < PG_UINT32_MAX;
	Recollection own = recall(number);
	Recollection home = {NEVER};
	bool		has_answered;
	TransactionId remembered;
	bool		has_leaders_memory = !RecoveryInProgress();
	Oid			relation = table_of(fcinfo);
	TransactionId instead = needs_evidence || OidIsValid(relation) ?
		translation_for(id, needs_evidence, own.given_ms != NEVER) : InvalidTransactionId;

	if (was_refused(fcinfo, id))
		refuse(fcinfo, id, text, "That number has been refused before, and the poller has not begun again from 0.");
	if (own.is_bound || TransactionIdIsValid(instead))
		return instead;
	if (is_lower && !RecoveryInProgress() && is_in_future(number))
		refuse(fcinfo, id, text, "This shard has not reached that number.");
	if (RecoveryInProgress() && (needs_evidence || call->questions < MOST_QUESTIONS) && ask_to_recall("leader", number, &own))
	{
		own.given_ms = Min(own.given_ms, given_ago_ms(id));
		has_leaders_memory = true;
	}
	has_answered = !own.is_bound && call->questions++ < MOST_QUESTIONS && ask_to_recall("given", number, &home);
	/* A server that hasn't answered may have the evidence, so the poller's next attempt must be checked anew. */
	remembered = has_answered && has_leaders_memory ? id : InvalidTransactionId;
	if (home.given_ms < Min(own.given_ms, own.leads_ms))
		refuse(fcinfo, remembered, text, psprintf("An earlier statement has got that id or snapshot from shard \"%s\".", NameStr(this_shard.home)));
	if (needs_evidence && own.given_ms == NEVER && !home.is_far_ahead && !is_from_before_update(id) &&
		!(OidIsValid(relation) && has_row_of(id, relation, fcinfo->args[4])))
		refuse(fcinfo, remembered, text, "This shard does not remember having given that number, and no row of the key has it, so it may be that of another shard.");
	if (has_answered || own.is_bound)
		note(id, true);
	return InvalidTransactionId;
}

/* (bound, is a lower one, needs evidence, table or 0, the row's key): returns the bound, which is a number or a snapshot. */
Datum
quorate_sql_checked_bound(PG_FUNCTION_ARGS)
{
	Call	   *call = fcinfo->flinfo->fn_extra;
	char	   *text;
	char	   *rest;
	int64		number;
	Oid			function;
	Oid			parameter;

	/* Only the key may be null. */
	if (PG_ARGISNULL(0) || PG_ARGISNULL(1) || PG_ARGISNULL(2) || PG_ARGISNULL(3))
		PG_RETURN_NULL();
	if (call == NULL)
	{
		bool		is_varlena;

		call = MemoryContextAllocZero(fcinfo->flinfo->fn_mcxt, sizeof(Call));
		call->passed = PG_INT64_MIN;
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
		if (is_known_bound((TransactionId) number) && (TransactionId) number != GetTopTransactionId())
			shard_refuse(ERRCODE_T_R_SERIALIZATION_FAILURE,
						 errmsg("%s is both this transaction's id and a bound for xmin on shard \"%s\"", text, NameStr(this_shard.name)),
						 errhint("Run the transaction again, so that it gets another id."));
		getTypeInputInfo(call->type, &function, &parameter);
		return OidInputFunctionCall(function, psprintf("%u", GetTopTransactionId()), parameter, -1);
	}
	if (number != call->passed)
		call->instead = InvalidTransactionId;
	if (number != call->passed && number > FirstNormalTransactionId && TransactionIdIsNormal((TransactionId) number) && shard_can_ask_for_numbers())
		call->instead = check_bound(fcinfo, number, text);
	else if (number != call->passed && number <= FirstNormalTransactionId && PG_GETARG_BOOL(1))
		forget_refusals(fcinfo);
	call->passed = number;
	if (!TransactionIdIsValid(call->instead))
		return PG_GETARG_DATUM(0);
	text = strchr(text, ':') != NULL ? psprintf("%u:%u:", call->instead, call->instead) : psprintf("%u", call->instead);
	getTypeInputInfo(call->type, &function, &parameter);
	return OidInputFunctionCall(function, text, parameter, -1);
}

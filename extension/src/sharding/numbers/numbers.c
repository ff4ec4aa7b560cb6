/*-------------------------------------------------------------------------
 *
 * numbers.c
 *	  The database's transaction ids, WAL positions, slots and logical messages.
 *
 * Each shard counts transactions and WAL for itself, and a client must not take
 * those numbers for the database's.  planner/substitutes.c sends the calls here.
 * See docs/internals/decisions.md#0048-numbers-of-the-database.
 *
 * A substitute asks the gateway in the middle of the statement
 * (gateway/ask.c).  gateway/src/shards/questions/numbers.ts answers these questions,
 * and gateway/shard-protocol.md lists them.
 *
 * Sessions without a gateway, those that have asked for one shard, and the
 * gateway's own questions get PostgreSQL's function unchanged.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "executor/executor.h"
#include "funcapi.h"
#include "replication/message.h"
#include "tcop/pquery.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/pg_lsn.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"
#include "varatt.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/numbers/numbers.h"
#include "sharding/planner/planner.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/* See lib/sharding/src/feed/shard-log.ts */
#define REPEAT_PREFIX		"quorate repeat"

#define FEED_POSITIONS_NAME	"quorate_sharding.feed_positions"

/* A call that runs for each row of a statement doesn't ask each time. */
#define POSITION_LIFE_MS	100

PG_FUNCTION_INFO_V1(quorate_sql_substitute);
PG_FUNCTION_INFO_V1(quorate_sql_top_xid);
PG_FUNCTION_INFO_V1(quorate_sql_fetched_xid);
PG_FUNCTION_INFO_V1(quorate_sql_export_held_snapshot);

/* What one call in a plan remembers */
typedef struct Call
{
	const Substitute *substitute;
	FmgrInfo	original;
	XLogRecPtr	position;
	CommandId	asked_in;
	TimestampTz asked_at;
} Call;

static bool wants_feed_positions = true;

/* The id that the gateway has given to this local transaction, or 0 */
static uint64 known_id = 0;
ENDS_WITH_TRANSACTION(known_id);

/* A substitute is showing its original to the other guards. */
static bool is_checking_original = false;

/* This transaction has got that id from home. */
bool
shard_is_fetched_id(uint64 id)
{
	return id != 0 && known_id == id;
}

static bool
may_commit_or_stream(Portal portal)
{
	return portal != NULL &&
		(portal->commandTag == CMDTAG_CALL || portal->commandTag == CMDTAG_DO || portal->commandTag == CMDTAG_COPY);
}

/* A gateway can run the statement again in a transaction block.  Without a portal, a trigger is a deferred one. */
static bool
can_be_repeated(void)
{
	return !quorate_request_has_committed() && !may_commit_or_stream(ActivePortal) && !may_commit_or_stream(GetPortalByName("")) &&
		(ActivePortal != NULL || DatumGetInt32(OidFunctionCall0(F_PG_TRIGGER_DEPTH)) == 0);
}

static uint64
transaction_id(void)
{
	char	   *answer;
	uint64		id;

	if (known_id != 0)
		return known_id;
	answer = shard_ask_for_number("id", IsTransactionBlock() ? "block" : can_be_repeated() ? "repeatable" : "alone");
	if (strcmp(answer, "repeat") == 0)
	{
		shard_take_back_traces();
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("a transaction on shard \"%s\" gets its id from shard \"%s\"",
							NameStr(this_shard.name), NameStr(this_shard.home)),
					 errcondition_needs_block(),
					 errhint("Run the statement between BEGIN and COMMIT."));
	}
	if (strncmp(answer, "detached ", 9) == 0)
		ereport(WARNING,
				(errmsg("snapshots and pg_xact_status() show this transaction as committed before it has ended"),
				 errdetail("Its id is unique, but shard \"%s\" could not join the transaction at this point.", NameStr(this_shard.home)),
				 errhint("Call pg_current_xact_id() earlier, between BEGIN and COMMIT.")));
	id = strtou64(answer + strcspn(answer, " "), NULL, 10);
	/* Home serves while it skips our own ids, so this transaction may have begun there before that. */
	if (shard_own_ids().is_exact && id < shard_own_ids().below)
		shard_refuse(ERRCODE_T_R_SERIALIZATION_FAILURE,
					 errmsg("this transaction got its id before shard \"%s\" was upgraded", NameStr(this_shard.name)),
					 errhint("Run the transaction again."));
	shard_note_homes_id(id);
	known_id = id;
	return known_id;
}

static Datum
call_original(Call *call, FunctionCallInfo fcinfo)
{
	return call->original.fn_addr(fcinfo);
}

/* Only a transaction that has reached a second shard has a name. */
static bool
has_written(void)
{
	return TransactionIdIsValid(GetTopTransactionIdIfAny()) ||
		(GetConfigOption("quorate.branch", false, false)[0] != '\0' && strcmp(shard_ask_for_number("assigned", ""), "yes") == 0);
}

/* Its argument says whether the caller compares the id with xmin. */
static Datum
shared_id(Call *call, FunctionCallInfo fcinfo)
{
	Oid			function = call->substitute->function;
	bool		assigns = function == F_PG_CURRENT_XACT_ID || function == F_TXID_CURRENT;

	if (PG_GETARG_BOOL(0) || (!assigns && !has_written()))
		return call_original(call, fcinfo);
	return UInt64GetDatum(this_shard.is_home ? U64FromFullTransactionId(GetTopFullTransactionId()) : transaction_id());
}

static Datum
shared_status(Call *call, FunctionCallInfo fcinfo)
{
	uint64		id = DatumGetUInt64(PG_GETARG_DATUM(0));
	char	   *answer;

	if (shard_gave_own_id(id))
		return call_original(call, fcinfo);
	answer = shard_ask_for_number("status", psprintf(UINT64_FORMAT, id));
	shard_note_read_elsewhere();
	if (strcmp(answer, "unknown") == 0)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(answer));
}

static Datum
shared_position(Call *call, FunctionCallInfo fcinfo)
{
	if (this_shard.is_home && !wants_feed_positions)
		return call_original(call, fcinfo);
	if (call->asked_at < GetCurrentStatementStartTimestamp() || call->asked_in != GetCurrentCommandId(false) ||
		TimestampDifferenceExceeds(call->asked_at, GetCurrentTimestamp(), POSITION_LIFE_MS))
	{
		char	   *answer = shard_ask_for_number("position", psprintf("%s%s", call->substitute->name, wants_feed_positions ? "" : " home"));

		if (strcmp(answer, "own") == 0)
			return call_original(call, fcinfo);
		call->position = strtou64(answer, NULL, 10);
		call->asked_in = GetCurrentCommandId(false);
		call->asked_at = GetCurrentTimestamp();
	}
	PG_RETURN_LSN(call->position);
}

/*
 * A statement that runs on all shards emits its messages on each of them, as an
 * event trigger does.  A feed must give them once, and a reader of this shard
 * alone still needs them.  So we announce the message as a repetition of home's.
 */
static Datum
shared_message(Call *call, FunctionCallInfo fcinfo)
{
	char	   *prefix = text_to_cstring(PG_GETARG_TEXT_PP(1));

	if (shard_everywhere && !shard_is_in_sharded_trigger())
	{
		bytea	   *content = PG_GETARG_BYTEA_PP(2);
		StringInfoData both;

		initStringInfo(&both);
		appendBinaryStringInfo(&both, prefix, strlen(prefix) + 1);
		appendBinaryStringInfo(&both, VARDATA_ANY(content), VARSIZE_ANY_EXHDR(content));
		(void) LogLogicalMessage(REPEAT_PREFIX, both.data, both.len, PG_GETARG_BOOL(0), false);
	}
	return call_original(call, fcinfo);
}

/* A new slot of pgoutput becomes a change feed, and the caller gets the position at which that begins. */
static Datum
shared_slot(Call *call, FunctionCallInfo fcinfo)
{
	Datum		result = call_original(call, fcinfo);
	TupleDesc	columns;
	char	   *answer;

	if (call->substitute->function == F_PG_DROP_REPLICATION_SLOT)
	{
		(void) shard_ask_for_number("slot", "");
		return result;
	}
	/* A feed is neither temporary nor for two-phase decoding. */
	if (namestrcmp(PG_GETARG_NAME(1), "pgoutput") != 0 || PG_GETARG_BOOL(2) || PG_GETARG_BOOL(3))
		return result;
	answer = shard_ask_for_number("slot", NameStr(*PG_GETARG_NAME(0)));
	if (strcmp(answer, "own") == 0)
		return result;
	(void) get_call_result_type(fcinfo, NULL, &columns);
	return HeapTupleGetDatum(heap_form_tuple(BlessTupleDesc(columns),
											 (Datum[]) {PG_GETARG_DATUM(0), LSNGetDatum(strtou64(answer, NULL, 10))},
											 (bool[]) {false, false}));
}

/* The caller needs the right to PostgreSQL's function, and our guards must hear of that function. */
static Call *
begin_call(FmgrInfo *function)
{
	Call	   *call = MemoryContextAllocZero(function->fn_mcxt, sizeof(Call));
	Oid			original;

	shard_require_shard();
	call->substitute = shard_substituted_by(function->fn_oid);
	original = call->substitute->function;
	shard_check_right_to_call(original);
	is_checking_original = true;
	shard_check_original(function, original);
	fmgr_info_cxt(original, &call->original, function->fn_mcxt);
	return call;
}

/* The code of all functions quorate.shared_NAME() */
Datum
quorate_sql_substitute(PG_FUNCTION_ARGS)
{
	Call	   *call = fcinfo->flinfo->fn_extra;

	if (call == NULL)
		call = fcinfo->flinfo->fn_extra = begin_call(fcinfo->flinfo);
	if (call->substitute->purpose == FOR_SNAPSHOT || call->substitute->purpose == FOR_STATUS || call->substitute->purpose == FOR_TIME ?
		!shard_can_ask_for_numbers() : !shard_speaks_for_database())
		return call_original(call, fcinfo);
	switch (call->substitute->purpose)
	{
		case FOR_ID:
			return shared_id(call, fcinfo);
		case FOR_SNAPSHOT:
			return shard_homes_snapshot();
		case FOR_STATUS:
			return shared_status(call, fcinfo);
		case FOR_POSITION:
			return shared_position(call, fcinfo);
		case FOR_MESSAGE:
			return shared_message(call, fcinfo);
		case FOR_SLOT:
			return shared_slot(call, fcinfo);
		case FOR_TIME:
			PG_RETURN_TIMESTAMPTZ(shard_client_time());
	}
	pg_unreachable();
}

/* (xid): the id of the whole transaction for one of our own subtransactions, and any other id as it is */
Datum
quorate_sql_top_xid(PG_FUNCTION_ARGS)
{
	TransactionId id = PG_GETARG_TRANSACTIONID(0);

	PG_RETURN_TRANSACTIONID(TransactionIdIsCurrentTransactionId(id) ? GetTopTransactionId() : id);
}

/* (xid): home's id in the place of this transaction's own, if the client may have fetched that.  Any other id stays. */
Datum
quorate_sql_fetched_xid(PG_FUNCTION_ARGS)
{
	TransactionId id = PG_GETARG_TRANSACTIONID(0);
	uint64	   *fetched = fcinfo->flinfo->fn_extra;

	if (id != GetTopTransactionIdIfAny() || !shard_speaks_for_database())
		PG_RETURN_TRANSACTIONID(id);
	if (known_id != 0)
		PG_RETURN_TRANSACTIONID((TransactionId) known_id);
	if (fetched == NULL)
	{
		bool		is_spread = GetConfigOption("quorate.branch", false, false)[0] != '\0';
		uint64		answer = is_spread ? strtou64(shard_ask_for_number("fetched", ""), NULL, 10) : 0;

		fetched = fcinfo->flinfo->fn_extra = MemoryContextAlloc(fcinfo->flinfo->fn_mcxt, sizeof(uint64));
		*fetched = answer;
	}
	PG_RETURN_TRANSACTIONID(*fetched != 0 ? (TransactionId) *fetched : id);
}

/* pg_export_snapshot() for READ COMMITTED: the gateway has had all shards hold one snapshot. */
Datum
quorate_sql_export_held_snapshot(PG_FUNCTION_ARGS)
{
	Snapshot	held;
	char	   *name;

	shard_check_right_to_call(F_PG_EXPORT_SNAPSHOT);
	held = shard_take_held_snapshot();
	name = ExportSnapshot(held != NULL ? held : GetActiveSnapshot());
	if (held != NULL)
		UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
	PG_RETURN_TEXT_P(cstring_to_text(name));
}

/* For bounds.c.  Gateways ask whether an id is assigned, but only a client's call of that has a substitute. */
static void
note_given_number(Oid function, bool is_substituted)
{
	if ((function == F_PG_CURRENT_SNAPSHOT || function == F_TXID_CURRENT_SNAPSHOT) && !is_substituted)
		shard_note_given_snapshot();
	else if (this_shard.is_home &&
			 (function == F_PG_CURRENT_XACT_ID || function == F_TXID_CURRENT || (is_substituted && shard_is_id_function(function))))
		shard_note_given_id();
}

/* Returns true, once, if the function that is being accessed is the original that a substitute shows to the guards. */
bool
shard_take_original_check(void)
{
	bool		is_original = is_checking_original;

	is_checking_original = false;
	return is_original;
}

/* A function is about to run.  Away from home, refuses the calls that have no substitute, and those that no planner has seen. */
void
shard_check_number_call(Oid function, bool is_original)
{
	bool		needs_home;

	if (!shard_in_own_code)
		note_given_number(function, is_original);
	if (this_shard.is_home || is_original)
		return;
	needs_home = function == F_PG_CREATE_LOGICAL_REPLICATION_SLOT;
	if ((needs_home || shard_is_id_function(function)) && shard_speaks_for_database() &&
		(needs_home || !shard_definition_takes_call()))
		shard_refuse(ERRCODE_QUORATE_NOT_HERE,
					 errmsg("%s() would answer for shard \"%s\" alone", get_func_name(function), NameStr(this_shard.name)),
					 needs_home ? errhint("Call it in a SELECT that the client sends, not in a default, a trigger or a function.") :
					 errhint("Call it in a statement or in the body of a function."));
}

void
shard_define_numbers(void)
{
	DefineCustomBoolVariable(FEED_POSITIONS_NAME,
							 "While a change feed exists, pg_current_wal_lsn() gives the feed's position.",
							 "Off: it gives that of the first shard.",
							 &wants_feed_positions, true,
							 PGC_USERSET, GUC_NO_SHOW_ALL | GUC_NOT_IN_SAMPLE,
							 NULL, NULL, NULL);
}

/*-------------------------------------------------------------------------
 *
 * call.c
 *	  Make a call, and keep the other shards in step with EXCEPTION blocks.
 *
 * The backend sends the statement to its gateway as a notice, and waits.  The
 * gateway may need this shard for the statement, too, and only this backend is in
 * the transaction.  So while it waits, it runs the requests that the gateway
 * delivers (serve.c).  Those may make calls again, so calls form a stack over all
 * shards, just as functions do on one server.
 *
 * An EXCEPTION block is a subtransaction.  At the first call inside it, the gateway
 * makes a savepoint on the other shards.  When the block ends, a notice has the
 * gateway release that savepoint or roll back to it.  The backend needn't wait for
 * that, because the gateway finishes it before it reads the backend's next message.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/namespace.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/pqmq.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "parser/parser.h"
#include "tcop/pquery.h"
#include "utils/guc.h"
#include "utils/json.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/plancache.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* The first byte of what a gateway delivers */
#define DELIVERED_REQUEST	'S'
#define DELIVERED_RESULT	'R'
#define DELIVERED_ERROR		'E'
#define DELIVERED_REFUSAL	'F' /* an error that no EXCEPTION block may hide */
#define DELIVERED_DECLINE	'D' /* the gateway has done nothing, not even the call's steps */

/* The open subtransactions that functions have begun.  The first "saved_blocks" of them have a savepoint on the other shards. */
static List *blocks = NIL;
static int	saved_blocks = 0;
static bool begins_own_savepoint = false;

/* Whether a call may have written in this transaction, and the last command in which one has */
static bool has_written = false;
ENDS_WITH_TRANSACTION(has_written);
static CommandId written_by;

/* Under a STABLE trigger that has waited: the tables that its statement may have written on other shards, and its command */
static struct
{
	List	   *tables;
	CommandId	command;
}			statement;
BELONGS_TO_FRAME(statement);

/*
 * A gateway's order takes no calls, unless it fires deferred triggers for that purpose.  A trigger that runs without a portal
 * is in the commit.  The gateway declines its call, or repeats the statement in a transaction block (triggers.c).
 */
static bool
is_moment_for_calls(void)
{
	if (ActivePortal == NULL)
		return shard_is_in_hidden_function();
	return ActivePortal->commandTag != CMDTAG_COMMIT && (ActivePortal->commandTag != CMDTAG_SET || shard_fires_before_commit());
}

bool
shard_may_call(void)
{
	int			encoding = pg_get_client_encoding();

	return shard_gateway_has_calls() && shard_nested != NESTED_ALLOW && !shard_everywhere && !shard_is_in_definition() &&
		is_moment_for_calls() && !RecoveryInProgress() && !IsInParallelMode() && !InSecurityRestrictedOperation() &&
		standard_conforming_strings && (encoding == PG_UTF8 || encoding == PG_SQL_ASCII);
}

bool
shard_is_in_exception_block(void)
{
	return blocks != NIL;
}

/*
 * Comes before a function's query is gathered, if the other shards must read with another
 * role than the session's, or know of a cascade.  An error may keep that question from being
 * sent.  So we name its ticket, or the session's next question would get this role.
 */
void
shard_announce_caller(const char *ticket, bool needs_signature)
{
	StringInfoData caller;

	shard_tell_client_text();
	if (!needs_signature && GetUserId() == GetOuterUserId() && !shard_is_serving() && shard_turn.cascaded == NULL)
		return;
	initStringInfo(&caller);
	shard_describe_caller(&caller);
	shard_tell_caller(psprintf("as %s", ticket), caller.data, caller.len);
}

/*
 * A STABLE function must not see what its statement has written.  The other shards can hide this shard's
 * calls from a gathered query (session/commands.c), but not those of other shards' triggers.
 */
void
shard_check_not_behind_call(QueryDesc *query, bool is_gathered)
{
	bool		is_behind = has_written && query->snapshot->curcid <= written_by &&
		!(is_gathered && statement.tables == NIL && shard_gateway_answers());

	foreach_oid(table, query->snapshot->curcid <= statement.command ? statement.tables : NIL)
		is_behind |= shard_plan_uses(query->plannedstmt, table);
	if (is_behind)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a STABLE function cannot read other shards after its statement has written there"),
					 errhint("Call the function in a statement of its own, or make it VOLATILE."));
}

/* Until the overrides are undone, these tables count as written on other shards for a query with this snapshot. */
void
shard_note_written_since(Snapshot snapshot, List *tables)
{
	override_variable(statement.tables, tables);
	override_variable(statement.command, snapshot->curcid);
}

/* A later run of an INSERT begins, with the command of the first one. */
void
shard_forget_written_by_call(void)
{
	has_written = false;
}

/*
 * EXCEPTION blocks
 */

/* The subtransaction stands for a gateway's savepoint, which the other shards get from the gateway itself. */
void
shard_begin_own_savepoint(void)
{
	begins_own_savepoint = true;
	BeginInternalSubTransaction(NULL);
}

/* Notes a subtransaction that a function begins.  That of a client's SAVEPOINT begins after its portal has ended. */
void
shard_begin_exception_block(SubTransactionId own)
{
	MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

	if (shard_gateway_answers() && shard_known && ActivePortal != NULL && !begins_own_savepoint)
		blocks = lappend_xid(blocks, own);
	begins_own_savepoint = false;
	MemoryContextSwitchTo(old);
}

/* If the other shards have a savepoint for this subtransaction, the gateway releases it, or rolls back to it. */
void
shard_end_exception_block(SubTransactionId own, bool is_kept)
{
	if (blocks == NIL || llast_xid(blocks) != own)
		return;
	blocks = list_delete_last(blocks);
	if (saved_blocks > list_length(blocks))
	{
		saved_blocks--;
		shard_tell_caller(psprintf("%s %u", is_kept ? "keep" : "undo", own), NULL, 0);
		pq_flush();
	}
}

/* The transaction has aborted. */
void
shard_reset_exception_blocks(void)
{
	list_free(blocks);
	blocks = NIL;
	saved_blocks = 0;
	begins_own_savepoint = false;
}

/*
 * The call
 */

static void
begin_element(StringInfo json)
{
	if (json->data[json->len - 1] != '[')
		appendStringInfoChar(json, ',');
}

static void
add_name(StringInfo json, const char *name)
{
	begin_element(json);
	escape_json(json, name);
}

/*
 * The statement must see what earlier statements of the function have left to the gateway
 * (relays/relays.c, session/errands.c).  Each of those reports belongs before or inside
 * a block, so they alternate with the savepoints.  Returns whether there are reports.
 */
static bool
describe_steps(StringInfo json)
{
	SubTransactionId from = InvalidSubTransactionId;
	bool		has_reports = false;

	for (int i = saved_blocks; i <= list_length(blocks); i++)
	{
		SubTransactionId before = i < list_length(blocks) ? lfirst_xid(list_nth_cell(blocks, i)) : PG_UINT32_MAX;

		foreach_ptr(char, report, list_concat(shard_relays_between(from, before), shard_errands_between(from, before)))
		{
			add_name(json, report);
			has_reports = true;
		}
		if (i < list_length(blocks))
		{
			begin_element(json);
			appendStringInfo(json, "%u", before);
		}
		from = before;
	}
	return has_reports;
}

/* gateway/src/shards/calls/envelope.ts reads this.  Returns whether the call carries reports. */
static bool
describe_call(StringInfo json, Call *call)
{
	static const char *const effects[] = {"reads", "adds", "writes", "defines"};
	WrittenTables *written = &shard_written_tables;
	StringInfoData caller;
	bool		has_reports;

	initStringInfo(&caller);
	shard_describe_caller(&caller);
	appendStringInfoString(json, "{\"caller\":\"");
	shard_append_hex(json, caller.data, caller.len);
	appendStringInfoString(json, "\",\"text\":");
	escape_json(json, call->text);
	if (call->shard != NULL)
	{
		appendStringInfoString(json, ",\"shard\":");
		escape_json(json, call->shard);
	}
	if (call->must_last)
		appendStringInfoString(json, ",\"mustLast\":true");
	appendStringInfo(json, ",\"parameters\":[%s],\"formats\":[", call->parameters != NULL ? call->parameters : "");
	foreach_int(format, call->formats)
		appendStringInfo(json, "%s%d", foreach_current_index(format) > 0 ? "," : "", format);
	appendStringInfoString(json, "],\"path\":[");
	foreach_oid(schema, fetch_search_path(false))
		add_name(json, get_namespace_name_or_temp(schema));
	appendStringInfoString(json, "],\"temporary\":[");
	foreach_oid(table, call->temporary)
		add_name(json, get_rel_name(table));
	appendStringInfoString(json, "],\"written\":[");
	for (int i = 0; i < Min(written->count, MAX_WRITTEN_TABLES); i++)
		add_name(json, shard_name_of_root(written->tables[i]));
	appendStringInfoString(json, "],\"steps\":[");
	has_reports = describe_steps(json);
	appendStringInfo(json, "],\"effect\":\"%s\",\"isOfNumberedRow\":%s,\"needsIdleShards\":%s,\"isOptional\":%s,\"hasCommitted\":%s}",
					 effects[call->effect], shard_writes_numbered_rows() ? "true" : "false",
					 call->needs_idle_shards || call->effect == EFFECT_DEFINES || written->count > MAX_WRITTEN_TABLES ? "true" : "false",
					 call->is_optional ? "true" : "false", quorate_request_has_committed() ? "true" : "false");
	return has_reports;
}

/* The gateway has got them with the call. */
static void
forget_reports(void)
{
	shard_forget_relays();
	shard_drop_errands();
}

/* Sends a message that invites one delivery, and replaces its bytes by that delivery. */
static void
exchange(const char *word, StringInfo bytes)
{
	Delivery	delivery;
	StringInfoData ticket;
	StringInfoData answer;

	shard_open_delivery(&delivery);
	initStringInfo(&ticket);
	appendStringInfo(&ticket, "%s ", word);
	shard_append_ticket(&ticket, &delivery);
	shard_tell_caller(ticket.data, bytes->data, bytes->len);
	pq_flush();
	pfree(ticket.data);
	answer = shard_await_delivery(&delivery);
	resetStringInfo(bytes);
	appendBinaryStringInfo(bytes, answer.data, answer.len);
	dsm_detach(delivery.segment);
}

pg_noreturn static void
raise_answer(StringInfo answer, bool is_refusal)
{
	ErrorData	error;

	pq_parse_errornotice(answer, &error);
	error.elevel = ERROR;
	PG_TRY();
	{
		ThrowErrorData(&error);
	}
	PG_CATCH();
	{
		if (is_refusal)
			shard_note_refusal();
		PG_RE_THROW();
	}
	PG_END_TRY();
	pg_unreachable();
}

/* An error has ended the wait: a cancel request, or one of a served request that no savepoint of the gateway contains. */
pg_noreturn static void
abandon_call(uint32 number, Waiting *waiting, bool has_reports)
{
	StringInfoData message;
	ErrorData  *error;

	MemoryContextSwitchTo(waiting->memory);
	/* Nobody knows whether the reports were carried out, so the statement must not go on. */
	if (has_reports && !waiting->has_run_statement)
		shard_note_refusal();
	forget_reports();
	error = CopyErrorData();
	FlushErrorState();
	shard_stop_waiting(waiting);
	initStringInfo(&message);
	shard_write_error(&message, error);
	shard_tell_caller(psprintf("gone %u", number), message.data, message.len);
	pq_flush();
	ReThrowError(error);
}

/* Serves the gateway's requests until it delivers the answer, which is left in "message". */
static void
await_answer(uint32 number, StringInfo message, Waiting *waiting)
{
	exchange(psprintf("call %u", number), message);
	if (message->data[0] != DELIVERED_DECLINE)
		forget_reports();
	while (message->data[0] == DELIVERED_REQUEST)
	{
		message->cursor = 1;
		shard_serve(message, waiting);
		resetStringInfo(message);
		shard_take_served_answer(message);
		exchange("wait", message);
	}
}

/* The gateway sets the guards for the called statement.  The calling statement gets its own back when the overrides are undone. */
static void
await_or_abandon(uint32 number, StringInfo message, Waiting *waiting, bool has_reports)
{
	override_variable(shard_nested, shard_nested);
	override_variable(shard_everywhere, false);
	PG_TRY();
	{
		await_answer(number, message, waiting);
	}
	PG_CATCH();
	{
		abandon_call(number, waiting, has_reports);
	}
	PG_END_TRY();
	if (waiting->savepoints != NIL && message->data[0] == DELIVERED_RESULT)
		elog(FATAL, "a gateway has left a savepoint open at the end of a call");
	shard_stop_waiting(waiting);
}

/* Returns false if the gateway has declined the call.  Nothing has happened then. */
bool
shard_call(Call *call)
{
	static uint32 calls = 0;
	uint32		number = ++calls;
	Waiting    *waiting = palloc0_object(Waiting);
	StringInfo	message = makeStringInfo();
	int			were_saved = saved_blocks;
	bool		has_reports = describe_call(message, call);
	char		kind;

	Assert(!shard_everywhere);
	shard_tell_last_values();
	shard_tell_client_text();
	waiting->memory = CurrentMemoryContext;
	saved_blocks = list_length(blocks);
	undoing_overrides(await_or_abandon(number, message, waiting, has_reports));

	kind = pq_getmsgbyte(message);
	if (kind == DELIVERED_DECLINE)
	{
		saved_blocks = were_saved;
		return false;
	}
	if (kind == DELIVERED_REFUSAL)
		shard_take_back_traces();
	if (kind != DELIVERED_RESULT)
		raise_answer(message, kind != DELIVERED_ERROR);
	call->count = pq_getmsgint64(message);
	shard_take_changed_settings(message);
	call->rows = *message;
	if (!call->only_reads)
	{
		has_written = true;
		written_by = GetCurrentCommandId(true);
	}
	CommandCounterIncrement();
	return true;
}

/*
 * Before a query is gathered.  It must see the earlier inserts into its single tables, and the gateway delivers those
 * before any call.  It may also hold some that the triggers of other shards have made before this request.
 */
void
shard_deliver_relays_for(PlannedStmt *plan)
{
	static TimestampTz delivered_at = 0;
	Call		call = {"SELECT", NameStr(this_shard.name),.only_reads = true,.effect = EFFECT_READS,.is_optional = true,.needs_idle_shards = true};
	bool		uses_single = false;

	foreach_node(RTEPermissionInfo, table, plan->permInfos)
		uses_single |= shard_rows_of(table->relid).kind == ROWS_SINGLE;
	if (uses_single && statement.tables == NIL && shard_may_call() && !shard_is_in_call &&
		((shard_is_in_sharded_trigger() && shard_is_spread() && shard_is_first_in_request(&delivered_at)) || shard_has_relays()))
		(void) shard_call(&call);
}

/* Only a plan that was made while calls were on has what a call needs, and pooled sessions share their plans. */
static void
assign_calls(bool is_enabled, void *extra)
{
	if (is_enabled && !shard_calls_enabled)
		ResetPlanCache();
}

void
shard_define_calls(void)
{
	DefineCustomBoolVariable("quorate.calls",
							 "Lets functions and triggers run statements on other shards.",
							 "While it is off, such a statement is refused, unless its function is declared or it only reads.",
							 &shard_calls_enabled, true,
							 PGC_SUSET, 0,
							 NULL, assign_calls, NULL);
	shard_define_hidden_tables();
	shard_define_seeds();
}

/*-------------------------------------------------------------------------
 *
 * serve.c
 *	  Run the gateway's requests that belong to a call.
 *
 * The gateway sends the same protocol messages as for a client's statement, but in
 * an envelope that also says who has called.  A backend that waits for a call gets
 * the envelope delivered (call.c).  Any other gets it as the parameter of "SELECT
 * quorate.deliver()".  Either way this file runs the messages, and their answers go
 * back inside notices, so the gateway's pool sees nothing but one long request.
 *
 * The caller's context (session/context.c) and trigger depth hold for one request only, so
 * no fault of the gateway can leave a session with the role of a SECURITY DEFINER
 * function.  A role that the session couldn't take needs the gateway's signature.
 * The key of the connection isn't enough, because a gateway that takes a database
 * for unsharded passes on whatever its client sends.  A signature holds only for one
 * backend of one shard, and only once, so a request that somebody has seen is useless.
 *
 * A waiting backend is in the middle of a statement.  So each request runs in a
 * frame of its own (state/lifetimes.c), and a savepoint becomes a
 * subtransaction.  If a request fails without one, no function between here and the
 * caller can catch the error, so it simply ends the wait.
 *
 * Runs in client backends of a shard.  Locks: those of the statements.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/printtup.h"
#include "access/xact.h"
#include "catalog/partition.h"
#include "catalog/pg_authid.h"
#include "common/hmac.h"
#include "common/sha2.h"
#include "executor/executor.h"
#include "libpq/libpq.h"
#include "libpq/pqformat.h"
#include "libpq/protocol.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"

#include "clients/clients.h"
#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

#define ANSWER_CHUNK_BYTES	(64 * 1024)
#define KEY_HASH_LENGTH		(2 * PG_SHA256_DIGEST_LENGTH)

typedef struct Savepoint
{
	NameData	name;
	ResourceOwner outer_owner;
} Savepoint;

/* What one request of a statement has left for its next one */
typedef struct Leftovers
{
	uint32		call;
	HeldSnapshot held;
	void	   *staging;
} Leftovers;

typedef struct Request
{
	bool		is_signed;
	uint32		call;			/* the gateway's number for it */
	StringInfoData caller;		/* empty: the request runs with this backend's role and settings */
	List	   *unfinished;		/* the names of the tables that a calling statement has written on only some shards */
	StringInfoData messages;
	const char *callers_shard;
	int			trigger_depth;
	List	   *cascades;		/* see triggers.c */
	Waiting    *waiting;		/* NULL: this backend doesn't wait for a call */
	Leftovers	interrupted;	/* of the statement that waits for this request */

	/* The unnamed statement and portal */
	const char *text;
	RawStmt    *statement;
	List	   *queries;
	Oid		   *types;
	int			ntypes;
	Portal		portal;
} Request;

static Request *current = NULL;
BELONGS_TO_FRAME(current);

/* Of the calls that are between two requests.  In TopTransactionContext. */
static List *leftovers = NIL;
ENDS_WITH_TRANSACTION(leftovers);

/* A request changes these variables of PostgreSQL. */
INHERITED_BY_FRAME(debug_query_string);
INHERITED_BY_FRAME(PqCommMethods);

static const PQcommMethods *socket_methods = NULL;
static StringInfoData answer;

List *
shard_cascades_of_callers(void)
{
	return current != NULL ? current->cascades : NIL;
}

/*
 * The answers
 */

static void
send_answer_so_far(void)
{
	int			length = answer.len;

	answer.len = 0;
	if (length > 0)
		shard_tell_caller("answer", answer.data, length);
}

/* Notices and fatal errors mean the same to the gateway whoever has caused them, so they go out as they are. */
static int
capture_message(char type, const char *bytes, size_t length)
{
	if (type == PqMsg_NoticeResponse || type == PqMsg_ErrorResponse || type == PqMsg_ParameterStatus)
	{
		send_answer_so_far();
		return socket_methods->putmessage(type, bytes, length);
	}
	pq_sendbyte(&answer, type);
	pq_sendint32(&answer, length + 4);
	if (length > 0)
		pq_sendbytes(&answer, bytes, length);
	if (answer.len >= ANSWER_CHUNK_BYTES)
		send_answer_so_far();
	return 0;
}

static void
capture_answers(void)
{
	static PQcommMethods capturing;

	if (socket_methods == NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

		socket_methods = PqCommMethods;
		capturing = *PqCommMethods;
		capturing.putmessage = capture_message;
		initStringInfo(&answer);
		MemoryContextSwitchTo(old);
	}
	PqCommMethods = &capturing;
}

/* Hands over the end of the last request's answer, which goes out with the invitation to the next one. */
void
shard_take_served_answer(StringInfo into)
{
	appendBinaryStringInfo(into, answer.data, answer.len);
	answer.len = 0;
}

/* Appends an ErrorResponse.  It has no position, because that would be one in a text that the client has never seen. */
void
shard_write_error(StringInfo into, ErrorData *error)
{
	int			start = into->len;
	uint32		length;

	pq_sendbyte(into, PqMsg_ErrorResponse);
	pq_sendint32(into, 0);
	shard_send_field(into, PG_DIAG_SEVERITY, "ERROR");
	shard_send_field(into, PG_DIAG_SEVERITY_NONLOCALIZED, "ERROR");
	shard_send_field(into, PG_DIAG_SQLSTATE, unpack_sql_state(error->sqlerrcode));
	shard_send_field(into, PG_DIAG_MESSAGE_PRIMARY, error->message);
	shard_send_field(into, PG_DIAG_MESSAGE_DETAIL, error->detail);
	shard_send_field(into, PG_DIAG_MESSAGE_HINT, error->hint);
	shard_send_field(into, PG_DIAG_CONTEXT, error->context);
	shard_send_field(into, PG_DIAG_SCHEMA_NAME, error->schema_name);
	shard_send_field(into, PG_DIAG_TABLE_NAME, error->table_name);
	shard_send_field(into, PG_DIAG_COLUMN_NAME, error->column_name);
	shard_send_field(into, PG_DIAG_DATATYPE_NAME, error->datatype_name);
	shard_send_field(into, PG_DIAG_CONSTRAINT_NAME, error->constraint_name);
	shard_send_field(into, PG_DIAG_SOURCE_FUNCTION, error->funcname);
	pq_sendbyte(into, '\0');
	length = pg_hton32(into->len - start - 1);
	memcpy(into->data + start + 1, &length, sizeof(length));
}

/*
 * Savepoints
 */

static void
begin_savepoint(Waiting *waiting, const char *name)
{
	MemoryContext old = CurrentMemoryContext;
	Savepoint	savepoint = {.outer_owner = CurrentResourceOwner};

	namestrcpy(&savepoint.name, name);
	shard_begin_own_savepoint();
	append_copy(waiting->memory, waiting->savepoints, savepoint);
	MemoryContextSwitchTo(old);
}

static Savepoint *
end_savepoint(Waiting *waiting, bool commits)
{
	MemoryContext old = CurrentMemoryContext;
	Savepoint  *savepoint = llast(waiting->savepoints);

	waiting->savepoints = list_delete_last(waiting->savepoints);
	if (commits)
		ReleaseCurrentSubTransaction();
	else
		RollbackAndReleaseCurrentSubTransaction();
	CurrentResourceOwner = savepoint->outer_owner;
	MemoryContextSwitchTo(old);
	return savepoint;
}

/* The call has ended.  If it has failed, the gateway may have left savepoints, and the function expects its own subtransaction. */
void
shard_stop_waiting(Waiting *waiting)
{
	while (waiting->savepoints != NIL)
		(void) end_savepoint(waiting, false);
}

static void
run_savepoint_command(Request *request, TransactionStmt *command)
{
	Waiting    *waiting = request->caller.len == 0 ? request->waiting : NULL;
	bool		releases = command->kind == TRANS_STMT_RELEASE;
	bool		exists = false;

	if (waiting != NULL && command->kind == TRANS_STMT_SAVEPOINT)
	{
		begin_savepoint(waiting, command->savepoint_name);
		return;
	}
	foreach_ptr(Savepoint, each, waiting != NULL && (releases || command->kind == TRANS_STMT_ROLLBACK_TO) ? waiting->savepoints : NIL)
		exists |= namestrcmp(&each->name, command->savepoint_name) == 0;
	if (!exists)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("cannot run %s while a function waits for another shard", CreateCommandName((Node *) command)));
	while (namestrcmp(&end_savepoint(waiting, releases)->name, command->savepoint_name) != 0)
		continue;
	if (!releases)
		begin_savepoint(waiting, command->savepoint_name);
	waiting->has_failed = false;
}

/*
 * The messages.  These functions do what tcop/postgres.c does, but only for the
 * unnamed statement and portal, and they never begin or end a transaction.
 */

static void
check_not_failed(Request *request, Node *statement)
{
	if (request->waiting != NULL && request->waiting->has_failed &&
		!(IsA(statement, TransactionStmt) && ((TransactionStmt *) statement)->kind == TRANS_STMT_ROLLBACK_TO))
		ereport(ERROR,
				(errcode(ERRCODE_IN_FAILED_SQL_TRANSACTION),
				 errmsg("current transaction is aborted, commands ignored until end of transaction block")));
}

static void
analyse(Request *request, RawStmt *statement)
{
	bool		needs_snapshot = !IsA(statement->stmt, VariableSetStmt);

	check_not_failed(request, statement->stmt);
	if (IsA(statement->stmt, TransactionStmt))
		elog(ERROR, "a call cannot begin or end a transaction");
	CommandCounterIncrement();
	request->statement = statement;
	if (needs_snapshot)
		PushActiveSnapshot(GetTransactionSnapshot());
	request->queries = pg_analyze_and_rewrite_varparams(statement, request->text, &request->types, &request->ntypes, NULL);
	if (needs_snapshot)
		PopActiveSnapshot();
}

static void
open_portal(Request *request, ParamListInfo params, int nformats, int16 *formats)
{
	List	   *plans = pg_plan_queries(request->queries, request->text, CURSOR_OPT_PARALLEL_OK, params);

	request->portal = CreateNewPortal();
	request->portal->visible = false;
	PortalDefineQuery(request->portal, NULL, request->text, CreateCommandTag(request->statement->stmt), plans, NULL);
	PortalStart(request->portal, params, 0, InvalidSnapshot);
	PortalSetResultFormat(request->portal, nformats, formats);
}

/*
 * Returns the context in which our own hooks should see a utility statement.  To Quorate a served
 * statement is one at the top level, like any that a gateway sends.  But it runs inside another
 * statement, and pgaudit raises an error if it is told otherwise.  So it starts as a nested one.
 */
ProcessUtilityContext
shard_utility_context(PlannedStmt *plan, ProcessUtilityContext context)
{
	if (current != NULL && current->portal != NULL && list_member_ptr(current->portal->stmts, plan))
		return PROCESS_UTILITY_TOPLEVEL;
	return context;
}

static void
run_portal(Request *request, CommandDest destination)
{
	DestReceiver *receiver = CreateDestReceiver(destination);
	QueryCompletion completion;

	SetRemoteDestReceiverParams(receiver, request->portal);
	(void) PortalRun(request->portal, FETCH_ALL, false, receiver, receiver, &completion);
	receiver->rDestroy(receiver);
	PortalDrop(request->portal, false);
	request->portal = NULL;
	CommandCounterIncrement();
	EndCommand(&completion, destination, false);
}

/*
 * A statement without a caller is the gateway's own, and must not get the role of the function that waits here.
 * Otherwise SET CONSTRAINTS would run the session's deferred triggers with that role on PostgreSQL 17.
 */
static void
run_simple_statement(Request *request, RawStmt *statement)
{
	Oid			user;
	int			security;

	GetUserIdAndSecContext(&user, &security);
	if (request->caller.len == 0)
		SetUserIdAndSecContext(GetOuterUserId(), security);
	request->types = NULL;
	request->ntypes = 0;
	analyse(request, statement);
	open_portal(request, NULL, 0, NULL);
	run_portal(request, DestRemote);
	SetUserIdAndSecContext(user, security);
}

static void
run_query_message(Request *request, StringInfo message)
{
	debug_query_string = request->text = pq_getmsgrawstring(message);
	foreach_node(RawStmt, statement, pg_parse_query(request->text))
	{
		if (IsA(statement->stmt, TransactionStmt))
		{
			check_not_failed(request, statement->stmt);
			run_savepoint_command(request, (TransactionStmt *) statement->stmt);
			EndCommand(&(QueryCompletion) {CreateCommandTag(statement->stmt)}, DestRemote, false);
		}
		else
			run_simple_statement(request, statement);
	}
}

static void
run_parse_message(Request *request, StringInfo message)
{
	List	   *statements;

	(void) pq_getmsgrawstring(message);
	debug_query_string = request->text = pq_getmsgrawstring(message);
	request->ntypes = pq_getmsgint(message, 2);
	request->types = palloc_array(Oid, request->ntypes);
	for (int i = 0; i < request->ntypes; i++)
		request->types[i] = pq_getmsgint(message, 4);
	statements = pg_parse_query(request->text);
	if (list_length(statements) != 1)
		elog(ERROR, "a call must have one statement");
	analyse(request, linitial(statements));
	pq_putemptymessage(PqMsg_ParseComplete);
}

static int16 *
read_formats(StringInfo message, int *count)
{
	int16	   *formats;

	*count = pq_getmsgint(message, 2);
	formats = palloc_array(int16, *count);
	for (int i = 0; i < *count; i++)
		formats[i] = pq_getmsgint(message, 2);
	return formats;
}

static ParamExternData
read_parameter(StringInfo message, Oid type, bool is_binary)
{
	int			length = (int32) pq_getmsgint(message, 4);
	StringInfo	bytes = length >= 0 ? makeStringInfo() : NULL;
	Oid			function;
	Oid			parameter;

	if (bytes != NULL)
		appendBinaryStringInfo(bytes, pq_getmsgbytes(message, length), length);
	if (bytes != NULL && !is_binary)
		pg_verifymbstr(bytes->data, length, false);
	(is_binary ? getTypeBinaryInputInfo : getTypeInputInfo) (type, &function, &parameter);
	return (ParamExternData)
	{
		is_binary ? OidReceiveFunctionCall(function, bytes, parameter, -1) :
			OidInputFunctionCall(function, bytes != NULL ? bytes->data : NULL, parameter, -1),
			bytes == NULL, PARAM_FLAG_CONST, type
	};
}

static void
run_bind_message(Request *request, StringInfo message)
{
	ParamListInfo params = makeParamList(request->ntypes);
	int			nformats;
	int16	   *formats;

	(void) pq_getmsgrawstring(message);
	(void) pq_getmsgrawstring(message);
	formats = read_formats(message, &nformats);
	if (request->queries == NIL || pq_getmsgint(message, 2) != request->ntypes || (nformats > 1 && nformats != request->ntypes))
		elog(ERROR, "the values of a call do not fit its statement");
	PushActiveSnapshot(GetTransactionSnapshot());
	for (int i = 0; i < request->ntypes; i++)
		params->params[i] = read_parameter(message, request->types[i], nformats > 0 && formats[nformats > 1 ? i : 0] == 1);
	PopActiveSnapshot();
	formats = read_formats(message, &nformats);
	open_portal(request, params, nformats, formats);
	request->queries = NIL;		/* the planner has changed them */
	pq_putemptymessage(PqMsg_BindComplete);
}

static void
describe_rows(TupleDesc columns, int16 *formats)
{
	if (columns == NULL)
		pq_putemptymessage(PqMsg_NoData);
	else
		SendRowDescriptionMessage(makeStringInfo(), columns, NIL, formats);
}

static void
describe_statement(Request *request)
{
	StringInfoData types;
	TupleDesc	columns = NULL;

	pq_beginmessage(&types, PqMsg_ParameterDescription);
	pq_sendint16(&types, request->ntypes);
	for (int i = 0; i < request->ntypes; i++)
		pq_sendint32(&types, request->types[i]);
	pq_endmessage(&types);
	foreach_node(Query, query, request->queries)
	{
		if (query->canSetTag && (query->commandType == CMD_SELECT || query->returningList != NIL))
			columns = ExecCleanTypeFromTL(query->commandType == CMD_SELECT ? query->targetList : query->returningList);
	}
	describe_rows(columns, NULL);
}

static StringInfoData
read_part(StringInfo from, int length)
{
	StringInfoData part;

	initReadOnlyStringInfo(&part, unconstify(char *, pq_getmsgbytes(from, length)), length);
	return part;
}

static void
run_messages(void *argument)
{
	Request    *request = argument;

	while (request->messages.cursor < request->messages.len)
	{
		char		type = pq_getmsgbyte(&request->messages);
		StringInfoData message = read_part(&request->messages, pq_getmsgint(&request->messages, 4) - 4);

		if (type == PqMsg_Query)
			run_query_message(request, &message);
		else if (type == PqMsg_Parse && request->portal == NULL)
			run_parse_message(request, &message);
		else if (type == PqMsg_Bind && request->portal == NULL)
			run_bind_message(request, &message);
		else if (type == PqMsg_Describe && request->portal != NULL)
			describe_rows(request->portal->tupDesc, request->portal->formats);
		else if (type == PqMsg_Describe)
			describe_statement(request);
		else if (type == PqMsg_Execute && request->portal != NULL)
			run_portal(request, DestRemoteExecute);
		else if (type != PqMsg_Sync || request->portal != NULL)
			elog(ERROR, "unexpected message \"%c\" in a call", type);
	}
}

/*
 * The caller
 */

/* The gateway sets these for each statement, so those of the calling statement must not replace them. */
static bool
is_about_one_statement(const char *name)
{
	return strcmp(name, "quorate_sharding.counts_rows") == 0 || strcmp(name, "quorate_sharding.insert") == 0 ||
		strcmp(name, HIDDEN_TABLES_NAME) == 0 || strcmp(name, SEEDED_ON_NAME) == 0;
}

void
shard_describe_caller(StringInfo into)
{
	const char *role = GetUserNameFromId(GetUserId(), false);

	pq_sendbytes(into, role, strlen(role) + 1);
	pq_sendbytes(into, NameStr(this_shard.name), strlen(NameStr(this_shard.name)) + 1);
	pq_sendint32(into, shard_trigger_depth());
	shard_describe_cascades(into);
	foreach_ptr(ContextItem, item, shard_add_causes(shard_add_stack(shard_own_context().items)))
	{
		if (!is_about_one_statement(item->name))
			appendStringInfo(into, "%c%s%c%s%c", item->is_authorized, item->name, '\0', item->value, '\0');
	}
}

/* Returns each setting that the transaction has changed, followed by its value.  A new session user resets the role, so it comes first. */
static List *
settings_now(void)
{
	List	   *settings = NIL;

	foreach_ptr(struct config_generic, setting, quorate_visible_settings())
	{
		if (setting->stack == NULL)
			continue;
		if (strcmp(setting->name, "session_authorization") == 0)
			settings = lcons(setting, lcons(ShowGUCOption(setting, false), settings));
		else if (shard_must_send_setting(setting) || strcmp(setting->name, "role") == 0 || strcmp(setting->name, "transaction_read_only") == 0)
			settings = lappend(lappend(settings, setting), ShowGUCOption(setting, false));
	}
	return settings;
}

/* 'S': for the session.  'L': for the transaction.  'A': the same, with a right that PostgreSQL has checked here. */
static char
scope_of(struct config_generic *setting)
{
	return setting->stack->state == GUC_SET ? 'S' : setting->context == PGC_SUSET ? 'A' : 'L';
}

/* On one server, the caller would see what the statement's functions and triggers have set. */
static void
tell_changed_settings(List *before)
{
	List	   *after = settings_now();
	StringInfoData changes;

	initStringInfo(&changes);
	for (int i = 0; i < list_length(after); i += 2)
	{
		struct config_generic *setting = list_nth(after, i);
		char	   *value = list_nth(after, i + 1);
		bool		is_same = false;

		for (int j = 0; j < list_length(before); j += 2)
			is_same |= list_nth(before, j) == setting && strcmp(list_nth(before, j + 1), value) == 0;
		if (!is_same)
			appendStringInfo(&changes, "%c%s%c%s%c", scope_of(setting), setting->name, '\0', value, '\0');
	}
	if (changes.len > 0)
		shard_tell_caller("set", changes.data, changes.len);
}

/* Applies, in the caller, what tell_changed_settings() has sent.  The list ends with a zero byte. */
void
shard_take_changed_settings(StringInfo from)
{
	for (char scope = pq_getmsgbyte(from); scope != '\0'; scope = pq_getmsgbyte(from))
	{
		const char *name = pq_getmsgrawstring(from);

		(void) set_config_option_ext(name, pq_getmsgrawstring(from), PGC_USERSET, PGC_S_SESSION, scope == 'A' ? BOOTSTRAP_SUPERUSERID : GetUserId(),
									 scope == 'S' ? GUC_ACTION_SET : GUC_ACTION_LOCAL, true, 0, false);
		shard_tell_gateway("settings");
	}
}

static void
run_for_caller(void *argument)
{
	Request    *request = argument;
	List	   *before;

	if (namestrcmp(&this_shard.name, request->callers_shard) != 0)
		shard_search_temporary_last();
	before = settings_now();
	shard_run_at_depth(request->trigger_depth, run_messages, request);
	tell_changed_settings(before);
}

static void
run_as_caller(Request *request)
{
	StringInfo	caller = &request->caller;
	Context		context = {get_role_oid(pq_getmsgrawstring(caller), false),.is_signed = request->is_signed};

	if (!request->is_signed && context.user != GetUserId() && !member_can_set_role(GetSessionUserId(), context.user))
		shard_refuse(ERRCODE_INSUFFICIENT_PRIVILEGE,
					 errmsg("a function cannot use shard \"%s\" as role \"%s\"", NameStr(this_shard.name), GetUserNameFromId(context.user, false)),
					 errdetail("The request lacks the signature of a gateway."),
					 errhint("Give the gateway the password that the nodes have for gateways."));
	request->callers_shard = pq_getmsgrawstring(caller);
	request->trigger_depth = pq_getmsgint(caller, 4);
	while (caller->cursor < caller->len && caller->data[caller->cursor] == CASCADE_MARK)
		request->cascades = lappend(request->cascades, shard_read_cascade(caller));
	while (caller->cursor < caller->len)
	{
		bool		is_authorized = pq_getmsgbyte(caller);
		const char *name = pq_getmsgrawstring(caller);

		context.items = shard_add_item(context.items, name, pq_getmsgrawstring(caller), is_authorized);
	}
	shard_run_in_context(&context, run_for_caller, request);
}

/*
 * Tables that the calling statement has written on only some shards
 */

char *
shard_name_of_root(Oid table)
{
	if (get_rel_relispartition(table))
		table = llast_oid(get_partition_ancestors(table));
	return get_rel_name(table) == NULL ? "" : quote_qualified_identifier(get_namespace_name(get_rel_namespace(table)), get_rel_name(table));
}

/* One server would show all rows of the calling statement or none, but here some shards have yet to run it. */
void
shard_check_unfinished(PlannedStmt *plan)
{
	if (likely(current == NULL) || current->unfinished == NIL || shard_in_own_code)
		return;
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (list_member(current->unfinished, makeString(shard_name_of_root(table->relid))))
			shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
						 errmsg("a trigger or function cannot use other shards' rows of \"%s\" while its statement writes that table on several shards",
								get_rel_name(table->relid)),
						 errhint("Write the rows of one key at a time."));
	}
}

/*
 * The request
 */

/* What a signature covers besides the envelope.  The secret of BackendKeyData tells this backend from others with its process ID. */
static StringInfoData
describe_addressee(void)
{
	StringInfoData addressee;

	initStringInfo(&addressee);
	pq_sendbytes(&addressee, NameStr(this_shard.name), strlen(NameStr(this_shard.name)) + 1);
	pq_sendint32(&addressee, MyProcPid);
	append_cancel_key(&addressee);
	return addressee;
}

/* The key is the hash of the gateways' key, which only superusers can read.  While their password is rotated, there are several. */
static bool
is_signed_by_gateway(const char *signature, StringInfo envelope)
{
	StringInfoData addressee = describe_addressee();
	bool		is_valid = false;

	for (const char *key = shard_gateway_key_hash; *(key += strcspn(key, "0123456789abcdef")) != '\0';)
	{
		int			length = strspn(key, "0123456789abcdef");
		pg_hmac_ctx *context = pg_hmac_create(PG_SHA256);
		uint8		expected[PG_SHA256_DIGEST_LENGTH];

		if (pg_hmac_init(context, (const uint8 *) key, length) < 0 ||
			pg_hmac_update(context, (const uint8 *) addressee.data, addressee.len) < 0 ||
			pg_hmac_update(context, (const uint8 *) envelope->data + envelope->cursor, envelope->len - envelope->cursor) < 0 ||
			pg_hmac_final(context, expected, sizeof(expected)) < 0)
			elog(ERROR, "could not compute a signature: %s", pg_hmac_error(context));
		pg_hmac_free(context);
		is_valid |= length == KEY_HASH_LENGTH && timingsafe_bcmp(expected, signature, sizeof(expected)) == 0;
		key += length;
	}
	return is_valid;
}

static Request *
open_envelope(StringInfo envelope)
{
	static int64 last_serial = 0;
	Request    *request = palloc0_object(Request);
	const char *signature = pq_getmsgbytes(envelope, PG_SHA256_DIGEST_LENGTH);
	bool		has_signature = is_signed_by_gateway(signature, envelope);
	int64		serial = pq_getmsgint64(envelope);

	request->is_signed = has_signature && serial > last_serial;
	if (request->is_signed)
		last_serial = serial;
	request->call = pq_getmsgint(envelope, 4);
	request->caller = read_part(envelope, pq_getmsgint(envelope, 4));
	for (int count = pq_getmsgint(envelope, 4); count > 0; count--)
		request->unfinished = lappend(request->unfinished, makeString(pstrdup(pq_getmsgrawstring(envelope))));
	request->messages = read_part(envelope, envelope->len - envelope->cursor);
	return request;
}

/* Each statement must find its own snapshot and staged rows, although the requests of a call come between its requests. */
static Leftovers
swap_leftovers(Leftovers next)
{
	Leftovers	last = {.held = shard_swap_held_snapshot(next.held), .staging = shard_suspend_staging()};

	shard_resume_staging(next.staging);
	return last;
}

/* Gives the request a frame of its own, and what the earlier requests of its call have left. */
static Frame *
interrupt_statement(Request *request)
{
	Frame	   *frame = shard_push_frame();
	Leftovers	own = {0};

	foreach_ptr(Leftovers, each, leftovers)
	{
		if (each->call == request->call)
		{
			own = *each;
			leftovers = foreach_delete_current(leftovers, each);
		}
	}
	request->interrupted = swap_leftovers(own);
	/* A write that has yet to begin here keeps the present command for itself, see shard_watch_rest(). */
	if (request->interrupted.held.snapshot != NULL || request->interrupted.staging != NULL)
		(void) GetCurrentCommandId(true);
	current = request;
	shard_begin_serving(&request->portal, request->is_signed);
	capture_answers();
	return frame;
}

/* Undoes that, also after an error, and keeps what the request leaves for the next one of its call. */
static void
resume_statement(Request *request, Frame *frame)
{
	Leftovers	own = swap_leftovers(request->interrupted);

	own.call = request->call;
	shard_pop_frame(frame);
	if (own.held.snapshot != NULL || own.staging != NULL)
		append_copy(TopTransactionContext, leftovers, own);
}

/* Puts the error that is being raised into the answer.  Like a transaction block, the backend then awaits ROLLBACK TO. */
static void
contain_error(Request *request)
{
	ErrorData  *error = CopyErrorData();

	FlushErrorState();
	begin_savepoint(request->waiting, NameStr(end_savepoint(request->waiting, false)->name));
	request->waiting->has_failed = true;
	shard_write_error(&answer, error);
}

/* Runs the request in an envelope.  "waiting" is NULL if it has come as the parameter of a statement. */
void
shard_serve(StringInfo envelope, Waiting *waiting)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate served request", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	Request    *request = open_envelope(envelope);
	Frame	   *frame = interrupt_statement(request);
	bool		had_refusal = shard_has_refusal();

	request->waiting = waiting;
	if (waiting != NULL)
		waiting->has_run_statement |= request->caller.len > 0;
	PG_TRY();
	{
		if (request->caller.len > 0)
			run_as_caller(request);
		else
			run_messages(request);
		resume_statement(request, frame);
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(memory);
		send_answer_so_far();
		resume_statement(request, frame);
		if (shard_has_refusal())
			shard_tell_caller("refused", NULL, 0);
		if (waiting == NULL || waiting->savepoints == NIL)
			PG_RE_THROW();
		contain_error(request);
		/* The gateway has this error, and either finds another way or fails the client's statement. */
		if (!had_refusal)
			shard_forget_refusal();
	}
	PG_END_TRY();
	if (waiting == NULL)
		send_answer_so_far();
	else
	{
		pq_sendbyte(&answer, PqMsg_ReadyForQuery);
		pq_sendint32(&answer, 5);
		pq_sendbyte(&answer, waiting->has_failed ? 'E' : 'T');
	}
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* Before a commit: a call that has failed may have left a snapshot here. */
void
shard_release_leftovers(void)
{
	foreach_ptr(Leftovers, each, leftovers)
		UnregisterSnapshotFromOwner(each->held.snapshot, TopTransactionResourceOwner);
	leftovers = NIL;
}

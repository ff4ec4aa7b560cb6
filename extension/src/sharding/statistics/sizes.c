/*-------------------------------------------------------------------------
 *
 * sizes.c
 *	  The size of a table or a database on all shards.
 *
 * The planner puts quorate.size_over_shards() in the place of pg_table_size()
 * and its kin.  That calls PostgreSQL's function here, and has the gateway ask
 * the other shards, in the way of a probe (gateway/ask.c).  They find the
 * relation by its name.  They wait for no lock: the asker sleeps and asks again.
 *
 * A session that has asked for one shard's rows gets that shard's sizes.  So
 * does one without a gateway, and a statement that runs on every shard.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the relation
 * while it is measured.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xlog.h"
#include "catalog/catalog.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "catalog/pg_type.h"
#include "commands/dbcommands.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "storage/latch.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/statistics/statistics.h"

#define PAUSE_MS			50

/* No search for deadlocks sees this wait. */
#define MAX_WAIT_MS		30000

PG_FUNCTION_INFO_V1(quorate_sql_size_over_shards);
PG_FUNCTION_INFO_V1(quorate_sql_sizes);

/* The type of its first argument.  InvalidOid: it isn't one of these functions. */
static Oid
subject_type_of(Oid function)
{
	switch (function)
	{
		case F_PG_RELATION_SIZE_REGCLASS:
		case F_PG_RELATION_SIZE_REGCLASS_TEXT:
		case F_PG_TABLE_SIZE:
		case F_PG_INDEXES_SIZE:
		case F_PG_TOTAL_RELATION_SIZE:
			return REGCLASSOID;
		case F_PG_DATABASE_SIZE_NAME:
			return NAMEOID;
		case F_PG_DATABASE_SIZE_OID:
			return OIDOID;
		default:
			return InvalidOid;
	}
}

static bool
redirect_sizes(Node *node, void *context)
{
	if (IsA(node, FuncExpr) && OidIsValid(subject_type_of(((FuncExpr *) node)->funcid)))
	{
		FuncExpr   *call = (FuncExpr *) node;
		Oid			ours = shard_own_function("size_over_shards", (Oid[]) {OIDOID, ANYOID, TEXTOID}, 3);

		/* It is missing until an update has made it. */
		if (OidIsValid(ours))
		{
			Const	   *function = shard_make_id(OIDOID, call->funcid);
			Node	   *fork = list_length(call->args) > 1 ? lsecond(call->args) :
				(Node *) makeConst(TEXTOID, -1, InvalidOid, -1, CStringGetTextDatum("main"), false, false);

			call->args = list_make3(function, linitial(call->args), fork);
			call->funcid = ours;
		}
	}
	return false;
}

void
shard_redirect_sizes(Query *query)
{
	(void) contains_node(query, redirect_sizes, NULL);
}

/* Of a relation or a database here.  -1: there is none. */
static int64
own_size(Oid function, Oid subject, const char *fork)
{
	LOCAL_FCINFO(call, 2);
	FmgrInfo	routine;
	Datum		size;

	shard_check_right_to_call(function);
	fmgr_info(function == F_PG_RELATION_SIZE_REGCLASS ? F_PG_RELATION_SIZE_REGCLASS_TEXT :
			  function == F_PG_DATABASE_SIZE_NAME ? F_PG_DATABASE_SIZE_OID : function, &routine);
	InitFunctionCallInfoData(*call, &routine, routine.fn_nargs, InvalidOid, NULL, NULL);
	call->args[0] = (NullableDatum) {ObjectIdGetDatum(subject), false};
	call->args[1] = (NullableDatum) {CStringGetTextDatum(fork), false};
	size = FunctionCallInvoke(call);
	return call->isnull ? -1 : DatumGetInt64(size);
}

/* False: only this shard has it.  A TOAST table has another name on each shard, so its table is named. */
static bool
write_question(StringInfo question, Oid function, Oid subject, const char *fork)
{
	bool		is_toast = false;
	char	   *schema = "";
	char	   *name;
	int32		column;

	if (subject_type_of(function) != REGCLASSOID)
		name = shard_is_marked(subject) ? get_database_name(subject) : NULL;
	else
	{
		/* It finds the owner of any relation. */
		is_toast = get_rel_relkind(subject) == RELKIND_TOASTVALUE && sequenceIsOwned(subject, DEPENDENCY_INTERNAL, &subject, &column);
		name = get_rel_name(subject);
		if (name == NULL || shard_rows_of(subject).kind == ROWS_LOCAL || IsToastNamespace(get_rel_namespace(subject)))
			return false;
		schema = get_namespace_name(get_rel_namespace(subject));
	}
	if (name == NULL || schema == NULL)
		return false;
	pq_sendint32(question, function);
	pq_sendbyte(question, is_toast);
	appendBinaryStringInfo(question, schema, strlen(schema) + 1);
	appendBinaryStringInfo(question, name, strlen(name) + 1);
	appendBinaryStringInfo(question, fork, strlen(fork) + 1);
	return true;
}

/* The answer is as gateway/src/shards/questions/probes.ts writes it. */
static int64
size_on_others(StringInfo question)
{
	TimestampTz since = GetCurrentTimestamp();

	for (;;)
	{
		char	   *answer = shard_ask_gateway("size", question, "")->data;

		if (strncmp(answer, "size ", 5) == 0)
			return strtoi64(answer + 5, NULL, 10);
		if (strncmp(answer, "error ", 6) == 0 && strlen(answer) > 12)
			shard_refuse(MAKE_SQLSTATE(answer[6], answer[7], answer[8], answer[9], answer[10]),
						 errmsg_internal("%s", answer + 12),
						 errcontext("while asking the other shards for a size"));
		if (TimestampDifferenceExceeds(since, GetCurrentTimestamp(), LockTimeout > 0 ? Min(LockTimeout, MAX_WAIT_MS) : MAX_WAIT_MS))
			ereport(ERROR,
					(errcode(ERRCODE_LOCK_NOT_AVAILABLE),
					 errmsg("cannot get the size of a relation that is locked on another shard")));
		(void) WaitLatch(MyLatch, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, PAUSE_MS, PG_WAIT_EXTENSION);
		CHECK_FOR_INTERRUPTS();
	}
}

/* A gateway hands its answers only to leaders. */
static void
warn_on_follower(void)
{
	static TimestampTz warned_in = 0;

	if (shard_is_first_in_request(&warned_in))
		ereport(WARNING,
				(errmsg("these sizes are those of shard \"%s\" alone", NameStr(this_shard.name)),
				 errhint("A follower cannot ask the other shards. Use the port for writes.")));
}

/* (function, subject, fork) */
Datum
quorate_sql_size_over_shards(PG_FUNCTION_ARGS)
{
	Oid			function = PG_GETARG_OID(0);
	Oid			type = subject_type_of(function);
	char	   *fork = text_to_cstring(PG_GETARG_TEXT_PP(2));
	StringInfoData question;
	Oid			subject;
	int64		size;

	if (!OidIsValid(type) || type != get_fn_expr_argtype(fcinfo->flinfo, 1))
		ereport(ERROR,
				(errcode(ERRCODE_INVALID_PARAMETER_VALUE),
				 errmsg("call pg_table_size() or another of PostgreSQL's functions instead")));
	subject = type == NAMEOID ? get_database_oid(NameStr(*PG_GETARG_NAME(1)), false) : PG_GETARG_OID(1);
	size = own_size(function, subject, fork);
	if (size < 0)
		PG_RETURN_NULL();
	initStringInfo(&question);
	if (!is_shard() || !shard_can_probe() || shard_wants_a_part() || shard_everywhere ||
		!write_question(&question, function, subject, fork))
		PG_RETURN_INT64(size);
	if (RecoveryInProgress())
		warn_on_follower();
	else
		size += size_on_others(&question);
	PG_RETURN_INT64(size);
}

/* What this shard lacks has the size 0. */
static const char *
size_for(StringInfo question)
{
	Oid			function = pq_getmsgint(question, 4);
	bool		is_toast = pq_getmsgbyte(question);
	const char *schema = pq_getmsgrawstring(question);
	const char *name = pq_getmsgrawstring(question);
	const char *fork = pq_getmsgrawstring(question);
	Oid			subject;
	Oid			measured;
	int64		size;

	if (!OidIsValid(subject_type_of(function)))
		elog(ERROR, "function %u gives no size", function);
	if (subject_type_of(function) != REGCLASSOID)
	{
		subject = get_database_oid(name, true);
		size = OidIsValid(subject) ? own_size(function, subject, fork) : 0;
		return psprintf(INT64_FORMAT, Max(size, 0));
	}
	measured = subject = get_relname_relid(name, get_namespace_oid(schema, true));
	if (!OidIsValid(subject))
		return "0";
	if (!ConditionalLockRelationOid(subject, AccessShareLock))
		return "locked";
	if (is_toast)
	{
		HeapTuple	row = SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(subject));

		measured = row == NULL ? InvalidOid : ((Form_pg_class) GETSTRUCT(row))->reltoastrelid;
	}
	size = OidIsValid(measured) ? own_size(function, measured, fork) : 0;
	UnlockRelationOid(subject, AccessShareLock);
	return psprintf(INT64_FORMAT, Max(size, 0));
}

static void
answer_to(char *hex, StringInfo line)
{
	appendStringInfoString(line, size_for(shard_from_hex(hex)));
}

/* (questions): gives a line for each. */
Datum
quorate_sql_sizes(PG_FUNCTION_ARGS)
{
	return shard_answer_each(fcinfo, answer_to);
}
